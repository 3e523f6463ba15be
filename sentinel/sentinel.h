/* A sentinel at work: it listens, shares registers with the others, and has a monitor for each shard.
 *
 *   clients, nodes, other sentinels ──> requests.c ──> registers.h <──┐
 *                                           │ status.c, health_check.h       │ get, swap
 *                                           v                         │
 *   other sentinels <── sentinel_peers.c ──────> monitor.h decides <──> monitor_io.c ──> nodes
 *
 * The shards are those of the settings, and those of the slot map in the registers (discovery.c).
 */
#ifndef KV_SENTINEL_SENTINEL_H
#define KV_SENTINEL_SENTINEL_H

#include "kvcore/base/errmsg.h"
#include "sentinel/core/registers.h"
#include "sentinel/core/settings.h"

#include <uv.h>

struct sentinel;

/* Makes registers of one implementation. Negative with a sentence in `errmsg`. */
typedef int sentinel_registers_new(uv_loop_t *loop, const struct settings *settings, struct registers **ret_registers,
                                   struct errmsg *errmsg);

/* Starts a sentinel; `settings` are borrowed until it is freed. Negative with a sentence in `errmsg`: then the loop has
 * to run until it ends, which frees what was begun. */
int sentinel_new(uv_loop_t *loop, const struct settings *settings, sentinel_registers_new *registers_new,
                 struct sentinel **ret_sentinel, struct errmsg *errmsg);

/* Where it listens: " kv://HOST:PORT" for each address. Borrowed. */
struct bytes sentinel_addresses(const struct sentinel *sentinel);

/* Stops it. The memory goes while the loop runs on. */
void sentinel_free(struct sentinel *sentinel);

#endif
