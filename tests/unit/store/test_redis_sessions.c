/* Tests Redis commands beside other clients: WATCH, permissions, mounts, retransmissions and slot migration. */
#include "kvcore/rpc/message.h"
#include "tests/support/authz_fixture.h"
#include "tests/support/resp_request.h"
#include "tests/support/two_shards.h"

static struct resp_builder builder;
static struct authz_env env;

static const char *redis_as(struct session *session, const char *text)
{
    env_run(&env, session, resp_build(&builder, text));
    return resp_reply_text(&builder, &env.reply);
}

#define EXPECT_AS(session, command, reply) assert_string_equal(redis_as(session, command), reply)
#define EXPECT(command, reply)             EXPECT_AS(env.root, command, reply)
#define DO(operation, key, ...)                                                                                        \
    assert_int_equal(                                                                                                  \
        env_run(&env, env.root, (struct kv_request){.op = KV_OP_##operation, .inode = key_ref(key), __VA_ARGS__}), 0)

static int setup(void **state)
{
    (void)state;
    env_open(&env);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    resp_builder_close(&builder);
    env_close(&env);
    return 0;
}

/* --- WATCH --- */

static void watch(const char *command)
{
    assert_int_equal(env_run(&env, env.root, resp_build(&builder, command)), 0);
    resp_builder_keep_tokens(&builder, &env.reply);
}

static void any_change_of_a_watched_key_aborts(void **state)
{
    (void)state;
    static const char *const changes[] = {"SET k v", "APPEND k x", "EXPIRE k 100", "DEL k", "EXEC;DEL k;SET k v"};
    for (size_t i = 0; i < sizeof changes / sizeof *changes; i++) {
        EXPECT("SET k v", "+OK");
        watch("WATCH missing k");
        EXPECT("SET other v", "+OK");
        EXPECT("SET k w NX", "$-1");
        EXPECT("EXEC missing k;GET k", "*1 $1 v");
        redis_as(env.root, changes[i]);
        EXPECT("EXEC missing k;SET done 1", "*-1");
    }
    EXPECT("EXISTS done", ":0");
}

static void the_expiry_of_a_watched_key_aborts(void **state)
{
    (void)state;
    EXPECT("MSET k v d/k v", "+OK");
    EXPECT("PEXPIRE k 1000", ":1");
    DO(EXPIRE, "d", .ttl_ms = 2000);
    watch("WATCH k");
    env.now_ms += 1000;
    EXPECT("EXEC k", "*-1");
    watch("WATCH k d/k"); /* `k` has expired, but is still in the tree */
    assert_int_equal(store_expire(&env.store, 10), 1);
    EXPECT("EXEC k d/k", "*0");
    env.now_ms += 1000;
    EXPECT("EXEC k d/k", "*-1");
}

static void a_missing_key_that_came_and_went_aborts(void **state)
{
    (void)state;
    watch("WATCH d/k");
    EXPECT("EXEC;SET d/k2 v;SET d/sub/k v;SET k v;DEL d/k2", "*4 +OK +OK +OK :1");
    EXPECT("EXEC d/k", "*0");
    EXPECT("EXEC;SET d/k v;DEL d/k", "*2 +OK :1");
    EXPECT("EXEC d/k", "*-1");

    watch("WATCH d"); /* a directory, whose value would be d/@value */
    EXPECT("SET d/k3 v", "+OK");
    EXPECT("EXEC d", "*0");
    EXPECT("EXEC;SET d v;DEL d", "*2 +OK :1");
    EXPECT("EXEC d", "*-1");

    watch("WATCH e/k");
    DO(RENAME, "d/sub", .target = key_ref("e"));
    DO(RENAME, "e", .target = key_ref("f"));
    EXPECT("EXEC e/k", "*-1");
}

static void a_watch_that_cannot_be_verified_aborts(void **state)
{
    (void)state;
    EXPECT("SET quiet/other v", "+OK");
    watch("WATCH quiet/k");
    EXPECT("SET k v", "+OK");
    env.store.state.history.floor = env.store.state.index; /* the events have been discarded */
    EXPECT("EXEC quiet/k", "*0");
    EXPECT("SET quiet/another v", "+OK");
    EXPECT("EXEC quiet/k", "*-1");

    watch("WATCH quiet/k");
    watches_set_id(&env.watches, env.watches.id + 1); /* as after a restart without a log */
    EXPECT("EXEC quiet/k", "*-1");
}

/* --- users --- */

static void every_key_needs_its_permission(void **state)
{
    (void)state;
    env_set_users(&env, "app write=/mine read=/shared\n");
    struct session *app = env_login(&env, "app");
    EXPECT("MSET shared/k s secret/k x", "+OK");
    EXPECT_AS(app, "EXEC;GET shared/k;SET mine/k v", "*2 $1 s +OK");
    uint64_t index = env.store.state.index;
    static const char *const denied[] = {
        "GET secret/k",         "EXISTS secret/missing",    "WATCH secret/k",
        "MGET mine/k secret/k", "SET shared/k v",           "GETEX shared/k EX 1",
        "DEL mine/k shared/k",  "MSET mine/k w shared/k w", "EXEC;DEL mine/k;INCR shared/n",
    };
    for (size_t i = 0; i < sizeof denied / sizeof *denied; i++)
        EXPECT_AS(app, denied[i], "EACCES");
    assert_int_equal(env.store.state.index, index);
}

static void links_and_modes_give_no_further_permission(void **state)
{
    (void)state;
    env_set_users(&env, "app write=/mine read=/shared\n");
    struct session *app = env_login(&env, "app");
    EXPECT("MSET shared/k s secret/k x mine/k v mine/setuid v", "+OK");
    DO(SYMLINK, "mine/to-secret", .value = bytes_of("../secret/k"));
    DO(SYMLINK, "mine/to-shared", .value = bytes_of("../shared/k"));
    DO(SYMLINK, "shared/to-mine", .value = bytes_of("../mine/k"));
    DO(LINK, "shared/k", .target = key_ref("mine/hard"));
    DO(SETATTR, "mine/setuid", .options = KV_OPT_MODE, .mode = 04755);
    uint64_t index = env.store.state.index;
    static const char *const denied[] = {
        "GET mine/to-secret",  "SET mine/to-shared v", "DEL shared/to-mine",   "EXPIRE mine/hard 5",
        "SETEX mine/hard 5 v", "SET mine/setuid v",    "APPEND mine/setuid v", "MSET mine/k w mine/setuid v",
    };
    for (size_t i = 0; i < sizeof denied / sizeof *denied; i++)
        EXPECT_AS(app, denied[i], "EACCES");
    assert_memory_equal(redis_as(app, "EXEC;SET mine/setuid v"), "*1 -NOPERM user app ", 20);
    assert_int_equal(env.store.state.index, index);
    EXPECT_AS(app, "DEL mine/hard mine/setuid", ":2");
}

/* --- mounts and retransmissions --- */

static void a_write_waits_for_the_recall_of_a_mount(void **state)
{
    (void)state;
    struct session *mount = env_mount(&env, NULL, 0);
    struct buf recalls = {0};
    EXPECT("SET k v", "+OK");
    env_run(
        &env, mount,
        (struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_name(ROOT_ID, bytes_of("k")), .options = KV_OPT_LEASE});
    assert_true(env.reply.attr.leased);
    EXPECT("GET k", "$1 v");
    assert_null(env.outcome.recalls);
    uint64_t id = env_id(&env, "k");
    EXPECT("GETDEL k", "$1 v");
    assert_non_null(env.outcome.recalls);
    env_deliver(&env, mount, &recalls);
    assert_true(recalls.len > 0);
    assert_non_null(tree_find(env.store.state.tree, id)); /* the mount may have it open */
    buf_close(&recalls);
}

static bool replay_contains(const char *text)
{
    return env.outcome.replayed.len && memmem(env.outcome.replayed.data, env.outcome.replayed.len, text, strlen(text));
}

static void resend(struct session *session, uint64_t message, const char *command)
{
    for (int i = 0; i < 2; i++) {
        struct kv_request request = resp_build(&builder, command);
        session->message = message;
        env.outcome = store_execute(&env.store, session, &request, &env.reply);
        assert_true(i == 1 || env.reply.kind == KV_REPLY_BYTES);
    }
}

static void a_retransmission_has_no_second_effect(void **state)
{
    (void)state;
    struct session *proxy = env_mount(&env, NULL, 0);
    EXPECT("SET long #100000", "+OK");
    resend(proxy, 1, "INCRBY n 41");
    assert_true(replay_contains(":41\r\n"));
    resend(proxy, 2, "EXEC;INCR n;GETDEL long");
    assert_true(replay_contains("-ERR the command was executed"));
    assert_true(env.outcome.replayed.len < 200);
    EXPECT("MGET n long", "*2 $2 42 $-1");
}

static void long_cached_replies_are_limited_in_total(void **state)
{
    (void)state;
    struct session *proxy = env_mount(&env, NULL, 0);
    uint64_t message = 0;
    EXPECT("SET long #60000", "+OK");
    do
        resend(proxy, ++message, "GETEX long EX 100");
    while (message < 2000 && !replay_contains("-ERR the command was executed"));
    assert_in_range(message, 1000, 1200);
    resend(proxy, message + 1, "INCRBY n 41");
    assert_true(replay_contains(":41\r\n"));
    resend(proxy, 1 + (1 << 16), "GETEX long EX 100"); /* replaces the first reply */
    assert_true(replay_contains("$60000\r\n"));
}

/* --- shards --- */

static const char *redis_at(struct side *side, const char *text)
{
    run_at(side, resp_build(&builder, text));
    return resp_reply_text(&builder, &side->pair->reply);
}

static void a_request_runs_on_one_shard_or_not_at_all(void **state)
{
    struct pair *pair = *state;
    struct side *source = owner_of(pair, "a"), *target = &pair->sides[source == &pair->sides[0]];
    if (owner_of(pair, "b") != source)
        migrate_key(pair, "b");
    assert_string_equal(redis_at(target, "GET a"), "MOVED");
    assert_string_equal(redis_at(source, "MSET a 1 b 2"), "+OK");
    assert_int_equal(run_at(source, resp_build(&builder, "WATCH b")), 0);
    resp_builder_keep_tokens(&builder, &pair->reply);
    start_migration(pair, "b");
    while (source->store.state.ownership.stage != STAGE_FROZEN)
        pair_step(pair);
    redis_at(source, "EXEC;INCR a;INCR b");
    assert_true(pair->outcome.parks);
    pair_run_until_idle(pair);
    assert_string_equal(redis_at(source, "EXEC;INCR a;INCR b"), "CROSSSLOT");
    assert_string_equal(redis_at(source, "GET a"), "$1 1");
    assert_string_equal(redis_at(target, "EXEC b;INCR b"), "*1 :3");
    assert_string_equal(redis_at(target, "EXEC b;INCR b"), "*-1");
    assert_int_equal(run_at(source, (struct kv_request){.op = KV_OP_UNLINK, .inode = key_ref("a")}), 0);
    assert_int_equal(
        run_at(source, (struct kv_request){.op = KV_OP_SYMLINK, .inode = key_ref("a"), .value = bytes_of("b")}), 0);
    assert_non_null(strstr(redis_at(source, "SET a v"), "-ERR a symlink in the path leads to another shard"));
    resp_builder_close(&builder);
}

static const char *list_from(const char *position)
{
    struct kv_request request = resp_build(&builder, "KEYS *");
    request.options |= KV_OPT_CURSOR;
    request.after = bytes_of(position);
    assert_int_equal(env_run(&env, env.root, request), 0);
    return resp_reply_text(&builder, &env.reply);
}

/* The previous page has ended in the directory, before or after its entry "@value". */
static void a_key_that_replaces_its_directory_between_pages_is_listed_once(void **state)
{
    (void)state;
    EXPECT("SET a v", "+OK");
    assert_non_null(strstr(list_from("a/"), "$1 a"));
    assert_null(strstr(list_from("a/@value"), "$1 a"));
    const struct dir *root = inode_dir(env.store.state.tree->root);
    for (char position[] = "a/a/x"; position[2] <= 'z'; position[2]++) {
        bool is_before = dir_cookie(root, bytes_make(position + 2, 1)) < dir_cookie(root, bytes_of("@value"));
        assert_int_equal(strstr(list_from(position), "$1 a") != NULL, is_before);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(any_change_of_a_watched_key_aborts),
        TEST(the_expiry_of_a_watched_key_aborts),
        TEST(a_missing_key_that_came_and_went_aborts),
        TEST(a_watch_that_cannot_be_verified_aborts),
        TEST(every_key_needs_its_permission),
        TEST(links_and_modes_give_no_further_permission),
        TEST(a_write_waits_for_the_recall_of_a_mount),
        TEST(a_retransmission_has_no_second_effect),
        TEST(long_cached_replies_are_limited_in_total),
        PAIR_TEST(a_request_runs_on_one_shard_or_not_at_all),
        TEST(a_key_that_replaces_its_directory_between_pages_is_listed_once),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
