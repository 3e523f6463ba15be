/* The decisions of holder_fence.h: which processes may have lost a lock on shared memory, and which writes are theirs.
 * Does no I/O.
 */
#ifndef KV_FSD_REQUEST_HOLDER_TABLE_H
#define KV_FSD_REQUEST_HOLDER_TABLE_H

#include "fsd/host/proc_status.h"
#include "fsd/locks/held_locks.h"
#include "fsd/locks/open_files.h"

/* holder_fence.h has the diagram. The values are bits, so that a query can name several states. */
enum holder_state { HOLDER_UNCHECKED = 1, HOLDER_QUERYING = 2, HOLDER_FENCED = 4 };

/* The holders, and the mount's tables on which the decisions depend. All fields are borrowed. */
struct holder_table {
    struct buf *holders;     /* its contents are private; a zeroed buffer has no holders */
    struct held_locks *held; /* may be NULL while there are no holders */
    const struct dentries *dentries;
    const struct open_files *files;
    proc_status_reader *read_status;
};

/* Adds the owners of the record locks in `locks` that cover part of the file, or of any file if `id` is 0. Returns
 * whether there are any. */
bool holder_table_add(const struct holder_table *table, const struct locks *locks, uint64_t id,
                      enum holder_state state);
/* Removes the file's holders in this state. An id of 0 matches all files. */
void holder_table_remove(const struct holder_table *table, uint64_t id, enum holder_state state);
/* Moves the file's holders from HOLDER_QUERYING to HOLDER_FENCED, and returns whether there were any. */
bool holder_table_fence(const struct holder_table *table, uint64_t id);
/* Removes the fenced holders that have unlocked or closed their file. */
void holder_table_remove_unlocked_fenced(const struct holder_table *table);
/* Also removes the unchecked holders of files without locks, and returns whether there were any. They must not wait
 * for the end of the check, which a dead shard can delay. */
bool holder_table_remove_unlocked(const struct holder_table *table);

/* Return whether this file, or any file, has an unchecked holder. */
bool holder_table_is_unchecked(const struct holder_table *table, uint64_t id);
bool holder_table_has_unchecked(const struct holder_table *table);

/* Returns whether a holder in one of these states may be the thread that writes the file. `thread` is 0 if unknown. */
bool holder_table_may_be_writer(const struct holder_table *table, unsigned states, uint32_t thread, uint64_t id);
/* Likewise for a write without a caller, which belongs to the processes that have opened the file for writing. */
bool holder_table_may_be_opener(const struct holder_table *table, unsigned states, uint64_t id);

/* Returns the file whose contents the request changes, or 0. */
uint64_t holder_table_changed_id(const struct kv_request *request);
/* Returns whether the file counts as shared memory, given the reply to the query for its mark (mapped_mark.h). */
bool holder_table_is_shared_memory(const struct holder_table *table, uint64_t id, const struct kv_reply *reply);

#endif
