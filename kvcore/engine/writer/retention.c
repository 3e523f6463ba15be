#include "kvcore/engine/writer/retention.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/snapshot/snapshot.h"

#include <stdlib.h>

enum {
    SPACE_DIVISOR = 4,
    STRIDE_DIVISOR = 3, /* the history's snapshots are this fraction of its span or of its space apart */
    NS_PER_MS = 1000000,
};

/* Selects the bases of a history that starts at bases[0]. Returns its size. */
static uint64_t select_history(const struct recovery_base *bases, size_t count, int64_t span_ms, uint64_t bytes_max,
                               bool *ret_kept)
{
    uint64_t bytes = 0, stride_bytes = 0;
    for (size_t i = 0, last = 0; i < count; i++) {
        int64_t stride_ms = llabs(bases[i].time_ns / NS_PER_MS - bases[last].time_ns / NS_PER_MS);
        ret_kept[i] = i == 0 || stride_ms >= span_ms / STRIDE_DIVISOR || stride_bytes >= bytes_max / STRIDE_DIVISOR;
        if (ret_kept[i]) {
            last = i;
            stride_bytes = 0;
            bytes += bases[i].bytes;
        }
        stride_bytes += bases[i].log_bytes;
        bytes += bases[i].log_bytes;
    }
    return bytes;
}

static bool covers_span(const struct retention_policy *policy, const struct recovery_base *base)
{
    return !policy->history_ms || (base->time_ns && base->time_ns <= policy->now_ns - policy->history_ms * NS_PER_MS);
}

void retention_plan(const struct retention_policy *policy, const struct recovery_base *bases, size_t count,
                    uint64_t free_bytes, bool *ret_kept)
{
    size_t end = count > policy->keep ? count - policy->keep : count > 1 && !bases[0].is_snapshot, first = end;
    uint64_t bytes_max = free_bytes / SPACE_DIVISOR;
    for (size_t i = 0; i < count; i++) {
        ret_kept[i] = i >= end;
        bytes_max += ret_kept[i] ? 0 : (bases[i].bytes + bases[i].log_bytes) / SPACE_DIVISOR;
    }
    if (bytes_max > policy->history_bytes_max)
        bytes_max = policy->history_bytes_max;
    while (first > 0 && !covers_span(policy, &bases[first]))
        first--;
    while (select_history(bases + first, end - first, policy->history_ms, bytes_max, ret_kept + first) > bytes_max)
        ret_kept[first++] = false;
}

static int list_bases(struct disk *disk, struct recovery_base **ret_bases, size_t *ret_count)
{
    struct recovery_files files = {0};
    struct nodeconf conf;
    int64_t created_ns = nodeconf_load(disk, &conf, NULL) == 0 ? conf.initial.time_ns : 0;
    int rc = recovery_files_list(disk, &files);
    if (rc == 0)
        rc = recovery_base_list(disk, &files, created_ns, ret_bases, ret_count);
    recovery_files_close(&files);
    return rc;
}

static int remove_obsolete(struct disk *disk, struct aof *aof, const struct retention_policy *policy,
                           const struct recovery_base *bases, size_t count)
{
    uint64_t synced;
    size_t oldest = 0;
    bool *kept = calloc(count, sizeof *kept);
    if (!kept)
        return -ENOMEM;
    retention_plan(policy, bases, count, disk_free_bytes(disk), kept);
    while (!kept[oldest])
        oldest++;
    int rc = disk_sync_names(disk);
    if (rc == 0 && aof) {
        (void)aof_sync(aof, &synced); /* closes old segments; the next write to the log reports any failure */
        rc = aof_remove_until(aof, bases[oldest].index);
    }
    for (size_t i = 0; rc == 0 && i < count; i++) {
        char name[LOG_NAME_BYTES];
        snapshot_name(bases[i].index, name);
        if (bases[i].is_snapshot && !kept[i])
            rc = disk_remove(disk, name);
    }
    free(kept);
    return rc;
}

int retention_scan(struct disk *disk, struct snapshot_files *ret_files)
{
    struct snapshot_files files = {0};
    struct recovery_base *bases = NULL;
    size_t count = 0;
    int rc = list_bases(disk, &bases, &count);
    if (rc < 0)
        return rc;
    for (size_t i = 0; i < count; i++) {
        files.count += bases[i].is_snapshot;
        files.bytes += bases[i].bytes;
        if (!files.oldest.time_ns)
            files.oldest = bases[i];
    }
    free(bases);
    *ret_files = files;
    return 0;
}

int retention_prune(struct disk *disk, struct aof *aof, const struct retention_policy *policy,
                    struct snapshot_files *ret_files)
{
    struct recovery_base *bases = NULL;
    size_t count = 0;
    CHECK(policy->keep > 0);
    int rc = list_bases(disk, &bases, &count);
    if (rc == 0 && count)
        rc = remove_obsolete(disk, aof, policy, bases, count);
    free(bases);
    return rc < 0 ? rc : retention_scan(disk, ret_files);
}
