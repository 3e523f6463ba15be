/* Reading the log for a replica: while it is written, rotated, removed and mended, and where the replica's log goes
 * another way. The expected records and ends of logs are kept beside, in memory. */
#include "kvcore/base/error.h"
#include "kvcore/persist/aof/aof.h"
#include "kvcore/persist/aof/epoch.h"
#include "kvcore/persist/aof/record.h"
#include "kvcore/persist/recovery/log_reader.h"
#include "kvcore/persist/recovery/recovery.h"
#include "tests/sim/persist/log_model.h"
#include "tests/support/disk_sim.h"
#include "tests/support/sample_log.h"

#include <setjmp.h>

#include <cmocka.h>

enum { SEGMENT_BYTES = 4096 };

static struct aof *open_log_of(struct disk *disk, uint64_t segment_bytes)
{
    const struct aof_options options = {.segment_bytes = segment_bytes, .epoch = 1};
    const struct aof_end end = {0};
    struct aof *aof;
    assert_int_equal(aof_open(disk, &options, &end, &aof), 0);
    return aof;
}

static struct aof *open_log(struct disk *disk) { return open_log_of(disk, SEGMENT_BYTES); }

static void append(struct aof *aof, uint64_t from, uint64_t to)
{
    for (uint64_t i = from; i <= to; i++) {
        assert_int_equal(aof_append(aof, i, sample_log_record(i)), 0);
        assert_int_equal(aof_write(aof), 0);
    }
}

static struct log_end at(uint64_t index) { return (struct log_end){1, index}; }

static enum catchup ask(struct disk *disk, struct log_end theirs, struct log_end ours, struct log_reader **ret_feed)
{
    enum catchup start;
    struct log_end common;
    assert_int_equal(log_reader_open(disk, theirs, ours, NULL, ret_feed, &start, &common), 0);
    return start;
}

/* `aof` may be NULL: then there is no hint. */
static struct log_reader *go_on(struct disk *disk, const struct aof *aof, struct log_end theirs, struct log_end ours)
{
    const struct offset_entry hint = offset_index_find(aof ? aof_offset_index(aof) : NULL, theirs, ours);
    struct log_reader *feed;
    enum catchup start;
    struct log_end common;
    assert_int_equal(log_reader_open(disk, theirs, ours, &hint, &feed, &start, &common), 0);
    assert_int_equal(start, CATCHUP_CONTINUE);
    return feed;
}

/* Expects the story's records behind `before`, and nothing else. Returns the last one's index. */
static uint64_t expect_records(struct bytes bytes, uint64_t before)
{
    for (; bytes.len; before++) {
        struct bytes record = sample_log_record(before + 1);
        assert_true(bytes.len >= record.len);
        assert_memory_equal(bytes.data, record.data, record.len);
        bytes = bytes_make(bytes.data + record.len, bytes.len - record.len);
    }
    return before;
}

static uint64_t read_on(struct log_reader *feed, uint64_t until, size_t max_bytes)
{
    struct buf out = {0};
    uint64_t before = log_reader_index(feed), index = 0;
    assert_int_equal(log_reader_read(feed, until, max_bytes, &out, &index), 0);
    uint64_t last = expect_records(buf_bytes(&out), before);
    assert_int_equal(index, last > before ? last : 0);
    assert_int_equal(log_reader_index(feed), last);
    assert_true(last > before || before == until);
    buf_close(&out);
    return last;
}

/* A log that is written, synced, rotated and cleared, and a replica that is fed from it. */
static void a_replica_gets_every_record_byte_for_byte(void **state)
{
    (void)state;
    struct rng chance = rng_start(__func__);
    for (int i = 0; i < 200; i++) {
        struct disk *disk = disk_sim_new(rng_next(&chance));
        struct aof *aof = open_log(disk);
        struct log_reader *feed = NULL;
        uint64_t index, had = 1, appended = 1;
        append(aof, 1, 1);
        while (had < SAMPLE_LOG_RECORDS) {
            aof_retain_from(aof, had + 1);
            switch (rng_below(&chance, 10)) {
            case 0:
                assert_int_equal(aof_sync(aof, &index), 0);
                break;
            case 1:
                aof_prepare(aof);
                break;
            case 2:
                assert_int_equal(rng_below(&chance, 4) ? 0 : aof_rotate(aof), 0);
                break;
            case 3:
                assert_int_equal(aof_remove_until(aof, aof_written(aof)), 0);
                break;
            case 4:
                log_reader_close(feed);
                feed = NULL;
                break;
            case 5:
            case 6:
                assert_int_equal(aof_write(aof), 0);
                break;
            case 7:
                if (!feed && ask(disk, at(had), at(aof_written(aof)), &feed) != CATCHUP_CONTINUE)
                    fail_msg("behind %llu of %llu", (unsigned long long)had, (unsigned long long)aof_written(aof));
                had = read_on(feed, had + rng_below(&chance, aof_written(aof) - had + 1),
                              rng_below(&chance, 3 * SEGMENT_BYTES));
                break;
            default:
                if (appended < SAMPLE_LOG_RECORDS)
                    assert_int_equal(aof_append(aof, appended + 1, sample_log_record(appended + 1)), 0);
                appended += appended < SAMPLE_LOG_RECORDS;
            }
        }
        log_reader_close(feed);
        assert_int_equal(aof_close(aof), 0);
        disk_free(disk);
    }
}

