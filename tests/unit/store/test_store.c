/* Tests the store's operations through store_execute, with a mock clock. */
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/rpc/range_hash.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/session_auth.h"
#include "tests/support/tree_verify.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

struct fixture {
    struct clock clock; /* must be first: callbacks cast the clock to its fixture */
    int64_t now_ns;
    struct store store;
    struct session session;
    struct kv_reply reply;
};

static int64_t fixture_real_ns(struct clock *clock) { return ((struct fixture *)clock)->now_ns; }
static int64_t fixture_mono_ms(struct clock *clock) { return ((struct fixture *)clock)->now_ns / 1000000; }

static void fixture_open(struct fixture *fixture, bool needs_login, uint64_t memory_bytes_max)
{
    *fixture = (struct fixture){.clock = {fixture_real_ns, fixture_mono_ms}, .now_ns = 1000000000000};
    struct store_options options = {.memory_bytes_max = memory_bytes_max,
                                    .needs_login = needs_login,
                                    .hash_seed = 7,
                                    .root_uid = 10,
                                    .root_gid = 20,
                                    .root_mode = 0755,
                                    .clock = &fixture->clock,
                                    .mode = "test"};
    assert_int_equal(store_init(&fixture->store, &options), 0);
    store_session_begin(&fixture->store, &fixture->session);
}

static int setup(void **state)
{
    static struct fixture fixture;
    fixture_open(&fixture, false, UINT64_MAX);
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
    return (struct kv_request){.op = op, .inode = kv_ref_key(bytes_of(key))};
}

static int set(struct fixture *fixture, const char *key, const char *value, enum kv_option options)
{
    struct kv_request request = on_key(KV_OP_SET, key);
    request.value = bytes_of(value);
    request.options = options;
    return run(fixture, &request);
}

static void expect_contents(struct fixture *fixture, const char *key, const char *value)
{
    struct kv_request request = on_key(KV_OP_GET, key);
    assert_int_equal(run(fixture, &request), 0);
    assert_int_equal(fixture->reply.bytes, strlen(value));
    if (value[0])
        assert_memory_equal(fixture->reply.pieces[0].data, value, strlen(value));
}

static int op(struct fixture *fixture, enum kv_op code, const char *key)
{
    struct kv_request request = on_key(code, key);
    return run(fixture, &request);
}

static void set_creates_parent_directories_that_inherit_the_owner(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(set(fixture, "a/b/c", "v", 0), 0);
    expect_contents(fixture, "a/b/c", "v");
    assert_int_equal(op(fixture, KV_OP_STAT, "a/b"), 0);
    assert_true(S_ISDIR(fixture->reply.attr.mode));
    assert_int_equal(fixture->reply.attr.uid, 10);
    assert_int_equal(fixture->reply.attr.gid, 20);
    assert_int_equal(set(fixture, "a/b", "v", 0), -EISDIR);
    assert_int_equal(set(fixture, "a/b/c/d", "v", 0), -ENOTDIR);
}

static void invalid_keys_are_rejected_with_a_reason(void **state)
{
    struct fixture *fixture = *state;
    char long_name[257], long_key[KEY_BYTES_MAX + 2];
    memset(long_name, 'n', 256);
    long_name[256] = '\0';
    memset(long_key, 'k', KEY_BYTES_MAX + 1);
    for (int i = 100; i < KEY_BYTES_MAX; i += 100)
        long_key[i] = '/';
    long_key[KEY_BYTES_MAX + 1] = '\0';
    static const char *const invalid[] = {"a//b", "/a", "a/", "../x", "a/./b"};
    for (size_t i = 0; i < sizeof invalid / sizeof invalid[0]; i++) {
        assert_int_equal(set(fixture, invalid[i], "v", 0), -EINVAL);
        assert_non_null(strstr(fixture->reply.text, invalid[i]));
    }
    struct kv_request request = on_key(KV_OP_SET, "");
    request.inode.name = bytes_make("a\0b", 3);
    assert_int_equal(run(fixture, &request), -EINVAL);
    assert_int_equal(set(fixture, "", "v", 0), -EISDIR);
    assert_int_equal(set(fixture, long_name, "v", 0), -ENAMETOOLONG);
    assert_int_equal(set(fixture, long_key, "v", 0), -ENAMETOOLONG);
    assert_int_equal(fixture->store.state.tree->inode_count, 1);
}

static void set_honors_nx_xx_and_if_version(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(set(fixture, "k", "1", KV_OPT_XX), -ENOENT);
    assert_int_equal(set(fixture, "k", "1", KV_OPT_NX), 0);
    assert_int_equal(set(fixture, "k", "2", KV_OPT_NX), -EEXIST);
    uint64_t version = fixture->store.state.index;
    struct kv_request request = on_key(KV_OP_SET, "k");
    request.value = bytes_of("3");
    request.options = KV_OPT_IF_VERSION;
    request.if_version = version + 1;
    assert_int_equal(run(fixture, &request), KV_VERSION);
    expect_contents(fixture, "k", "1");
    request.if_version = version;
    assert_int_equal(run(fixture, &request), 0);
    assert_true(fixture->reply.uint > version);
    expect_contents(fixture, "k", "3");
    request = on_key(KV_OP_SET, "new");
    request.options = KV_OPT_IF_VERSION; /* version 0 requires the key to be absent */
    assert_int_equal(run(fixture, &request), 0);
}

