/* Tracks the owners on this host that hold locks in the store, and detects when they are gone.
 *
 * FUSE reports the implicit release of a lock only through the messages for close(2), which this mount disables
 * (ops.c). So the daemon has to check for itself. There are two kinds of owner:
 *
 *   flock(2), fcntl(2) OFD   an open file description; the lock lasts as long as the description
 *   fcntl(2) POSIX           a process; the lock ends when the process closes any descriptor of the file
 *
 * Open file descriptions are tracked with epoll(7), which acts as a list of weak references: it does not keep a
 * description open, and the kernel removes the entry when the last reference is dropped. A FUSE file is always ready,
 * so a description that epoll_wait(2) no longer returns has been closed.
 *
 * A process is tracked by the descriptor through which it has the file open, which is checked in /proc.
 *
 * The owners are in a hash table by inode. Each set (bucket) of the table has its own epoll instance, so that a check
 * lists only a few descriptions.
 *
 * Rejected: searching /proc for processes that have the file open. That is slow, and shows only the kernel's number for
 * the description, which the next description may reuse immediately.
 */
#ifndef KV_FSD_LOCKS_LOCK_OWNERS_H
#define KV_FSD_LOCKS_LOCK_OWNERS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/queue.h>

enum { LOCK_OWNER_SETS = 64, LOCK_OWNER_PARTS = 8 };

/* One owner of locks on one file. It stays in the table after unlocking, because it may lock again. */
struct tracked_owner {
    LIST_ENTRY(tracked_owner) link;
    uint64_t id;       /* the file's inode id */
    uint64_t number;   /* the FUSE lock_owner, unique among live owners */
    bool has_locks[2]; /* index 0: flock(2) locks; index 1: fcntl(2) locks */
    uint32_t process;  /* the process id, or 0 if the owner is an open file description */
    int fd;            /* the process's descriptor of the file */
    bool is_mapped;    /* the process had mapped the file before it locked */
    uint64_t device;   /* the mount's st_dev */
    unsigned seen;     /* the number of the last check that found the description open */
};

struct lock_owner_set {
    int epoll;
    unsigned checks_due; /* checks still to run after a close of a file in this set */
    LIST_HEAD(, tracked_owner) owners;
};

struct lock_owners {
    struct lock_owner_set sets[LOCK_OWNER_SETS];
    size_t count;
    unsigned checks;
    size_t part; /* the part of the sets that lock_owners_check_next checks next */
    void (*on_end)(void *user, const struct tracked_owner *owner);
    void *user;
};

/* `on_end` is called for each owner with locks that has exited or closed the file. Returns -errno on failure. */
int lock_owners_init(struct lock_owners *owners, void (*on_end)(void *user, const struct tracked_owner *owner),
                     void *user);
/* Frees all owners without calling on_end. */
void lock_owners_close(struct lock_owners *owners);

struct tracked_owner *lock_owners_find(struct lock_owners *owners, uint64_t id, uint64_t number);
/* Returns whether an owner that is a process still has the file open through the recorded descriptor. */
bool lock_owners_has_open(const struct tracked_owner *owner);

/* Returns whether the thread belongs to the owner's process, or to a process that has the owner's open file
 * description. Also returns true if that cannot be determined. Reads /proc, so it is slow. */
bool lock_owners_includes(struct lock_owners *owners, const struct tracked_owner *owner, uint32_t thread);

/* Starts to track the open file description of `fd`, which the caller may close afterwards. Call this before
 * lock_owners_add. May be called from another thread. Returns -errno on failure. */
int lock_owners_track_fd(struct lock_owners *owners, struct tracked_owner *owner, int fd);
/* Adds an owner and takes ownership of its memory, which must come from malloc. */
void lock_owners_add(struct lock_owners *owners, struct tracked_owner *owner);

/* Handles a close of any descriptor of the file by `process`, or by an unknown process if that is 0. Ends the POSIX
 * locks that the close releases. Closed open file descriptions are found by lock_owners_check_closed. */
void lock_owners_on_close(struct lock_owners *owners, uint64_t id, uint32_t process);
/* Checks the sets in which a file was closed. The kernel reports a close just before it frees the open file
 * description, so each set is checked twice. Returns true if the caller must call again soon. */
bool lock_owners_check_closed(struct lock_owners *owners);

/* Ends the locks of the closed owners in the file's set. Checks processes only if `processes` is true, because that is
 * slower. Returns whether any lock was ended. */
bool lock_owners_check(struct lock_owners *owners, uint64_t id, bool processes);
/* Checks the next eighth of the sets, including their processes. With `has_unwatched_files`, also checks the open file
 * descriptions in all other sets. */
void lock_owners_check_next(struct lock_owners *owners, bool has_unwatched_files);

#endif
