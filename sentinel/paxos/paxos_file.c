#include "sentinel/paxos/paxos_file.h"

#include "kvcore/base/crc32c.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/varint.h"

#include <errno.h>
#include <stdio.h>

#define MAGIC "KVFPAXOS"

enum {
    VERSION = 1,
    MAGIC_BYTES = sizeof MAGIC - 1,
    CRC_AT = MAGIC_BYTES + 4,
    HEADER_BYTES = CRC_AT + 4,
    FILE_BYTES_MAX = REGISTER_VALUE_BYTES_MAX + 4096,
};

/* The CRC covers the file name, so a renamed file is detected as corrupt. */
static uint32_t crc_of(const char *name, const char *header, struct bytes content)
{
    return crc32c(crc32c(crc32c(0, name, strlen(name)), header, CRC_AT), content.data, content.len);
}

static const char empty_header[HEADER_BYTES];

/* Writes and syncs `path`, which will be read under `name`. The file is truncated last, so that it keeps its blocks. */
static int write_file(struct disk *disk, const char *path, unsigned flags, const char *name, struct bytes content)
{
    char header[HEADER_BYTES] = MAGIC;
    struct disk_file *file;
    put_u32(header + MAGIC_BYTES, VERSION);
    put_u32(header + CRC_AT, crc_of(name, header, content));
    int rc = disk_open(disk, path, DISK_WRITE | flags, &file);
    if (rc < 0)
        return rc;
    rc = disk_write(file, 0, header, HEADER_BYTES);
    if (rc == 0)
        rc = disk_write(file, HEADER_BYTES, content.data, content.len);
    if (rc == 0)
        rc = disk_truncate(file, HEADER_BYTES + content.len);
    if (rc == 0)
        rc = disk_sync(file);
    disk_close(file);
    return rc;
}

int paxos_file_save(struct disk *disk, const char *name, struct bytes content)
{
    char temporary[PAXOS_FILE_NAME_BYTES];
    snprintf(temporary, sizeof temporary, "next-%s.tmp", name);
    int rc = write_file(disk, temporary, DISK_CREATE, name, content);
    if (rc == 0)
        rc = disk_rename(disk, temporary, name);
    return rc < 0 ? rc : disk_sync_names(disk);
}

static int create_if_missing(struct disk *disk, const char *name)
{
    struct disk_file *file = NULL;
    int rc = disk_open(disk, name, DISK_WRITE | DISK_CREATE, &file);
    disk_close(file);
    return rc;
}

static int mark_empty(struct disk *disk, const char *name)
{
    struct disk_file *file = NULL;
    int rc = disk_open(disk, name, DISK_WRITE, &file);
    if (rc == 0)
        rc = disk_write(file, 0, empty_header, HEADER_BYTES);
    disk_close(file);
    return rc;
}

int paxos_file_save_alternating(struct disk *disk, const char *name, struct bytes content,
                                enum paxos_file_location *location)
{
    char spare[PAXOS_FILE_NAME_BYTES];
    bool uses_spare = *location == PAXOS_FILE_MAIN;
    const char *target = uses_spare ? spare : name;
    int rc;
    snprintf(spare, sizeof spare, PAXOS_SPARE_PREFIX "%s", name);
    if (*location != PAXOS_FILE_UNKNOWN)
        rc = write_file(disk, target, 0, target, content);
    else if ((rc = create_if_missing(disk, spare)) == 0)
        rc = paxos_file_save(disk, name, content);
    if (rc == 0)
        rc = mark_empty(disk, uses_spare ? name : spare);
    *location = rc < 0 ? PAXOS_FILE_UNKNOWN : uses_spare ? PAXOS_FILE_SPARE : PAXOS_FILE_MAIN;
    return rc;
}

static int read_whole(struct disk_file *file, struct buf *out)
{
    uint64_t size;
    int rc = disk_size(file, &size);
    if (rc == 0)
        rc = size > FILE_BYTES_MAX ? -EBADMSG : buf_reserve(out, size + 1);
    int64_t len = rc < 0 ? rc : disk_read(file, 0, out->data, size);
    if (len < 0)
        return (int)len;
    out->len = (size_t)len;
    return 0;
}

int paxos_file_load(struct disk *disk, const char *name, struct buf *content)
{
    struct disk_file *file;
    content->len = 0;
    int rc = disk_open(disk, name, 0, &file);
    if (rc < 0)
        return rc;
    rc = read_whole(file, content);
    disk_close(file);
    if (rc < 0 || !content->len)
        return rc < 0 ? rc : -ENODATA;

    /* mark_empty zeroes only the header, and leaves the old content after it. */
    const char *header = content->data;
    if (content->len >= HEADER_BYTES && memcmp(header, empty_header, HEADER_BYTES) == 0)
        return -ENODATA;

    /* The CRC covers the version and is checked first, so that corruption is not mistaken for a newer format. */
    if (content->len < HEADER_BYTES || memcmp(header, MAGIC, MAGIC_BYTES) != 0 ||
        get_u32(header + CRC_AT) !=
            crc_of(name, header, bytes_make(header + HEADER_BYTES, content->len - HEADER_BYTES)))
        return -EBADMSG;
    if (get_u32(header + MAGIC_BYTES) != VERSION)
        return -ENOTSUP;

    buf_consume(content, HEADER_BYTES);
    return 0;
}
