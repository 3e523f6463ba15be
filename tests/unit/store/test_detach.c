/* Tests expiring directories against a naive model: a list of keys that loses everything below an expired directory at
 * once, while the store takes the directory apart little by little. */
#include "kvcore/base/error.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/tree/mutate/apply.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

/* Keys are a, a/b and a/b/c with a digit each: two levels of directories, one of files. */
enum { WIDTH = 3, KEYS = WIDTH * (1 + WIDTH * (1 + WIDTH)), STEPS = 30000, FILLERS = 40 };

struct model_key {
    char path[8];
    bool there;
    int64_t expires_ms;
};

struct rig {
    struct clock clock; /* first: the clock is cast to its rig */
    int64_t now_ms;
    int64_t drift_ns; /* the store gives each change a later time than the one before, this clock runs ahead of that */
    struct store store;
    struct session session;
    struct kv_reply reply;
    struct model_key keys[KEYS];
};

static int64_t real_ns(struct clock *clock)
{
    return ((struct rig *)clock)->now_ms * 1000000 + ((struct rig *)clock)->drift_ns;
}
static int64_t mono_ms(struct clock *clock) { return ((struct rig *)clock)->now_ms; }

static int begin(void **state)
{
    static struct rig rig;
    rig = (struct rig){.clock = {real_ns, mono_ms}, .now_ms = 1000000};
    struct store_options options = {.memory_bytes_max = UINT64_MAX, .root_mode = 0755, .clock = &rig.clock};
    struct model_key *key = rig.keys;
    for (int a = 0; a < WIDTH; a++) {
        snprintf(key++->path, sizeof key->path, "%d", a);
        for (int b = 0; b < WIDTH; b++) {
            snprintf(key++->path, sizeof key->path, "%d/%d", a, b);
            for (int c = 0; c < WIDTH; c++)
                snprintf(key++->path, sizeof key->path, "%d/%d/%d", a, b, c);
        }
    }
    assert_int_equal(store_init(&rig.store, &options), 0);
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

static size_t release_orphans(struct store *store)
{
    size_t released = 0;
    while (store_release_orphans(store, 1, &released))
        continue;
    return released;
}

static int run(struct rig *rig, const struct kv_request *request)
{
    store_execute(&rig->store, &rig->session, request, &rig->reply);
    return rig->reply.error;
}

static int op(struct rig *rig, enum kv_op code, const char *path, int64_t ttl_ms)
{
    struct kv_request request = {.op = code, .inode = kv_ref_key(bytes_of(path)), .ttl_ms = ttl_ms};
    request.value = bytes_of("value");
    return run(rig, &request);
}

static bool is_file(const struct model_key *key) { return strlen(key->path) == 5; }

static bool is_inside(const struct model_key *key, const struct model_key *top)
{
    return strncmp(key->path, top->path, strlen(top->path)) == 0;
}

static void make(struct rig *rig, struct model_key *key)
{
    assert_int_equal(op(rig, KV_OP_SET, key->path, 0), 0);
    key->expires_ms = INT64_MAX; /* as a set does */
    for (int i = 0; i < KEYS; i++)
        if (is_inside(key, &rig->keys[i]) && !rig->keys[i].there) {
            rig->keys[i].there = true;
            rig->keys[i].expires_ms = INT64_MAX;
        }
}

static void advance(struct rig *rig, int64_t ms)
{
    rig->now_ms += ms;
    rig->drift_ns += 1000;
    for (int i = 0; i < KEYS; i++)
        if (rig->keys[i].there && rig->keys[i].expires_ms <= rig->now_ms)
            for (int k = 0; k < KEYS; k++)
                if (is_inside(&rig->keys[k], &rig->keys[i]))
                    rig->keys[k].there = false;
}

/* More than one request removes, so that the next ones come upon what should have gone. */
static void add_fillers(struct rig *rig, int64_t ttl_ms)
{
    char path[16];
    for (int i = 0; i < FILLERS; i++) {
        snprintf(path, sizeof path, "filler%d", i);
        assert_int_equal(op(rig, KV_OP_SET, path, 0), 0);
        assert_int_equal(op(rig, KV_OP_EXPIRE, path, ttl_ms), 0);
    }
}

static void look(struct rig *rig, const struct model_key *key)
{
    int64_t expires_ms = INT64_MAX;
    size_t children = 0;
    for (int i = 0; i < KEYS; i++) {
        const struct model_key *other = &rig->keys[i];
        if (is_inside(key, other) && other->there && other->expires_ms < expires_ms)
            expires_ms = other->expires_ms;
        children += other->there && is_inside(other, key) && strlen(other->path) == strlen(key->path) + 2;
    }
    assert_int_equal(op(rig, KV_OP_TTL, key->path, 0), key->there ? 0 : -ENOENT);
    if (!key->there)
        return;
    if (expires_ms == INT64_MAX)
        assert_int_equal(rig->reply.integer, -1);
    else
        assert_in_range(rig->reply.integer, expires_ms - rig->now_ms - 1, expires_ms - rig->now_ms);
    if (!is_file(key)) {
        assert_int_equal(op(rig, KV_OP_LS, key->path, 0), 0);
        assert_int_equal(rig->reply.count, children);
    }
}

static void all_below_a_directory_goes_when_its_time_comes(void **state)
{
    struct rig *rig = *state;
    struct rng chance = rng_start("detach");
    for (int step = 0; step < STEPS; step++) {
        struct model_key *key = &rig->keys[rng_below(&chance, KEYS)];
        int64_t ttl_ms = 1 + (int64_t)rng_below(&chance, 50);
        switch (rng_below(&chance, 10)) {
        case 0:
        case 1:
        case 2:
            if (is_file(key))
                make(rig, key);
            break;
        case 3:
            assert_int_equal(op(rig, KV_OP_EXPIRE, key->path, ttl_ms), key->there ? 0 : -ENOENT);
            key->expires_ms = rig->now_ms + ttl_ms;
            break;
        case 4:
            assert_int_equal(op(rig, KV_OP_PERSIST, key->path, 0), key->there ? 0 : -ENOENT);
            key->expires_ms = INT64_MAX;
            break;
        case 5:
            if (rng_below(&chance, 20) == 0)
                add_fillers(rig, 1);
            advance(rig, (int64_t)rng_below(&chance, 20));
            break;
        case 6:
            store_reap(&rig->store, rng_below(&chance, 4));
            break;
        default:
            look(rig, key);
        }
        if (step % 1000 == 0)
            tree_verify(rig->store.state.tree);
    }
    size_t left = 1; /* the root */
    advance(rig, 1);
    while (store_expire(&rig->store, 100) + store_reap(&rig->store, 100))
        continue;
    for (int i = 0; i < KEYS; i++)
        left += rig->keys[i].there;
    assert_int_equal(rig->store.state.tree->inode_count, left);
    assert_int_equal(rig->store.holder_counts.count, 0);
}

static uint64_t id_of(struct rig *rig, const char *path)
{
    assert_int_equal(op(rig, KV_OP_STAT, path, 0), 0);
    return rig->reply.attr.id;
}

static void what_stands_in_a_directory_that_has_gone_finds_nothing_there(void **state)
{
    struct rig *rig = *state;
    assert_int_equal(op(rig, KV_OP_SET, "0/1/2", 0), 0);
    uint64_t top = id_of(rig, "0"), below = id_of(rig, "0/1"), file = id_of(rig, "0/1/2");
    assert_int_equal(op(rig, KV_OP_EXPIRE, "0", 10), 0);
    advance(rig, 10);
    for (int i = 0; i < 2; i++) {
        uint64_t dir = i ? top : below;
        struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_name(dir, bytes_of(i ? "1" : "2"))};
        struct kv_request create = {.op = KV_OP_CREATE, .inode = kv_ref_name(dir, bytes_of("new"))};
        struct kv_request list = {.op = KV_OP_READDIR, .inode = kv_ref_id(dir)};
        assert_int_equal(run(rig, &stat), -ENOENT);
        assert_int_equal(run(rig, &create), -ENOENT);
        assert_int_equal(run(rig, &list), 0);
        assert_int_equal(rig->reply.count, 0);
    }
    struct kv_request read = {.op = KV_OP_READ, .inode = kv_ref_id(file), .length = 100};
    assert_int_equal(run(rig, &read), 0); /* whoever has it open can go on for now */
    while (store_expire(&rig->store, 1) + store_reap(&rig->store, 1))
        continue;
    assert_int_equal(run(rig, &read), -ESTALE);
    assert_int_equal(rig->store.state.tree->inode_count, 1);
}

