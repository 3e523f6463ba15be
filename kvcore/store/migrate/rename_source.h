/* Takes one file to another shard, for a rename or for the first name of a file from `tmpfile`. Pure. This is the
 * source's side; replica/migrate/migrator.h sends the messages, and exec_take.c receives them.
 *
 *   source                                               target
 *   logs an INTENT: requests that meet the file wait
 *   recalls its leases; the intent is synced
 *   sends the file, with id and locks ─────────────────> replaces the name, and logs a RECEIPT, in one record;
 *                                                        or logs the refusal as one
 *   removes its own, ends the intent, and stores   <──── answers when that is synced, and no cache has the old
 *   the client's answer, in one record
 *
 * So the file is always somewhere, and nobody reads it in both places. The parked request then runs again, and finds
 * the stored answer or a verdict.
 *
 * A LONG FILE goes in pieces, which the target gathers in a file that nobody sees (struct incoming_file). It drops
 * them, and refuses, when no more come. It cannot take the file without the last piece, so until that is due the source
 * still answers reads and listings, and only then recalls the leases. This is not logged: a new primary assumes that
 * the last piece has been sent.
 *
 * EXPIRY. A reader that saw the file expire would take the rename for done or failed, and it is neither. So a file that
 * can expire, also with a directory above it, is hidden from the start, and its old name waits even when it has
 * expired. The rest of an expired directory goes on time, since a target that is down would hold it for long.
 *
 * FAILURES. A new primary of the source finds the intent and sends again; the receipt gives the same answer. A refusal
 * is a receipt too, since a late copy of the message must not be taken after the source has gone on. Each intent has a
 * floor, below which all intents to that target have ended: the target drops those receipts, and refuses those numbers.
 * While the target is down, the old name waits.
 */
#ifndef KV_STORE_MIGRATE_RENAME_SOURCE_H
#define KV_STORE_MIGRATE_RENAME_SOURCE_H

#include "kvcore/store/exec/store.h"
#include "kvcore/store/migrate/migrate_msg.h"

/* --- for the gate --- */

/* Logs an intent for the running rename or link, or does nothing if it is too early for that. The request is parked
 * then. Negative: its answer. */
int transfer_begin(struct exec *exec, uint32_t to);

/* Has the running request an open intent already? */
bool transfer_is_open(const struct exec *exec);

/* Is it certain that the last piece has not been sent, so that the file may still be read here? */
bool transfer_is_readable(const struct store *store, const struct rename_intent *intent);

enum { TRANSFER_UNKNOWN = 2, TRANSFER_ANSWERED = 3 };

/* Has a transfer for the running request ended? */
bool transfer_has_verdict(const struct exec *exec);
/* If a transfer for the running request has ended, fills the reply: TRANSFER_ANSWERED, or the error. */
int transfer_verdict(struct exec *exec);

/* --- for the mover --- */

/* Fills the fields of the CARRY_FILE at this position, whose bytes go into the empty buffer. At CARRIED_DECIDED it only
 * asks the target, which refuses unless it has taken the file. -ENOMEM. */
int transfer_pack(const struct store *store, const struct rename_intent *intent, uint64_t position, struct buf *bytes,
                  struct carry *carry);

/* From now on reads wait, too. The last piece may be sent once the leases are recalled. */
void transfer_hide(struct store *store, uint64_t number);

/* Ends an intent as the target has decided: `error` is 0 if it has the file. After KV_MOVED and KV_BUSY the request
 * begins anew. -ENOSPC, -ENOMEM: the intent is still open. */
int transfer_end(struct store *store, uint64_t number, int error, struct bytes text);

#endif
