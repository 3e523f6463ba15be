/* Nodes that have expired and are not removed yet: no reader sees or removes them, and they are in nobody's way. */
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>

#include <cmocka.h>

struct rig {
    struct clock clock; /* first: the clock is cast to its rig */
    int64_t mono_ms, ahead_ms;
    struct store store;
    struct store_sink sink;
    unsigned effects, expired; /* ... of these: names taken away because of their time */
    struct session session;
    struct kv_reply reply;
};

static int64_t real_ns(struct clock *clock)
{
    const struct rig *rig = (struct rig *)clock;
    return (1000000000 + rig->mono_ms + rig->ahead_ms) * 1000000;
}
static int64_t mono_ms(struct clock *clock) { return ((struct rig *)clock)->mono_ms; }

static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    struct rig *rig = container_of(sink, struct rig, sink);
    (void)from;
    rig->effects++;
    rig->expired += (effect->flags & EFFECT_EXPIRED) != 0;
}

static int begin(void **state)
{
    static struct rig rig;
    rig = (struct rig){.clock = {real_ns, mono_ms}, .mono_ms = 1000, .sink.on_effect = on_effect};
    struct store_options options = {.memory_bytes_max = UINT64_MAX, .root_mode = 0755, .clock = &rig.clock};
    assert_int_equal(store_init(&rig.store, &options), 0);
    store_add_sink(&rig.store, &rig.sink);
    store_session_begin(&rig.store, &rig.session);
    *state = &rig;
    return 0;
}

static int end(void **state)
{
    struct rig *rig = *state;
    tree_verify(rig->store.state.tree);
    store_session_end(&rig->store, &rig->session);
    store_close(&rig->store);
    return 0;
}

static int run(struct rig *rig, const struct kv_request *request)
{
    store_execute(&rig->store, &rig->session, request, &rig->reply);
    return rig->reply.error;
}

static struct kv_request on_key(enum kv_op op, const char *key)
{
    return (struct kv_request){.op = op, .inode = kv_ref_key(bytes_of(key)), .value = bytes_of("value"), .length = 100};
}

static int op(struct rig *rig, enum kv_op code, const char *key)
{
    struct kv_request request = on_key(code, key);
    return run(rig, &request);
}

static int expire(struct rig *rig, const char *key, int64_t ttl_ms)
{
    struct kv_request request = on_key(KV_OP_EXPIRE, key);
    request.ttl_ms = ttl_ms;
    return run(rig, &request);
}

static uint64_t id_of(struct rig *rig, const char *key)
{
    assert_int_equal(op(rig, KV_OP_STAT, key), 0);
    return rig->reply.attr.id;
}

/* A file `file`, a directory `dir` with a file in it, and a symlink `link` to the first have expired. */
static void expire_all_kinds(struct rig *rig)
{
    struct kv_request symlink = on_key(KV_OP_SYMLINK, "link");
    symlink.value = bytes_of("file");
    assert_int_equal(op(rig, KV_OP_SET, "file"), 0);
    assert_int_equal(op(rig, KV_OP_SET, "dir/below"), 0);
    assert_int_equal(op(rig, KV_OP_SET, "kept"), 0);
    assert_int_equal(expire(rig, "file", 10), 0);
    assert_int_equal(expire(rig, "dir", 10), 0);
    assert_int_equal(run(rig, &symlink), 0);
    rig->mono_ms += 10;
    rig->effects = rig->expired = 0;
}

