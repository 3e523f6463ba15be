/* Tests the eviction policies on a tree used as a cache. LRU is compared with an exact LRU on the same accesses. */
#include "kvcore/base/error.h"
#include "kvcore/tree/evict.h"
#include "kvcore/tree/mutate/apply.h"
#include "tests/support/rng.h"
#include "tests/support/tree_verify.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

enum { KEYS = 4000, CAPACITY = 1000, USES = 60000 };

static struct rng rng;

/* A tree used as a cache of numbered keys. */
struct cache {
    struct tree *tree;
    struct evict evict;
    uint64_t ids[KEYS]; /* 0 if absent */
    unsigned count;
    unsigned hits;
    uint64_t steps;
    const char *tag; /* suffix of every name */
};

static struct bytes key_name(const struct cache *cache, int key)
{
    static char name[32];
    return bytes_make(name, (size_t)snprintf(name, sizeof name, "k%d%s", key, cache->tag));
}

static struct inode *create(struct tree *tree, struct bytes name, uint32_t mode, struct bytes value)
{
    struct effect effect = {.kind = EFFECT_CREATE, .dir = ROOT_ID, .name = name, .mode = mode, .value = value};
    effect.id = tree_next_id(tree, tree->root, name);
    assert_int_equal(tree_apply(tree, &effect), 0);
    return effect.ret_inode;
}

static int key_of(const struct inode *inode)
{
    char name[NAME_BYTES_MAX + 1] = "";
    const struct dentry *dentry = inode_first_dentry(inode);
    memcpy(name, dentry->name, dentry->name_len);
    return atoi(name + 1);
}

/* An evict_owner that assigns a given priority to files with even keys. */
struct owner {
    struct evict_owner owner; /* must be first */
    enum evict_priority even;
};

static enum evict_priority priority_of(struct evict_owner *owner, const struct inode *inode)
{
    return !inode_is_file(inode) || key_of(inode) % 2 ? EVICT_NORMAL : ((struct owner *)owner)->even;
}

/* The files that a client caches. `recalled_at` is the value of `now` at the probe that has ended that. */
static struct {
    bool is_cached[KEYS];
    int now, recalled_at[KEYS];
} client;

static bool probe(struct evict_owner *owner, struct inode *inode)
{
    (void)owner;
    if (!inode_is_file(inode) || !client.is_cached[key_of(inode)])
        return false;
    client.is_cached[key_of(inode)] = false;
    client.recalled_at[key_of(inode)] = client.now;
    return true;
}

static int evict_one(struct cache *cache, enum evict_priority even)
{
    struct owner owner = {{priority_of, probe, .memory_bytes_max = UINT64_MAX, .recent_ns = INT64_MAX}, even};
    uint64_t steps = UINT64_MAX;
    struct inode *inode = evict_next(&cache->evict, cache->tree, &owner.owner, &steps);
    cache->steps += UINT64_MAX - steps;
    if (!inode)
        return -1;
    int key = key_of(inode);
    struct effect effect = {.kind = EFFECT_UNLINK, .dir = ROOT_ID, .name = key_name(cache, key)};
    assert_int_equal(tree_apply(cache->tree, &effect), 0);
    cache->ids[key] = 0;
    cache->count--;
    return key;
}

/* Accesses a key. On a miss, inserts the key, first evicting another if the cache is full. */
static void access_key(struct cache *cache, int key)
{
    if (cache->ids[key]) {
        cache->hits++;
        evict_record_access(&cache->evict, cache->tree, tree_find(cache->tree, cache->ids[key]));
        return;
    }
    if (cache->count == CAPACITY)
        assert_true(evict_one(cache, EVICT_NORMAL) >= 0);
    struct inode *inode = create(cache->tree, key_name(cache, key), S_IFREG | 0644, bytes_of("v"));
    evict_record_create(&cache->evict, cache->tree, inode);
    cache->ids[key] = inode->id;
    cache->count++;
}

static struct cache cache_new(enum evict_policy policy)
{
    struct cache cache = {.tree = tree_new(1, 0, 0, 0755, 0), .tag = ""};
    assert_non_null(cache.tree);
    evict_init(&cache.evict, policy);
    return cache;
}