static void if_owner_rejects_a_different_owner(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request request = on_key(KV_OP_SET, "dir/k");
    request.options = KV_OPT_UID;
    request.uid = 7;
    assert_int_equal(run(fixture, &request), 0);
    request = on_key(KV_OP_SETATTR, "dir/k");
    request.options = KV_OPT_MODE | KV_OPT_IF_OWNER;
    request.mode = 0600;
    request.if_owner = 8;
    assert_int_equal(run(fixture, &request), -EPERM);
    request.if_owner = 7;
    assert_int_equal(run(fixture, &request), 0);
    request = on_key(KV_OP_SETXATTR, "dir/k");
    request.options = KV_OPT_IF_OWNER;
    request.if_owner = 8;
    request.name = bytes_of("user.x");
    assert_int_equal(run(fixture, &request), -EPERM);
}

static void setgid_requires_group_membership(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request request = on_key(KV_OP_SET, "k");
    request.options = KV_OPT_GID;
    request.gid = 258;
    assert_int_equal(run(fixture, &request), 0);
    request = on_key(KV_OP_SETATTR, "k");
    request.options = KV_OPT_MODE | KV_OPT_GROUPS;
    request.mode = 02755;
    request.groups = bytes_make("\x01\x00\x00\x00\x02\x01\x00\x00", 8);
    assert_int_equal(run(fixture, &request), 0);
    assert_int_equal(fixture->reply.attr.mode, S_IFREG | 02755);
    request.groups.len = 4;
    assert_int_equal(run(fixture, &request), 0);
    assert_int_equal(fixture->reply.attr.mode, S_IFREG | 0755);
}

static void key_expires_exactly_at_its_deadline(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request request = on_key(KV_OP_SET, "k");
    request.options = KV_OPT_TTL;
    request.ttl_ms = 1000;
    assert_int_equal(run(fixture, &request), 0);
    fixture->now_ns += 400 * 1000000;
    assert_int_equal(op(fixture, KV_OP_TTL, "k"), 0);
    assert_int_equal(fixture->reply.integer, 600);
    fixture->now_ns += 599 * 1000000;
    assert_int_equal(op(fixture, KV_OP_GET, "k"), 0);
    fixture->now_ns += 1000000;
    assert_int_equal(op(fixture, KV_OP_GET, "k"), -ENOENT);
    assert_int_equal(store_expire(&fixture->store, 10), 1);
    assert_int_equal(fixture->store.state.tree->inode_count, 1);
    assert_int_equal(fixture->store.stats.expired, 1);
}

static void set_without_ttl_clears_the_old_ttl(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request request = on_key(KV_OP_SET, "k");
    request.options = KV_OPT_TTL;
    request.ttl_ms = 1000;
    assert_int_equal(run(fixture, &request), 0);
    assert_int_equal(set(fixture, "k", "v", 0), 0);
    fixture->now_ns += 2000000000;
    expect_contents(fixture, "k", "v");
}

static void expiry_slice_respects_its_limit(void **state)
{
    struct fixture *fixture = *state;
    for (int i = 0; i < 50; i++) {
        char key[16];
        snprintf(key, sizeof key, "k%d", i);
        struct kv_request request = on_key(KV_OP_SET, key);
        request.options = KV_OPT_TTL;
        request.ttl_ms = 10 + i % 3;
        assert_int_equal(run(fixture, &request), 0);
    }
    fixture->now_ns += 1000000000;
    assert_int_equal(store_expire(&fixture->store, 20), 20);
    assert_int_equal(store_expire(&fixture->store, 100), 30);
    assert_int_equal(fixture->store.state.tree->inode_count, 1);
}

