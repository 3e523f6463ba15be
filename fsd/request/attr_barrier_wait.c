/* Starts the barrier's waits, and ends those that are in a deadlock (attr_barrier.h). */
#include "fsd/request/attr_barrier_internal.h"

#include <sys/param.h>
#include <unistd.h>

enum { TICK_MS = 1, OPTIONAL_FETCHES_MAX = 20 };

/* --- deadlocks --- */

/* A writer that waits for the last page has applied its previous reply, or will drop that page before it does. */
static bool is_reply_harmless(const struct inode_state *state, const struct attr_wait *read)
{
    uint64_t page_bytes = (uint64_t)getpagesize();
    return !state->reply_sets_size &&
           (state->reply_bytes - 1) / page_bytes <= MAX(read->attr.size, read->read_start) / page_bytes;
}

/* A READ waits for the inode's lock, whose holder may be waiting for the READ's page. */
static void break_lock_deadlock(struct attr_barrier *barrier, struct attr_wait *read)
{
    const struct inode_state *state = attr_barrier_state(barrier, read->attr.id);
    struct attr_worker *worker = attr_barrier_find_worker(barrier, read);
    struct stat cached;
    bool is_overdue = age_ms(barrier, read) >= ATTR_BARRIER_OPTIONAL_MS;
    if (worker ? !is_blocked(worker, is_overdue) : !is_overdue)
        return;
    int writer = inode_probe_thread_state((pid_t)state->writer);
    if (writer != 'D' &&
        age_ms(barrier, read) < (writer == 'R' || writer < 0 ? PREEMPTION_MS : ATTR_BARRIER_OPTIONAL_MS))
        return;
    if ((writer != 'D' && writer > 0) || is_reply_harmless(state, read))
        read->parts = INODE_SIZE;
    else if (state->reply_sets_size && worker && attr_worker_peek(worker, &cached) &&
             (uint64_t)cached.st_size == state->reply_bytes)
        attr_barrier_keep_size(barrier, read, state->reply_bytes);
    else
        set_result(read, ATTR_WAIT_TOO_LARGE);
}

/* A write waits for the drop of a page that it may have locked itself, or whose READ waits for the write to end.
 * A truncation also blocks the write-back of a modified page, and then drops all pages itself. */
static void break_drop_deadlock(struct attr_barrier *barrier, struct attr_wait *write)
{
    const struct attr_worker *worker = attr_barrier_find_worker(barrier, write);
    bool is_overdue = age_ms(barrier, write) >= ATTR_BARRIER_OPTIONAL_MS;
    bool is_complete = worker && worker->is_at_last_page;
    if (!worker || !(is_complete || is_overdue) || !is_blocked(worker, is_overdue))
        return;
    for (struct attr_wait *read; (read = find_wait(barrier, write->attr.id, ATTR_WAIT_READ));)
        set_result(read, is_complete ? ATTR_WAIT_OUTDATED : ATTR_WAIT_TOO_LARGE);
    if (is_complete || (has_pending(barrier->fs->conn, FUSE_SETATTR) && !has_pending(barrier->fs->conn, FUSE_READ) &&
                        !has_pending(barrier->fs->conn, FUSE_WRITE)))
        set_result(write, ATTR_WAIT_DONE);
}

/* --- waits --- */

static void on_tick(uv_timer_t *timer)
{
    struct attr_barrier *barrier = timer->data;
    for (struct attr_repair *repair = barrier->repairs; repair < barrier->repairs + ATTR_BARRIER_THREADS; repair++)
        while (find_wait(barrier, repair->worker.id, ATTR_WAIT_READ) && attr_barrier_verify(repair))
            continue;
    for (struct attr_wait *wait = TAILQ_FIRST(&barrier->waits); wait; wait = TAILQ_NEXT(wait, link)) {
        if (is_read(wait) && wait->parts & INODE_REPLY)
            break_lock_deadlock(barrier, wait);
        if (is_drop(wait))
            break_drop_deadlock(barrier, wait);
        if (age_ms(barrier, wait) >= ATTR_BARRIER_OPTIONAL_MS)
            wait->parts &= wait->required | (wait->fetches < OPTIONAL_FETCHES_MAX ? INODE_SIZE : 0);
        if (wait->parts && age_ms(barrier, wait) >= ATTR_BARRIER_DEADLINE_MS)
            attr_barrier_abandon(barrier, wait, "the inode has been busy for a second");
    }
    attr_barrier_end_waits(barrier, 0);
    attr_barrier_start_workers(barrier);
    if (TAILQ_EMPTY(&barrier->waits))
        uv_timer_stop(timer);
}

void attr_barrier_wait(struct attr_barrier *barrier, struct attr_wait *wait)
{
    wait->parts =
        wait->kind == ATTR_WAIT_INODE ? inode_state_stale(attr_barrier_state(barrier, wait->attr.id)) : wait->required;
    if (!wait->parts || barrier->is_stopped) {
        wait->on_done(wait);
        return;
    }
    wait->number = ++barrier->wait_count;
    wait->since_ms = uv_now(barrier->timer.loop);
    TAILQ_INSERT_TAIL(&barrier->waits, wait, link);
    if (!uv_is_active((uv_handle_t *)&barrier->timer))
        uv_timer_start(&barrier->timer, on_tick, TICK_MS, TICK_MS);
    attr_barrier_start_workers(barrier);
}
