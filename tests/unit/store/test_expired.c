/* Tests inodes that have expired but are not removed yet. Reads neither see nor remove them, and they block no
 * write. */
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/support/tree_verify.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>

#include <cmocka.h>

struct fixture {
    struct clock clock; /* must be first: callbacks cast the clock to its fixture */
    int64_t mono_ms, ahead_ms;
    struct store store;
    struct store_sink sink;
    unsigned effects, expired; /* all effects, and those flagged EFFECT_EXPIRED */
    struct session session;
    struct kv_reply reply;
};

static int64_t real_ns(struct clock *clock)
{
    const struct fixture *fixture = (struct fixture *)clock;
    return (1000000000 + fixture->mono_ms + fixture->ahead_ms) * 1000000;
}
static int64_t mono_ms(struct clock *clock) { return ((struct fixture *)clock)->mono_ms; }

static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    struct fixture *fixture = container_of(sink, struct fixture, sink);
    (void)from;
    fixture->effects++;
    fixture->expired += (effect->flags & EFFECT_EXPIRED) != 0;
}

static int setup(void **state)
{
    static struct fixture fixture;
    fixture = (struct fixture){.clock = {real_ns, mono_ms}, .mono_ms = 1000, .sink.on_effect = on_effect};
    struct store_options options = {.memory_bytes_max = UINT64_MAX, .root_mode = 0755, .clock = &fixture.clock};
    assert_int_equal(store_init(&fixture.store, &options), 0);
    store_add_sink(&fixture.store, &fixture.sink);
    store_session_begin(&fixture.store, &fixture.session);
    *state = &fixture;
    return 0;
}

static int teardown(void **state)
{
    struct fixture *fixture = *state;
    tree_verify(fixture->store.state.tree);
    store_session_end(&fixture->store, &fixture->session);
    store_close(&fixture->store);
    return 0;
}

static int run(struct fixture *fixture, const struct kv_request *request)
{
    store_execute(&fixture->store, &fixture->session, request, &fixture->reply);
    return fixture->reply.error;
}

static struct kv_request on_key(enum kv_op op, const char *key)
{
    return (struct kv_request){.op = op, .inode = kv_ref_key(bytes_of(key)), .value = bytes_of("value"), .length = 100};
}

static int op(struct fixture *fixture, enum kv_op code, const char *key)
{
    struct kv_request request = on_key(code, key);
    return run(fixture, &request);
}

static int expire(struct fixture *fixture, const char *key, int64_t ttl_ms)
{
    struct kv_request request = on_key(KV_OP_EXPIRE, key);
    request.ttl_ms = ttl_ms;
    return run(fixture, &request);
}

static uint64_t id_of(struct fixture *fixture, const char *key)
{
    assert_int_equal(op(fixture, KV_OP_STAT, key), 0);
    return fixture->reply.attr.id;
}

/* Creates an expired file "file", an expired directory "dir" with a file in it, and a symlink "link" to "file". */
static void expire_all_kinds(struct fixture *fixture)
{
    struct kv_request symlink = on_key(KV_OP_SYMLINK, "link");
    symlink.value = bytes_of("file");
    assert_int_equal(op(fixture, KV_OP_SET, "file"), 0);
    assert_int_equal(op(fixture, KV_OP_SET, "dir/below"), 0);
    assert_int_equal(op(fixture, KV_OP_SET, "kept"), 0);
    assert_int_equal(expire(fixture, "file", 10), 0);
    assert_int_equal(expire(fixture, "dir", 10), 0);
    assert_int_equal(run(fixture, &symlink), 0);
    fixture->mono_ms += 10;
    fixture->effects = fixture->expired = 0;
}

