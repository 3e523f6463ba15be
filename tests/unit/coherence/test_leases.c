/* Tests the lease table against a naive model with random operations. Also tests its size limit, throttling and memory
 * use, and the replies that wait for recalls.
 */
#include "kvcore/base/limits.h"
#include "kvcore/coherence/leases.h"
#include "kvcore/coherence/leases_invariants.h"
#include "kvcore/coherence/waits.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

enum { HOLDERS = 4, INODES = 5, NAMES = 4, KEYS = INODES * (NAMES + 1), STEPS = 100000 };

/* Each key of the model is an inode (name 0) or an entry in that inode. */
struct model {
    bool has[HOLDERS][KEYS];
    uint64_t recall_seq[HOLDERS][INODES]; /* last recall that affected the inode */
    uint64_t open[HOLDERS], acknowledged[HOLDERS];
};

/* The callbacks that the last leases_recall made. */
static struct {
    bool recalled[HOLDERS];
    uint64_t recall_seq[HOLDERS]; /* 0 if there was no callback */
    enum kv_invalidation_kind kind;
    uint64_t id;
} last_recall;

static struct lease_holder holders[HOLDERS];

static void on_recall(void *user, struct lease_holder *holder, const struct kv_invalidation *invalidation,
                      uint64_t recall_seq)
{
    (void)user;
    size_t i = (size_t)(holder - holders);
    assert_int_equal(last_recall.recall_seq[i], 0);
    last_recall.recalled[i] = invalidation;
    last_recall.recall_seq[i] = recall_seq;
    if (invalidation) {
        last_recall.kind = invalidation->kind;
        last_recall.id = invalidation->id;
    }
}

static struct bytes name_of(unsigned name)
{
    static const char *const names[NAMES + 1] = {"", "a", "b", "c", "d"};
    return bytes_of(names[name]);
}

static struct kv_invalidation invalidation_of(unsigned inode, unsigned name)
{
    return (struct kv_invalidation){.id = inode + 1,
                                    .kind = name        ? KV_INVAL_ENTRY
                                            : inode % 2 ? KV_INVAL_ATTR
                                                        : KV_INVAL_DATA,
                                    .name = name_of(name)};
}

static void expect_recall(struct model *model, struct leases *leases, unsigned inode, unsigned name, int by,
                          int64_t now_ms)
{
    struct kv_invalidation invalidation = invalidation_of(inode, name);
    memset(&last_recall, 0, sizeof last_recall);
    leases_recall(leases, &invalidation, by < 0 ? NULL : &holders[by], now_ms);
    for (int i = 0; i < HOLDERS; i++) {
        bool *has = &model->has[i][inode * (NAMES + 1) + name];
        bool recalled = i != by && *has;
        bool waits = i != by && !recalled && model->recall_seq[i][inode] > model->acknowledged[i];
        if (recalled) {
            *has = false;
            model->recall_seq[i][inode] = model->open[i];
        }
        assert_int_equal(last_recall.recalled[i], recalled);
        assert_int_equal(last_recall.recall_seq[i], recalled || waits ? model->recall_seq[i][inode] : 0);
    }
}

static size_t model_count(const struct model *model)
{
    size_t count = 0;
    for (int i = 0; i < HOLDERS; i++)
        for (int k = 0; k < KEYS; k++)
            count += model->has[i][k];
    return count;
}

static void rejoin(struct model *model, struct leases *leases, int i)
{
    leases_leave(leases, &holders[i]);
    assert_int_equal(leases_join(leases, &holders[i]), 0);
    memset(model->has[i], 0, sizeof model->has[i]);
    memset(model->recall_seq[i], 0, sizeof model->recall_seq[i]);
    model->open[i] = 1;
    model->acknowledged[i] = 0;
}