static void incr_adds_and_rejects_non_integers(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request request = on_key(KV_OP_INCR, "n");
    request.delta = 5;
    assert_int_equal(run(fixture, &request), 0);
    assert_int_equal(fixture->reply.integer, 5);
    request.delta = -7;
    assert_int_equal(run(fixture, &request), 0);
    assert_int_equal(fixture->reply.integer, -2);
    expect_contents(fixture, "n", "-2");
    assert_int_equal(set(fixture, "n", "9223372036854775807\n", 0), 0);
    request.delta = 1;
    assert_int_equal(run(fixture, &request), -ERANGE);
    request.delta = -1;
    assert_int_equal(run(fixture, &request), 0);
    expect_contents(fixture, "n", "9223372036854775806");
    static const char *const as_typed[] = {"5\n", "5\r\n", "5 \t\n\n", "       5\n",
                                           ("\xef\xbb\xbf"
                                            "5\r\n")};
    for (size_t i = 0; i < sizeof as_typed / sizeof as_typed[0]; i++) {
        assert_int_equal(set(fixture, "n", as_typed[i], 0), 0);
        assert_int_equal(run(fixture, &request), 0);
        expect_contents(fixture, "n", "4");
    }
    static const char *const no_numbers[] = {
        "x",
        "1x",
        "-",
        "- 1",
        "1 2",
        "\n",
        "9223372036854775808",
        "1                                                                                "};
    for (size_t i = 0; i < sizeof no_numbers / sizeof no_numbers[0]; i++) {
        assert_int_equal(set(fixture, "n", no_numbers[i], 0), 0);
        assert_int_equal(run(fixture, &request), -EINVAL);
        expect_contents(fixture, "n", no_numbers[i]);
    }
}

static void getrange_indexes_like_redis(void **state)
{
    struct fixture *fixture = *state;
    static const struct {
        int64_t first, last;
        const char *expected;
    } cases[] = {{0, 3, "This"},      {-3, -1, "ing"}, {0, -1, "This is a string"},
                 {10, 100, "string"}, {5, 3, ""},      {100, 200, ""},
                 {-100, 1, "Th"},     {0, -100, ""}};
    assert_int_equal(set(fixture, "k", "This is a string", 0), 0);
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct kv_request request = on_key(KV_OP_GETRANGE, "k");
        request.first = cases[i].first;
        request.last = cases[i].last;
        assert_int_equal(run(fixture, &request), 0);
        assert_int_equal(fixture->reply.bytes, strlen(cases[i].expected));
    }
}

static int mset(struct fixture *fixture, const char *key_a, const char *key_b)
{
    struct kv_ref inodes[] = {kv_ref_key(bytes_of(key_a)), kv_ref_key(bytes_of(key_b))};
    struct bytes values[] = {bytes_of("1"), bytes_of("2")};
    struct kv_request request = {.op = KV_OP_MSET, .inodes = inodes, .values = values, .inode_count = 2};
    return run(fixture, &request);
}

static void mset_is_atomic(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(mset(fixture, "a", "b"), 0);
    assert_int_equal(mset(fixture, "{t}a", "{t}b"), 0);
    expect_contents(fixture, "{t}b", "2");
    assert_int_equal(set(fixture, "d/dir/x", "v", 0), 0);
    assert_int_equal(mset(fixture, "d/one", "d/dir"), -EISDIR);
    assert_int_equal(op(fixture, KV_OP_GET, "d/one"), -ENOENT);
}

static void full_store_rejects_growth_but_allows_deletes(void **state)
{
    struct fixture *fixture = *state;
    static char big[100000];
    memset(big, 'x', sizeof big - 1);
    assert_int_equal(set(fixture, "a", big, 0), 0);
    fixture->store.options.memory_bytes_max = fixture->store.state.tree->mem.used + 50000;
    assert_int_equal(set(fixture, "b", big, 0), -ENOSPC);
    assert_non_null(strstr(fixture->reply.text, "maxmemory"));
    fixture->store.options.memory_bytes_max = 1;
    struct kv_request request = on_key(KV_OP_APPEND, "a");
    request.value = bytes_of("y");
    assert_int_equal(run(fixture, &request), -ENOSPC);
    assert_int_equal(op(fixture, KV_OP_GET, "a"), 0);
    assert_int_equal(op(fixture, KV_OP_UNLINK, "a"), 0);
    assert_int_equal(op(fixture, KV_OP_GET, "a"), -ENOENT);
}

static void full_store_with_lru_evicts_idle_keys(void **state)
{
    struct fixture *fixture = *state;
    char key[16];
    static char value[1000];
    memset(value, 'x', sizeof value - 1);
    assert_int_equal(set(fixture, "used", value, 0), 0);
    evict_init(&fixture->store.evict, EVICT_LRU);
    fixture->store.options.memory_bytes_max = fixture->store.state.tree->mem.used + 300000;
    for (int i = 0; i < 2000; i++) {
        snprintf(key, sizeof key, "k%d", i);
        assert_int_equal(set(fixture, key, value, 0), 0);
        assert_int_equal(op(fixture, KV_OP_GET, "used"), 0);
        assert_true(fixture->store.state.tree->mem.used <= fixture->store.options.memory_bytes_max);
    }
    assert_true(fixture->store.stats.evicted > 1000);
    assert_int_equal(op(fixture, KV_OP_GET, "k0"), -ENOENT);
    assert_int_equal(op(fixture, KV_OP_GET, "k1999"), 0);
    fixture->store.options.memory_bytes_max = 1; /* no amount of eviction is enough */
    assert_int_equal(set(fixture, "one/more", value, 0), -ENOSPC);
}

