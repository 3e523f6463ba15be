/* A thread that repairs the kernel's copy of one inode, by system calls on the mount (attr_barrier.h):
 *
 *   open the inode ──> wait for its lock ──> drop its contents ──> fetch its attributes, until a fetch fails
 *
 * The event loop replies to the fetches, and decides when the repair is complete.
 *
 * With CAP_DAC_READ_SEARCH, the thread opens the inode by its handle. Otherwise it opens a file by a temporary second
 * name in .kvfs, which also works for an unlinked file. A directory cannot have a second name, and needs its path.
 */
#ifndef KV_FSD_COHERENCE_ATTR_WORKER_H
#define KV_FSD_COHERENCE_ATTR_WORKER_H

#include "fsd/fuse/kernel_conn.h"

#include <limits.h>
#include <uv.h>

#define ATTR_WORKER_ALIAS_PREFIX "repair-" /* of that second name, which ends with the worker's index */

struct attr_worker {
    /* Set before attr_worker_run, and constant until it returns. */
    struct kernel_conn *conn;
    const char *mountpoint, *device_number;
    uint64_t id;
    unsigned parts;      /* the stale parts (inode_state.h) */
    uint64_t write_end;  /* as in struct attr_wait */
    uint64_t drop_start; /* likewise */
    bool only_drops;     /* the thread drops the contents, and does not open the inode */
    char path[PATH_MAX]; /* below the mount point; empty if unknown */

    /* Shared with the event loop. */
    atomic_int thread;           /* 0 unless attr_worker_run is running */
    atomic_bool is_recognized;   /* the thread's requests carry its id, which depends on the mount's PID namespace */
    _Atomic(uint64_t) alias_dir; /* the directory in which the loop has given the inode its second name, or 0 */
    atomic_bool is_at_last_page; /* all pages are gone, except for the one before `write_end` */
    uv_mutex_t mutex;            /* keeps `fd` open for attr_worker_peek */
    int fd;                      /* -1 unless the inode is open */
};

/* Borrows the strings. There is no close function, because the thread may outlive the mount. */
void attr_worker_init(struct attr_worker *worker, const char *mountpoint, const char *device_number);

/* Runs the repair in the calling thread. Returns a negative errno if the inode cannot be opened, written back or
 * locked. Contents are dropped even then if no other part is stale; otherwise the drop would make the kernel discard
 * the program's reply. */
int attr_worker_run(struct attr_worker *worker);

/* Reads the kernel's attributes without blocking. Returns false unless the worker has the inode open. */
bool attr_worker_peek(struct attr_worker *worker, struct stat *ret_attr);

#endif
