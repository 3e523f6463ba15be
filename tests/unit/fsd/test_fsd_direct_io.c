/* Tests which handles are direct on each kernel. */
#include "fsd/coherence/direct_io.h"
#include "fsd/fuse/kernel_conn.h"
#include "fsd/state/fs.h"

#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { ID = 7 };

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

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(older_kernels_get_fewer_direct_handles),
    };
    return cmocka_run_group_tests_name("fsd_direct_io", tests, NULL, NULL);
}