static void table_matches_a_naive_model(void **state)
{
    (void)state;
    static struct model model;
    struct leases leases;
    int64_t now_ms = 0;
    struct rng rng = rng_start("test_leases");
    assert_int_equal(leases_init(&leases, rng_next(&rng), on_recall, NULL), 0);
    for (int i = 0; i < HOLDERS; i++) {
        assert_int_equal(leases_join(&leases, &holders[i]), 0);
        model.open[i] = 1;
    }
    for (int step = 0; step < STEPS; step++) {
        int i = (int)(rng_next(&rng) % HOLDERS);
        unsigned inode = (unsigned)(rng_next(&rng) % INODES), name = (unsigned)(rng_next(&rng) % (NAMES + 1));
        now_ms += LEASE_THROTTLE_MS; /* avoids throttling */
        switch (rng_next(&rng) % 8) {
        default:
            assert_true(name ? leases_grant_entry(&leases, &holders[i], inode + 1, name_of(name), false, now_ms)
                             : leases_grant(&leases, &holders[i], inode + 1, false, now_ms));
            model.has[i][inode * (NAMES + 1) + name] = true;
            break;
        case 4:
        case 5:
            expect_recall(&model, &leases, inode, name, (int)(rng_next(&rng) % (HOLDERS + 1)) - 1, now_ms);
            break;
        case 6:
            leases_advance_seq(&holders[i]);
            model.open[i]++;
            break;
        case 7:
            if (rng_next(&rng) % 50 == 0)
                rejoin(&model, &leases, i);
            model.acknowledged[i] += rng_next(&rng) % (model.open[i] - model.acknowledged[i]);
            assert_true(leases_acknowledge(&leases, &holders[i], model.acknowledged[i]));
            assert_false(leases_acknowledge(&leases, &holders[i], model.open[i]));
            break;
        }
        assert_int_equal(leases.count, model_count(&model));
        leases_check_invariants(&leases);
    }
    for (int i = 0; i < HOLDERS; i++)
        leases_leave(&leases, &holders[i]);
    assert_int_equal(leases.count, 0);
    assert_int_equal(leases.record_count, 0);
    leases_close(&leases);
}

static void one_million_leases_take_at_most_64_bytes_each(void **state)
{
    (void)state;
    enum { FILES = 500000 };
    struct leases leases;
    assert_int_equal(leases_init(&leases, 1, on_recall, NULL), 0);
    assert_int_equal(leases_join(&leases, &holders[0]), 0);
    for (unsigned i = 0; i < FILES; i++) {
        char name[16];
        snprintf(name, sizeof name, "%u", i);
        assert_true(leases_grant_entry(&leases, &holders[0], 1 + i / 1000, bytes_of(name), false, 0));
        assert_true(leases_grant(&leases, &holders[0], 1000000 + i, false, 0));
    }
    assert_int_equal(leases.count, 2 * FILES);
    assert_in_range(leases.memory_bytes / leases.count, 1, 64);
    leases_leave(&leases, &holders[0]);
    leases_close(&leases);
}

static void expect_push_out(struct leases *leases, uint64_t granted, enum kv_invalidation_kind kind, uint64_t id)
{
    memset(&last_recall, 0, sizeof last_recall);
    leases->max = leases->count;
    assert_true(leases_grant(leases, &holders[0], granted, false, 0));
    leases_check_invariants(leases);
    assert_false(last_recall.recalled[0]);
    assert_true(last_recall.recalled[1]);
    assert_int_equal(last_recall.kind, kind);
    assert_int_equal(last_recall.id, id);
}