static void a_caught_up_replica_costs_one_read(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = open_log(disk);
    struct log_reader *feed;
    append(aof, 1, 3);
    assert_int_equal(ask(disk, at(2), at(3), &feed), CATCHUP_CONTINUE);
    assert_int_equal(read_on(feed, 3, 1 << 20), 3);
    uint64_t calls = disk_sim_calls(disk, DISK_SIM_ALL), index;
    assert_int_equal(read_on(feed, 3, 1 << 20), 3);
    assert_int_equal(disk_sim_calls(disk, DISK_SIM_ALL), calls);
    append(aof, 4, 5);
    calls = disk_sim_calls(disk, DISK_SIM_ALL);
    struct buf out = {0};
    assert_int_equal(log_reader_read(feed, 5, 1 << 20, &out, &index), 0);
    assert_int_equal(index, 5);
    assert_int_equal(disk_sim_calls(disk, DISK_SIM_ALL), calls + 1);
    assert_true(out.capacity < 200000); /* nor much memory */
    buf_close(&out);
    log_reader_close(feed);
    aof_close(aof);
    disk_free(disk);
}

enum { LONG_RECORDS = 40000, SYNC_EVERY = 1000 };

/* One segment of 8 MB. Each record holds what looks like a mark and a record of its own index. */
static struct aof *long_log(struct disk *disk, bool syncs)
{
    struct aof *aof = open_log_of(disk, 64 << 20);
    struct buf value = {0}, record = {0};
    char filling[100] = {0}, mark[MARKER_BYTES];
    for (uint64_t i = 1, synced; i <= LONG_RECORDS; i++) {
        const struct record_header head = {.epoch = 1, .index = i};
        size_t start;
        value.len = record.len = 0;
        segment_marker_encode(1, SEGMENT_HEADER_BYTES, i - 1, mark);
        assert_int_equal(buf_append(&value, mark, sizeof mark), 0);
        assert_int_equal(record_begin(&value, &head, &start), 0);
        assert_int_equal(record_end(&value, start, bytes_make(filling, sizeof filling)), 0);
        assert_int_equal(buf_append(&value, filling, i % 50), 0);
        assert_int_equal(record_begin(&record, &head, &start), 0);
        assert_int_equal(record_end(&record, start, buf_bytes(&value)), 0);
        assert_int_equal(aof_append(aof, i, buf_bytes(&record)), 0);
        if (i % 100 == 0)
            assert_int_equal(aof_write(aof), 0);
        if (syncs && i % SYNC_EVERY == 0)
            assert_int_equal(aof_sync(aof, &synced), 0);
    }
    buf_close(&value);
    buf_close(&record);
    return aof;
}

/* Returns how many reads it took. */
static uint64_t expect_to_go_on(struct disk *disk, const struct aof *aof, uint64_t had)
{
    struct buf out = {0};
    uint64_t before = disk_sim_calls(disk, DISK_SIM_READ), index;
    struct log_reader *feed = go_on(disk, aof, at(had), at(LONG_RECORDS));
    uint64_t reads = disk_sim_calls(disk, DISK_SIM_READ) - before;
    assert_int_equal(log_reader_read(feed, LONG_RECORDS, 1, &out, &index), 0);
    assert_int_equal(index, had < LONG_RECORDS ? had + 1 : 0);
    buf_close(&out);
    log_reader_close(feed);
    return reads;
}

/* After a change of primary all writers wait for this. */
static void a_replica_near_the_end_of_a_long_segment_costs_few_reads(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = long_log(disk, true);
    for (uint64_t had = LONG_RECORDS - SYNC_EVERY - 2; had <= LONG_RECORDS; had++)
        assert_in_range(expect_to_go_on(disk, aof, had), 1, 12);
    aof_close(aof);
    disk_free(disk);
}