static void a_full_store_takes_the_room_of_what_has_gone(void **state)
{
    struct rig *rig = *state;
    static char big[1000000];
    memset(big, 'x', sizeof big - 1);
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("0/1/2")), .value = bytes_of(big)};
    assert_int_equal(run(rig, &set), 0);
    rig->store.options.memory_bytes_max = rig->store.state.tree->mem.used + 100000;
    set.inode = kv_ref_key(bytes_of("other"));
    assert_int_equal(run(rig, &set), -ENOSPC);
    assert_int_equal(op(rig, KV_OP_EXPIRE, "0", 10), 0);
    advance(rig, 10);
    assert_int_equal(run(rig, &set), 0);
}

static void what_an_earlier_run_has_begun_to_remove_is_removed(void **state)
{
    struct rig *rig = *state;
    assert_int_equal(op(rig, KV_OP_SET, "0/1/2", 0), 0);
    struct effect detach = {.kind = EFFECT_DETACH, .dir = ROOT_ID, .name = bytes_of("0")};
    assert_int_equal(tree_apply(rig->store.state.tree, &detach), 0);
    assert_int_equal(release_orphans(&rig->store), 0);
    assert_true(store_is_reaping(&rig->store));
    assert_int_equal(store_reap(&rig->store, 100), 3);
    assert_int_equal(rig->store.state.tree->inode_count, 1);
}