static void full_table_recalls_files_and_then_names_of_the_largest_holder(void **state)
{
    (void)state;
    struct leases leases;
    assert_int_equal(leases_init(&leases, 1, on_recall, NULL), 0);
    assert_int_equal(leases_join(&leases, &holders[0]), 0);
    assert_int_equal(leases_join(&leases, &holders[1]), 0);
    assert_true(leases_grant(&leases, &holders[0], 1, false, 0));
    for (unsigned name = 1; name <= NAMES; name++)
        assert_true(leases_grant_entry(&leases, &holders[1], 7, name_of(name), false, 0));
    for (uint64_t id = 10; id < 13; id++)
        assert_true(leases_grant(&leases, &holders[1], id, false, 0));
    expect_push_out(&leases, 2, KV_INVAL_ATTR, 10);
    expect_push_out(&leases, 3, KV_INVAL_ATTR, 11);
    expect_push_out(&leases, 4, KV_INVAL_NAMES, 7);
    assert_int_equal(holders[1].count, 1);
    leases.leave_max = 0;
    leases_leave(&leases, &holders[1]);
    leases.max = leases.count;
    assert_true(leases_grant(&leases, &holders[0], 5, false, 0));
    assert_int_equal(holders[0].count, 5); /* the abandoned lease has made room */
    leases_leave(&leases, &holders[0]);
    leases_close(&leases);
}

static void frequently_recalled_inode_is_throttled(void **state)
{
    (void)state;
    struct leases leases;
    struct kv_invalidation invalidation = {.id = 7, .kind = KV_INVAL_DATA};
    assert_int_equal(leases_init(&leases, 1, on_recall, NULL), 0);
    assert_int_equal(leases_join(&leases, &holders[0]), 0);
    for (int i = 0; i < LEASE_THROTTLE_RECALLS; i++) {
        assert_true(leases_grant(&leases, &holders[0], 7, false, i));
        memset(&last_recall, 0, sizeof last_recall);
        leases_recall(&leases, &invalidation, NULL, i);
        leases_check_invariants(&leases);
    }
    assert_false(leases_grant(&leases, &holders[0], 7, false, LEASE_THROTTLE_RECALLS));
    assert_int_equal(leases_join(&leases, &holders[1]), 0); /* a holder that had no recalls */
    assert_true(leases_grant(&leases, &holders[1], 7, false, LEASE_THROTTLE_RECALLS));
    leases_leave(&leases, &holders[1]);
    /* a forced grant bypasses throttling */
    assert_true(leases_grant(&leases, &holders[0], 7, true, LEASE_THROTTLE_RECALLS));
    assert_true(leases_grant(&leases, &holders[0], 8, false, LEASE_THROTTLE_RECALLS));
    assert_true(leases_grant(&leases, &holders[0], 7, false, LEASE_THROTTLE_RECALLS + LEASE_THROTTLE_MS));
    leases_leave(&leases, &holders[0]);
    leases_close(&leases);
}

static bool is_recalled(struct leases *leases, enum kv_invalidation_kind kind)
{
    memset(&last_recall, 0, sizeof last_recall);
    leases_recall(leases, &(struct kv_invalidation){.id = 7, .kind = kind}, NULL, 0);
    leases_check_invariants(leases);
    return last_recall.recalled[0];
}

static void throttled_directory_is_leased_after_three_refusals_at_one_version(void **state)
{
    (void)state;
    struct leases leases;
    uint64_t version = 1;
    assert_int_equal(leases_init(&leases, 1, on_recall, NULL), 0);
    assert_int_equal(leases_join(&leases, &holders[0]), 0);
    for (int i = 0; i < 2 * LEASE_THROTTLE_RECALLS; i++) {
        leases_grant_dir(&leases, &holders[0], 7, version++, DIR_GRANT_ORDINARY, 0);
        assert_int_equal(is_recalled(&leases, KV_INVAL_DATA), i < LEASE_THROTTLE_RECALLS);
    }
    for (int i = 0; i < 5; i++)
        assert_int_equal(leases_grant_dir(&leases, &holders[0], 7, version, DIR_GRANT_ORDINARY, 0), i >= 3);
    assert_true(leases_grant_dir(&leases, &holders[0], 7, version + 1, DIR_GRANT_POST_OP, 0));
    leases_close(&leases);
}

