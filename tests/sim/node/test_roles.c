/* Tests ids, watchers, sessions and unlinked inodes across a change of primary. */
#include "kvcore/base/error.h"
#include "kvcore/base/varint.h"
#include "kvcore/engine/writer/session_log.h"
#include "kvcore/persist/aof/epoch.h"
#include "tests/sim/node/members.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { FILES = 30, ISSUED_MAX = 1000 };

static struct members f;
static struct {
    uint64_t id, version;
} issued[ISSUED_MAX];
static size_t issued_count;

static int begin(void **state)
{
    (void)state;
    issued_count = 0;
    members_begin(&f, 1, 0);
    mount_connect(&f, &f.mounts[0]);
    return 0;
}

static int begin_with_leases(void **state)
{
    (void)state;
    members_begin(&f, 1, LEASE_MS_DEFAULT);
    mount_connect(&f, &f.mounts[0]);
    return 0;
}

static int end(void **state)
{
    (void)state;
    members_end(&f);
    return 0;
}

static int call(struct kv_request request)
{
    return client_sim_call(&f.mounts[0].client, members_primary(&f), &request);
}

static struct kv_attr create(const char *key)
{
    const struct kv_request request = {.op = KV_OP_CREATE, .inode = kv_ref_key(bytes_of(key))};
    assert_int_equal(client_sim_call(&f.mounts[0].client, members_primary(&f), &request), 0);
    return f.mounts[0].client.reply.attr;
}

static void catch_up(void)
{
    for (unsigned i = 0; i < MEMBERS; i++)
        if (i != f.primary && f.is_running[i])
            members_catch_up(&f, i);
}

/* --- ids and indexes ---------------------------------------------------------------------------------------------- */

/* Creates files in one slot, and checks that no id or version is reused. */
static void create_some(void)
{
    static unsigned number;
    for (int i = 0; i < FILES; i++) {
        char key[32];
        snprintf(key, sizeof key, "{slot}%u", number++);
        struct kv_attr attr = create(key);
        for (size_t at = 0; at < issued_count; at++)
            if (issued[at].id == attr.id || issued[at].version == attr.version)
                fail_msg("%s has a reused id or version", key);
        assert_true(issued_count < ISSUED_MAX);
        issued[issued_count].id = attr.id;
        issued[issued_count++].version = attr.version;
    }
}

static void promote(unsigned nth, bool lost)
{
    f.primary = nth;
    f.mounts[0].session = 0;
    members_start_epoch(&f, nth, lost);
    mount_connect(&f, &f.mounts[0]);
}

static void kill_primary(bool power)
{
    node_sim_kill(members_primary(&f), power);
    f.is_running[f.primary] = false;
    client_sim_close(&f.mounts[0].client);
    f.mounts[0].connected = false;
}

static void no_id_is_reused_by_a_replica_that_lacks_writes(void **state)
{
    (void)state;
    create_some();
    catch_up();
    create_some(); /* only the primary has these */
    kill_primary(false);
    promote(1, true);
    create_some();
    members_stop(&f, 2);
    members_start(&f, 2);
    catch_up();
    members_switch_over(&f, 2);
    f.mounts[0].session = 0;
    mount_connect(&f, &f.mounts[0]);
    create_some();
}

/* The last writes were not synced. The second start finds everything that the first start found. */
static void no_id_is_reused_after_a_power_loss(void **state)
{
    (void)state;
    create_some();
    kill_primary(true);
    members_start(&f, 0);
    assert_false(engine_is_complete(members_engine(&f, 0)));
    members_stop(&f, 0);
    members_start(&f, 0);
    assert_true(engine_is_complete(members_engine(&f, 0)));
    promote(0, false);
    create_some();
}

static void no_id_is_reused_after_an_abandoned_promotion(void **state)
{
    (void)state;
    uint64_t index;
    create_some();
    kill_primary(true);
    members_start(&f, 0);
    assert_int_equal(engine_promote(members_engine(&f, 0), ++f.epoch, false, &index), -EINPROGRESS);
    node_sim_run_until_idle(&f.nodes[0]);
    assert_true(members_engine(&f, 0)->store.role.is_replica);
    members_stop(&f, 0);
    members_start(&f, 0);
    promote(0, false);
    create_some();
}

