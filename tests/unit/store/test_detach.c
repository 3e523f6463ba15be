/* Tests directory expiry against a naive model. The model drops the whole subtree of an expired directory immediately,
 * while the store frees it incrementally.
 */
#include "kvcore/base/error.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/tree/mutate/apply.h"
#include "tests/support/rng.h"
#include "tests/support/tree_verify.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

/* Keys have up to three one-digit components: two levels of directories and one of files. */
enum { WIDTH = 3, KEYS = WIDTH * (1 + WIDTH * (1 + WIDTH)), STEPS = 30000, FILLERS = 40 };

struct model_key {
    char path[8];
    bool exists;
    int64_t expires_ms;
};

struct fixture {
    struct clock clock; /* must be first: callbacks cast the clock to its fixture */
    int64_t now_ms;
    int64_t drift_ns; /* keeps this clock ahead of the store's strictly increasing write timestamps */
    struct store store;
    struct session session;
    struct kv_reply reply;
    struct model_key keys[KEYS];
};

static int64_t real_ns(struct clock *clock)
{
    return ((struct fixture *)clock)->now_ms * 1000000 + ((struct fixture *)clock)->drift_ns;
}
static int64_t mono_ms(struct clock *clock) { return ((struct fixture *)clock)->now_ms; }

static int setup(void **state)
{
    static struct fixture fixture;
    fixture = (struct fixture){.clock = {real_ns, mono_ms}, .now_ms = 1000000};
    struct store_options options = {.memory_bytes_max = UINT64_MAX, .root_mode = 0755, .clock = &fixture.clock};
    struct model_key *key = fixture.keys;
    for (int a = 0; a < WIDTH; a++) {
        snprintf(key++->path, sizeof key->path, "%d", a);
        for (int b = 0; b < WIDTH; b++) {
            snprintf(key++->path, sizeof key->path, "%d/%d", a, b);
            for (int c = 0; c < WIDTH; c++)
                snprintf(key++->path, sizeof key->path, "%d/%d/%d", a, b, c);
        }
    }
    assert_int_equal(store_init(&fixture.store, &options), 0);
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

static size_t release_orphans(struct store *store)
{
    size_t released = 0;
    while (store_release_orphans(store, 1, &released))
        continue;
    return released;
}

static int run(struct fixture *fixture, const struct kv_request *request)
{
    store_execute(&fixture->store, &fixture->session, request, &fixture->reply);
    return fixture->reply.error;
}

static int op(struct fixture *fixture, enum kv_op code, const char *path, int64_t ttl_ms)
{
    struct kv_request request = {.op = code, .inode = kv_ref_key(bytes_of(path)), .ttl_ms = ttl_ms};
    request.value = bytes_of("value");
    return run(fixture, &request);
}

static bool is_file(const struct model_key *key) { return strlen(key->path) == 5; }

static bool is_inside(const struct model_key *key, const struct model_key *top)
{
    return strncmp(key->path, top->path, strlen(top->path)) == 0;
}

static void create_file(struct fixture *fixture, struct model_key *key)
{
    assert_int_equal(op(fixture, KV_OP_SET, key->path, 0), 0);
    key->expires_ms = INT64_MAX; /* a set clears the TTL */
    for (int i = 0; i < KEYS; i++)
        if (is_inside(key, &fixture->keys[i]) && !fixture->keys[i].exists) {
            fixture->keys[i].exists = true;
            fixture->keys[i].expires_ms = INT64_MAX;
        }
}

static void advance(struct fixture *fixture, int64_t ms)
{
    fixture->now_ms += ms;
    fixture->drift_ns += 1000;
    for (int i = 0; i < KEYS; i++)
        if (fixture->keys[i].exists && fixture->keys[i].expires_ms <= fixture->now_ms)
            for (int k = 0; k < KEYS; k++)
                if (is_inside(&fixture->keys[k], &fixture->keys[i]))
                    fixture->keys[k].exists = false;
}

/* Adds more expiring keys than one request removes, so that later requests find expired keys still in the tree. */
static void add_fillers(struct fixture *fixture, int64_t ttl_ms)
{
    char path[16];
    for (int i = 0; i < FILLERS; i++) {
        snprintf(path, sizeof path, "filler%d", i);
        assert_int_equal(op(fixture, KV_OP_SET, path, 0), 0);
        assert_int_equal(op(fixture, KV_OP_EXPIRE, path, ttl_ms), 0);
    }
}

static void check_key(struct fixture *fixture, const struct model_key *key)
{
    int64_t expires_ms = INT64_MAX;
    size_t children = 0;
    for (int i = 0; i < KEYS; i++) {
        const struct model_key *other = &fixture->keys[i];
        if (is_inside(key, other) && other->exists && other->expires_ms < expires_ms)
            expires_ms = other->expires_ms;
        children += other->exists && is_inside(other, key) && strlen(other->path) == strlen(key->path) + 2;
    }
    assert_int_equal(op(fixture, KV_OP_TTL, key->path, 0), key->exists ? 0 : -ENOENT);
    if (!key->exists)
        return;
    if (expires_ms == INT64_MAX)
        assert_int_equal(fixture->reply.integer, -1);
    else
        assert_in_range(fixture->reply.integer, expires_ms - fixture->now_ms - 1, expires_ms - fixture->now_ms);
    if (!is_file(key)) {
        assert_int_equal(op(fixture, KV_OP_LS, key->path, 0), 0);
        assert_int_equal(fixture->reply.count, children);
    }
}

static void expiring_directory_removes_its_whole_subtree(void **state)
{
    struct fixture *fixture = *state;
    struct rng rng = rng_start("detach");
    for (int step = 0; step < STEPS; step++) {
        struct model_key *key = &fixture->keys[rng_below(&rng, KEYS)];
        int64_t ttl_ms = 1 + (int64_t)rng_below(&rng, 50);
        switch (rng_below(&rng, 10)) {
        case 0:
        case 1:
        case 2:
            if (is_file(key))
                create_file(fixture, key);
            break;
        case 3:
            assert_int_equal(op(fixture, KV_OP_EXPIRE, key->path, ttl_ms), key->exists ? 0 : -ENOENT);
            key->expires_ms = fixture->now_ms + ttl_ms;
            break;
        case 4:
            assert_int_equal(op(fixture, KV_OP_PERSIST, key->path, 0), key->exists ? 0 : -ENOENT);
            key->expires_ms = INT64_MAX;
            break;
        case 5:
            if (rng_below(&rng, 20) == 0)
                add_fillers(fixture, 1);
            advance(fixture, (int64_t)rng_below(&rng, 20));
            break;
        case 6:
            store_reap(&fixture->store, rng_below(&rng, 4));
            break;
        default:
            check_key(fixture, key);
        }
        if (step % 1000 == 0)
            tree_verify(fixture->store.state.tree);
    }
    size_t left = 1; /* the root */
    advance(fixture, 1);
    while (store_expire(&fixture->store, 100) + store_reap(&fixture->store, 100))
        continue;
    for (int i = 0; i < KEYS; i++)
        left += fixture->keys[i].exists;
    assert_int_equal(fixture->store.state.tree->inode_count, left);
    assert_int_equal(fixture->store.holder_counts.count, 0);
}

static uint64_t id_of(struct fixture *fixture, const char *path)
{
    assert_int_equal(op(fixture, KV_OP_STAT, path, 0), 0);
    return fixture->reply.attr.id;
}

static void expired_directory_appears_empty_when_accessed_by_id(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(op(fixture, KV_OP_SET, "0/1/2", 0), 0);
    uint64_t top = id_of(fixture, "0"), below = id_of(fixture, "0/1"), file = id_of(fixture, "0/1/2");
    assert_int_equal(op(fixture, KV_OP_EXPIRE, "0", 10), 0);
    advance(fixture, 10);
    for (int i = 0; i < 2; i++) {
        uint64_t dir = i ? top : below;
        struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_name(dir, bytes_of(i ? "1" : "2"))};
        struct kv_request create = {.op = KV_OP_CREATE, .inode = kv_ref_name(dir, bytes_of("new"))};
        struct kv_request list = {.op = KV_OP_READDIR, .inode = kv_ref_id(dir)};
        assert_int_equal(run(fixture, &stat), -ENOENT);
        assert_int_equal(run(fixture, &create), -ENOENT);
        assert_int_equal(run(fixture, &list), 0);
        assert_int_equal(fixture->reply.count, 0);
    }
    struct kv_request read = {.op = KV_OP_READ, .inode = kv_ref_id(file), .length = 100};
    assert_int_equal(run(fixture, &read), 0); /* an open file stays readable until it is freed */
    while (store_expire(&fixture->store, 1) + store_reap(&fixture->store, 1))
        continue;
    assert_int_equal(run(fixture, &read), -ESTALE);
    assert_int_equal(fixture->store.state.tree->inode_count, 1);
}

