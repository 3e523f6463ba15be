/* Starts the barrier's waits, and ends those that are in a deadlock (attr_barrier.h). */
#include "fsd/coherence/attr_barrier_internal.h"

#include "kvcore/base/check.h"

#include <sys/param.h>
#include <unistd.h>

enum { TICK_MS = 1, OPTIONAL_FETCHES_MAX = 20 };

/* --- readers of a last page --- */

void attr_barrier_on_short_read(struct attr_barrier *barrier, uint64_t id, pid_t thread)
{
    struct sent_replies *replies = &barrier->fs->sent_replies;
    const struct sent_reply read = {SENT_SHORT_READ, thread, .id = id, .sent_ms = uv_now(barrier->timer.loop)};
    if (barrier->doubts_thread_ids || !sent_replies_can_observe(replies, thread) || sent_replies_add(replies, read) < 0)
        barrier->hidden_read_ms = read.sent_ms;
}

/* A READ that was replied to after the start of the wait has the write's data. A reader that polls the file delays the
 * write only briefly: the drop invalidates the attributes, so its next call sends a request. */
bool attr_barrier_awaits_reader(struct attr_barrier *barrier, const struct attr_wait *write)
{
    struct sent_replies *replies = &barrier->fs->sent_replies;
    const struct sent_reply *read;
    bool may_resize = write->req && (write->req->opcode == FUSE_WRITE || write->req->opcode == FUSE_SETATTR);
    if (!may_resize || write->kind != ATTR_WAIT_STEP || write->result != ATTR_WAIT_DONE)
        return false;
    sent_replies_poll(replies, SENT_SHORT_READ, write->attr.id);
    for (size_t cursor = 0; (read = sent_replies_next(replies, SENT_SHORT_READ, write->attr.id, &cursor));)
        if (read->thread != write->req->caller.pid && read->sent_ms <= write->since_ms &&
            uv_now(barrier->timer.loop) - read->sent_ms < ATTR_BARRIER_LOCK_MS)
            return true;
    return false;
}

static bool awaits_hidden_reader(const struct attr_barrier *barrier, const struct attr_wait *write)
{
    return write->since_ms < barrier->hidden_read_ms + PREEMPTION_MS &&
           age_ms(barrier, write) < ATTR_BARRIER_OPTIONAL_MS;
}

static void on_reader_resumed(uv_timer_t *timer)
{
    attr_barrier_end_waits(timer->data, 0);
    attr_barrier_start_workers(timer->data);
}

void attr_barrier_on_applied(struct attr_barrier *barrier, const struct sent_reply *reply)
{
    if (reply->kind & (SENT_SHORT_READ | SENT_FILE_SIZE) && !TAILQ_EMPTY(&barrier->waits))
        uv_timer_start(&barrier->reader_timer, on_reader_resumed, 0, 0);
}

/* --- deadlocks --- */

/* A writer that waits for the last page has applied its previous reply, or will drop that page before it does. A
 * reply that keeps the size is applied without blocking, and zeroes nothing. */
static bool is_reply_harmless(const struct inode_state *state, const struct attr_wait *read)
{
    uint64_t page_bytes = (uint64_t)getpagesize();
    if (state->reply_sets_size)
        return state->reply_keeps_size;
    return (state->reply_bytes - 1) / page_bytes <= MAX(read->attr.size, read->read_start) / page_bytes;
}

/* Returns whether the writer sleeps only because its reply still waits at the barrier. */
static bool is_reply_withheld(const struct attr_barrier *barrier, uint64_t id, pid_t writer)
{
    for (const struct attr_wait *wait = TAILQ_FIRST(&barrier->waits); wait; wait = TAILQ_NEXT(wait, link))
        if (wait->attr.id == id && wait->req && wait->req->caller.pid == writer &&
            (wait->req->opcode == FUSE_WRITE || wait->req->opcode == FUSE_SETATTR))
            return true;
    return false;
}

/* A READ waits for the inode's lock, whose holder may be waiting for the READ's page. Ends that wait in a way that
 * exposes no null bytes, whenever the holder applies its reply. */