static void a_promotion_continues_with_a_higher_epoch_without_another_save(void **state)
{
    (void)state;
    uint64_t index;
    catch_up();
    kill_primary(false);
    assert_int_equal(engine_promote(members_engine(&f, 1), ++f.epoch, true, &index), -EINPROGRESS);
    node_sim_run_until_idle(&f.nodes[1]);
    assert_int_equal(engine_promote(members_engine(&f, 1), ++f.epoch, true, &index), 0);
}

static void a_promotion_without_lost_writes_waits_for_no_save(void **state)
{
    (void)state;
    uint64_t index;
    create_some();
    catch_up();
    kill_primary(false);
    assert_int_equal(engine_promote(members_engine(&f, 1), ++f.epoch, false, &index), 0);
}

/* The next primary has only the data of a full sync. */
static void no_id_is_reused_after_a_full_sync(void **state)
{
    (void)state;
    create_some();
    kill_primary(false);
    promote(1, true);
    snapshots_request(&members_primary(&f)->engine.snapshots);
    loop_sim_advance(2 * SNAPSHOTS_PERIOD_MS);
    node_sim_run_until_idle(members_primary(&f));
    members_full_sync(&f, 2, 1);
    members_switch_over(&f, 2);
    f.mounts[0].session = 0;
    mount_connect(&f, &f.mounts[0]);
    create_some();
}

static void a_switchover_skips_no_id_and_no_index(void **state)
{
    (void)state;
    struct kv_attr before = create("{a}1");
    members_switch_over(&f, 1);
    mount_connect(&f, &f.mounts[0]);
    struct kv_attr after = create("{a}2");
    assert_int_equal(after.id, before.id + 1);
    assert_true(after.version < before.version + 10); /* the new epoch and the session also have records */
}

/* --- watchers ----------------------------------------------------------------------------------------------------- */

static int watch(uint64_t since, uint64_t *history, uint64_t *ret_index)
{
    const struct kv_request request = {.op = KV_OP_WATCH,
                                       .options = KV_OPT_SINCE | (*history ? KV_OPT_HISTORY : 0),
                                       .offset = since,
                                       .if_version = *history};
    struct client_sim *client = &f.mounts[0].client;
    int rc = client_sim_call(client, members_primary(&f), &request);
    for (size_t i = 0; rc == 0 && i < client->reply.count; i++) {
        if (strcmp(client->reply.fields[i].name, "history") == 0)
            *history = client->reply.fields[i].number;
        if (client->reply.fields[i].starts_row)
            *ret_index = client->reply.fields[i].number;
    }
    return rc;
}

/* Creates files whose events take much space in the history. */
static void create_long(int count)
{
    static int number;
    while (count--) {
        char key[201];
        snprintf(key, sizeof key, "%0200d", number++);
        create(key);
    }
    catch_up();
}

static void watchers_resume_at_the_next_primary(void **state)
{
    (void)state;
    create_long(2500); /* fills the history to its limit */
    uint64_t since = create("a").version, index = 0, history = 0;
    create("b");
    assert_int_equal(watch(since, &history, &index), 0);
    assert_true(index > since && history);
    create_long(1000); /* more than the history keeps without a watcher */
    members_switch_over(&f, 1);
    mount_connect(&f, &f.mounts[0]);
    create("c");
    since = index;
    assert_int_equal(watch(since, &history, &index), 0);
    assert_true(index > since);
}

/* The first migration to an empty shard changes the id of its history. */
static void watchers_from_before_and_after_an_import_resume_after_a_restart(void **state)
{
    (void)state;
    const struct store_state *stored = &members_engine(&f, 0)->store.state;
    uint64_t since = create("a").version, index, before = 0, after = 0;
    assert_int_equal(call((struct kv_request){.op = KV_OP_UNLINK, .inode = kv_ref_key(bytes_of("a"))}), 0);
    assert_int_equal(watch(since, &before, &index), 0);
    node_sim_apply(members_primary(&f), &(struct effect){.kind = EFFECT_ALIGN, .offset = stored->tree->hash_seed + 1});
    uint64_t id = create("b").id;
    assert_int_equal(watch(since, &after, &index), 0);
    assert_int_not_equal(before, after);
    for (int restarts = 0; restarts < 2; restarts++) {
        kill_primary(false);
        members_start(&f, 0);
        promote(0, false);
        assert_non_null(tree_find(stored->tree, id));
        assert_int_equal(watch(since, &(uint64_t){after}, &index), 0);
        assert_int_equal(watch(since, &(uint64_t){before}, &index), 0);
    }
}

/* --- time --------------------------------------------------------------------------------------------------------- */

