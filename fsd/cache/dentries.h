/* The dentries that the kernel may have cached, so that the mount can invalidate those of an unlinked inode. Pure.
 *
 * A cached dentry pins its inode and its directory's inode, even after it has become invalid. The server recalls only
 * dentries that have a lease. One without a lease (after a failover or an epoch, with the option submounts, before
 * Linux 6.16) stays until the host runs short of memory, and until then the inode looks as if it were open
 * (inuse_replies.h). The kernel invalidates a dentry only by directory and name, and that name may be one which the
 * inode lost long ago. So the mount records each name that it gives to the kernel.
 *
 * A record ends when the kernel forgets its inode or its directory, or when the name gets another inode. It may
 * outlive the dentry, which costs one needless invalidation.
 *
 * The kernel does not report when it frees a negative dentry, so only the most recent ones are recorded. Those are the
 * ones that matter: invalidating a directory's dentry frees all unused dentries below it, and only one that is in use
 * at that moment, or created later, remains to pin the directory.
 *
 * An overlay needs every valid dentry expired (overlay.h). So a negative dentry is cached without a timeout only if its
 * record is retained, that is, exempt from aging. Beyond DENTRIES_RETAINED_MAX it gets a short timeout.
 *
 * Rejected: to invalidate a negative dentry when its record ages out. Every miss would then take the directory's lock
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
    bool incomplete; /* a name was not recorded */
    /* The fields below are private. */
    struct dentry_bucket *buckets;
    size_t capacity; /* a power of two, or 0 */
    uint64_t seed;
    TAILQ_HEAD(, dentry_record) negatives; /* the oldest first */
    size_t negative_count, retained_count;
    size_t scan_next; /* the next bucket of the scan in progress; 0: there is none */
};

/* Must not change the table. `name` is borrowed for the call. */
typedef void dentries_visitor(void *user, uint64_t dir, struct bytes name);

/* The seed is for the hashes of names, which other hosts choose. */
void dentries_init(struct dentries *dentries, uint64_t seed);
void dentries_close(struct dentries *dentries);

/* Records that the name leads to inode `id`; 0: the dentry is negative. Without memory, or at DENTRIES_MAX, a new name
 * is not recorded. */
void dentries_set(struct dentries *dentries, uint64_t dir, struct bytes name, uint64_t id);
/* Keeps the record of a negative dentry until the name gets an inode or the kernel forgets the directory. False: there
 * is no such record, or DENTRIES_RETAINED_MAX is reached. */
bool dentries_retain(struct dentries *dentries, uint64_t dir, struct bytes name);
/* The inode that the name leads to; 0: the dentry is negative or not recorded. */
uint64_t dentries_find(const struct dentries *dentries, uint64_t dir, struct bytes name);
/* The kernel has forgotten the inode, so it has no dentry of it and none in it. */
void dentries_forget(struct dentries *dentries, uint64_t id);

/* Visit the dentries that lead to the inode, or those in the directory. Both return how many there are. */
size_t dentries_visit_aliases(const struct dentries *dentries, uint64_t id, dentries_visitor *visit, void *user);
size_t dentries_visit_children(const struct dentries *dentries, uint64_t dir, dentries_visitor *visit, void *user);

/* A scan visits, at least once, each dentry that is recorded from its start to its end. The table may change between
 * the steps. A step visits at least `count` dentries and returns true, or completes the scan and returns false. */
void dentries_start_scan(struct dentries *dentries);
bool dentries_scan(struct dentries *dentries, size_t count, dentries_visitor *visit, void *user);

#endif
