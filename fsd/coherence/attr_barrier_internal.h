/* Shared by attr_barrier.c, which directs the workers, and attr_barrier_wait.c, which supervises the waits. */
#ifndef KV_FSD_COHERENCE_ATTR_BARRIER_INTERNAL_H
#define KV_FSD_COHERENCE_ATTR_BARRIER_INTERNAL_H

#include "fsd/coherence/attr_barrier.h"
#include "fsd/host/inode_probe.h"
#include "fsd/state/fs.h"

enum {
    PREEMPTION_MS = 200,                               /* how long a runnable thread may need to apply its reply */
    LOCKING_PARTS = INODE_REPLY | INODE_DIRTY,         /* their repair takes the inode's lock */
    UNTRACKED_PARTS = INODE_DIRTY | INODE_LATER_PAGES, /* their repair serves only earlier waits */
    RESERVED_THREADS = 2, /* for READs and writes, and as many again for repairs that take no lock */
};

static inline bool is_read(const struct attr_wait *wait) { return wait->kind == ATTR_WAIT_READ; }

static inline bool is_drop(const struct attr_wait *wait)
{
    return wait->kind == ATTR_WAIT_STEP && wait->parts == INODE_CONTENTS;
}

/* Returns how many threads the wait must leave to others, whose programs hold a page or a lock. */
static inline unsigned count_reserved_threads(const struct attr_wait *wait)
{
    if (wait->parts & LOCKING_PARTS)
        return 2 * RESERVED_THREADS;
    if (is_read(wait) || wait->parts == INODE_LATER_PAGES)
        return 0;
    return is_drop(wait) ? 1 : RESERVED_THREADS;
}

static inline void set_result(struct attr_wait *wait, enum attr_wait_result result)
{
    wait->parts = 0;
    wait->result = result;
}

static inline struct attr_wait *find_wait(const struct attr_barrier *barrier, uint64_t id, enum attr_wait_kind kind)
{
    struct attr_wait *wait = TAILQ_FIRST(&barrier->waits);
    while (wait && (wait->attr.id != id || wait->kind != kind || !wait->parts))
        wait = TAILQ_NEXT(wait, link);
    return wait;
}

static inline uint64_t age_ms(const struct attr_barrier *barrier, const struct attr_wait *wait)
{
    return uv_now(barrier->timer.loop) - wait->since_ms;
}

/* Without /proc, a worker counts as blocked once the wait is overdue. */
static inline bool is_blocked(const struct attr_worker *worker, bool is_overdue)
{
    pid_t thread = worker->thread;
    int state = thread ? inode_probe_thread_state(thread) : 'R';
    return state == 'D' || (state < 0 && is_overdue);
}

static inline bool has_pending(const struct kernel_conn *conn, uint32_t opcode)
{
    const struct kernel_request *req = LIST_FIRST(&conn->pending);
    while (req && req->opcode != opcode)
        req = LIST_NEXT(req, link);
    return req;
}

/* Checks the kernel's attributes against the first wait, and returns whether that has made progress. The notification
 * makes the kernel discard all checked replies in flight, so the second comparison stays true. */
bool attr_barrier_verify(struct attr_repair *repair);
void attr_barrier_abandon(struct attr_barrier *barrier, struct attr_wait *wait, const char *reason);
/* Ends the getattr of a directory that no worker can reach with ESTALE. The kernel then releases the call's locks and
 * resolves its path again, but only once. Returns false for that second attempt, if an earlier restart has not
 * led to a repair within a second, and for any other request. */
bool attr_barrier_restart_call(struct attr_barrier *barrier, struct attr_wait *wait);
struct attr_worker *attr_barrier_find_worker(struct attr_barrier *barrier, const struct attr_wait *wait);
/* Threads are reserved for the waits whose programs may hold a page or a lock for which the other workers wait. */
void attr_barrier_start_workers(struct attr_barrier *barrier);
/* Starts a worker that takes the inode's lock and keeps it briefly. The kernel discards every size during a paged write
 * that extends the file, so consecutive writes would starve the wait. */
void attr_barrier_exclude_writers(struct attr_barrier *barrier, const struct attr_wait *wait);
/* Makes such a worker release the lock, unless a wait still needs it. */
void attr_barrier_admit_writers(struct attr_repair *repair);
/* Ends the complete waits. If possible, a wait lasts until its worker has left the mount, so that an unmount directly
 * after the call succeeds. A worker of inode `finished` has just done so. */
void attr_barrier_end_waits(struct attr_barrier *barrier, uint64_t finished);
/* Ends the wait of a READ with the size that the kernel has, which can change only after the page is unlocked. */
void attr_barrier_keep_size(struct attr_barrier *barrier, struct attr_wait *read, uint64_t kernel_bytes);
/* Returns whether the wait must not store its size yet, because a preempted thread would restore an older one. */
bool attr_barrier_awaits_writer(const struct attr_barrier *barrier, const struct attr_wait *wait);
/* Returns whether a write or truncation that drops pages must wait, because a reader may still copy from one. */
bool attr_barrier_awaits_reader(struct attr_barrier *barrier, const struct attr_wait *write);

#endif