static void reads_neither_see_nor_remove_expired_inodes(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(op(fixture, KV_OP_MKDIR, "dir"), 0);
    uint64_t dir = id_of(fixture, "dir");
    expire_all_kinds(fixture);
    uint64_t index = fixture->store.state.index;
    static const char *const keys[] = {"file", "dir", "dir/below", "dir/new/one"};
    static const enum kv_op ops[] = {KV_OP_GET, KV_OP_STAT, KV_OP_TTL, KV_OP_LS, KV_OP_GETRANGE};
    for (size_t i = 0; i < sizeof keys / sizeof keys[0]; i++)
        for (size_t k = 0; k < sizeof ops / sizeof ops[0]; k++)
            assert_int_equal(op(fixture, ops[k], keys[i]), -ENOENT);
    assert_int_equal(op(fixture, KV_OP_GET, "link"), -ENOENT);
    assert_int_equal(op(fixture, KV_OP_LS, ""), 0);
    assert_int_equal(fixture->reply.count, 2); /* kept, link */
    assert_int_equal(op(fixture, KV_OP_STAT, ""), 0);
    assert_int_equal(fixture->reply.attr.nlink, 2); /* the expired subdirectory is not counted */
    struct kv_request inside = {.op = KV_OP_STAT, .inode = kv_ref_name(dir, bytes_of("below"))};
    assert_int_equal(run(fixture, &inside), -ENOENT);
    assert_int_equal(fixture->effects, 0);
    assert_int_equal(fixture->store.state.index, index);
    assert_int_equal(fixture->store.state.tree->inode_count, 6);

    assert_int_equal(store_expires_in_ms(&fixture->store), 0);
    assert_int_equal(store_expire(&fixture->store, 100), 2);
    assert_int_equal(fixture->expired, 2);
    assert_true(store_expires_in_ms(&fixture->store) == UINT64_MAX);
}

/* Every kind of inode can be created, renamed or linked over every kind of expired inode. */
static void writes_can_reuse_an_expired_name(void **state)
{
    struct fixture *fixture = *state;
    static const enum kv_op ops[] = {KV_OP_SET,     KV_OP_CREATE, KV_OP_MKNOD, KV_OP_MKDIR,
                                     KV_OP_SYMLINK, KV_OP_LINK,   KV_OP_RENAME};
    static const char *const names[] = {"file", "dir"};
    for (size_t i = 0; i < sizeof ops / sizeof ops[0]; i++)
        for (size_t k = 0; k < 2; k++) {
            expire_all_kinds(fixture);
            bool moves = ops[i] == KV_OP_LINK || ops[i] == KV_OP_RENAME;
            struct kv_request request = on_key(ops[i], moves ? "kept" : names[k]);
            request.target = kv_ref_key(bytes_of(names[k]));
            request.options = ops[i] == KV_OP_SET ? KV_OPT_NX : ops[i] == KV_OP_RENAME ? KV_OPT_NOREPLACE : 0;
            assert_int_equal(run(fixture, &request), 0);
            assert_int_equal(fixture->expired, 1); /* the other expired name is left alone */
            assert_int_equal(op(fixture, KV_OP_STAT, names[k]), 0);
            assert_int_not_equal(op(fixture, KV_OP_GET, "dir/below"), 0);
            assert_int_equal(op(fixture, ops[i] == KV_OP_MKDIR ? KV_OP_RMDIR : KV_OP_UNLINK, names[k]), 0);
            assert_int_equal(op(fixture, KV_OP_UNLINK, "link"), 0);
            while (store_expire(&fixture->store, 100) + store_reap(&fixture->store, 100))
                continue;
        }
}

static void parent_directories_replace_expired_inodes(void **state)
{
    struct fixture *fixture = *state;
    expire_all_kinds(fixture);
    assert_int_equal(op(fixture, KV_OP_SET, "file/now/a/directory"), 0);
    assert_int_equal(op(fixture, KV_OP_SET, "dir/other"), 0);
    assert_int_equal(op(fixture, KV_OP_GET, "dir/below"), -ENOENT);
    assert_int_equal(op(fixture, KV_OP_GET, "dir/other"), 0);
    assert_int_equal(fixture->expired, 2);
}

