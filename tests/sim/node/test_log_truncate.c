/* Tests truncating a replica's log where it diverges from the primary's. After any failure or power loss, the next
 * start finds the log either intact or truncated, and every removed record is saved in a file.
 */
#include "kvcore/base/error.h"
#include "kvcore/persist/aof/aof.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/aof/segment_reader.h"
#include "kvcore/persist/recovery/log_reader.h"
#include "kvcore/persist/recovery/log_truncate.h"
#include "kvcore/persist/recovery/temp_files.h"
#include "kvcore/persist/snapshot/snapshot.h"
#include "tests/sim/node/node_sim.h"
#include "tests/sim/persist/log_model.h"
#include "tests/support/disk_sim.h"
#include "tests/support/sample_log.h"

#include <setjmp.h>

#include <cmocka.h>

enum { ALL = 150, CUT = 80, NODE = 7 };

static struct errmsg errmsg;

static struct log_end at(uint64_t index) { return (struct log_end){1, index}; }

/* Returns a log up to ALL, with snapshots before and after CUT. */
static struct disk *make_store(void)
{
    const struct aof_options options = {.segment_bytes = 4096, .epoch = 1};
    const struct aof_end end = {0};
    struct disk *disk = disk_sim_new(2);
    struct aof *aof;
    uint64_t synced;
    assert_int_equal(aof_open(disk, &options, &end, &aof), 0);
    for (uint64_t i = 1; i <= ALL; i++) {
        assert_int_equal(aof_append(aof, i, sample_log_record(i)), 0);
        assert_int_equal(aof_write(aof), 0);
        if (i % 10 == 0)
            assert_int_equal(aof_sync(aof, &synced), 0);
    }
    assert_int_equal(aof_close(aof), 0);
    assert_int_equal(sample_log_snapshot(disk, CUT / 2), 1);
    assert_int_equal(sample_log_snapshot(disk, ALL - 10), 1);
    struct disk *synced_disk = disk_sim_clone(disk);
    disk_free(disk);
    return synced_disk;
}

/* Returns a clone of the disk, on which a power loss destroys different data. */
static struct disk *clone_disk(struct disk *store)
{
    const struct nodeconf conf = {.node_id = NODE,
                                  .last_segment = 1,
                                  .sequence_limit = 9,
                                  .last_index = ALL,
                                  .clean_shutdown = true,
                                  .boot_id = 4};
    disk_sim_power_on(store);
    struct disk *disk = disk_sim_clone(store);
    assert_int_equal(nodeconf_save(disk, &conf), 0);
    return disk;
}

static void find_saved_file(const char *name, void *user)
{
    uint64_t index;
    assert_null(strstr(name, ".tmp"));
    if (log_truncate_index_of(name, &index))
        strcpy(user, name);
}

/* Expects a file that contains the records from CUT + 1 to ALL. */
static void expect_saved(struct disk *disk)
{
    struct segment_reader reader;
    struct segment_header header;
    struct segment_frame frame;
    char name[LOG_NAME_BYTES] = "";
    uint64_t index = CUT;
    assert_int_equal(disk_list(disk, find_saved_file, name), 0);
    assert_string_equal(name, "cut-00000000000000000081.aof");
    assert_int_equal(segment_reader_open(&reader, disk, name), 0);
    assert_int_equal(segment_reader_header(&reader, &header), 0);
    assert_int_equal(header.first_index, CUT + 1);
    while (segment_reader_next(&reader, &frame) > 0)
        assert_true(bytes_equal(segment_reader_bytes(&reader, &frame), sample_log_record(++index)));
    assert_int_equal(index, ALL);
    segment_reader_close(&reader);
}

/* Recovers as a starting node does. Returns whether the log is truncated. */
static bool start_store(struct disk *disk)
{
    struct recovery recovery;
    struct nodeconf conf;
    char name[LOG_NAME_BYTES] = "";
    assert_int_equal(log_truncate_resume(disk, &errmsg), 0);
    temp_files_remove(disk, "");
    assert_int_equal(nodeconf_load(disk, &conf, &errmsg), 0);
    assert_int_equal(conf.node_id, NODE);
    assert_true(conf.clean_shutdown);
    bool is_truncated = conf.last_index == CUT;
    sample_log_expect_recovered(disk, is_truncated ? CUT : ALL, is_truncated ? CUT : ALL, &recovery);
    assert_int_equal(recovery.torn_bytes, 0);
    if (is_truncated) {
        expect_saved(disk);
    } else {
        assert_int_equal(disk_list(disk, find_saved_file, name), 0);
        assert_string_equal(name, "");
    }
    return is_truncated;
}

