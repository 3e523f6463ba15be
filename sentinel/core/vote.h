/* The request and reply of the operation `opinion`, with which sentinels vote on a primary's failure and ping each
 * other. The encoding is that of kvcore/topology/peer_codec.h. Does no I/O.
 */
#ifndef KV_SENTINEL_CORE_VOTE_H
#define KV_SENTINEL_CORE_VOTE_H

#include "kvcore/base/buf.h"
#include "kvcore/tls/link.h"
#include "kvcore/topology/membership.h"

/* A sentinel that runs on a copy of a running member's directory. Both addresses are "" for none. */
struct sentinel_clone {
    char original[MEMBER_ADDRESS_BYTES];
    char address[MEMBER_ADDRESS_BYTES]; /* HOST:PORT; in a request also ":PORT", for the request's source host */
};

/* Asks whether the receiver considers the primary of this shard and epoch down. With an empty name, the request is a
 * ping. */
struct vote_request {
    char name[REGISTER_NAME_BYTES];
    uint64_t epoch;
    struct sentinel_clone clone; /* set in a clone's pings */
};

struct vote_reply {
    uint64_t sentinel; /* random id of the sentinel's process */
    uint64_t registers_id;
    bool is_down;
    /* Set only in the reply to a ping: */
    /* identifies the kernel that the sentinel runs on; 0 if unknown */
    uint64_t host;
    int64_t time_ms;                                    /* the sentinel's wall clock */
    char last_error[ERROR_TEXT_BYTES];                  /* copied from struct registers */
    char names[MONITORS_MAX * REGISTER_NAME_BYTES + 2]; /* configured shards, each with a space on both sides */
    struct tls_expiry tls_expiry;
};

/* The result of the last ping to a sentinel, which may be this one. */
struct sentinel_peer {
    char address[MEMBER_ADDRESS_BYTES];
    bool is_self;
    char last_error[192]; /* why the ping failed; "" if `reply` is valid */
    enum error_cause last_cause;
    bool was_pinged;        /* a ping has been replied to or has failed */
    int64_t clock_ahead_ms; /* offset of its wall clock from this sentinel's */
    uint64_t event_number;  /* of its last event that this sentinel has read */
    struct vote_reply reply;
};

/* Both functions append to `out`, and return -ENOMEM on failure. */
int vote_request_encode(struct buf *out, const struct vote_request *request);
int vote_reply_encode(struct buf *out, const struct vote_reply *reply);

/* Both functions return -EPROTO if the message is malformed. */
int vote_request_decode(struct bytes bytes, struct vote_request *ret_request);
int vote_reply_decode(struct bytes bytes, struct vote_reply *ret_reply);

void vote_reply_add_name(struct vote_reply *reply, const char *name);
bool vote_reply_has_name(const struct vote_reply *reply, const char *name);

#endif
