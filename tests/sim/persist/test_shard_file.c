/* Tests that shard.conf is complete after any power loss, and rejected if it is corrupt. */
#include "kvcore/base/error.h"
#include "replica/sync/shard_file.h"
#include "tests/support/disk_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

static struct shard_file some_file(uint64_t promised)
{
    struct shard_file file = {.node = 1, .incarnation = 2, .promised = promised, .membership = {.shard = 7}};
    for (uint64_t node = 1; node <= 1 + promised % SHARD_MEMBERS_MAX; node++)
        membership_set_address(&file.membership, node, 1, "a-host-with-a-long-name.example.org:7400");
    return file;
}

static void the_promised_lease_is_saved(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct shard_file file = some_file(0), found;
    file.promised_lease_ms = 2000;
    file.membership.quorum = file.membership.next_quorum = (struct quorum){1, 1};
    assert_int_equal(shard_file_save(disk, &file), 0);
    assert_int_equal(shard_file_load(disk, &found), 0);
    assert_int_equal(found.promised_lease_ms, 2000);
    assert_int_equal(found.membership.quorum.voters, 1);
    assert_int_equal(found.membership.next_quorum.size, 1);
    disk_free(disk);
}

static void a_save_survives_any_power_loss(void **state)
{
    (void)state;
    enum { SEEDS = 300 };
    struct rng rng = rng_start(__func__);
    for (unsigned i = 0; i < SEEDS; i++) {
        struct disk *disk = disk_sim_new(rng_next(&rng));
        struct shard_file file = some_file(0), found;
        uint64_t promised = 0;
        assert_int_equal(shard_file_save(disk, &file), 0);
        disk_sim_power_off(disk, 1 + i % 24);
        while (promised < 20) {
            uint64_t saves = file.saves;
            file = some_file(promised + 1);
            file.saves = saves;
            if (shard_file_save(disk, &file) < 0)
                break;
            promised++;
        }
        disk_sim_power_on(disk);
        assert_int_equal(shard_file_load(disk, &found), 0);
        assert_true(found.promised == promised || found.promised == promised + 1);
        assert_int_equal(found.membership.config.count, 1 + found.promised % SHARD_MEMBERS_MAX);
        disk_free(disk);
    }
}

static void the_commit_position_survives_a_kill_and_counts_until_the_next_save(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct shard_file file = some_file(SHARD_MEMBERS_MAX - 1), found;
    file.next_incarnation = 4;
    file.unlisted[file.unlisted_count++] = 3;
    file.state = DISK_OUTDATED;
    file.forced_epoch = 5;
    assert_int_equal(shard_file_save(disk, &file), 0);
    file.committed = (struct log_position){6, 7};
    assert_int_equal(shard_file_save_committed(disk, &file), 0);
    assert_int_equal(shard_file_load(disk, &found), 0);
    assert_true(found.committed.epoch == 6 && found.committed.index == 7);
    assert_true(found.next_incarnation == 4 && found.unlisted_count == 1 && found.unlisted[0] == 3);
    assert_true(found.state == DISK_OUTDATED && found.forced_epoch == 5);
    file.committed = (struct log_position){0};
    assert_int_equal(shard_file_save(disk, &file), 0);
    assert_int_equal(shard_file_load(disk, &found), 0);
    assert_int_equal(found.committed.index, 0);
    disk_free(disk);
}

static void an_interrupted_first_save_leaves_no_partial_file(void **state)
{
    (void)state;
    for (uint64_t seed = 1; seed <= 300; seed++) {
        struct disk *disk = disk_sim_new(seed);
        struct shard_file file = some_file(1), found;
        disk_sim_power_off(disk, 1 + seed % 9);
        int saved = shard_file_save(disk, &file);
        disk_sim_power_on(disk);
        int rc = shard_file_load(disk, &found);
        assert_true(rc == 0 || (rc == -ENOENT && saved < 0));
        disk_free(disk);
    }
}

static void a_save_succeeds_on_a_full_disk(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct shard_file file = some_file(1), found;
    assert_int_equal(shard_file_save(disk, &file), 0);
    disk_sim_set_budget(disk, 1);
    for (file.promised = 2; file.promised < 6; file.promised++)
        assert_int_equal(shard_file_save(disk, &file), 0);
    assert_int_equal(shard_file_load(disk, &found), 0);
    assert_int_equal(found.promised, 5);
    disk_free(disk);
}

static void loading_fails_only_if_both_halves_are_corrupt(void **state)
{
    (void)state;
    struct disk *disk = disk_sim_new(1);
    struct shard_file file = some_file(1), found;
    size_t len;
    assert_int_equal(shard_file_load(disk, &found), -ENOENT);
    assert_int_equal(shard_file_save(disk, &file), 0);
    file.promised = 2;
    assert_int_equal(shard_file_save(disk, &file), 0);
    char *bytes = disk_sim_bytes(disk, SHARD_FILE_NAME, &len);
    bytes[len / 2 + 40]++;
    assert_int_equal(shard_file_load(disk, &found), 0);
    assert_int_equal(found.promised, 1);
    bytes[40]++;
    assert_int_equal(shard_file_load(disk, &found), -EBADMSG);
    assert_int_equal(shard_file_remove(disk), 0);
    assert_int_equal(shard_file_load(disk, &found), -ENOENT);
    assert_int_equal(shard_file_remove(disk), 0);
    disk_free(disk);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_promised_lease_is_saved),
        cmocka_unit_test(a_save_survives_any_power_loss),
        cmocka_unit_test(the_commit_position_survives_a_kill_and_counts_until_the_next_save),
        cmocka_unit_test(an_interrupted_first_save_leaves_no_partial_file),
        cmocka_unit_test(a_save_succeeds_on_a_full_disk),
        cmocka_unit_test(loading_fails_only_if_both_halves_are_corrupt),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
