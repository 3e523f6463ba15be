/* Generated loads on a full cache, in one process and under a virtual clock. A load reads items, and writes each one
 * that it misses. It creates directories with mkdir, as a mount does. A seed determines all requests. */
#ifndef KV_TESTS_SUPPORT_CACHE_LOAD_H
#define KV_TESTS_SUPPORT_CACHE_LOAD_H

#include "kvcore/tree/evict.h"

enum cache_load_kind {
    /* These create their directories a day before the files. */
    LOAD_FLAT,       /* one directory with ten times as many names as fit, and a Zipf exponent of 0.8 */
    LOAD_PROJECTS,   /* the same, but files of similar popularity share a directory */
    LOAD_HOT_DIR,    /* one directory is read in a loop, and the files of another are never read again */
    LOAD_MOSTLY_HOT, /* the same, but the first directory takes most of the cache */
    LOAD_UNITS,      /* single files; one name in eight is a unit of eight files */
    /* These create their directories with the first files. */
    LOAD_PACKAGES, /* single files beside entries, which are renamed into place */
    LOAD_CCACHE,   /* 16 x 16 directories, created on demand */
    LOAD_GO,       /* 256 directories, created at the start */
    LOAD_SESSIONS, /* one directory, in which the newest files are the most popular */
    LOAD_KINDS,
};

enum cache_bound {
    BOUND_MAXMEMORY,
    BOUND_LIMIT,       /* the limited directory is alone in its store */
    BOUND_SMALL_LIMIT, /* most of the store's inodes are outside it, and idle */
    BOUND_KINDS,
};

struct cache_load {
    enum cache_load_kind kind;
    enum cache_bound bound;
    enum evict_policy policy;
    unsigned files;  /* the capacity, which is the same for each bound */
    unsigned fill_s; /* the time in which the cache fills; the reads then continue at that rate */
    bool is_cached;  /* the store sees a file's next read only after a probe, as with a mount */
    uint64_t seed;
};

struct cache_load_result {
    double hit_percent;
    double cpu_ns; /* for each read, including the writes after a miss */
};

extern const char *const cache_load_names[LOAD_KINDS];

/* Fills the cache, replaces its contents twice, and then measures. Aborts if a write fails. */
struct cache_load_result cache_load_run(const struct cache_load *load);

#endif
