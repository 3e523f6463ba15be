#include "kvcore/engine/clock_checkpoint.h"

#include "kvcore/base/crc32c.h"
#include "kvcore/base/varint.h"

#include <string.h>

enum { AT_BOOT_ID = 8, AT_OFFSET = 16, AT_AHEAD = 24, AT_INDEX = 32, AT_CRC = 44, CHECKPOINT_BYTES = 48 };

static const char magic[8] = {'K', 'V', 'F', 'S', 'T', 'I', 'M', 'E'};

bool clock_checkpoint_load(struct disk *disk, struct expiry_checkpoint *ret_checkpoint)
{
    char bytes[CHECKPOINT_BYTES];
    struct disk_file *file;
    if (disk_open(disk, CLOCK_CHECKPOINT_NAME, 0, &file) < 0)
        return false;
    int64_t len = disk_read(file, 0, bytes, sizeof bytes);
    disk_close(file);
    if (len != CHECKPOINT_BYTES || memcmp(bytes, magic, sizeof magic) != 0 ||
        crc32c(0, bytes, AT_CRC) != get_u32(bytes + AT_CRC))
        return false;
    ret_checkpoint->boot_id = get_u64(bytes + AT_BOOT_ID);
    ret_checkpoint->clock.offset_ns = (int64_t)get_u64(bytes + AT_OFFSET);
    ret_checkpoint->clock.wall_offset_ns = (int64_t)get_u64(bytes + AT_AHEAD);
    ret_checkpoint->index = get_u64(bytes + AT_INDEX);
    return true;
}

void clock_checkpoint_save(struct disk *disk, const struct expiry_checkpoint *checkpoint)
{
    char bytes[CHECKPOINT_BYTES] = {0};
    struct disk_file *file;
    memcpy(bytes, magic, sizeof magic);
    put_u64(bytes + AT_BOOT_ID, checkpoint->boot_id);
    put_u64(bytes + AT_OFFSET, (uint64_t)checkpoint->clock.offset_ns);
    put_u64(bytes + AT_AHEAD, (uint64_t)checkpoint->clock.wall_offset_ns);
    put_u64(bytes + AT_INDEX, checkpoint->index);
    put_u32(bytes + AT_CRC, crc32c(0, bytes, AT_CRC));
    if (disk_open(disk, CLOCK_CHECKPOINT_NAME, DISK_WRITE | DISK_CREATE | DISK_TRUNCATE, &file) < 0)
        return;
    (void)disk_write(file, 0, bytes, sizeof bytes);
    disk_close(file);
}
