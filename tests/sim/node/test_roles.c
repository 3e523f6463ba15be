/* What becomes of ids, watchers, sessions and files without a name when another member leads. */
#include "kvcore/base/error.h"
#include "tests/sim/node/members.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { FILES = 30, GIVEN_MAX = 1000 };

static struct members f;
static struct {
    uint64_t id, version;
} given[GIVEN_MAX];
static size_t given_count;

static int begin(void **state)
{
    (void)state;
    given_count = 0;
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

static struct kv_attr create(const char *key)
{
    const struct kv_request request = {.op = KV_OP_CREATE, .inode = kv_ref_key(bytes_of(key))};
    assert_int_equal(client_sim_ask(&f.mounts[0].client, members_primary(&f), &request), 0);
    return f.mounts[0].client.reply.attr;
}

static void catch_up(void)
{
    for (unsigned i = 0; i < MEMBERS; i++)
        if (i != f.primary && f.runs[i])
            members_catch_up(&f, i);
}

/* --- ids and indexes ---------------------------------------------------------------------------------------------- */

/* Creates files in one slot, and checks that none has an id or a version that was given before. */
static void create_some(void)
{
    static unsigned number;
    for (int i = 0; i < FILES; i++) {
        char key[32];
        snprintf(key, sizeof key, "{slot}%u", number++);
        struct kv_attr attr = create(key);
        for (size_t at = 0; at < given_count; at++)
            if (given[at].id == attr.id || given[at].version == attr.version)
                fail_msg("%s has an id or a version that was given before", key);
        assert_true(given_count < GIVEN_MAX);
        given[given_count].id = attr.id;
        given[given_count++].version = attr.version;
    }
}

static void lead(unsigned nth, bool lost)
{
    uint64_t index;
    f.primary = nth;
    f.mounts[0].session = 0;
    assert_int_equal(engine_promote(members_engine(&f, nth), ++f.epoch, lost, &index), 0);
    mount_connect(&f, &f.mounts[0]);
}

static void kill_primary(bool power)
{
    node_sim_kill(members_primary(&f), power);
    f.runs[f.primary] = false;
    client_sim_close(&f.mounts[0].client);
    f.mounts[0].connected = false;
}

static void no_id_is_given_again_by_a_replica_that_lacks_changes(void **state)
{
    (void)state;
    create_some();
    catch_up();
    create_some(); /* only the primary has these */
    kill_primary(false);
    lead(1, true);
    create_some();
    members_stop(&f, 2);
    members_start(&f, 2);
    catch_up();
    members_hand_over(&f, 2);
    f.mounts[0].session = 0;
    mount_connect(&f, &f.mounts[0]);
    create_some();
}

/* The last changes were not synced. The second start finds all that the first one has found. */
static void no_id_is_given_again_after_a_power_loss(void **state)
{
    (void)state;
    create_some();
    kill_primary(true);
    members_start(&f, 0);
    assert_false(engine_is_complete(members_engine(&f, 0)));
    members_stop(&f, 0);
    members_start(&f, 0);
    assert_true(engine_is_complete(members_engine(&f, 0)));
    lead(0, false);
    create_some();
}

/* A copy of the store is all that the next primary has. */
static void no_id_is_given_again_behind_a_copy(void **state)
{
    (void)state;
    create_some();
    kill_primary(false);
    lead(1, true);
    snapshots_request(&members_primary(&f)->engine.snapshots);
    loop_sim_advance(2 * SNAPSHOTS_PERIOD_MS);
    node_sim_settle(members_primary(&f));
    members_reload_copy(&f, 2, 1);
    members_hand_over(&f, 2);
    f.mounts[0].session = 0;
    mount_connect(&f, &f.mounts[0]);
    create_some();
}

static void a_hand_over_wastes_no_id_and_no_index(void **state)
{
    (void)state;
    struct kv_attr before = create("{a}1");
    members_hand_over(&f, 1);
    mount_connect(&f, &f.mounts[0]);
    struct kv_attr after = create("{a}2");
    assert_int_equal(after.id, before.id + 1);
    assert_true(after.version < before.version + 10); /* the epoch and the session have records, too */
}

/* --- watchers ----------------------------------------------------------------------------------------------------- */

static int watch(uint64_t since, uint64_t *history, uint64_t *ret_index)
{
    const struct kv_request request = {.op = KV_OP_WATCH,
                                       .options = KV_OPT_SINCE | (*history ? KV_OPT_HISTORY : 0),
                                       .offset = since,
                                       .if_version = *history};
    struct client_sim *client = &f.mounts[0].client;
    int rc = client_sim_ask(client, members_primary(&f), &request);
    for (size_t i = 0; rc == 0 && i < client->reply.count; i++) {
        if (strcmp(client->reply.fields[i].name, "history") == 0)
            *history = client->reply.fields[i].number;
        if (client->reply.fields[i].starts_row)
            *ret_index = client->reply.fields[i].number;
    }
    return rc;
}

/* Creates files whose events take much room in the history. */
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

static void watchers_go_on_at_the_next_primary(void **state)
{
    (void)state;
    create_long(2500); /* as much as is ever remembered */
    uint64_t since = create("a").version, index = 0, history = 0;
    create("b");
    assert_int_equal(watch(since, &history, &index), 0);
    assert_true(index > since && history);
    create_long(1000); /* more than is remembered where nobody watches */
    members_hand_over(&f, 1);
    mount_connect(&f, &f.mounts[0]);
    create("c");
    since = index;
    assert_int_equal(watch(since, &history, &index), 0);
    assert_true(index > since);
}

/* --- time --------------------------------------------------------------------------------------------------------- */

/* The wall clock of the first primary was an hour ahead when its store began. */
static void a_key_lives_as_long_as_it_should_whoever_leads(void **state)
{
    (void)state;
    const int64_t hour_ns = 3600000000000;
    const struct kv_request expire = {.op = KV_OP_EXPIRE, .inode = kv_ref_key(bytes_of("a")), .ttl_ms = 1800000};
    const struct kv_request ttl = {.op = KV_OP_TTL, .inode = kv_ref_key(bytes_of("a"))};
    struct client_sim *client = &f.mounts[0].client;
    members_engine(&f, 0)->store.expiry_clock.offset_ns += hour_ns;
    members_engine(&f, 0)->store.expiry_clock.wall_offset_ns -= hour_ns;
    create("a");
    assert_int_equal(client_sim_ask(client, members_primary(&f), &expire), 0);
    members_feed(&f, 1);
    engine_adopt_time(members_engine(&f, 1), engine_time_ns(members_engine(&f, 0)));
    members_hand_over(&f, 1);
    mount_connect(&f, &f.mounts[0]);
    assert_int_equal(client_sim_ask(client, members_primary(&f), &ttl), 0);
    assert_in_range(client->reply.integer, 1795000, 1800000);
}

/* --- what follows, changes nothing -------------------------------------------------------------------------------- */

static void nothing_happens_by_itself_in_a_store_that_follows(void **state)
{
    (void)state;
    const struct kv_request expire = {.op = KV_OP_EXPIRE, .inode = kv_ref_key(bytes_of("a")), .ttl_ms = 1000};
    const struct kv_request unlink = {.op = KV_OP_UNLINK, .inode = kv_ref_key(bytes_of("b")), .options = KV_OPT_HOLD};
    const struct kv_request bye = {.op = KV_OP_BYE};
    struct mount *mount = &f.mounts[0];
    create("a");
    create("b");
    assert_int_equal(client_sim_ask(&mount->client, members_primary(&f), &expire), 0);
    assert_int_equal(client_sim_ask(&mount->client, members_primary(&f), &unlink), 0);
    assert_int_equal(client_sim_ask(&mount->client, members_primary(&f), &bye), 0);
    catch_up();
    engine_demote(members_engine(&f, 0), "other:1");
    mount_disconnect(&f, mount);
    struct log_end end = engine_log_end(members_engine(&f, 0));
    for (int i = 0; i < 100; i++) {
        loop_sim_advance(SESSION_RETENTION_MS / 50);
        for (unsigned nth = 0; nth < MEMBERS; nth++)
            node_sim_settle(&f.nodes[nth]);
    }
    for (unsigned nth = 0; nth < MEMBERS; nth++) {
        const struct store *store = &members_engine(&f, nth)->store;
        assert_true(log_end_equal(engine_log_end(members_engine(&f, nth)), end));
        assert_int_equal(store->state.index, end.index);
        assert_non_null(sessions_find(&store->state.sessions, mount->session));
        assert_int_equal(store->state.tree->inode_count, 3);
    }
    lead(1, false); /* and now it does */
    for (int i = 0; i < 10; i++) {
        loop_sim_advance(LEASE_MS_DEFAULT);
        node_sim_settle(members_primary(&f));
    }
    assert_int_equal(members_engine(&f, 1)->store.state.tree->inode_count, 1);
}

/* The client may not have heard of the node that its last change has left without a name, so it claims none. The
 * requests below use other slots than that change. */
static void a_file_without_a_name_outlives_hand_overs(void **state)
{
    (void)state;
    struct kv_attr attr = create("a");
    const struct kv_request unlink = {.op = KV_OP_UNLINK, .inode = kv_ref_key(bytes_of("a")), .options = KV_OPT_HOLD};
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_id(attr.id)};
    struct mount *mount = &f.mounts[0];
    assert_int_equal(client_sim_ask(&mount->client, members_primary(&f), &unlink), 0);
    for (unsigned next = 1; next <= MEMBERS; next++) { /* the last one is the first again */
        members_hand_over(&f, next % MEMBERS);
        mount_connect(&f, mount);
        loop_sim_advance(1000); /* what nobody holds is let go */
        node_sim_settle(members_primary(&f));
        assert_int_equal(client_sim_ask(&mount->client, members_primary(&f), &stat), 0);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(no_id_is_given_again_by_a_replica_that_lacks_changes, begin, end),
        cmocka_unit_test_setup_teardown(no_id_is_given_again_after_a_power_loss, begin, end),
        cmocka_unit_test_setup_teardown(no_id_is_given_again_behind_a_copy, begin, end),
        cmocka_unit_test_setup_teardown(a_hand_over_wastes_no_id_and_no_index, begin, end),
        cmocka_unit_test_setup_teardown(watchers_go_on_at_the_next_primary, begin, end),
        cmocka_unit_test_setup_teardown(a_key_lives_as_long_as_it_should_whoever_leads, begin, end),
        cmocka_unit_test_setup_teardown(nothing_happens_by_itself_in_a_store_that_follows, begin, end),
        cmocka_unit_test_setup_teardown(a_file_without_a_name_outlives_hand_overs, begin_with_leases, end),
    };
    return cmocka_run_group_tests_name("roles", tests, node_sim_be_quiet, NULL);
}