static void break_lock_deadlock(struct attr_barrier *barrier, struct attr_wait *read)
{
    const struct inode_state *state = attr_barrier_state(barrier, read->attr.id);
    struct attr_worker *worker = attr_barrier_find_worker(barrier, read);
    struct stat cached;

    /* There is no deadlock while the worker runs, or while the writer may only have been preempted. */
    bool is_overdue = age_ms(barrier, read) >= ATTR_BARRIER_OPTIONAL_MS;
    bool is_stalled = worker ? is_blocked(worker, is_overdue) : is_overdue;
    if (!is_stalled || attr_barrier_awaits_writer(barrier, read))
        return;

    /* A writer that waits for a page cannot continue. Any other first gets time to apply its reply. */
    int writer = inode_probe_thread_state((pid_t)state->writer);
    bool is_writer_blocked = writer == 'D';
    bool is_writer_hidden = writer < 0;
    uint64_t grace_ms = writer == 'R' || is_writer_hidden ? PREEMPTION_MS : ATTR_BARRIER_OPTIONAL_MS;
    if (!is_writer_blocked && age_ms(barrier, read) < grace_ms)
        return;
    read->blocks_write = (is_writer_blocked || is_writer_hidden) && !state->reply_sets_size;

    /* The lock only serves to await the writer's reply. If that is applied or harmless, the size suffices. */
    bool is_applied =
        !is_writer_blocked && writer > 0 && !is_reply_withheld(barrier, read->attr.id, (pid_t)state->writer);
    if (is_applied || is_reply_harmless(state, read)) {
        read->parts = INODE_SIZE;
        return;
    }

    /* A setattr that has stored its size keeps it until the page is unlocked. Any other reply may still raise the size
     * over the null bytes after the READ's data. */
    bool has_stored_size = state->reply_sets_size && worker && attr_worker_peek(worker, &cached) &&
                           (uint64_t)cached.st_size == state->reply_bytes;
    if (has_stored_size)
        attr_barrier_keep_size(barrier, read, state->reply_bytes);
    else
        set_result(read, ATTR_WAIT_TOO_LARGE);
}

/* Returns whether a worker has got the READ's size and waits for its page, although the kernel has kept a smaller size.
 * On Linux 7.3, that happens while a direct write waits for the same page, before it raises the size
 * (fuse_dio_update_attr). */
static bool is_size_blocked(struct attr_barrier *barrier, const struct attr_wait *read, struct stat *ret_attr)
{
    for (struct attr_repair *repair = barrier->repairs; repair < barrier->repairs + ATTR_BARRIER_THREADS; repair++) {
        bool has_size = repair->worker.id == read->attr.id && repair->sent_size == (off_t)read->attr.size;
        if (!has_size || uv_now(barrier->timer.loop) - repair->sent_ms < ATTR_BARRIER_OPTIONAL_MS)
            continue;
        if (is_blocked(&repair->worker, true) && attr_worker_peek(&repair->worker, ret_attr))
            return ret_attr->st_size < repair->sent_size;
    }
    return false;
}

static void break_size_deadlock(struct attr_barrier *barrier, struct attr_wait *read)
{
    struct stat cached;
    if (!is_size_blocked(barrier, read, &cached))
        return;

    /* If the file ends with that write, the kernel's size hides only data of a call that has not returned yet. */
    const struct inode_state *state = attr_barrier_state(barrier, read->attr.id);
    bool ends_with_write = !state->reply_sets_size && state->reply_bytes == read->attr.size;
    attr_barrier_keep_size(barrier, read, (uint64_t)cached.st_size); /* also makes the pages stale */
    if (ends_with_write)
        set_result(read, ATTR_WAIT_DONE);
}

/* Returns false unless a worker has the inode open. */
static bool peek(struct attr_barrier *barrier, uint64_t id, struct stat *ret_attr)
{
    for (size_t i = 0; i < ATTR_BARRIER_THREADS; i++)
        if (barrier->repairs[i].worker.id == id && attr_worker_peek(&barrier->repairs[i].worker, ret_attr))
            return true;
    return false;
}

/* A truncation exposes no null bytes if it lowers the kernel's size, or if the READ has locked the old last page. The
 * kernel then drops all pages itself. */
static bool is_safe_truncation(const struct inode_state *state, const struct attr_wait *read, uint64_t kernel_bytes)
{
    return state->reply != REPLY_APPLIED && state->reply_sets_size && state->reply_bytes != kernel_bytes &&
           (state->reply_bytes < kernel_bytes || (read->read_start <= kernel_bytes && kernel_bytes < read->read_end));
}

/* A READ depends on the write only if it needs the inode's lock, or if the kernel keeps discarding its size. Any other
 * READ merely has a slow worker, and an error would raise SIGBUS in a program that has mapped the page. */
