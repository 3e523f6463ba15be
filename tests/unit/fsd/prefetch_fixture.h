/* A mount's cache and its prefetching, against a real store. The tests act as the kernel, and count round trips: all
 * requests that are in flight at the same time cost one.
 */
#ifndef KV_TESTS_UNIT_FSD_PREFETCH_FIXTURE_H
#define KV_TESTS_UNIT_FSD_PREFETCH_FIXTURE_H

#include "fsd/cache/prefetch.h"
#include "kvcore/rpc/reply_copy.h"
#include "tests/support/authz_fixture.h"

#include <sys/param.h>

enum {
    FANOUT = 4,    /* subdirectories in each directory above the leaves */
    DIR_FILES = 4, /* in each directory */
    DEPTH = 3,
    DIRS = 1 + FANOUT + FANOUT * FANOUT + FANOUT * FANOUT * FANOUT,
    FILES = DIRS * DIR_FILES,
    FILE_BYTES = 8 << 10, /* too large to come with a stat */
    LINK_DIRS = 100,
    DIR_LINKS = 100,
    FLIGHT_MAX = 512,
    KEY_BYTES = 64,
    THREAD = 77,
};

static struct authz_env env;
static struct meta_cache cache;
static struct prefetch prefetch;

static struct {
    struct session *session;
    struct {
        struct kv_request request;
        struct prefetch_sent sent;
    } flight[FLIGHT_MAX];
    size_t flight_count;
    unsigned trips, pages, batches;         /* the last two count only prefetches */
    uint64_t batch_bytes, flight_bytes_max; /* of values */
    uint64_t trip_bytes, window_bytes;      /* for read_link */
    unsigned files_seen;                    /* by walk */
    void (*before_replies)(void);           /* if set, runs after the store has executed the prefetches */
    leases_recall_fn *on_recall;            /* the store's own */
} mount;

/* --- the store --- */

static inline void set_file(const char *key, char letter)
{
    char value[FILE_BYTES];
    const struct kv_request set = {
        .op = KV_OP_SET, .inode = key_ref(key), .value = bytes_make(memset(value, letter, FILE_BYTES), FILE_BYTES)};
    assert_int_equal(env_run(&env, env.root, set), 0);
    env_deliver(&env, NULL, NULL);
}

static inline void make_tree(const char *dir, unsigned depth)
{
    char key[KEY_BYTES];
    for (unsigned i = 0; i < DIR_FILES; i++) {
        snprintf(key, sizeof key, "%s/f%u", dir, i);
        set_file(key, 'a');
    }
    for (unsigned i = 0; depth && i < FANOUT; i++) {
        snprintf(key, sizeof key, "%s/d%u", dir, i);
        make_tree(key, depth - 1);
    }
}

static inline void change_file(const char *key, char letter)
{
    uint64_t id = env_id(&env, key);
    const struct kv_request write = {.op = KV_OP_WRITE, .inode = kv_ref_id(id), .value = bytes_make(&letter, 1)};
    assert_int_equal(env_run(&env, env.root, write), 0);
    env_deliver(&env, NULL, NULL);
    meta_cache_recall(&cache, &(struct kv_invalidation){.id = id, .kind = KV_INVAL_DATA});
}

/* Gives each recall to the cache at once. */
static inline void on_recall(void *user, struct lease_holder *holder, const struct kv_invalidation *change,
                             uint64_t seq)
{
    if (change)
        meta_cache_recall(&cache, change);
    mount.on_recall(user, holder, change, seq);
}

static inline void forward_recalls(void)
{
    mount.on_recall = env.coherence.leases.on_recall;
    env.coherence.leases.on_recall = on_recall;
}

static inline int setup(void **state)
{
    (void)state;
    env_open(&env);
    memset(&mount, 0, sizeof mount);
    make_tree("t", DEPTH);
    mount.session = env_mount(&env, NULL, 0);
    const struct kv_request supports = {.op = KV_OP_SUPPORTS, .name = bytes_of("trees")};
    assert_int_equal(env_run(&env, mount.session, supports), 0);
    meta_cache_init(&cache, 5, &env.clock);
    prefetch_init(&prefetch, &cache);
    cache.values.bytes_max = 64 << 20;
    meta_cache_set_enabled(&cache, true);
    return 0;
}

