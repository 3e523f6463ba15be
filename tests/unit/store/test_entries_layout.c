/* Tests that what a directory holds decides how it is evicted, and not how it arrived. */
#include "kvcore/tree/dir_policy.h"
#include "tests/support/load_driver.h"
#include "tests/support/mixed_load.h"

#include <inttypes.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { CAPACITY = 1000, FILES_MAX = CAPACITY * 7 / 10, SMALL = 64, LARGE = CAPACITY * 4 / 10, WHOLE = 0 };

/* The files of "ci/tool". In a pattern, X is a hexadecimal digit, Z a letter or digit, N the number of the item, and F
 * the number of the file in its item. */
static const struct layout {
    const char *pattern, *extra; /* `extra` is one further file, or NULL */
    unsigned files;
    unsigned item_files; /* that are evicted together, or WHOLE */
} layouts[] = {
    /* ccache, Go's build cache, pip, and numbers in buckets */
    {"ccache/X/X/ZZZZZZZZZZZZZZZZZZZZZZZZZZZZZZZR", "ccache/ccache.conf", SMALL, 1},
    {"XX/XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX-d", "trim.txt", LARGE, 1},
    {"http-v2/X/X/X/X/X/XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", NULL, SMALL, 1},
    {"X/N", NULL, SMALL, 1},
    /* Gradle, Turborepo, sessions and joblib */
    {"build-cache-1/XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", "build-cache-1/gc.properties", SMALL, 1},
    {"XXXXXXXXXXXXXXXX.tar.zst", NULL, SMALL, 1},
    {"sess_ZZZZZZZZZZZZZZZZZZZZZZZZZZ", NULL, LARGE, 1},
    {"XXXXXXXX-XXXX-XXXX-XXXX-XXXXXXXXXXXX.json", NULL, SMALL, 1},
    {"module/function/XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX/partF", "module/function/func_code.py", SMALL, 2},
    {"lib/gradle-8.5/XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", NULL, SMALL, 1},
    {"XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX.js", NULL, LARGE, 1},
    /* results of a build that have hashes inside, as in Nx */
    {"1N738518056560249699/dist/Fabcdef0123456789.png", NULL, SMALL * 3 / 2, 12},
    /* caches of packages: Yarn, Go, cargo and Maven */
    {"v6/npm-pN-1.0.0/node_modules/pN/mF.js", NULL, LARGE, 8},
    {"example.com/orgN/lib@v1.2.3/mF.go", NULL, LARGE, 8},
    {"registry/src/index-6f17d22bba15001f/crateN-0.1.0/src/mF.rs", "config.toml", LARGE, 8},
    {"org/libN/3.12.0/partF", NULL, LARGE, 4},
    /* more than half of the cache */
    {"thumbnailN.jpg", NULL, FILES_MAX, 1},
    {"pN/lib/mF", NULL, FILES_MAX, 10},

    /* git, OCI, Hugging Face, a web site and Spark */
    {"objects/XX/XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", "refs/heads/main", SMALL, WHOLE},
    {".git/objects/XX/XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", ".git/refs/heads/main", LARGE, WHOLE},
    {"blobs/sha256/XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", "index.json", SMALL, WHOLE},
    {"blobs/XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", "refs/main", SMALL, WHOLE},
    {"static/mainN.XXXXXXXXXXXXXXXXXXXX.css", NULL, SMALL, WHOLE},
    {"static/XXXXXXXXXXXXXXXXXXXX.js", "server.js", SMALL, WHOLE},
    {"part-N-XXXXXXXX-XXXX-XXXX-XXXX-XXXXXXXXXXXX.csv", "_SUCCESS", SMALL, WHOLE},
    /* names that only resemble keys */
    {"XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", "version", 6, WHOLE},
    {"0000000000000000N.log", NULL, SMALL, WHOLE},
    {"N/data", NULL, SMALL, WHOLE},
    {"terminfo/Z/termN", NULL, SMALL * 3 / 2, WHOLE},
    {"terminfo/6X/termN", NULL, SMALL, WHOLE},
    {"DescribeReservedInstancesModificationsResultHandlerN.class", NULL, SMALL, WHOLE},
    {"HG002_S1_LN_R1_I2.fastq", NULL, SMALL, WHOLE},
    {"9e107d9d372bb6826bd81d3542a419d6-N.parquet", NULL, SMALL, WHOLE},
    {"gems/gemN-1.2.3/lib.rb", NULL, SMALL, WHOLE},
};

enum arrival { WRITTEN_SLOWLY, COPIED, BEFORE_THE_POLICY, BEFORE_A_FAILOVER, ARRIVALS };

static struct {
    const struct layout *layout;
    struct rng rng;
    char paths[FILES_MAX + 1][LOAD_PATH_BYTES];
    unsigned count, filled;
} tree;

