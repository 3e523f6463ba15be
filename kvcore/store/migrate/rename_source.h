/* The source side of a cross-shard rename, which moves one file to another shard atomically. The same protocol moves a
 * small directory (rename_tree.h), and links a file created with O_TMPFILE. Does no I/O: replica/migrate/migrator.h
 * sends the messages, and rename_target.c receives them.
 *
 *   source                                               target
 *   logs an intent; requests for the file now wait
 *   recalls the file's leases; syncs the intent
 *   sends the file, with id and locks ─────────────────> in one record, replaces the name and logs a commit record;
 *                                                        or logs the rejection as a commit record
 *   in one record, removes its copy, ends the      <──── replies once that is synced, and no client caches the
 *   intent, and caches the client's reply                old file
 *
 * The file therefore always exists on some shard, and is never readable on both. The parked request then runs again,
 * and finds its cached reply or the rename's result.
 *
 * Large files are sent in pieces, which the target collects in an invisible file (struct incoming_file). If the pieces
 * stop arriving, it drops them and rejects the rename. The target cannot commit without the last piece, so until that
 * is due the source keeps serving reads and listings, and only then recalls the leases. This is not logged: a new
 * primary assumes that the last piece has been sent.
 *
 * Expiry: a reader that saw the file expire would conclude that the rename had completed or failed, when it has done
 * neither. A file that can expire, by itself or with an ancestor, therefore blocks reads from the start, and requests
 * for its old name wait even after it has expired. The rest of an expired directory disappears on time, because a
 * target that is down could delay it indefinitely.
 *
 * Failures: a new primary of the source finds the intent and resends the file, and the commit record yields the same
 * reply. A rejection is also logged, because a delayed copy of the message must not be accepted after the source has
 * moved on. Each intent has a low-water mark, below which all intents for that target have ended. The target drops
 * those commit records, and rejects those numbers. While the target is down, requests for the old name wait.
 */
#ifndef KV_STORE_MIGRATE_RENAME_SOURCE_H
#define KV_STORE_MIGRATE_RENAME_SOURCE_H

#include "kvcore/store/exec/exec.h"
#include "kvcore/store/migrate/migrate_msg.h"

#define RENAME_EXDEV_FORMAT "the two names are on different shards, and %s; copy it, or keep both names on one shard"

/* --- for slot_check.c --- */

/* Logs an intent for the current rename or link, or does nothing if the rename cannot start yet. In both cases the
 * request must be parked. A negative result is the request's error. */
int rename_source_start(struct exec *exec, uint32_t to);

/* Returns whether the current request already has an open intent. */
bool rename_source_is_open(const struct exec *exec);

/* Returns whether the file may still be read here, because the last piece has certainly not been sent. */
bool rename_source_is_readable(const struct store *store, const struct rename_intent *intent);

enum { RENAME_NO_RESULT = 2, RENAME_REPLIED = 3 };

/* Returns whether the current request's rename has finished. */
bool rename_source_has_result(const struct exec *exec);
/* If the current request's rename has finished, fills the reply and returns RENAME_REPLIED or the error. Otherwise
 * returns RENAME_NO_RESULT. */
int rename_source_reply(struct exec *exec);

/* --- for the migrator --- */

/* Fills the MIGRATE_FILE request for this position, and stores its data in the empty buffer `bytes`. With
 * MIGRATE_POSITION_QUERY the request only queries the target, which rejects the rename unless it has already committed
 * it. Returns -ENOMEM on failure. */
int rename_source_pack(const struct store *store, const struct rename_intent *intent, uint64_t position,
                       struct buf *bytes, struct migrate_request *msg);

/* Makes reads of the file wait too. The last piece may be sent once the leases are recalled. */
void rename_source_block_reads(struct store *store, uint64_t number);

/* Ends an intent with the target's decision; `error` is 0 if the target has the file, and `text` is that of its
 * reply. After KV_MOVED or KV_BUSY the request starts over. Returns -ENOSPC or -ENOMEM on failure, leaving the intent
 * open. */
int rename_source_finish(struct store *store, uint64_t number, int error, struct bytes text);

/* Clears the reply's leases on directories from which a rename is about to remove a name. Their leases have been
 * recalled already, and the rename's reply does not wait for a second recall. */
void rename_source_hide_leases(const struct store *store, struct kv_reply *reply);

#endif
