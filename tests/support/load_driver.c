#include "tests/support/load_driver.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/tree/mutate/apply.h"

#include <inttypes.h>
#include <math.h>

static struct {
    struct load_options options;
    int64_t now_ns;
    struct store stores[2], *primary;
    struct session session;
    struct mem mem;
    struct radix leased; /* the ids of the inodes that the mount has cached */
    struct radix used;   /* those of them whose use it has reported */
    unsigned written_files;
} run;

static int64_t real_ns(struct clock *clock)
{
    (void)clock;
    return 1700000000 * 1000000000ll + run.now_ns;
}

static int64_t mono_ms(struct clock *clock)
{
    (void)clock;
    return 1 + run.now_ns / 1000000;
}

static bool wants_nothing(struct store_holder *holder, uint64_t id)
{
    (void)holder, (void)id;
    return false;
}

static bool is_cached(struct store_holder *holder, uint64_t id, bool recall)
{
    (void)holder;
    bool was_cached = radix_find(&run.leased, id);
    if (was_cached && recall) {
        radix_remove(&run.leased, &run.mem, id);
        radix_remove(&run.used, &run.mem, id);
    }
    return was_cached;
}

static void replicate(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    struct effect copy = *effect;
    (void)sink, (void)from;
    copy.cached_dir = copy.cached_inode = NULL;
    CHECK(tree_apply(run.stores[1].state.tree, &copy) == 0);
}

static void connect_to(struct store *store)
{
    static struct store_holder holder = {.wants = wants_nothing, .is_cached = is_cached};
    run.primary = store;
    store_session_begin(store, &run.session);
    store->holder = run.options.is_cached ? &holder : NULL;
}

static void disconnect(void)
{
    run.primary->holder = NULL;
    for (uint64_t id = 0; radix_next(&run.leased, id, &id);)
        is_cached(NULL, id, true);
    store_session_end(run.primary, &run.session);
}

void load_begin(const struct load_options *options)
{
    static struct clock clock = {real_ns, mono_ms};
    static struct store_sink sink = {.on_effect = replicate};
    const struct store_options store_options = {.memory_bytes_max = options->memory_bytes,
                                                .eviction = options->policy,
                                                .hash_seed = options->hash_seed,
                                                .root_mode = 0755,
                                                .clock = &clock};
    memset(&run, 0, sizeof run);
    run.options = *options;
    for (size_t i = 0; i < 2; i++)
        CHECK(store_init(&run.stores[i], &store_options) == 0);
    if (options->has_replica)
        store_add_sink(&run.stores[0], &sink);
    connect_to(&run.stores[0]);

    char text[LOAD_PATH_BYTES];
    load_create_parents("ci/");
    snprintf(text, sizeof text, "%" PRIu64, options->limit_bytes);
    if (options->limit_bytes)
        CHECK(LOAD_EXECUTE("ci", KV_OP_SETXATTR, .name = bytes_of(XATTR_LIMIT), .value = bytes_of(text)) == 0);
}

void load_end(void)
{
    disconnect();
    for (size_t i = 0; i < 2; i++)
        store_close(&run.stores[i]);
}

struct store *load_store(void) { return run.primary; }

void load_advance_ns(int64_t ns) { run.now_ns += ns; }

void load_fail_over(void)
{
    CHECK(run.options.has_replica && run.primary == &run.stores[0]);
    disconnect();
    run.stores[1].state.index = run.stores[0].state.index;
    connect_to(&run.stores[1]);
}

static int execute(struct kv_request request)
{
    static struct kv_reply reply;
    run.now_ns += 1000;
    store_execute(run.primary, &run.session, &request, &reply);
    return reply.error;
}

int load_execute(const char *path, struct kv_request request)
{
    request.inode = kv_ref_key(bytes_of(path));
    return execute(request);
}

struct inode *load_find(const char *path)
{
    static struct lookup_result found;
    return tree_walk(run.primary->state.tree, bytes_of(path), false, INT64_MIN, &found) == 0 ? found.inode : NULL;
}

void load_create_parents(const char *path)
{
    for (const char *slash = strchr(path, '/'); slash; slash = strchr(slash + 1, '/')) {
        char dir[LOAD_PATH_BYTES] = {0};
        memcpy(dir, path, (size_t)(slash - path));
        if (!load_find(dir))
            CHECK(LOAD_EXECUTE(dir, KV_OP_MKDIR) == 0);
    }
}

void load_write(const char *path)
{
    static const char zeros[LOAD_VALUE_BYTES];
    load_create_parents(path);
    CHECK(LOAD_EXECUTE(path, KV_OP_SET, .value = bytes_make(zeros, sizeof zeros)) == 0);
    run.written_files++;
}

bool load_read(const char *path)
{
    struct inode *file = run.options.is_cached ? load_find(path) : NULL;
    if (file && radix_find(&run.used, file->id))
        return true;
    if (file) {
        CHECK(radix_set(&run.leased, &run.mem, file->id, file) == 0);
        CHECK(radix_set(&run.used, &run.mem, file->id, file) == 0);
    }
    return LOAD_EXECUTE(path, KV_OP_GET) == 0;
}

unsigned load_written_files(void) { return run.written_files; }

void load_inspect_all(void)
{
    const struct inode *top = load_find("ci");
    for (const struct dentry *name = inode_dir_dentry(top); name; name = tree_next_in_subtree(top, name)) {
        struct inode *inode = dentry_inode(name);
        if (radix_find(&run.leased, inode->id))
            continue;
        CHECK(execute((struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(inode->id), .options = KV_OPT_PEEK}) ==
              0);
        CHECK(radix_set(&run.leased, &run.mem, inode->id, inode) == 0);
    }
}

unsigned load_random_rank(struct rng *rng, unsigned count)
{
    double uniform = (double)rng_below(rng, 1 << 30) / (1 << 30);
    return (unsigned)pow(1 + uniform * (pow(count + 1, 0.2) - 1), 5) - 1;
}
