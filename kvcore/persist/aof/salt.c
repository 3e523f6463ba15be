#include "kvcore/persist/aof/salt.h"

#include "kvcore/base/error.h"
#include "kvcore/persist/aof/segment.h"
#include "kvcore/persist/recovery/recovery_files.h"

/* 1 and *ret_salt; 0: the header is incomplete, corrupt or of a newer version. */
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
    struct recovery_files files;
    uint64_t salt = 0;
    int rc = recovery_files_list(disk, true, false, &files);
    if (rc < 0)
        return rc;
    for (size_t i = files.segment_count; rc == 0 && i-- > 0;)
        if (files.segments[i] <= first_index)
            rc = read_salt(disk, files.segments[i], &salt);
    recovery_files_close(&files);
    if (rc < 0)
        return rc;
    *ret_salt = salt;
    return 0;
}