static void directory_with_only_expired_entries_is_empty(void **state)
{
    struct fixture *fixture = *state;
    for (int replaces = 0; replaces < 2; replaces++) {
        assert_int_equal(op(fixture, KV_OP_SET, "d/a"), 0);
        assert_int_equal(op(fixture, KV_OP_SET, "d/b/c"), 0);
        assert_int_equal(expire(fixture, "d/a", 10), 0);
        assert_int_equal(op(fixture, KV_OP_RMDIR, "d"), -ENOTEMPTY);
        assert_int_equal(expire(fixture, "d/b", 10), 0);
        fixture->mono_ms += 10;
        assert_int_equal(op(fixture, KV_OP_MKDIR, "other"), 0);
        struct kv_request rename = on_key(KV_OP_RENAME, "other");
        rename.target = kv_ref_key(bytes_of("d"));
        assert_int_equal(replaces ? run(fixture, &rename) : op(fixture, KV_OP_RMDIR, "d"), 0);
        assert_int_equal(op(fixture, KV_OP_RMDIR, replaces ? "d" : "other"), 0);
    }
}

static void set_to_expire(struct fixture *fixture, const char *key)
{
    assert_int_equal(op(fixture, KV_OP_SET, key), 0);
    assert_int_equal(expire(fixture, key, 10), 0);
}

/* Frees all expired inodes, and asserts that `inodes` remain. */
static void expect_left(struct fixture *fixture, size_t inodes)
{
    while (store_expire(&fixture->store, 100) + store_reap(&fixture->store, 100))
        continue;
    assert_int_equal(fixture->store.state.tree->inode_count, inodes);
    assert_int_equal(fixture->store.holder_counts.count, 0);
}

static void directory_of_expired_entries_is_removed_in_one_effect(void **state)
{
    struct fixture *fixture = *state;
    char key[32];
    for (int replaces = 0; replaces < 2; replaces++) {
        for (int i = 0; i < 1000; i++) {
            snprintf(key, sizeof key, "d/%d", i);
            set_to_expire(fixture, key);
        }
        assert_int_equal(op(fixture, KV_OP_MKDIR, "other"), 0);
        fixture->mono_ms += 10;
        fixture->effects = fixture->expired = 0;
        struct kv_request rename = on_key(KV_OP_RENAME, "other");
        rename.target = kv_ref_key(bytes_of("d"));
        assert_int_equal(replaces ? run(fixture, &rename) : op(fixture, KV_OP_RMDIR, "d"), 0);
        assert_int_equal(fixture->effects, 1 + replaces);
        assert_int_equal(fixture->expired, 1);
        assert_int_equal(op(fixture, KV_OP_GET, "d/1"), -ENOENT);
        assert_int_equal(op(fixture, KV_OP_RMDIR, replaces ? "d" : "other"), 0);
        expect_left(fixture, 1);
        assert_int_equal(fixture->store.stats.expired, 1000 * (replaces + 1));
    }
}

static void one_live_key_makes_rmdir_fail_without_effects(void **state)
{
    struct fixture *fixture = *state;
    set_to_expire(fixture, "d/a");
    set_to_expire(fixture, "d/b");
    assert_int_equal(op(fixture, KV_OP_SET, "d/lives"), 0);
    fixture->mono_ms += 10;
    fixture->effects = 0;
    assert_int_equal(op(fixture, KV_OP_RMDIR, "d"), -ENOTEMPTY);
    assert_int_equal(fixture->effects, 0);
}

/* Checking that many keys would block other clients, so rmdir fails until the expiry timer has removed some. */
static void a_huge_directory_of_expired_keys_is_not_searched(void **state)
{
    enum { KEYS = 600000 };
    struct fixture *fixture = *state;
    char key[32];
    for (int i = 0; i < KEYS; i++) {
        snprintf(key, sizeof key, "d/%d", i);
        set_to_expire(fixture, key);
    }
    fixture->mono_ms += 10;
    assert_int_equal(op(fixture, KV_OP_RMDIR, "d"), -ENOTEMPTY);
    assert_int_equal(store_expire(&fixture->store, KEYS / 2), KEYS / 2);
    assert_int_equal(op(fixture, KV_OP_RMDIR, "d"), 0);
}