static void expand(const char *pattern, unsigned item, unsigned file, uint64_t seed, char path[LOAD_PATH_BYTES])
{
    struct rng rng = {seed * FILES_MAX + item};
    path += sprintf(path, "ci/tool/");
    for (; *pattern; pattern++) {
        if (*pattern == 'N' || *pattern == 'F')
            path += sprintf(path, "%u", *pattern == 'N' ? item : file);
        else if (*pattern == 'X' || *pattern == 'Z')
            *path++ = "0123456789abcdefghijklmnopqrstuvwxyz"[rng_below(&rng, *pattern == 'X' ? 16 : 36)];
        else
            *path++ = *pattern;
    }
    *path = '\0';
}

static void begin(const struct layout *layout, enum evict_policy policy, bool has_limit, uint64_t seed)
{
    uint64_t bytes = CAPACITY * (LOAD_VALUE_BYTES + 200);
    unsigned item_files = layout->item_files == WHOLE ? 1 : layout->item_files;
    tree.layout = layout;
    tree.rng.state = seed;
    tree.filled = 0;
    for (tree.count = 0; tree.count < layout->files; tree.count++)
        expand(layout->pattern, tree.count / item_files, tree.count % item_files, seed, tree.paths[tree.count]);
    if (layout->extra)
        snprintf(tree.paths[tree.count++], LOAD_PATH_BYTES, "ci/tool/%s", layout->extra);

    load_begin(&(struct load_options){policy, has_limit ? LOAD_ROOMY_BYTES : bytes, has_limit ? bytes : 0, seed,
                                      .has_replica = true});
}

static void fill(unsigned files)
{
    char path[LOAD_PATH_BYTES];
    for (unsigned i = 0; i < files; i++) {
        snprintf(path, sizeof path, "ci/other%u", tree.filled++);
        load_write(path);
    }
}

static void write_tree(int64_t pause_s, bool is_shuffled)
{
    unsigned order[FILES_MAX + 1];
    for (unsigned i = 0; i < tree.count; i++) {
        unsigned other = is_shuffled ? (unsigned)rng_below(&tree.rng, i + 1) : i;
        order[i] = i;
        order[i] = order[other];
        order[other] = i;
    }
    for (unsigned i = 0; i < tree.count; i++, load_advance_ns(pause_s * 1000000000))
        load_write(tree.paths[order[i]]);
}

/* Turns the cache over while one file is in use, and returns how many files of the tree remain. */
static unsigned count_survivors(void)
{
    unsigned count = 0;
    for (unsigned i = 0; i < 6 * CAPACITY / 10; i++, load_advance_ns(1000000000)) {
        assert_true(load_read(tree.paths[0]));
        fill(10);
    }
    for (unsigned i = 0; i < tree.count; i++)
        count += load_find(tree.paths[i]) != NULL;
    return count;
}

static void expect_survivors(const char *context)
{
    unsigned expected = tree.layout->item_files == WHOLE ? tree.count : tree.layout->item_files;
    unsigned count = count_survivors();
    if (count != expected)
        fail_msg("%s, %s: %u files remain instead of %u", tree.layout->pattern, context, count, expected);
    load_end();
}

static void same_tree_is_evicted_alike_however_it_arrived(void **state)
{
    (void)state;
    uint64_t seed = rng_seed();
    for (unsigned i = 0; i < sizeof layouts / sizeof *layouts * ARRIVALS * 2; i++) {
        const struct layout *layout = &layouts[i / 2 / ARRIVALS];
        enum arrival arrival = i / 2 % ARRIVALS;
        char context[64];
        snprintf(context, sizeof context, "arrival %d, limit %u, seed %" PRIu64, arrival, i & 1, seed);
        begin(layout, arrival == BEFORE_THE_POLICY ? EVICT_NONE : EVICT_LRU, i & 1, seed);

        write_tree(arrival == WRITTEN_SLOWLY ? 3600 : 0, arrival == COPIED);
        evict_set_policy(&load_store()->evict, EVICT_LRU);
        if (arrival == BEFORE_A_FAILOVER) {
            fill((CAPACITY - tree.count) / 2);
            load_fail_over();
        }
        expect_survivors(context);
    }
}

static void large_packages_stay_whole(void **state)
{
    static const struct layout packages[] = {
        {"lib/python3.11/site-packages/pN/mF.py", NULL, LARGE, WHOLE},
        {"lib/python3.11/site-packages/pN/mF.py", "pyvenv.cfg", FILES_MAX, WHOLE},
        {"node_modules/.pnpm/pN@1.0.0/index.js", "package.json", LARGE, WHOLE},
        {"src/mN.c", ".git/HEAD", CAPACITY * 6 / 10, WHOLE},
        {"lib/appN-1.2/ebin/app.beam", "bin/erl", LARGE, WHOLE},
        {"lib/libN-1.2.3.jar", NULL, LARGE, WHOLE},
    };
    (void)state;
    for (unsigned i = 0; i < sizeof packages / sizeof *packages * 2; i++) {
        begin(&packages[i / 2], EVICT_LRU, i & 1, rng_seed());
        fill(CAPACITY);
        write_tree(0, false);
        expect_survivors("in a full cache");
    }
}

