/* Tests the two rules that each operation of KV_OP_LIST must follow:
 *
 * - A pass over a request's keys reports progress for each key (kvcore/base/liveness.h).
 * - A write cannot grow a directory beyond its limit (kvcore/store/exec/charges.h).
 *
 * The tests select the operations by their arguments and flags, so a new operation cannot be forgotten.
 */
#include "kvcore/store/migrate/slot_check.h"
#include "kvcore/store/ops/authz.h"
#include "kvcore/store/session/role_change.h"
#include "tests/support/authz_fixture.h"
#include "tests/support/limit_fixture.h"
#include "tests/support/progress.h"
#include "tests/support/two_shards.h"

/* --- progress --- */

static const char *const ref_kinds[] = {[KV_REF_KEY] = "key", [KV_REF_ID] = "id", [KV_REF_NAME] = "name"};
static struct authz_env env;
static struct kv_ref refs[PROGRESS_ITEMS];

/* Returns a request that names the file "f" in the root PROGRESS_ITEMS times. */
static struct kv_request build_request(enum kv_op op, enum kv_ref_kind kind, uint64_t file_id)
{
    static const struct bytes values[PROGRESS_ITEMS];
    const struct kv_ref ref_of_kind[] = {[KV_REF_KEY] = key_ref("f"),
                                         [KV_REF_ID] = kv_ref_id(file_id),
                                         [KV_REF_NAME] = kv_ref_name(ROOT_ID, bytes_of("f"))};
    for (size_t i = 0; i < PROGRESS_ITEMS; i++)
        refs[i] = ref_of_kind[kind];
    struct kv_request request = {.op = op, .inodes = refs, .values = values, .inode_count = PROGRESS_ITEMS};
    if (kv_op_is_resp(op)) {
        char command[sizeof "EXISTS" + 2 * PROGRESS_ITEMS];
        char *end = stpcpy(command, op == KV_OP_RESP ? "DEL" : "EXISTS");
        for (size_t i = 0; i < PROGRESS_ITEMS; i++)
            end = stpcpy(end, " f");
        request.value = resp_build(&builder, command).value;
    }
    return request;
}

/* Calls `follows_rule` for each operation on many keys, and each way to name a key. */
static void check_each_op(bool (*follows_rule)(enum kv_op op, enum kv_ref_kind kind))
{
    unsigned failures = 0;
    for (enum kv_op op = 0; op < KV_OP_COUNT; op++) {
        if (!strpbrk(kv_op_info(op)->args, "NP"))
            continue;
        for (enum kv_ref_kind kind = KV_REF_KEY; kind <= KV_REF_NAME; kind++) {
            if (kv_op_is_resp(op) && kind != KV_REF_KEY)
                continue; /* Redis has only keys */
            if (follows_rule(op, kind))
                continue;
            print_error("%s by %s must call liveness_report for each key\n", kv_op_info(op)->name, ref_kinds[kind]);
            failures++;
        }
    }
    resp_builder_close(&builder);
    assert_int_equal(failures, 0);
}

/* Opens `env` with the file "f", and returns its id. */
static uint64_t open_with_file(void)
{
    env_open(&env);
    assert_int_equal(env_run(&env, env.root, on_key(KV_OP_SET, "f")), 0);
    return env_id(&env, "f");
}

/* Returns the error with which a handler rejects the request at once, or 0. */
static int expected_error(enum kv_op op, enum kv_ref_kind kind)
{
    if (op == KV_OP_WATCH)
        return -E2BIG;
    if (op == KV_OP_DEL && kind == KV_REF_ID)
        return -EINVAL;
    if (op == KV_OP_RETURN && kind != KV_REF_ID)
        return -EINVAL;
    return 0;
}

/* The session is an administrator's outside a cluster, so only the handler visits the keys. It is also a mount's in the
 * grace period, because `claim` does nothing at other times. */
static bool handler_reports(enum kv_op op, enum kv_ref_kind kind)
{
    const struct kv_request request = build_request(op, kind, open_with_file());
    uint64_t session_key = env_mount(&env, NULL, 0)->resumable->key;
    store_become_replica(&env.store, "");
    store_become_primary(&env.store);
    struct session *mount = env_mount(&env, NULL, session_key);
    progress_begin();
    int rc = env_run(&env, mount, request);
    size_t items = progress_end();
    if (rc != expected_error(op, kind))
        fail_msg("%s by %s has returned %d: %s", kv_op_info(op)->name, ref_kinds[kind], rc, env.reply.text);
    env_deliver(&env, NULL, NULL);
    env_close(&env);
    return rc < 0 || items >= PROGRESS_ITEMS;
}

