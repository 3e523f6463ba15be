/* What engine.c, load.c and engine_role.c share. */
#ifndef KV_ENGINE_ENGINE_INTERNAL_H
#define KV_ENGINE_ENGINE_INTERNAL_H

#include "kvcore/engine/engine.h"

/* --- engine.c --- */

/* Starts the expiry timer for the moment when the next node expires. Stops it while nothing is to expire here. */
void engine_mind_expiry(struct engine *engine);
/* Saves the store's timeline if that has another distance to the wall clock than when it was saved last. */
void engine_mind_clock(struct engine *engine);

/* --- load.c --- */

/* Prepares the struct for recovery. -ENOMEM. */
int loading_open(struct engine_loading *loading, uint64_t history_bytes);
void loading_close(struct engine_loading *loading);

/* Names the history for watchers. The members of a shard have one history, which is named by what their trees have had
 * in common since the store's first start. */
uint64_t engine_history_id(const struct engine *engine);

/* The store leads: waits for the sessions that are expected back, and serves expiry. */
void engine_begin_to_lead(struct engine *engine);

/* Closes snapshots, log and node.conf; the store must not change any more. engine->end_error is set when on_closed
 * fires. */
void engine_close_files(struct engine *engine, void (*on_closed)(struct engine *engine));

/* --- reload.c --- */

/* Before recovery, in libuv's pool: frees what the store had in memory, and lets the owner change the directory. */
int reload_prepare(struct engine *engine);

/* --- engine_role.c --- */

void follower_open(struct engine *engine, bool member);
/* The store is loaded, and its log is open. */
void follower_begin(struct engine *engine);
/* Forgets the records that wait to be applied. */
void follower_drop(struct follower *follower);
/* The struct may be freed when the loop has closed another handle after this call. */
void follower_close(struct engine *engine);
void follower_add_info(const struct follower *follower, struct kv_fields *fields);

#endif
