/* Tests the search for a record in a log segment. */
#include "kvcore/base/error.h"
#include "kvcore/persist/aof/record.h"
#include "kvcore/persist/aof/segment.h"
#include "kvcore/persist/recovery/log_seek.h"
#include "tests/support/disk_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

static struct log_end at(uint64_t index) { return (struct log_end){1, index}; }

/* Writes a segment with large records of these indexes, and seeks the last one that at(100) reaches. Returns its number
 * among them, or an error. The first bytes of a further record follow. */
static int seek_among(const uint64_t indexes[3], uint64_t entry_index, uint64_t failing_read)
{
    static const char padding[100000];
    struct disk *disk = disk_sim_new(1);
    struct disk_file *file;
    struct buf bytes = {0};
    uint64_t starts[3], offset = 0;
    assert_int_equal(buf_append(&bytes, padding, SEGMENT_HEADER_BYTES), 0);
    for (int i = 0; i < 3; i++) {
        size_t start;
        starts[i] = bytes.len;
        assert_int_equal(record_begin(&bytes, &(struct record_header){.epoch = 1, .index = indexes[i]}, &start), 0);
        assert_int_equal(record_end(&bytes, start, bytes_make(padding, sizeof padding)), 0);
    }
    assert_int_equal(buf_append(&bytes, "ab", 2), 0);
    assert_int_equal(disk_open(disk, "segment", DISK_WRITE | DISK_CREATE, &file), 0);
    assert_int_equal(disk_write(file, 0, bytes.data, bytes.len), 0);

    const struct offset_entry entry = {at(entry_index), {.offset = starts[2]}};
    disk_sim_fail(disk, DISK_SIM_READ, failing_read, -EIO, false);
    int rc = log_seek(file, bytes.len, entry_index ? &entry : NULL, at(100), &offset);
    disk_close(file);
    disk_free(disk);
    buf_close(&bytes);

    for (int i = 0; i < 3; i++)
        if (offset == starts[i])
            return i;
    assert_true(rc < 0 && offset == 0);
    return rc;
}

static void a_seek_stops_at_a_torn_header_or_an_index_that_does_not_increase(void **state)
{
    (void)state;
    assert_int_equal(seek_among((uint64_t[]){1, 2, 3}, 0, 0), 2);
    assert_int_equal(seek_among((uint64_t[]){1, 2, 2}, 0, 0), 1);
    assert_int_equal(seek_among((uint64_t[]){1, 101, 102}, 0, 0), 0);
}

static void a_seek_starts_at_an_index_entry_only_if_its_record_is_there_and_wanted(void **state)
{
    (void)state;
    assert_int_equal(seek_among((uint64_t[]){1, 1, 3}, 3, 0), 2);
    assert_int_equal(seek_among((uint64_t[]){1, 1, 3}, 4, 0), 0);
    assert_int_equal(seek_among((uint64_t[]){1, 2, 101}, 101, 0), 1);
}

static void a_seek_reports_a_read_error(void **state)
{
    (void)state;
    assert_int_equal(seek_among((uint64_t[]){1, 2, 3}, 3, 1), -EIO);
    assert_int_equal(seek_among((uint64_t[]){1, 2, 3}, 0, 2), -EIO);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_seek_stops_at_a_torn_header_or_an_index_that_does_not_increase),
        cmocka_unit_test(a_seek_starts_at_an_index_entry_only_if_its_record_is_there_and_wanted),
        cmocka_unit_test(a_seek_reports_a_read_error),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
