/* What one shard's primary sends to another's by the operation `carry`, and the answer, as bytes
 * (kvcore/topology/peer_codec.h). Each message may be sent again, and may arrive late. Pure. */
#ifndef KV_STORE_MIGRATE_MIGRATE_MSG_H
#define KV_STORE_MIGRATE_MIGRATE_MSG_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

enum carry_kind {
    CARRY_MAP,   /* only tells the map */
    CARRY_BATCH, /* a part of a move's stream (export.h) */
    CARRY_LAST,  /* the source is frozen, and the stream ends at `position` */
    CARRY_FILE,  /* a transfer (rename_source.h) */
};

/* All bytes are borrowed. */
struct carry {
    enum carry_kind kind;
    uint64_t cluster;
    uint32_t from, to;
    uint64_t map_version;
    struct bytes map; /* may be empty */
    uint64_t number;  /* of the move, or of the intent */
    uint64_t run;     /* a random number of this attempt at the move; FILE: the intent's floor */
    uint64_t position;
    uint64_t version;     /* the source's: the target's are higher from now on */
    int64_t timeline_ns;  /* the source's present, by which its expiries are meant */
    struct bytes effects; /* inode_stream.h */
    struct bytes companions;
    /* FILE. Its positions are 0 before the node has been made, then 1 more than the offset of its next bytes. */
    uint64_t id;   /* 0: the source only asks what has become of the intent */
    uint64_t next; /* the position behind this piece; 0: it is the last */
    struct kv_ref target;
    struct bytes user; /* who needs the right for that name; empty: nobody */
    bool noreplace;
    int64_t expires_ns;
};

enum carried_status {
    CARRIED_YES,
    CARRIED_LATER, /* send it again */
    CARRIED_MORE,  /* FILE: send it from `position` on */
    CARRIED_NO,    /* for good */
};

#define CARRIED_DECIDED UINT64_MAX /* as the position with MORE: ask what has become of the intent */

struct carried {
    enum carried_status status;
    uint64_t position; /* how much of the stream the target has */
    int error;         /* with NO */
    struct bytes text; /* with LATER and NO: why; may be empty */
    struct bytes map;  /* the target's, if it is newer than the sender's */
};

/* Each appends to `out`. -ENOMEM. */
int carry_encode(struct buf *out, const struct carry *carry);
int carried_encode(struct buf *out, const struct carried *carried);
/* -EPROTO. */
int carry_decode(struct bytes bytes, struct carry *ret_carry);
int carried_decode(struct bytes bytes, struct carried *ret_carried);

#endif
