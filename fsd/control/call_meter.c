#include "fsd/control/call_meter.h"

#include <errno.h>
#include <stdlib.h>

static bool reads_store(uint32_t opcode)
{
    return opcode == FUSE_LOOKUP || opcode == FUSE_GETATTR || opcode == FUSE_STATX || opcode == FUSE_READ ||
           opcode == FUSE_READDIR || opcode == FUSE_READDIRPLUS || opcode == FUSE_READLINK || opcode == FUSE_GETXATTR ||
           opcode == FUSE_LISTXATTR;
}

void call_meter_begin(struct call_meter *meter, const struct fuse_in_header *header, bool is_for_store,
                      struct trace_call *trace, uint64_t now_ns)
{
    meter->opcodes[kernel_dispatch_index(header->opcode)].calls++;
    meter->bytes_in += header->len;
    meter->current = (struct metered_call){.unique = header->unique,
                                           .start_ns = now_ns,
                                           .opcode = header->opcode,
                                           .is_cacheable = is_for_store && reads_store(header->opcode),
                                           .trace = trace};
}

/* The kernel numbers its calls in steps of two. */
static struct metered_call **bucket_of(struct call_meter *meter, uint64_t unique)
{
    return &meter->deferred[unique / 2 % CALL_METER_BUCKETS];
}

void call_meter_defer(struct call_meter *meter)
{
    struct metered_call *call = NULL, **bucket = bucket_of(meter, meter->current.unique);
    if (meter->current.unique && (call = meter->spare))
        meter->spare = call->next;
    else if (meter->current.unique)
        call = malloc(sizeof *call);
    if (call) {
        *call = meter->current;
        call->next = *bucket;
        *bucket = call;
    } else {
        free(meter->current.trace);
    }
    meter->current = (struct metered_call){0};
}

static struct metered_call **find_deferred(struct call_meter *meter, uint64_t unique)
{
    struct metered_call **at = bucket_of(meter, unique);
    while (*at && (*at)->unique != unique)
        at = &(*at)->next;
    return at;
}

bool call_meter_is_deferred(struct call_meter *meter, uint64_t unique) { return *find_deferred(meter, unique); }

void call_meter_count_waiting(const struct call_meter *meter, uint64_t before_ns, unsigned counts[KERNEL_OPCODES])
{
    for (size_t i = 0; i < CALL_METER_BUCKETS; i++)
        for (const struct metered_call *call = meter->deferred[i]; call; call = call->next)
            counts[kernel_dispatch_index(call->opcode)] += call->start_ns < before_ns;
}

static bool take_call(struct call_meter *meter, uint64_t unique, struct metered_call *ret_call)
{
    if (unique == meter->current.unique) {
        *ret_call = meter->current;
        meter->current = (struct metered_call){0};
        return true;
    }
    struct metered_call **at = find_deferred(meter, unique), *call = *at;
    if (!call)
        return false;
    *ret_call = *call;
    *at = call->next;
    call->next = meter->spare;
    meter->spare = call;
    return true;
}

/* A negative lookup that the kernel may cache is sent as a success with the inode number 0. */
static int error_of(uint32_t opcode, const struct iovec *reply, int count)
{
    const struct fuse_out_header *header = reply[0].iov_base;
    bool has_entry = opcode == FUSE_LOOKUP && !header->error && count > 1;
    return has_entry && !((const struct fuse_entry_out *)reply[1].iov_base)->nodeid ? -ENOENT : header->error;
}

/* Returns whether the call has failed, as opposed to reporting that a name, an xattr or a feature does not exist. */
static bool is_failure(uint32_t opcode, int error)
{
    if (opcode == FUSE_LOOKUP && error == -ENOENT)
        return false;
    if (opcode == FUSE_GETXATTR && (error == -ENODATA || error == -ENOTSUP))
        return false;
    return error && error != -ENOSYS && error != -ENOTTY;
}

bool call_meter_end(struct call_meter *meter, const struct iovec *reply, int count, uint64_t now_ns,
                    struct call_result *ret_result)
{
    uint64_t unique = ((const struct fuse_out_header *)reply[0].iov_base)->unique;
    bool is_inline = unique == meter->current.unique;
    struct metered_call call;
    if (!unique || !take_call(meter, unique, &call))
        return false;
    struct opcode_stats *stats = &meter->opcodes[kernel_dispatch_index(call.opcode)];
    *ret_result =
        (struct call_result){error_of(call.opcode, reply, count), now_ns - call.start_ns, call.trace, !is_inline};
    bool has_failed = is_failure(call.opcode, ret_result->error);
    stats->errors += has_failed;
    histogram_add(&stats->latency, ret_result->duration_ns);
    if (call.is_cacheable && !has_failed)
        ++*(is_inline ? &meter->cache_hits : &meter->cache_misses);
    return true;
}

static void free_calls(struct metered_call *call, bool owns_traces)
{
    for (struct metered_call *next; call; call = next) {
        next = call->next;
        if (owns_traces)
            free(call->trace);
        free(call);
    }
}

void call_meter_close(struct call_meter *meter)
{
    for (size_t i = 0; i < CALL_METER_BUCKETS; i++)
        free_calls(meter->deferred[i], true);
    free_calls(meter->spare, false);
    *meter = (struct call_meter){0};
}
