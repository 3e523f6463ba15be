/* Runs random requests of every kind on a store with nested limits, under each eviction policy. After each request, a
 * naive walk checks the limits. A replica applies the encoded effects, and is sometimes replaced by a snapshot of the
 * store. At the end, the whole log is replayed. All these trees must have the same sums, limits and entries.
 */
#include "kvcore/persist/snapshot/snapshot.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"
#include "kvcore/tree/mutate/apply.h"
#include "kvcore/tree/mutate/effect_codec.h"
#include "tests/support/cache_fixture.h"
#include "tests/support/disk_sim.h"
#include "tests/support/resp_request.h"

enum { REQUESTS = 4000, SNAPSHOT_PERIOD = 500, LIMITS_MAX = 64 };

static const struct effect_base base;
static struct rng rng;
static struct resp_builder builder;
static struct buf log_bytes;
static struct tree *replica;
static char last_write[256];

static void apply_log(struct tree *tree, size_t at)
{
    for (struct effect effect; at < log_bytes.len;) {
        assert_int_equal(effect_decode(buf_bytes(&log_bytes), &at, &base, &effect), 0);
        assert_int_equal(tree_apply(tree, &effect), 0);
    }
}

/* The store is never full, so every eviction is for a limit. */
static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    size_t at = log_bytes.len;
    (void)sink, (void)from;
    if (effect->flags & EFFECT_EVICTED)
        assert_true(inode_is_within(tree_find(replica, effect->dir),
                                    tree_find(replica, cache.store.eviction.current_limit->id)));
    assert_int_equal(effect_encode(&log_bytes, &base, effect), 0);
    apply_log(replica, at);
}

/* The requests make no holes, and set no xattr on a directory apart from its settings. */
static uint64_t walk_bytes(const struct inode *dir)
{
    uint64_t bytes = 0;
    for (const struct dentry *name = NULL; (name = dir_next(inode_dir(dir), name));) {
        const struct inode *inode = dentry_inode(name);
        struct bytes xattr, value;
        bytes += 96 + (inode_is_dir(inode) ? walk_bytes(inode) : inode_size(inode));
        for (size_t at = 0; inode_ext(inode) && inode_next_xattr(inode, &at, &xattr, &value);)
            bytes += bytes_equal(xattr, bytes_of(XATTR_DIR_FLAGS)) ? 0 : xattr.len + value.len;
    }
    return bytes;
}

static void expect_same_below(const struct tree *copy, const struct inode *dir)
{
    const struct inode *other = tree_find(copy, dir->id);
    assert_int_equal(file_counts_bytes(copy, other), walk_bytes(dir));
    assert_int_equal(dir_policy_is_entry(copy, other), dir_policy_is_entry(cache.store.state.tree, dir));
    for (const struct dentry *name = NULL; (name = dir_next(inode_dir(dir), name));)
        if (inode_is_dir(dentry_inode(name)))
            expect_same_below(copy, dentry_inode(name));
}

static void expect_same_sums(const struct tree *copy)
{
    const struct tree *tree = cache.store.state.tree;
    tree_verify(tree);
    tree_verify(copy);
    assert_int_equal(copy->limits.count, tree->limits.count);
    expect_same_below(copy, tree->root);
}

static struct tree *load_snapshot(void)
{
    struct disk *disk = disk_sim_new(1);
    struct snapshot *snapshot;
    struct snapshot_info info = {.epoch = 1, .index = 1};
    struct log_corruption corruption;
    struct tree *loaded;
    char name[LOG_NAME_BYTES];
    assert_int_equal(snapshot_start(cache.store.state.tree, disk, &info, &snapshot), 0);
    do
        assert_true(snapshot_slice(snapshot, 1 << 20) >= 0);
    while (snapshot_write(snapshot) == 0);
    snapshot_end(snapshot);
    snapshot_name(1, name);
    assert_int_equal(snapshot_load(disk, name, NULL, &loaded, &info, &corruption), 0);
    disk_free(disk);
    return loaded;
}

static unsigned below(unsigned end) { return (unsigned)rng_below(&rng, end); }

static struct kv_ref random_dir(void)
{
    unsigned a = below(3), b = below(3), c = below(2), depth = below(6);
    return depth == 0 ? key("d%u", a) : depth < 4 ? key("d%u/d%u", a, b) : key("d%u/d%u/d%u", a, b, c);
}

static struct kv_ref random_file(void) { return key("%s/f%u", random_dir().name.data, below(4)); }

static void change_setting(void)
{
    static const char *const settings[][2] = {{XATTR_LIMIT, "20000"}, {XATTR_LIMIT, "50kb"}, {XATTR_LIMIT, "150kb"},
                                              {XATTR_EVICT, "never"}, {XATTR_EVICT, "unit"}, {XATTR_EVICT, "entries"}};
    const char *const *setting = settings[below(6)];
    if (below(4) == 0 || (strcmp(setting[0], XATTR_EVICT) == 0 && below(4)))
        RUN(REMOVEXATTR, random_dir(), .name = bytes_of(setting[0]));
    else
        SETTING(random_dir(), setting[0], setting[1]);
}