/* The session holds the directory that it removes or replaces. One of the files has a second link outside it. */
static void a_held_directory_with_expired_contents_lives_until_its_release(void **state)
{
    struct fixture *fixture = *state;
    for (int replaces = 0; replaces < 2; replaces++) {
        assert_int_equal(op(fixture, KV_OP_SET, "d/a"), 0);
        struct kv_request link = on_key(KV_OP_LINK, "d/a"), release = {.op = KV_OP_RELEASE, .inode_count = 1};
        link.target = kv_ref_key(bytes_of("second"));
        assert_int_equal(run(fixture, &link), 0);
        assert_int_equal(expire(fixture, "d/a", 10), 0);
        set_to_expire(fixture, "d/b/c");
        assert_int_equal(expire(fixture, "d/b", 10), 0);
        assert_int_equal(op(fixture, KV_OP_MKDIR, "other"), 0);
        struct kv_ref dir = kv_ref_id(id_of(fixture, "d"));
        fixture->mono_ms += 10;

        struct kv_request remove = on_key(replaces ? KV_OP_RENAME : KV_OP_RMDIR, replaces ? "other" : "d");
        remove.target = kv_ref_key(bytes_of("d"));
        remove.options = KV_OPT_HOLD;
        assert_int_equal(run(fixture, &remove), 0);
        assert_int_equal(fixture->reply.integer, dir.id);
        struct kv_request stat = {.op = KV_OP_STAT, .inode = dir}, list = {.op = KV_OP_READDIR, .inode = dir};
        for (int reaped = 0; reaped < 2; reaped++) {
            assert_int_equal(run(fixture, &stat), 0);
            assert_int_equal(fixture->reply.attr.nlink, 0);
            assert_int_equal(run(fixture, &list), 0);
            assert_int_equal(fixture->reply.count, 0);
            while (store_expire(&fixture->store, 1) + store_reap(&fixture->store, 1))
                continue;
        }
        assert_int_equal(op(fixture, KV_OP_GET, "second"), -ENOENT);
        release.inodes = &dir;
        assert_int_equal(run(fixture, &release), 0);
        assert_int_equal(run(fixture, &stat), -ESTALE);
        assert_int_equal(op(fixture, KV_OP_RMDIR, replaces ? "d" : "other"), 0);
        expect_left(fixture, 1);
    }
}

static void open_expired_file_behaves_like_an_unlinked_file(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(op(fixture, KV_OP_SET, "file"), 0);
    struct kv_request link = on_key(KV_OP_LINK, "file");
    link.target = kv_ref_key(bytes_of("second"));
    assert_int_equal(run(fixture, &link), 0);
    struct kv_request request = {.inode = kv_ref_id(id_of(fixture, "file")), .length = 100, .value = bytes_of("new")};
    assert_int_equal(expire(fixture, "file", 10), 0);
    fixture->mono_ms += 10;
    assert_int_equal(op(fixture, KV_OP_GET, "second"), -ENOENT);
    request.op = KV_OP_READ;
    assert_int_equal(run(fixture, &request), 0);
    assert_int_equal(fixture->reply.bytes, 5);
    request.op = KV_OP_WRITE;
    assert_int_equal(run(fixture, &request), 0);
    request.op = KV_OP_STAT;
    assert_int_equal(run(fixture, &request), 0);
    assert_int_equal(fixture->reply.attr.nlink, 0);
    assert_int_equal(fixture->reply.attr.expires_ns, 0);
    request.op = KV_OP_LINK; /* an expired inode cannot be revived */
    request.target = kv_ref_key(bytes_of("third"));
    assert_int_equal(run(fixture, &request), -ENOENT);
    request.op = KV_OP_SETXATTR;
    request.name = bytes_of("user.kv.ttl");
    request.value = bytes_of("100");
    assert_int_equal(run(fixture, &request), -ENOENT);
    assert_int_equal(store_expire(&fixture->store, 10), 1);
    assert_int_equal(fixture->expired, 2);
}