static void full_store_reclaims_memory_of_detached_directories(void **state)
{
    struct fixture *fixture = *state;
    static char big[1000000];
    memset(big, 'x', sizeof big - 1);
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("0/1/2")), .value = bytes_of(big)};
    assert_int_equal(run(fixture, &set), 0);
    fixture->store.options.memory_bytes_max = fixture->store.state.tree->mem.used + 100000;
    set.inode = kv_ref_key(bytes_of("other"));
    assert_int_equal(run(fixture, &set), -ENOSPC);
    assert_int_equal(op(fixture, KV_OP_EXPIRE, "0", 10), 0);
    advance(fixture, 10);
    assert_int_equal(run(fixture, &set), 0);
}

static void removal_of_a_detached_directory_resumes_after_restart(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(op(fixture, KV_OP_SET, "0/1/2", 0), 0);
    struct effect detach = {.kind = EFFECT_DETACH, .dir = ROOT_ID, .name = bytes_of("0")};
    assert_int_equal(tree_apply(fixture->store.state.tree, &detach), 0);
    assert_int_equal(release_orphans(&fixture->store), 0);
    assert_true(store_is_reaping(&fixture->store));
    assert_int_equal(store_reap(&fixture->store, 100), 3);
    assert_int_equal(fixture->store.state.tree->inode_count, 1);
}

