/* Accounts for the requests that a store serves: errors and latency by operation, the slow log, and the busiest clients
 * and prefixes. The server and the embedded mount call it, because only they know when a request arrived and when its
 * reply was released. Does no I/O.
 */
#ifndef KV_STORE_EXEC_ACTIVITY_H
#define KV_STORE_EXEC_ACTIVITY_H

#include "kvcore/store/exec/store.h"

/* The rare branches of the inline functions below. */
void activity_sample(struct store *store, const struct kv_request *request);
void activity_log_slow(struct store *store, const struct session *session, const struct request_timing *timing,
                       int64_t duration_ns);

/* `request` must be the last that the store has executed. */
static inline struct request_label activity_label(const struct store *store, const struct kv_request *request)
{
    return kv_op_is_resp(request->op) ? store->activity.redis_label : (struct request_label){request->op, NULL};
}

/* Counts a request after its final execution. `error` is that of its reply. */
static inline void activity_count(struct store *store, struct session *session, const struct kv_request *request,
                                  int error)
{
    session->requests++;
    if (error)
        op_stats_count_error(&store->activity.ops, activity_label(store, request).op, error);
    if (prefix_counts_wants_sample(&store->activity.prefixes))
        activity_sample(store, request);
}

/* Records the latency of requests whose replies are released at `now_ns`. `session` is NULL if the client has gone. */
static inline void activity_finish(struct store *store, const struct session *session,
                                   const struct request_timing *timing, int64_t now_ns)
{
    int64_t duration_ns = now_ns - timing->times.start_ns;
    histogram_add_many(&store->activity.ops.latency[timing->op], (uint64_t)duration_ns, timing->count);
    if (duration_ns >= store->activity.slowlog.threshold_ns)
        activity_log_slow(store, session, timing, duration_ns);
}

/* Saves the label of a session that a request_timing refers to, because the session may end before that is finished.
 * The label stays until another session takes its place in a small table. */
void activity_save_label(struct store *store, const struct session *session);

#endif