static void readers_see_nothing_of_it_and_change_nothing(void **state)
{
    struct rig *rig = *state;
    assert_int_equal(op(rig, KV_OP_MKDIR, "dir"), 0);
    uint64_t dir = id_of(rig, "dir");
    expire_all_kinds(rig);
    uint64_t index = rig->store.state.index;
    static const char *const keys[] = {"file", "dir", "dir/below", "dir/new/one"};
    static const enum kv_op ops[] = {KV_OP_GET, KV_OP_STAT, KV_OP_TTL, KV_OP_LS, KV_OP_GETRANGE};
    for (size_t i = 0; i < sizeof keys / sizeof keys[0]; i++)
        for (size_t k = 0; k < sizeof ops / sizeof ops[0]; k++)
            assert_int_equal(op(rig, ops[k], keys[i]), -ENOENT);
    assert_int_equal(op(rig, KV_OP_GET, "link"), -ENOENT);
    assert_int_equal(op(rig, KV_OP_LS, ""), 0);
    assert_int_equal(rig->reply.count, 2); /* kept, link */
    assert_int_equal(op(rig, KV_OP_STAT, ""), 0);
    assert_int_equal(rig->reply.attr.nlink, 2); /* no subdirectory is there */
    struct kv_request inside = {.op = KV_OP_STAT, .inode = kv_ref_name(dir, bytes_of("below"))};
    assert_int_equal(run(rig, &inside), -ENOENT);
    assert_int_equal(rig->effects, 0);
    assert_int_equal(rig->store.state.index, index);
    assert_int_equal(rig->store.state.tree->inode_count, 6);

    assert_int_equal(store_expires_in_ms(&rig->store), 0);
    assert_int_equal(store_expire(&rig->store, 100), 2);
    assert_int_equal(rig->expired, 2);
    assert_true(store_expires_in_ms(&rig->store) == UINT64_MAX);
}

/* Each kind of node can be made where each kind has expired, and a name can be moved or linked there. */
static void writers_take_its_name(void **state)
{
    struct rig *rig = *state;
    static const enum kv_op ops[] = {KV_OP_SET,     KV_OP_CREATE, KV_OP_MKNOD, KV_OP_MKDIR,
                                     KV_OP_SYMLINK, KV_OP_LINK,   KV_OP_RENAME};
    static const char *const names[] = {"file", "dir"};
    for (size_t i = 0; i < sizeof ops / sizeof ops[0]; i++)
        for (size_t k = 0; k < 2; k++) {
            expire_all_kinds(rig);
            bool moves = ops[i] == KV_OP_LINK || ops[i] == KV_OP_RENAME;
            struct kv_request request = on_key(ops[i], moves ? "kept" : names[k]);
            request.target = kv_ref_key(bytes_of(names[k]));
            request.options = ops[i] == KV_OP_SET ? KV_OPT_NX : ops[i] == KV_OP_RENAME ? KV_OPT_NOREPLACE : 0;
            assert_int_equal(run(rig, &request), 0);
            assert_int_equal(rig->expired, 1); /* the other name is nobody's business */
            assert_int_equal(op(rig, KV_OP_STAT, names[k]), 0);
            assert_int_not_equal(op(rig, KV_OP_GET, "dir/below"), 0);
            assert_int_equal(op(rig, ops[i] == KV_OP_MKDIR ? KV_OP_RMDIR : KV_OP_UNLINK, names[k]), 0);
            assert_int_equal(op(rig, KV_OP_UNLINK, "link"), 0);
            while (store_expire(&rig->store, 100) + store_reap(&rig->store, 100))
                continue;
        }
}

static void directories_are_made_where_something_else_has_expired(void **state)
{
    struct rig *rig = *state;
    expire_all_kinds(rig);
    assert_int_equal(op(rig, KV_OP_SET, "file/now/a/directory"), 0);
    assert_int_equal(op(rig, KV_OP_SET, "dir/other"), 0);
    assert_int_equal(op(rig, KV_OP_GET, "dir/below"), -ENOENT);
    assert_int_equal(op(rig, KV_OP_GET, "dir/other"), 0);
    assert_int_equal(rig->expired, 2);
}

