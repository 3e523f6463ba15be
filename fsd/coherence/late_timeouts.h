/* Determines when the names in top directories (unleased_names.h) have really timed out.
 *
 * During an outage these names cannot be verified, so only their timeouts end them. The kernel starts a timeout when
 * the calling thread runs again, which may be long after the reply. The mount therefore counts the timeout from when
 * it learns that the reply is applied (sent_replies.h). Until then the thread is stalled, and path walks in the
 * directory wait if there is an outage.
 *
 * A blocked or starved thread may stay so until the end of the outage. That must not block .kvfs and the
 * reachable shards, so an epoch ends the wait after a few seconds, or after a minute while the mount is ending its
 * epochs (stacked_mounts.h). A hidden thread cannot be observed, and gets no timeout.
 */
#ifndef KV_FSD_COHERENCE_LATE_TIMEOUTS_H
#define KV_FSD_COHERENCE_LATE_TIMEOUTS_H

#include "fsd/host/sent_replies.h"

struct fs;
struct fs_call;

/* All fields are private. A zeroed struct is empty. */
struct late_timeouts {
    int64_t end_ms; /* when the timeouts of all applied replies have passed, on clock_now_ms */
    int64_t polled_ms;
};

/* Call this before a reply gives a timeout to a name in `dir`. Returns `timeout_s` or 0. */
double late_timeouts_record(const struct fs_call *call, uint64_t dir, double timeout_s);
/* Records a reply of an earlier daemon, whose timeout is unknown. Returns -ENOMEM on failure. */
int late_timeouts_inherit(struct fs *fs, int thread, uint64_t dir);
/* Call this when sent_replies.h reports a reply as applied. */
void late_timeouts_on_applied(struct fs *fs, const struct sent_reply *reply);
/* Returns when the timeouts that have started end. Each other one is reported to unleased_names_on_late_timeout. */
int64_t late_timeouts_on_leases_ended(struct fs *fs);

/* Returns whether a stalled thread has a reply for `dir` whose lease has ended. */
bool late_timeouts_has_stalled(const struct fs *fs, uint64_t dir);
/* Returns whether a getattr that arrived at `since_ms` must wait for a stalled thread or a late timeout. */
bool late_timeouts_must_wait(struct fs *fs, uint64_t id, int64_t since_ms);

#endif