static void held_inode_survives_unlink_until_released(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(set(fixture, "k", "value", 0), 0);
    assert_int_equal(op(fixture, KV_OP_STAT, "k"), 0);
    uint64_t id = fixture->reply.attr.id;
    struct kv_request unlink = on_key(KV_OP_UNLINK, "k");
    unlink.options = KV_OPT_HOLD;
    assert_int_equal(run(fixture, &unlink), 0);
    assert_int_equal(fixture->reply.uint, id);
    struct kv_request read = {.op = KV_OP_READ, .inode = kv_ref_id(id), .length = 100};
    assert_int_equal(run(fixture, &read), 0);
    assert_int_equal(fixture->reply.bytes, 5);
    struct kv_ref ids[] = {kv_ref_id(id)};
    struct kv_request release = {.op = KV_OP_RELEASE, .inodes = ids, .inode_count = 1};
    assert_int_equal(run(fixture, &release), 0);
    assert_int_equal(run(fixture, &read), -ESTALE);
    assert_int_equal(run(fixture, &release), 0); /* release is idempotent */
}

static void ending_a_session_releases_its_holds(void **state)
{
    struct fixture *fixture = *state;
    struct session other;
    store_session_begin(&fixture->store, &other);
    assert_int_equal(set(fixture, "k", "value", 0), 0);
    struct kv_request unlink = on_key(KV_OP_UNLINK, "k");
    unlink.options = KV_OPT_HOLD;
    store_execute(&fixture->store, &other, &unlink, &fixture->reply);
    assert_int_equal(fixture->store.state.tree->inode_count, 2);
    store_session_end(&fixture->store, &other);
    assert_int_equal(fixture->store.state.tree->inode_count, 1);
}

static void timestamps_increase_even_if_the_clock_goes_back(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(set(fixture, "k", "1", 0), 0);
    assert_int_equal(op(fixture, KV_OP_STAT, "k"), 0);
    int64_t before = fixture->reply.attr.mtime_ns;
    fixture->now_ns -= 5000000000;
    assert_int_equal(set(fixture, "k", "2", 0), 0);
    assert_int_equal(op(fixture, KV_OP_STAT, "k"), 0);
    assert_true(fixture->reply.attr.mtime_ns > before);
}

static void short_listing_returns_only_ids_and_types(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(set(fixture, "dir/file", "value", 0), 0);
    struct kv_request list = on_key(KV_OP_READDIR, "dir");
    assert_int_equal(run(fixture, &list), 0);
    struct kv_entry whole = fixture->reply.entries[0];
    assert_int_equal(whole.attr.size, 5);
    list.options = KV_OPT_SHORT;
    assert_int_equal(run(fixture, &list), 0);
    assert_int_equal(fixture->reply.count, 1);
    const struct kv_entry *brief = &fixture->reply.entries[0];
    assert_true(bytes_equal(brief->name, bytes_of("file")));
    assert_int_equal(brief->cookie, whole.cookie);
    struct kv_attr expected = {.id = whole.attr.id, .mode = S_IFREG};
    assert_memory_equal(&brief->attr, &expected, sizeof expected);
    list.options = KV_OPT_SHORT | KV_OPT_LONG;
    assert_int_equal(run(fixture, &list), -EINVAL);
}

static void keys_follow_symlinks_and_names_do_not(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(set(fixture, "real", "v", 0), 0);
    struct kv_request symlink = on_key(KV_OP_SYMLINK, "link");
    symlink.value = bytes_of("real");
    assert_int_equal(run(fixture, &symlink), 0);
    expect_contents(fixture, "link", "v");
    assert_int_equal(op(fixture, KV_OP_STAT, "link"), 0);
    assert_true(S_ISLNK(fixture->reply.attr.mode));
    struct kv_ref keys[] = {kv_ref_key(bytes_of("link"))};
    struct kv_request del = {.op = KV_OP_DEL, .inodes = keys, .inode_count = 1};
    assert_int_equal(run(fixture, &del), 0);
    assert_int_equal(fixture->reply.uint, 1);
    expect_contents(fixture, "real", "v");
}

static void virtual_xattrs_expose_store_metadata(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(set(fixture, "k", "v", 0), 0);
    struct kv_request request = on_key(KV_OP_SETXATTR, "k");
    request.name = bytes_of("user.kv.ttl");
    request.value = bytes_of("60");
    assert_int_equal(run(fixture, &request), 0);
    request.op = KV_OP_GETXATTR;
    assert_int_equal(run(fixture, &request), 0);
    assert_memory_equal(fixture->reply.pieces[0].data, "60", 2);
    request.op = KV_OP_REMOVEXATTR;
    assert_int_equal(run(fixture, &request), 0);
    request.op = KV_OP_GETXATTR;
    assert_int_equal(run(fixture, &request), -ENODATA);
    request.op = KV_OP_SETXATTR;
    request.name = bytes_of("user.kv.version");
    assert_int_equal(run(fixture, &request), -EPERM);
}

