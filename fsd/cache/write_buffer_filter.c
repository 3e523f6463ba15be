/* Flushes and awaits the changes of all files that a filter selects. */
#include "fsd/cache/write_buffer_internal.h"

void write_buffer_flush_matching(struct write_buffer *buffer, write_buffer_filter *matches, const void *user,
                                 bool with_truncations)
{
    for (struct write_buffer_file *file = TAILQ_FIRST(&buffer->pending), *next; file; file = next) {
        next = TAILQ_NEXT(file, pending_link);
        if (matches(user, file->id))
            write_buffer_flush(buffer, file->id, with_truncations);
    }
}

bool write_buffer_are_flushed(const struct write_buffer *buffer, write_buffer_filter *matches, const void *user,
                              uint64_t number)
{
    const struct write_buffer_change *change = TAILQ_FIRST(&buffer->all);
    for (; change && change->number <= number; change = TAILQ_NEXT(change, buffer_link))
        if (change->is_due && change == TAILQ_FIRST(&change->file->changes) && matches(user, change->file->id))
            return false;
    return true;
}
