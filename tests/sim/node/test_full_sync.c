/* Tests sending and installing a full sync. After any failure or power loss, the next start finds either the complete
 * old store or the complete new one.
 */
#include "kvcore/base/error.h"
#include "kvcore/engine/clock_checkpoint.h"
#include "kvcore/persist/aof/aof.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/recovery/full_sync.h"
#include "kvcore/persist/recovery/log_reader.h"
#include "kvcore/persist/recovery/temp_files.h"
#include "kvcore/persist/snapshot/snapshot.h"
#include "kvcore/tree/mutate/apply.h"
#include "tests/sim/node/members.h"
#include "tests/sim/node/send_full_sync.h"
#include "tests/support/disk_sim.h"
#include "tests/support/loop_sim.h"
#include "tests/support/sample_log.h"

#include <setjmp.h>

#include <cmocka.h>

/* The old log extends beyond the full sync's index. None of it may be mistaken for a continuation of the new store. */
enum { OLD_INDEX = 350, NEW_INDEX = 300, NODE = 7, PROMISED = 5 };

static struct disk *primary; /* has a snapshot */

static int make_primary(void **state)
{
    sample_log_setup(state);
    primary = disk_sim_new(1);
    return sample_log_snapshot(primary, NEW_INDEX) == 1 ? 0 : -1;
}

static int drop_primary(void **state)
{
    disk_free(primary);
    return sample_log_teardown(state);
}

/* Returns a disk with a snapshot, a log and a clock checkpoint. */
static struct disk *old_store(void)
{
    const struct aof_options options = {.segment_bytes = 4096, .epoch = 1};
    const struct aof_end end = {0};
    const struct expiry_checkpoint checkpoint = {.boot_id = 1};
    struct disk *disk = disk_sim_new(2);
    struct aof *aof;
    assert_int_equal(aof_open(disk, &options, &end, &aof), 0);
    for (uint64_t i = 1; i <= OLD_INDEX; i++) {
        assert_int_equal(aof_append(aof, i, sample_log_record(i)), 0);
        assert_int_equal(aof_write(aof), 0);
    }
    assert_int_equal(aof_close(aof), 0);
    assert_int_equal(sample_log_snapshot(disk, OLD_INDEX / 2), 1);
    clock_checkpoint_save(disk, &checkpoint, &(struct clock_steps){0});
    struct disk *synced = disk_sim_clone(disk);
    disk_free(disk);
    return synced;
}

/* Returns a clone of the disk, on which a power loss destroys different data. */
static struct disk *clone_disk(struct disk *old)
{
    disk_sim_power_on(old);
    return disk_sim_clone(old);
}

static struct disk *synced_store(struct disk *old)
{
    const struct nodeconf conf = {.node_id = NODE,
                                  .promised_epoch = PROMISED,
                                  .last_segment = 1,
                                  .sequence_limit = 9,
                                  .last_index = 3,
                                  .boot_id = 4};
    struct disk *disk = clone_disk(old);
    assert_int_equal(nodeconf_save(disk, &conf), 0);
    return disk;
}

static void detect_old_file(const char *name, void *user)
{
    uint64_t index;
    *(bool *)user |= segment_index_of(name, &index) || strcmp(name, CLOCK_CHECKPOINT_NAME) == 0 ||
                     full_sync_index_of(name, &index) || (snapshot_index_of(name, &index) && index != NEW_INDEX) ||
                     strstr(name, ".tmp");
}

/* Recovers as a starting node does. Returns whether the result is the new store. */
static bool start_store(struct disk *disk)
{
    struct errmsg errmsg;
    struct recovery recovery;
    struct nodeconf conf;
    bool has_old = false;
    assert_int_equal(full_sync_install(disk, &errmsg), 0);
    temp_files_remove(disk, "");
    assert_int_equal(nodeconf_load(disk, &conf, &errmsg), 0);
    assert_int_equal(conf.node_id, NODE);
    assert_int_equal(conf.promised_epoch, PROMISED);
    bool is_new = conf.installed;
    sample_log_expect_recovered(disk, is_new ? NEW_INDEX : OLD_INDEX, is_new ? NEW_INDEX : OLD_INDEX, &recovery);
    assert_int_equal(conf.last_segment, is_new ? 0 : 1);
    assert_int_equal(conf.sequence_limit, is_new ? 0 : 9);
    assert_int_equal(disk_list(disk, detect_old_file, &has_old), 0);
    assert_int_equal(has_old, !is_new);
    return is_new;
}

