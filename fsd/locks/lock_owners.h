/* Who on this host has locks in the store, and whether these holders are still there.
 *
 * The kernel tells a FUSE daemon of the end of a lock only by the messages of close(2), which this mount does without
 * (ops.c). So the daemon looks for itself. A lock is held by one of two things:
 *
 *   flock(2), fcntl(2) OFD   an open file description. The lock lives as long as the description
 *   fcntl(2) POSIX           a process. The lock ends when it closes the file, by whichever descriptor
 *
 * An epoll(7) instance is a list of weak references to open file descriptions: a description in it is not kept open,
 * and the kernel removes it with the last reference. So a description that epoll lists no more is gone. (A file of a
 * FUSE mount is always ready, hence listed.) Rejected: to look through /proc for processes that have the file open.
 * That is slow, and it shows only the number by which the kernel calls the description, which the next one may get at
 * once.
 *
 * For a process we remember the descriptor by which it has the file open, and look at that descriptor in /proc.
 *
 * The holders are in a hash table by file. Each set of the table has an epoll instance, so that only few descriptions
 * are listed at a time.
 */
#ifndef KV_FSD_LOCKS_LOCK_OWNERS_H
#define KV_FSD_LOCKS_LOCK_OWNERS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/queue.h>

enum { LOCK_OWNER_SETS = 64, LOCK_OWNER_PARTS = 8 };

/* One holder of locks on one file. It stays in the table when it has unlocked: it may lock again. */
struct tracked_owner {
    LIST_ENTRY(tracked_owner) link;
    uint64_t id;       /* the file's */
    uint64_t number;   /* the kernel's number for the holder, unique among those that are there */
    bool has_locks[2]; /* has locks: of flock(2), of fcntl(2) */
    uint32_t process;  /* 0: an open file description */
    int fd;            /* the process's descriptor of the file */
    bool is_mapped;    /* the process had mapped the file before it locked */
    uint64_t device;   /* the mount's, as stat(2) has it */
    unsigned seen;     /* the number of the last look that found it */
};

struct lock_owner_set {
    int epoll;
    unsigned checks_due; /* how many looks are due since a file of this set was closed */
    LIST_HEAD(, tracked_owner) owners;
};

struct lock_owners {
    struct lock_owner_set sets[LOCK_OWNER_SETS];
    size_t count;
    unsigned checks;
    size_t part; /* the part of the sets that lock_owners_check_next looks at next */
    void (*on_end)(void *user, const struct tracked_owner *owner);
    void *user;
};

/* `on_end` is called for each holder that is gone or has closed the file, if it had locks. Or errno. */
int lock_owners_init(struct lock_owners *owners, void (*on_end)(void *user, const struct tracked_owner *owner),
                     void *user);
/* Forgets all holders without calling on_end. */
void lock_owners_close(struct lock_owners *owners);

struct tracked_owner *lock_owners_find(struct lock_owners *owners, uint64_t id, uint64_t number);
/* For a process: does it still have the file open by the descriptor that we know? */
bool lock_owners_has_open(const struct tracked_owner *owner);

/* Does this thread belong to the holder: to its process, or to a process that has its open file description? Also true
 * if that cannot be determined. Reads /proc, so it is slow. */
bool lock_owners_includes(struct lock_owners *owners, const struct tracked_owner *owner, uint32_t thread);

/* For an open file description, before lock_owners_add: refers to the description that `fd` leads to. The caller may
 * close `fd` then. May be called from another thread. Or errno. */
int lock_owners_track_fd(struct lock_owners *owners, struct tracked_owner *owner, int fd);
/* Adds a holder, and takes over its memory, which must come from malloc. */
void lock_owners_add(struct lock_owners *owners, struct tracked_owner *owner);

/* A process (0: it is not known which) has closed the file by some descriptor: ends the locks of processes that end by
 * that. Open file descriptions that are gone are found by lock_owners_check_closed. */
void lock_owners_on_close(struct lock_owners *owners, uint64_t id, uint32_t process);
/* Looks at the sets in which a file was closed. The kernel reports a close a moment before it lets go of the open file
 * description, so each set is looked at twice. True: call this again soon. */
bool lock_owners_check_closed(struct lock_owners *owners);

/* Ends the locks of those holders in the file's set that are gone. Looks at processes only if asked to, since that
 * takes longer. True: some of them had locks. */
bool lock_owners_check(struct lock_owners *owners, uint64_t id, bool processes);
/* Looks at an eighth of all sets, a different one each time, including processes. With `has_unwatched_files` it also
 * looks at the open file descriptions in all other sets. */
void lock_owners_check_next(struct lock_owners *owners, bool has_unwatched_files);

#endif