static int apply_nothing(struct recovery_target *target, struct tree *tree, const struct record *record)
{
    (void)target, (void)tree, (void)record;
    return 0;
}

static void a_log_that_was_loaded_again_costs_as_few_reads(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct recovery_target target = {.apply = apply_nothing};
    struct recovery found;
    struct aof *aof = long_log(disk, true);
    struct errmsg errmsg;
    assert_int_equal(aof_close(aof), 0);
    assert_int_equal(recovery_run(disk, &(struct recovery_options){.log = true}, NULL, &target, &found, &errmsg), 0);
    const struct aof_end end = {found.index, found.segment, found.segment_bytes, found.synced, &found.offsets};
    assert_int_equal(aof_open(disk, &(struct aof_options){64 << 20, 1}, &end, &aof), 0);
    for (uint64_t had = LONG_RECORDS; had > 0; had -= SYNC_EVERY)
        assert_in_range(expect_to_go_on(disk, aof, had), 1, 12);
    tree_free(found.tree);
    aof_close(aof);
    disk_free(disk);
}

static void a_replica_goes_on_anywhere_in_a_long_segment(void **state)
{
    (void)state;
    struct rng chance = rng_start(__func__);
    for (int syncs = 0; syncs <= 1; syncs++) {
        struct disk *disk = disk_sim_new(1);
        struct aof *aof = long_log(disk, syncs);
        expect_to_go_on(disk, aof, 1);
        expect_to_go_on(disk, NULL, LONG_RECORDS);
        for (int i = 0; i < 20; i++)
            expect_to_go_on(disk, i % 2 ? aof : NULL, 1 + rng_below(&chance, LONG_RECORDS));
        aof_close(aof);
        disk_free(disk);
    }
}

static void put_record(struct buf *out, uint64_t index, struct bytes body)
{
    const struct record_header head = {.epoch = 1, .index = index};
    size_t start;
    assert_int_equal(record_begin(out, &head, &start), 0);
    assert_int_equal(record_end(out, start, body), 0);
}

/* Record 4 holds a mark that is right for its offset in the segment, and other records 2 and 3 behind it. */
static void a_value_that_looks_like_the_log_is_not_fed(void **state)
{
    (void)state;
    static const char padding[300000];
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = open_log_of(disk, 64 << 20);
    struct buf records[5] = {0}, value = {0}, out = {0};
    put_record(&records[1], 1, bytes_make(padding, sizeof padding));
    put_record(&records[2], 2, bytes_make("real", 4));
    put_record(&records[3], 3, bytes_make("real", 4));
    assert_int_equal(buf_append(&value, padding, MARKER_BYTES), 0);
    put_record(&value, 2, bytes_make("fake", 4));
    put_record(&value, 3, bytes_make("fake", 4));
    put_record(&records[4], 4, buf_bytes(&value));
    const char *place = memmem(records[4].data, records[4].len, value.data, value.len);
    assert_non_null(place);
    uint64_t offset = SEGMENT_HEADER_BYTES + records[1].len + records[2].len + records[3].len, index;
    segment_marker_encode(1, offset + (uint64_t)(place - records[4].data), 1, value.data);
    records[4].len = 0;
    put_record(&records[4], 4, buf_bytes(&value));
    for (uint64_t i = 1; i <= 4; i++)
        assert_int_equal(aof_append(aof, i, buf_bytes(&records[i])), 0);
    assert_int_equal(aof_write(aof), 0);

    for (int hinted = 0; hinted <= 1; hinted++) {
        struct log_reader *feed = go_on(disk, hinted ? aof : NULL, at(2), at(4));
        out.len = 0;
        assert_int_equal(log_reader_read(feed, 3, 1, &out, &index), 0);
        assert_int_equal(out.len, records[3].len);
        assert_memory_equal(out.data, records[3].data, out.len);
        log_reader_close(feed);
    }
    for (size_t i = 1; i <= 4; i++)
        buf_close(&records[i]);
    buf_close(&value);
    buf_close(&out);
    aof_close(aof);
    disk_free(disk);
}