static void a_directory_in_which_all_has_expired_is_empty(void **state)
{
    struct rig *rig = *state;
    for (int replaces = 0; replaces < 2; replaces++) {
        assert_int_equal(op(rig, KV_OP_SET, "d/a"), 0);
        assert_int_equal(op(rig, KV_OP_SET, "d/b/c"), 0);
        assert_int_equal(expire(rig, "d/a", 10), 0);
        assert_int_equal(op(rig, KV_OP_RMDIR, "d"), -ENOTEMPTY);
        assert_int_equal(expire(rig, "d/b", 10), 0);
        rig->mono_ms += 10;
        assert_int_equal(op(rig, KV_OP_MKDIR, "other"), 0);
        struct kv_request rename = on_key(KV_OP_RENAME, "other");
        rename.target = kv_ref_key(bytes_of("d"));
        assert_int_equal(replaces ? run(rig, &rename) : op(rig, KV_OP_RMDIR, "d"), 0);
        assert_int_equal(op(rig, KV_OP_RMDIR, replaces ? "d" : "other"), 0);
    }
}

static void set_to_expire(struct rig *rig, const char *key)
{
    assert_int_equal(op(rig, KV_OP_SET, key), 0);
    assert_int_equal(expire(rig, key, 10), 0);
}

/* Removes the rest of what has gone, and expects so many nodes to remain. */
static void expect_left(struct rig *rig, size_t nodes)
{
    while (store_expire(&rig->store, 100) + store_reap(&rig->store, 100))
        continue;
    assert_int_equal(rig->store.state.tree->inode_count, nodes);
    assert_int_equal(rig->store.holder_counts.count, 0);
}

static void a_directory_goes_at_once_however_much_has_expired_in_it(void **state)
{
    struct rig *rig = *state;
    char key[32];
    for (int replaces = 0; replaces < 2; replaces++) {
        for (int i = 0; i < 1000; i++) {
            snprintf(key, sizeof key, "d/%d", i);
            set_to_expire(rig, key);
        }
        assert_int_equal(op(rig, KV_OP_MKDIR, "other"), 0);
        rig->mono_ms += 10;
        rig->effects = rig->expired = 0;
        struct kv_request rename = on_key(KV_OP_RENAME, "other");
        rename.target = kv_ref_key(bytes_of("d"));
        assert_int_equal(replaces ? run(rig, &rename) : op(rig, KV_OP_RMDIR, "d"), 0);
        assert_int_equal(rig->effects, 1 + replaces);
        assert_int_equal(rig->expired, 1);
        assert_int_equal(op(rig, KV_OP_GET, "d/1"), -ENOENT);
        assert_int_equal(op(rig, KV_OP_RMDIR, replaces ? "d" : "other"), 0);
        expect_left(rig, 1);
        assert_int_equal(rig->store.expired, 1000 * (replaces + 1));
    }
}

static void one_key_that_lives_keeps_its_directory_and_all_in_it(void **state)
{
    struct rig *rig = *state;
    set_to_expire(rig, "d/a");
    set_to_expire(rig, "d/b");
    assert_int_equal(op(rig, KV_OP_SET, "d/lives"), 0);
    rig->mono_ms += 10;
    rig->effects = 0;
    assert_int_equal(op(rig, KV_OP_RMDIR, "d"), -ENOTEMPTY);
    assert_int_equal(rig->effects, 0);
}

/* To look at each of very many keys would keep all others waiting: the timer of expiry removes some first. */
static void a_huge_directory_of_expired_keys_is_not_searched(void **state)
{
    enum { KEYS = 600000 };
    struct rig *rig = *state;
    char key[32];
    for (int i = 0; i < KEYS; i++) {
        snprintf(key, sizeof key, "d/%d", i);
        set_to_expire(rig, key);
    }
    rig->mono_ms += 10;
    assert_int_equal(op(rig, KV_OP_RMDIR, "d"), -ENOTEMPTY);
    assert_int_equal(store_expire(&rig->store, KEYS / 2), KEYS / 2);
    assert_int_equal(op(rig, KV_OP_RMDIR, "d"), 0);
}

