/* Decides when a write may be acknowledged, and when a read may reveal it. Does no I/O and reads no clock.
 *
 * A reply names the last record on which it depends, and a durability level (durability.h). It waits for:
 *
 *                 single node          primary of a shard
 *    memory       nothing              committed
 *    written      written              committed
 *    replicated   written              committed
 *    synced       synced               committed_synced
 *
 * A throttled reply waits for the same, and also for `released`. Throttling therefore only delays a reply.
 */
#ifndef KV_ENGINE_WRITER_REPLY_RULE_H
#define KV_ENGINE_WRITER_REPLY_RULE_H

#include "kvcore/rpc/durability.h"

#include <stdint.h>

/* The last index that has reached each stage. */
struct log_stages {
    uint64_t written, synced;             /* on this node */
    uint64_t committed, committed_synced; /* written and synced on every in-sync member; only if is_replicated */
    uint64_t released;                    /* by flow control (flow_control.h) */
    bool is_replicated;
    bool has_failed; /* this node's log */
};

/* Returns the highest index for which a reply of this level may be sent now. */
uint64_t reply_rule_ready_index(const struct log_stages *log, enum durability level, bool is_read);

/* When a reply may be sent. */
enum reply_readiness {
    REPLY_READY,        /* immediately */
    REPLY_AFTER_FLUSH,  /* after aof_writer_flush has returned 0 */
    REPLY_AFTER_COMMIT, /* when its commit queue releases it (aof_writer_wait) */
};
enum reply_readiness reply_rule_check(const struct log_stages *log, const struct durability_wait *wait);

/* What to do with a waiting reply when the log fails. */
enum log_failure_action {
    LOG_FAILURE_SEND_ERROR,   /* the write may be lost */
    LOG_FAILURE_SEND_REPLY,   /* the request only read, and a snapshot will save what it saw */
    LOG_FAILURE_KEEP_WAITING, /* requeue it (aof_writer_enqueue): the replicas may not have the write yet */
};
enum log_failure_action reply_rule_failure_action(const struct log_stages *log, const struct durability_wait *wait);

#endif