static void large_records_come_in_parts_and_small_ones_whole(void **state)
{
    (void)state;
    static const char padding[300000];
    const size_t lengths[] = {10, 10, sizeof padding, 70000, 10, 10, 40000, 100000};
    enum { COUNT = sizeof lengths / sizeof *lengths, PART_BYTES = 30000 };
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = open_log(disk);
    struct buf expected = {0}, out = {0};
    for (uint64_t i = 1; i <= COUNT; i++) {
        expected.len = i <= 2 ? 0 : expected.len; /* the replica has the first record */
        size_t start = expected.len;
        put_record(&expected, i, bytes_make(padding, lengths[i - 1]));
        assert_int_equal(aof_append(aof, i, bytes_make(expected.data + start, expected.len - start)), 0);
        assert_int_equal(aof_write(aof), 0);
    }
    struct log_reader *feed = go_on(disk, NULL, at(1), at(COUNT));
    for (size_t record_start = 0; log_reader_index(feed) < COUNT;) {
        uint64_t next = log_reader_index(feed) + 1;
        size_t before = out.len;
        int64_t offset;
        assert_int_equal(log_reader_read_parts(feed, COUNT, PART_BYTES, &out, &offset), 0);
        assert_in_range(out.len - before, 1, PART_BYTES);
        assert_int_equal(offset, lengths[next - 1] > PART_BYTES ? (int64_t)(before - record_start) : LOG_READER_WHOLE);
        record_start = log_reader_index(feed) >= next ? out.len : record_start;
    }
    assert_true(bytes_equal(buf_bytes(&out), buf_bytes(&expected)));
    log_reader_close(feed);
    buf_close(&expected);
    buf_close(&out);
    aof_close(aof);
    disk_free(disk);
}

/* Longer than what is read at once. */
static void long_records_come_whole(void **state)
{
    (void)state;
    static char value[3 << 20];
    static const size_t lengths[] = {10, 65536 - 20, 65536, 100, sizeof value, 5, sizeof value};
    enum { COUNT = sizeof lengths / sizeof lengths[0] };
    struct rng chance = rng_start(__func__);
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = open_log(disk);
    struct log_reader *feed;
    struct buf all = {0}, out = {0};
    size_t ends[COUNT + 2] = {0}, start;
    uint64_t index;
    for (size_t i = 0; i < sizeof value; i++)
        value[i] = (char)rng_next(&chance);
    for (uint64_t i = 1; i <= COUNT; i++) {
        const struct record_header head = {.epoch = 1, .index = i, .time_ns = 1};
        assert_int_equal(record_begin(&all, &head, &start), 0);
        assert_int_equal(record_end(&all, start, bytes_make(value, lengths[i - 1])), 0);
        assert_int_equal(aof_append(aof, i, bytes_make(all.data + start, all.len - start)), 0);
        assert_int_equal(aof_write(aof), 0);
        ends[i] = all.len;
    }
    assert_int_equal(ask(disk, at(1), at(COUNT), &feed), CATCHUP_CONTINUE);
    while (log_reader_index(feed) < COUNT) {
        uint64_t had = log_reader_index(feed);
        size_t max_bytes = 1 + rng_below(&chance, 2 * sizeof value);
        out.len = 0;
        assert_int_equal(log_reader_read(feed, COUNT, max_bytes, &out, &index), 0);
        assert_int_equal(out.len, ends[index] - ends[had]);
        assert_memory_equal(out.data, all.data + ends[had], out.len);
        assert_true(index == had + 1 || ends[index - 1] - ends[had] < max_bytes);
    }
    log_reader_close(feed);
    buf_close(&all);
    buf_close(&out);
    aof_close(aof);
    disk_free(disk);
}

static void each_call_that_fails_is_reported_and_leaves_the_feed_whole(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = open_log(disk);
    append(aof, 1, SAMPLE_LOG_RECORDS);
    for (uint64_t nth = 1, calls = 1; nth <= calls; nth++) {
        struct log_reader *feed = NULL;
        enum catchup start;
        struct log_end common;
        uint64_t index, had = 40, failures = 0;
        calls = disk_sim_calls(disk, DISK_SIM_ALL);
        disk_sim_fail(disk, DISK_SIM_ALL, nth, -EIO, false);
        for (int rc = -1; rc < 0; failures += rc < 0) {
            rc = log_reader_open(disk, at(had), at(SAMPLE_LOG_RECORDS), NULL, &feed, &start, &common);
            assert_true(rc == 0 || rc == -EIO);
        }
        assert_int_equal(start, CATCHUP_CONTINUE);
        while (had < SAMPLE_LOG_RECORDS) {
            struct buf out = {0};
            int rc = log_reader_read(feed, SAMPLE_LOG_RECORDS, SEGMENT_BYTES / 2, &out, &index);
            assert_true(rc == 0 || rc == -EIO);
            failures += rc < 0;
            had = expect_records(buf_bytes(&out), had);
            buf_close(&out);
        }
        log_reader_close(feed);
        calls = disk_sim_calls(disk, DISK_SIM_ALL) - calls;
        assert_true(failures <= 1);
    }
    disk_sim_fail(disk, 0, 0, 0, false);
    aof_close(aof);
    disk_free(disk);
}