static inline int teardown(void **state)
{
    (void)state;
    prefetch_close(&prefetch);
    meta_cache_close(&cache);
    env_close(&env);
    return 0;
}

/* --- the mount --- */

static inline void send_prefetches(void)
{
    uint64_t bytes = 0;
    while (prefetch_next(&prefetch, &mount.flight[mount.flight_count].request, &mount.flight[mount.flight_count].sent))
        assert_true(++mount.flight_count < FLIGHT_MAX);
    for (size_t i = 0; i < mount.flight_count; i++)
        bytes += mount.flight[i].request.op == KV_OP_MGET ? mount.flight[i].request.length : 0;
    mount.flight_bytes_max = MAX(mount.flight_bytes_max, bytes);
}

static inline void receive_prefetches(void)
{
    static struct reply_copy replies[FLIGHT_MAX];
    for (size_t i = 0; i < mount.flight_count; i++) {
        const struct kv_request *request = &mount.flight[i].request;
        assert_int_equal(env_run(&env, mount.session, *request), 0);
        assert_int_equal(reply_copy_set(&replies[i], &env.reply), 0);
        mount.pages += request->op == KV_OP_READDIR;
        mount.batches += request->op == KV_OP_MGET;
        mount.batch_bytes += request->op == KV_OP_MGET ? request->length : 0;
        assert_true(request->op != KV_OP_MGET || request->options & KV_OPT_PEEK);
    }
    if (mount.before_replies)
        mount.before_replies();
    for (size_t i = 0; i < mount.flight_count; i++) {
        prefetch_on_reply(&prefetch, &mount.flight[i].sent, &replies[i].reply);
        reply_copy_close(&replies[i]);
    }
    mount.flight_count = 0;
}

static inline void finish_prefetching(void)
{
    for (send_prefetches(); mount.flight_count; send_prefetches())
        receive_prefetches();
}

/* The reply is valid until the next call. */
static inline struct kv_reply call(struct kv_request request)
{
    struct kv_reply reply;
    bool is_hit = meta_cache_serve(&cache, &request, THREAD, &reply);
    send_prefetches();
    if (is_hit)
        return reply;
    mount.trips++;
    request.options |= kv_op_info(request.op)->options & KV_OPT_LEASE;
    const struct meta_cache_request sent = meta_cache_on_request(&cache, &request);
    receive_prefetches();
    assert_int_equal(env_run(&env, mount.session, request), 0);
    meta_cache_on_reply(&cache, &sent, &env.reply);
    send_prefetches();
    return env.reply;
}

static inline uint64_t look_up(const char *key)
{
    uint64_t id = ROOT_ID;
    for (size_t len; *key; key += len + (key[len] == '/')) {
        len = strcspn(key, "/");
        id = call((struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_name(id, bytes_make(key, len))}).attr.id;
    }
    return id;
}

static inline char read_file(uint64_t id)
{
    const struct kv_reply reply = call((struct kv_request){KV_OP_READ, .inode = kv_ref_id(id), .length = FILE_BYTES});
    assert_int_equal(reply.bytes, FILE_BYTES);
    return reply.pieces[0].data[0];
}

static inline void walk(uint64_t dir, bool reads)
{
    struct kv_attr found[2 * (FANOUT + DIR_FILES)];
    struct kv_request list = {
        .op = KV_OP_READDIR, .options = KV_OPT_LEASE | KV_OPT_LIMIT, .inode = kv_ref_id(dir), .limit = META_CACHE_PAGE};
    size_t count = 0;
    for (struct kv_reply page; (page = call(list)).count; list.cookie = page.entries[page.count - 1].cookie)
        for (size_t i = 0; i < page.count; i++) {
            assert_true(count < sizeof found / sizeof *found);
            found[count++] = page.entries[i].attr;
        }
    for (size_t i = 0; i < count; i++) {
        mount.files_seen += S_ISREG(found[i].mode);
        if (S_ISDIR(found[i].mode))
            walk(found[i].id, reads);
        else if (reads)
            read_file(found[i].id);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

#endif