/* The first primary's wall clock was an hour ahead when its store was created. */
static void a_ttl_is_preserved_across_a_switchover(void **state)
{
    (void)state;
    const int64_t hour_ns = 3600000000000;
    const struct kv_request expire = {.op = KV_OP_EXPIRE, .inode = kv_ref_key(bytes_of("a")), .ttl_ms = 1800000};
    const struct kv_request ttl = {.op = KV_OP_TTL, .inode = kv_ref_key(bytes_of("a"))};
    struct client_sim *client = &f.mounts[0].client;
    members_engine(&f, 0)->store.expiry_clock.offset_ns += hour_ns;
    members_engine(&f, 0)->store.expiry_clock.wall_offset_ns -= hour_ns;
    create("a");
    assert_int_equal(client_sim_call(client, members_primary(&f), &expire), 0);
    members_replicate(&f, 1);
    engine_adopt_time(members_engine(&f, 1), engine_time_ns(members_engine(&f, 0)));
    members_switch_over(&f, 1);
    mount_connect(&f, &f.mounts[0]);
    assert_int_equal(client_sim_call(client, members_primary(&f), &ttl), 0);
    assert_in_range(client->reply.integer, 1795000, 1800000);
}

/* --- a replica makes no writes of its own --- */

static void a_replica_expires_no_key_and_no_session(void **state)
{
    (void)state;
    const struct kv_request expire = {.op = KV_OP_EXPIRE, .inode = kv_ref_key(bytes_of("a")), .ttl_ms = 1000};
    const struct kv_request unlink = {.op = KV_OP_UNLINK, .inode = kv_ref_key(bytes_of("b")), .options = KV_OPT_HOLD};
    const struct kv_request bye = {.op = KV_OP_BYE};
    struct mount *mount = &f.mounts[0];
    create("a");
    create("b");
    assert_int_equal(client_sim_call(&mount->client, members_primary(&f), &expire), 0);
    assert_int_equal(client_sim_call(&mount->client, members_primary(&f), &unlink), 0);
    assert_int_equal(client_sim_call(&mount->client, members_primary(&f), &bye), 0);
    catch_up();
    engine_demote(members_engine(&f, 0), "other:1");
    mount_disconnect(&f, mount);
    struct log_end end = engine_log_end(members_engine(&f, 0));
    for (int i = 0; i < 100; i++) {
        loop_sim_advance(SESSION_RETENTION_MS / 50);
        for (unsigned nth = 0; nth < MEMBERS; nth++)
            node_sim_run_until_idle(&f.nodes[nth]);
    }
    for (unsigned nth = 0; nth < MEMBERS; nth++) {
        const struct store *store = &members_engine(&f, nth)->store;
        assert_true(log_end_equal(engine_log_end(members_engine(&f, nth)), end));
        assert_int_equal(store->state.index, end.index);
        assert_non_null(sessions_find(&store->state.sessions, mount->session));
        assert_int_equal(store->state.tree->inode_count, 3);
    }
    promote(1, false); /* a primary does expire and clean up */
    for (int i = 0; i < 10; i++) {
        loop_sim_advance(LEASE_MS_DEFAULT);
        node_sim_run_until_idle(members_primary(&f));
    }
    assert_int_equal(members_engine(&f, 1)->store.state.tree->inode_count, 1);
}

/* The client may not have received the id of the inode that its last write unlinked, so it reclaims nothing. The
 * requests below use other reply slots than that write. */
static void an_unlinked_inode_survives_switchovers(void **state)
{
    (void)state;
    struct kv_attr attr = create("a");
    const struct kv_request unlink = {.op = KV_OP_UNLINK, .inode = kv_ref_key(bytes_of("a")), .options = KV_OPT_HOLD};
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_id(attr.id)};
    struct mount *mount = &f.mounts[0];
    assert_int_equal(client_sim_call(&mount->client, members_primary(&f), &unlink), 0);
    for (unsigned next = 1; next <= MEMBERS; next++) { /* ends at the first member again */
        members_switch_over(&f, next % MEMBERS);
        mount_connect(&f, mount);
        loop_sim_advance(1000); /* inodes without a holder are freed */
        node_sim_run_until_idle(members_primary(&f));
        assert_int_equal(client_sim_call(&mount->client, members_primary(&f), &stat), 0);
    }
}

/* --- failures and background work --- */

