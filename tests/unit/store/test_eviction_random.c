/* Runs random requests of every kind on a full store, under each eviction policy. A second tree applies the effects as
 * a replica would, and each eviction is first checked against the rules.
 */
#include "kvcore/containers/dir.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/mutate/apply.h"
#include "tests/support/rng.h"
#include "tests/support/tree_dump.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include "tests/support/cache_fixture.h"

enum { REQUESTS = 30000, SMALL_LIMIT = 256 << 10 };

static struct rng rng;
static struct tree *replica;
static unsigned evictions;

static void check_eviction(const struct effect *effect)
{
    const struct inode *dir = tree_find(replica, effect->dir), *inode = tree_lookup(dir, effect->name), *unit;
    enum evict_scope scope = dir_policy_scope(replica, inode, &unit);
    enum evict_policy policy = cache.store.evict.policy;
    evictions++;
    assert_false(locks_has(&cache.store.locks, inode->id));
    if (!inode_is_dir(inode) && inode_nlink(inode) > 1) /* evicting a unit removes only its own link to the file */
        return;
    assert_int_not_equal(scope, SCOPE_NEVER);
    if (inode_is_file(inode))
        assert_true(policy == EVICT_LRU || policy == EVICT_LFU ||
                    (policy == EVICT_TTL && inode->flags & INODE_EXPIRES));
    if (inode_is_dir(inode) && scope == SCOPE_DEFAULT) {
        assert_false(dir_policy_has_setting(inode));
        assert_true(dir_policy_flags(inode) & DIR_IMPLICIT || (dir->id != ROOT_ID && policy != EVICT_NONE));
    }
}

static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    struct effect copy = *effect;
    (void)sink;
    (void)from;
    if (effect->flags & EFFECT_EVICTED)
        check_eviction(effect);
    assert_int_equal(tree_apply(replica, &copy), 0);
}

/* Names that begin with d are mostly directories, and those with f mostly files. */
static struct kv_ref random_dir(void)
{
    unsigned a = (unsigned)rng_below(&rng, 6), b = (unsigned)rng_below(&rng, 12), c = (unsigned)rng_below(&rng, 3);
    uint64_t depth = rng_below(&rng, 8);
    return depth == 0 ? key("d%u", a) : depth < 4 ? key("d%u/d%u", a, b) : key("d%u/d%u/d%u", a, b, c);
}

static struct kv_ref random_file(void) { return key("%s/f%u", random_dir().name.data, (unsigned)rng_below(&rng, 3)); }

static void change_setting(void)
{
    static const char *const settings[][2] = {
        {XATTR_EVICT, "never"}, {XATTR_EVICT, "unit"}, {XATTR_EVICT, "unit"}, {XATTR_DEFAULT_TTL, "2s"}};
    const char *const *setting = settings[rng_below(&rng, 4)];
    if (rng_below(&rng, 16))
        RUN(REMOVEXATTR, random_dir(), .name = bytes_of(setting[0]));
    else
        SETTING(random_dir(), setting[0], setting[1]);
}

static void random_request(void)
{
    struct bytes value = ZEROS(rng_below(&rng, 8) ? rng_below(&rng, 4000) : rng_below(&rng, 80000));
    struct kv_ref file = random_file(), other = random_file();
    switch (rng_below(&rng, 20)) {
    case 0:
        RUN(MKDIR, random_dir(), .options = KV_OPT_PARENTS);
        break;
    case 1:
        RUN(APPEND, file, .value = value);
        break;
    case 2:
        RUN(LINK, file, .target = other);
        break;
    case 3:
        RUN(RENAME, file, .target = other, .options = rng_below(&rng, 2) ? KV_OPT_EXCHANGE : 0);
        break;
    case 4:
        RUN(RENAME, random_dir(), .target = random_dir());
        break;
    case 5:
        RUN(COPY, file, .target = other, .length = value.len);
        break;
    case 6:
        RUN(SYMLINK, file, .value = bytes_of("f0"));
        break;
    case 7:
        RUN(UNLINK, file);
        break;
    case 8:
        if (RUN(LOCK, file) == 0 && rng_below(&rng, 16))
            DO(UNLOCK, file);
        break;
    case 9:
        RUN(EXPIRE, rng_below(&rng, 8) ? file : random_dir(), .ttl_ms = (int64_t)rng_below(&rng, 300));
        break;
    case 10:
    case 11:
        change_setting();
        break;
    case 12:
        cache_run(&(struct kv_request){.op = KV_OP_MSET,
                                       .inodes = (struct kv_ref[]){file, other, random_file()},
                                       .values = (struct bytes[]){value, ZEROS(10), ZEROS(300)},
                                       .inode_count = 3});
        break;
    case 13:
        RUN(GET, file);
        break;
    default:
        RUN(SET, file, .value = value, .options = rng_below(&rng, 4) ? KV_OPT_TTL : 0, .ttl_ms = 3000);
    }
}

static void eviction_keeps_its_rules_and_a_replica_stays_equal(void **state)
{
    for (enum evict_policy policy = EVICT_NONE; policy <= EVICT_TTL; policy++) {
        struct store_sink sink = {.on_effect = on_effect};
        cache_open(policy);
        cache.store.options.memory_bytes_max = SMALL_LIMIT;
        replica = tree_new(0, 0, 0, 0755, cache.store.state.last_time_ns);
        store_add_sink(&cache.store, &sink);
        evictions = 0;
        for (int i = 0; i < REQUESTS; i++) {
            uint64_t index = cache.store.state.index, inodes = replica->inode_count;
            random_request();
            if (cache.reply.error == -ENOSPC) /* a rejected request has created nothing */
                assert_true(replica->inode_count <= inodes);
            else if (cache.reply.error)
                assert_true(cache.store.state.index <= index + 1);
            assert_true(store_used(&cache.store) <= SMALL_LIMIT + SMALL_LIMIT / 16);
            cache.now_ms++;
            if (i % 50 == 0)
                advance_ms(0);
        }
        print_message("%s: %u evictions, %llu writes rejected\n", evict_policy_names[policy], evictions,
                      (unsigned long long)cache.store.stats.rejected);
        assert_true(evictions > 0);
        char *expected = tree_dump(cache.store.state.tree), *found = tree_dump(replica);
        assert_int_equal(tree_dump_compare(expected, found), 0);
        free(expected);
        free(found);
        store_remove_sink(&cache.store, &sink);
        tree_free(replica);
        cache_close(state);
    }
}

int main(void)
{
    rng = rng_start("eviction");
    const struct CMUnitTest tests[] = {cmocka_unit_test(eviction_keeps_its_rules_and_a_replica_stays_equal)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