static void permission_lease_ignores_names_and_weakens_no_other_lease(void **state)
{
    (void)state;
    struct leases leases;
    assert_int_equal(leases_init(&leases, 1, on_recall, NULL), 0);
    assert_int_equal(leases_join(&leases, &holders[0]), 0);
    assert_true(leases_grant_dir(&leases, &holders[0], 7, 1, DIR_GRANT_PERMISSIONS, 0));
    assert_false(leases_grant_dir(&leases, &holders[0], 7, 2, DIR_GRANT_POST_OP, 0));
    assert_false(is_recalled(&leases, KV_INVAL_DATA));
    assert_true(is_recalled(&leases, KV_INVAL_ATTR));

    assert_true(leases_grant_dir(&leases, &holders[0], 7, 3, DIR_GRANT_PERMISSIONS, 0));
    assert_false(is_recalled(&leases, KV_INVAL_DATA));
    assert_int_not_equal(last_recall.recall_seq[0], 0); /* the writer still waits for the earlier recall */
    assert_true(leases_grant_dir(&leases, &holders[0], 7, 4, DIR_GRANT_ORDINARY, 0));
    assert_true(leases_grant_dir(&leases, &holders[0], 7, 4, DIR_GRANT_PERMISSIONS, 0));
    assert_true(is_recalled(&leases, KV_INVAL_DATA));
    leases_close(&leases);
}

static void entry_lease_survives_a_permission_change(void **state)
{
    (void)state;
    struct leases leases;
    struct kv_invalidation perms = {.id = 7, .kind = KV_INVAL_PERMS, .name = bytes_of("a")};
    struct kv_invalidation entry = {.id = 7, .kind = KV_INVAL_ENTRY, .name = bytes_of("a")};
    assert_int_equal(leases_init(&leases, 1, on_recall, NULL), 0);
    assert_int_equal(leases_join(&leases, &holders[0]), 0);
    assert_true(leases_grant_entry(&leases, &holders[0], 7, bytes_of("a"), false, 0));
    for (int i = 0; i < 2 * LEASE_THROTTLE_RECALLS; i++) {
        memset(&last_recall, 0, sizeof last_recall);
        leases_recall(&leases, &perms, NULL, 0);
        leases_check_invariants(&leases);
        assert_true(last_recall.recalled[0]);
    }
    memset(&last_recall, 0, sizeof last_recall);
    leases_recall(&leases, &entry, NULL, 0);
    assert_true(last_recall.recalled[0]);
    assert_int_equal(leases.count, 0);
    leases_leave(&leases, &holders[0]);
    leases_close(&leases);
}

static void reply_is_released_when_all_holders_acknowledge_or_leave(void **state)
{
    (void)state;
    struct waits waits;
    struct wait_queue a, b;
    int64_t since_ms;
    waits_init(&waits);
    wait_queue_init(&a);
    wait_queue_init(&b);
    assert_int_equal(waits_prepare(&waits), 0);
    assert_null(waits_take(&waits));
    waits_add(&waits, &a, 3, 100);
    waits_add(&waits, &a, 5, 100);
    waits_add(&waits, &b, 1, 100);
    struct wait *first = waits_take(&waits);
    assert_non_null(first);
    assert_int_equal(waits_prepare(&waits), 0);
    waits_add(&waits, &b, 2, 200);
    struct wait *second = waits_take(&waits);
    assert_true(waits_since(&b, &since_ms));
    assert_int_equal(since_ms, 100);
    waits_acknowledge(&waits, &a, 4);
    waits_acknowledge(&waits, &b, 1);
    assert_null(waits_next_ready(&waits));
    waits_acknowledge(&waits, &a, 5);
    assert_ptr_equal(waits_next_ready(&waits), first);
    assert_null(waits_next_ready(&waits));
    assert_false(waits_since(&a, &since_ms));
    assert_true(waits_since(&b, &since_ms));
    assert_int_equal(since_ms, 200);
    waits_drain(&waits, &b);
    assert_ptr_equal(waits_next_ready(&waits), second);
    wait_free(first);
    wait_free(second);
    waits_close(&waits);
}