static void requests_fail_until_the_session_authenticates(void **state)
{
    struct fixture *fixture = *state;
    store_session_end(&fixture->store, &fixture->session);
    store_close(&fixture->store);
    fixture_open(fixture, true, UINT64_MAX);
    assert_int_equal(set(fixture, "k", "v", 0), KV_NOAUTH);
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_PASSWORD};
    assert_int_equal(run(fixture, &hello), KV_NOAUTH);
    assert_int_equal(set(fixture, "k", "v", 0), KV_NOAUTH);
    store_session_login(&fixture->store, &fixture->session, NULL);
    assert_int_equal(run(fixture, &hello), 0);
    assert_int_equal(set(fixture, "k", "v", 0), 0);
}

static void every_operation_rejects_a_stale_id_without_side_effects(void **state)
{
    struct fixture *fixture = *state;
    static const enum kv_op without_inode[] = {
        KV_OP_HELLO,   KV_OP_BYE,           KV_OP_CLIENTS,   KV_OP_PING,  KV_OP_CANCEL,  KV_OP_INFO,
        KV_OP_STATFS,  KV_OP_SLOT_MAP,      KV_OP_SLOT_LIST, KV_OP_TIES,  KV_OP_WHOAMI,  KV_OP_MOUNTED,
        KV_OP_SLOWLOG, KV_OP_SLOWLOG_RESET, KV_OP_PREFIXES,  KV_OP_READY, KV_OP_SUPPORTS};
    for (int code = 0; code < KV_OP_COUNT; code++) {
        bool skip = false;
        for (size_t i = 0; i < sizeof without_inode / sizeof without_inode[0]; i++)
            skip |= without_inode[i] == (enum kv_op)code;
        const char *args = kv_op_info((enum kv_op)code)->args;
        if (skip || strchr(args, 'N') || strchr(args, 'P'))
            continue;
        struct kv_request request = {.op = (enum kv_op)code, .inode = kv_ref_id(1ull << 40)};
        request.target = kv_ref_key(bytes_of("t"));
        request.name = bytes_of("user.x");
        request.value = bytes_of("v");
        assert_true(run(fixture, &request) < 0);
        assert_true(fixture->reply.text[0] != '\0');
        assert_int_equal(fixture->store.state.tree->inode_count, 1);
    }
}

/* --- file ranges --- */

static int write_at(struct fixture *fixture, const char *key, uint64_t offset, struct bytes value)
{
    struct kv_request request = on_key(KV_OP_WRITE, key);
    request.offset = offset;
    request.value = value;
    return run(fixture, &request);
}

/* Writes to the key f, on condition that the blocks from `first` on have the contents `blocks`. */
static int write_if_hash(struct fixture *fixture, uint64_t offset, const char *value, const char *blocks, size_t count)
{
    struct kv_request request = on_key(KV_OP_WRITE, "f");
    request.options = KV_OPT_HASH;
    request.offset = offset;
    request.value = bytes_of(value);
    for (size_t i = 0; i < count; i++)
        request.hash = range_hash_add(request.hash, range_hash_of_block(blocks + i * HASH_BLOCK_BYTES));
    return run(fixture, &request);
}

static void write_with_a_hash_needs_every_block_that_it_overlaps_unchanged(void **state)
{
    enum { END = CHUNK_BYTES + HASH_BLOCK_BYTES };
    static char file[END];
    const char *blocks = file + CHUNK_BYTES - HASH_BLOCK_BYTES;
    set(*state, "f", "", 0);
    write_at(*state, "f", CHUNK_BYTES + 9, bytes_of("end"));
    assert_int_equal(write_if_hash(*state, CHUNK_BYTES - 1, "ab", blocks, 2), KV_CONFLICT);

    memcpy(file + CHUNK_BYTES + 9, "end", 3);
    assert_int_equal(write_if_hash(*state, CHUNK_BYTES + 11, "ab", blocks + HASH_BLOCK_BYTES, 1), KV_CONFLICT);
    assert_int_equal(write_if_hash(*state, CHUNK_BYTES - 1, "ab", blocks, 2), 0);
    assert_int_equal(write_if_hash(*state, CHUNK_BYTES - 1, "ab", blocks, 2), KV_CONFLICT);
}

static int write_if_old(struct fixture *fixture, uint64_t offset, const char *value, const char *old)
{
    struct kv_request request = on_key(KV_OP_WRITE, "f");
    request.options = KV_OPT_OLD;
    request.offset = offset;
    request.value = bytes_of(value);
    request.old = bytes_of(old);
    return run(fixture, &request);
}

