#include "tests/support/cache_load.h"

#include "kvcore/base/check.h"
#include "kvcore/tree/file_counts.h"
#include "tests/support/load_driver.h"

#include <time.h>

enum {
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
    int64_t read_interval_ns;
    unsigned reads;
} run;

/* --- the loads --- */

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
        snprintf(path, PATH_BYTES, "ci/cache/%u",
                 run.reads / READS_PER_SESSION - load_random_rank(&run.rng, 2 * files));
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
    if (load_read(path))
        return true;
    const char *filled = run.load->kind == LOAD_PACKAGES ? "ci/cache/01/tmp" : dir;
    for (unsigned i = 0; i < PACKAGE_FILES; i++) {
        snprintf(path, sizeof path, "%s/%u", filled, i);
        load_write(path);
    }
    if (filled != dir)
        CHECK(LOAD_EXECUTE(filled, KV_OP_RENAME, .target = kv_ref_key(bytes_of(dir))) == 0);
    return false;
}

/* Returns whether the read was a hit. */
static bool use_next_item(void)
{
    char path[PATH_BYTES];
    unsigned rank = load_random_rank(&run.rng, ITEMS_PER_FILE * run.load->files);
    bool has_packages = run.load->kind == LOAD_UNITS || run.load->kind == LOAD_PACKAGES;
    run.reads++;
    load_advance_ns(run.read_interval_ns);
    if (has_packages && rank % PACKAGE_PERIOD == 0)
        return use_package(rank);
    choose_file(rank, path);
    if (load_read(path))
        return true;
    load_write(path);
    return false;
}

static void create_directories(void)
{
    static const unsigned counts[LOAD_KINDS] = {[LOAD_FLAT] = 1,       [LOAD_PROJECTS] = PROJECTS, [LOAD_HOT_DIR] = 2,
                                                [LOAD_MOSTLY_HOT] = 2, [LOAD_UNITS] = 2,           [LOAD_GO] = 256};
    char path[PATH_BYTES];
    for (unsigned i = 0; i < counts[run.load->kind]; i++) {
        snprintf(path, sizeof path, "ci/cache/%02x/", i);
        load_create_parents(path);
    }
    if (run.load->kind == LOAD_UNITS)
        CHECK(LOAD_EXECUTE("ci/cache/01", KV_OP_SETXATTR, .name = bytes_of(XATTR_EVICT), .value = bytes_of("unit")) ==
              0);
    if (run.load->kind < LOAD_PACKAGES)
        load_advance_ns(86400 * SECOND_NS);
}

/* --- a run --- */

static void begin_run(const struct cache_load *load, uint64_t memory_bytes, uint64_t limit_bytes)
{
    memset(&run, 0, sizeof run);
    run.load = load;
    run.rng.state = load->seed;
    load_begin(&(struct load_options){load->policy, memory_bytes, limit_bytes, .is_cached = load->is_cached});
    create_directories();
}

static void create_neighbors(void)
{
    char path[PATH_BYTES];
    for (unsigned i = 0; i < NEIGHBORS_PER_FILE * run.load->files; i++) {
        snprintf(path, sizeof path, "neighbors/%u", i);
        CHECK(LOAD_EXECUTE(path, KV_OP_SET) == 0);
    }
}

static void run_until_written(unsigned files)
{
    while (load_written_files() < files)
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
    begin_run(load, LOAD_ROOMY_BYTES, 0);
    run_until_written(load->files);
    uint64_t memory_bytes = store_used(load_store());
    uint64_t limit_bytes = file_counts_bytes(load_store()->state.tree, load_find("ci"));
    int64_t read_interval_ns = load->fill_s * SECOND_NS / run.reads;
    load_end();

    if (load->bound == BOUND_MAXMEMORY)
        begin_run(load, memory_bytes, 0);
    else
        begin_run(load, LOAD_ROOMY_BYTES, limit_bytes);
    if (load->bound == BOUND_SMALL_LIMIT)
        create_neighbors();
    run.read_interval_ns = read_interval_ns;
    run_until_written((1 + TURNOVERS) * load->files);
    struct cache_load_result result = measure();
    load_end();
    return result;
}
