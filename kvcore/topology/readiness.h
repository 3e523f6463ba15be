/* Decides whether a program is ready, which means that it can do its job now. /readyz and the operation `ready` both
 * report this decision. This module does no I/O.
 *
 * Each function returns true, or returns false and sets `reason`. A reason never contains a key, because /readyz needs
 * no login. Texts in the structs are borrowed, and may be NULL or empty if there is nothing to report.
 */
#ifndef KV_TOPOLOGY_READINESS_H
#define KV_TOPOLOGY_READINESS_H

#include "kvcore/base/errmsg.h"
#include "kvcore/os/disk_health.h"

#include <stdint.h>

/* Ends the reason of a member that waits for a blocked port, and is followed by the address. */
#define READINESS_CANNOT_REACH "cannot reach "

enum readiness_role { READINESS_STANDALONE, READINESS_JOINING, READINESS_REPLICA, READINESS_PRIMARY };
enum readiness_link { READINESS_LINK_DOWN, READINESS_LINK_FULL_SYNC, READINESS_LINK_STREAMING };

/* A node or an embedded store. A zeroed struct is a ready standalone store. */
struct node_condition {
    bool is_stopping, is_loading;
    unsigned loaded_percent;
    int log_error; /* the error that keeps the log from being written, or 0 */
    enum disk_health disk_health;
    const char *suspended_reason; /* why a standalone node rejects all requests */
    enum readiness_role role;
    const char *detail; /* what replication knows about the cause of its problem */
    /* A primary: */
    bool has_lease;
    uint32_t in_sync, min_in_sync;
    /* A replica: */
    enum readiness_link link;
    bool is_caught_up; /* it serves reads and, unless it is a sub-replica, is in the in-sync set */
};

bool readiness_of_node(const struct node_condition *node, struct errmsg *reason);

struct sentinel_condition {
    const char *registers_error; /* why it cannot use the registers, in etcd or among the sentinels */
    bool needs_majority;         /* the sentinels store the registers themselves */
    uint32_t available, count;   /* sentinels, including this one */
};

bool readiness_of_sentinel(const struct sentinel_condition *sentinel, struct errmsg *reason);

/* A proxy, or a mount of a server. One working shard of a cluster is enough: otherwise the loss of one shard would take
 * every proxy out of service. */
struct client_condition {
    bool is_stopping;
    bool is_connected;
    bool is_responsive; /* a connected server has not stopped replying */
    const char *detail; /* the cause of an outage */
};

bool readiness_of_client(const struct client_condition *client, struct errmsg *reason);

/* Adds the fields of the reply to `ready`. */
struct kv_fields;
void readiness_add_fields(struct kv_fields *fields, bool is_ready, const struct errmsg *reason);

#endif
