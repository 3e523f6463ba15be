/* Decides which of a mount's queued requests may be sent, so that file data never fills the link's buffers. No I/O.
 *
 * Recalls, their acknowledgements and pings share the connection with reads and writes. Each direction therefore has a
 * window (send_window.h) that keeps the queuing delay near BULK_FLOW_DELAY_MS, and always admits one request.
 *
 * Order: other requests overtake those that are held, with two exceptions. Requests that name the same inode keep their
 * order. So do two changes if one of them may affect inodes that it does not name (enum bulk_order).
 * Locks and `keep` do not count as changes: other hosts wait for them, and a late `keep` loses an open file. Nor
 * does `release`, which would end the hold of a `keep` that has overtaken it.
 *
 * A reply may wait at the node for a recall or a disk, while the link is idle. So acknowledgements are cumulative: any
 * reply removes all requests that were sent before its own from the windows. The caller sends a ping to get such a
 * reply (bulk_flow_needs_probe).
 *
 * Rejected: a second connection for data, whose replies would have no order relative to recalls.
 */
#ifndef KV_CLIENT_BULK_FLOW_H
#define KV_CLIENT_BULK_FLOW_H

#include "kvcore/net/send_window.h"
#include "kvcore/rpc/request.h"

enum {
    BULK_FLOW_DELAY_MS = 200,
    BULK_FLOW_REQUEST_BYTES_MIN = 16 << 10, /* smaller reads need no space in a window */
    BULK_FLOW_EXCESS_BYTES = 32 << 10,      /* smaller writes may exceed a full window by this total */
    BULK_FLOW_FIRST_BYTES = 512 << 10,
    BULK_FLOW_BYTES_MAX = 128 << 20,
    BULK_FLOW_ID_BITS = 13,
};

enum bulk_direction { BULK_DOWNLOAD, BULK_UPLOAD, BULK_DIRECTIONS };

enum bulk_order {
    BULK_QUERY,       /* changes nothing */
    BULK_INDEPENDENT, /* ordered like a query, but its reply may be large or late, so it does not measure the route */
    BULK_NAMED,       /* changes only the inodes in `ids` */
    BULK_GLOBAL,      /* may affect other inodes, as a rename does */
};

struct bulk_request {
    uint64_t ids[2]; /* the inodes or directories that the request names, or 0 */
    uint64_t bytes;  /* 0 unless it is a write, or a large read or mget */
    enum bulk_order order;
    /* The fields below are set when the request is sent. */
    bool found_idle; /* no data was in flight */
    int64_t sent_ms;
    uint64_t download_bytes;              /* the reads in flight, including this request */
    uint64_t sent_bytes[BULK_DIRECTIONS]; /* those of struct bulk_flow, including this request */
};

struct bulk_flow {
    int64_t cache_lease_ms; /* set by the caller, or 0; a short one reduces the queuing delay */
    struct send_window windows[BULK_DIRECTIONS];
    uint64_t sent_bytes[BULK_DIRECTIONS], acked_bytes[BULK_DIRECTIONS]; /* totals of the connection */
    uint64_t excess_bytes; /* of the small writes since the upload window last had space */
    int64_t idle_ms;       /* when a request last found no data in flight */
    uint64_t read_bytes;   /* the data that has arrived since then */
    /* The requests that the current pass has held. */
    bool holds_any, holds_named, holds_global;
    uint8_t held_ids[(1 << BULK_FLOW_ID_BITS) / 8]; /* one bit for each hash; a collision only delays a request */
};

/* Call this for each new connection, with the round-trip time of its `hello`. */
void bulk_flow_init(struct bulk_flow *flow, int64_t round_trip_ms);

struct bulk_request bulk_flow_describe(const struct kv_request *request);

/* Starts a pass over the queue, in which the caller calls bulk_flow_admit for each request, oldest first. */
void bulk_flow_begin_pass(struct bulk_flow *flow);
/* Returns false if the request must stay in the queue. Otherwise counts it as sent. */
bool bulk_flow_admit(struct bulk_flow *flow, struct bulk_request *request, int64_t now_ms);
/* Returns whether the pass has held a request, so that a ping should be in flight. */
static inline bool bulk_flow_needs_probe(const struct bulk_flow *flow) { return flow->holds_any; }

/* `read_bytes` is the length of the data in the reply to a read or mget, and otherwise 0. */
void bulk_flow_on_reply(struct bulk_flow *flow, const struct bulk_request *request, uint64_t read_bytes,
                        int64_t now_ms);

/* Returns whether the request's round-trip time is that of the idle link. */
static inline bool bulk_flow_measures_route(const struct bulk_request *request)
{
    return request->found_idle && request->order == BULK_QUERY && !request->bytes;
}

/* Returns the length up to which a read may be extended by read-ahead. */
uint64_t bulk_flow_read_bytes_max(const struct bulk_flow *flow);

#endif