static void cache_free(struct cache *cache)
{
    tree_verify(cache->tree);
    tree_free(cache->tree);
}

/* Returns a key with a frequency of roughly 1/key. */
static int skewed_key(void)
{
    double x = (double)rng_below(&rng, 1 << 30) / (1 << 30);
    int key = (int)(KEYS * x * x * x * x);
    return key < KEYS ? key : KEYS - 1;
}

static unsigned exact_lru_hits(const int *uses)
{
    static unsigned last[KEYS]; /* time of last access plus one, or 0 if absent */
    unsigned hits = 0, count = 0;
    memset(last, 0, sizeof last);
    for (unsigned now = 0; now < USES; now++) {
        hits += last[uses[now]] != 0;
        if (!last[uses[now]] && count++ == CAPACITY) {
            int oldest = 0;
            for (int key = 0; key < KEYS; key++)
                if (last[key] && (!last[oldest] || last[key] < last[oldest]))
                    oldest = key;
            last[oldest] = 0;
            count--;
        }
        last[uses[now]] = now + 1;
    }
    return hits;
}

static void lru_hits_nearly_as_often_as_an_exact_one(void **state)
{
    (void)state;
    static int uses[USES];
    struct cache cache = cache_new(EVICT_LRU);
    for (int i = 0; i < USES; i++)
        uses[i] = skewed_key();
    for (int i = 0; i < USES; i++)
        access_key(&cache, uses[i]);
    unsigned exact = exact_lru_hits(uses);
    print_message("hits: %u of %d, exact %u\n", cache.hits, USES, exact);
    assert_true(cache.hits > exact * 99 / 100);
    assert_true(cache.steps < (USES - cache.hits) * 6ull);
    cache_free(&cache);
}

static void recently_used_files_outlive_idle_files(void **state)
{
    (void)state;
    struct cache cache = cache_new(EVICT_LRU);
    for (int key = 0; key < CAPACITY; key++)
        access_key(&cache, key);
    for (int round = 0; round < 10; round++)
        for (int key = 0; key < CAPACITY; key += 2)
            access_key(&cache, key);
    unsigned warm_lost = 0;
    for (int i = 0; i < CAPACITY * 4 / 10; i++) /* the scan takes long to find the last cold files */
        warm_lost += evict_one(&cache, EVICT_NORMAL) % 2 == 0;
    assert_int_equal(warm_lost, 0);
    cache_free(&cache);
}

/* The hot files are the oldest in their slot, so the eviction scan visits them consecutively. */
static void long_run_of_hot_files_is_not_evicted(void **state)
{
    (void)state;
    struct cache cache = cache_new(EVICT_LRU);
    cache.tag = "{one slot}";
    for (int key = 0; key < KEYS; key++) {
        access_key(&cache, key);
        for (int hot = 0; key % 50 == 0 && hot < CAPACITY / 2 && hot < key; hot++) {
            assert_int_not_equal(cache.ids[hot], 0);
            access_key(&cache, hot);
        }
    }
    cache_free(&cache);
}

/* The 7-bit LRU counter wraps many times during this test. */
static void an_unused_file_stays_cold_through_any_number_of_reads(void **state)
{
    (void)state;
    for (int rounds = 10; rounds < 30; rounds++) {
        struct cache cache = cache_new(EVICT_LRU);
        for (int key = 0; key < CAPACITY; key++)
            access_key(&cache, key);
        for (int i = 0; i < rounds * CAPACITY / 2; i++)
            access_key(&cache, i * 2 % CAPACITY);
        for (int i = 0; i < CAPACITY * 4 / 10; i++)
            assert_int_equal(evict_one(&cache, EVICT_NORMAL) % 2, 1);
        cache_free(&cache);
    }
}

static unsigned popular_kept_through_a_scan(enum evict_policy policy)
{
    struct cache cache = cache_new(policy);
    for (int round = 0; round < 50; round++)
        for (int key = 0; key < CAPACITY / 2; key++)
            access_key(&cache, key);
    for (int key = CAPACITY / 2; key < KEYS; key++) { /* a scan: each key once */
        access_key(&cache, key);
        access_key(&cache, (int)rng_below(&rng, CAPACITY / 2));
    }
    unsigned kept = 0;
    for (int key = 0; key < CAPACITY / 2; key++)
        kept += cache.ids[key] != 0;
    cache_free(&cache);
    return kept;
}

