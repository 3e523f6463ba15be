/* See "Log segment" in docs/dev/formats.md for the layout of the header and of sync markers. */
#include "kvcore/persist/aof/segment.h"

#include "kvcore/base/crc32c.h"
#include "kvcore/base/error.h"
#include "kvcore/base/varint.h"
#include "kvcore/persist/aof/file_index.h"

#include <inttypes.h>
#include <stdio.h>

static const char magic[8] = {'K', 'V', 'F', 'S', 'L', 'O', 'G', '\n'};

enum { AT_VERSION = 8, AT_SALT_LOW = 12, AT_EPOCH = 16, AT_FIRST = 24, AT_SYNCED = 32, AT_SALT_HIGH = 40, AT_CRC = 44 };

void segment_name(uint64_t first_index, char name[LOG_NAME_BYTES])
{
    snprintf(name, LOG_NAME_BYTES, "log-%020" PRIu64 ".aof", first_index);
}

bool segment_index_of(const char *name, uint64_t *ret_first_index)
{
    return file_index_parse(name, segment_name, ret_first_index);
}

void segment_header_encode(const struct segment_header *header, char out[SEGMENT_HEADER_BYTES])
{
    memset(out, 0, SEGMENT_HEADER_BYTES);
    memcpy(out, magic, sizeof magic);
    put_u32(out + AT_VERSION, header->salt ? SEGMENT_VERSION : 1);
    put_u32(out + AT_SALT_LOW, (uint32_t)header->salt);
    put_u32(out + AT_SALT_HIGH, (uint32_t)(header->salt >> 32));
    put_u64(out + AT_EPOCH, header->epoch);
    put_u64(out + AT_FIRST, header->first_index);
    put_u64(out + AT_SYNCED, header->synced_index);
    put_u32(out + AT_CRC, crc32c(0, out, AT_CRC));
}

int segment_header_decode(struct bytes bytes, struct segment_header *ret_header)
{
    if (bytes.len < SEGMENT_HEADER_BYTES)
        return -ENODATA;
    if (memcmp(bytes.data, magic, sizeof magic) != 0 || crc32c(0, bytes.data, AT_CRC) != get_u32(bytes.data + AT_CRC))
        return -EBADMSG;
    if (get_u32(bytes.data + AT_VERSION) > SEGMENT_VERSION)
        return KV_VERSION;
    ret_header->epoch = get_u64(bytes.data + AT_EPOCH);
    ret_header->first_index = get_u64(bytes.data + AT_FIRST);
    ret_header->synced_index = get_u64(bytes.data + AT_SYNCED);
    ret_header->salt = (uint64_t)get_u32(bytes.data + AT_SALT_HIGH) << 32 | get_u32(bytes.data + AT_SALT_LOW);
    return 0;
}

static uint32_t marker_seed(uint64_t offset)
{
    char bytes[8];
    put_u64(bytes, offset);
    return crc32c(0, bytes, sizeof bytes);
}

void segment_marker_encode(uint64_t salt, uint64_t offset, uint64_t synced_index, char *out)
{
    put_u64(out + FRAME_HEADER_BYTES, synced_index);
    if (salt)
        put_u64(out + MARKER_UNSALTED_BYTES, salt);
    frame_seal(out, segment_marker_bytes(salt), FRAME_MARKER, marker_seed(offset));
}

static int read_marker(struct bytes bytes, uint64_t offset, struct segment_frame *frame)
{
    /* Check the length first: a value can imitate any number of long markers, and each would cost a checksum. */
    if (!segment_is_marker_length(get_u32(bytes.data + 4)))
        return -EBADMSG;
    int rc = frame_check(bytes, marker_seed(offset), &frame->length);
    if (rc < 0)
        return rc;
    frame->kind = FRAME_MARKER;
    frame->synced_index = get_u64(bytes.data + FRAME_HEADER_BYTES);
    frame->salt = frame->length == MARKER_BYTES ? get_u64(bytes.data + MARKER_UNSALTED_BYTES) : 0;
    return 0;
}

int segment_frame_read(struct bytes bytes, uint64_t offset, struct segment_frame *ret_frame)
{
    if (bytes.len >= FRAME_HEADER_BYTES && bytes.data[8] == FRAME_MARKER)
        return read_marker(bytes, offset, ret_frame);
    int rc = record_read(bytes, &ret_frame->record);
    if (rc < 0)
        return rc;
    ret_frame->kind = FRAME_RECORD;
    ret_frame->length = ret_frame->record.length;
    return 0;
}