static void each_handler_reports_progress(void **state)
{
    (void)state;
    check_each_op(handler_reports);
}

/* Some operations have no such check. A check that rejects the last key has visited all of them. */
static bool permission_check_reports(enum kv_op op, enum kv_ref_kind kind)
{
    const struct kv_request request = build_request(op, kind, open_with_file());
    refs[PROGRESS_ITEMS - 1] = key_ref("hidden");
    env_set_users(&env, "ann write=/f");
    struct exec exec = exec_begin(&env.store, env_login(&env, "ann"), &request, &env.reply);
    progress_begin();
    int rc = authz_check(&exec);
    size_t items = progress_end();
    env_close(&env);
    if (op == KV_OP_EXISTS)
        assert_int_equal(rc, -EACCES);
    return rc == 0 || items >= PROGRESS_ITEMS;
}

static void each_permission_check_reports_progress(void **state)
{
    (void)state;
    check_each_op(permission_check_reports);
}

/* As above, but the last key belongs to another shard. */
static bool slot_check_reports(enum kv_op op, enum kv_ref_kind kind)
{
    void *state;
    pair_setup(&state);
    struct pair *pair = state;
    put(pair, "f", "");
    migrate_key(pair, "remote");
    const struct kv_request request = build_request(op, kind, attr_of(pair, "f").id);
    refs[PROGRESS_ITEMS - 1] = key_ref("remote");
    struct side *side = owner_of(pair, "f");
    progress_begin();
    bool passes = slot_check_request(&side->store, &side->session, &request, &pair->reply, &pair->outcome);
    size_t items = progress_end();
    size_t least_items = PROGRESS_ITEMS;
    if (pair->reply.error == KV_CROSSSLOT) /* a second pass has compared the shards of all keys but the first */
        least_items += PROGRESS_ITEMS - LIVENESS_STEP_BYTES / LIVENESS_ITEM_BYTES;
    pair_teardown(&state);
    if (op == KV_OP_EXISTS)
        assert_false(passes);
    return passes || items >= least_items;
}

static void each_slot_check_reports_progress(void **state)
{
    (void)state;
    check_each_op(slot_check_reports);
}

static void assert_queueing_reports(struct store *store, struct session *session)
{
    const struct kv_request request = build_request(KV_OP_RESP_READ, KV_REF_KEY, 0);
    struct kv_reply reply;
    progress_begin();
    assert_int_equal(store_check_queued(store, session, &request, &reply), 0);
    assert_true(progress_end() >= PROGRESS_ITEMS);
    resp_builder_close(&builder);
}

/* A Redis command after MULTI has its own checks of the slots and of the permissions. */
static void the_checks_of_a_queued_command_report_progress(void **state)
{
    struct side *side = owner_of(*state, "f");
    assert_queueing_reports(&side->store, &side->session);
    open_with_file();
    env_set_users(&env, "ann write=/f");
    assert_queueing_reports(&env.store, env_login(&env, "ann"));
    env_close(&env);
}

/* --- limits --- */

/* The writes that need no request in each_write_is_rejected_beyond_a_limit, each with the reason. */
static const char *const exemptions[KV_OP_COUNT] = {
    [KV_OP_DEL] = "it only removes",
    [KV_OP_UNLINK] = "it only removes",
    [KV_OP_RMDIR] = "it only removes",
    [KV_OP_RELEASE] = "it only removes",
    [KV_OP_REMOVEXATTR] = "it only removes",
    [KV_OP_EXPIRE] = "a TTL does not count as usage",
    [KV_OP_PERSIST] = "a TTL does not count as usage",
    [KV_OP_TMPFILE] = "an unlinked file is below no limit",
    [KV_OP_CLOSE] = "it only notifies watchers",
    [KV_OP_JOIN] = "it only installs a slot map",
    [KV_OP_PIN] = "it only prepares a directory for spreading",
    [KV_OP_CARRY] = "it needs two shards, so test_cross_shard_tree.c tests it",
};