static void reclaiming_a_detached_directory_does_not_keep_its_contents(void **state)
{
    struct fixture *fixture = *state;
    struct session mount;
    assert_int_equal(op(fixture, KV_OP_SET, "0/1/2", 0), 0);
    struct effect detach = {.kind = EFFECT_DETACH, .dir = ROOT_ID, .name = bytes_of("0")};
    assert_int_equal(tree_apply(fixture->store.state.tree, &detach), 0);
    store_session_begin(&fixture->store, &mount);
    struct exec exec = exec_begin(&fixture->store, &mount, NULL, NULL);
    assert_int_equal(exec_hold(&exec, &mount, detach.ret_held), 0);
    assert_int_equal(release_orphans(&fixture->store), 0);
    assert_int_equal(release_orphans(&fixture->store), 0);
    store_reap(&fixture->store, 100);
    assert_int_equal(fixture->store.state.tree->inode_count, 2);
    store_session_end(&fixture->store, &mount);
    assert_int_equal(fixture->store.state.tree->inode_count, 1);
}

/* Detaches the directory "0" after `expiring` has expired, reaps it, and returns the number of expired inodes. */
static uint64_t reap_with_expired(struct fixture *fixture, const char *expiring)
{
    uint64_t before = fixture->store.stats.expired;
    assert_int_equal(op(fixture, KV_OP_EXPIRE, expiring, 10), 0);
    advance(fixture, 10);

    struct effect detach = {.kind = EFFECT_DETACH, .dir = ROOT_ID, .name = bytes_of("0")};
    assert_int_equal(tree_apply(fixture->store.state.tree, &detach), 0);
    release_orphans(&fixture->store);
    assert_int_equal(store_reap(&fixture->store, 100), 3);
    return fixture->store.stats.expired - before;
}

static void reaped_inode_counts_as_expired_only_with_its_last_name(void **state)
{
    struct fixture *fixture = *state;
    assert_int_equal(op(fixture, KV_OP_SET, "0/1/2", 0), 0);
    assert_int_equal(reap_with_expired(fixture, "0/1"), 1);

    assert_int_equal(op(fixture, KV_OP_SET, "0/1/2", 0), 0);
    assert_int_equal(reap_with_expired(fixture, "0/1/2"), 1);

    const struct kv_request link = {
        .op = KV_OP_LINK, .inode = kv_ref_key(bytes_of("0/1/2")), .target = kv_ref_key(bytes_of("other"))};
    assert_int_equal(op(fixture, KV_OP_SET, "0/1/2", 0), 0);
    assert_int_equal(run(fixture, &link), 0);
    assert_int_equal(reap_with_expired(fixture, "0/1/2"), 0);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(expiring_directory_removes_its_whole_subtree),
        TEST(expired_directory_appears_empty_when_accessed_by_id),
        TEST(full_store_reclaims_memory_of_detached_directories),
        TEST(removal_of_a_detached_directory_resumes_after_restart),
        TEST(reclaiming_a_detached_directory_does_not_keep_its_contents),
        TEST(reaped_inode_counts_as_expired_only_with_its_last_name),
    };
    return cmocka_run_group_tests_name("detach", tests, NULL, NULL);
}
