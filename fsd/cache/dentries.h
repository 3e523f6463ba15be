/* Tracks the dentries that the kernel may have cached, so that the mount can invalidate those of an unlinked inode.
 * Does no I/O.
 *
 * A cached dentry pins its inode and its directory's inode, even after it has become invalid. The server recalls only
 * dentries that have a lease. A dentry without a lease (after a failover or a new FUSE epoch, with the option
 * submounts, or before Linux 6.16) stays until the host runs short of memory, and until then the inode appears to be
 * open (inuse_replies.h). The kernel invalidates a dentry only by directory and name, and the inode may have lost that
 * name long ago. So the mount records each name that it returns to the kernel.
 *
 * A record is removed when the kernel forgets its inode or its directory. A record may outlive the dentry, which costs
 * one needless invalidation. If a name has been replaced, a stalled READDIRPLUS can restore its earlier inode. That
 * record therefore becomes negative when the kernel forgets the newer inode.
 *
 * The kernel does not report when it frees a negative dentry, so only the most recent ones are recorded. That is
 * sufficient: invalidating a directory's dentry frees all unused dentries below it, so only a dentry that is in use at
 * that moment, or created later, can still pin the directory.
 *
 * A removed name stays valid in the kernel until the thread that has removed it runs again. That thread holds the
 * directory's lock, so only the last removal in a directory can be unfinished. Its record does not age out.
 *
 * Ending the epochs requires every valid dentry to expire (stacked_mounts.h). So a negative dentry is cached without a
 * timeout only if its record is retained, that is, exempt from aging. Beyond DENTRIES_RETAINED_MAX it gets a short
 * timeout.
 *
 * Rejected: invalidating a negative dentry when its record ages out. Every miss would then take the directory's lock
 * exclusively and delay recalls.
 *
 * Rejected: FUSE_NOTIFY_PRUNE, which needs no names. It needs Linux 6.18, has to be repeated until an open file is
 * closed, and skips a directory that has a negative dentry.
 */
#ifndef KV_FSD_CACHE_DENTRIES_H
#define KV_FSD_CACHE_DENTRIES_H

#include "kvcore/base/bytes.h"

#include <stdbool.h>
#include <stdint.h>
#include <sys/queue.h>

enum {
    DENTRIES_MAX = 1 << 24, /* about 100 bytes each; the kernel spends ten times as much on a dentry and its inode */
    DENTRIES_NEGATIVE_MAX = 1 << 14, /* not counting the retained ones */
    DENTRIES_RETAINED_MAX = 1 << 16,
};

struct dentries {
    size_t count;
    bool incomplete;             /* a name was not recorded */
    int64_t aged_until_ms;       /* until then, a negative dentry whose record has aged out may be valid */
    int64_t negatives_expire_ms; /* when the last FS_NEGATIVE_CACHE_MS timeout ends, on clock_now_ms */
    /* The fields below are private. */
    struct dentry_bucket *buckets;
    size_t capacity; /* a power of two, or 0 */
    uint64_t seed;
    TAILQ_HEAD(, dentry_record) negatives, retained; /* oldest first */
    size_t negative_count, retained_count;
    size_t scan_next; /* the next bucket of the scan in progress, or 0 if there is no scan */
};

/* Must not add or remove records. `name` is borrowed for the call. */
typedef void dentries_visitor(void *user, uint64_t dir, struct bytes name);

/* `seed` randomizes the hashes of names, because other hosts choose the names. */
void dentries_init(struct dentries *dentries, uint64_t seed);
void dentries_close(struct dentries *dentries);

/* Records that the name refers to inode `id`, or is a negative dentry if `id` is 0. A new name is not recorded if
 * memory runs out or DENTRIES_MAX is reached. */
void dentries_set(struct dentries *dentries, uint64_t dir, struct bytes name, uint64_t id);
/* Keeps the record of a negative dentry until the name gets an inode or the kernel forgets the directory. Returns false
 * if there is no such record, or DENTRIES_RETAINED_MAX is reached. */
bool dentries_retain(struct dentries *dentries, uint64_t dir, struct bytes name);
bool dentries_is_retained(const struct dentries *dentries, uint64_t dir, struct bytes name);
/* Get and set whether the name has referred to another inode before. */
bool dentries_is_replaced(const struct dentries *dentries, uint64_t dir, struct bytes name);
void dentries_mark_replaced(struct dentries *dentries, uint64_t dir, struct bytes name);
/* Records that an unlink, rmdir or rename has just made this record negative. The previous such record of
 * the directory starts to age. */
void dentries_mark_removed(struct dentries *dentries, uint64_t dir, struct bytes name);
/* Returns the name of that record, or an empty name if it has an inode again or is retained. */
struct bytes dentries_last_removed(const struct dentries *dentries, uint64_t dir);
/* Returns the inode that the name refers to, or 0 if the dentry is negative or not recorded. */
uint64_t dentries_find(const struct dentries *dentries, uint64_t dir, struct bytes name);
/* Returns the location of the number of the notification that ends the dentry's validity (notifier.queued_entries), or
 * NULL without a record. The number is 0 in a new record, and the caller sets UINT64_MAX when it grants a timeout. */
uint64_t *dentries_expiry_seq(struct dentries *dentries, uint64_t dir, struct bytes name);
/* Records when a negative dentry that is not retained times out. */
void dentries_set_timeout(struct dentries *dentries, uint64_t dir, struct bytes name, int64_t until_ms);
/* Returns whether every valid dentry has a record. */
static inline bool dentries_is_complete(const struct dentries *dentries, int64_t now_ms)
{
    return !dentries->incomplete && now_ms >= dentries->aged_until_ms;
}
/* Removes the dentries of an inode that the kernel has forgotten, and those inside it if it is a directory. A
 * replaced name becomes negative instead. */
void dentries_forget(struct dentries *dentries, uint64_t id);

/* Visit the dentries that refer to the inode, or the dentries in the directory. Both return their number, and
 * accept NULL for `visit`. */
size_t dentries_visit_aliases(const struct dentries *dentries, uint64_t id, dentries_visitor *visit, void *user);
size_t dentries_visit_children(const struct dentries *dentries, uint64_t dir, dentries_visitor *visit, void *user);
void dentries_visit_replaced_negatives(const struct dentries *dentries, dentries_visitor *visit, void *user);
void dentries_visit_retained(const struct dentries *dentries, dentries_visitor *visit, void *user);

/* An incremental scan visits, at least once, each dentry that stays recorded for the whole scan. The table may change
 * between steps. A step visits at least `count` dentries and returns true, or completes the scan and returns false. */
void dentries_start_scan(struct dentries *dentries);
bool dentries_scan(struct dentries *dentries, size_t count, dentries_visitor *visit, void *user);

#endif
