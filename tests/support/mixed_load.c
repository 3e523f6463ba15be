#include "tests/support/mixed_load.h"

#include "kvcore/base/buf_array.h"
#include "kvcore/base/check.h"
#include "kvcore/tree/file_counts.h"
#include "tests/support/load_driver.h"

#include <inttypes.h>
#include <sys/param.h>
#include <xxhash.h>

enum {
    ITEMS_PER_FILE = 4, /* of the capacity */
    PLAIN_PERIOD = 3,   /* one item in this many belongs to the tool with plain names */
    PROJECTS = 12,
    PACKAGE_FILES = 8,
    REPOSITORY_FILES = 24,
    REPOSITORY_PERIOD = 10,
    COPIED_PERCENT = 60,
    MEASURED_TURNOVERS = 3,
    DU_SHARE = 8,
};

const char *const mixed_tools_names[MIX_KINDS] = {"ccache projects", "flat caches", "packages"};
const char *const mixed_arrival_names[ARRIVAL_KINDS] = {"filled slowly", "copied in", "after a failover"};

static struct {
    const struct mixed_load *load;
    struct rng rng;
    struct buf trace; /* the items that were used, in order */
    unsigned hits, partial_reads, du_files;
    uint64_t most_files;
} run;

static bool is_plain(unsigned item) { return item % PLAIN_PERIOD == 0; }

static unsigned count_files(unsigned item)
{
    if (is_plain(item) || run.load->tools == MIX_PROJECTS)
        return 1;
    if (run.load->tools == MIX_FLAT)
        return item / PLAIN_PERIOD % 3 == 2 ? 2 : 1;
    return item % REPOSITORY_PERIOD == 1 ? REPOSITORY_FILES : PACKAGE_FILES;
}

static void format_hash(uint64_t number, char hash[33])
{
    XXH128_hash_t bits = XXH3_128bits(&number, sizeof number);
    snprintf(hash, 33, "%016" PRIx64 "%016" PRIx64, bits.high64, bits.low64);
}

static void format_path(unsigned item, unsigned file, char path[LOAD_PATH_BYTES])
{
    char hash[33];
    unsigned group = item / PLAIN_PERIOD, count = count_files(item);
    format_hash(count == REPOSITORY_FILES ? (uint64_t)file << 32 | item : item, hash);

    if (is_plain(item))
        snprintf(path, LOAD_PATH_BYTES, "ci/result%u", item);
    else if (run.load->tools == MIX_PROJECTS)
        snprintf(path, LOAD_PATH_BYTES, "ci/project%u/ccache/%c/%c/%sR", group % PROJECTS, hash[0], hash[1], hash + 2);
    else if (run.load->tools == MIX_FLAT && count == 2)
        snprintf(path, LOAD_PATH_BYTES, "ci/joblib/module/function/%s/part%u", hash, file);
    else if (run.load->tools == MIX_FLAT)
        snprintf(path, LOAD_PATH_BYTES, "ci/%s%s", group % 3 ? "sessions/sess_" : "gradle/build-cache-1/", hash);
    else if (count == PACKAGE_FILES)
        snprintf(path, LOAD_PATH_BYTES, "ci/yarn/v6/npm-p%u-1.0.0/lib/m%u.js", item, file);
    else if (file + 1 < count)
        snprintf(path, LOAD_PATH_BYTES, "ci/repository%u/objects/%.2s/%s", item, hash, hash + 2);
    else
        snprintf(path, LOAD_PATH_BYTES, "ci/repository%u/refs/heads/main", item);
}

/* Reads one file of the item, and writes the item if any of its files is missing. */
static void use(unsigned item)
{
    char path[LOAD_PATH_BYTES];
    unsigned count = count_files(item), found = 0;
    CHECK(buf_append(&run.trace, &item, sizeof item) == 0);
    for (unsigned file = 0; file < count; file++) {
        format_path(item, file, path);
        found += load_find(path) != NULL;
    }

    format_path(item, 0, path);
    if (found == count) {
        run.hits += load_read(path);
        return;
    }

    run.partial_reads += found > 0;
    for (unsigned file = 0; file < count; file++) {
        format_path(item, file, path);
        load_write(path);
    }
    run.most_files = MAX(run.most_files, inode_dir_part(load_find("ci"))->below.files);
}

static unsigned count_items(void)
{
    return run.load->files * ITEMS_PER_FILE / (run.load->tools == MIX_PACKAGES ? 6 : 1);
}

static void use_until_written(unsigned files)
{
    while (load_written_files() < files) {
        unsigned before = load_written_files();
        use(load_random_rank(&run.rng, count_items()));
        load_advance_ns((load_written_files() - before) * (86400 * 1000000000ll / run.load->files));

        if (run.load->has_du && load_written_files() >= run.du_files) {
            load_inspect_all();
            run.du_files = load_written_files() + run.load->files / DU_SHARE;
        }
    }
}

/* Most copied items are unpopular, as in a cache that has been in use for long. */
static void copy_in(void)
{
    for (unsigned item = count_items(); load_written_files() < run.load->files * COPIED_PERCENT / 100; item--)
        if (!is_plain(item))
            use(item);
}

/* Replays the trace on an exact LRU of as many files as the store held at most. Counts the hits from `first` on. */
static unsigned count_exact_hits(size_t first)
{
    const unsigned *trace = (const unsigned *)run.trace.data;
    size_t *last_use = calloc(count_items() + 1, sizeof *last_use); /* the index in the trace plus 1, or 0 */
    unsigned hits = 0, files = 0;
    CHECK(last_use);
    for (size_t at = 0, oldest = 0; at < run.trace.len / sizeof *trace; at++) {
        hits += at >= first && last_use[trace[at]];
        files += last_use[trace[at]] ? 0 : count_files(trace[at]);
        last_use[trace[at]] = at + 1;

        for (; files > run.most_files; oldest++) {
            if (last_use[trace[oldest]] != oldest + 1)
                continue; /* the item was used again later */
            last_use[trace[oldest]] = 0;
            files -= count_files(trace[oldest]);
        }
    }
    free(last_use);
    return hits;
}

struct mixed_result mixed_load_run(const struct mixed_load *load)
{
    uint64_t bytes = load->files * (uint64_t)(LOAD_VALUE_BYTES + 2 * NAME_CHARGE_BYTES);
    memset(&run, 0, sizeof run);
    run.load = load;
    run.rng.state = load->seed;
    load_begin(&(struct load_options){.policy = EVICT_LRU,
                                      .memory_bytes = load->has_limit ? LOAD_ROOMY_BYTES : bytes,
                                      .limit_bytes = load->has_limit ? bytes : 0,
                                      .hash_seed = load->seed,
                                      .is_cached = true,
                                      .has_replica = load->arrival == ARRIVAL_FAILOVER});

    if (load->arrival == ARRIVAL_COPIED)
        copy_in();
    else
        use_until_written(load->files);
    if (load->arrival == ARRIVAL_FAILOVER)
        load_fail_over();

    size_t first = run.trace.len / sizeof(unsigned);
    run.hits = 0;
    use_until_written(load_written_files() + MEASURED_TURNOVERS * load->files);
    double reads = (double)(run.trace.len / sizeof(unsigned) - first);
    struct mixed_result result = {100 * run.hits / reads, 100 * count_exact_hits(first) / reads, run.partial_reads};

    load_end();
    buf_close(&run.trace);
    return result;
}
