#include "kvcore/persist/recovery/recovery_files.h"

#include "kvcore/base/error.h"
#include "kvcore/persist/aof/file_index.h"
#include "kvcore/persist/aof/segment.h"
#include "kvcore/persist/snapshot/snapshot.h"

#include <stdlib.h>

static int find_sizes(struct disk *disk, struct recovery_files *files)
{
    files->sizes = calloc(files->segment_count + 1, sizeof *files->sizes);
    if (!files->sizes)
        return -ENOMEM;
    for (size_t i = 0; i < files->segment_count; i++) {
        char name[LOG_NAME_BYTES];
        struct disk_file *file;
        segment_name(files->segments[i], name);
        int rc = disk_open(disk, name, 0, &file);
        if (rc == -ENOENT) /* a running store has removed the segment since it was listed */
            continue;
        if (rc < 0)
            return rc;
        rc = disk_size(file, &files->sizes[i]);
        disk_close(file);
        if (rc < 0)
            return rc;
        files->segment_bytes += files->sizes[i];
    }
    return 0;
}

int recovery_files_list(struct disk *disk, struct recovery_files *ret_files)
{
    struct file_index_list lists[] = {{.index_of = segment_index_of}, {.index_of = snapshot_index_of}};
    int rc = file_index_list(disk, lists, 2);
    struct recovery_files files = {.segments = lists[0].indexes,
                                   .segment_count = lists[0].count,
                                   .snapshots = lists[1].indexes,
                                   .snapshot_count = lists[1].count};
    if (rc == 0)
        rc = find_sizes(disk, &files);
    if (rc < 0)
        recovery_files_close(&files);
    else
        *ret_files = files;
    return rc;
}

void recovery_files_close(struct recovery_files *files)
{
    free(files->snapshots);
    free(files->segments);
    free(files->sizes);
    *files = (struct recovery_files){0};
}
