#include "fsd/leases/lease_wait.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/coherence/deferred_requests.h"
#include "fsd/coherence/timed_names.h"
#include "fsd/coherence/unleased_names.h"
#include "fsd/fuse/kernel_dispatch.h"
#include "fsd/host/proc.h"
#include "fsd/request/call.h"
#include "fsd/state/control_inodes.h"
#include "kvcore/base/buf_array.h"
#include "kvcore/base/error.h"
#include "kvcore/client/client.h"

#include <sys/param.h>

struct recent_open {
    uint64_t fh, due_ms;
};

/* A second ESTALE would reach the program. */
struct restarted_call {
    pid_t thread;
    int64_t until_ms;
};

enum { ANY_DIR = 0 };

enum wait_step { STEP_DISPATCH, STEP_AWAIT_STORE, STEP_PROBE, STEP_AWAIT_NAMES, STEP_RESTART };

void lease_wait_init(struct fs *fs, uv_loop_t *loop)
{
    uv_timer_init(loop, &fs->lease_wait->open_timer);
    fs->lease_wait->open_timer.data = fs;
}

void lease_wait_close(struct fs *fs)
{
    buf_close(&fs->lease_wait->opens);
    buf_close(&fs->lease_wait->restarts);
    uv_close((uv_handle_t *)&fs->lease_wait->open_timer, NULL);
}

/* --- waiting requests --- */

/* Also marks the requests that wait for the store: for the cache lease, or for a check of names. */
static void on_interrupt(void *user) { lease_wait_wake(user); }

bool lease_wait_awaits_store(const struct kernel_request *req)
{
    return req->on_interrupt == on_interrupt || fs_awaits_store(req);
}

static bool uses_dir(const struct fs_call *call, uint64_t dir)
{
    return call->id == dir || call->dentry.dir == dir || call->target.dir == dir;
}

static bool has_request_at_store(const struct fs *fs, uint64_t dir)
{
    for (const struct kernel_request *req = LIST_FIRST(&fs->conn->pending); req; req = LIST_NEXT(req, link))
        if (fs_awaits_store(req) && (dir == ANY_DIR || uses_dir(req->user, dir)))
            return true;
    return false;
}

/* Returns whether a request to an unreachable shard may keep `dir` locked for the whole outage. */
static bool may_stay_locked(const struct fs *fs, uint64_t dir)
{
    return !client_has_all_leases(fs->client) && has_request_at_store(fs, dir);
}

bool lease_wait_has_locked_dir(const struct fs *fs)
{
    return fs->client && !fs->from_replica && may_stay_locked(fs, ANY_DIR);
}

/* A request in another directory, or for a file, matters only while the notifier is blocked on its lock or page. */
static bool is_blocked_by_outage(const struct fs *fs, const struct deferred_request *waiting)
{
    uint64_t id = id_of_ino(waiting->header.nodeid);
    if (fs->notifier->unsent_entries && notifier_sent_seq(fs->notifier) == waiting->sent_seq)
        return may_stay_locked(fs, ANY_DIR);
    return unleased_names_is_top_dir(fs, id) && may_stay_locked(fs, id);
}

/* The root and the reachable shards must not wait for an outage to end, so their timers do not stop during one. */
static void tick(const struct fs *fs, struct deferred_request *waiting)
{
    uint64_t now_ms = uv_now(fs->lease_wait->open_timer.loop);
    uint64_t sent = notifier_sent_seq(fs->notifier);
    if (now_ms - waiting->tick_ms < LEASE_WAIT_POLL_MS)
        return;
    waiting->tick_ms = now_ms;
    bool is_outage = is_blocked_by_outage(fs, waiting) && (fs->lease.is_held || waiting->header.nodeid == FUSE_ROOT_ID);
    if (is_outage != waiting->was_outage)
        waiting->timer.elapsed_ms = 0;
    waiting->was_outage = is_outage;
    if (is_outage)
        waiting->timer.elapsed_ms += LEASE_WAIT_POLL_MS;
    else if (sent != waiting->sent_seq || !fs->notifier->unsent_entries)
        waiting->timer.elapsed_ms = 0;
    else
        deadlock_timer_tick(&waiting->timer, fs, LEASE_WAIT_POLL_MS);
    waiting->sent_seq = sent;
}

