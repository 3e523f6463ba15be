/* What the files write_buffer*.c share. */
#ifndef KV_FSD_CACHE_WRITE_BUFFER_INTERNAL_H
#define KV_FSD_CACHE_WRITE_BUFFER_INTERNAL_H

#include "fsd/cache/write_buffer.h"

static const uint64_t ATIME_OPTIONS = KV_OPT_ATIME | KV_OPT_ATIME_NOW, MTIME_OPTIONS = KV_OPT_MTIME | KV_OPT_MTIME_NOW;

/* A file that has changes, handles or an error. */
struct write_buffer_file {
    uint64_t id;
    LIST_ENTRY(write_buffer_file) link;
    TAILQ_ENTRY(write_buffer_file) pending_link, ready_link;
    TAILQ_HEAD(change_list, write_buffer_change) changes; /* first those in flight, then the due, then the pending */
    LIST_HEAD(, write_buffer_handle) handles;
    struct write_buffer_change *unsent; /* the first change that is not in flight */
    int64_t deadline_ms;                /* 0 if no change is pending */
    bool is_ready;                      /* the file is in write_buffer.ready */
    bool is_emptying;                   /* a truncation to size 0 is in flight, with or without a write */
    bool has_lost_changes;              /* an earlier daemon had changes; only during a takeover */
    int error;
    bool is_reported;            /* write_buffer_report_error has returned the error */
    enum loss_state loss;        /* writes fail unless this is LOSS_NONE */
    bool has_unseen_writers;     /* like write_buffer_handle.predates_loss, on a mount without handles */
    uint64_t error_number;       /* the newest change that has failed */
    uint64_t completed_number;   /* the newest change that has completed */
    uint64_t emptied_number;     /* the newest change that empties the file */
    uint64_t resized_number;     /* the newest change that sets the size */
    uint64_t stored_size;        /* a lower bound of the size in the store, whichever changes fail */
    uint64_t gap_start, gap_end; /* valid while a handle has a gap_error */
    uint64_t rejected_offset;    /* of the first write that the gap has rejected, or 0 */
    bool is_rolling_back;        /* a truncation or a write at a lower offset has followed that write */
    /* The effect of all changes since the file became dirty. `known` has the options of a setattr that would set the
     * valid fields. Without KV_OPT_SIZE, the size is a minimum. */
    struct kv_attr attr;
    enum kv_option known;
};

struct write_buffer_file *write_buffer_find_file(const struct write_buffer *buffer, uint64_t id);
/* Finds or adds the file. Returns NULL if memory runs out. */
struct write_buffer_file *write_buffer_get_file(struct write_buffer *buffer, uint64_t id);
/* Frees the file if it is unused. */
void write_buffer_put_file(struct write_buffer_file *file);

/* Appends the file's errors, and whether it has changes, to the journal. */
void write_buffer_record(struct write_buffer *buffer, uint64_t id);

#endif
