/* The stream by which a source copies moving slots while they are in use: effects that the target applies in order.
 * Pure.
 *
 * A walk sends the nodes as they are when it comes to them. Each change of a node that has been sent follows as the
 * effect that made it. A change of names first has the nodes sent that it needs, so it applies there as it did here.
 *
 * INVARIANT. The stream so far makes equal copies of the sent nodes, but for their entries and bytes that the list of
 * work still names. Every other node of the slots lies below such an entry. So when that list is empty the copy is
 * complete, and stays so; the freeze has only the stream's end to wait for.
 *
 * A file that is renamed into the slots is sent, one that is renamed out of them is removed there. The gate lets
 * nothing else cross that border. Rejected: to send changed nodes again, round after round, which never ends for a long
 * file that somebody appends to.
 *
 * MEMORY: about 8 bytes for each sent node, and at most MOVE_BACKLOG_BYTES_MAX of the stream.
 */
#ifndef KV_STORE_STATE_EXPORT_H
#define KV_STORE_STATE_EXPORT_H

#include "kvcore/store/state/state.h"

struct exporter;

/* The state is borrowed. NULL: out of memory. */
struct exporter *export_new(const struct store_state *state, const struct slot_set *slots);
/* Accepts NULL. */
void export_free(struct exporter *exporter);

/* The store calls these around each of its effects; export_after only if the effect was applied. */
void export_before(struct exporter *exporter, const struct effect *effect);
void export_after(struct exporter *exporter, const struct effect *effect);

/* A file has begun to go to another shard by a transfer, or stays after all. */
void export_withdraw(struct exporter *exporter, uint64_t id);
void export_restore(struct exporter *exporter, uint64_t id);

/* Walks until the stream has `bytes` that were not acknowledged, or for a fraction of a millisecond. True: the list of
 * work is empty. */
bool export_walk(struct exporter *exporter, size_t bytes);
/* The slots are frozen: ends the stream with the ids that have been given. */
void export_finish(struct exporter *exporter);

/* Whole effects from the first byte that was not acknowledged, about `bytes` at most; borrowed until the next call. */
struct bytes export_batch(const struct exporter *exporter, size_t bytes);
/* The target has the stream up to this position. False: that is no position within the last batch. */
bool export_acknowledge(struct exporter *exporter, uint64_t position);

struct export_progress {
    uint64_t acknowledged, end; /* positions in the stream */
    uint64_t nodes;
    const char *failure; /* why the move cannot be done; NULL: it can. Borrowed */
};

struct export_progress export_progress(const struct exporter *exporter);

#endif