static void lfu_keeps_popular_files_through_a_scan(void **state)
{
    (void)state;
    unsigned lfu = popular_kept_through_a_scan(EVICT_LFU), lru = popular_kept_through_a_scan(EVICT_LRU);
    print_message("popular keys kept: lfu %u, lru %u of %d\n", lfu, lru, CAPACITY / 2);
    assert_true(lfu > CAPACITY / 2 * 85 / 100);
    assert_true(lfu > lru);
}

static void lfu_eventually_evicts_formerly_popular_files(void **state)
{
    (void)state;
    struct cache cache = cache_new(EVICT_LFU);
    for (int round = 0; round < 50; round++)
        for (int key = 0; key < CAPACITY; key++)
            access_key(&cache, key);
    for (int i = 0; i < USES; i++)
        access_key(&cache, CAPACITY + (int)rng_below(&rng, CAPACITY / 2));
    unsigned kept = 0;
    for (int key = 0; key < CAPACITY; key++)
        kept += cache.ids[key] != 0;
    assert_true(kept <= CAPACITY / 2 + CAPACITY / 10);
    cache_free(&cache);
}

static void ttl_policy_evicts_only_expiring_files_earliest_first(void **state)
{
    (void)state;
    struct cache cache = cache_new(EVICT_TTL);
    for (int key = 0; key < 10; key++) {
        access_key(&cache, key);
        struct effect effect = {.kind = EFFECT_EXPIRE, .id = cache.ids[key], .expires_ns = 1000 - key};
        if (key % 2)
            assert_int_equal(tree_apply(cache.tree, &effect), 0);
    }
    for (int key = 9; key > 0; key -= 2)
        assert_int_equal(evict_one(&cache, EVICT_NORMAL), key);
    assert_int_equal(evict_one(&cache, EVICT_NORMAL), -1);
    cache_free(&cache);
}

static void add_expiring(struct cache *cache, int key, int64_t expires_ns)
{
    access_key(cache, key);
    struct effect effect = {.kind = EFFECT_EXPIRE, .id = cache->ids[key], .expires_ns = expires_ns};
    assert_int_equal(tree_apply(cache->tree, &effect), 0);
}

static void ttl_policy_finds_new_files_after_many_locked_ones(void **state)
{
    (void)state;
    enum { LOCKED = 400, LATE = 1000 };
    struct cache cache = cache_new(EVICT_TTL);
    for (int key = 0; key < LOCKED; key += 2)
        add_expiring(&cache, key, key);
    for (int key = LATE + 1; key < 2 * LATE; key += 2)
        add_expiring(&cache, key, key);
    for (int i = 0; i < 100; i++)
        assert_int_equal(evict_one(&cache, EVICT_LOCKED), LATE + 1 + 2 * i);
    for (int key = LOCKED + 1; key < LOCKED + 200; key += 2)
        add_expiring(&cache, key, key);
    unsigned late_victims = 0;
    for (int i = 0; i < 100; i++)
        late_victims += evict_one(&cache, EVICT_LOCKED) > LATE;
    assert_in_range(late_victims, 0, 15);
    cache_free(&cache);
}

static void only_unlocked_regular_files_are_evicted(void **state)
{
    (void)state;
    struct cache cache = cache_new(EVICT_LRU);
    assert_int_equal(evict_one(&cache, EVICT_NORMAL), -1);
    create(cache.tree, bytes_of("dir"), S_IFDIR | 0755, (struct bytes){0});
    create(cache.tree, bytes_of("link"), S_IFLNK | 0777, bytes_of("target"));
    create(cache.tree, bytes_of("fifo"), S_IFIFO | 0644, (struct bytes){0});
    for (int key = 0; key < 100; key++)
        access_key(&cache, key);
    for (int i = 0; i < 50; i++)
        assert_int_equal(evict_one(&cache, EVICT_LOCKED) % 2, 1);
    assert_int_equal(evict_one(&cache, EVICT_LOCKED), -1);
    assert_int_equal(cache.tree->inode_count, 1 + 3 + 50);
    cache_free(&cache);
}