static void reply_without_an_owner_is_not_sent(void **state)
{
    (void)state;
    struct waits waits;
    struct wait_queue a;
    struct wait *list = NULL;
    waits_init(&waits);
    wait_queue_init(&a);
    for (int i = 0; i < 2; i++) {
        assert_int_equal(waits_prepare(&waits), 0);
        waits_add(&waits, &a, (uint64_t)i + 1, 0);
        wait_set_owner(waits_take(&waits), &list, &list);
    }
    waits_acknowledge(&waits, &a, 1);
    struct wait *ready = waits_next_ready(&waits);
    assert_ptr_equal(ready->owner, &list);
    wait_free(ready);
    wait_disown_all(&list);
    waits_acknowledge(&waits, &a, 2);
    ready = waits_next_ready(&waits);
    assert_null(ready->owner);
    wait_free(ready);
    waits_close(&waits);
}

static void count_change(void *user, struct lease_holder *holder, const struct kv_invalidation *change,
                         uint64_t recall_seq)
{
    (void)holder;
    (void)change;
    (void)recall_seq;
    ++*(unsigned *)user;
}

/* Returns whether a write to inode 1 waits for the first holder. */
static bool write_waits(struct leases *leases)
{
    memset(&last_recall, 0, sizeof last_recall);
    leases_recall(leases, &(struct kv_invalidation){.id = 1, .kind = KV_INVAL_DATA}, NULL, 0);
    leases_advance_seq(holders);
    leases_check_invariants(leases);
    return last_recall.recall_seq[0];
}

static void subscription_delays_no_writer_and_weakens_no_lease(void **state)
{
    (void)state;
    struct leases leases;
    unsigned changes = 0;
    assert_int_equal(leases_init(&leases, 1, on_recall, &changes), 0);
    leases.on_subscribed_change = count_change;
    assert_int_equal(leases_join(&leases, holders), 0);
    assert_true(leases_subscribe(&leases, holders, 1));
    assert_false(write_waits(&leases));
    assert_false(write_waits(&leases));
    assert_int_equal(changes, 1);

    assert_true(leases_subscribe(&leases, holders, 1));
    assert_true(leases_grant(&leases, holders, 1, true, 0));
    assert_false(leases_subscribe(&leases, holders, 1));
    assert_true(write_waits(&leases));
    assert_true(leases_subscribe(&leases, holders, 1));
    assert_true(write_waits(&leases)); /* the recall of the lease is still unacknowledged */
    assert_int_equal(changes, 2);
    assert_int_equal(leases.count, 0);
    leases_close(&leases);
}

static void bulk_change_recalls_the_whole_directory(void **state)
{
    (void)state;
    struct leases leases;
    memset(&last_recall, 0, sizeof last_recall);
    assert_int_equal(leases_init(&leases, 1, on_recall, NULL), 0);
    assert_int_equal(leases_join(&leases, &holders[0]), 0);
    assert_true(leases_grant_entry(&leases, &holders[0], 7, name_of(1), false, 0));
    leases_recall_entries(&leases, 7);
    leases_check_invariants(&leases);
    assert_int_equal(last_recall.kind, KV_INVAL_NAMES);
    leases_leave(&leases, &holders[0]);
    leases_close(&leases);
}

static void count_recall(void *user, struct lease_holder *holder, const struct kv_invalidation *change, uint64_t seq)
{
    (void)holder, (void)change, (void)seq;
    ++*(size_t *)user;
}

