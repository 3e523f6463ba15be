/* Keeps per-user times and versions for directories in which a user may see only some entries. Does no I/O.
 *
 * A traverse-only directory is an ancestor of a user's permitted prefixes. The user sees only some of its entries, so
 * its real times and version would leak activity in the hidden ones. This table instead keeps a time and a version for
 * each such directory and each user who has accessed it. They start at the first access, and advance when a visible
 * entry is added or removed or the directory's own attributes change. That is enough for a kernel to notice that its
 * cached listing is stale.
 *
 * The table is not logged. After a restart, or on another node, the directory merely appears to have changed.
 */
#ifndef KV_STORE_STATE_TRAVERSE_DIRS_H
#define KV_STORE_STATE_TRAVERSE_DIRS_H

#include "kvcore/auth/users.h"
#include "kvcore/containers/radix.h"
#include "kvcore/tree/effect.h"

/* A zeroed table is empty. */
struct traverse_dirs {
    struct mem mem;
    struct radix by_dir; /* directory id -> list of struct traverse_dir, one for each user */
};

struct traverse_stamp {
    int64_t time_ns;
    uint64_t version;
};

/* Empties the table. */
void traverse_dirs_close(struct traverse_dirs *table);

/* Returns the user's stamp for the directory `dir`, whose key is `key`. The stamp is `now` on the first access, if the
 * key has changed, or if memory runs out. Borrows `user` until traverse_dirs_set_users. */
struct traverse_stamp traverse_dirs_get_stamp(struct traverse_dirs *table, const struct user *user, uint64_t dir,
                                              struct bytes key, struct traverse_stamp now);

/* Updates the stamps for an effect that was just applied. */
void traverse_dirs_apply(struct traverse_dirs *table, const struct effect *effect);

/* Switches to a new user table. Keeps only the stamps of users whose permissions are unchanged. */
void traverse_dirs_set_users(struct traverse_dirs *table, const struct users *users);

#endif