static void evict_last_files_are_evicted_after_all_others(void **state)
{
    (void)state;
    struct cache cache = cache_new(EVICT_LRU);
    for (int key = 99; key >= 0; key--) /* so that the even keys are not more recent than the odd ones */
        access_key(&cache, key);
    for (int i = 0; i < 100; i++)
        assert_int_equal(evict_one(&cache, EVICT_LAST) % 2, i < 50);
    cache_free(&cache);
}

static void nothing_is_evicted_without_a_policy(void **state)
{
    (void)state;
    struct cache cache = cache_new(EVICT_NONE);
    access_key(&cache, 1);
    assert_int_equal(evict_one(&cache, EVICT_NORMAL), -1);
    assert_null(evict_policy_names[EVICT_TTL + 1]);
    cache_free(&cache);
}

static void ttl_policy_returns_to_a_new_file_among_locked_ones(void **state)
{
    (void)state;
    enum { LOCKED = 1000, NEW = LOCKED / 2 + 1 };
    struct cache cache = cache_new(EVICT_TTL);
    for (int key = 0; key < LOCKED; key += 2)
        add_expiring(&cache, key, key);
    for (int key = LOCKED + 1; key < 2 * LOCKED; key += 2)
        add_expiring(&cache, key, key);
    assert_int_equal(evict_one(&cache, EVICT_LOCKED), LOCKED + 1);
    add_expiring(&cache, NEW, NEW);
    cache.steps = 0;
    unsigned late_victims = 0;
    while (evict_one(&cache, EVICT_LOCKED) > LOCKED)
        late_victims++;
    assert_in_range(late_victims, 0, 2 * CAPACITY / EXPIRY_NODE_MAX);
    for (int i = 0; i < 100; i++)
        evict_one(&cache, EVICT_LOCKED);
    assert_in_range(cache.steps, 0, 100 * LOCKED / 2); /* the locked files are not visited for each victim */
    cache_free(&cache);
}

static void a_client_gets_time_to_report_its_use_of_a_probed_file(void **state)
{
    (void)state;
    struct cache cache = cache_new(EVICT_LRU);
    int shortest = KEYS;
    for (client.now = 1; client.now < KEYS; client.now++) {
        int victim = cache.count == CAPACITY ? evict_one(&cache, EVICT_NORMAL) : 0;
        if (client.now > 2 * CAPACITY && client.recalled_at[victim] &&
            client.now - client.recalled_at[victim] < shortest)
            shortest = client.now - client.recalled_at[victim];

        access_key(&cache, client.now);
        client.is_cached[client.now] = client.now % 2;
    }
    memset(&client, 0, sizeof client);
    cache_free(&cache);
    assert_in_range(shortest, CAPACITY / 2, KEYS - 1);
}

int main(void)
{
    rng = rng_start("evict");
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(lru_hits_nearly_as_often_as_an_exact_one),
        cmocka_unit_test(recently_used_files_outlive_idle_files),
        cmocka_unit_test(long_run_of_hot_files_is_not_evicted),
        cmocka_unit_test(an_unused_file_stays_cold_through_any_number_of_reads),
        cmocka_unit_test(lfu_keeps_popular_files_through_a_scan),
        cmocka_unit_test(lfu_eventually_evicts_formerly_popular_files),
        cmocka_unit_test(ttl_policy_evicts_only_expiring_files_earliest_first),
        cmocka_unit_test(ttl_policy_finds_new_files_after_many_locked_ones),
        cmocka_unit_test(evict_last_files_are_evicted_after_all_others),
        cmocka_unit_test(only_unlocked_regular_files_are_evicted),
        cmocka_unit_test(nothing_is_evicted_without_a_policy),
        cmocka_unit_test(ttl_policy_returns_to_a_new_file_among_locked_ones),
        cmocka_unit_test(a_client_gets_time_to_report_its_use_of_a_probed_file),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
