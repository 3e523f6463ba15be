/* What sentinels ask each other, and answer: the operation `opinion`, as bytes (kvcore/topology/peer_codec.h). Pure. */
#ifndef KV_SENTINEL_CORE_VOTE_H
#define KV_SENTINEL_CORE_VOTE_H

#include "kvcore/base/buf.h"
#include "kvcore/topology/membership.h"

/* Do you miss the primary of this shard's epoch? Without a name: who are you? */
struct inquiry {
    char name[REGISTER_NAME_BYTES];
    uint64_t epoch;
};

struct opinion {
    uint64_t sentinel; /* a random number of this run of the sentinel */
    uint64_t registers_id;
    bool misses;
    /* Only where the inquiry has no name: */
    uint64_t host;                                      /* the same for all programs on one kernel; 0: unknown */
    int64_t time_ms;                                    /* its wall clock */
    char trouble[ERROR_TEXT_BYTES];                     /* as in struct registers */
    char names[MONITORS_MAX * REGISTER_NAME_BYTES + 2]; /* of the shards that it watches, each between two blanks */
};

/* Another sentinel, or this one, as it has last answered. */
struct fellow {
    char address[MEMBER_ADDRESS_BYTES];
    bool is_self;
    char failure[192];      /* why it has not answered; "": it has, and `opinion` counts */
    int64_t clock_ahead_ms; /* of its wall clock against this sentinel's */
    struct opinion opinion;
};

/* Each appends to `out`. -ENOMEM. */
int inquiry_encode(struct buf *out, const struct inquiry *inquiry);
int opinion_encode(struct buf *out, const struct opinion *opinion);

/* Each returns 0 or -EPROTO. */
int inquiry_decode(struct bytes bytes, struct inquiry *ret_inquiry);
int opinion_decode(struct bytes bytes, struct opinion *ret_opinion);

void opinion_add_name(struct opinion *opinion, const char *name);
bool opinion_has_name(const struct opinion *opinion, const char *name);

#endif
