/* The engine's private functions, shared by engine.c, load.c, reload.c, truncate.c and engine_role.c. */
#ifndef KV_ENGINE_ENGINE_INTERNAL_H
#define KV_ENGINE_ENGINE_INTERNAL_H

#include "kvcore/engine/engine.h"

/* --- engine.c --- */

/* Sets the expiry timer for the next inode that expires, or stops the timer if this store has nothing to expire. */
void engine_schedule_expiry(struct engine *engine);
/* Saves a clock checkpoint if the offset between the expiry clock and the wall clock has changed since the last one. */
void engine_check_clock(struct engine *engine);
/* Updates the checkpoint, without saving it, for a step of the wall clock after the record `index`. */
void engine_add_clock_step(struct engine *engine, uint64_t index);

/* --- load.c --- */

/* Initializes `loading` for recovery. Returns -ENOMEM on failure. */
int loading_open(struct engine_loading *loading, uint64_t history_bytes);
void loading_close(struct engine_loading *loading);

/* The steps that open the files at the end of the log that engine->loading describes, in this order.
 * load_work_open_files runs in the thread pool, and stores its result in engine->loading; work->data is the engine.
 * load_start_writing hands its files over to the loop. `last` is the newest snapshot. */
int load_plan_files(struct engine *engine, struct errmsg *errmsg);
void load_work_open_files(uv_work_t *work);
void load_start_writing(struct engine *engine);
void load_start_snapshots(struct engine *engine, const struct snapshot_info *last);

/* Returns the id by which `watch` clients identify the history. The members of a shard share one history, so their id
 * is derived from properties that their trees have had in common since the store's first start. */
uint64_t engine_history_id(const struct engine *engine);

/* Starts a primary's duties: the grace period for sessions that may reconnect, and expiry. */
void engine_start_primary(struct engine *engine);

/* Closes the snapshots, the log and node.conf; the store must not be modified any more. engine->end_error is set before
 * on_closed is called. */
void engine_close_files(struct engine *engine, void (*on_closed)(struct engine *engine));

/* --- reload.c --- */

/* Frees the store's previous state, and calls the `prepare` callback. Runs in the thread pool before recovery. */
int reload_prepare(struct engine *engine);

/* --- engine_role.c --- */

void engine_role_open(struct engine *engine, bool is_member);
/* Starts the replica role, once the store is loaded and its log is open. */
void engine_role_start(struct engine *engine);
/* Returns the last record that the store has applied. */
struct log_end engine_role_applied(const struct engine *engine);
/* Continues the replica role after the log has been opened again. */
void engine_role_attach_log(struct engine *engine);
/* Discards the unapplied records that a log ending at `end` cannot contain, and moves role.end back. The store must
 * not have applied such a record. */
void engine_role_drop_after(struct engine *engine, struct log_end end);
/* Discards the records that are not yet applied. */
void engine_role_drop_pending(struct engine_role *role);
/* The struct may be freed once the loop has closed another handle after this call. */
void engine_role_close(struct engine *engine);
void engine_role_add_info(const struct engine_role *role, struct kv_fields *fields);

#endif
