/* A shard's place in its cluster, as far as the log and the snapshots describe it. Pure.
 *
 * It changes only by notes, each the value of an EFFECT_SLOT_OWNERSHIP, so the primary, its replicas and a restart
 * agree on it. The placement_note functions write notes, and placement_apply carries one out. docs/reference/formats.md
 * has the bytes.
 *
 * WHICH SLOTS ARE SERVED follows from the map and from the shard's stage in its move:
 *
 *   source   NONE ──────────────────> FROZEN ───┐
 *            serves the moving slots  they wait ├──> a map without the move: NONE; who owns them by that serves them
 *   target   NONE ──> ARRIVING ─────> ARRIVED ──┘
 *            they are the source's    they wait
 *
 * THE LEAD. Nodes keep their versions when they come from another shard, and versions must only rise. So a shard's
 * versions run ahead of the indexes of its log, by a lead that grows when nodes arrive. Rejected: to let the index
 * jump, which takes a new epoch, and so a change of the roster, for each renamed file.
 *
 * INTENTS AND RECEIPTS are the two ends of a rename between shards (transfer.h).
 */
#ifndef KV_STORE_STATE_SLOT_OWNERSHIP_H
#define KV_STORE_STATE_SLOT_OWNERSHIP_H

#include "kvcore/rpc/request.h"
#include "kvcore/topology/slot_map.h"

/* The numbers are stored. */
enum stage { STAGE_NONE, STAGE_FROZEN, STAGE_ARRIVING, STAGE_ARRIVED };

/* A file that this shard is giving to another. */
struct intent {
    uint64_t number; /* rises */
    uint64_t floor;  /* the lowest number of an open intent with the same target at that time */
    uint64_t id;
    uint32_t to;
    struct kv_ref target; /* the new name; its bytes belong to the placement */
    bool links;           /* the request is `link`, of a file without a name */
    bool noreplace, tells_touched;
    char user[USER_NAME_BYTES]; /* whose right for the new name the target checks; "": none is needed */
    uint64_t session, message;  /* the request; session 0: it is not one that lasts */
    uint64_t asker;             /* its session of any kind, on the node that began the transfer; not stored */
    uint64_t readable_term;     /* cluster.terms + 1 while transfer_is_readable; not stored */
};

/* What this shard has answered to another one's intent. It outlasts that shard's removal, as a late message may. */
struct receipt {
    uint32_t from;
    uint64_t number;
    int error;     /* 0: the file was taken */
    bool is_floor; /* no answer, but the lowest number that is still taken from that shard */
};

/* A long file of which this shard has got some pieces. It has no name, and nobody sees it. The receipt ends that. */
struct incoming {
    uint32_t from;
    uint64_t number, id;
    uint64_t term, position; /* how far it is, known to the primary of that cluster.terms alone; not stored */
    int64_t stalled_ms;      /* when it is given up, unless a piece comes; 0: one has just come; not stored */
};

/* Zeroed: in no cluster. */
struct placement {
    struct slot_map *map; /* NULL: the shard is in no cluster */
    uint32_t number;
    enum stage stage;
    uint64_t since;    /* version of the map by which it last gained or lost slots */
    uint64_t born;     /* the shard's own version when it joined */
    uint64_t lead;     /* stays when the shard leaves its cluster */
    uint64_t arrivals; /* files taken from other shards */
    struct intent *intents;
    uint32_t intent_count;
    struct receipt *receipts;
    size_t receipt_count;
    struct incoming *incomings;
    size_t incoming_count;
    /* These follow from the rest. */
    const struct map_migration *move; /* in which the shard takes part; NULL: none */
    struct slot_set owned;
    struct slot_set open;    /* owned, and not frozen */
    struct slot_set waiting; /* frozen or arrived */
    bool has_all;            /* it is the only shard */
    uint64_t changes;        /* moves whenever a request that waits may be able to go on; not stored */
};

void placement_close(struct placement *placement);

/* -EBADMSG, -ENOMEM: nothing has changed. */
int placement_apply(struct placement *placement, struct bytes note);

/* Each appends one note to `out`. -ENOMEM. */

/* The shard has this number in this map, which is encoded; an empty one: it leaves. `version`: the shard's own. */
int placement_note_map(struct buf *out, uint32_t number, uint64_t version, struct bytes map);
/* `lead`: the least lead from now on, here and in a receipt. */
int placement_note_stage(struct buf *out, enum stage stage, uint64_t lead);
int placement_note_intent(struct buf *out, const struct intent *intent);
int placement_note_intent_end(struct buf *out, uint64_t number);
int placement_note_incoming(struct buf *out, const struct incoming *incoming);
/* Receipts of that shard below `floor` are dropped. */
int placement_note_receipt(struct buf *out, const struct receipt *receipt, uint64_t floor, uint64_t lead);

/* Appends the placement to the empty notes of a snapshot; nothing, if the shard never was in a cluster. -ENOMEM. */
int placement_to_notes(const struct placement *placement, struct buf *out);
/* Takes it from the front of such notes into a zeroed struct. -EBADMSG, -ENOMEM. */
int placement_from_notes(struct placement *placement, struct bytes *notes);

/* NULL: there is none. Borrowed until the next note. */
const struct intent *placement_intent(const struct placement *placement, uint64_t number);
const struct intent *placement_intent_for(const struct placement *placement, uint64_t id);
struct incoming *placement_incoming(const struct placement *placement, uint32_t from, uint64_t number);
bool placement_is_incoming(const struct placement *placement, uint64_t id);
/* The receipt for this intent, or the floor if the number is below that. */
const struct receipt *placement_receipt(const struct placement *placement, uint32_t from, uint64_t number);

/* A node as a request names it, within a note or a message. The decoded name is borrowed. */
int ref_encode(struct buf *out, const struct kv_ref *ref);
struct kv_ref ref_decode(struct decode *decode);

#endif