/* The session stands in the directory that it removes or replaces; one of the files has another name elsewhere. */
static void a_held_directory_with_expired_contents_lives_until_its_release(void **state)
{
    struct rig *rig = *state;
    for (int replaces = 0; replaces < 2; replaces++) {
        assert_int_equal(op(rig, KV_OP_SET, "d/a"), 0);
        struct kv_request link = on_key(KV_OP_LINK, "d/a"), release = {.op = KV_OP_RELEASE, .inode_count = 1};
        link.target = kv_ref_key(bytes_of("second"));
        assert_int_equal(run(rig, &link), 0);
        assert_int_equal(expire(rig, "d/a", 10), 0);
        set_to_expire(rig, "d/b/c");
        assert_int_equal(expire(rig, "d/b", 10), 0);
        assert_int_equal(op(rig, KV_OP_MKDIR, "other"), 0);
        struct kv_ref dir = kv_ref_id(id_of(rig, "d"));
        rig->mono_ms += 10;

        struct kv_request remove = on_key(replaces ? KV_OP_RENAME : KV_OP_RMDIR, replaces ? "other" : "d");
        remove.target = kv_ref_key(bytes_of("d"));
        remove.options = KV_OPT_HOLD;
        assert_int_equal(run(rig, &remove), 0);
        assert_int_equal(rig->reply.integer, dir.id);
        struct kv_request stat = {.op = KV_OP_STAT, .inode = dir}, list = {.op = KV_OP_READDIR, .inode = dir};
        for (int reaped = 0; reaped < 2; reaped++) {
            assert_int_equal(run(rig, &stat), 0);
            assert_int_equal(rig->reply.attr.nlink, 0);
            assert_int_equal(run(rig, &list), 0);
            assert_int_equal(rig->reply.count, 0);
            while (store_expire(&rig->store, 1) + store_reap(&rig->store, 1))
                continue;
        }
        assert_int_equal(op(rig, KV_OP_GET, "second"), -ENOENT);
        release.inodes = &dir;
        assert_int_equal(run(rig, &release), 0);
        assert_int_equal(run(rig, &stat), -ESTALE);
        assert_int_equal(op(rig, KV_OP_RMDIR, replaces ? "d" : "other"), 0);
        expect_left(rig, 1);
    }
}

static void who_has_it_open_goes_on_as_with_a_removed_file(void **state)
{
    struct rig *rig = *state;
    assert_int_equal(op(rig, KV_OP_SET, "file"), 0);
    struct kv_request link = on_key(KV_OP_LINK, "file");
    link.target = kv_ref_key(bytes_of("second"));
    assert_int_equal(run(rig, &link), 0);
    struct kv_request request = {.inode = kv_ref_id(id_of(rig, "file")), .length = 100, .value = bytes_of("new")};
    assert_int_equal(expire(rig, "file", 10), 0);
    rig->mono_ms += 10;
    assert_int_equal(op(rig, KV_OP_GET, "second"), -ENOENT);
    request.op = KV_OP_READ;
    assert_int_equal(run(rig, &request), 0);
    assert_int_equal(rig->reply.bytes, 5);
    request.op = KV_OP_WRITE;
    assert_int_equal(run(rig, &request), 0);
    request.op = KV_OP_STAT;
    assert_int_equal(run(rig, &request), 0);
    assert_int_equal(rig->reply.attr.nlink, 0);
    assert_int_equal(rig->reply.attr.expires_ns, 0);
    request.op = KV_OP_LINK; /* nothing brings it back */
    request.target = kv_ref_key(bytes_of("third"));
    assert_int_equal(run(rig, &request), -ENOENT);
    request.op = KV_OP_SETXATTR;
    request.name = bytes_of("user.kv.ttl");
    request.value = bytes_of("100");
    assert_int_equal(run(rig, &request), -ENOENT);
    assert_int_equal(store_expire(&rig->store, 10), 1);
    assert_int_equal(rig->expired, 2);
}

