#include "kvcore/engine/writer/retention.h"

#include "kvcore/base/buf.h"
#include "kvcore/base/check.h"
#include "kvcore/persist/snapshot/snapshot.h"

#include <stdlib.h>

struct snapshot_indexes {
    struct buf indexes; /* array of uint64_t */
    int rc;
};

static void on_name(const char *name, void *user)
{
    struct snapshot_indexes *found = user;
    uint64_t index;
    if (found->rc == 0 && snapshot_index_of(name, &index))
        found->rc = buf_append(&found->indexes, &index, sizeof index);
}

static int newest_first(const void *a, const void *b)
{
    const uint64_t *left = a, *right = b;
    return (*left < *right) - (*left > *right);
}

/* Lists the indexes of all snapshots, newest first. */
static int list(struct disk *disk, struct snapshot_indexes *found)
{
    int rc = disk_list(disk, on_name, found);
    rc = rc < 0 ? rc : found->rc;
    if (rc == 0 && found->indexes.len)
        qsort(found->indexes.data, found->indexes.len / sizeof(uint64_t), sizeof(uint64_t), newest_first);
    return rc;
}

static uint64_t size_of(struct disk *disk, uint64_t index)
{
    char name[LOG_NAME_BYTES];
    struct disk_file *file;
    uint64_t bytes = 0;
    snapshot_name(index, name);
    if (disk_open(disk, name, 0, &file) < 0)
        return 0;
    (void)disk_size(file, &bytes);
    disk_close(file);
    return bytes;
}

static int remove_obsolete(struct disk *disk, struct aof *aof, size_t keep, const uint64_t *indexes, size_t count)
{
    uint64_t synced;
    int rc = count ? disk_sync_names(disk) : 0;
    if (rc == 0 && count && aof)
        (void)aof_sync(aof, &synced); /* closes old segments; the next write to the log reports any failure */
    if (rc == 0 && count && aof)
        rc = aof_remove_until(aof, indexes[(keep < count ? keep : count) - 1]);
    for (size_t i = count; rc == 0 && i-- > keep;) {
        char name[LOG_NAME_BYTES];
        snapshot_name(indexes[i], name);
        rc = disk_remove(disk, name);
    }
    return rc;
}

static int prune_and_scan(struct disk *disk, struct aof *aof, size_t keep, struct snapshot_files *ret_files)
{
    struct snapshot_indexes found = {0};
    struct snapshot_files files = {0};
    int rc = list(disk, &found);
    const uint64_t *indexes = (const uint64_t *)found.indexes.data;
    size_t count = found.indexes.len / sizeof *indexes;
    if (rc == 0 && keep < SIZE_MAX)
        rc = remove_obsolete(disk, aof, keep, indexes, count);
    files.count = count < keep ? count : keep;
    for (size_t i = 0; rc == 0 && i < files.count; i++)
        files.bytes += size_of(disk, indexes[i]);
    buf_close(&found.indexes);
    if (rc == 0)
        *ret_files = files;
    return rc;
}

int retention_scan(struct disk *disk, struct snapshot_files *ret_files)
{
    return prune_and_scan(disk, NULL, SIZE_MAX, ret_files);
}

int retention_prune(struct disk *disk, struct aof *aof, size_t keep, struct snapshot_files *ret_files)
{
    CHECK(keep > 0);
    return prune_and_scan(disk, aof, keep, ret_files);
}
