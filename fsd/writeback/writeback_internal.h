/* What the files writeback*.c share. */
#ifndef KV_FSD_WRITEBACK_WRITEBACK_INTERNAL_H
#define KV_FSD_WRITEBACK_WRITEBACK_INTERNAL_H

#include "fsd/writeback/writeback.h"

static inline struct write_buffer_handle *handle_of(uint64_t fh) { return (struct write_buffer_handle *)(uintptr_t)fh; }

/* Sends what is due and resumes the waiters, in the next iteration of the event loop. */
void writeback_run_soon(struct writeback *writeback);
/* Counts and logs the discarded changes of a file, if there are any. */
void writeback_report_loss(struct writeback *writeback, uint64_t id, struct write_buffer_loss loss, int error,
                           bool may_be_applied);

#endif
