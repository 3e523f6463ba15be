/* Verifies after a reconnect that the store still has the mount's locks, by sending a `stat` for each locked file that
 * fails unless the mount has a lock on it (option `locked`). A lost lock is thus logged without waiting for its owner's
 * next call, and is never reclaimed.
 */
#ifndef KV_FSD_LOCKS_LOCK_CHECK_H
#define KV_FSD_LOCKS_LOCK_CHECK_H

#include "fsd/locks/held_locks.h"
#include "fsd/locks/open_files.h"
#include "kvcore/base/buf.h"
#include "kvcore/rpc/backend.h"

#include <uv.h>

enum { LOCK_CHECK_PROBES = 64, LOCK_CHECK_RETRY_MS = 250 };

/* The parts of the mount that the lock code uses. All are borrowed. */
struct lock_mount {
    struct backend *backend;
    struct open_files *files;
    const struct dentries *dentries;
    void (*on_loss)(void *user, uint64_t id); /* called when the mount has lost its locks on a file */
    /* Called before an unlock without a caller is sent. If it returns true, the unlock is left to a later call of
     * lock_release_resume_unlock. May be NULL. */
    bool (*delay_unlock)(void *user, const struct kv_request *unlock);
    /* Called before a lock ends without a caller. Returns true if it has passed the unlock to lock_release_defer.
     * May be NULL. */
    bool (*write_back_mappings)(void *user, const struct kv_request *unlock);
    void *user;
};

struct lock_probe {
    struct kv_call call; /* must be first */
    struct lock_check *check;
    uint64_t id;    /* the file being checked, or 0 if the probe is free */
    uint64_t round; /* the round in which the probe was sent */
    unsigned rejections;
};

struct lock_check {
    const struct lock_mount *mount;
    struct held_locks *held;
    struct lock_probe probes[LOCK_CHECK_PROBES];
    struct buf ids;   /* the files that are left in this round, one uint64_t each */
    uint64_t round;   /* incremented for each round */
    uv_timer_t timer; /* starts a round */
    bool is_running;
    bool has_failed; /* a file of this round could not be checked */
    void (*on_checked)(void *user, uint64_t id);
    void *user;
};

/* Borrows the loop, `mount` and `held`. */
void lock_check_init(struct lock_check *check, uv_loop_t *loop, const struct lock_mount *mount,
                     struct held_locks *held);
/* Probes in flight must stay in memory until the backend is closed. The loop must run once more. */
void lock_check_close(struct lock_check *check);

/* Starts or restarts the check. on_checked is called for each file whose locks the store still has, and with an id of 0
 * when every file has been checked since the last start. */
void lock_check_start(struct lock_check *check, void (*on_checked)(void *user, uint64_t id), void *user);

/* Returns whether this error, from a request with `locked`, means that the session has no lock on the file. */
bool lock_check_is_rejection(int error);
/* Counts such a rejection. The second one marks the mount's locks on the file as lost. */
void lock_check_count_rejection(struct lock_check *check, uint64_t id, unsigned *rejections);

#endif