static void a_full_sync_replaces_the_store(void **state)
{
    (void)state;
    static const size_t pieces[] = {1000, 4096, 1 << 20, 3 << 20};
    struct disk *old = old_store();
    for (size_t i = 0; i < sizeof pieces / sizeof pieces[0]; i++) {
        struct disk *disk = synced_store(old);
        struct errmsg errmsg;
        assert_int_equal(full_sync_install(disk, &errmsg), 0);
        assert_int_equal(send_full_sync(primary, disk, pieces[i]), 0);
        assert_true(start_store(disk));
        assert_int_equal(full_sync_install(disk, &errmsg), 0);
        disk_free(disk);
    }
    disk_free(old);
}

/* Cuts the power in each disk call of the full sync in turn, and again during the following start. */
static void a_power_loss_leaves_the_old_store_or_the_new_one(void **state)
{
    (void)state;
    struct disk *old = old_store();
    unsigned was_new = 0, was_old = 0;
    bool interrupted = true;
    for (uint64_t nth = 1; interrupted; nth++)
        for (uint64_t again = 0; again < 30; again += 3) {
            struct disk *disk = synced_store(old);
            struct errmsg errmsg;
            disk_sim_power_off(disk, nth);
            int rc = send_full_sync(primary, disk, 1 << 20);
            if (rc == 0)
                (void)full_sync_install(disk, &errmsg);
            interrupted = disk_sim_is_off(disk);
            disk_sim_power_on(disk);
            if (again) {
                disk_sim_power_off(disk, again);
                (void)full_sync_install(disk, &errmsg);
                disk_sim_power_on(disk);
            }
            bool is_new = start_store(disk);
            assert_true(is_new || rc < 0);
            was_new += is_new;
            was_old += !is_new;
            disk_free(disk);
        }
    assert_true(was_new > 20 && was_old > 20);
    disk_free(old);
}

static void a_disk_error_leaves_the_old_store_or_the_new_one(void **state)
{
    (void)state;
    struct disk *old = old_store();
    uint64_t calls = 1;
    for (uint64_t nth = 1; nth <= calls; nth++) {
        struct disk *disk = synced_store(old);
        struct errmsg errmsg = {0};
        disk_sim_fail(disk, DISK_SIM_ALL, nth, nth % 2 ? -EIO : -ENOSPC, nth % 3 == 0);
        int rc = send_full_sync(primary, disk, 1 << 20);
        if (rc == 0 && full_sync_install(disk, &errmsg) < 0)
            assert_true(errmsg.text[0]);
        calls = disk_sim_calls(disk, DISK_SIM_ALL);
        disk_sim_fail(disk, 0, 0, 0, false);
        assert_true(start_store(disk) || rc < 0);
        disk_free(disk);
    }
    disk_free(old);
}

/* Sends the source's snapshot with the byte at offset `change` flipped, and with `more` extra bytes (fewer if
 * negative). `announced` is the size that the target is given. */
static int send_changed(struct disk *disk, struct full_sync_source *source, uint64_t change, int64_t more,
                        uint64_t announced)
{
    struct full_sync_target *target;
    uint64_t length = source->bytes + (uint64_t)more;
    char bytes[4096] = {0};
    int rc = full_sync_begin(disk, source->end.index, announced, &target);
    assert_int_equal(rc, 0);
    for (uint64_t at = 0; rc == 0 && at < length; at += sizeof bytes) {
        assert_true(full_sync_source_read(source, at, bytes, sizeof bytes) >= 0);
        if (change >= at && change < at + sizeof bytes)
            bytes[change - at] ^= 1;
        rc = full_sync_write(target, bytes_make(bytes, length - at < sizeof bytes ? length - at : sizeof bytes));
    }
    if (rc == 0)
        return full_sync_end(target);
    full_sync_abort(target);
    return rc;
}