static void truncated_records_are_saved_in_a_file(void **state)
{
    (void)state;
    struct disk *store = make_store(), *disk = clone_disk(store);
    assert_int_equal(log_truncate(disk, at(ALL), &errmsg), 0); /* there is nothing to truncate */
    assert_false(start_store(disk));
    assert_int_equal(log_truncate(disk, at(CUT), &errmsg), 0);
    assert_true(start_store(disk));
    assert_int_equal(log_truncate(disk, at(CUT), &errmsg), 0);
    assert_true(start_store(disk));
    disk_free(disk);
    disk_free(store);
}

/* Cuts the power in each disk call of the truncation in turn, and again during the following start. */
static void a_power_loss_leaves_the_log_intact_or_truncated(void **state)
{
    (void)state;
    struct disk *store = make_store();
    unsigned was_truncated = 0, was_intact = 0;
    bool interrupted = true;
    for (uint64_t nth = 1; interrupted; nth++)
        for (uint64_t again = 0; again < 60; again += 5) {
            struct disk *disk = clone_disk(store);
            disk_sim_power_off(disk, nth);
            int rc = log_truncate(disk, at(CUT), &errmsg);
            interrupted = disk_sim_is_off(disk);
            disk_sim_power_on(disk);
            if (again) {
                disk_sim_power_off(disk, again);
                (void)log_truncate_resume(disk, &errmsg);
                disk_sim_power_on(disk);
            }
            bool is_truncated = start_store(disk);
            assert_true(is_truncated || rc < 0);
            was_truncated += is_truncated;
            was_intact += !is_truncated;
            disk_free(disk);
        }
    assert_true(was_truncated > 50 && was_intact > 50);
    disk_free(store);
}

static void a_disk_error_leaves_the_log_intact_or_truncated(void **state)
{
    (void)state;
    struct disk *store = make_store();
    uint64_t calls = 1;
    for (uint64_t nth = 1; nth <= calls; nth++) {
        struct disk *disk = clone_disk(store);
        calls = disk_sim_calls(disk, DISK_SIM_ALL);
        errmsg.text[0] = '\0';
        disk_sim_fail(disk, DISK_SIM_ALL, nth, nth % 2 ? -EIO : -ENOSPC, nth % 3 == 0);
        int rc = log_truncate(disk, at(CUT), &errmsg);
        assert_true(rc == 0 || errmsg.text[0]);
        calls = disk_sim_calls(disk, DISK_SIM_ALL) - calls;
        disk_sim_fail(disk, 0, 0, 0, false);
        assert_true(start_store(disk) || rc < 0);
        disk_free(disk);
    }
    disk_free(store);
}

static void a_second_file_for_the_same_index_gets_a_suffix(void **state)
{
    (void)state;
    const struct aof_options options = {.segment_bytes = 4096, .epoch = 1};
    struct disk *store = make_store(), *disk = clone_disk(store);
    struct aof *aof;
    uint64_t index;
    size_t len;
    for (int i = 0; i < 3; i++) {
        struct recovery recovery;
        assert_int_equal(log_truncate(disk, at(CUT), &errmsg), 0);
        sample_log_expect_recovered(disk, CUT, CUT, &recovery);
        const struct aof_end end = {CUT, recovery.segment, recovery.segment_bytes, recovery.synced, &recovery.offsets};
        assert_int_equal(aof_open(disk, &options, &end, &aof), 0);
        assert_int_equal(aof_append(aof, CUT + 1, sample_log_record(CUT + 1)), 0);
        assert_int_equal(aof_close(aof), 0);
    }
    assert_non_null(disk_sim_bytes(disk, "cut-00000000000000000081.aof", &len));
    assert_true(len > 2 * sample_log_record(CUT + 1).len + SEGMENT_HEADER_BYTES);
    assert_non_null(disk_sim_bytes(disk, "cut-00000000000000000081-2.aof", &len));
    assert_int_equal(len, sample_log_record(CUT + 1).len + SEGMENT_HEADER_BYTES);
    assert_non_null(disk_sim_bytes(disk, "cut-00000000000000000081-3.aof", &len));
    assert_true(log_truncate_index_of("cut-00000000000000000081-3.aof", &index) && index == CUT + 1);
    assert_false(log_truncate_index_of("cut-00000000000000000081-1.aof", &index));
    assert_false(log_truncate_index_of("cut-81.aof", &index));
    disk_free(disk);
    disk_free(store);
}

