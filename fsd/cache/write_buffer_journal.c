/* Records which files have buffered changes or errors, and restores the errors after a restart. */
#include "fsd/cache/write_buffer_internal.h"

#include "fsd/cache/lookup_counts.h"
#include "fsd/keeper/records.h"
#include "kvcore/base/hash_set.h"

#include <errno.h>

static bool has_errors(const struct write_buffer_file *file)
{
    const struct write_buffer_handle *handle;
    LIST_FOREACH(handle, &file->handles, link)
        if (handle->error || handle->truncation_error || handle->gap_error || handle->predates_loss)
            return true;
    return file->error || file->loss != LOSS_NONE || file->has_unseen_writers;
}

static void record_handles(struct journal *journal, const struct write_buffer_file *file)
{
    const struct write_buffer_handle *handle;
    LIST_FOREACH(handle, &file->handles, link) {
        const struct record_handle_errors errors = {handle->error, handle->truncation_error, handle->gap_error,
                                                    handle->fails_next_write, handle->predates_loss};
        uint32_t flags = handle->allows_appends ? RECORD_ALLOWS_APPENDS : 0;
        journal_append(journal, (struct journal_record){RECORD_HANDLE_ERRORS, .flags = flags, .value = handle->fh},
                       bytes_make(&errors, sizeof errors));
    }
}

/* The file's own record comes last, because it may end the assumption that its changes are lost. */
void write_buffer_record(struct write_buffer *buffer, uint64_t id)
{
    static const struct write_buffer_file unused;
    if (!buffer->journal)
        return;
    const struct write_buffer_file *found = write_buffer_find_file(buffer, id), *file = found ? found : &unused;
    bool is_failed = has_errors(file);
    if (is_failed || hash_set_has(buffer->failed_ids, id))
        record_handles(buffer->journal, file);
    if (!is_failed)
        hash_set_remove(&buffer->failed_ids, id);
    else if (!hash_set_add(&buffer->failed_ids, id))
        journal_mark_broken(buffer->journal, -ENOMEM);
    const struct record_file_errors errors = {
        file->gap_start,     file->gap_end,     file->rejected_offset,    file->error,
        (uint8_t)file->loss, file->is_reported, file->has_unseen_writers, file->is_rolling_back};
    uint32_t flags = TAILQ_EMPTY(&file->changes) ? 0 : RECORD_HAS_CHANGES;
    journal_append(buffer->journal, (struct journal_record){RECORD_FILE_ERRORS, .flags = flags, .ino = ino_of_id(id)},
                   bytes_make(&errors, is_failed ? sizeof errors : 0));
}

void write_buffer_record_if_failed(struct write_buffer *buffer, uint64_t id)
{
    if (id && hash_set_has(buffer->failed_ids, id))
        write_buffer_record(buffer, id);
}

void write_buffer_save(struct write_buffer *buffer)
{
    const struct write_buffer_file *file;
    hash_set_free(&buffer->failed_ids);
    for (size_t i = 0; i < WRITE_BUFFER_BUCKETS; i++)
        LIST_FOREACH(file, &buffer->buckets[i], link)
            if (!TAILQ_EMPTY(&file->changes) || has_errors(file))
                write_buffer_record(buffer, file->id);
}

int write_buffer_restore_file(struct write_buffer *buffer, const struct journal_record *record)
{
    struct record_file_errors errors;
    struct write_buffer_file *file = write_buffer_get_file(buffer, id_of_ino(record->ino));
    if (!file || (record->payload_bytes && !hash_set_add(&buffer->failed_ids, file->id)))
        return -ENOMEM;
    records_copy_payload(record, &errors, sizeof errors);
    file->gap_start = errors.gap_start;
    file->gap_end = errors.gap_end;
    file->rejected_offset = errors.rejected_offset;
    file->error = errors.error;
    file->loss = errors.loss;
    file->is_reported = errors.is_reported;
    file->has_unseen_writers = errors.has_unseen_writers;
    file->is_rolling_back = errors.is_rolling_back;
    file->error_number = buffer->last_number = 1;
    file->has_lost_changes = record->flags & RECORD_HAS_CHANGES;
    write_buffer_put_file(file);
    return 0;
}

void write_buffer_restore_handle(struct write_buffer_handle *handle, const struct journal_record *record)
{
    struct record_handle_errors errors;
    records_copy_payload(record, &errors, sizeof errors);
    handle->error = errors.error;
    handle->has_new_error = errors.error;
    handle->truncation_error = errors.truncation_error;
    handle->gap_error = errors.gap_error;
    handle->fails_next_write = errors.fails_next_write;
    handle->predates_loss = errors.predates_loss;
    handle->allows_appends = record->flags & RECORD_ALLOWS_APPENDS;
}

static void fail_file(struct write_buffer_file *file)
{
    struct write_buffer_handle *handle;
    file->error = -EIO;
    file->is_reported = file->has_lost_changes = false;
    LIST_FOREACH(handle, &file->handles, link) {
        handle->allows_appends |= !handle->truncation_error;
        handle->fails_next_write = handle->has_new_error = true;
        handle->error = handle->truncation_error = -EIO;
    }
}

void write_buffer_fail_inherited(struct write_buffer *buffer, void (*on_loss)(void *user, uint64_t id), void *user)
{
    struct write_buffer_file *file;
    for (size_t i = 0; i < WRITE_BUFFER_BUCKETS; i++) {
        LIST_FOREACH(file, &buffer->buckets[i], link) {
            if (!file->has_lost_changes)
                continue;
            on_loss(user, file->id);
            fail_file(file);
            write_buffer_record(buffer, file->id);
        }
    }
}
