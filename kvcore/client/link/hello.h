/* What a client says first on a connection, and what the node answers (docs/reference/protocol.md, hello). Pure: no
 * connection, no clock. */
#ifndef KV_CLIENT_LINK_HELLO_H
#define KV_CLIENT_LINK_HELLO_H

#include "kvcore/base/buf.h"
#include "kvcore/client/link/identity_check.h"
#include "kvcore/rpc/message.h"
#include "kvcore/topology/login.h"

/* Message ids of the uplink's own requests. No request of the client has one below 65536 (pending.h). */
enum { HELLO_ID, PING_ID = HEARTBEAT_ID };

struct hello {
    const char *name;          /* NULL: none */
    const struct login *login; /* NULL: none */
    const char *monitor;       /* to a sentinel: the name of the shard; else NULL */
    bool from_replica;         /* the client only reads, and does so from a replica, too */
    bool wants_session;        /* one that outlives the connection */
    bool wants_lease;
    uint64_t session; /* the session to resume; 0: a new one */
    bool by_proxy;    /* the node must not take the client for one on its own host: the proxy may end, not the client */
    uint32_t shard;   /* to a proxy: the shard that the connection is to lead to; 0: none */
};

int hello_encode(struct buf *out, const struct hello *hello);

struct welcome {
    int error;                  /* 0: the node serves us */
    char why[ERROR_TEXT_BYTES]; /* with an error: the reason, for people */
    bool refused;               /* further attempts will probably fail, too */
    bool loads;                 /* the node is well, but has not loaded its data yet */
    bool waits;                 /* the node would take requests, but cannot answer them; `why` has the reason */
    bool hindered;              /* with KV_MOVED: `why` says what keeps the node from serving */
    struct bytes primary;       /* with KV_MOVED: HOST:PORT of the primary, borrowed; empty: the node knows of none */
    struct bytes members;       /* HOST:PORT of each member of the node's shard, borrowed; empty: it is in none */
    struct identity identity;
    uint64_t session;
    int64_t lease_ms; /* term of the leases; 0: the node grants none */
    bool resumed;     /* the node knew the session */
    bool restarted;   /* ... but has restarted since */
    bool takes_rounds;
    bool takes_traverse;
    bool has_fencing;
};

/* Reads the answer to hello. `while_loading`: a node that loads its data serves us as well. */
void hello_decode(struct decoder *decoder, const struct message *message, bool while_loading,
                  struct welcome *ret_welcome);

/* Reads a sentinel's reply to a hello with `monitor`. The result is always an error: KV_MOVED, with the ids of the
 * store in `identity` if the sentinel reports them; -ENXIO: it watches no such shard. */
void hello_decode_sentinel(struct decoder *decoder, const struct message *message, const char *monitor,
                           struct welcome *ret_welcome);

#endif
