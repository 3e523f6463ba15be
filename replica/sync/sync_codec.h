/* What a primary and its replicas say to each other, as bytes (kvcore/topology/peer_codec.h): the arguments and answers
 * of the operations `follow` and `feed` (kvcore/rpc/op_list.h). Pure.
 *
 *   replica ──follow(joining)──> primary            the answer is a welcome
 *   replica <──feed(fed)──────── primary            records, a copy's bytes, or a new roster, each a heartbeat, too
 *   replica ──feed(ack)────────> primary
 */
#ifndef KV_REPLICA_SYNC_SYNC_CODEC_H
#define KV_REPLICA_SYNC_SYNC_CODEC_H

#include "kvcore/topology/member_status.h"
#include "replica/sync/lineage.h"

/* Who wants to follow. */
struct joining {
    uint64_t shard; /* 0: it belongs to none yet */
    uint64_t node, incarnation;
    uint64_t promised;
    struct log_position tail; /* the end of its log; 0: it has none, or one that it gives up */
    bool is_sub;              /* a sub-replica: never in sync, never a primary, and any member may feed it */
    char address[ROSTER_ADDRESS_BYTES];
    uint32_t priority;             /* as in struct member_status */
    bool accepts_parts;            /* it can assemble a large record from parts; older versions cannot */
    struct log_position committed; /* as in struct shard_file */
};

enum welcome_start {
    WELCOME_GOES_ON, /* records follow behind the replica's last */
    WELCOME_CUTS,    /* the replica gives up what it has behind `common`, and asks again */
    WELCOME_COPIES,  /* the whole store follows, as the snapshot of `common` */
};

struct welcome {
    enum welcome_start start;
    struct log_position common;
    uint64_t copy_bytes;
    uint64_t epoch; /* of the primary */
    struct membership membership;
    uint64_t forced_epoch; /* as in struct shard_file */
    bool has_forced_epoch; /* set by welcome_decode: older versions do not send it */
    struct lineage lineage;
};

/* Every message of a primary to a replica. */
struct fed {
    uint64_t epoch;
    int64_t beat_ms;      /* the primary's clock, which comes back in the acknowledgement; 0: it wants no lease */
    int64_t time_ns;      /* the time by which keys expire there (engine_time_ns) */
    uint64_t committed;   /* in this epoch; 0: nothing yet */
    uint64_t end;         /* the last index of the primary's log */
    uint64_t to_sync;     /* somebody waits until the log is synced up to here */
    uint64_t copy_offset; /* `copy` begins here */
    /* Each may be empty. Borrowed from the message. */
    struct bytes records, copy, membership;
    struct bytes part; /* instead of `records`: the bytes of one large record from part_offset on */
    uint64_t part_offset;
};

struct ack {
    uint64_t epoch;
    uint64_t promised; /* above `epoch`: the replica refuses that epoch */
    uint64_t matched;  /* it has all up to this index */
    uint64_t synced;   /* that much is on its disk */
    uint64_t received; /* bytes of records and of the copy so far */
    int64_t beat_ms;
    int64_t lease_ms;       /* the lease that its promise covers */
    uint64_t partial_bytes; /* as in struct shard_peer */
};

/* Each appends to `out`. -ENOMEM. */
int joining_encode(struct buf *out, const struct joining *joining);
int welcome_encode(struct buf *out, const struct welcome *welcome);
int fed_encode(struct buf *out, const struct fed *fed);
int ack_encode(struct buf *out, const struct ack *ack);

/* Each returns 0 or -EPROTO: another version of kvfs, or no member of a shard, has sent this. */
int joining_decode(struct bytes bytes, struct joining *ret_joining);
int welcome_decode(struct bytes bytes, struct welcome *ret_welcome);
int fed_decode(struct bytes bytes, struct fed *ret_fed);
int ack_decode(struct bytes bytes, struct ack *ret_ack);

#endif
