#include "fsd/cache/pending_writes.h"

#include "fsd/cache/lookup_counts.h"
#include "fsd/keeper/records.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

enum { PAGE_BYTES = 4096 }; /* divides every page size */

struct pending_write {
    struct pending_write *next;
    const void *call; /* NULL once the drop is queued */
    uint64_t id, start, end;
    size_t bytes; /* of the allocation */
    char *data;   /* follows is_filled; NULL if lost in a crash */
    bool is_saved;
    bool is_filled[]; /* for each page of the range */
};

int pending_writes_add(struct pending_writes *writes, const void *call, uint64_t id, uint64_t offset, struct bytes data)
{
    size_t pages = data.len / PAGE_BYTES + 2, bytes = sizeof(struct pending_write) + pages + data.len;
    if (writes->bytes + bytes > PENDING_WRITES_BYTES_MAX)
        return 0;
    struct pending_write *write = malloc(bytes), **link = &writes->oldest;
    if (!write)
        return -ENOMEM;
    *write = (struct pending_write){.call = call, .id = id, .start = offset, .end = offset + data.len, .bytes = bytes};
    memset(write->is_filled, 0, pages);
    write->data = data.data ? memcpy(write->is_filled + pages, data.data, data.len) : NULL;
    while (*link)
        link = &(*link)->next;
    *link = write;
    writes->bytes += bytes;
    return 0;
}

void pending_writes_end(struct pending_writes *writes, const void *call, bool awaits_drop)
{
    for (struct pending_write **link = &writes->oldest, *write; (write = *link);) {
        if (write->call != call) {
            link = &write->next;
        } else if (awaits_drop) {
            write->call = NULL;
            return;
        } else {
            *link = write->next;
            writes->bytes -= write->bytes;
            free(write);
        }
    }
}

void pending_writes_on_dropped(struct pending_writes *writes) { pending_writes_end(writes, NULL, false); }

void pending_writes_on_fill(struct pending_writes *writes, uint64_t id, uint64_t offset, uint64_t size)
{
    for (struct pending_write *write = writes->oldest; write; write = write->next) {
        uint64_t first = write->start / PAGE_BYTES;
        uint64_t end = MIN((offset + size) / PAGE_BYTES, howmany(write->end, PAGE_BYTES));
        for (uint64_t page = MAX(first, howmany(offset, PAGE_BYTES)); write->id == id && page < end; page++)
            write->is_filled[page - first] = true;
    }
}

int pending_writes_apply(const struct pending_writes *writes, uint64_t id, uint64_t offset, struct bytes *data,
                         struct buf *copy)
{
    for (const struct pending_write *write = writes->oldest; write; write = write->next) {
        uint64_t end = MIN(offset + data->len, write->end);
        for (uint64_t at = MAX(offset, write->start), len; write->id == id && at < end; at += len) {
            len = MIN(end - at, PAGE_BYTES - at % PAGE_BYTES);
            if (write->is_filled[at / PAGE_BYTES - write->start / PAGE_BYTES])
                continue;
            if (!write->data)
                return -EIO;
            if (!copy->len && buf_append(copy, data->data, data->len) < 0)
                return -ENOMEM;
            memcpy(copy->data + (at - offset), write->data + (at - write->start), len);
            data->data = copy->data;
        }
    }
    return 0;
}

void pending_writes_save(struct pending_writes *writes, struct journal *journal, bool even_if_saved)
{
    for (struct pending_write *write = writes->oldest; write; write = write->next) {
        if (write->call || ((write->is_saved || !write->data) && !even_if_saved))
            continue;
        const struct journal_record record = {RECORD_STALE_RANGE, .flags = (uint32_t)(write->end - write->start),
                                              .ino = ino_of_id(write->id), .value = write->start};
        journal_append(journal, record, (struct bytes){0});
        write->is_saved = writes->has_records = true;
    }
}

void pending_writes_visit(const struct pending_writes *writes, void (*visit)(void *user, uint64_t id), void *user)
{
    for (const struct pending_write *write = writes->oldest; write; write = write->next)
        visit(user, write->id);
}