/* Call this when the thread's call has passed its permission checks. Also removes the expired entries. */
static void end_restart(struct fs *fs, pid_t thread)
{
    int64_t now_ms = clock_now_ms();
    BUF_FILTER(struct restarted_call, call, &fs->lease_wait->restarts,
               call->thread != thread && now_ms < call->until_ms);
}

/* Returns false if the thread's call has been restarted already, or memory runs out for lease_wait_on_estale. */
static bool begin_restart(struct fs *fs, pid_t thread)
{
    BUF_FOREACH(const struct restarted_call, call, &fs->lease_wait->restarts)
        if (call->thread == thread && clock_now_ms() < call->until_ms)
            return false;
    fs->lease_wait->restarted_ms = clock_now_ms();
    return buf_reserve(&fs->lease_wait->restarts, sizeof(struct restarted_call)) == 0;
}

/* The ESTALE of a call such as fstat(2) says nothing about the thread's next call. */
static bool may_be_in_name_change(const struct fs *fs, const struct kernel_request *req)
{
    switch (req->opcode) {
    case FUSE_LOOKUP:
    case FUSE_GETATTR:
    case FUSE_STATX:
    case FUSE_SETATTR:
    case FUSE_GETXATTR:
        return fs->barrier->doubts_thread_ids || proc_syscall_classify(req->caller.pid) != PROC_SYSCALL_OTHER;
    case FUSE_WRITE:
    case FUSE_FALLOCATE:
    case FUSE_COPY_FILE_RANGE:
    case FUSE_SETXATTR:
    case FUSE_REMOVEXATTR:
        return false;
    default:
        return req->opcode == FUSE_OPEN || kernel_dispatch_is_write(req->opcode);
    }
}

void lease_wait_on_estale(struct fs *fs, uint64_t unique)
{
    struct buf *restarts = &fs->lease_wait->restarts;
    const struct kernel_request *req = LIST_FIRST(&fs->conn->pending);
    while (req && req->unique != unique)
        req = LIST_NEXT(req, link);
    if (!req || !fs->client || !may_be_in_name_change(fs, req))
        return;
    const struct restarted_call call = {req->caller.pid, clock_now_ms() + LEASE_WAIT_RESTART_MS};
    end_restart(fs, call.thread);
    if (restarts->len == LEASE_WAIT_RESTARTS_MAX * sizeof call)
        buf_consume(restarts, sizeof call);
    (void)buf_append(restarts, &call, sizeof call);
}

/* The caller may hold the lock for which the expiry of a stale dentry waits. */
static enum wait_step resolve_deadlock(struct fs *fs, pid_t thread)
{
    if (!thread || fs->barrier->doubts_thread_ids || fs_is_worker(fs, thread))
        return STEP_AWAIT_NAMES;
    enum proc_syscall_kind call = proc_syscall_classify(thread);
    if (call == PROC_SYSCALL_GETDENTS)
        return STEP_DISPATCH;
    return call == PROC_SYSCALL_NAME_CHANGE && begin_restart(fs, thread) ? STEP_RESTART : STEP_AWAIT_NAMES;
}

/* If the expiry makes no progress, lets the server confirm the names. If that fails too, starts an epoch. */
static enum wait_step await_names(struct fs *fs, struct deferred_request *waiting)
{
    uint64_t id = id_of_ino(waiting->header.nodeid);
    tick(fs, waiting);
    unsigned limit_ms = waiting->was_outage || waiting->is_path_walk ? LEASE_WAIT_STUCK_MS : LEASE_WAIT_LOCKED_MS;
    bool checks = waiting->timer.elapsed_ms >= limit_ms / LEASE_WAIT_CHECK_DIVISOR && !has_request_at_store(fs, id);
    enum name_check_result result = checks ? unleased_names_check(fs, id, waiting->since_ms) : NAME_CHECK_UNDECIDED;
    if (result == NAME_CHECK_PENDING)
        return STEP_AWAIT_STORE; /* which stops the deadlock timers */
    if (result <= NAME_CHECK_CORRECT)
        return revalidations_has_unverified(fs, id, waiting->since_ms) ? STEP_AWAIT_NAMES : STEP_DISPATCH;
    bool is_deadlock = result == NAME_CHECK_STALE && !waiting->is_path_walk && !waiting->was_outage;
    enum wait_step step = is_deadlock ? resolve_deadlock(fs, waiting->req->caller.pid) : STEP_AWAIT_NAMES;
    if (step != STEP_AWAIT_NAMES)
        return step;
    /* Each restart releases the lock, and so lets the notifier advance in the lock's queue. */
    if (waiting->timer.elapsed_ms >= limit_ms && clock_now_ms() - fs->lease_wait->restarted_ms >= limit_ms &&
        (is_deadlock || !unleased_names_postpones_epoch(fs, waiting->since_ms)))
        unleased_names_abort(fs, "the leases have ended, and a directory stays locked");
    return unleased_names_must_wait(fs, id, waiting->since_ms) ? STEP_AWAIT_NAMES : STEP_DISPATCH;
}