static void segments_that_a_replica_needs_stay_unless_there_is_no_room(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = open_log(disk);
    struct log_reader *feed;
    append(aof, 1, SAMPLE_LOG_RECORDS);
    assert_int_equal(aof_rotate(aof), 0);
    aof_retain_from(aof, 100);
    assert_int_equal(aof_remove_until(aof, SAMPLE_LOG_RECORDS), 0);
    assert_int_equal(ask(disk, at(1), at(SAMPLE_LOG_RECORDS), &feed), CATCHUP_FULL_SYNC);
    assert_int_equal(ask(disk, at(99), at(SAMPLE_LOG_RECORDS), &feed), CATCHUP_CONTINUE);
    assert_int_equal(read_on(feed, 100, 1), 100);
    assert_true(aof_removable_bytes(aof, SAMPLE_LOG_RECORDS) > 0);
    aof_override_retention(aof);
    assert_int_equal(aof_remove_until(aof, SAMPLE_LOG_RECORDS), 0);
    assert_int_equal(aof_removable_bytes(aof, SAMPLE_LOG_RECORDS), 0);
    struct buf out = {0};
    uint64_t index;
    int rc;
    /* what it has open is still there */
    while ((rc = log_reader_read(feed, SAMPLE_LOG_RECORDS, 1 << 20, &out, &index)) == 0)
        continue;
    assert_int_equal(rc, -ENODATA);
    buf_close(&out);
    log_reader_close(feed);
    assert_int_equal(ask(disk, at(100), at(SAMPLE_LOG_RECORDS), &feed), CATCHUP_FULL_SYNC);
    aof_close(aof);
    disk_free(disk);
}

/* The records 11 and 12 are only in the snapshot. */
static void a_mended_log_goes_on_behind_its_snapshot(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = open_log(disk);
    struct log_reader *feed, *other;
    struct buf out = {0};
    uint64_t index;
    append(aof, 1, 10);
    assert_int_equal(ask(disk, at(9), at(10), &feed), CATCHUP_CONTINUE);
    disk_sim_fail(disk, DISK_SIM_WRITE, 1, -EIO, false);
    assert_int_equal(aof_append(aof, 11, sample_log_record(11)), 0);
    assert_int_equal(aof_write(aof), -EIO);
    assert_int_equal(aof_append(aof, 12, sample_log_record(12)), -EIO);
    assert_int_equal(sample_log_snapshot(disk, 12), 1);
    assert_int_equal(aof_repair(aof), 0);
    append(aof, 13, 14);
    assert_int_equal(read_on(feed, 14, 1 << 20), 10);
    assert_int_equal(log_reader_read(feed, 14, 1 << 20, &out, &index), -ENODATA);
    assert_int_equal(ask(disk, at(10), at(14), &other), CATCHUP_FULL_SYNC);
    assert_int_equal(ask(disk, at(11), at(14), &other), CATCHUP_FULL_SYNC);
    assert_int_equal(ask(disk, at(12), at(14), &other), CATCHUP_CONTINUE);
    assert_int_equal(read_on(other, 14, 1 << 20), 14);
    buf_close(&out);
    log_reader_close(feed);
    log_reader_close(other);
    aof_close(aof);
    disk_free(disk);
}

/* The store has written nothing since, or only the first record of another epoch. */
static void a_replica_that_has_all_of_a_snapshot_goes_on_behind_it(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = open_log(disk);
    struct log_reader *feed;
    struct buf record = {0};
    append(aof, 1, 20);
    assert_int_equal(aof_rotate(aof), 0);
    assert_int_equal(sample_log_snapshot(disk, 20), 1);
    assert_int_equal(aof_remove_until(aof, 20), 0);
    assert_int_equal(ask(disk, at(20), at(20), &feed), CATCHUP_CONTINUE);
    log_reader_close(feed);
    assert_int_equal(epoch_encode_record(&record, 2, 30, 1, 20, 1, 0), 0);
    assert_int_equal(aof_begin_epoch(aof, 2, 30, buf_bytes(&record)), 0);
    assert_int_equal(ask(disk, at(20), (struct log_end){2, 30}, &feed), CATCHUP_CONTINUE);
    struct buf out = {0};
    uint64_t index;
    assert_int_equal(log_reader_read(feed, 29, 1 << 20, &out, &index), 0); /* the epoch begins behind a gap */
    assert_int_equal(index, 0);
    assert_int_equal(log_reader_read(feed, 30, 1 << 20, &out, &index), 0);
    assert_int_equal(index, 30);
    assert_true(bytes_equal(buf_bytes(&out), buf_bytes(&record)));
    log_reader_close(feed);
    assert_int_equal(ask(disk, at(19), (struct log_end){2, 30}, &feed), CATCHUP_FULL_SYNC);
    buf_close(&out);
    buf_close(&record);
    aof_close(aof);
    disk_free(disk);
}

