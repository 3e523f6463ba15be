/* Carries out a server's recalls in the kernel: what the server recalls is dropped from the kernel's caches, and then
 * acknowledged.
 *
 *   recall [7, ...] ──> notices, by the notifier's thread ──> told ──> recalled [7]
 *                              └─> not within RECALLS_STUCK_MS: the caches are made invalid from here ──> recalled [7]
 *
 * STUCK. To drop an entry the kernel takes the directory's lock, and to drop a page it waits until that page is
 * written. One of our own requests may hold the lock or the page, and its answer may wait at the server for another
 * mount, which waits just so for us. Two notices take no lock: that an inode's attributes are out of date, and that all
 * entries are (an epoch: Linux 6.16). After these two the kernel shows nothing old: it looks up each entry again at its
 * next use, and checks pages against the new attributes (FUSE_CAP_AUTO_INVAL_DATA). But it drops those pages a moment
 * after it shows the new attributes. So until the notices have been told the kernel may keep no attributes, and whoever
 * reads an open file waits for its pages to be dropped (fs.has_stale_pages, attr_barrier.h). Where the kernel has no
 * epochs, it keeps no entries at all: it looks up each one at each use, with leases or without.
 *
 * UNKNOWN. A program may have got an older answer and not run since, so that the kernel has yet to make the inode. It
 * would then open the file and read what the answer said. So the acknowledgement waits a while for the inode. Not for
 * ever: the program may wait for an entry that another one looks up.
 *
 * IN FLIGHT. Answers and recalls come in the server's order, except that an answer to a write may have waited there. So
 * an answer is not kept if a recall came after its request was sent (fs_call.recall_count).
 *
 * SUBMOUNTS. The kernel unmounts, in all namespaces, whatever is mounted on a directory whose entry is of an older
 * epoch. So with the option submounts there are no epochs, and no entries are kept. The option soft is refused then: a
 * directory that cannot be looked up in time loses its mount, too.
 *
 * OVERLAYS. An overlay does not tolerate epochs, so they end when one is mounted (overlay.h).
 *
 * RENAMED. Another mount may change a name while a rename of ours is under way. The notice of that recall waits for the
 * directory's lock, which the rename holds. The server moves the node that the name leads to now, but the kernel gives
 * the new name the node that it knew under the old one, and the notice then finds no such name. So if notices of
 * entries wait when a rename is answered, all entries are made invalid first.
 *
 * LOST. When the leases end, everything that the kernel has cached is made invalid in the same way.
 */
#ifndef KV_FSD_REQUEST_RECALLS_H
#define KV_FSD_REQUEST_RECALLS_H

#include "fsd/request/fs.h"
#include "fsd/request/overlay.h"
#include "kvcore/rpc/recall.h"

enum {
    RECALLS_STUCK_MS = 5,
    RECALLS_WAITS_MAX = 20, /* times RECALLS_STUCK_MS, for a program to make an inode */
};

struct watchdog;

struct recalls {
    struct fs *fs;
    struct notifier *notifier;
    struct watchdog *watchdog; /* borrowed; may be NULL */
    void (*acknowledge)(void *user, uint64_t recall_seq);
    void *user;
    uv_timer_t timer;        /* runs while notices wait to be told */
    uv_timer_t expire_timer; /* runs when all caches are to be made invalid, once for all reasons at a time */
    bool has_leases;         /* the server has granted leases */
    bool started;            /* notices can reach the kernel */
    uint64_t recall_seq;     /* to acknowledge when the notices are told; 0: none */
    struct buf ids;          /* ids whose attributes the waiting notices are about */
    bool has_entries;        /* some waiting notices are about entries */
    unsigned waits;          /* how often the timer was started anew for an unknown inode */
    bool uses_epochs;
    /* Recalls of entries are passed to the kernel. That continues under an overlay, since a reply that was in flight
     * may have made an entry valid again after it was expired. */
    bool recalls_entries;
    struct overlay overlay;
    uint64_t received, stuck, lost;
};

/* Borrows all arguments. */
void recalls_init(struct recalls *recalls, uv_loop_t *loop, struct fs *fs, struct notifier *notifier,
                  void (*acknowledge)(void *user, uint64_t recall_seq), void *user);
/* The kernel has begun to use the mount. `notifies` false: the notifier does not run, so nothing will be kept. */
void recalls_start(struct recalls *recalls, bool notifies);
/* The kernel uses the mount no more. The loop must run once more. */
void recalls_close(struct recalls *recalls);

void recalls_set_leased(struct recalls *recalls, bool has_leases);
void recalls_on_recall(struct recalls *recalls, const struct kv_recall *recall);
/* Everything that the kernel has cached may be out of date: makes it invalid in the loop's next turn. */
void recalls_expire_soon(struct recalls *recalls);
/* All notices have been told. */
void recalls_on_notified(struct recalls *recalls);
/* A rename has been done, and the kernel is about to be told so. */
void recalls_on_rename(struct recalls *recalls, const struct fs_call *call);

#endif