static void release_page(struct attr_barrier *barrier, struct attr_wait *write, struct attr_wait *read)
{
    struct stat cached;
    uint64_t bytes = peek(barrier, read->attr.id, &cached) ? (uint64_t)cached.st_size : read->attr.size;
    if (bytes != read->attr.size && is_safe_truncation(attr_barrier_state(barrier, read->attr.id), read, bytes))
        set_result(write, ATTR_WAIT_DONE);
    else if (read->parts & INODE_REPLY)
        set_result(read, ATTR_WAIT_TOO_LARGE);
    else if (bytes != read->attr.size && read->fetches >= OPTIONAL_FETCHES_MAX)
        attr_barrier_keep_size(barrier, read, bytes);
}

/* A write waits for the drop of a page that it may have locked itself, or whose READ waits for the write to end. Ends
 * the write's wait or the READ's, so that the page is unlocked. */
static void break_drop_deadlock(struct attr_barrier *barrier, struct attr_wait *write)
{
    const struct attr_worker *worker = attr_barrier_find_worker(barrier, write);
    if (!worker)
        return;

    /* The write itself may have locked the last page, so a worker that blocks there gets no further time. */
    bool is_overdue = age_ms(barrier, write) >= ATTR_BARRIER_OPTIONAL_MS;
    bool is_at_last_page = worker->is_at_last_page;
    if (!(is_at_last_page || is_overdue) || !is_blocked(worker, is_overdue))
        return;
    if (awaits_hidden_reader(barrier, write) || attr_barrier_awaits_reader(barrier, write))
        return; /* the new size would expose null bytes to a reader that still has an old page */

    /* All other pages are gone, and a locked page has no valid data yet. The waiting READs must not fill it with data
     * from before the write. */
    struct attr_wait *read = find_wait(barrier, write->attr.id, ATTR_WAIT_READ);
    if (is_at_last_page) {
        for (; read; read = find_wait(barrier, write->attr.id, ATTR_WAIT_READ))
            set_result(read, ATTR_WAIT_OUTDATED);
        set_result(write, ATTR_WAIT_DONE);
        return;
    }

    if (read)
        release_page(barrier, write, read);

    /* A truncation also blocks the write-back of a modified page, and then drops all pages itself. That is the cause
     * if no pending READ or WRITE can have locked the page. */
    const struct kernel_conn *conn = barrier->fs->conn;
    if (has_pending(conn, FUSE_SETATTR) && !has_pending(conn, FUSE_READ) && !has_pending(conn, FUSE_WRITE))
        set_result(write, ATTR_WAIT_DONE);
}

/* An unprivileged worker opens the inode by a path, on which the waiting program may have locked a directory. read(2)
 * and lseek(2) lock none. */
static bool may_block_worker(struct attr_barrier *barrier, const struct attr_wait *wait)
{
    if (wait->kind == ATTR_WAIT_STEP)
        return wait->parts & LOCKING_PARTS;
    if (wait->awaits_path)
        return true;
    struct attr_worker *worker = attr_barrier_find_worker(barrier, wait);
    struct stat cached;
    return !(wait->may_abort && wait->required & INODE_SIZE) && worker && !worker->only_drops &&
           !attr_worker_peek(worker, &cached) && is_blocked(worker, true);
}

/* --- waits --- */

static void drop_optional_parts(const struct attr_barrier *barrier, struct attr_wait *wait)
{
    unsigned kept = wait->required | (wait->fetches < OPTIONAL_FETCHES_MAX ? INODE_SIZE : 0);
    if (wait->parts & ~kept & INODE_REPLY && attr_barrier_awaits_writer(barrier, wait))
        kept |= INODE_REPLY;
    wait->parts &= kept;
}

static void check_deadlines(struct attr_barrier *barrier, struct attr_wait *wait)
{
    deadlock_timer_tick(&wait->timer, barrier->fs, TICK_MS);
    bool is_interrupted = wait->req && deadlock_timer_is_interrupted(&wait->timer, wait->req);
    bool is_expired = wait->timer.elapsed_ms >= ATTR_BARRIER_DEADLINE_MS;
    if (wait->may_abort && (is_interrupted || is_expired))
        set_result(wait, ATTR_WAIT_ABORTED);
    else if (is_interrupted)
        attr_barrier_abandon(barrier, wait, "a signal has ended the call");
    else if (is_expired || (wait->timer.elapsed_ms >= ATTR_BARRIER_LOCK_MS && may_block_worker(barrier, wait) &&
                            !attr_barrier_restart_call(barrier, wait)))
        attr_barrier_abandon(barrier, wait, "the inode has been busy for too long");
}