/* A log behind a snapshot of record 20, up to `last` and then to record 30, which begins epoch 2. */
static struct aof *log_behind_snapshot(struct disk *disk, uint64_t last)
{
    struct aof *aof = open_log(disk);
    struct buf record = {0};
    append(aof, 1, 20);
    assert_int_equal(aof_rotate(aof), 0);
    assert_int_equal(sample_log_snapshot(disk, 20), 1);
    assert_int_equal(aof_remove_until(aof, 20), 0);
    append(aof, 21, last);
    assert_int_equal(epoch_encode_record(&record, 2, 30, 1, last, 1, 0), 0);
    assert_int_equal(aof_begin_epoch(aof, 2, 30, buf_bytes(&record)), 0);
    buf_close(&record);
    return aof;
}

static void a_log_is_cut_where_a_snapshot_ends(void **state)
{
    (void)state;
    const struct log_end ours = {2, 30};
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = log_behind_snapshot(disk, 20);
    struct log_reader *feed;
    enum catchup start;
    struct log_end common;
    for (uint64_t index = 21; index < 40; index++) {
        assert_int_equal(log_reader_open(disk, at(index), ours, NULL, &feed, &start, &common), 0);
        assert_int_equal(start, CATCHUP_TRUNCATE);
        assert_true(log_end_equal(common, at(20)));
    }
    assert_int_equal(ask(disk, at(19), ours, &feed), CATCHUP_FULL_SYNC);
    aof_close(aof);
    disk_free(disk);
}

/* The logs may part at any place behind the damage: a cut before that might take what was committed. */
static void no_log_is_cut_for_damage_in_the_other(void **state)
{
    (void)state;
    const struct log_end ours = {2, 30};
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = log_behind_snapshot(disk, 25);
    struct log_reader *feed;
    char name[LOG_NAME_BYTES];
    size_t len;
    segment_name(21, name);
    assert_int_equal(ask(disk, at(27), ours, &feed), CATCHUP_TRUNCATE);
    disk_sim_bytes(disk, name, &len)[SEGMENT_HEADER_BYTES + sample_log_record(21).len + 20] ^= 1;
    assert_int_equal(ask(disk, at(27), ours, &feed), CATCHUP_FULL_SYNC);
    disk_sim_bytes(disk, name, &len)[SEGMENT_HEADER_BYTES + 20] ^= 1;
    assert_int_equal(ask(disk, at(27), ours, &feed), CATCHUP_FULL_SYNC);
    aof_close(aof);
    disk_free(disk);
}

static void a_damaged_record_is_not_offered_again(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = open_log(disk);
    struct log_reader *feed;
    char name[LOG_NAME_BYTES];
    size_t len;
    append(aof, 1, 5);
    assert_int_equal(aof_rotate(aof), 0);
    append(aof, 6, 7);
    segment_name(6, name);
    disk_sim_bytes(disk, name, &len)[SEGMENT_HEADER_BYTES + sample_log_record(6).len - 1] ^= 1;
    assert_int_equal(ask(disk, at(4), at(7), &feed), CATCHUP_CONTINUE);
    log_reader_close(feed);
    assert_int_equal(ask(disk, at(5), at(7), &feed), CATCHUP_FULL_SYNC);
    assert_int_equal(ask(disk, at(6), at(7), &feed), CATCHUP_FULL_SYNC);
    segment_name(1, name);
    char *bytes = disk_sim_bytes(disk, name, &len);
    bytes[len - sample_log_record(5).len - 1] ^= 1; /* the last byte of record 4 */
    assert_int_equal(ask(disk, at(2), at(5), &feed), CATCHUP_CONTINUE);
    log_reader_close(feed);
    assert_int_equal(ask(disk, at(3), at(5), &feed), CATCHUP_FULL_SYNC);
    assert_int_equal(ask(disk, at(4), at(5), &feed), CATCHUP_FULL_SYNC);
    aof_close(aof);
    disk_free(disk);
}

