/* Generated loads of several tools that share a full LRU cache through a mount, beside an exact LRU that knows which
 * files belong together. A seed determines all requests. */
#ifndef KV_TESTS_SUPPORT_MIXED_LOAD_H
#define KV_TESTS_SUPPORT_MIXED_LOAD_H

#include <stdint.h>

/* Each mix also has a tool that stores single files with plain names. */
enum mixed_tools {
    MIX_PROJECTS, /* twelve projects, each with a directory like ccache's */
    MIX_FLAT,     /* three flat directories of hashes: Gradle's, PHP's sessions, and joblib's results */
    MIX_PACKAGES, /* packages like Yarn's, and git repositories with loose objects */
    MIX_KINDS,
};

enum mixed_arrival {
    ARRIVAL_SLOW,     /* the tools fill the cache in a day */
    ARRIVAL_COPIED,   /* their directories are copied in at once, and take 60 % of the cache */
    ARRIVAL_FAILOVER, /* they fill the cache in a day, and a replica then takes over */
    ARRIVAL_KINDS,
};

struct mixed_load {
    enum mixed_tools tools;
    enum mixed_arrival arrival;
    bool has_limit; /* a directory's limit evicts, and not maxmemory */
    bool has_du;    /* du(1) runs whenever an eighth of the cache has been written */
    unsigned files; /* the approximate capacity */
    uint64_t seed;
};

struct mixed_result {
    double hit_percent, exact_percent;
    unsigned partial_reads; /* that found only a part of a package */
};

extern const char *const mixed_tools_names[MIX_KINDS], *const mixed_arrival_names[ARRIVAL_KINDS];

/* Measures from the end of the arrival, until three times the capacity has been written. */
struct mixed_result mixed_load_run(const struct mixed_load *load);

#endif
