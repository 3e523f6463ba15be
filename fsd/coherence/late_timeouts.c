#include "fsd/coherence/late_timeouts.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/coherence/unleased_names.h"
#include "fsd/host/proc_stat.h"
#include "fsd/state/fs.h"

#include <sys/param.h>

enum {
    POLL_MS = 5,
    WAIT_MS_MAX = 3000, /* longer than a failover */
    ROUNDING_MS = 20,   /* the kernel counts timeouts in jiffies */
};

struct timed_reply {
    pid_t thread;
    bool is_unleased, is_inherited;
    uint64_t dir;
    int64_t timeout_ms;
    uint64_t goal_ticks; /* the CPU time at which the thread has applied the reply; 0 before the first poll */
};

static struct late_timeouts *state_of(const struct fs *fs) { return &fs->unleased_names->late_timeouts; }

static size_t count_replies(const struct fs *fs) { return state_of(fs)->replies.len / sizeof(struct timed_reply); }

static struct timed_reply *reply_at(const struct fs *fs, size_t index)
{
    return (struct timed_reply *)(void *)state_of(fs)->replies.data + index;
}

void late_timeouts_close(struct fs *fs) { buf_close(&state_of(fs)->replies); }

static void remove_reply(struct fs *fs, size_t index)
{
    struct late_timeouts *state = state_of(fs);
    const struct timed_reply reply = *reply_at(fs, index);
    int64_t end_ms = clock_now_ms() + reply.timeout_ms + ROUNDING_MS;
    *reply_at(fs, index) = *reply_at(fs, count_replies(fs) - 1);
    state->replies.len -= sizeof reply;
    state->end_ms = MAX(state->end_ms, end_ms);
    if (reply.is_inherited && !unleased_names_can_verify(fs)) /* only an expiry ends an unknown timeout */
        lookup_counts_set_flag(&fs->inodes, reply.dir, LOOKUP_LONG_NAMES);
    if (reply.is_unleased)
        unleased_names_on_late_timeout(fs, reply.dir, end_ms);
}

void late_timeouts_on_request(struct fs *fs, int thread)
{
    for (size_t i = count_replies(fs); i--;)
        if (reply_at(fs, i)->thread == thread)
            remove_reply(fs, i);
}

double late_timeouts_record(const struct fs_call *call, uint64_t dir, double timeout_s)
{
    struct fs *fs = call->fs;
    pid_t thread = call->req->caller.pid;
    if (timeout_s <= 0 || !fs->lease.is_held || !fs->client || !unleased_names_is_top_dir(fs, dir))
        return timeout_s;
    if (!thread || fs->barrier->doubts_thread_ids)
        return 0;
    late_timeouts_on_request(fs, thread);
    /* Not timeout_s, because another name in the same listing may have a longer one. */
    const struct timed_reply reply = {thread, .dir = dir, .timeout_ms = fs->lease.end_ms - clock_now_ms()};
    return buf_append(&state_of(fs)->replies, &reply, sizeof reply) == 0 ? timeout_s : 0;
}

int late_timeouts_inherit(struct fs *fs, int thread, uint64_t dir)
{
    const struct timed_reply reply = {thread, .is_unleased = true, .is_inherited = true, .dir = dir};
    return buf_append(&state_of(fs)->replies, &reply, sizeof reply);
}

void late_timeouts_poll(struct fs *fs)
{
    state_of(fs)->polled_ms = clock_now_ms();
    for (size_t i = count_replies(fs); i--;) {
        uint64_t ticks = 0;
        char state = proc_stat_read(reply_at(fs, i)->thread, &ticks);
        if (!proc_stat_is_stalled(state, ticks, &reply_at(fs, i)->goal_ticks))
            remove_reply(fs, i);
    }
}

int64_t late_timeouts_on_leases_ended(struct fs *fs)
{
    late_timeouts_poll(fs);
    for (size_t i = count_replies(fs); i--;)
        reply_at(fs, i)->is_unleased = true;
    return state_of(fs)->end_ms;
}

bool late_timeouts_has_stalled(const struct fs *fs, uint64_t dir)
{
    for (size_t i = count_replies(fs); i--;)
        if (reply_at(fs, i)->is_unleased && reply_at(fs, i)->dir == dir)
            return true;
    return false;
}

/* While the cache lease is suspended, only the root stops waiting for it, and no reply has a timeout. */
bool late_timeouts_must_wait(struct fs *fs, uint64_t id, int64_t since_ms)
{
    bool is_suspended = id == ROOT_ID && fs->lease.is_held && since_ms >= fs->lease.end_ms;
    if (!is_suspended && !late_timeouts_has_stalled(fs, id))
        return false;
    if (clock_now_ms() - state_of(fs)->polled_ms >= POLL_MS)
        late_timeouts_poll(fs);
    bool must_wait = is_suspended ? count_replies(fs) || clock_now_ms() < state_of(fs)->end_ms
                                  : late_timeouts_has_stalled(fs, id) && !unleased_names_can_verify(fs);
    if (must_wait && count_replies(fs) && clock_now_ms() - since_ms >= WAIT_MS_MAX) {
        unleased_names_abort(fs, "the server is unreachable, and a thread is stalled after its lookup");
        state_of(fs)->replies.len = 0;
        state_of(fs)->end_ms = 0;
    }
    return must_wait;
}