/* Whatever is in the segments, reading ends, and what is whole is what was written. */
static void damage_anywhere_ends_the_feed(void **state)
{
    (void)state;
    struct rng chance = rng_start(__func__);
    struct disk *sound = disk_sim_new(1);
    struct aof *aof = open_log(sound);
    unsigned whole = 0, ended = 0;
    append(aof, 1, 100);
    assert_int_equal(aof_close(aof), 0);
    for (int i = 0; i < 3000; i++) {
        struct disk *disk = disk_sim_clone(sound);
        struct log_reader *feed;
        struct buf out = {0};
        struct record record;
        char name[LOG_NAME_BYTES];
        uint64_t index = 1, had = 1 + rng_below(&chance, 60);
        size_t len;
        segment_name(1, name);
        char *bytes = disk_sim_bytes(disk, name, &len);
        bytes[rng_below(&chance, len)] ^= (char)(1 << rng_below(&chance, 8));
        enum catchup start = ask(disk, at(had), at(100), &feed);
        int rc = start == CATCHUP_CONTINUE ? 0 : -ENODATA;
        while (rc == 0 && had < 100) {
            out.len = 0;
            rc = log_reader_read(feed, 100, 1000, &out, &index);
            for (size_t from = 0; rc == 0 && from < out.len; from += record.length, had++)
                if (record_read(bytes_make(out.data + from, out.len - from), &record) < 0)
                    rc = -EBADMSG; /* as the replica finds */
                else
                    assert_int_equal(record.header.index, had + 1);
        }
        whole += had == 100;
        ended += had < 100;
        log_reader_close(start == CATCHUP_CONTINUE ? feed : NULL);
        buf_close(&out);
        disk_free(disk);
    }
    assert_true(whole > 100 && ended > 100);
    disk_free(sound);
}

static void a_wrong_length_takes_no_memory(void **state)
{
    (void)state;
    enum { RECORDS = 3000, RECORD_BYTES = 100, DAMAGED = 2000 };
    static const char value[RECORD_BYTES];
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = open_log_of(disk, 1 << 20);
    struct buf record = {0}, out = {0};
    struct log_reader *feed;
    char name[LOG_NAME_BYTES];
    size_t start, offset = SEGMENT_HEADER_BYTES, len;
    uint64_t index;
    int rc = 0;
    for (uint64_t i = 1; i <= RECORDS; i++) {
        const struct record_header head = {.epoch = 1, .index = i, .time_ns = 1};
        record.len = 0;
        assert_int_equal(record_begin(&record, &head, &start), 0);
        assert_int_equal(record_end(&record, start, bytes_make(value, sizeof value)), 0);
        assert_int_equal(aof_append(aof, i, buf_bytes(&record)), 0);
        offset += i < DAMAGED ? record.len : 0;
    }
    assert_int_equal(aof_write(aof), 0);
    segment_name(1, name);
    disk_sim_bytes(disk, name, &len)[offset + 7] ^= 0x10; /* 256 MiB more */
    assert_int_equal(ask(disk, at(1), at(RECORDS), &feed), CATCHUP_CONTINUE);
    while (rc == 0)
        rc = log_reader_read(feed, RECORDS, 1000, &out, &index);
    assert_int_equal(rc, -ENODATA);
    assert_int_equal(log_reader_index(feed), DAMAGED - 1);
    assert_true(out.capacity < 8 << 20);
    log_reader_close(feed);
    buf_close(&record);
    buf_close(&out);
    aof_close(aof);
    disk_free(disk);
}

/* --- logs that part ----------------------------------------------------------------------------------------------- */

