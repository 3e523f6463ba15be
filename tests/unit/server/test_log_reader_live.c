/* Tests a log_reader on a real disk while another thread appends to the log. */
#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/aof.h"
#include "kvcore/persist/aof/record.h"
#include "kvcore/persist/recovery/log_reader.h"

#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include <cmocka.h>

enum { RECORDS = 50000 };

static void make_record(struct buf *out, uint64_t index)
{
    const struct record_header header = {.epoch = 1, .index = index, .time_ns = (int64_t)index};
    char result[300];
    size_t start;
    memset(result, (int)(index % 251), sizeof result);
    out->len = 0;
    if (record_begin(out, &header, &start) < 0 || record_end(out, start, bytes_make(result, index % sizeof result)) < 0)
        abort();
}

static void *write_log(void *user)
{
    struct aof *aof = user;
    struct buf record = {0};
    for (uint64_t i = 2; i <= RECORDS; i++) {
        make_record(&record, i);
        if (aof_append(aof, i, buf_bytes(&record)) < 0 || (i % 7 == 0 && aof_write(aof) < 0))
            abort();
    }
    if (aof_write(aof) < 0)
        abort();
    buf_close(&record);
    return NULL;
}

static void read_until(struct log_reader *reader, uint64_t written)
{
    struct buf out = {0}, expected = {0};
    uint64_t last_index = log_reader_index(reader), index;
    assert_int_equal(log_reader_read(reader, written, 20000, &out, &index), 0);
    for (size_t at = 0; at < out.len; at += expected.len) {
        make_record(&expected, ++last_index);
        assert_true(out.len - at >= expected.len);
        assert_memory_equal(out.data + at, expected.data, expected.len);
    }
    assert_int_equal(log_reader_index(reader), last_index);
    buf_close(&out);
    buf_close(&expected);
}

static void remove_file(const char *name, void *user) { (void)disk_remove(user, name); }

static void reader_gets_complete_records_during_concurrent_writes(void **state)
{
    (void)state;
    char directory[] = "/tmp/kvfs-feed-XXXXXX";
    const struct aof_options options = {.segment_bytes = 1 << 20, .epoch = 1};
    const struct aof_end end = {0};
    const struct log_end first = {1, 1};
    struct disk *disk;
    struct aof *aof;
    struct log_reader *reader;
    struct buf record = {0};
    struct log_end common;
    enum catchup start;
    pthread_t writer;
    assert_non_null(mkdtemp(directory));
    assert_int_equal(disk_system(directory, &disk), 0);
    assert_int_equal(aof_open(disk, &options, &end, &aof), 0);
    make_record(&record, 1);
    assert_int_equal(aof_append(aof, 1, buf_bytes(&record)), 0);
    assert_int_equal(aof_write(aof), 0);
    assert_int_equal(log_reader_open(disk, first, first, NULL, &reader, &start, &common), 0);
    assert_int_equal(start, CATCHUP_CONTINUE);
    assert_int_equal(pthread_create(&writer, NULL, write_log, aof), 0);
    while (log_reader_index(reader) < RECORDS)
        read_until(reader, aof_written(aof));
    assert_int_equal(pthread_join(writer, NULL), 0);
    log_reader_close(reader);
    assert_int_equal(aof_close(aof), 0);
    assert_int_equal(disk_list(disk, remove_file, disk), 0);
    buf_close(&record);
    disk_free(disk);
    assert_int_equal(rmdir(directory), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(reader_gets_complete_records_during_concurrent_writes)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
