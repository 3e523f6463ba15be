/* Serves the operation `dump`, which streams a snapshot to a client instead of writing it to disk.
 *
 *    open ──> [ pause ] ──> start ──> [ resume ] ──> read ... ──> close
 *
 * The walk (snapshot_walk.h) advances only during a `read`, so a dump needs no disk and no thread, and runs beside the
 * node's own snapshots. A dump is identified by a ticket, not by a session, because a proxy shares its sessions.
 *
 * Clusters: the client pauses all shards, starts all snapshots, and only then resumes the shards. No inode changes its
 * shard in between, so exactly one snapshot has it in an owned slot. The pause is not logged. If a timeout or a
 * failover has ended it, `resume` fails and the client starts again.
 *
 * Memory: writes never wait for a client. If the old states that all dumps keep exceed snapshots_overhead_max, the dump
 * that keeps most is aborted.
 */
#ifndef KV_ENGINE_WRITER_DUMPS_H
#define KV_ENGINE_WRITER_DUMPS_H

#include "kvcore/store/exec/store.h"

#include <uv.h>

struct dumps {
    struct store_dumper dumper;
    struct store *store;
    struct dump *open[DUMPS_MAX];
    unsigned count;
    uv_timer_t timer; /* runs while a dump is open */
};

/* Makes the store serve `dump`. Borrows all arguments. */
void dumps_init(struct dumps *dumps, uv_loop_t *loop, struct store *store);
/* Enforces the memory limit. Call this after each effect while a dump is open. */
void dumps_limit_memory(struct dumps *dumps);
/* Closes all dumps. Call this before the store's tree is replaced. */
void dumps_abort(struct dumps *dumps);
/* The loop uses the struct until it has run its close callbacks. */
void dumps_close(struct dumps *dumps);

#endif