static void records_without_effects_leave_no_file(void **state)
{
    (void)state;
    const struct aof_options options = {.segment_bytes = 4096, .epoch = 1};
    const struct record_header head = {.epoch = 1, .index = ALL + 1, .session = 1};
    struct disk *store = make_store(), *disk = clone_disk(store);
    struct recovery recovery;
    struct buf record = {0};
    struct aof *aof;
    char name[LOG_NAME_BYTES] = "";
    size_t start;
    sample_log_expect_recovered(disk, ALL, ALL, &recovery);
    const struct aof_end end = {ALL, recovery.segment, recovery.segment_bytes, recovery.synced, NULL};
    assert_int_equal(record_begin(&record, &head, &start), 0);
    assert_int_equal(record_end(&record, start, bytes_of("event")), 0);
    assert_int_equal(aof_open(disk, &options, &end, &aof), 0);
    assert_int_equal(aof_append(aof, ALL + 1, buf_bytes(&record)), 0);
    assert_int_equal(aof_close(aof), 0);

    assert_int_equal(log_truncate(disk, at(ALL), &errmsg), 0);

    assert_int_equal(disk_list(disk, find_saved_file, name), 0);
    assert_string_equal(name, "");
    sample_log_expect_recovered(disk, ALL, ALL, &recovery);
    buf_close(&record);
    disk_free(disk);
    disk_free(store);
}

static void a_store_that_cannot_be_rebuilt_up_to_the_position_needs_a_full_sync(void **state)
{
    (void)state;
    struct disk *store = make_store(), *disk = clone_disk(store);
    char name[LOG_NAME_BYTES];
    size_t len;
    snapshot_name(CUT / 2, name);
    disk_sim_bytes(disk, name, &len)[len / 2] ^= 1; /* the log alone also reaches CUT */
    assert_int_equal(log_truncate(disk, at(CUT), &errmsg), 0);
    disk_free(disk);
    disk = clone_disk(store);
    disk_sim_bytes(disk, name, &len)[len / 2] ^= 1;
    segment_name(1, name);
    assert_int_equal(disk_remove(disk, name), 0);
    assert_int_equal(log_truncate(disk, at(CUT), &errmsg), -ENODATA);
    assert_non_null(strstr(errmsg.text, "full sync"));
    disk_free(disk);
    disk = clone_disk(store);
    assert_int_equal(log_truncate(disk, at(CUT / 2), &errmsg), 0);
    assert_int_equal(log_truncate(disk, at(0), &errmsg), 0);
    disk_free(disk);
    disk_free(store);
}

/* --- diverged logs --- */

static struct log_end end_on(struct disk *disk)
{
    struct recovery recovery;
    if (sample_log_recover(disk, &recovery) < 0)
        fail_msg("%s", sample_log_errmsg.text);
    tree_free(recovery.tree);
    return (struct log_end){recovery.last_epoch, recovery.index};
}

static void a_diverged_log_is_truncated_to_the_common_prefix(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    unsigned truncations = 0;
    for (int i = 0; i < 1000; i++) {
        struct log_model nodes[LOG_MODELS] = {0};
        log_models_generate(nodes, &rng);
        const struct log_model *ours = &nodes[0], *theirs = &nodes[1];
        size_t common = log_model_common(ours, theirs);
        if (common == 0 || log_model_end(theirs).epoch >= log_model_end(ours).epoch)
            continue;
        struct disk *disk = disk_sim_new(rng_next(&rng)), *replica = disk_sim_new(rng_next(&rng));
        struct log_reader *reader = NULL;
        enum catchup start = CATCHUP_TRUNCATE;
        log_model_write(disk, ours, &rng);
        log_model_write(replica, theirs, &rng);
        while (start == CATCHUP_TRUNCATE) {
            struct log_end end;
            assert_int_equal(log_reader_open(disk, end_on(replica), log_model_end(ours), NULL, &reader, &start, &end),
                             0);
            if (start == CATCHUP_TRUNCATE && log_truncate(replica, end, &errmsg) < 0)
                fail_msg("%s", errmsg.text);
            truncations += start == CATCHUP_TRUNCATE;
        }
        assert_int_equal(start, CATCHUP_CONTINUE);
        assert_true(log_end_equal(end_on(replica), ours->positions[common - 1]));
        log_reader_close(reader);
        disk_free(disk);
        disk_free(replica);
    }
    assert_true(truncations > 100);
}

/* --- damaged logs --- */

enum { SHORT_LOG = 12, SEGMENT_RECORDS = 4 };