static void write_with_old_bytes_stores_only_its_changes_or_nothing(void **state)
{
    set(*state, "f", "..b..", 0);
    assert_int_equal(write_if_old(*state, 1, "a.a", "..."), 0);
    expect_contents(*state, "f", ".aba.");

    assert_int_equal(write_if_old(*state, 0, "xa", ".."), KV_CONFLICT);
    assert_int_equal(write_if_old(*state, 4, "xx", ".."), KV_CONFLICT);
    assert_int_equal(write_if_old(*state, UINT64_MAX, "xx", ".."), KV_CONFLICT);
    assert_int_equal(write_if_old(*state, 0, "xx", "."), -EINVAL);
    expect_contents(*state, "f", ".aba.");
}

static int allocate(struct fixture *fixture, const char *key, uint64_t offset, uint64_t length, enum kv_option options)
{
    struct kv_request request = on_key(KV_OP_FALLOCATE, key);
    request.offset = offset;
    request.length = length;
    request.options = options;
    return run(fixture, &request);
}

/* Returns the number of bytes copied, or the error. */
static int64_t copy(struct fixture *fixture, const char *from, uint64_t offset, const char *to, uint64_t to_offset,
                    uint64_t length)
{
    struct kv_request request = on_key(KV_OP_COPY, from);
    request.offset = offset;
    request.target = kv_ref_key(bytes_of(to));
    request.target_offset = to_offset;
    request.length = length;
    return run(fixture, &request) < 0 ? fixture->reply.error : (int64_t)fixture->reply.uint;
}

static int64_t seek(struct fixture *fixture, const char *key, uint64_t offset, enum kv_option options)
{
    struct kv_request request = on_key(KV_OP_SEEK, key);
    request.offset = offset;
    request.options = options;
    return run(fixture, &request) < 0 ? fixture->reply.error : (int64_t)fixture->reply.uint;
}

static uint64_t size_of(struct fixture *fixture, const char *key)
{
    assert_int_equal(op(fixture, KV_OP_STAT, key), 0);
    return fixture->reply.attr.size;
}

static void fallocate_extends_zeroes_or_punches_a_range(void **state)
{
    struct fixture *fixture = *state;
    set(fixture, "a", "hello", 0);
    assert_int_equal(allocate(fixture, "a", 0, 0, 0), -EINVAL);
    assert_int_equal(allocate(fixture, "a", 0, 1, KV_OPT_HOLE | KV_OPT_ZERO), -EINVAL);
    assert_int_equal(allocate(fixture, "a", 1, VALUE_BYTES_MAX, KV_OPT_KEEP_SIZE), -EFBIG);
    assert_int_equal(allocate(fixture, "a", UINT64_MAX, UINT64_MAX, KV_OPT_HOLE), -EFBIG);
    assert_int_equal(allocate(fixture, "", 0, 1, 0), -EISDIR);
    expect_contents(fixture, "a", "hello");
    assert_int_equal(allocate(fixture, "a", 3, 100, KV_OPT_KEEP_SIZE), 0);
    assert_int_equal(fixture->reply.uint, 5);
    assert_int_equal(allocate(fixture, "a", 3, 100, KV_OPT_HOLE), 0);
    assert_int_equal(fixture->reply.uint, 5);
    assert_int_equal(allocate(fixture, "a", 3, 100, KV_OPT_ZERO), 0);
    assert_int_equal(fixture->reply.uint, 103);
    assert_int_equal(allocate(fixture, "a", 3, 200000, 0), 0);
    assert_int_equal(fixture->reply.uint, 200003);
    assert_int_equal(seek(fixture, "a", 3, KV_OPT_HOLE), 4096);
    assert_int_equal(seek(fixture, "a", 4096, 0), -ENXIO);
    assert_int_equal(seek(fixture, "a", 200003, KV_OPT_HOLE), -ENXIO);
    assert_int_equal(seek(fixture, "", 0, 0), -EISDIR);
}

static void copy_updates_only_the_targets_timestamps(void **state)
{
    struct fixture *fixture = *state;
    set(fixture, "a", "hello", 0);
    set(fixture, "b", "12345678", 0);
    assert_int_equal(copy(fixture, "a", 1, "b", 2, 3), 3);
    expect_contents(fixture, "b", "12ell678");
    op(fixture, KV_OP_STAT, "b");
    assert_int_equal(fixture->reply.attr.version, 3);
    assert_int_equal(fixture->reply.attr.mtime_ns, fixture->store.state.last_time_ns);
    assert_int_equal(fixture->reply.attr.ctime_ns, fixture->store.state.last_time_ns);
    op(fixture, KV_OP_STAT, "a");
    assert_int_equal(fixture->reply.attr.version, 1);
    assert_int_equal(copy(fixture, "a", 0, "b", 8, 100), 5);
    expect_contents(fixture, "b", "12ell678hello");
    assert_int_equal(copy(fixture, "a", 0, "a", 5, 5), 5);
    expect_contents(fixture, "a", "hellohello");
    uint64_t index = fixture->store.state.index;
    assert_int_equal(copy(fixture, "a", 10, "b", 0, 5), 0);
    assert_int_equal(copy(fixture, "a", UINT64_MAX, "b", 0, 5), 0);
    assert_int_equal(copy(fixture, "a", 0, "b", 0, 0), 0);
    assert_int_equal(fixture->store.state.index, index);
}

