/* The parts of the status that describe the load on a daemon: rates, latencies, clients, prefixes, locks and slow
 * requests. No I/O.
 */
#ifndef KV_STATUS_ACTIVITY_H
#define KV_STATUS_ACTIVITY_H

#include "kvcore/status/target.h"

/* The requests of one or more daemons in the last interval. A zeroed struct has none. */
struct traffic {
    bool has_requests, has_errors; /* whether the rates are known */
    double requests_per_s, errors_per_s;
    struct histogram latency;
};

/* Adds the requests in a sample of `info`: those of one operation, or with KV_OP_COUNT those of all. Requests by which
 * daemons and monitors watch each other are left out, so that an idle store appears idle. */
void traffic_add(struct traffic *traffic, const struct sample *info, enum kv_op only);

/* Sets requests_per_s, errors_per_s, p50_us and p99_us. */
void traffic_set_fields(const struct traffic *traffic, json_t *row);

/* Appends a node's rows to the status's lists `clients`, `mounts`, `holders`, `prefixes`, `locks` and `slowlog`.
 * Returns the number of its mounts. */
size_t activity_add_node(json_t *status, const struct target *node, const char *name, int64_t now_ms);

/* Adds the release of a version to the sorted set `servers` or `mounts` in the status's `releases`. */
void activity_add_release(json_t *status, const char *list, const char *version);

/* Marks the blocked mounts. Sorts these lists and `operations`, and truncates each to STATUS_ROWS_MAX rows. */
void activity_finish(json_t *status);

#endif
