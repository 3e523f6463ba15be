#include "kvcore/persist/aof/salt.h"

#include "kvcore/base/error.h"
#include "kvcore/persist/aof/segment.h"
#include "kvcore/persist/aof/segment_list.h"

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
    struct segment_list segments = {0};
    uint64_t salt = 0;
    int rc = segment_list_read(disk, &segments);
    for (size_t i = segments.count; rc == 0 && i-- > 0;)
        if (segments.first[i] <= first_index)
            rc = read_salt(disk, segments.first[i], &salt);
    free(segments.first);
    if (rc < 0)
        return rc;
    *ret_salt = salt;
    return 0;
}
