#include "kvcore/engine/clock_checkpoint.h"

#include "kvcore/base/crc32c.h"
#include "kvcore/base/varint.h"

#include <string.h>

enum { AT_BOOT_ID = 8, AT_OFFSET = 16, AT_AHEAD = 24, AT_INDEX = 32, AT_CRC = 44, CHECKPOINT_BYTES = 48 };
enum { STEP_AT_NOTICED = 8, STEP_AT_DELTA = 16, STEP_AT_CRC = 24, STEP_BYTES = 28 };
enum { FILE_BYTES_MAX = CHECKPOINT_BYTES + CLOCK_STEPS_MAX * STEP_BYTES };

static const char magic[8] = {'K', 'V', 'F', 'S', 'T', 'I', 'M', 'E'};

bool clock_checkpoint_load(struct disk *disk, struct expiry_checkpoint *ret_checkpoint, struct clock_steps *ret_steps)
{
    char bytes[FILE_BYTES_MAX];
    struct disk_file *file;
    if (disk_open(disk, CLOCK_CHECKPOINT_NAME, 0, &file) < 0)
        return false;
    int64_t len = disk_read(file, 0, bytes, sizeof bytes);
    disk_close(file);
    if (len < CHECKPOINT_BYTES || memcmp(bytes, magic, sizeof magic) != 0 ||
        crc32c(0, bytes, AT_CRC) != get_u32(bytes + AT_CRC))
        return false;
    ret_checkpoint->boot_id = get_u64(bytes + AT_BOOT_ID);
    ret_checkpoint->clock.offset_ns = (int64_t)get_u64(bytes + AT_OFFSET);
    ret_checkpoint->clock.wall_offset_ns = (int64_t)get_u64(bytes + AT_AHEAD);
    ret_checkpoint->index = get_u64(bytes + AT_INDEX);
    ret_steps->count = 0;
    for (const char *at = bytes + CHECKPOINT_BYTES; bytes + len - at >= STEP_BYTES; at += STEP_BYTES)
        if (crc32c(0, at, STEP_AT_CRC) == get_u32(at + STEP_AT_CRC))
            clock_steps_add(ret_steps, (struct clock_step){get_u64(at), (int64_t)get_u64(at + STEP_AT_NOTICED),
                                                           (int64_t)get_u64(at + STEP_AT_DELTA)});
    return true;
}

void clock_checkpoint_save(struct disk *disk, const struct expiry_checkpoint *checkpoint,
                           const struct clock_steps *steps)
{
    char bytes[FILE_BYTES_MAX] = {0};
    struct disk_file *file;
    memcpy(bytes, magic, sizeof magic);
    put_u64(bytes + AT_BOOT_ID, checkpoint->boot_id);
    put_u64(bytes + AT_OFFSET, (uint64_t)checkpoint->clock.offset_ns);
    put_u64(bytes + AT_AHEAD, (uint64_t)checkpoint->clock.wall_offset_ns);
    put_u64(bytes + AT_INDEX, checkpoint->index);
    put_u32(bytes + AT_CRC, crc32c(0, bytes, AT_CRC));
    char *at = bytes + CHECKPOINT_BYTES;
    for (size_t i = 0; i < steps->count; i++, at += STEP_BYTES) {
        put_u64(at, steps->list[i].index);
        put_u64(at + STEP_AT_NOTICED, (uint64_t)steps->list[i].noticed_ns);
        put_u64(at + STEP_AT_DELTA, (uint64_t)steps->list[i].delta_ns);
        put_u32(at + STEP_AT_CRC, crc32c(0, at, STEP_AT_CRC));
    }
    if (disk_open(disk, CLOCK_CHECKPOINT_NAME, DISK_WRITE | DISK_CREATE | DISK_TRUNCATE, &file) < 0)
        return;
    (void)disk_write(file, 0, bytes, (size_t)(at - bytes));
    disk_close(file);
}
