/* Renders the metrics among a reply's fields (kvcore/rpc/fields.h) in the Prometheus text format. No I/O.
 *
 *     field                       type        with the prefix "kvfs"
 *     keyspace.hits               counter     kvfs_keyspace_hits_total
 *     replication.behind_ms       gauge       kvfs_replication_behind_seconds; likewise _s, _us and _ns
 *     persistence.loaded_percent  gauge       kvfs_persistence_loaded_ratio
 *     leases.wait                 histogram   kvfs_leases_wait_seconds_bucket{le="0.001"}, _sum and _count
 *     replication.role            state       kvfs_replication_role{role="primary"} 1, and 0 for the other states
 *     server.version              identity    kvfs_server_version_info{version="1.0"} 1
 *
 * In a label's value, a control character or a byte that is not UTF-8 becomes the text \xNN.
 */
#ifndef KV_HTTP_PROMETHEUS_H
#define KV_HTTP_PROMETHEUS_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

#define PROMETHEUS_CONTENT_TYPE "text/plain; version=0.0.4; charset=utf-8"

/* Appends the metrics of `reply`, which this process must have built: a decoded reply has no types. To render several
 * replies into one response, give each its own prefix. Returns 0 or -ENOMEM. */
int prometheus_render(struct buf *out, const char *prefix, const struct kv_reply *reply);

#endif
