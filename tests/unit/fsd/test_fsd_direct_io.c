/* Tests which handles are direct on each kernel, and how direct writes are applied to the write-back of a mapping. */
#include "fsd/coherence/direct_io.h"
#include "fsd/fuse/kernel_conn.h"
#include "fsd/state/fs.h"

#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { PAGE = 4096, ID = 7 };

static bool is_direct(uint32_t minor, int flags)
{
    static struct kernel_conn conn;
    static struct fs fs = {.conn = &conn};
    conn.features = kernel_init_features(&(struct abi_init_in){
        .minor = minor, .flags = FUSE_INIT_EXT, .flags2 = minor < 39 ? 0 : FUSE_DIRECT_IO_ALLOW_MMAP >> 32});
    return direct_io_is_needed(&fs, &(struct open_inode){.id = ID}, flags);
}

static void older_kernels_get_fewer_direct_handles(void **state)
{
    (void)state;
    assert_false(is_direct(37, O_WRONLY));
    assert_true(is_direct(37, O_WRONLY | O_APPEND));
    assert_false(is_direct(39, O_RDWR));
    assert_true(is_direct(39, O_RDWR | O_APPEND));
    assert_true(is_direct(39, O_WRONLY));
    assert_true(is_direct(40, O_RDWR));
}

/* Checks the six bytes around the end of the first page. */
static void check_write_back(const struct pending_writes *writes, uint64_t id, const char *expected)
{
    struct bytes data = bytes_of("......");
    struct buf copy = {0};
    assert_int_equal(pending_writes_apply(writes, id, PAGE - 3, &data, &copy), 0);
    assert_memory_equal(data.data, expected, data.len);
    buf_close(&copy);
}

static void write_applies_to_older_pages_until_they_are_dropped(void **state)
{
    (void)state;
    struct pending_writes writes = {0};
    static const char calls[2];
    assert_int_equal(pending_writes_add(&writes, &calls[0], ID, PAGE - 2, bytes_of("abcd")), 0);
    pending_writes_end(&writes, &calls[0], true);
    assert_int_equal(pending_writes_add(&writes, &calls[1], ID, PAGE - 1, bytes_of("XY")), 0);
    pending_writes_on_fill(&writes, ID + 1, 0, PAGE);
    check_write_back(&writes, ID, ".aXYd.");
    check_write_back(&writes, ID + 1, "......");
    pending_writes_on_fill(&writes, ID, PAGE, PAGE);
    check_write_back(&writes, ID, ".aX...");
    pending_writes_on_dropped(&writes);
    check_write_back(&writes, ID, "..X...");
    pending_writes_end(&writes, &calls[1], false);
    assert_int_equal(writes.bytes, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(older_kernels_get_fewer_direct_handles),
        cmocka_unit_test(write_applies_to_older_pages_until_they_are_dropped),
    };
    return cmocka_run_group_tests_name("fsd_direct_io", tests, NULL, NULL);
}
