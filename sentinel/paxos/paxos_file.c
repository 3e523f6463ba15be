#include "sentinel/paxos/paxos_file.h"

#include "kvcore/base/crc32c.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/varint.h"

#include <errno.h>

#define MAGIC     "KVFPAXOS"
#define TEMPORARY "next.tmp"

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

static int write_temporary(struct disk *disk, const char *header, struct bytes content)
{
    struct disk_file *file;
    int rc = disk_open(disk, TEMPORARY, DISK_WRITE | DISK_CREATE | DISK_TRUNCATE, &file);
    if (rc < 0)
        return rc;
    rc = disk_write(file, 0, header, HEADER_BYTES);
    if (rc == 0)
        rc = disk_write(file, HEADER_BYTES, content.data, content.len);
    if (rc == 0)
        rc = disk_sync(file);
    disk_close(file);
    return rc;
}

int paxos_file_save(struct disk *disk, const char *name, struct bytes content)
{
    char header[HEADER_BYTES] = MAGIC;
    put_u32(header + MAGIC_BYTES, VERSION);
    put_u32(header + CRC_AT, crc_of(name, header, content));
    int rc = write_temporary(disk, header, content);
    if (rc == 0)
        rc = disk_rename(disk, TEMPORARY, name);
    return rc < 0 ? rc : disk_sync_names(disk);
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
    if (rc < 0)
        return rc;
    const char *header = content->data;
    if (content->len < HEADER_BYTES || memcmp(header, MAGIC, MAGIC_BYTES) != 0 ||
        get_u32(header + CRC_AT) !=
            crc_of(name, header, bytes_make(header + HEADER_BYTES, content->len - HEADER_BYTES)))
        return -EBADMSG;
    if (get_u32(header + MAGIC_BYTES) != VERSION)
        return -ENOTSUP;
    buf_consume(content, HEADER_BYTES);
    return 0;
}