/* The table splits its buckets many times during this test. */
static void many_holders_share_inodes_and_each_linker_is_found_once(void **state)
{
    (void)state;
    enum { MANY = 300, SHARED = 20 };
    static struct lease_holder many[MANY];
    struct leases leases;
    size_t recalls = 0;
    assert_int_equal(leases_init(&leases, 1, count_recall, &recalls), 0);
    for (size_t i = 0; i < MANY; i++) {
        assert_int_equal(leases_join(&leases, &many[i]), 0);
        for (uint64_t id = 1; id <= SHARED; id++)
            assert_true(i % 100 == 50 ? leases_mark_linker(&leases, &many[i], id)
                                      : leases_grant(&leases, &many[i], id, true, 0));
    }
    for (size_t i = 0; i < MANY; i += 3) /* includes the linker 150 */
        leases_leave(&leases, &many[i]);
    leases_check_invariants(&leases);
    for (uint64_t id = 1; id <= SHARED; id++) {
        assert_ptr_equal(leases_take_linker(&leases, id, &many[50]), &many[250]);
        assert_ptr_equal(leases_take_linker(&leases, id, NULL), &many[50]);
        assert_null(leases_take_linker(&leases, id, NULL));
        for (size_t i = 1; i < MANY; i += 3)
            assert_true(leases_has_record(&leases, &many[i], id));
        leases_recall_inode(&leases, id, KV_INVAL_ALL);
        assert_int_equal(recalls, id * MANY * 2 / 3);
    }
    leases_close(&leases);
}

/* The test hides a slab of records from the middle of the inode's chain, so a walk along that chain would crash. */
static void a_grant_and_a_write_do_not_visit_the_other_holders(void **state)
{
    (void)state;
    enum { MANY = 10000, HIDDEN_SLAB = 4 };
    static struct lease_holder many[MANY];
    struct leases leases;
    size_t recalls = 0;
    assert_int_equal(leases_init(&leases, 1, count_recall, &recalls), 0);
    for (size_t i = 0; i < MANY; i++) {
        assert_int_equal(leases_join(&leases, &many[i]), 0);
        assert_true(leases_grant(&leases, &many[i], 1, true, 0));
    }
    struct lease_record *slab = leases.slabs[HIDDEN_SLAB];
    leases.slabs[HIDDEN_SLAB] = NULL;
    assert_true(leases_grant(&leases, &many[0], 1, true, 0));
    assert_true(leases_grant(&leases, &many[MANY - 1], 1, true, 0));
    assert_null(leases_take_linker(&leases, 1, NULL));
    leases.slabs[HIDDEN_SLAB] = slab;
    leases_close(&leases);
}

static void a_lowered_limit_is_reached_in_small_steps(void **state)
{
    (void)state;
    struct leases leases;
    size_t recalls = 0;
    assert_int_equal(leases_init(&leases, 1, count_recall, &recalls), 0);
    assert_int_equal(leases_join(&leases, holders), 0);
    for (uint64_t id = 1; id <= 2000; id++) {
        recalls = 0;
        leases.max = id <= 1000 ? 1000 : 100;
        assert_true(leases_grant(&leases, holders, id, true, 0));
        assert_in_range(recalls, 0, 4);
        leases_check_invariants(&leases);
    }
    assert_int_equal(leases.count, 100);
    leases_close(&leases);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(table_matches_a_naive_model),
        cmocka_unit_test(many_holders_share_inodes_and_each_linker_is_found_once),
        cmocka_unit_test(a_grant_and_a_write_do_not_visit_the_other_holders),
        cmocka_unit_test(a_lowered_limit_is_reached_in_small_steps),
        cmocka_unit_test(one_million_leases_take_at_most_64_bytes_each),
        cmocka_unit_test(full_table_recalls_files_and_then_names_of_the_largest_holder),
        cmocka_unit_test(frequently_recalled_inode_is_throttled),
        cmocka_unit_test(throttled_directory_is_leased_after_three_refusals_at_one_version),
        cmocka_unit_test(permission_lease_ignores_names_and_weakens_no_other_lease),
        cmocka_unit_test(entry_lease_survives_a_permission_change),
        cmocka_unit_test(reply_is_released_when_all_holders_acknowledge_or_leave),
        cmocka_unit_test(reply_without_an_owner_is_not_sent),
        cmocka_unit_test(subscription_delays_no_writer_and_weakens_no_lease),
        cmocka_unit_test(bulk_change_recalls_the_whole_directory),
    };
    return cmocka_run_group_tests_name("leases", tests, NULL, NULL);
}
