/* What a member of a shard is asked by the others and by sentinels, and what it answers: the argument and the answer of
 * the operation `member`, as bytes (peer_codec.h). Pure. */
#ifndef KV_TOPOLOGY_MEMBER_STATUS_H
#define KV_TOPOLOGY_MEMBER_STATUS_H

#include "kvcore/topology/membership.h"

enum shard_role { SHARD_WAITS, SHARD_FOLLOWS, SHARD_LEADS };

enum { SHARD_PRIORITY_DEFAULT = 100 };

struct question {
    uint64_t epoch;       /* to promise; 0: none */
    uint64_t leaves;      /* this member leaves the shard; 0: none does */
    struct roster roster; /* a configuration that the other may not know; version 0: none */
    /* The sentinel that asks; zeroed: a member does. With `since` it invites a primary without a home to take this one,
     * in that version or a higher one. */
    struct roster_home offer;
    /* For finding nodes that have moved (replica/member/peer_search.h); each may be "": */
    char sender_address[ROSTER_ADDRESS_BYTES]; /* of the member that sends this: HOST:PORT, or ":PORT" */
    char target_address[ROSTER_ADDRESS_BYTES]; /* to which a sentinel sends this */
    bool sender_serves;                        /* it is a primary that serves */
};

/* What a member knows of itself. */
struct standing {
    uint64_t node, incarnation;
    enum shard_role role;
    bool serves;  /* it leads, and could answer a client now */
    bool granted; /* it has made the promise that it was asked for */
    uint64_t promised;
    struct shard_place tail;
    struct roster roster;
    /* For sentinels: */
    uint32_t priority; /* of several members that could be named the one with the lowest is; 0: never */
    uint32_t min_in_sync;
    bool misses_register; /* it has asked its sentinels in vain */
    uint64_t host;        /* the same for all programs on one kernel; 0: unknown */
    int64_t time_ms;      /* its wall clock */
    /* For finding nodes that have moved: */
    uint64_t process;                   /* random for each start, so a node can tell itself from a clone; 0: unknown */
    bool is_loading;                    /* so it cannot tell yet whether it belongs to a shard */
    char address[ROSTER_ADDRESS_BYTES]; /* at which the sender of the request can reach it; "": unknown */
};

/* Each appends to `out`. -ENOMEM. */
int question_encode(struct buf *out, const struct question *question);
int standing_encode(struct buf *out, const struct standing *standing);

/* Each returns 0 or -EPROTO: another version of kvfs, or no part of it, has sent this. */
int question_decode(struct bytes bytes, struct question *ret_question);
int standing_decode(struct bytes bytes, struct standing *ret_standing);

#endif
