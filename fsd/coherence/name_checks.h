/* Compares the dentries of an unleased directory with the server, for when they cannot be expired (unleased_names.h).
 *
 * The expiry needs the directory's lock. A call that gets this lock after the leases have ended checks its permissions
 * again (may_create and may_delete in fs/namei.c), and that getattr waits for the expiry. Without the caller's kernel
 * stack, the mount cannot distinguish it from the getattr of a path walk, which must wait.
 *
 * A check ends that deadlock without a lock or an epoch. It looks up each name that the kernel may still use, and
 * requests a lease. If no name has changed, the dentries are correct, and every getattr may continue.
 *
 * The check compares the mount's records (dentries.h). A record changes with a reply, but the dentry only when the
 * calling thread runs again. So a reply that changes a record cancels the check, and the next waits for that thread.
 */
#ifndef KV_FSD_COHERENCE_NAME_CHECKS_H
#define KV_FSD_COHERENCE_NAME_CHECKS_H

#include "kvcore/base/buf.h"

#include <sys/queue.h>

enum { NAME_CHECKS_LOOKUPS_MAX = 256 }; /* in flight for one directory */

/* The result of a check is the highest that any of its names has. */
enum name_check_result {
    NAME_CHECK_LEASED,    /* the dentries are correct, and a change would cause a recall */
    NAME_CHECK_CORRECT,   /* they are correct for calls that began before the check */
    NAME_CHECK_UNDECIDED, /* a thread is stalled or a lookup has failed; a later poll may succeed */
    NAME_CHECK_STALE,     /* a dentry is stale, or a hidden thread may not have updated it */
    NAME_CHECK_PENDING,   /* lookups are in flight */
};

struct fs;
struct fs_call;
struct kernel_request;
struct kv_reply;

/* All fields are private. A zeroed struct is empty. */
struct name_checks {
    LIST_HEAD(, name_check) checks; /* at most one for each directory */
    struct buf uncheckable;         /* the ids of directories in which an unobserved thread may still change a dentry */
    bool is_incomplete;             /* memory has run out for such an id */
};

void name_checks_close(struct fs *fs);

/* Returns the result for a call that began at `since_ms`, on clock_now_ms. Starts a check if none is recent enough. */
enum name_check_result name_checks_poll(struct fs *fs, uint64_t dir, int64_t since_ms);
/* Discards the directory's check. Call this when it is marked as unleased, and when that mark ends. */
void name_checks_cancel(struct fs *fs, uint64_t dir);
void name_checks_cancel_all(struct fs *fs);

/* Call this before the store's reply to a call changes any record. */
void name_checks_on_reply(const struct fs_call *call, const struct kv_reply *reply);
/* Likewise, for a lookup that needs no call. `id` is 0 for a missing name. */
void name_checks_on_lookup(struct kernel_request *req, uint64_t dir, struct bytes name, uint64_t id);
/* Call this before sending a delayed reply that may change a dentry in `dir`. */
void name_checks_on_change(struct kernel_request *req, uint64_t dir);

#endif