/* The root stops waiting for a suspended cache lease, which a stalled thread may have let a name outlast. */
static bool awaits_timed_names(struct fs *fs, uint64_t id)
{
    if (!fs->timed_names->is_enabled || (id != ROOT_ID && !lookup_counts_has_flag(&fs->inodes, id, LOOKUP_DIRECTORY)))
        return false;
    if (!fs_has_leases(fs))
        timed_names_on_leases_ended(fs);
    return timed_names_blocks_dirs(fs);
}

static bool awaits_taken_name(struct fs *fs, struct deferred_request *waiting)
{
    uint64_t id = id_of_ino(waiting->header.nodeid);
    return fs_has_taken_name(fs, id, waiting->req->caller.pid) ||
           (fs_has_taken_name(fs, id, TAKEN_NAMES_ANY_THREAD) && !deferred_requests_holds_dir_lock(waiting) &&
            waiting->is_path_walk);
}

static enum wait_step advance(struct fs *fs, struct deferred_request *waiting)
{
    uint64_t id = id_of_ino(waiting->header.nodeid);
    if (!fs->client) /* the mount is stopping, and its requests fail */
        return STEP_DISPATCH;
    if (id == ROOT_ID && (fs_is_taking_over(fs) || unleased_names_delays_outage(fs, waiting->since_ms)))
        return STEP_AWAIT_STORE;
    /* Both checks run, so that their waits overlap. */
    bool is_late = late_timeouts_must_wait(fs, id, waiting->since_ms);
    if (cache_lease_must_wait(&fs->lease, id == ROOT_ID, waiting->since_ms, clock_now_ms()) || is_late)
        return STEP_AWAIT_STORE;
    if (waiting->req->opcode == FUSE_GETATTR && awaits_timed_names(fs, id))
        return STEP_AWAIT_STORE;
    if (waiting->req->opcode == FUSE_GETATTR && awaits_taken_name(fs, waiting))
        return STEP_AWAIT_NAMES;
    if (waiting->req->opcode != FUSE_GETATTR || !unleased_names_must_wait(fs, id, waiting->since_ms))
        return STEP_DISPATCH;
    bool is_top = unleased_names_is_top_dir(fs, id);
    if (!is_top && !waiting->is_reachable && !meta_cache_has_inode(&fs->meta_cache, id))
        return STEP_PROBE;
    waiting->is_reachable = true;
    revalidations_verify(fs, id, waiting->since_ms);
    if (!is_top || !may_stay_locked(fs, id))
        unleased_names_expire(fs, id);
    if (waiting->tick_ms && deferred_requests_holds_dir_lock(waiting))
        return STEP_DISPATCH;
    return await_names(fs, waiting);
}

static void on_due(struct fs *fs, struct deferred_request *waiting);

static void enqueue(struct fs *fs, struct deferred_request *waiting, enum wait_step step, unsigned delay_ms)
{
    waiting->req->on_interrupt = step == STEP_AWAIT_STORE ? on_interrupt : NULL;
    waiting->req->user = fs;
    deferred_requests_add(waiting, delay_ms, on_due);
}

static const struct kv_request *finish_probe(struct fs_call *call, const struct kv_reply *reply)
{
    struct deferred_request *waiting = (void *)call->second_bytes.data;
    if (reply->error)
        return finish_none(call, reply);
    waiting->is_reachable = true;
    enqueue(call->fs, waiting, STEP_AWAIT_NAMES, 0);
    return NULL;
}

/* Waits for the directory's shard, because the notifier must not wait for a lock during an outage. The mount's cache
 * keeps the reply for the getattr. */
static void start_probe(const struct deferred_request *waiting)
{
    uint64_t id = id_of_ino(waiting->header.nodeid);
    struct fs_call *call = fs_call(waiting->req, finish_probe, id);
    if (!call)
        return;
    if (buf_append(&call->second_bytes, waiting, sizeof *waiting) < 0)
        fs_resume(call, NULL, -ENOMEM);
    else
        fs_submit(call, &(struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(id)});
}

