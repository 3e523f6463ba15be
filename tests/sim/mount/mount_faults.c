/* The violations that kvfs is known to have. They are counted, but do not fail a run. Delete a row with its fix. */
#include "tests/sim/mount/mount_sim.h"

#include <stddef.h>

#define IN(workload) (1u << WORKLOAD_##workload)

enum {
    ANY = 0xffff,
    SERVER = 1 << SETTING_ROOT | 1 << SETTING_USER,
    EMBEDDED = 1 << SETTING_EMBEDDED | 1 << SETTING_EMBEDDED_USER,
};

static const struct {
    enum mount_violation kind;
    unsigned workloads, settings;
} faults[] = {
    /* "A write on the same host" in kvfs(8). */
    {VIOLATION_BESIDE, ANY, ANY},
};

unsigned mount_faults_known(const struct mount_options *options)
{
    unsigned known = 0;
    for (size_t i = 0; i < sizeof faults / sizeof *faults; i++)
        if (faults[i].workloads & 1u << options->workload && faults[i].settings & 1u << options->setting)
            known |= 1u << faults[i].kind;
    return known;
}
