#include "kvcore/rpc/op_stats.h"

#include "kvcore/base/error.h"

void op_stats_count_error(struct op_stats *stats, enum kv_op op, int error)
{
    bool is_miss = (error == -ENOENT || error == -ENODATA) && !(kv_op_info(op)->flags & KV_OP_W);
    stats->errors[op] += !is_miss && error != -EINTR && error != KV_DETOUR;
}

void op_stats_add_info(const struct op_stats *stats, const uint64_t *calls, struct kv_fields *fields)
{
    for (enum kv_op op = 0; op < KV_OP_COUNT; op++) {
        if (!(calls ? calls[op] : stats->latency[op].count))
            continue;
        fields_label(fields, "op", bytes_of(kv_op_info(op)->name));
        if (calls)
            fields_counter(fields, "calls", calls[op], "Requests by operation.");
        fields_counter(fields, "errors", stats->errors[op],
                       "Requests that failed. A read that finds nothing is not a failure.");
        fields_histogram(fields, "latency", &stats->latency[op],
                         "Time from reading a request to releasing its reply, without intentional blocking.");
    }
    fields_label_end(fields);
}
