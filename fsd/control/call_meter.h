/* Counts and times the FUSE calls of a mount. The device passes it each message that it reads and each reply that it
 * writes, so no operation has to measure itself. Does no I/O, and reads no clock.
 *
 *   call_meter_begin ──> the operation runs ──> call_meter_defer ··········> call_meter_end
 *                               └──> call_meter_end, if it replies inline
 */
#ifndef KV_FSD_CONTROL_CALL_METER_H
#define KV_FSD_CONTROL_CALL_METER_H

#include "fsd/fuse/kernel_dispatch.h"
#include "kvcore/base/histogram.h"

#include <sys/uio.h>

enum { CALL_METER_BUCKETS = 1024 };

/* A call that awaits its reply. */
struct metered_call {
    uint64_t unique; /* the kernel's number for the call */
    uint64_t start_ns;
    uint32_t opcode;
    bool is_cacheable;        /* the call reads from the store, so the mount's caches may have its reply */
    struct trace_call *trace; /* NULL unless the call is traced; owned, and freed with free(3) */
    struct metered_call *next;
};

struct opcode_stats {
    uint64_t calls, errors;
    struct histogram latency;
};

/* A zeroed struct is ready for use. */
struct call_meter {
    struct opcode_stats opcodes[KERNEL_OPCODES]; /* entry 0 stands for all opcodes without a name */
    uint64_t bytes_in;                           /* bytes read from the FUSE device */
    uint64_t cache_hits, cache_misses;           /* cacheable calls that got an inline or a deferred reply */
    struct metered_call current;                 /* the call that is running; its `unique` is 0 if there is none */
    /* Hash table of the deferred calls. Their number is bounded by FS_CALLS_MAX and by the processes that wait. */
    struct metered_call *deferred[CALL_METER_BUCKETS], *spare;
};

/* A call that has ended. The caller takes ownership of `trace`. */
struct call_result {
    int error; /* 0 or a negative errno */
    uint64_t duration_ns;
    struct trace_call *trace;
    bool has_waited; /* the reply was deferred */
};

void call_meter_close(struct call_meter *meter);

/* Starts a call. `is_for_store` is false for a call on a control file. Takes ownership of `trace`. */
void call_meter_begin(struct call_meter *meter, const struct fuse_in_header *header, bool is_for_store,
                      struct trace_call *trace, uint64_t now_ns);

/* Call this after the operation has returned. If memory runs out, a call that still awaits its reply is not timed. */
void call_meter_defer(struct call_meter *meter);

bool call_meter_is_deferred(struct call_meter *meter, uint64_t unique);

/* Adds the deferred calls that began before `before_ns` to `counts`, which has the indexes of `opcodes`. */
void call_meter_count_waiting(const struct call_meter *meter, uint64_t before_ns, unsigned counts[KERNEL_OPCODES]);

/* Ends the call that `reply` belongs to, which starts with a struct fuse_out_header. Returns false if there is none. */
bool call_meter_end(struct call_meter *meter, const struct iovec *reply, int count, uint64_t now_ns,
                    struct call_result *ret_result);

#endif
