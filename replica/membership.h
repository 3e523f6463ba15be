/* This node as a member of a shard: carries out what shard.h decides, with the engine, the other members and the
 * server.
 *
 *              on_fed: records of the primary            on_ack: how far the replicas are
 *   upstream ───────────────────┐                          ┌─────────────────── feeders
 *                               v                          v
 *                        struct shard: who leads, what is committed, when to read
 *                               │ todo
 *                               v
 *            shard.conf, engine (append, apply, lead, follow), server (answers, clients)
 *
 * A NODE OUTSIDE of any shard becomes one with its first replica. Until then nothing here costs it anything.
 *
 * WITHOUT SENTINELS the primary keeps the configuration. It saves each change in its own shard.conf and tells the
 * others; every member knows the last one that it was told of. Before it takes a member out it asks all: who was
 * stopped or cut off for a while may have been replaced. A primary that starts again asks them first (convene.h). Once
 * a second it looks for members that are not connected, in case that somebody has named another primary.
 *
 * WITH SENTINELS their register keeps it (membership_register.c), and they name a new primary when one fails. Members
 * still tell each other the roster, but only versions that the register has held.
 *
 * HAND-OVER. The server reads no more requests, which takes the replica the last few records; then the replica is
 * named, and the clients' connections are closed. They find the new primary by themselves.
 */
#ifndef KV_REPLICA_MEMBERSHIP_H
#define KV_REPLICA_MEMBERSHIP_H

#include "kvcore/client/peers.h"
#include "kvcore/engine/engine.h"
#include "kvcore/engine/follow.h"
#include "kvcore/rpc/service.h"
#include "replica/convene.h"
#include "replica/feeders.h"
#include "replica/shard.h"
#include "replica/shard_file.h"
#include "replica/upstream.h"

/* What the node's server does for its membership. */
struct membership_server {
    void *server;
    void (*rest)(void *server, bool rests); /* reads no requests of clients while it rests; answers go on leaving */
    void (*close_clients)(void *server);
    void (*use_lease)(void *server, bool (*holds)(void *user), void *user);
    void (*lease_back)(void *server);
};

struct membership_options {
    const char *replica_of; /* HOST:PORT; NULL or "": none. Counts until the node belongs to a shard */
    bool is_sub;            /* as a sub-replica (wire.h) */
    const char *announce;   /* HOST:PORT by which others reach this node; NULL or "": as they see it */
    struct login login;     /* at other members, and at sentinels */
    int port;               /* on which the server listens; 0: on none */
    uint32_t min_in_sync;
    uint32_t priority; /* as in struct standing */
    struct shard_times times;
};

/* Why all members are asked. */
enum round { ROUND_NONE, ROUND_START, ROUND_PROMOTION, ROUND_PROMISES, ROUND_TELLS, ROUND_REMOVES };

/* An operator's request that has no answer yet. */
struct pending_order {
    struct conn *conn; /* NULL: there is none, or its connection is gone */
    uint32_t id;
    enum kv_op op;
};

/* A sentinel, and which questions it has not answered yet. */
struct consulted {
    struct membership *membership;
    bool reads, swaps;
    int64_t heard_ms; /* its last answer that showed this shard */
};

/* How this node gets on with its sentinels. Times of 0: never. */
struct consulting {
    struct consulted sentinels[SENTINELS_MAX]; /* in the order of the roster's home */
    uint32_t preferred;                        /* gets the next swap */
    uint32_t swap_at;                          /* has got the last one */
    uint64_t swap_version;
    int64_t swap_ms, read_ms;
    uint64_t alone_version;         /* would leave this node alone in sync ... */
    int64_t alone_ms;               /* ... and was first wanted then */
    int64_t asked_ms;               /* the first question since the last answer */
    int64_t heard_ms;               /* the last answer that showed this shard */
    int64_t offered_ms;             /* a sentinel has last asked this node */
    char refusal[ERROR_TEXT_BYTES]; /* why a sentinel could not answer; "": none has said so */
    int64_t refused_ms;
    char hindrance[ERROR_TEXT_BYTES];
};