static void a_full_sync_that_is_corrupt_or_has_the_wrong_length_is_rejected(void **state)
{
    (void)state;
    struct full_sync_source source;
    struct full_sync_target *target;
    struct disk *old = old_store(), *disk = synced_store(old);
    assert_int_equal(full_sync_source_open(primary, &source), 0);
    const uint64_t announced = source.bytes;
    for (uint64_t change = 0; change < source.bytes; change += 1 + source.bytes / 500)
        assert_int_equal(send_changed(disk, &source, change, 0, announced), -EBADMSG);
    assert_int_equal(send_changed(disk, &source, UINT64_MAX, -1, announced - 1), -EBADMSG);
    assert_int_equal(send_changed(disk, &source, UINT64_MAX, -5000, announced), -EBADMSG);
    assert_int_equal(send_changed(disk, &source, UINT64_MAX, 1, announced + 1), -EBADMSG);
    assert_int_equal(send_changed(disk, &source, UINT64_MAX, 1, announced), -EBADMSG);
    assert_int_equal(send_changed(disk, &source, UINT64_MAX, 0, announced + 1), -EBADMSG);
    assert_int_equal(full_sync_begin(disk, source.end.index, 10, &target), 0);
    assert_int_equal(full_sync_write(target, bytes_make("KVFSRDB\n...", 11)), -EBADMSG);
    full_sync_abort(target);
    assert_int_equal(full_sync_begin(disk, source.end.index, source.bytes, &target), 0);
    assert_int_equal(full_sync_end(target), -EBADMSG);
    assert_false(start_store(disk));
    assert_int_equal(send_changed(disk, &source, UINT64_MAX, 0, announced), 0);
    full_sync_source_close(&source);
    disk_free(disk);
    disk_free(old);
}

static void a_full_sync_without_disk_space_is_rejected_immediately(void **state)
{
    (void)state;
    struct full_sync_target *target;
    struct disk *old = old_store(), *disk = synced_store(old);
    disk_sim_set_budget(disk, 1 << 20);
    assert_int_equal(full_sync_begin(disk, NEW_INDEX, 1 << 20, &target), -ENOSPC);
    assert_false(start_store(disk));
    disk_free(disk);
    disk_free(old);
}

/* This happens when a backup is restored: the original node may still be running. */
static void a_copied_directory_does_not_keep_the_id_of_its_node(void **state)
{
    (void)state;
    struct disk *old = old_store(), *original = synced_store(old);
    for (uint64_t nth = 1; nth < 500; nth++) {
        struct disk *disk = clone_disk(original);
        struct recovery recovery;
        struct nodeconf conf;
        struct errmsg errmsg;
        assert_int_equal(send_full_sync(primary, disk, 1 << 20), 0);
        disk_sim_power_off(disk, 1 + nth % 125);
        (void)full_sync_install(disk, &errmsg);
        disk_sim_power_on(disk);
        assert_int_equal(full_sync_install(disk, &errmsg), 0);
        assert_int_equal(nodeconf_load(disk, &conf, &errmsg), 0);
        assert_true(conf.is_copy);
        sample_log_expect_recovered(disk, NEW_INDEX, NEW_INDEX, &recovery);
        assert_int_equal(recovery.records, 0);
        disk_free(disk);
    }
    disk_free(original);
    disk_free(old);
}

static void the_source_is_the_newest_valid_snapshot(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(3);
    struct full_sync_source source;
    char name[LOG_NAME_BYTES], byte;
    size_t len;
    assert_int_equal(full_sync_source_open(disk, &source), -ENOENT);
    for (uint64_t index = 10; index <= 30; index += 10)
        assert_int_equal(sample_log_snapshot(disk, index), 1);
    snapshot_name(30, name);
    disk_sim_bytes(disk, name, &len)[len / 2] ^= 1;
    assert_int_equal(full_sync_source_open(disk, &source), 0);
    assert_int_equal(source.end.index, 20);
    assert_int_equal(source.end.epoch, 1);
    snapshot_name(20, name);
    assert_int_equal(disk_remove(disk, name), 0);
    assert_int_equal(full_sync_source_read(&source, source.bytes - 1, &byte, 1), 1);
    full_sync_source_close(&source);
    disk_free(disk);
}

