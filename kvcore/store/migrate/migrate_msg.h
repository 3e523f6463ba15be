/* The requests and replies that the primaries of two shards exchange for slot migrations and cross-shard renames. They
 * are encoded with kvcore/topology/peer_codec.h and sent as the operation `carry`. Any request may be resent, and may
 * arrive late.
 */
#ifndef KV_STORE_MIGRATE_MIGRATE_MSG_H
#define KV_STORE_MIGRATE_MIGRATE_MSG_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

enum migrate_kind {
    MIGRATE_MAP,   /* only announces the slot map */
    MIGRATE_BATCH, /* part of a slot migration's stream (export.h) */
    MIGRATE_LAST,  /* the final part: the source has frozen the slots */
    MIGRATE_FILE,  /* a cross-shard rename (rename_source.h) */
};

/* All byte ranges are borrowed. */
struct migrate_request {
    enum migrate_kind kind;
    uint64_t cluster;
    uint32_t from, to;
    uint64_t map_version;
    struct bytes map; /* may be empty */
    uint64_t number;  /* number of the migration or of the rename intent */
    uint64_t attempt; /* random id of this migration attempt; for MIGRATE_FILE, the intent's low-water mark */
    uint64_t position;
    uint64_t version;      /* the source's version, which the target's later versions must exceed */
    int64_t expiry_now_ns; /* the source's expiry clock, to which the expiry times refer */
    struct bytes effects;  /* see inode_stream.h */
    struct bytes handoff;  /* see lock_handoff.h */
    struct bytes attrs;    /* for MIGRATE_LAST: see attr_handoff.h; may be empty */
    /* For MIGRATE_FILE. A position is 0 before the inode is created, and afterwards the offset of the next data plus
     * 1. */
    uint64_t id;   /* 0 if the source only queries the result of the intent */
    uint64_t next; /* position after this piece; 0 if it is the last */
    struct kv_ref target;
    struct bytes user; /* the user who needs permission for `target`; empty if no check is needed */
    bool noreplace;
    int64_t expires_ns;
    bool is_tree;         /* `effects` create a directory with its contents (rename_tree.h) */
    struct bytes old_key; /* with is_tree: the directory's key at the source; empty if it is too long */
    bool keeps_limits;    /* with is_tree: the rename has KV_OPT_KEEP_LIMITS */
};

enum migrate_status {
    MIGRATE_REPLY_OK,
    MIGRATE_REPLY_RETRY,    /* resend the request later */
    MIGRATE_REPLY_MORE,     /* MIGRATE_FILE: continue from `position` */
    MIGRATE_REPLY_REJECTED, /* permanent rejection */
};

#define MIGRATE_POSITION_QUERY UINT64_MAX /* as `position` with MORE: query the result of the intent */

struct migrate_reply {
    enum migrate_status status;
    uint64_t position; /* stream bytes that the target has received */
    int error;         /* with REJECTED */
    struct bytes text; /* with RETRY and REJECTED: the reason; with OK: a directory's new key; may be empty */
    struct bytes map;  /* the target's slot map, if it is newer than the sender's */
};

/* Expiry clocks that differ by less count as equal, so that expiry times stay exact. */
enum { MIGRATE_CLOCK_TOLERANCE_NS = 100000000 };

/* Converts an expiry time from the sender's expiry clock to the receiver's, which reads `now_ns`. The message's transit
 * time counts as clock offset, so a delayed message extends its inodes' lifetimes. An inode that has expired at the
 * sender is also expired at the receiver. */
int64_t migrate_request_expiry(const struct migrate_request *msg, int64_t now_ns, int64_t expires_ns);

/* These append to `out`, and return -ENOMEM on failure. */
int migrate_request_encode(struct buf *out, const struct migrate_request *msg);
int migrate_reply_encode(struct buf *out, const struct migrate_reply *reply);
/* These return -EPROTO for an invalid message. */
int migrate_request_decode(struct bytes bytes, struct migrate_request *ret_msg);
int migrate_reply_decode(struct bytes bytes, struct migrate_reply *ret_reply);

#endif