static void one_large_file_outweighs_many_small_hashes(void **state)
{
    static const struct layout package = {"XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", "weights.bin", 300, WHOLE};
    (void)state;
    for (uint64_t seed = 1; seed <= 4; seed++) {
        begin(&package, EVICT_LRU, false, seed);
        load_create_parents(tree.paths[0]);
        for (unsigned i = 0; i + 1 < tree.count; i++)
            assert_int_equal(LOAD_EXECUTE(tree.paths[i], KV_OP_SET), 0);
        static const char weights[200000];
        assert_int_equal(LOAD_EXECUTE("ci/tool/weights.bin", KV_OP_SET, .value = bytes_make(weights, sizeof weights)),
                         0);
        expect_survivors("beside a large file");
    }
}

static void stray_manifest_does_not_let_a_cache_take_the_whole_store(void **state)
{
    static const struct layout sessions = {"sess_XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", "index.html", FILES_MAX, 1};
    (void)state;
    begin(&sessions, EVICT_LRU, false, rng_seed());
    load_store()->options.memory_bytes_max = FILES_MAX * LOAD_VALUE_BYTES * 5 / 4;
    write_tree(0, false);
    expect_survivors("above three quarters");
}

static void repository_that_gets_its_refs_last_stays_whole(void **state)
{
    static const struct layout repository = {"objects/XX/XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", "refs/main", SMALL, WHOLE};
    (void)state;
    for (int has_limit = 0; has_limit < 2; has_limit++) {
        begin(&repository, EVICT_LRU, has_limit, rng_seed());
        fill(CAPACITY);
        for (unsigned i = 0; i < tree.count; i++, fill(5))
            load_write(tree.paths[i]);
        assert_false(dir_policy_is_package(load_find("ci/tool")));
        expect_survivors("in a full cache");
    }
}

static void published_directory_is_a_cache_only_if_it_is_large_and_has_hashes(void **state)
{
    static const struct layout published[] = {
        {"X/XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", NULL, LARGE, 1},
        {"X/XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", NULL, SMALL, WHOLE},
        {"XXXXXXXXXXXXXXXXXXXXXXXXXXXXXXXX", NULL, LARGE, 1},
        {"apps/appN-1.2.3/ebin", NULL, LARGE, WHOLE},
    };
    (void)state;
    for (unsigned i = 0; i < sizeof published / sizeof *published; i++) {
        begin(&published[i], EVICT_LRU, false, rng_seed());
        write_tree(0, false);
        assert_int_equal(LOAD_EXECUTE("ci/tool", KV_OP_RENAME, .target = kv_ref_key(bytes_of("ci/tmp"))), 0);
        assert_int_equal(LOAD_EXECUTE("ci/tmp", KV_OP_RENAME, .target = kv_ref_key(bytes_of("ci/tool"))), 0);
        expect_survivors("published");
    }
}

static void mixed_caches_are_within_three_points_of_an_exact_lru(void **state)
{
    (void)state;
    for (unsigned i = 0; i < MIX_KINDS * ARRIVAL_KINDS * 4; i++) {
        const struct mixed_load load = {i / 4 / ARRIVAL_KINDS, i / 4 % ARRIVAL_KINDS, i & 2, i & 1, 3000, 1};
        struct mixed_result result = mixed_load_run(&load);
        assert_float_equal(result.hit_percent, result.exact_percent, 3);
        assert_int_equal(result.partial_reads, 0);
    }
}

/* Nothing but the birth times tells these caches from packages. They survive a failover, but not a copy. */
static void plain_names_are_a_cache_if_they_have_arrived_over_time(void **state)
{
    static const struct layout slow = {"thumbnailN.jpg", NULL, LARGE, 1}, fast = {"partN.csv", NULL, LARGE, WHOLE};
    (void)state;
    for (unsigned i = 0; i < 4; i++) {
        begin(i & 1 ? &slow : &fast, EVICT_LRU, false, rng_seed());
        write_tree(i & 1 ? 3600 : 0, false);
        if (i & 2)
            load_fail_over();
        expect_survivors(i & 2 ? "after a failover" : "on one node");
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(same_tree_is_evicted_alike_however_it_arrived),
        cmocka_unit_test(large_packages_stay_whole),
        cmocka_unit_test(one_large_file_outweighs_many_small_hashes),
        cmocka_unit_test(stray_manifest_does_not_let_a_cache_take_the_whole_store),
        cmocka_unit_test(repository_that_gets_its_refs_last_stays_whole),
        cmocka_unit_test(published_directory_is_a_cache_only_if_it_is_large_and_has_hashes),
        cmocka_unit_test(mixed_caches_are_within_three_points_of_an_exact_lru),
        cmocka_unit_test(plain_names_are_a_cache_if_they_have_arrived_over_time),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