static void a_log_that_went_another_way_is_cut_where_the_logs_part(void **state)
{
    (void)state;
    struct rng chance = rng_start(__func__);
    unsigned cuts = 0, turns = 0;
    for (int i = 0; i < 2000; i++) {
        struct log_model nodes[LOG_MODELS] = {0};
        log_models_live(nodes, &chance);
        struct log_model *ours = &nodes[0], *theirs = &nodes[1];
        if (theirs->count == 0 || log_model_end(theirs).epoch >= log_model_end(ours).epoch)
            continue;
        struct disk *disk = disk_sim_new(rng_next(&chance));
        struct log_reader *feed = NULL;
        enum catchup start = CATCHUP_TRUNCATE;
        size_t common = log_model_common(ours, theirs);
        log_model_write(disk, ours, &chance);
        while (start == CATCHUP_TRUNCATE) {
            struct log_end cut;
            size_t had = theirs->count;
            assert_int_equal(
                log_reader_open(disk, log_model_end(theirs), log_model_end(ours), NULL, &feed, &start, &cut), 0);
            while (start == CATCHUP_TRUNCATE && theirs->count && !log_end_reaches(cut, log_model_end(theirs)))
                theirs->count--;
            assert_true(start != CATCHUP_TRUNCATE || theirs->count < had);
            turns += start == CATCHUP_TRUNCATE;
        }
        assert_int_equal(start, common ? CATCHUP_CONTINUE : CATCHUP_FULL_SYNC);
        assert_true(start == CATCHUP_FULL_SYNC || theirs->count == common);
        cuts += start == CATCHUP_CONTINUE;
        log_reader_close(start == CATCHUP_CONTINUE ? feed : NULL);
        disk_free(disk);
    }
    assert_true(cuts > 100 && turns > cuts / 2);
}

/* Nor is one whose records of this very epoch are others, as they may be in another shard. */
static void a_replica_is_not_cut_without_a_later_epoch(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct aof *aof = open_log(disk);
    struct log_reader *feed;
    enum catchup start;
    struct log_end common;
    struct buf record = {0};
    append(aof, 1, 5);
    assert_int_equal(log_reader_open(disk, at(6), at(5), NULL, &feed, &start, &common), -ESTALE);
    assert_int_equal(log_reader_open(disk, (struct log_end){2, 3}, at(5), NULL, &feed, &start, &common), -ESTALE);
    assert_int_equal(epoch_encode_record(&record, 2, 6, 1, 5, 1, 0), 0);
    assert_int_equal(aof_begin_epoch(aof, 2, 6, buf_bytes(&record)), 0);
    assert_int_equal(ask(disk, (struct log_end){2, 3}, (struct log_end){2, 6}, &feed), CATCHUP_FULL_SYNC);
    buf_close(&record);
    aof_close(aof);
    disk_free(disk);
}

/* A node may have promised a later epoch, which its segments name, than it has records of. */
static void recovery_tells_the_epoch_of_the_last_record(void **state)
{
    (void)state;
    const struct aof_options options = {.segment_bytes = SEGMENT_BYTES, .epoch = 7};
    const struct aof_end end = {0};
    struct disk *disk = disk_sim_new(1);
    struct recovery recovery;
    struct aof *aof;
    assert_int_equal(aof_open(disk, &options, &end, &aof), 0);
    append(aof, 1, 5);
    aof_close(aof);
    sample_log_expect_recovered(disk, 5, 5, &recovery);
    assert_int_equal(recovery.last_epoch, 1);
    assert_int_equal(recovery.epoch, 7);
    disk_free(disk);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_replica_gets_every_record_byte_for_byte),
        cmocka_unit_test(a_caught_up_replica_costs_one_read),
        cmocka_unit_test(a_replica_near_the_end_of_a_long_segment_costs_few_reads),
        cmocka_unit_test(a_log_that_was_loaded_again_costs_as_few_reads),
        cmocka_unit_test(a_replica_goes_on_anywhere_in_a_long_segment),
        cmocka_unit_test(a_value_that_looks_like_the_log_is_not_fed),
        cmocka_unit_test(large_records_come_in_parts_and_small_ones_whole),
        cmocka_unit_test(long_records_come_whole),
        cmocka_unit_test(each_call_that_fails_is_reported_and_leaves_the_feed_whole),
        cmocka_unit_test(segments_that_a_replica_needs_stay_unless_there_is_no_room),
        cmocka_unit_test(a_mended_log_goes_on_behind_its_snapshot),
        cmocka_unit_test(a_replica_that_has_all_of_a_snapshot_goes_on_behind_it),
        cmocka_unit_test(a_log_is_cut_where_a_snapshot_ends),
        cmocka_unit_test(no_log_is_cut_for_damage_in_the_other),
        cmocka_unit_test(a_damaged_record_is_not_offered_again),
        cmocka_unit_test(damage_anywhere_ends_the_feed),
        cmocka_unit_test(a_wrong_length_takes_no_memory),
        cmocka_unit_test(a_log_that_went_another_way_is_cut_where_the_logs_part),
        cmocka_unit_test(a_replica_is_not_cut_without_a_later_epoch),
        cmocka_unit_test(recovery_tells_the_epoch_of_the_last_record),
    };
    return cmocka_run_group_tests(tests, sample_log_setup, sample_log_teardown);
}