static void copy_fails_like_copy_file_range(void **state)
{
    struct fixture *fixture = *state;
    set(fixture, "a", "hello", 0);
    op(fixture, KV_OP_MKDIR, "dir");
    assert_int_equal(copy(fixture, "a", 0, "a", 4, 5), -EINVAL);
    assert_int_equal(copy(fixture, "a", 2, "a", 0, 100), -EINVAL);
    assert_int_equal(copy(fixture, "a", 0, "dir", 0, 5), -EISDIR);
    assert_int_equal(copy(fixture, "dir", 0, "a", 0, 5), -EISDIR);
    assert_int_equal(copy(fixture, "a", 0, "none", 0, 5), -ENOENT);
    assert_int_equal(copy(fixture, "none", 0, "a", 0, 5), -ENOENT);
    assert_int_equal(copy(fixture, "a", 0, "a", VALUE_BYTES_MAX - 4, 5), -EFBIG);
    assert_int_equal(copy(fixture, "a", 0, "a", UINT64_MAX, 5), -EFBIG);
    expect_contents(fixture, "a", "hello");
}

static void partial_copy_stops_at_a_chunk_boundary(void **state)
{
    struct fixture *fixture = *state;
    set(fixture, "a", "", 0);
    set(fixture, "b", "", 0);
    struct kv_request grow = on_key(KV_OP_SETATTR, "a");
    grow.options = KV_OPT_SIZE;
    grow.size = 3ull * COPY_BYTES_MAX;
    assert_int_equal(run(fixture, &grow), 0);
    assert_int_equal(copy(fixture, "a", 5, "b", 5, UINT64_MAX), COPY_BYTES_MAX - 5);
    assert_int_equal(copy(fixture, "a", COPY_BYTES_MAX, "b", COPY_BYTES_MAX, UINT64_MAX), COPY_BYTES_MAX);
    assert_int_equal(copy(fixture, "a", 5, "b", 6, UINT64_MAX), COPY_UNALIGNED_MAX);
    assert_int_equal(copy(fixture, "a", 0, "a", 1, UINT64_MAX), -EINVAL);
    assert_int_equal(size_of(fixture, "b"), 2ull * COPY_BYTES_MAX);
}

/* Writing to shared chunks allocates memory, so such a write must pass admission. */
static void copy_on_write_is_checked_against_maxmemory(void **state)
{
    (void)state;
    enum { LEN = 64 * CHUNK_BYTES };
    static struct fixture fixture;
    char *bytes = calloc(1, LEN);
    assert_non_null(bytes);
    fixture_open(&fixture, false, 16u << 20);
    fixture.store.options.memory_bytes_max = fixture.store.state.tree->mem.used + LEN + 8 * CHUNK_BYTES;
    set(&fixture, "a", "", 0);
    set(&fixture, "b", "", 0);
    assert_int_equal(write_at(&fixture, "a", 0, bytes_make(bytes, LEN)), 0);
    assert_int_equal(copy(&fixture, "a", 0, "b", 0, LEN), LEN);
    assert_int_equal(write_at(&fixture, "b", 0, bytes_make(bytes, LEN)), -ENOSPC);
    assert_int_equal(write_at(&fixture, "b", 0, bytes_make(bytes, CHUNK_BYTES)), 0);
    assert_int_equal(write_at(&fixture, "b", 0, bytes_make(bytes, CHUNK_BYTES)), 0);
    struct kv_request set_all = on_key(KV_OP_SET, "b");
    set_all.value = bytes_make(bytes, LEN);
    assert_int_equal(run(&fixture, &set_all), -ENOSPC);
    assert_int_equal(copy(&fixture, "a", 0, "b", 1, LEN), -ENOSPC);
    /* needs only the missing bytes, and the file already stores this many */
    assert_int_equal(allocate(&fixture, "b", LEN, LEN, 0), 0);
    assert_int_equal(allocate(&fixture, "b", 0, 4 * LEN, 0), -ENOSPC);

    fixture.store.options.memory_bytes_max = fixture.store.state.tree->mem.used;
    assert_int_equal(allocate(&fixture, "b", 2 * CHUNK_BYTES + 1, 5, KV_OPT_HOLE), -ENOSPC);
    struct kv_request shrink = on_key(KV_OP_SETATTR, "b");
    shrink.options = KV_OPT_SIZE;
    shrink.size = 2 * CHUNK_BYTES + 1;
    assert_int_equal(run(&fixture, &shrink), -ENOSPC);
    shrink.size = 2 * CHUNK_BYTES;
    assert_int_equal(run(&fixture, &shrink), 0);
    assert_int_equal(write_at(&fixture, "b", 7, bytes_make(bytes, 100)), 0);
    assert_int_equal(op(&fixture, KV_OP_UNLINK, "a"), 0);
    tree_verify(fixture.store.state.tree);
    store_session_end(&fixture.store, &fixture.session);
    store_close(&fixture.store);
    free(bytes);
}