/* --- a member that receives a full sync --- */

static struct members f;

static int end_members(void **state)
{
    (void)state;
    members_end(&f);
    return 0;
}

static void run_steps(int requests)
{
    for (; requests; requests--) {
        members_random_step(&f);
        loop_sim_advance(1);
    }
}

/* Replicates to a member from the primary's segments. */
static void replicate_to(unsigned nth)
{
    struct engine *from = members_engine(&f, f.primary), *to = members_engine(&f, nth);
    struct log_reader *reader;
    enum catchup start;
    struct log_end common;
    struct buf records = {0};
    uint64_t index = 1;
    node_sim_run_until_idle(&f.nodes[f.primary]);
    assert_int_equal(log_reader_open(f.nodes[f.primary].disk, engine_log_end(to), engine_log_end(from), NULL, &reader,
                                     &start, &common),
                     0);
    assert_int_equal(start, CATCHUP_CONTINUE);
    while (index) {
        records.len = 0;
        assert_int_equal(log_reader_read(reader, engine_log_end(from).index, 5000, &records, &index), 0);
        assert_int_equal(engine_append(to, buf_bytes(&records)), 0);
    }
    assert_int_equal(engine_apply(to, UINT64_MAX), 0);
    log_reader_close(reader);
    buf_close(&records);
}

static void a_member_replicates_after_a_full_sync_and_can_become_primary(void **state)
{
    (void)state;
    members_begin(&f, rng_start(__func__).state, 0);
    run_steps(300);
    snapshots_request(&members_engine(&f, 0)->snapshots);
    loop_sim_advance(2000);
    node_sim_run_until_idle(&f.nodes[0]);
    run_steps(300);
    assert_int_equal(send_full_sync(f.nodes[0].disk, f.nodes[1].disk, 10000), 0);
    members_stop(&f, 1);
    members_start(&f, 1);
    /* the member may have acknowledged more than the snapshot contains */
    assert_false(engine_is_complete(members_engine(&f, 1)));
    replicate_to(1);
    members_compare(&f, &members_engine(&f, 0)->store.state, &members_engine(&f, 1)->store.state);
    uint64_t index = engine_log_end(members_engine(&f, 0)).index;
    members_switch_over(&f, 1);
    /* nothing was lost, so no index is skipped */
    assert_int_equal(engine_log_end(members_engine(&f, 1)).index, index + 1);
    run_steps(300);
    replicate_to(0);
    members_compare(&f, &members_engine(&f, 1)->store.state, &members_engine(&f, 0)->store.state);
    members_compare_restart(&f, 1);
}

/* Returns a disk with a snapshot of several megabytes. Sets *ret_digest to the digest of its tree. */
static struct disk *make_large_primary(uint64_t *ret_digest)
{
    static uint64_t noise[(5 << 19) / sizeof(uint64_t)];
    struct rng rng = rng_start(__func__);
    for (size_t i = 0; i < sizeof noise / sizeof *noise; i++)
        noise[i] = rng_next(&rng);

    struct disk *disk = disk_sim_new(1);
    struct recovery empty;
    assert_int_equal(sample_log_recover(disk, &empty), 0);
    struct effect create = {
        .kind = EFFECT_CREATE, .version = 1, .dir = ROOT_ID, .name = bytes_of("large"), .mode = S_IFREG};
    create.id = tree_next_id(empty.tree, empty.tree->root, create.name);
    create.value = bytes_make(noise, sizeof noise);
    assert_int_equal(tree_apply(empty.tree, &create), 0);
    *ret_digest = sample_log_digest(empty.tree);

    struct snapshot *snapshot;
    int rc = snapshot_start(empty.tree, disk, &(struct snapshot_info){.epoch = 1, .index = NEW_INDEX}, &snapshot);
    while (rc == 0) {
        assert_true(snapshot_slice(snapshot, 1 << 20) >= 0);
        rc = snapshot_write(snapshot);
    }
    assert_int_equal(rc, 1);
    snapshot_end(snapshot);
    tree_free(empty.tree);
    return disk;
}

