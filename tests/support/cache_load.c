#include "tests/support/cache_load.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/tree/file_counts.h"
#include "tests/support/rng.h"

#include <inttypes.h>
#include <math.h>

enum {
    VALUE_BYTES = 4000,
    PATH_BYTES = 64,
    /* for each file of the capacity */
    ITEMS_PER_FILE = 10,
    MEASURED_READS_PER_FILE = 10,
    NEIGHBORS_PER_FILE = 10,
    PROJECTS = 200,
    PACKAGE_PERIOD = 8, /* one item in this many is a package */
    PACKAGE_FILES = 8,
    READS_PER_SESSION = 5,
    TURNOVERS = 2,
};

static const uint64_t ROOMY_BYTES = 1ull << 40;
static const int64_t SECOND_NS = 1000000000;

const char *const cache_load_names[LOAD_KINDS] = {
    [LOAD_FLAT] = "flat",
    [LOAD_PROJECTS] = "projects",
    [LOAD_HOT_DIR] = "hot-directory",
    [LOAD_MOSTLY_HOT] = "mostly-hot",
    [LOAD_UNITS] = "units",
    [LOAD_PACKAGES] = "packages",
    [LOAD_CCACHE] = "ccache",
    [LOAD_GO] = "go",
    [LOAD_SESSIONS] = "sessions",
};

static struct {
    const struct cache_load *load;
    struct rng rng;
    int64_t now_ns, read_interval_ns;
    struct store store;
    struct session session;
    struct mem mem;
    struct radix cached; /* the ids of the files that the mount has cached */
    unsigned reads, written_files;
} run;

/* --- the store and its mount --- */

static int64_t real_ns(struct clock *clock)
{
    (void)clock;
    return 1700000000 * SECOND_NS + run.now_ns;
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
    bool was_cached = radix_find(&run.cached, id);
    if (was_cached && recall)
        radix_remove(&run.cached, &run.mem, id);
    return was_cached;
}

static int execute(const char *path, struct kv_request request)
{
    static struct kv_reply reply;
    request.inode = kv_ref_key(bytes_of(path));
    run.now_ns += 1000;
    store_execute(&run.store, &run.session, &request, &reply);
    return reply.error;
}

#define EXECUTE(path, ...) execute(path, (struct kv_request){.op = __VA_ARGS__})

/* Does not count as an access. */
static struct inode *find_inode(const char *path)
{
    static struct lookup_result found;
    return tree_walk(run.store.state.tree, bytes_of(path), false, INT64_MIN, &found) == 0 ? found.inode : NULL;
}

static void create_parents(const char *path)
{
    for (const char *slash = strchr(path, '/'); slash; slash = strchr(slash + 1, '/')) {
        char dir[PATH_BYTES] = {0};
        memcpy(dir, path, (size_t)(slash - path));
        if (!find_inode(dir))
            CHECK(EXECUTE(dir, KV_OP_MKDIR) == 0);
    }
}

static void write_file(const char *path)
{
    static const char zeros[VALUE_BYTES];
    create_parents(path);
    CHECK(EXECUTE(path, KV_OP_SET, .value = bytes_make(zeros, sizeof zeros)) == 0);
    run.written_files++;
}

static bool read_file(const char *path)
{
    struct inode *file = run.load->is_cached ? find_inode(path) : NULL;
    if (file && radix_find(&run.cached, file->id))
        return true;
    if (file)
        CHECK(radix_set(&run.cached, &run.mem, file->id, file) == 0);
    return EXECUTE(path, KV_OP_GET) == 0;
}

/* --- the loads --- */

/* Returns a rank below `count`, with a continuous approximation of Zipf's distribution (exponent 0.8). */
static unsigned random_rank(unsigned count)
{
    double uniform = (double)rng_below(&run.rng, 1 << 30) / (1 << 30);
    return (unsigned)pow(1 + uniform * (pow(count + 1, 0.2) - 1), 5) - 1;
}

static void choose_hot_or_new(unsigned hot_files, unsigned new_period, char path[PATH_BYTES])
{
    if (run.reads % new_period)
        snprintf(path, PATH_BYTES, "ci/cache/00/%u", (run.reads - run.reads / new_period) % hot_files);
    else
        snprintf(path, PATH_BYTES, "ci/cache/01/%u", run.reads);
}

static void choose_file(unsigned rank, char path[PATH_BYTES])
{
    unsigned files = run.load->files, hash = rank * 2654435761u >> 24;
    switch (run.load->kind) {
    case LOAD_PROJECTS:
        snprintf(path, PATH_BYTES, "ci/cache/%02x/%u", rank * PROJECTS / (ITEMS_PER_FILE * files), rank);
        break;
    case LOAD_HOT_DIR:
        choose_hot_or_new(files / 3, 3, path);
        break;
    case LOAD_MOSTLY_HOT:
        choose_hot_or_new(files * 4 / 5, 16, path);
        break;
    case LOAD_CCACHE:
        snprintf(path, PATH_BYTES, "ci/cache/%x/%x/%u", hash / 16, hash % 16, rank);
        break;
    case LOAD_GO:
        snprintf(path, PATH_BYTES, "ci/cache/%02x/%u", hash, rank);
        break;
    case LOAD_SESSIONS:
        snprintf(path, PATH_BYTES, "ci/cache/%u", run.reads / READS_PER_SESSION - random_rank(2 * files));
        break;
    default:
        snprintf(path, PATH_BYTES, "ci/cache/00/%u", rank);
    }
}

