/* A gate holds answers until the log is safe up to their index: synced, or committed by a shard. It lets them out in
 * the order of their indexes, and for equal indexes in the order of arrival. Pure: it knows neither disk nor clock.
 *
 *   sync_gate_park ─────> waiting ──sync_gate_open(index)──> on_open(0)
 *                            ├─────sync_gate_fail(error)───> on_open(error), or 0 for one that only reads
 *                            └─────sync_gate_leave─────────> nobody is told
 *
 * A READ waits too if it saw a change that may still be lost. When the disk fails, the read's answer is let out all the
 * same. The change is in memory, a snapshot will save it, and reads must go on.
 */
#ifndef KV_ENGINE_WRITER_COMMIT_QUEUE_H
#define KV_ENGINE_WRITER_COMMIT_QUEUE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* A waiting answer, or a queue of answers that waits for its first one. The owner embeds this struct, zeroed, sets
 * on_open, and keeps it until on_open or sync_gate_leave. */
struct sync_wait {
    /* The answer has left the gate: `wait` may be freed or parked again. Without an error `index` is now the one up to
     * which the gate opens. */
    void (*on_open)(struct sync_wait *wait, int error);
    uint64_t index;
    bool reads;
    uint32_t answers;                  /* for `info`: how many wait with this */
    struct sync_gate *gate;            /* where it waits; NULL: nowhere */
    struct sync_wait *next, *previous; /* private to the gate */
};

/* A zeroed gate is empty. */
struct sync_gate {
    struct sync_wait *first, *last;
    size_t count;
};

/* Adds an answer, whose `index` and `reads` must be set. */
void sync_gate_park(struct sync_gate *gate, struct sync_wait *wait);
/* Lets out all answers up to `index`. */
void sync_gate_open(struct sync_gate *gate, uint64_t index);
/* Lets out all answers that wait now, since their records will not be synced. */
void sync_gate_fail(struct sync_gate *gate, int error);
/* How many answers wait here; walks through them. */
uint64_t sync_gate_answers(const struct sync_gate *gate);
/* Removes an answer, which must be waiting, without calling on_open. */
void sync_gate_leave(struct sync_wait *wait);

#endif
