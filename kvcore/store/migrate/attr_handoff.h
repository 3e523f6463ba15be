/* Migrates the mode, owner and xattrs of a spread directory together with the slot of its name.
 *
 * The copy at the owner of that slot, the directory's home, orders all writes to the attributes. Clients send each
 * write to the other copies afterwards, so the target's copy may lag. The source therefore sends its frozen attributes
 * with the last message of the migration. The target applies them in the step in which it starts to park the
 * directory's requests, so no delayed write of a client can follow.
 *
 * The handoff has a byte string for each directory: an ATTR effect, then a SET_XATTR effect for each xattr.
 *
 * Rejected: letting the client repeat its write at the new home, where it could overwrite a later write.
 */
#ifndef KV_STORE_MIGRATE_ATTR_HANDOFF_H
#define KV_STORE_MIGRATE_ATTR_HANDOFF_H

#include "kvcore/store/exec/exec.h"

/* Appends the attributes of the spread directories whose names are in the shard's migration. Returns -ENOMEM on
 * failure. */
int attr_handoff_encode(struct buf *out, const struct store *store);
/* Gives the target's copies these attributes. A copy that differs changes as by a client's write, which recalls its
 * leases. Returns -EPROTO for an invalid handoff. */
int attr_handoff_receive(struct exec *exec, struct bytes handoff);

#endif
