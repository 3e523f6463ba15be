#include "kvcore/engine/writer/reply_rule.h"

#include <sys/param.h>

static uint64_t local_index(const struct log_stages *log, enum durability level)
{
    return durability_needs_sync(level) ? log->synced : log->written;
}

static uint64_t shard_index(const struct log_stages *log, enum durability level)
{
    return durability_needs_sync(level) ? log->committed_synced : log->committed;
}

uint64_t reply_rule_ready_index(const struct log_stages *log, enum durability level, bool is_read)
{
    /* A failover discards what only the primary has, so its own log counts for no level. */
    uint64_t durable = log->is_replicated ? shard_index(log, level) : local_index(log, level);

    /* A failed log starts no write-back to wait for. */
    if (durability_is_throttled(level))
        return log->has_failed ? durable : MIN(durable, log->released);
    if (log->is_replicated)
        return durable;

    if (level == DURABILITY_MEMORY)
        return UINT64_MAX;

    /* A snapshot will save what the read has seen, and reads must stay available until then. */
    if (is_read && log->has_failed)
        return UINT64_MAX;
    return durable;
}

enum reply_readiness reply_rule_check(const struct log_stages *log, const struct durability_wait *wait)
{
    if (wait->index <= reply_rule_ready_index(log, wait->level, wait->is_read))
        return REPLY_READY;

    /* The caller can write the log itself. All other progress comes from the thread pool or from the replicas. */
    bool needs_pool = durability_needs_sync(wait->level) || durability_is_throttled(wait->level);
    return needs_pool || log->is_replicated ? REPLY_AFTER_COMMIT : REPLY_AFTER_FLUSH;
}

enum log_failure_action reply_rule_failure_action(const struct log_stages *log, const struct durability_wait *wait)
{
    /* The failure does not affect a record that this node had already stored. */
    if (wait->index <= local_index(log, wait->level))
        return LOG_FAILURE_KEEP_WAITING;
    if (!wait->is_read)
        return LOG_FAILURE_SEND_ERROR;

    /* In a shard, the write that the read has seen is committed only after the repair. */
    return log->is_replicated ? LOG_FAILURE_KEEP_WAITING : LOG_FAILURE_SEND_REPLY;
}