/* Returns records 1 to SHORT_LOG, in the segments 1, 5 and 9. */
static struct disk *make_short_log(void)
{
    const struct aof_options options = {.segment_bytes = 1 << 20, .epoch = 1};
    struct disk *disk = disk_sim_new(1);
    struct aof *aof;
    assert_int_equal(aof_open(disk, &options, &(struct aof_end){0}, &aof), 0);
    for (uint64_t i = 1; i <= SHORT_LOG; i++) {
        assert_int_equal(aof_append(aof, i, sample_log_record(i)), 0);
        assert_int_equal(aof_write(aof), 0);
        if (i % SEGMENT_RECORDS == 0 && i < SHORT_LOG)
            assert_int_equal(aof_rotate(aof), 0);
    }
    assert_int_equal(aof_close(aof), 0);
    return disk;
}

/* Returns the bytes of a record in the short log. */
static char *find_record(struct disk *disk, uint64_t index)
{
    char name[LOG_NAME_BYTES];
    size_t len;
    segment_name(index - (index - 1) % SEGMENT_RECORDS, name);
    char *bytes = disk_sim_bytes(disk, name, &len);
    char *record = memmem(bytes, len, sample_log_record(index).data, sample_log_record(index).len);
    assert_non_null(record);
    return record;
}

static void remove_segment(struct disk *disk, uint64_t first_index)
{
    char name[LOG_NAME_BYTES];
    segment_name(first_index, name);
    assert_int_equal(disk_remove(disk, name), 0);
}

static uint64_t count_changes(const struct disk *disk)
{
    return disk_sim_calls(disk, DISK_SIM_WRITE | DISK_SIM_TRUNCATE | DISK_SIM_RENAME | DISK_SIM_REMOVE);
}

static void a_log_with_damage_before_the_position_is_left_unchanged(void **state)
{
    enum { CORRUPT_RECORD, MISSING_RECORD, MISSING_SEGMENT, SNAPSHOT_AFTER_LOG, CASES };
    (void)state;
    for (int i = 0; i < CASES; i++) {
        struct disk *disk = make_short_log();
        if (i == CORRUPT_RECORD) {
            *find_record(disk, 6) ^= 1;
        } else if (i == MISSING_RECORD) { /* record 7 overwrites record 6 */
            memcpy(find_record(disk, 6), sample_log_record(7).data, sample_log_record(7).len);
        } else if (i == MISSING_SEGMENT) {
            remove_segment(disk, 5);
        } else {
            remove_segment(disk, 9);
            assert_int_equal(sample_log_snapshot(disk, SHORT_LOG), 1);
        }
        uint64_t changes = count_changes(disk);

        assert_int_equal(log_truncate(disk, at(i == MISSING_RECORD ? 6 : 10), &errmsg), -ENODATA);

        assert_int_equal(count_changes(disk), changes);
        disk_free(disk);
    }
}

static void corruption_among_the_discarded_records_does_not_prevent_the_truncation(void **state)
{
    (void)state;
    struct disk *disk = make_short_log();
    struct recovery recovery;
    size_t len;
    *find_record(disk, 8) ^= 1;

    assert_int_equal(log_truncate(disk, at(6), &errmsg), 0);

    sample_log_expect_recovered(disk, 6, 6, &recovery);
    const char *saved = disk_sim_bytes(disk, "cut-00000000000000000007.aof", &len);
    assert_non_null(saved);
    for (uint64_t i = 7; i <= SHORT_LOG; i++)
        assert_int_equal(memmem(saved, len, sample_log_record(i).data, sample_log_record(i).len) != NULL, i != 8);
    disk_free(disk);
}

static void a_truncation_after_a_known_record_needs_a_valid_successor(void **state)
{
    (void)state;
    const struct offset_entry none = {0};
    struct disk *disk = make_short_log(), *empty = disk_sim_new(1);
    *find_record(disk, 7) ^= 1;
    uint64_t changes = count_changes(disk);

    assert_int_equal(log_truncate_after(empty, at(6), &none, &errmsg), -ENODATA);
    assert_int_equal(log_truncate_after(disk, at(6), &none, &errmsg), -ENODATA);
    assert_int_equal(log_truncate_after(disk, at(SHORT_LOG), &none, &errmsg), -ENODATA);
    /* Record 9 is of a later epoch than this position, so the log has diverged before it. */
    assert_int_equal(log_truncate_after(disk, (struct log_end){0, 10}, &none, &errmsg), -ENODATA);

    assert_int_equal(count_changes(disk), changes);
    disk_free(empty);
    disk_free(disk);
}