static bool use_package(unsigned rank)
{
    char dir[PATH_BYTES / 2], path[PATH_BYTES];
    snprintf(dir, sizeof dir, "ci/cache/01/%u", rank);
    snprintf(path, sizeof path, "%s/%u", dir, run.reads % PACKAGE_FILES);
    if (read_file(path))
        return true;
    const char *filled = run.load->kind == LOAD_PACKAGES ? "ci/cache/01/tmp" : dir;
    for (unsigned i = 0; i < PACKAGE_FILES; i++) {
        snprintf(path, sizeof path, "%s/%u", filled, i);
        write_file(path);
    }
    if (filled != dir)
        CHECK(EXECUTE(filled, KV_OP_RENAME, .target = kv_ref_key(bytes_of(dir))) == 0);
    return false;
}

/* Returns whether the read was a hit. */
static bool use_next_item(void)
{
    char path[PATH_BYTES];
    unsigned rank = random_rank(ITEMS_PER_FILE * run.load->files);
    bool has_packages = run.load->kind == LOAD_UNITS || run.load->kind == LOAD_PACKAGES;
    run.reads++;
    run.now_ns += run.read_interval_ns;
    if (has_packages && rank % PACKAGE_PERIOD == 0)
        return use_package(rank);
    choose_file(rank, path);
    if (read_file(path))
        return true;
    write_file(path);
    return false;
}

static void create_directories(void)
{
    static const unsigned counts[LOAD_KINDS] = {[LOAD_FLAT] = 1,       [LOAD_PROJECTS] = PROJECTS, [LOAD_HOT_DIR] = 2,
                                                [LOAD_MOSTLY_HOT] = 2, [LOAD_UNITS] = 2,           [LOAD_GO] = 256};
    char path[PATH_BYTES];
    for (unsigned i = 0; i < counts[run.load->kind]; i++) {
        snprintf(path, sizeof path, "ci/cache/%02x/", i);
        create_parents(path);
    }
    if (run.load->kind == LOAD_UNITS)
        CHECK(EXECUTE("ci/cache/01", KV_OP_SETXATTR, .name = bytes_of(XATTR_EVICT), .value = bytes_of("unit")) == 0);
    if (run.load->kind < LOAD_PACKAGES)
        run.now_ns += 86400 * SECOND_NS;
}

/* --- a run --- */

static void begin_run(const struct cache_load *load, uint64_t memory_bytes, uint64_t limit_bytes)
{
    static struct clock clock = {real_ns, mono_ms};
    static struct store_holder holder = {.wants = wants_nothing, .is_cached = is_cached};
    const struct store_options options = {
        .memory_bytes_max = memory_bytes, .eviction = load->policy, .root_mode = 0755, .clock = &clock};
    char text[PATH_BYTES];
    memset(&run, 0, sizeof run);
    run.load = load;
    run.rng.state = load->seed;
    CHECK(store_init(&run.store, &options) == 0);
    store_session_begin(&run.store, &run.session);
    run.store.holder = load->is_cached ? &holder : NULL;
    create_parents("ci/");
    snprintf(text, sizeof text, "%" PRIu64, limit_bytes);
    if (limit_bytes)
        CHECK(EXECUTE("ci", KV_OP_SETXATTR, .name = bytes_of(XATTR_LIMIT), .value = bytes_of(text)) == 0);
    create_directories();
}

static void end_run(void)
{
    run.store.holder = NULL;
    for (uint64_t id = 0; radix_next(&run.cached, id, &id);)
        radix_remove(&run.cached, &run.mem, id);
    store_session_end(&run.store, &run.session);
    store_close(&run.store);
}

static void create_neighbors(void)
{
    char path[PATH_BYTES];
    for (unsigned i = 0; i < NEIGHBORS_PER_FILE * run.load->files; i++) {
        snprintf(path, sizeof path, "neighbors/%u", i);
        CHECK(EXECUTE(path, KV_OP_SET) == 0);
    }
}

static void run_until_written(unsigned files)
{
    while (run.written_files < files)
        use_next_item();
}

static struct cache_load_result measure(void)
{
    unsigned reads = MEASURED_READS_PER_FILE * run.load->files, hits = 0;
    clock_t start = clock();
    for (unsigned i = 0; i < reads; i++)
        hits += use_next_item();
    return (struct cache_load_result){100.0 * hits / reads, (double)(clock() - start) * 1e9 / CLOCKS_PER_SEC / reads};
}

struct cache_load_result cache_load_run(const struct cache_load *load)
{
    /* A run without a bound finds the sizes that hold load->files, and the number of reads that fill them. */
    begin_run(load, ROOMY_BYTES, 0);
    run_until_written(load->files);
    uint64_t memory_bytes = store_used(&run.store);
    uint64_t limit_bytes = file_counts_bytes(run.store.state.tree, find_inode("ci"));
    int64_t read_interval_ns = load->fill_s * SECOND_NS / run.reads;
    end_run();

    if (load->bound == BOUND_MAXMEMORY)
        begin_run(load, memory_bytes, 0);
    else
        begin_run(load, ROOMY_BYTES, limit_bytes);
    if (load->bound == BOUND_SMALL_LIMIT)
        create_neighbors();
    run.read_interval_ns = read_interval_ns;
    run_until_written((1 + TURNOVERS) * load->files);
    struct cache_load_result result = measure();
    end_run();
    return result;
}