static void random_redis(const char *one, const char *other, size_t len)
{
    char *text = last_write;
    const char *third = random_file().name.data;
    unsigned kind = below(6);
    if (kind == 0)
        snprintf(text, sizeof last_write, "MSET %s #%zu %s #100", one, len, other);
    else if (kind == 1)
        snprintf(text, sizeof last_write, "%s %s %s", below(2) ? "RENAME" : "COPY", one, other);
    else if (kind == 2)
        snprintf(text, sizeof last_write, "COPY %s %s REPLACE", one, other);
    else if (kind == 3)
        snprintf(text, sizeof last_write, "SET %s/below #%zu", one, len);
    else if (kind == 4)
        snprintf(text, sizeof last_write, "EXEC;APPEND %s #%zu;RENAME %s %s", one, len, one, other);
    else
        snprintf(text, sizeof last_write, "EXEC;RENAME %s %s;SET %s #%zu;COPY %s %s", one, other, one, len, other,
                 third);
    struct kv_request request = resp_build(&builder, text);
    cache_run(&request);
}

static void random_write(void)
{
    struct bytes value = ZEROS(below(12) ? below(6000) : below(80000));
    struct kv_ref file = random_file(), other = random_file();
    unsigned kind = below(20);
    snprintf(last_write, sizeof last_write, "write %u to %s and %s", kind, file.name.data, other.name.data);
    switch (kind) {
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
        RUN(RENAME, file, .target = other, .options = below(2) ? KV_OPT_EXCHANGE : 0);
        break;
    case 4:
        RUN(RENAME, random_dir(), .target = random_dir(), .options = below(2) ? KV_OPT_EXCHANGE : 0);
        break;
    case 5:
        RUN(COPY, file, .target = other, .length = value.len);
        break;
    case 6:
        RUN(SYMLINK, file, .value = bytes_of("f0"));
        break;
    case 7:
        assert_int_not_equal(RUN(UNLINK, file), -EDQUOT);
        break;
    case 8:
        RUN(SETXATTR, file, .name = bytes_of("user.x"), .value = ZEROS(below(500)));
        break;
    case 9:
        RUN(EXPIRE, below(8) ? file : random_dir(), .ttl_ms = below(300));
        break;
    case 10:
        RUN(WRITE, file, .value = value, .options = below(2) ? KV_OPT_TRUNCATE : 0);
        break;
    case 11:
        cache_run(&(struct kv_request){.op = KV_OP_MSET,
                                       .inodes = (struct kv_ref[]){file, other, random_file()},
                                       .values = (struct bytes[]){value, ZEROS(10), ZEROS(300)},
                                       .inode_count = 3});
        break;
    case 12:
    case 13:
    case 14:
        random_redis(file.name.data, other.name.data, value.len);
        break;
    default:
        RUN(SET, file, .value = value, .options = (below(2) ? KV_OPT_TTL : 0) | (below(4) ? 0 : KV_OPT_REPLACE),
            .ttl_ms = 3000);
    }
}

/* No write takes a directory above its limit, or further above it. */
static void write_within_limits(void)
{
    const struct tree *tree = cache.store.state.tree;
    struct limit_charge allowed[LIMITS_MAX];
    size_t count = 0;
    for (struct dir_limit *limit = dir_limit_next(tree, 0); limit && count < LIMITS_MAX;
         limit = dir_limit_next(tree, limit->id)) {
        uint64_t used = walk_bytes(tree_find(tree, limit->id));
        allowed[count++] = (struct limit_charge){limit->id, used > limit->max_bytes ? used : limit->max_bytes};
    }
    random_write();
    for (size_t i = 0; i < count; i++) {
        const struct inode *dir = tree_find(tree, allowed[i].limit_id);
        if (dir && walk_bytes(dir) > allowed[i].bytes)
            fail_msg("%s exceeds a limit by %llu bytes", last_write,
                     (unsigned long long)(walk_bytes(dir) - allowed[i].bytes));
    }
}

static void run_policy(enum evict_policy policy)
{
    struct store_sink sink = {.on_effect = on_effect};
    cache_open(policy);
    cache.store.options.memory_bytes_max = 1 << 30;
    struct tree *replayed = tree_new(0, 0, 0, 0755, 0);
    replica = tree_new(0, 0, 0, 0755, 0);
    store_add_sink(&cache.store, &sink);
    for (int i = 1; i <= REQUESTS; i++) {
        if (below(16) == 0)
            change_setting();
        write_within_limits();
        advance_ms(1);
        if (below(16) == 0)
            eviction_shrink_limits(&cache.store);
        if (i % SNAPSHOT_PERIOD == 0) {
            expect_same_sums(replica);
            tree_free(replica);
            expect_same_sums(replica = load_snapshot());
        }
    }
    assert_true(policy == EVICT_NONE ? cache.store.stats.evicted == 0 : cache.store.stats.evicted > 0);
    apply_log(replayed, 0);
    expect_same_sums(replayed);
    store_remove_sink(&cache.store, &sink);
    tree_free(replayed);
    tree_free(replica);
    buf_close(&log_bytes);
    resp_builder_close(&builder);
}

static void limits_hold_and_all_copies_have_the_same_sums(void **state)
{
    for (enum evict_policy policy = EVICT_NONE; policy <= EVICT_TTL; policy++) {
        run_policy(policy);
        cache_close(state);
    }
}

int main(void)
{
    rng = rng_start("dir_limit_random");
    const struct CMUnitTest tests[] = {cmocka_unit_test(limits_hold_and_all_copies_have_the_same_sums)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