/* A repair serves the waits that began before it, which it recognizes by their numbers. */
static void check_invariants(const struct attr_barrier *barrier)
{
    unsigned busy = 0;
    uint64_t number = 0;
    for (const struct attr_repair *repair = barrier->repairs; repair < barrier->repairs + ATTR_BARRIER_THREADS;
         repair++) {
        busy += repair->worker.id != 0;
        CHECK(repair->first_wait <= repair->last_wait && repair->last_wait <= barrier->wait_count);
    }
    CHECK(busy == barrier->busy);
    for (const struct attr_wait *wait = TAILQ_FIRST(&barrier->waits); wait; wait = TAILQ_NEXT(wait, link)) {
        CHECK(wait->number > number && wait->number <= barrier->wait_count);
        number = wait->number;
    }
}

/* Returns whether the kernel keeps discarding a size that the wait requires, probably because of local writes. */
static bool is_starved_by_writes(const struct attr_barrier *barrier, const struct attr_wait *wait)
{
    if (wait->kind != ATTR_WAIT_INODE || wait->only_size)
        return false; /* the program of any other wait holds a page or the inode's lock */

    bool requires_size = wait->parts & wait->required & INODE_SIZE;
    return requires_size && wait->fetches >= OPTIONAL_FETCHES_MAX && has_pending(barrier->fs->conn, FUSE_WRITE);
}

/* Applies the remedies for a wait that makes no progress. Each sees the parts that the previous one has left. */
static void supervise_wait(struct attr_barrier *barrier, struct attr_wait *wait)
{
    if (is_read(wait) && wait->parts & INODE_REPLY)
        break_lock_deadlock(barrier, wait);
    if (is_read(wait) && wait->parts == INODE_SIZE)
        break_size_deadlock(barrier, wait);
    if (is_drop(wait))
        break_drop_deadlock(barrier, wait);

    if (age_ms(barrier, wait) >= ATTR_BARRIER_OPTIONAL_MS)
        drop_optional_parts(barrier, wait);
    if (is_starved_by_writes(barrier, wait))
        attr_barrier_exclude_writers(barrier, wait);

    /* The deadlines come last, because they fail the call or leave its reply unverified. */
    if (wait->parts)
        check_deadlines(barrier, wait);
}

/* Polls while replies wait, because a thread that blocks in the kernel causes no event. */
static void on_tick(uv_timer_t *timer)
{
    struct attr_barrier *barrier = timer->data;

    /* A worker that has stored the size of a READ blocks on that READ's page, and sends no further fetch. */
    for (struct attr_repair *repair = barrier->repairs; repair < barrier->repairs + ATTR_BARRIER_THREADS; repair++)
        while (find_wait(barrier, repair->worker.id, ATTR_WAIT_READ) && attr_barrier_verify(repair))
            continue;

    for (struct attr_wait *wait = TAILQ_FIRST(&barrier->waits); wait; wait = TAILQ_NEXT(wait, link))
        supervise_wait(barrier, wait);

    attr_barrier_end_waits(barrier, 0);
    attr_barrier_start_workers(barrier);
    for (size_t i = 0; i < ATTR_BARRIER_THREADS; i++)
        attr_barrier_admit_writers(&barrier->repairs[i]);

    check_invariants(barrier);
    if (TAILQ_EMPTY(&barrier->waits))
        uv_timer_stop(timer);
}

void attr_barrier_wait(struct attr_barrier *barrier, struct attr_wait *wait)
{
    wait->parts =
        wait->kind == ATTR_WAIT_INODE ? inode_state_stale(attr_barrier_state(barrier, wait->attr.id)) : wait->required;
    wait->result = wait->parts && barrier->is_stopped ? ATTR_WAIT_UNVERIFIED : ATTR_WAIT_DONE;
    if (wait->only_size)
        wait->parts &= wait->required;
    if (!wait->parts || barrier->is_stopped) {
        wait->on_done(wait);
        return;
    }
    wait->number = ++barrier->wait_count;
    wait->since_ms = uv_now(barrier->timer.loop);
    wait->timer.elapsed_ms = 0;
    wait->has_awaited_readers = false;
    TAILQ_INSERT_TAIL(&barrier->waits, wait, link);
    if (!uv_is_active((uv_handle_t *)&barrier->timer))
        uv_timer_start(&barrier->timer, on_tick, TICK_MS, TICK_MS);
    attr_barrier_start_workers(barrier);
}
