/* A passage is a directory on the way to a user's prefixes. The user sees only some of its entries, so its real times
 * and version would tell of the others. This table has a time and a version for each passage and each user who has
 * looked at it. They begin with that first look, and move when a visible entry comes or goes, or when the directory's
 * own attributes change. That is what a kernel needs to notice that its listing is out of date. Pure.
 *
 * No record describes the table. After a restart, or at another node, a passage just seems to have changed.
 */
#ifndef KV_STORE_STATE_TRAVERSE_DIRS_H
#define KV_STORE_STATE_TRAVERSE_DIRS_H

#include "kvcore/auth/users.h"
#include "kvcore/containers/radix.h"
#include "kvcore/tree/effect.h"

/* Zeroed: empty. */
struct passages {
    struct mem mem;
    struct radix by_dir; /* a directory's id -> the list of its passages */
};

struct passage_stamp {
    int64_t time_ns;
    uint64_t version;
};

/* Empties the table. */
void passages_close(struct passages *passages);

/* The stamp of the directory `dir`, whose key is `key`. It is `now` at the first look, if the key has changed, and if
 * there is no memory. The user is borrowed until passages_use_users. */
struct passage_stamp passages_look(struct passages *passages, const struct user *user, uint64_t dir, struct bytes key,
                                   struct passage_stamp now);

/* Notes an effect that has just been applied. */
void passages_note(struct passages *passages, const struct effect *effect);

/* Keeps the passages of the users who have the same rights in the new table. */
void passages_use_users(struct passages *passages, const struct users *users);

#endif
