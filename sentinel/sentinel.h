/* A running sentinel. It accepts connections, shares the shard memberships and the slot map with the other sentinels,
 * and runs a monitor for each shard, which fails the shard over if its primary goes down.
 *
 *    clients, nodes, other sentinels ──> requests.c ──> registers.h <──────────┐
 *                                            │ status.c, health_check.h        │ get, swap
 *                                            v                                 │
 *    other sentinels <── sentinel_peers.c ──> monitor.h decides <──> monitor_io.c ──> nodes
 *
 * The monitored shards are those in the settings and those in the cluster's slot map (discovery.c).
 */
#ifndef KV_SENTINEL_SENTINEL_H
#define KV_SENTINEL_SENTINEL_H

#include "kvcore/base/errmsg.h"
#include "kvcore/config/live_config.h"
#include "sentinel/core/registers.h"
#include "sentinel/core/settings.h"
#include "sentinel/core/summary.h"

#include <uv.h>

struct sentinel;

/* The constructor of a registers implementation. Returns a negative error and sets `errmsg` on failure. */
typedef int sentinel_registers_new(uv_loop_t *loop, const struct settings *settings, struct registers **ret_registers,
                                   struct errmsg *errmsg);

/* Starts a sentinel. `settings` is borrowed until the sentinel is freed. On failure, returns a negative error and sets
 * `errmsg`; the caller must then run the loop to completion to free the partial state. */
int sentinel_new(uv_loop_t *loop, const struct settings *settings, sentinel_registers_new *registers_new,
                 struct sentinel **ret_sentinel, struct errmsg *errmsg);

/* Enables the operation `config`. Borrows `live`. */
void sentinel_use_live_config(struct sentinel *sentinel, struct live_config *live);

/* See auth_refresh_users. */
void sentinel_refresh_users(struct sentinel *sentinel);

/* Applies a changed settings->discovered_down_after_ms. */
void sentinel_refresh_down_after(struct sentinel *sentinel);

/* Returns the listen addresses, each as " kv://HOST:PORT". The result is borrowed. */
struct bytes sentinel_addresses(const struct sentinel *sentinel);

void sentinel_summarize(struct sentinel *sentinel, struct summary *ret_summary);

/* Adds all fields of `info`. */
void sentinel_add_info(struct sentinel *sentinel, struct kv_fields *fields);

/* Stops the sentinel. The memory is freed later, from the loop. */
void sentinel_free(struct sentinel *sentinel);

#endif