static void ls_sorts_without_using_memory_of_the_store(void **state)
{
    struct fixture *fixture = *state;
    const struct tree *tree = fixture->store.state.tree;
    const struct kv_request ls = on_key(KV_OP_LS, "");
    char key[16];
    for (int i = 0; i < 100; i++) {
        snprintf(key, sizeof key, "%02d", i * 37 % 100);
        assert_int_equal(set(fixture, key, "value", 0), 0);
    }
    uint64_t used = tree->mem.used;
    assert_int_equal(run(fixture, &ls), 0);
    assert_int_equal(tree->mem.used, used);
    assert_int_equal(fixture->reply.count, 100);
    for (int i = 0; i < 100; i++) {
        snprintf(key, sizeof key, "%02d", i);
        assert_true(bytes_equal(fixture->reply.entries[i].name, bytes_of(key)));
    }
}

static void fill_directory(struct fixture *fixture, const char *dir, int count)
{
    char key[32];
    fixture->store.options.memory_bytes_max = UINT64_MAX;
    for (int i = 0; i < count; i++) {
        snprintf(key, sizeof key, "%s/%d", dir, i);
        assert_int_equal(set(fixture, key, "", 0), 0);
    }
}

static void a_large_directory_is_sorted_in_slices_even_in_a_full_store(void **state)
{
    struct fixture *fixture = *state;
    struct store *store = &fixture->store;
    struct kv_request ls = on_key(KV_OP_LS, "large");
    fill_directory(fixture, "large", 132000);
    assert_int_equal(store->state.tree->order_mem.used, 0);
    store->options.memory_bytes_max = store_used(store);
    fixture->session.may_yield = true;
    assert_int_equal(run(fixture, &ls), -EINPROGRESS);
    assert_int_equal(run(fixture, &ls), 0);
    assert_int_equal(fixture->reply.count, LISTING_DEFAULT);
    assert_true(bytes_equal(fixture->reply.entries[5].name, bytes_of("10000")));
    assert_int_equal(store_used(store), store->options.memory_bytes_max);
    assert_in_range(store->state.tree->order_mem.used, 132000 * 8, 132000 * 9);
}

static void ttl_starts_after_a_stall_in_admission(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request request = on_key(KV_OP_SET, "key");
    request.options = KV_OPT_TTL;
    request.ttl_ms = 100;
    fixture->store.batch_time = (struct batch_time){.is_current = true, .mono_ms = fixture_mono_ms(&fixture->clock)};
    fixture->now_ns += 250 * 1000000;
    assert_int_equal(run(fixture, &request), 0);
    fixture->store.batch_time.is_current = false;
    expect_contents(fixture, "key", "");
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(write_with_a_hash_needs_every_block_that_it_overlaps_unchanged),
        TEST(write_with_old_bytes_stores_only_its_changes_or_nothing),
        TEST(set_creates_parent_directories_that_inherit_the_owner),
        TEST(invalid_keys_are_rejected_with_a_reason),
        TEST(set_honors_nx_xx_and_if_version),
        TEST(if_owner_rejects_a_different_owner),
        TEST(setgid_requires_group_membership),
        TEST(key_expires_exactly_at_its_deadline),
        TEST(set_without_ttl_clears_the_old_ttl),
        TEST(expiry_slice_respects_its_limit),
        TEST(incr_adds_and_rejects_non_integers),
        TEST(getrange_indexes_like_redis),
        TEST(mset_is_atomic),
        TEST(full_store_rejects_growth_but_allows_deletes),
        TEST(full_store_with_lru_evicts_idle_keys),
        TEST(held_inode_survives_unlink_until_released),
        TEST(ending_a_session_releases_its_holds),
        TEST(timestamps_increase_even_if_the_clock_goes_back),
        TEST(short_listing_returns_only_ids_and_types),
        TEST(keys_follow_symlinks_and_names_do_not),
        TEST(virtual_xattrs_expose_store_metadata),
        TEST(requests_fail_until_the_session_authenticates),
        TEST(every_operation_rejects_a_stale_id_without_side_effects),
        TEST(fallocate_extends_zeroes_or_punches_a_range),
        TEST(copy_updates_only_the_targets_timestamps),
        TEST(copy_fails_like_copy_file_range),
        TEST(partial_copy_stops_at_a_chunk_boundary),
        TEST(copy_on_write_is_checked_against_maxmemory),
        TEST(ls_sorts_without_using_memory_of_the_store),
        TEST(a_large_directory_is_sorted_in_slices_even_in_a_full_store),
        TEST(ttl_starts_after_a_stall_in_admission),
    };
    return cmocka_run_group_tests_name("store", tests, NULL, NULL);
}