static void each_write_is_rejected_beyond_a_limit(void **state)
{
    (void)state;
    open_limited(EVICT_NONE);
    put_files("a", 0, 1);
    DO(SET, key("a/counter"), .value = bytes_of("9"));
    DO(SET, key("a/rest"), .value = ZEROS(MAX - usage("a") - NAME_CHARGE_BYTES));
    assert_int_equal(usage("a"), MAX);
    DO(SET, key("out/file"), .value = ZEROS(100000));
    struct kv_ref old = key_ref("a/0"), new = key_ref("a/new");
    struct kv_ref out = key_ref("out/file");
    const struct kv_request writes[] = {
        {.op = KV_OP_SET, .inode = new},
        {.op = KV_OP_SET, .inode = old, .value = ZEROS(SIZE + 1)},
        {.op = KV_OP_SET, .inode = old, .value = ZEROS(SIZE + 1), .options = KV_OPT_REPLACE},
        {.op = KV_OP_APPEND, .inode = old, .value = ZEROS(1)},
        {.op = KV_OP_APPEND, .inode = new, .value = ZEROS(1)},
        {.op = KV_OP_SETRANGE, .inode = old, .offset = SIZE, .value = ZEROS(1)},
        {.op = KV_OP_SETRANGE, .inode = new, .offset = 1 << 20, .value = ZEROS(1)},
        {.op = KV_OP_WRITE, .inode = old, .offset = SIZE, .value = ZEROS(1)},
        {.op = KV_OP_WRITE, .inode = old, .value = ZEROS(SIZE + 1), .options = KV_OPT_TRUNCATE},
        {.op = KV_OP_SETATTR, .inode = old, .size = SIZE + 1, .options = KV_OPT_SIZE},
        {.op = KV_OP_FALLOCATE, .inode = old, .length = 100000},
        {.op = KV_OP_COPY, .inode = out, .target = old, .length = 100000},
        {.op = KV_OP_INCR, .inode = new, .delta = 1},
        {.op = KV_OP_INCR, .inode = key_ref("a/counter"), .delta = 1},
        {.op = KV_OP_CREATE, .inode = new},
        {.op = KV_OP_MKNOD, .inode = new, .mode = S_IFIFO | 0644, .options = KV_OPT_MODE},
        {.op = KV_OP_MKDIR, .inode = new},
        {.op = KV_OP_SYMLINK, .inode = new, .value = bytes_of("0")},
        {.op = KV_OP_LINK, .inode = old, .target = new},
        {.op = KV_OP_RENAME, .inode = out, .target = old},
        {.op = KV_OP_RENAME, .inode = old, .target = out, .options = KV_OPT_EXCHANGE},
        {.op = KV_OP_RENAME, .inode = key_ref("out"), .target = new},
        {.op = KV_OP_SETXATTR, .inode = old, .name = bytes_of("user.x")},
        {.op = KV_OP_MSET, .inodes = (struct kv_ref[]){new, out}, .values = (struct bytes[2]){{0}}, .inode_count = 2},
        {.op = KV_OP_MSET, .inodes = &old, .values = (struct bytes[]){ZEROS(SIZE + 1)}, .inode_count = 1},
    };
    const char *const commands[] = {"SET a/new 1",
                                    "SET a/0/below 1",
                                    "APPEND a/0 x",
                                    "SETRANGE a/new 5 x",
                                    "INCR a/new",
                                    "INCR a/counter",
                                    "MSET a/new 1 b 2",
                                    "COPY out/file a/new",
                                    "COPY out/file a/0 REPLACE",
                                    "RENAME out/file a/0",
                                    "RENAME a/0 a/x/y",
                                    "EXEC;SET b 1;SET a/new 1",
                                    "EXEC;SET b #2000;RENAME b a/0"};
    bool is_tested[KV_OP_COUNT] = {0};
    uint64_t index = cache.store.state.index;
    for (size_t i = 0; i < sizeof writes / sizeof *writes; i++) {
        if (cache_run(&writes[i]) != -EDQUOT)
            fail_msg("write %zu (%s) has returned %d", i, kv_op_info(writes[i].op)->name, cache.reply.error);
        is_tested[writes[i].op] = true;
    }
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++) {
        if (strcmp(redis(commands[i]), "OOM") != 0)
            fail_msg("%s was not rejected", commands[i]);
        is_tested[KV_OP_RESP] = true;
    }
    assert_int_equal(cache.store.state.index, index);
    assert_non_null(strstr(cache.store.eviction.warnings[WARNING_LIMIT], "'a' has reached its limit"));
    assert_int_equal(cache.store.stats.rejected, 0);

    for (enum kv_op op = 0; op < KV_OP_COUNT; op++) {
        if (is_tested[op] || exemptions[op])
            continue;
        if (kv_op_info(op)->flags & KV_OP_W)
            fail_msg("add a request in which %s grows the directory, or an exemption", kv_op_info(op)->name);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_handler_reports_progress),    cmocka_unit_test(each_permission_check_reports_progress),
        cmocka_unit_test(each_slot_check_reports_progress), PAIR_TEST(the_checks_of_a_queued_command_report_progress),
        LIMIT_TEST(each_write_is_rejected_beyond_a_limit),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
