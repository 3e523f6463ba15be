#include "kvcore/persist/snapshot/snapshot_reader.h"

#include "kvcore/base/error.h"
#include "kvcore/base/varint.h"

#include <stdio.h>
#include <stdlib.h>

/* READ_BYTES is small enough that the data is still in the CPU cache when it is decoded. */
enum { BUFFER_BYTES = 2 * BLOCK_BYTES_MAX, READ_BYTES = 256 << 10 };

/* Discards the consumed bytes, and reads more of the file into the buffer. */
static int fill(struct snapshot_reader *reader)
{
    reader->filled -= reader->at;
    memmove(reader->buffer, reader->buffer + reader->at, reader->filled);
    reader->offset += reader->at;
    reader->at = 0;
    if (!reader->file)
        return 0;
    size_t space = BUFFER_BYTES - reader->filled;
    int64_t got = disk_read(reader->file, reader->offset + reader->filled, reader->buffer + reader->filled,
                            space < READ_BYTES ? space : READ_BYTES);
    if (got < 0)
        return (int)got;
    reader->filled += (size_t)got;
    return 0;
}

static struct bytes unread(const struct snapshot_reader *reader)
{
    return bytes_make(reader->buffer + reader->at, reader->filled - reader->at);
}

/* Returns the offset of the next valid block of this snapshot in possibly corrupt bytes, or bytes.len if there is
 * none. */
static size_t find_block(const struct snapshot_reader *reader, struct bytes bytes, struct block_header *ret_header)
{
    size_t at = 0;
    for (; at + BLOCK_HEADER_BYTES <= bytes.len; at++)
        if (block_is_plausible(bytes.data + at, ret_header) && ret_header->number >= reader->number &&
            block_check(bytes_make(bytes.data + at, bytes.len - at), reader->seed, ret_header) == 0)
            return at;
    return bytes.len;
}

/* Counts the valid blocks after the corruption. */
static uint64_t count_valid_blocks(struct snapshot_reader *reader)
{
    uint64_t count = 0;
    struct block_header header;
    while (fill(reader) == 0 && reader->filled >= BLOCK_HEADER_BYTES) {
        size_t skip = find_block(reader, unread(reader), &header);
        if (skip < reader->filled) {
            count++;
            skip += header.length;
        } else { /* a block may start in the last bytes, so keep them */
            skip = reader->filled > BLOCK_BYTES_MAX ? reader->filled - BLOCK_BYTES_MAX : reader->filled;
        }
        reader->at = skip;
    }
    return count;
}

static int report_corruption(struct snapshot_reader *reader, uint64_t offset, const char *reason)
{
    reader->corruption->offset = offset;
    snprintf(reader->corruption->text, sizeof reader->corruption->text, "%s", reason);
    reader->corruption->valid_after = 0;
    if (reader->seed)
        reader->corruption->valid_after = count_valid_blocks(reader);
    return -EBADMSG;
}

static int read_header(struct snapshot_reader *reader)
{
    int rc = fill(reader);
    if (rc < 0)
        return rc;
    rc = snapshot_header_decode(unread(reader), &reader->header, &reader->seed);
    if (rc == -ENODATA)
        return report_corruption(reader, 0, "the file ends inside its header");
    if (rc == -EBADMSG)
        return report_corruption(reader, 0, "the header has a wrong magic number or checksum");
    reader->at = SNAPSHOT_HEADER_BYTES;
    reader->has_header = rc == 0;
    return rc;
}

int snapshot_reader_open(struct snapshot_reader *reader, struct disk *disk, const char *name,
                         struct log_corruption *ret_corruption)
{
    *reader = (struct snapshot_reader){.corruption = ret_corruption};
    snprintf(ret_corruption->file, sizeof ret_corruption->file, "%s", name);
    reader->buffer = malloc(BUFFER_BYTES);
    if (!reader->buffer)
        return -ENOMEM;
    int rc = disk_open(disk, name, DISK_STREAM, &reader->file);
    if (rc == 0)
        rc = disk_size(reader->file, &reader->size);
    if (rc == 0)
        rc = read_header(reader);
    if (rc < 0)
        snapshot_reader_close(reader);
    return rc;
}

int snapshot_reader_begin(struct snapshot_reader *reader, struct log_corruption *ret_corruption)
{
    *reader = (struct snapshot_reader){.corruption = ret_corruption, .buffer = malloc(BUFFER_BYTES)};
    return reader->buffer ? 0 : -ENOMEM;
}

size_t snapshot_reader_put(struct snapshot_reader *reader, struct bytes bytes)
{
    (void)fill(reader);
    size_t space = BUFFER_BYTES - reader->filled, len = bytes.len < space ? bytes.len : space;
    memcpy(reader->buffer + reader->filled, bytes.data, len);
    reader->filled += len;
    return len;
}

int snapshot_reader_poll(struct snapshot_reader *reader)
{
    struct block_header header;
    if (!reader->has_header) {
        int rc = unread(reader).len < SNAPSHOT_HEADER_BYTES ? 0 : read_header(reader);
        if (rc < 0 || !reader->has_header)
            return rc;
    }
    return reader->ended ? unread(reader).len > 0 : block_check(unread(reader), reader->seed, &header) != -ENODATA;
}

void snapshot_reader_close(struct snapshot_reader *reader)
{
    disk_close(reader->file);
    free(reader->buffer);
    *reader = (struct snapshot_reader){0};
}

static int check_end(struct snapshot_reader *reader)
{
    int rc = reader->filled == reader->at ? fill(reader) : 0;
    if (rc < 0)
        return rc;
    return reader->filled > reader->at
               ? report_corruption(reader, reader->offset + reader->at, "there is data after the end block")
               : 0;
}

int snapshot_reader_next(struct snapshot_reader *reader, struct block_header *ret_header, struct bytes *ret_payload)
{
    if (reader->ended)
        return check_end(reader);
    struct block_header header;
    int rc;
    while ((rc = block_check(unread(reader), reader->seed, &header)) == -ENODATA) {
        size_t before = unread(reader).len;
        rc = fill(reader);
        if (rc < 0)
            return rc;
        if (unread(reader).len == before) {
            rc = -ENODATA;
            break;
        }
    }
    reader->current = reader->offset + reader->at;
    if (rc == -ENODATA)
        return report_corruption(reader, reader->current,
                                 unread(reader).len ? "the file ends inside this block, or the block's length is wrong"
                                                    : "the file ends before its end block");
    if (rc == -EBADMSG)
        return report_corruption(reader, reader->current, "the block has a wrong checksum");
    if (header.number != reader->number || (header.kind == BLOCK_SLOTS) != (header.number == 0))
        return report_corruption(reader, reader->current, "the block is out of sequence");
    *ret_payload = bytes_make(unread(reader).data + BLOCK_HEADER_BYTES, header.length - BLOCK_HEADER_BYTES);
    *ret_header = header;
    reader->at += header.length;
    reader->number++;
    reader->ended = header.kind == BLOCK_END;
    return 1;
}

int snapshot_reader_reject(struct snapshot_reader *reader, const char *reason)
{
    return report_corruption(reader, reader->current, reason);
}