static void zero_ttl_removes_the_key_immediately(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(op(fixture, KV_OP_SET, "k"), 0);
    assert_int_equal(expire(fixture, "k", 0), 0);
    assert_int_equal(fixture->expired, 1);
    assert_int_equal(fixture->store.state.tree->inode_count, 1);
}

static void full_store_reclaims_memory_of_expired_keys(void **state)
{
    struct fixture *fixture = *state;
    static char big[1000000];
    memset(big, 'x', sizeof big - 1);
    struct kv_request set = on_key(KV_OP_SET, "big");
    set.value = bytes_of(big);
    assert_int_equal(run(fixture, &set), 0);
    fixture->store.options.memory_bytes_max = fixture->store.state.tree->mem.used + 100000;
    set.inode = kv_ref_key(bytes_of("other"));
    assert_int_equal(run(fixture, &set), -ENOSPC);
    assert_int_equal(expire(fixture, "big", 10), 0);
    fixture->mono_ms += 10;
    assert_int_equal(run(fixture, &set), 0);
}

/* --- wall clock steps --- */

static void wall_clock_step_does_not_affect_ttls(void **state)
{
    struct fixture *fixture = *state;
    static const int64_t steps_ms[] = {3600000, -3600000, 86400000, -86400000 * 3650ll};
    for (size_t i = 0; i < sizeof steps_ms / sizeof steps_ms[0]; i++) {
        assert_int_equal(op(fixture, KV_OP_SET, "before"), 0);
        assert_int_equal(expire(fixture, "before", 1000), 0);
        fixture->ahead_ms += steps_ms[i];
        assert_int_equal(op(fixture, KV_OP_SET, "after"), 0);
        assert_int_equal(expire(fixture, "after", 1000), 0);
        fixture->mono_ms += 999;
        assert_int_equal(op(fixture, KV_OP_TTL, "before"), 0);
        assert_int_equal(fixture->reply.integer, 1);
        assert_int_equal(op(fixture, KV_OP_STAT, "after"), 0); /* the expiry time is shown in wall-clock time */
        assert_in_range(fixture->reply.attr.expires_ns - real_ns(&fixture->clock), 900000, 1100000);
        fixture->mono_ms += 1;
        assert_int_equal(op(fixture, KV_OP_GET, "before"), -ENOENT);
        assert_int_equal(op(fixture, KV_OP_GET, "after"), -ENOENT);
    }
}

static void timestamps_follow_a_wall_clock_step(void **state)
{
    struct fixture *fixture = *state;
    fixture->ahead_ms = 3600000;
    assert_int_equal(op(fixture, KV_OP_SET, "k"), 0);
    fixture->ahead_ms = 0;
    fixture->mono_ms += 1;
    assert_int_equal(op(fixture, KV_OP_SET, "k"), 0);
    assert_int_equal(op(fixture, KV_OP_STAT, "k"), 0);
    assert_int_equal(fixture->reply.attr.mtime_ns, real_ns(&fixture->clock));
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(reads_neither_see_nor_remove_expired_inodes),
        TEST(writes_can_reuse_an_expired_name),
        TEST(parent_directories_replace_expired_inodes),
        TEST(directory_with_only_expired_entries_is_empty),
        TEST(directory_of_expired_entries_is_removed_in_one_effect),
        TEST(one_live_key_makes_rmdir_fail_without_effects),
        TEST(a_huge_directory_of_expired_keys_is_not_searched),
        TEST(a_held_directory_with_expired_contents_lives_until_its_release),
        TEST(open_expired_file_behaves_like_an_unlinked_file),
        TEST(zero_ttl_removes_the_key_immediately),
        TEST(full_store_reclaims_memory_of_expired_keys),
        TEST(wall_clock_step_does_not_affect_ttls),
        TEST(timestamps_follow_a_wall_clock_step),
    };
    return cmocka_run_group_tests_name("expired", tests, NULL, NULL);
}
