#include "kvcore/persist/aof/salt.h"

#include "kvcore/base/error.h"
#include "kvcore/persist/aof/file_index.h"
#include "kvcore/persist/aof/segment.h"

#include <stdlib.h>

/* Returns 1 and sets *ret_salt, or returns 0 if the header is incomplete, corrupt or of a newer version. */
static int read_salt(struct disk *disk, uint64_t first_index, uint64_t *ret_salt)
{
    char name[LOG_NAME_BYTES], bytes[SEGMENT_HEADER_BYTES];
    struct segment_header header;
    struct disk_file *file;
    segment_name(first_index, name);
    int rc = disk_open(disk, name, 0, &file);
    if (rc < 0)
        return rc;
    int64_t got = disk_read(file, 0, bytes, sizeof bytes);
    disk_close(file);
    if (got < 0)
        return (int)got;
    if (segment_header_decode(bytes_make(bytes, (size_t)got), &header) < 0)
        return 0;
    *ret_salt = header.salt;
    return 1;
}

int salt_find(struct disk *disk, uint64_t first_index, uint64_t *ret_salt)
{
    struct file_index_list segments = {.index_of = segment_index_of};
    uint64_t salt = 0;
    int rc = file_index_list(disk, &segments, 1);
    for (size_t i = segments.count; rc == 0 && i-- > 0;)
        if (segments.indexes[i] <= first_index)
            rc = read_salt(disk, segments.indexes[i], &salt);
    free(segments.indexes);
    if (rc < 0)
        return rc;
    *ret_salt = salt;
    return 0;
}