static void a_demoted_store_with_an_unlogged_write_is_neither_saved_nor_promoted(void **state)
{
    (void)state;
    struct engine *engine = members_engine(&f, f.primary);
    uint64_t index;
    disk_sim_fail(engine->disk, DISK_SIM_WRITE, 1, -EIO, false);
    assert_int_equal(call(request_set("unlogged", bytes_of("x"), NULL)), -EIO);
    engine_demote(engine, "");
    assert_true(engine_is_corrupt(engine));
    assert_int_equal(engine_apply(engine, UINT64_MAX), -EIO);
    assert_int_equal(engine_append_part(engine, 0, bytes_of("part")), -EIO);
    assert_int_equal(engine_promote(engine, f.epoch + 1, false, &index), -EIO);
    for (int i = 0; i < 10; i++)
        node_sim_pass_time(members_primary(&f), SNAPSHOTS_PERIOD_MS);
    engine->snapshots.policy.at_exit = true;
    members_stop(&f, f.primary);
    assert_int_equal(engine->snapshots.taken, 0);
}

static void an_epoch_beyond_the_last_id_is_not_applied(void **state)
{
    (void)state;
    struct engine *engine = members_engine(&f, 1);
    struct buf record = {0};
    uint64_t last = engine_log_end(engine).index;
    assert_int_equal(epoch_encode_record(&record, f.epoch + 1, last + 1, 0, last, ID_SEQUENCE_MAX + 1, 0), 0);
    assert_int_equal(engine_append(engine, buf_bytes(&record)), 0);
    assert_int_equal(engine_apply(engine, UINT64_MAX), -EBADMSG);
    assert_true(engine_is_corrupt(engine));
    buf_close(&record);
}

static void a_restored_id_is_used_only_once_it_is_durable(void **state)
{
    (void)state;
    struct engine *engine = members_engine(&f, 1);
    struct nodeconf conf;
    node_sim_run_until_idle(&f.nodes[1]);
    disk_sim_fail(engine->disk, DISK_SIM_SYNC, 1, -EIO, false);
    assert_int_equal(engine_restore_id(engine, 42), -EINPROGRESS);
    node_sim_run_until_idle(&f.nodes[1]);
    assert_int_equal(engine_restore_id(engine, 42), -EIO);
    assert_int_not_equal(engine->store.node_id, 42);
    node_sim_pass_time(&f.nodes[1], RESERVATIONS_RETRY_MS);
    assert_int_equal(engine_restore_id(engine, 42), 0);
    assert_int_equal(nodeconf_load(engine->disk, &conf, NULL), 0);
    assert_int_equal(conf.node_id, 42);
}

static void a_full_sync_closes_the_dumps_of_the_old_tree(void **state)
{
    (void)state;
    assert_int_equal(call((struct kv_request){.op = KV_OP_DUMP, .name = bytes_of("open")}), 0);
    assert_int_equal(call((struct kv_request){.op = KV_OP_DUMP, .name = bytes_of("start")}), 0);
    members_switch_over(&f, 1);
    node_sim_snapshot(members_primary(&f));
    members_full_sync(&f, 0, 1);
    assert_int_equal(members_engine(&f, 0)->dumps.count, 0);
}

static bool deny_logging(void *user)
{
    (void)user;
    return false;
}

/* Asserts that the primary removes its only file once its lease is renewed, and logs nothing before. */
static void expect_removal_only_with_lease(void)
{
    struct store *store = &members_engine(&f, f.primary)->store;
    uint64_t index = store->state.index;
    store->may_log = deny_logging;
    node_sim_pass_time(members_primary(&f), 2000);
    store->may_log = NULL;
    assert_int_equal(store->state.index, index);
    assert_int_equal(store->state.tree->inode_count, 2);
    node_sim_pass_time(members_primary(&f), 2000);
    assert_int_equal(store->state.tree->inode_count, 1);
}

static void a_primary_without_its_lease_neither_expires_nor_evicts(void **state)
{
    (void)state;
    struct store_config config = members_primary(&f)->config;
    struct kv_ref expiring = kv_ref_id(create("expiring").id);
    assert_int_equal(call((struct kv_request){.op = KV_OP_EXPIRE, .inode = expiring, .ttl_ms = 1000}), 0);
    expect_removal_only_with_lease();
    create("evicted");
    config.memory_bytes_max = 1;
    config.eviction = EVICT_LRU;
    engine_configure(members_engine(&f, f.primary), &config);
    expect_removal_only_with_lease();
}