static void continue_waiting(struct fs *fs, struct deferred_request *waiting, enum wait_step step)
{
    int64_t waited_ms = clock_now_ms() - waiting->since_ms;
    if (waiting->header.nodeid != FUSE_ROOT_ID && fs->lease_wait->timeout_ms && waited_ms >= fs->lease_wait->timeout_ms)
        kernel_reply_error(waiting->req, error_to_errno(-ETIMEDOUT));
    else if (fs_is_worker(fs, waiting->req->caller.pid) && waited_ms >= FS_GRACE_MS)
        kernel_reply_error(waiting->req, ENOMEM);
    else if (step == STEP_RESTART)
        kernel_reply_error(waiting->req, ESTALE);
    else if (step == STEP_PROBE)
        start_probe(waiting);
    else
        enqueue(fs, waiting, step, LEASE_WAIT_POLL_MS);
}

static void on_due(struct fs *fs, struct deferred_request *waiting)
{
    kernel_request_set_interrupt(waiting->req, NULL, NULL);
    enum wait_step step = advance(fs, waiting);
    if (fs->lease_wait->timeout_ms && waiting->header.nodeid != FUSE_ROOT_ID)
        fs->deadlines.soft_left_ms = MAX(1, waiting->since_ms + fs->lease_wait->timeout_ms - clock_now_ms());
    if (step == STEP_DISPATCH)
        deferred_requests_resume(fs, waiting);
    else
        continue_waiting(fs, waiting, step);
    fs->deadlines.soft_left_ms = 0;
}

bool lease_wait_defer(struct kernel_request *req, const struct fuse_in_header *message)
{
    struct fs *fs = fs_of(req);
    if (fs->lease_wait->restarts.len && (kernel_dispatch_is_write(req->opcode) || req->opcode == FUSE_OPEN))
        end_restart(fs, req->caller.pid);
    if ((req->opcode != FUSE_GETATTR && req->opcode != FUSE_STATX && req->opcode != FUSE_OPEN) || !fs->client ||
        deferred_requests_has_passed(req, DEFERRED_LEASE_WAIT) || control_inodes_has_call(message))
        return false;
    struct deferred_request waiting = deferred_requests_copy(DEFERRED_LEASE_WAIT, req, message);
    enum wait_step step = advance(fs, &waiting);
    if (step == STEP_DISPATCH)
        return false;
    fs->lease_wait->count += step == STEP_AWAIT_STORE;
    continue_waiting(fs, &waiting, step);
    return true;
}

void lease_wait_wake(struct fs *fs) { deferred_requests_wake(fs, DEFERRED_LEASE_WAIT); }

/* --- open files --- */

static void on_open_timer(uv_timer_t *timer)
{
    struct fs *fs = timer->data;
    const struct recent_open *opens = (const void *)fs->lease_wait->opens.data;
    size_t done = 0;
    for (; done < fs->lease_wait->opens.len / sizeof *opens && fs->conn->state == KERNEL_CONN_READY; done++) {
        const struct open_file *file = open_files_find(&fs->open_files, opens[done].fh);
        if (!file)
            continue;
        if (opens[done].due_ms > uv_now(timer->loop)) {
            uv_timer_start(timer, on_open_timer, opens[done].due_ms - uv_now(timer->loop), 0);
            break;
        }
        kernel_notify_attrs(fs->conn, ino_of_id(file->inode->id));
    }
    buf_consume(&fs->lease_wait->opens, done * sizeof *opens);
}

/* The delay saves a getattr for the many files that are closed again at once. */
void lease_wait_on_open(struct fs *fs, uint64_t id, uint64_t fh)
{
    struct lease_wait *wait = fs->lease_wait;
    const struct recent_open recent = {fh, uv_now(wait->open_timer.loop) + LEASE_WAIT_OPEN_MS};
    if (!fs->lease.is_held || !fh)
        return;
    if (!fs_has_leases(fs) || buf_append(&wait->opens, &recent, sizeof recent) < 0)
        kernel_notify_attrs(fs->conn, ino_of_id(id));
    else if (!uv_is_active((uv_handle_t *)&wait->open_timer))
        uv_timer_start(&wait->open_timer, on_open_timer, LEASE_WAIT_OPEN_MS, 0);
}
