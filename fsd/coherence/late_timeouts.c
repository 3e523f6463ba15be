#include "fsd/coherence/late_timeouts.h"

#include "fsd/coherence/attr_barrier.h"
#include "fsd/coherence/unleased_names.h"
#include "fsd/state/fs.h"

#include <sys/param.h>

enum {
    POLL_MS = 5,
    WAIT_MS_MAX = 3000, /* longer than a failover */
    ROUNDING_MS = 20,   /* the kernel counts timeouts in jiffies */
};

static struct late_timeouts *state_of(const struct fs *fs) { return &fs->unleased_names->late_timeouts; }

static struct sent_reply *next_reply(const struct fs *fs, uint64_t dir, size_t *cursor)
{
    return sent_replies_next(&fs->sent_replies, SENT_TIMEOUT, dir, cursor);
}

void late_timeouts_on_applied(struct fs *fs, const struct sent_reply *reply)
{
    if (reply->kind != SENT_TIMEOUT)
        return;
    int64_t end_ms = clock_now_ms() + reply->timeout_ms + ROUNDING_MS;
    state_of(fs)->end_ms = MAX(state_of(fs)->end_ms, end_ms);
    if (reply->is_inherited && !unleased_names_can_verify(fs)) /* only an expiry ends an unknown timeout */
        lookup_counts_set_flag(&fs->inodes, reply->id, LOOKUP_LONG_NAMES);
    if (reply->is_unleased)
        unleased_names_on_late_timeout(fs, reply->id, end_ms);
}

double late_timeouts_record(const struct fs_call *call, uint64_t dir, double timeout_s)
{
    struct fs *fs = call->fs;
    pid_t thread = call->req->caller.pid;
    if (timeout_s <= 0 || !fs->lease.is_held || !fs->client || !unleased_names_is_top_dir(fs, dir))
        return timeout_s;
    if (fs->barrier->doubts_thread_ids || !sent_replies_can_observe(&fs->sent_replies, thread))
        return 0;
    /* Not timeout_s, because another name in the same listing may have a longer one. */
    const struct sent_reply reply = {SENT_TIMEOUT, thread, dir, .timeout_ms = fs->lease.end_ms - clock_now_ms()};
    return sent_replies_add(&fs->sent_replies, reply) == 0 ? timeout_s : 0;
}

int late_timeouts_inherit(struct fs *fs, int thread, uint64_t dir)
{
    return sent_replies_add(&fs->sent_replies,
                            (struct sent_reply){SENT_TIMEOUT, thread, dir, .is_inherited = true, .is_unleased = true});
}

static void poll_threads(struct fs *fs)
{
    state_of(fs)->polled_ms = clock_now_ms();
    sent_replies_poll(&fs->sent_replies, SENT_TIMEOUT, SENT_REPLIES_ANY_ID);
}

int64_t late_timeouts_on_leases_ended(struct fs *fs)
{
    struct sent_reply *reply;
    poll_threads(fs);
    for (size_t cursor = 0; (reply = next_reply(fs, SENT_REPLIES_ANY_ID, &cursor));)
        reply->is_unleased = true;
    return state_of(fs)->end_ms;
}

bool late_timeouts_has_stalled(const struct fs *fs, uint64_t dir)
{
    const struct sent_reply *reply;
    for (size_t cursor = 0; (reply = next_reply(fs, dir, &cursor));)
        if (reply->is_unleased)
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
        poll_threads(fs);
    bool has_replies = next_reply(fs, SENT_REPLIES_ANY_ID, &(size_t){0});
    bool must_wait = is_suspended ? has_replies || clock_now_ms() < state_of(fs)->end_ms
                                  : late_timeouts_has_stalled(fs, id) && !unleased_names_can_verify(fs);
    if (must_wait && has_replies && clock_now_ms() - since_ms >= WAIT_MS_MAX &&
        !unleased_names_postpones_epoch(fs, since_ms)) {
        unleased_names_abort(fs, "the server is unreachable, and a thread is stalled after its lookup");
        sent_replies_clear(&fs->sent_replies, SENT_TIMEOUT);
        state_of(fs)->end_ms = 0;
    }
    return must_wait;
}
