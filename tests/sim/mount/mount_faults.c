/* The violations that kvfs is known to have. They are counted, but do not fail a run. Delete a row with its fix. */
#include "tests/sim/mount/mount_sim.h"

#include <stddef.h>

#define IN(workload) (1u << WORKLOAD_##workload)

enum {
    ANY = 0xffff,
    LOCAL_APPENDS = IN(APPEND) | IN(WRITEBACK) | IN(MIXED),
    LOCAL_RESIZES = LOCAL_APPENDS | IN(RESIZE),
    SERVER = 1 << SETTING_ROOT | 1 << SETTING_USER,
    EMBEDDED = 1 << SETTING_EMBEDDED | 1 << SETTING_EMBEDDED_USER,
};

static const struct {
    enum mount_violation kind;
    unsigned workloads, settings;
} faults[] = {
    /* "A write on the same host" in kvfs(8). */
    {VIOLATION_BESIDE, ANY, ANY},
    {VIOLATION_BESIDE_NULLS, ANY, ANY},
    {VIOLATION_LATE_NULLS, ANY, ANY},
    /* A READ fails while a local write or a worker blocks its size, and the kernel repeats it at most once. */
    {VIOLATION_EINTR, ANY, ANY},
    /* An embedded mount reads within the cached size without a getattr, so no barrier follows its own write. */
    {VIOLATION_OVERTAKING, ANY, EMBEDDED},
    {VIOLATION_REFETCHED, ANY, EMBEDDED},
    {VIOLATION_NULLS, LOCAL_RESIZES | IN(SLOW_WRITE), EMBEDDED},
    {VIOLATION_UNWRITTEN, LOCAL_APPENDS, EMBEDDED},
    /* Without OPEN, an append goes through the page cache, and is split at a page that is not cached. */
    {VIOLATION_SPLIT, LOCAL_APPENDS, EMBEDDED},
    /* The kernel must apply a lookup with new permissions, and shows its size before it drops the pages. */
    {VIOLATION_LOOKUP_SIZE, ANY, ANY},
    /* The kernel neither completes nor resets a partial listing that has lost its page or its last name. */
    {VIOLATION_UNCACHED_LISTING, ANY, SERVER},
};

unsigned mount_faults_known(const struct mount_options *options)
{
    unsigned known = 0;
    for (size_t i = 0; i < sizeof faults / sizeof *faults; i++)
        if (faults[i].workloads & 1u << options->workload && faults[i].settings & 1u << options->setting)
            known |= 1u << faults[i].kind;
    return known;
}
