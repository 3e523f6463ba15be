/* What one shard's primary sends to another's by the operation `carry`, and the answer, as bytes (kvcore/topology/packed.h).
 * Each message may be sent again, and may arrive late. Pure. */
#ifndef KV_STORE_MIGRATE_CARRY_H
#define KV_STORE_MIGRATE_CARRY_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

enum carry_kind {
    CARRY_MAP,   /* only tells the map */
    CARRY_BATCH, /* a part of a move's stream (export.h) */
    CARRY_LAST,  /* the source is frozen, and the stream ends at `position` */
    CARRY_FILE,  /* a transfer (transfer.h) */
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
    struct bytes effects; /* parcel.h */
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

/* --- for the receiving side --- */

struct exec;
struct store;

enum { CARRY_LATER = 1, CARRY_EVICTED };

/* Makes the answer CARRIED_LATER. Returns CARRY_LATER. */
int carry_later(struct carried *carried, const char *why);
/* Makes room for the message's effects; the request must have changed nothing. 0; CARRY_EVICTED: there is room now, but
 * pointers into the tree are invalid; -ENOSPC with a text. */
int carry_admit(struct exec *exec, const struct carry *carry);
/* The words for an error that the running request has met. */
struct bytes carry_reason(const struct exec *exec, int error);
enum { CARRY_SAME_TIME_NS = 100000000 }; /* timelines that differ by less are taken for equal, so expiries stay exact */

/* An expiry of the sender's as a time of this store's timeline. The message's time under way counts as a difference of
 * the timelines, so a late one lets its nodes live longer. What has expired at the sender has expired here. */
int64_t carry_expiry(const struct exec *exec, const struct carry *carry, int64_t expires_ns);
/* The least lead with which this store's next versions are above the sender's. */
uint64_t carry_lead(const struct exec *exec, const struct carry *carry);
/* Decides on a CARRY_FILE (exec_take.c). Negative: it is not decided. */
int exec_take(struct exec *exec, const struct carry *carry, struct carried *ret_carried);
/* Refuses the long files of which no piece has come for long: their source may be gone for good. True: some are still
 * coming, so it is to be called again. */
bool store_drop_stalled(struct store *store, int64_t now_ms);

#endif
