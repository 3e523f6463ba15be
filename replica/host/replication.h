/* Runs a node's member.h in kvcored: passes it events and the time, and performs its effects on the engine, the server
 * and the network. The decisions are made there.
 *
 *              on_fed: records of the primary            on_ack: how far the replicas are
 *   upstream ───────────────────┐                          ┌─────────────────── feeders
 *                               v                          v
 *                        struct member: who leads, what is committed, when to read
 *                               │ struct member_host
 *                               v
 *            shard.conf, engine (append, apply, lead, follow), server (replies, clients), peers
 *
 * A standalone node becomes a shard when its first replica connects. Until then nothing here costs it anything.
 */
#ifndef KV_REPLICA_HOST_REPLICATION_H
#define KV_REPLICA_HOST_REPLICATION_H

#include "kvcore/base/errmsg.h"
#include "kvcore/client/link/peers.h"
#include "kvcore/engine/engine.h"
#include "kvcore/engine/follow.h"
#include "kvcore/net/service.h"
#include "replica/host/listen_address.h"
#include "replica/member/member.h"
#include "replica/member/peer_search.h"
#include "replica/sync/feeders.h"
#include "replica/sync/upstream.h"

/* What the node's server does for its membership. */
struct membership_server {
    void *server;
    void (*rest)(void *server, bool rests); /* reads no requests of clients while it rests; answers go on leaving */
    void (*close_clients)(void *server);
    void (*use_lease)(void *server, bool (*holds)(void *user), void *user);
    void (*lease_back)(void *server);
    void (*on_error)(void *user, const char *text); /* the node must stop */
    void *user;
};

struct membership_options {
    const char *replica_of; /* HOST:PORT of members, separated by commas; NULL or "": none */
    bool is_sub;            /* as a sub-replica (wire.h) */
    bool is_restored;       /* a copy of a member's directory becomes a store of its own */
    const char *announce;   /* HOST:PORT by which others reach this node; NULL or "": as they see it */
    struct login login;     /* at other members, and at sentinels */
    int port;               /* on which the server listens; 0: on none */
    struct listen_addresses listens;
    uint32_t min_in_sync;
    uint32_t priority; /* as in struct standing */
    struct shard_times times;
};

/* An operator's request that has no answer yet. */
struct pending_order {
    struct conn *conn; /* NULL: there is none, or its connection is gone */
    uint32_t id;
    enum kv_op op;
};

/* The context of a call to a sentinel. At most one read and one compare-and-swap are in flight for each. */
struct register_call {
    struct membership *membership;
    uint32_t sentinel;
    bool is_swap;
};

struct membership {
    struct service service; /* for the server */
    struct store_info_source info;
    uv_loop_t *loop;
    struct engine *engine;
    struct membership_server server;
    struct membership_options options;
    struct member_host host;
    struct member member;
    bool joins; /* it belongs to no shard yet, and asks to */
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
    bool lease_lapsed;
    char shortage[ERROR_TEXT_BYTES]; /* the error for writes while fewer than min_in_sync members are in sync */
    char members[SHARD_MEMBERS_MAX * ROSTER_ADDRESS_BYTES];                 /* for the answer to `hello` */
    char sought[sizeof "kv://" + SHARD_MEMBERS_MAX * ROSTER_ADDRESS_BYTES]; /* where `upstream` looks */
    uint64_t sought_primary;           /* whom `upstream` is to find, or has found */
    char not_let_in[ERROR_TEXT_BYTES]; /* what clients are told while it joins */
    uint64_t introduced;               /* the incarnation with which `upstream` has asked to follow */
    int64_t empty_since_ms; /* when the node started without data or shard; 0: it did not, or has joined one */
    int64_t called_ms;      /* when a serving primary last called this empty node; 0: never */
    char calling_primary[ROSTER_ADDRESS_BYTES]; /* of the shard that takes this empty node for a member */
    char suspended[ERROR_TEXT_BYTES];           /* for store->suspended */
    struct register_call register_calls[SENTINELS_MAX][2];
    uint64_t refusals;       /* of the engine, as last seen */
    int64_t follow_until_ms; /* after a switchover, on_handed waits this long for a connection to the new primary */
    void (*on_handed)(void *user);
    void *handed_user;
    struct pending_order order;
    /* Addresses (replication_search.c, replication_identify.c): */
    struct peer_search search;
    bool joins_by_seeds;             /* it joins because of `replica-of`, not because of a command */
    int64_t seed_check_ms;           /* when to check whether the next seed is a member; 0: never */
    unsigned seeds_checked;          /* seeds that were found not to be members */
    int64_t scan_ms;                 /* when to probe more addresses of the slot map */
    unsigned scan_cursor;            /* for peer_search_scan */
    struct roster_home offered_home; /* of a cluster node without replicas: as its sentinels last listed themselves */
    LIST_HEAD(, identification) identifications;
    LIST_HEAD(, named_command) named_commands;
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
/* The engine has loaded. Negative with a sentence in `errmsg`. */
int membership_start(struct membership *membership, struct errmsg *errmsg);

/* Hands over if this is a primary with a replica in sync. on_handed fires when that is done, or not possible. */
void membership_hand_over(struct membership *membership, void (*on_handed)(void *user), void *user);

/* The server is closed. on_closed fires when the loop no longer uses the membership. */
void membership_close(struct membership *membership, void (*on_closed)(void *user), void *user);

#endif