/* A long tail is saved in several writes. */
static void a_log_is_truncated_only_if_its_long_tail_is_saved_completely(void **state)
{
    enum { LONG_RECORDS = 3 };
    static const char padding[600000];
    (void)state;
    const struct aof_options options = {.segment_bytes = 8 << 20, .epoch = 1};
    struct disk *disk = make_short_log();
    struct buf record = {0};
    struct aof *aof;
    size_t start, len;
    assert_int_equal(aof_open(disk, &options, &(struct aof_end){.index = SHORT_LOG}, &aof), 0);
    for (uint64_t i = SHORT_LOG + 1; i <= SHORT_LOG + LONG_RECORDS; i++) {
        record.len = 0;
        assert_int_equal(record_begin(&record, &(struct record_header){.epoch = 1, .index = i}, &start), 0);
        assert_int_equal(record_end(&record, start, bytes_make(padding, sizeof padding)), 0);
        assert_int_equal(aof_append(aof, i, buf_bytes(&record)), 0);
    }
    assert_int_equal(aof_close(aof), 0);

    disk_sim_fail(disk, DISK_SIM_WRITE, 1, -ENOSPC, false);
    assert_int_equal(log_truncate(disk, at(6), &errmsg), -ENOSPC);
    assert_int_equal(end_on(disk).index, SHORT_LOG + LONG_RECORDS);

    assert_int_equal(log_truncate(disk, at(6), &errmsg), 0);
    assert_int_equal(end_on(disk).index, 6);
    size_t expected = SEGMENT_HEADER_BYTES + LONG_RECORDS * record.len;
    for (uint64_t i = 7; i <= SHORT_LOG; i++)
        expected += sample_log_record(i).len;
    assert_non_null(disk_sim_bytes(disk, "cut-00000000000000000007.aof", &len));
    assert_int_equal(len, expected);
    buf_close(&record);
    disk_free(disk);
}

/* The file may have had writes, so it is not removed like one without effects. */
static void a_corrupt_file_of_an_interrupted_truncation_is_kept(void **state)
{
    (void)state;
    struct disk *disk = make_short_log();
    char name[LOG_NAME_BYTES];
    size_t len;
    *find_record(disk, 9) ^= 1;
    segment_name(9, name);
    assert_int_equal(disk_rename(disk, name, "cutting-00000000000000000009.aof"), 0);
    assert_int_equal(log_truncate_resume(disk, &errmsg), 0);
    assert_non_null(disk_sim_bytes(disk, "cut-00000000000000000009.aof", &len));
    disk_free(disk);
}

static void a_lack_of_file_descriptors_causes_no_full_sync(void **state)
{
    (void)state;
    struct disk *disk = make_short_log();
    struct log_reader *reader;
    enum catchup start;
    struct log_end common;
    for (uint64_t nth = 1; nth <= 5; nth++) { /* three opens list the segments, and two search them */
        disk_sim_fail(disk, DISK_SIM_OPEN, nth, -EMFILE, true);
        assert_int_equal(log_reader_open(disk, at(3), at(SHORT_LOG), NULL, &reader, &start, &common), -EMFILE);
    }
    disk_free(disk);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(truncated_records_are_saved_in_a_file),
        cmocka_unit_test(a_power_loss_leaves_the_log_intact_or_truncated),
        cmocka_unit_test(a_disk_error_leaves_the_log_intact_or_truncated),
        cmocka_unit_test(a_second_file_for_the_same_index_gets_a_suffix),
        cmocka_unit_test(records_without_effects_leave_no_file),
        cmocka_unit_test(a_store_that_cannot_be_rebuilt_up_to_the_position_needs_a_full_sync),
        cmocka_unit_test(a_diverged_log_is_truncated_to_the_common_prefix),
        cmocka_unit_test(a_log_with_damage_before_the_position_is_left_unchanged),
        cmocka_unit_test(corruption_among_the_discarded_records_does_not_prevent_the_truncation),
        cmocka_unit_test(a_truncation_after_a_known_record_needs_a_valid_successor),
        cmocka_unit_test(a_log_is_truncated_only_if_its_long_tail_is_saved_completely),
        cmocka_unit_test(a_corrupt_file_of_an_interrupted_truncation_is_kept),
        cmocka_unit_test(a_lack_of_file_descriptors_causes_no_full_sync),
    };
    node_sim_setup_logging(NULL);
    return cmocka_run_group_tests(tests, sample_log_setup, sample_log_teardown);
}