static void a_full_sync_that_takes_several_writes_needs_all_of_them(void **state)
{
    (void)state;
    uint64_t digest;
    struct disk *large = make_large_primary(&digest), *old = old_store(), *disk = synced_store(old);
    struct errmsg errmsg;
    struct recovery recovery;
    disk_sim_fail(disk, DISK_SIM_WRITE, 2, -EIO, false);
    assert_int_equal(send_full_sync(large, disk, 300000), -EIO);
    assert_false(start_store(disk));

    assert_int_equal(send_full_sync(large, disk, 300000), 0);
    assert_int_equal(full_sync_install(disk, &errmsg), 0);
    assert_int_equal(sample_log_recover(disk, &recovery), 0);
    assert_int_equal(sample_log_digest(recovery.tree), digest);

    tree_free(recovery.tree);
    disk_free(disk);
    disk_free(old);
    disk_free(large);
}

static void a_full_sync_of_another_index_than_announced_is_rejected(void **state)
{
    (void)state;
    struct full_sync_source source;
    struct disk *old = old_store(), *disk = synced_store(old);
    assert_int_equal(full_sync_source_open(primary, &source), 0);
    source.end.index++;
    assert_int_equal(send_changed(disk, &source, UINT64_MAX, 0, source.bytes), -EBADMSG);
    assert_false(start_store(disk));
    full_sync_source_close(&source);
    disk_free(disk);
    disk_free(old);
}

/* A log reader could not continue from it. */
static void a_snapshot_at_index_0_is_no_source(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct full_sync_source source;
    assert_int_equal(sample_log_snapshot(disk, 0), 1);
    assert_int_equal(full_sync_source_open(disk, &source), -ENOENT);
    disk_free(disk);
}

static void count_file(const char *name, void *user)
{
    (void)name;
    ++*(size_t *)user;
}

static void create_file(struct disk *disk, const char *name)
{
    struct disk_file *file;
    assert_int_equal(disk_open(disk, name, DISK_WRITE | DISK_CREATE, &file), 0);
    disk_close(file);
}

static void only_temporary_files_of_kvfs_are_removed(void **state)
{
    enum { TEMPORARY = 17 }; /* more than one batch */
    static const char *const others[] = {"a", "notes.tmp", "snapshot-1.rdb"};
    (void)state;
    struct disk *disk = disk_sim_new(1);
    char name[LOG_NAME_BYTES];
    size_t count = 0;
    for (size_t i = 0; i < sizeof others / sizeof *others; i++)
        create_file(disk, others[i]);
    for (int i = 0; i < TEMPORARY; i++) {
        snprintf(name, sizeof name, "copy-%d.tmp", i);
        create_file(disk, name);
    }

    temp_files_remove(disk, "");

    assert_int_equal(disk_list(disk, count_file, &count), 0);
    assert_int_equal(count, sizeof others / sizeof *others);
    disk_free(disk);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_full_sync_replaces_the_store),
        cmocka_unit_test(a_power_loss_leaves_the_old_store_or_the_new_one),
        cmocka_unit_test(a_disk_error_leaves_the_old_store_or_the_new_one),
        cmocka_unit_test(a_full_sync_that_is_corrupt_or_has_the_wrong_length_is_rejected),
        cmocka_unit_test(a_full_sync_without_disk_space_is_rejected_immediately),
        cmocka_unit_test(a_copied_directory_does_not_keep_the_id_of_its_node),
        cmocka_unit_test(the_source_is_the_newest_valid_snapshot),
        cmocka_unit_test_teardown(a_member_replicates_after_a_full_sync_and_can_become_primary, end_members),
        cmocka_unit_test(a_full_sync_that_takes_several_writes_needs_all_of_them),
        cmocka_unit_test(a_full_sync_of_another_index_than_announced_is_rejected),
        cmocka_unit_test(a_snapshot_at_index_0_is_no_source),
        cmocka_unit_test(only_temporary_files_of_kvfs_are_removed),
    };
    node_sim_setup_logging(NULL);
    return cmocka_run_group_tests(tests, make_primary, drop_primary);
}