static void a_time_to_live_that_is_over_takes_the_key_at_once(void **state)
{
    struct rig *rig = *state;
    assert_int_equal(op(rig, KV_OP_SET, "k"), 0);
    assert_int_equal(expire(rig, "k", 0), 0);
    assert_int_equal(rig->expired, 1);
    assert_int_equal(rig->store.state.tree->inode_count, 1);
}

static void a_full_store_takes_the_room_of_what_has_expired(void **state)
{
    struct rig *rig = *state;
    static char big[1000000];
    memset(big, 'x', sizeof big - 1);
    struct kv_request set = on_key(KV_OP_SET, "big");
    set.value = bytes_of(big);
    assert_int_equal(run(rig, &set), 0);
    rig->store.options.memory_bytes_max = rig->store.state.tree->mem.used + 100000;
    set.inode = kv_ref_key(bytes_of("other"));
    assert_int_equal(run(rig, &set), -ENOSPC);
    assert_int_equal(expire(rig, "big", 10), 0);
    rig->mono_ms += 10;
    assert_int_equal(run(rig, &set), 0);
}

/* --- clocks that are set --- */

static void a_step_of_the_wall_clock_neither_ends_nor_keeps_a_key(void **state)
{
    struct rig *rig = *state;
    static const int64_t steps_ms[] = {3600000, -3600000, 86400000, -86400000 * 3650ll};
    for (size_t i = 0; i < sizeof steps_ms / sizeof steps_ms[0]; i++) {
        assert_int_equal(op(rig, KV_OP_SET, "before"), 0);
        assert_int_equal(expire(rig, "before", 1000), 0);
        rig->ahead_ms += steps_ms[i];
        assert_int_equal(op(rig, KV_OP_SET, "after"), 0);
        assert_int_equal(expire(rig, "after", 1000), 0);
        rig->mono_ms += 999;
        assert_int_equal(op(rig, KV_OP_TTL, "before"), 0);
        assert_int_equal(rig->reply.integer, 1);
        assert_int_equal(op(rig, KV_OP_STAT, "after"), 0); /* a date is for people: of the clock that they see */
        assert_in_range(rig->reply.attr.expires_ns - real_ns(&rig->clock), 900000, 1100000);
        rig->mono_ms += 1;
        assert_int_equal(op(rig, KV_OP_GET, "before"), -ENOENT);
        assert_int_equal(op(rig, KV_OP_GET, "after"), -ENOENT);
    }
}

static void changes_bear_the_time_of_the_wall_clock_after_a_step(void **state)
{
    struct rig *rig = *state;
    rig->ahead_ms = 3600000;
    assert_int_equal(op(rig, KV_OP_SET, "k"), 0);
    rig->ahead_ms = 0;
    rig->mono_ms += 1;
    assert_int_equal(op(rig, KV_OP_SET, "k"), 0);
    assert_int_equal(op(rig, KV_OP_STAT, "k"), 0);
    assert_int_equal(rig->reply.attr.mtime_ns, real_ns(&rig->clock));
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, begin, end)
    const struct CMUnitTest tests[] = {
        TEST(readers_see_nothing_of_it_and_change_nothing),
        TEST(writers_take_its_name),
        TEST(directories_are_made_where_something_else_has_expired),
        TEST(a_directory_in_which_all_has_expired_is_empty),
        TEST(a_directory_goes_at_once_however_much_has_expired_in_it),
        TEST(one_key_that_lives_keeps_its_directory_and_all_in_it),
        TEST(a_huge_directory_of_expired_keys_is_not_searched),
        TEST(a_held_directory_with_expired_contents_lives_until_its_release),
        TEST(who_has_it_open_goes_on_as_with_a_removed_file),
        TEST(a_time_to_live_that_is_over_takes_the_key_at_once),
        TEST(a_full_store_takes_the_room_of_what_has_expired),
        TEST(a_step_of_the_wall_clock_neither_ends_nor_keeps_a_key),
        TEST(changes_bear_the_time_of_the_wall_clock_after_a_step),
    };
    return cmocka_run_group_tests_name("expired", tests, NULL, NULL);
}
