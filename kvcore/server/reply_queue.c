#include "kvcore/server/reply_queue.h"

#include "kvcore/base/check.h"
#include "kvcore/base/limits.h"

#include <errno.h>

static_assert(MESSAGE_BYTES_MAX < 1u << 28, "the length of an answer fits into a note");
static_assert(DURABILITY_SYNCED < 4, "a level fits into a note");

void held_close(struct held *held)
{
    buf_close(&held->bytes);
    buf_close(&held->notes);
}

int held_note_last(struct held *held, uint32_t id, size_t start, const struct durability_wait *wait)
{
    struct held_note note = {.index = wait->index,
                             .id = id,
                             .len = (uint32_t)(held->bytes.len - start) & ((1u << 28) - 1),
                             .level = wait->level & 3u,
                             .reads = wait->is_read};
    int rc = buf_append(&held->notes, &note, sizeof note);
    if (rc < 0)
        held->bytes.len = start;
    return rc;
}

/* When all answers leave and nothing else waits to be sent, which is most common, their buffer becomes the output. */
static int move(struct held *held, size_t bytes, struct buf *out)
{
    if (bytes == held->bytes.len && out->len == 0) {
        buf_close(out);
        *out = held->bytes;
        held->bytes = (struct buf){0};
        return 0;
    }
    int rc = buf_append(out, held->bytes.data, bytes);
    if (rc == 0)
        buf_consume(&held->bytes, bytes);
    return rc;
}

int64_t held_release(struct held *held, uint64_t index, struct buf *out)
{
    const struct held_note *notes = held_notes(held);
    size_t count = held_count(held), done = 0, bytes = 0;
    for (; done < count && notes[done].index <= index; done++)
        bytes += notes[done].len;
    int rc = move(held, bytes, out);
    if (rc < 0)
        return rc;
    if (done == count)
        held_close(held); /* an idle connection holds no buffer */
    else
        buf_consume(&held->notes, done * sizeof *notes);
    return (int64_t)bytes;
}