static void a_replicas_snapshot_has_the_sessions_as_they_were_at_its_start(void **state)
{
    (void)state;
    struct sessions *sessions = &members_engine(&f, 1)->store.state.sessions;
    for (int step = 0; step < 300; step++) {
        struct buf before[4 * MOUNTS] = {0};
        struct session_walk walk;
        const struct resumable_session *session;
        size_t count = 0, bytes = 0;
        for (uint64_t id = 0; (session = radix_next(&sessions->by_id, id, &id)); id++) {
            assert_true(count < 4 * MOUNTS);
            assert_int_equal(session_log_encode(&before[count++], session), 0);
        }
        session_walk_start(&walk, sessions);
        members_random_step(&f);
        members_catch_up(&f, 1);
        assert_int_equal(session_walk_slice(&walk, SIZE_MAX), 1);
        for (size_t i = 0; i < count; i++) {
            assert_non_null(memmem(walk.out.data, walk.out.len, before[i].data, before[i].len));
            bytes += before[i].len;
            buf_close(&before[i]);
        }
        assert_int_equal(walk.out.len, bytes);
        session_walk_stop(&walk);
    }
}

static uint32_t checksum_at_end_of_log(unsigned nth)
{
    struct buf log = {0};
    struct engine *engine = members_engine(&f, nth);
    members_read_log(engine->disk, engine_log_end(engine).index - 1, &log);
    uint32_t checksum = get_u32(log.data);
    buf_close(&log);
    return checksum;
}

static void a_replica_knows_the_checksum_of_its_last_record_after_every_change_of_role(void **state)
{
    (void)state;
    create("appended");
    catch_up();
    assert_int_equal(engine_log_checksum(members_engine(&f, 1)), checksum_at_end_of_log(0));
    members_switch_over(&f, 1);
    mount_connect(&f, &f.mounts[0]);
    create("written as the primary");
    members_replicate(&f, 2);
    members_fail_over(&f, 0);
    assert_int_equal(engine_log_checksum(members_engine(&f, 1)), checksum_at_end_of_log(1));
    members_truncate(&f, 2);
    assert_int_equal(engine_log_checksum(members_engine(&f, 2)), checksum_at_end_of_log(2));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(no_id_is_reused_by_a_replica_that_lacks_writes, begin, end),
        cmocka_unit_test_setup_teardown(no_id_is_reused_after_a_power_loss, begin, end),
        cmocka_unit_test_setup_teardown(a_replica_knows_the_checksum_of_its_last_record_after_every_change_of_role,
                                        begin, end),
        cmocka_unit_test_setup_teardown(no_id_is_reused_after_an_abandoned_promotion, begin, end),
        cmocka_unit_test_setup_teardown(a_promotion_continues_with_a_higher_epoch_without_another_save, begin, end),
        cmocka_unit_test_setup_teardown(a_promotion_without_lost_writes_waits_for_no_save, begin, end),
        cmocka_unit_test_setup_teardown(no_id_is_reused_after_a_full_sync, begin, end),
        cmocka_unit_test_setup_teardown(a_switchover_skips_no_id_and_no_index, begin, end),
        cmocka_unit_test_setup_teardown(watchers_resume_at_the_next_primary, begin, end),
        cmocka_unit_test_setup_teardown(watchers_from_before_and_after_an_import_resume_after_a_restart, begin, end),
        cmocka_unit_test_setup_teardown(a_ttl_is_preserved_across_a_switchover, begin, end),
        cmocka_unit_test_setup_teardown(a_replica_expires_no_key_and_no_session, begin, end),
        cmocka_unit_test_setup_teardown(an_unlinked_inode_survives_switchovers, begin_with_leases, end),
        cmocka_unit_test_setup_teardown(a_demoted_store_with_an_unlogged_write_is_neither_saved_nor_promoted, begin,
                                        end),
        cmocka_unit_test_setup_teardown(an_epoch_beyond_the_last_id_is_not_applied, begin, end),
        cmocka_unit_test_setup_teardown(a_restored_id_is_used_only_once_it_is_durable, begin, end),
        cmocka_unit_test_setup_teardown(a_full_sync_closes_the_dumps_of_the_old_tree, begin, end),
        cmocka_unit_test_setup_teardown(a_primary_without_its_lease_neither_expires_nor_evicts, begin, end),
        cmocka_unit_test_setup_teardown(a_replicas_snapshot_has_the_sessions_as_they_were_at_its_start, begin, end),
    };
    return cmocka_run_group_tests_name("roles", tests, node_sim_setup_logging, NULL);
}
