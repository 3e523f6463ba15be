/* Records where the time of a request goes, from the moment the server reads it until its reply is released. The
 * structs own no memory, so they can be copied and dropped along with the request or reply that they describe.
 */
#ifndef KV_RPC_TIMING_H
#define KV_RPC_TIMING_H

#include "kvcore/rpc/request.h"

/* Time that belongs to none of these phases was spent behind other requests. */
enum timing_phase { PHASE_RUN, PHASE_DISK, PHASE_REPLICA, PHASE_RECALL, PHASE_MIGRATION, PHASE_BUCKET, PHASE_COUNT };

struct request_times {
    int64_t start_ns; /* when the request was read */
    int64_t mark_ns;  /* when the current phase started */
    int64_t phase_ns[PHASE_COUNT];
    uint32_t stream; /* the connection's stream at start_ns; it accompanies the request through the queues */
};

static inline void request_times_end_phase(struct request_times *times, enum timing_phase phase, int64_t now_ns)
{
    times->phase_ns[phase] += now_ns - times->mark_ns;
    times->mark_ns = now_ns;
}

/* What a request is counted as. A Redis command counts as the operation of the same meaning, if there is one. */
struct request_label {
    enum kv_op op;
    const char *command; /* the static name of the Redis command, or NULL */
};

/* The times of executed requests, with what the slow log needs to know once the requests themselves are gone. */
struct request_timing {
    struct request_times times;
    uint32_t count; /* consecutive pipelined requests of one operation that share this record; 0 if it is unused */
    enum kv_op op;
    const char *command; /* as in struct request_label */
    uint64_t session;
    uint64_t holder; /* the session whose acknowledgement ended PHASE_RECALL, or 0 */
    /* The first inode of the first request, as in struct kv_ref. `name` holds only the start of a longer name. */
    uint64_t id;
    enum kv_ref_kind kind;
    uint32_t name_len;
    char name[TIMING_KEY_BYTES];
};

/* Returns the root if the request names no inode. */
static inline const struct kv_ref *request_first_inode(const struct kv_request *request)
{
    return request->inode_count ? &request->inodes[0] : &request->inode;
}

static inline void request_timing_init(struct request_timing *timing, const struct request_times *times,
                                       const struct kv_request *request, struct request_label label, uint64_t session)
{
    const struct kv_ref *ref = request_first_inode(request);
    timing->times = *times;
    timing->count = 1;
    timing->op = label.op;
    timing->command = label.command;
    timing->session = session;
    timing->holder = 0;
    timing->id = ref->id;
    timing->kind = ref->kind;
    timing->name_len = (uint32_t)ref->name.len;
    if (ref->name.len)
        memmove(timing->name, ref->name.data, ref->name.len < TIMING_KEY_BYTES ? ref->name.len : TIMING_KEY_BYTES);
}

#endif