static void a_claim_does_not_keep_the_contents_of_a_directory_that_has_gone(void **state)
{
    struct rig *rig = *state;
    struct session mount;
    assert_int_equal(op(rig, KV_OP_SET, "0/1/2", 0), 0);
    struct effect detach = {.kind = EFFECT_DETACH, .dir = ROOT_ID, .name = bytes_of("0")};
    assert_int_equal(tree_apply(rig->store.state.tree, &detach), 0);
    store_session_begin(&rig->store, &mount);
    struct exec exec = exec_begin(&rig->store, &mount, NULL, NULL);
    assert_int_equal(exec_hold(&exec, &mount, detach.ret_held), 0);
    assert_int_equal(release_orphans(&rig->store), 0);
    assert_int_equal(release_orphans(&rig->store), 0);
    store_reap(&rig->store, 100);
    assert_int_equal(rig->store.state.tree->inode_count, 2);
    store_session_end(&rig->store, &mount);
    assert_int_equal(rig->store.state.tree->inode_count, 1);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, begin, end)
    const struct CMUnitTest tests[] = {
        TEST(all_below_a_directory_goes_when_its_time_comes),
        TEST(what_stands_in_a_directory_that_has_gone_finds_nothing_there),
        TEST(a_full_store_takes_the_room_of_what_has_gone),
        TEST(what_an_earlier_run_has_begun_to_remove_is_removed),
        TEST(a_claim_does_not_keep_the_contents_of_a_directory_that_has_gone),
    };
    return cmocka_run_group_tests_name("detach", tests, NULL, NULL);
}
