/* The source side of a slot migration: copies slots while clients keep writing to them. The output is a stream of tree
 * mutations (effects), which the target applies in order. Does no I/O.
 *
 * A tree walk sends each inode in the state in which it finds it. Later writes to a sent inode are forwarded as
 * effects. Before an effect on names is forwarded, the inodes that it involves are sent, so that it applies at the
 * target as it did here.
 *
 * Invariant: the stream so far produces exact copies of the sent inodes, except for the directory entries and byte
 * ranges that are still on the work list. Every other inode of the slots is below such an entry. Once the work list is
 * empty the copy is complete and stays complete, so the final pause of writes only has to wait for the end of the
 * stream.
 *
 * A file or small directory that is renamed into the slots is sent. One that is renamed out of them is removed at the
 * target. slot_check.h rejects every other change of names that crosses the boundary.
 *
 * The stream starts with the spread directories that have slots in the migration, ancestors first, and the walk enters
 * each of them, whichever shard owns its name. A target that already has a copy keeps it (migrate_target.c,
 * attr_handoff.h).
 *
 * Rejected: resending modified inodes in rounds, which never finishes for a large file that a client keeps appending
 * to.
 *
 * Memory: about 8 bytes for each sent inode, plus at most MIGRATION_BACKLOG_BYTES_MAX of unacknowledged stream.
 */
#ifndef KV_STORE_STATE_EXPORT_H
#define KV_STORE_STATE_EXPORT_H

#include "kvcore/store/state/state.h"

struct exporter;

/* Borrows `state`. Returns NULL if out of memory. */
struct exporter *export_new(const struct store_state *state, const struct slot_set *slots);
/* Accepts NULL. */
void export_free(struct exporter *exporter);

/* The store calls these around each effect. export_after is called only if the effect was applied. */
void export_before(struct exporter *exporter, const struct effect *effect);
void export_after(struct exporter *exporter, const struct effect *effect);

/* export_withdraw excludes a file or directory from the migration when its cross-shard rename starts. export_restore
 * includes it again if the rename fails. */
void export_withdraw(struct exporter *exporter, uint64_t id);
void export_restore(struct exporter *exporter, uint64_t id);

/* Continues the walk until the stream has `bytes` unacknowledged bytes, or for a fraction of a millisecond. Returns
 * whether the work list is empty. */
bool export_walk(struct exporter *exporter, size_t bytes);
/* Ends the stream with the times of the spread directories and the source's id sequence. Call this once the slots
 * are frozen. */
void export_finish(struct exporter *exporter);

/* Returns about `bytes` of whole effects, from the first unacknowledged byte. The result is valid until the next
 * call. */
struct bytes export_batch(const struct exporter *exporter, size_t bytes);
/* Discards the stream up to `position`, which the target has received. Returns false if the position is outside the
 * unacknowledged part. */
bool export_acknowledge(struct exporter *exporter, uint64_t position);

struct export_progress {
    uint64_t acknowledged, end; /* positions in the stream */
    uint64_t inodes;
    const char *failure; /* why the migration has failed, or NULL; borrowed */
};

struct export_progress export_progress(const struct exporter *exporter);

#endif