struct membership {
    struct service service; /* for the server */
    struct store_info_source info;
    uv_loop_t *loop;
    struct engine *engine;
    struct membership_server server;
    struct membership_options options;
    bool is_member; /* `shard` is valid */
    bool joins;     /* it belongs to none yet, and asks to */
    struct shard_file file;
    struct shard shard;
    struct feeders feeders;
    struct upstream *upstream; /* NULL: there is none */
    struct peers peers;
    uint64_t seen_committed; /* what the primary has called committed; as a replica */
    uint64_t primary_end;    /* the end of its log */
    int64_t fed_ms;          /* when it was heard of last */
    int64_t level_ms;        /* when this replica last had everything */
    /* The fields below are private to replica/membership*.c. */
    uv_timer_t tick;
    unsigned ticks;
    bool unsaved;    /* shard.conf could not be written: nothing is promised or acknowledged until it was */
    bool lost;       /* the next epoch begins without changes that were acknowledged */
    bool leads_late; /* the epoch's first record could not be written yet */
    bool lease_lapsed;
    char awaited[ERROR_TEXT_BYTES];  /* the members that a start waits for, as was logged */
    char shortage[ERROR_TEXT_BYTES]; /* why no changes are taken: there are fewer in sync than min_in_sync */
    int64_t short_ms;                /* since when there are fewer; 0: there are enough */
    char members[SHARD_MEMBERS_MAX * ROSTER_ADDRESS_BYTES];                 /* for the answer to `hello` */
    char sought[sizeof "kv://" + SHARD_MEMBERS_MAX * ROSTER_ADDRESS_BYTES]; /* where `upstream` looks */
    uint64_t sought_primary;           /* whom `upstream` is to find, or has found */
    char not_let_in[ERROR_TEXT_BYTES]; /* what clients are told while it joins */
    struct consulting consulting;
    /* a round of questions */
    enum round round;
    struct standing *standings; /* [0]: this node's own */
    size_t standing_count, asked;
    uint64_t cleared; /* nobody knows of a later configuration than the one before this version */
    uint64_t refused; /* a member has promised this epoch to somebody else */
    int64_t round_ms; /* when the next one is due */
    struct convened *convened;
    bool forced, promotes; /* an operator wants this node to be the primary; that was not decided yet */
    bool releases;         /* ... and the shard to be without sentinels */
    int64_t promotes_until_ms;
    uint64_t convened_on; /* the version that `convened` follows */
    bool names;           /* the register is asked for `convened` */
    /* a hand-over */
    uint64_t heir; /* the member that is to lead; 0: no hand-over is under way */
    int64_t heir_since_ms;
    int64_t heir_until_ms;
    uint64_t refusals; /* of the engine, as last seen */
    int64_t ailed_ms;  /* when the log began to fail; 0: it has not */
    int64_t fled_ms;   /* when the last hand-over began for that reason; 0: none has */
    bool rested;
    uint64_t handed_on; /* this node has stepped down, and waits for a version after this one; 0: it has not */
    void (*on_handed)(void *user);
    void *handed_user;
    struct pending_order order;
    struct buf rows, text; /* for answers */
    int closing;           /* parts that are still to be closed */
    void (*on_closed)(void *user);
    void *user;
};

/* Does this data directory belong to a member of a shard? Asked before the engine is opened. */
bool membership_is_in(const char *dir);

/* The engine is open, and may still be loading. The service is ready for the server. -ENOMEM. */
int membership_open(struct membership *membership, uv_loop_t *loop, struct engine *engine,
                    const struct membership_server *server, const struct membership_options *options);
/* The engine has loaded. Negative with a sentence in `why`. */
int membership_start(struct membership *membership, char *why, size_t why_bytes);

/* Hands over if this is a primary with a replica in sync. on_handed fires when that is done, or not possible. */
void membership_hand_over(struct membership *membership, void (*on_handed)(void *user), void *user);

/* The server is closed. on_closed fires when the loop no longer uses the membership. */
void membership_close(struct membership *membership, void (*on_closed)(void *user), void *user);

#endif
