/* The client library: one connection to each shard of a store, with many requests on it.
 *
 * A store has several shards if its address is kv+hash://, or leads to a node of a cluster. The client then sends each
 * request where it belongs (router.h), also if the node joins the cluster later. What follows holds for each shard.
 *
 * A client is a struct backend. Requests are encoded at once and pipelined; answers may come in any order. After the
 * connection breaks the client connects again, to whichever node is the primary then (primary_conn.h); new requests
 * wait for the new connection. A request that was in flight is sent again if its operation has the flag I. Otherwise it
 * ends with KV_UNCERTAIN, since the server may or may not have carried it out.
 *
 * With `lasting` the client has a session that outlives its connections (kvcore/store/state/sessions.h). Then changes
 * in flight are sent again, too, and each happens exactly once. KV_UNCERTAIN remains possible if the server has
 * forgotten the session, and for an order to the server itself, such as `failover`.
 *
 * If the client itself breaks the connection, because of an answer that is not valid, it sends nothing again: requests
 * in flight end with -EPROTO or KV_UNCERTAIN.
 *
 * A request ends at its deadline (timeout_ms; 0: none) with -ETIMEDOUT and a text that says what was tried:
 * "kv://127.0.0.1:7400: no answer within 5 s; connected 4 times in vain, last: connection refused". Two refusals end
 * all requests at once: a wrong password or certificate (KV_NOAUTH, KV_TLS), and a peer that does not speak our
 * protocol. submit then also answers new requests with the refusal, until a later attempt to connect succeeds. A third
 * is -ENXIO: none of the sentinels of a kv+sentinel:// address watches a shard of that name.
 *
 * Bounds: at most CLIENT_INFLIGHT_MAX requests are in flight, with CLIENT_OUTPUT_BYTES not yet sent; further requests
 * wait. Beyond CLIENT_REQUESTS_MAX requests, or CLIENT_HELD_BYTES_MAX encoded bytes, submit answers KV_BUSY.
 *
 * Leases: with on_lease, on_recall and on_gone the client asks for leases and renews them by pings. Recalls and answers
 * arrive in the order in which the server sent them. So an answer that arrives before a recall may predate the change,
 * and the recall covers that answer too.
 *
 * With several shards the callbacks speak as of one session. When one shard's leases end, on_lease says false, and at
 * once true again if others go on. What that shard answers is then not marked as leased. A client with a lasting
 * session that finds a proxy at its address connects to each shard through it.
 *
 * Threads: all calls and callbacks happen on the loop's thread.
 */
#ifndef KV_CLIENT_CLIENT_H
#define KV_CLIENT_CLIENT_H

#include "kvcore/base/errmsg.h"
#include "kvcore/rpc/backend.h"
#include "kvcore/rpc/recall.h"
#include "kvcore/topology/address.h"
#include "kvcore/topology/slot_map.h"

#include <uv.h>

struct client;
struct primary_conn;

/* What on_state is told begins so where a store that has served the client refuses it now. Requests fail then. */
#define CLIENT_SHUT_OUT_TEXT "shut out of"

struct client_options {
    const char *name;    /* shown in the server's list of clients; NULL: none */
    uint32_t timeout_ms; /* deadline of each request; 0: none */
    /* If the first connection is refused, end all waiting requests at once instead of at their deadlines: for tools. A
     * server that is loading its data does not count as refusing, nor one that closes the connection once or twice,
     * as a primary does when it hands over. */
    bool fail_fast;
    /* Use a server even while it is loading its data and refuses most requests (KV_LOADING). Otherwise the client
     * waits, as for a server that is away. */
    bool while_loading;
    /* Each change happens exactly once, even if connections break; leases imply this. Locks in a cluster need it: those
     * of another session keep their slot from moving. */
    bool lasting;
    /* The same, if the store has replicas or is a cluster: a primary may change at any time, and that is to be no
     * error. */
    bool lasting_in_shard;
    /* Read from a replica if there is one. All changes and locks are refused with KV_READONLY. Not with leases. */
    bool from_replica;
    /* Use the node at the address, whatever its part in a shard: for questions about the node itself. Through
     * sentinels that is the primary. Requests are not routed to other shards. */
    bool this_node;
    bool for_mount;        /* see router_options; leases imply this */
    uint32_t root_wait_ms; /* see router_options */
    /* An earlier client of the same address, or NULL. The new client uses only the store that has served this one, and
     * also tries the members that it knows: the given nodes may be down or reused by now. Borrowed until
     * client_free. */
    const struct client *parent;
    /* Called when the client gets connected or disconnected, and when the first attempt fails. `why` is a sentence for
     * a log. May be NULL. */
    void (*on_state)(void *user, bool connected, const char *why);
    /* A connection that stood has broken; on_state follows. May be NULL. */
    void (*on_break)(void *user);
    /* The client asks for leases if on_lease, on_recall and on_gone are all set. True: from now on the caller may cache
     * whatever the server marks as leased. False: the caller must drop all of that and cache nothing more, because the
     * connection is gone or the server has been silent for too long. */
    void (*on_lease)(void *user, bool held);
    /* Called at each renewal: cached data may be trusted until `until_ms`, a time of clock_mono_ms; 0: not at all. May
     * be NULL. */
    void (*on_trust)(void *user, int64_t until_ms);
    /* The caller must drop these cached things and then call client_recalled. The recall is borrowed for the call. */
    void (*on_recall)(void *user, const struct kv_recall *recall);
    /* The server has restarted. It knows the session, but not everything that the session held. The callback must claim
     * all that again by client_tell before it returns; afterwards others can take it. NULL: the session never holds
     * anything. */
    void (*on_restart)(void *user);
    /* The client has a new connection to a shard. Its session may have lost locks there, so a caller with locks checks
     * them and then calls client_confirm_locks. May be NULL. */
    void (*on_connect)(void *user);
    /* These nodes have lost their last name. The caller must answer with a request KV_OP_KEEP that names those still in
     * use. Borrowed for the call. */
    void (*on_gone)(void *user, const struct kv_gone *gone);
    /* A node is short of memory, and the caller should call client_report_inuse soon. Only a caller that has reported
     * before is queried. May be NULL. */
    void (*on_inuse_query)(void *user);
    /* The answer to a change has come after its call had ended (deadline, cancel). Borrowed for the call. May be
     * NULL. */
    void (*on_late)(void *user, enum kv_op op, const struct kv_reply *reply);
    /* The client goes by another map now (client_map). May be NULL. */
    void (*on_map)(void *user);
    void *user;
};

/* Makes a client and begins to connect; `address` (TCP or Unix) is copied. -ENOMEM, or libuv's error. */
int client_new(uv_loop_t *loop, const struct address *address, const struct client_options *options,
               struct client **ret_client);

/* Ends all requests with -ENOTCONN, and later ones too: for the end of a program, which must not wait for them. */
void client_give_up(struct client *client);

/* Ends all requests with -ECANCELED and frees the client. on_closed (may be NULL) fires when the loop no longer uses
 * it. */
void client_free(struct client *client, void (*on_closed)(void *user), void *user);

/* Acknowledges all recalls up to this ticket: the caller has dropped everything that they named. */
void client_recalled(struct client *client, uint64_t ticket);

/* Sends a request that gets no answer, ahead of those that wait to be sent. Does nothing while disconnected. */
void client_tell(struct client *client, const struct kv_request *request);

/* Sends a request KV_OP_INUSE to every shard that grants leases, now and on each new connection, until the next call.
 * The bytes of its keys are borrowed until then. -ENOMEM: nothing is sent, now or later. */
int client_report_inuse(struct client *client, const struct kv_request *report);

/* Reports to all connected shards that the caller has checked each of its locks since the last on_connect. Until then a
 * shard at which the session has lost a lock lets it reclaim none after a restart or failover. */
void client_confirm_locks(struct client *client);

/* Ends the leases if their time is over. Call it before answering from a cache: the client's own timer may be late,
 * because the process was stopped or the machine is busy. */
void client_check_lease(struct client *client);

struct backend *client_backend(struct client *client);

/* The map by which the client spreads its requests; its cluster id is 0 for kv+hash://. NULL: the store is one shard,
 * or the map has not been read yet; client_await waits for it. Borrowed until the loop runs again. */
const struct slot_map *client_map(const struct client *client);

/* For kv+hash://: the keys of this shard go to the other nodes, or no longer do. Leaving it out breaks the connection
 * to it. -EINVAL: there is no such shard, or the address is of another kind; -ENOMEM. */
int client_leave_out(struct client *client, uint32_t shard, bool left_out);

/* Sends a request to one shard of the map, and nowhere else (router_submit_to). It is cancelled or withdrawn at
 * client_backend. A client of one shard ignores the number. */
const struct kv_reply *client_submit_to(struct client *client, uint32_t shard, const struct kv_request *request,
                                        struct kv_call *call);

/* Has the node last said that it is in a cluster? Also for a client that stays with this node. */
bool client_in_cluster(const struct client *client);

/* Does the client spread its requests, or is it about to? */
bool client_is_routed(const struct client *client);

/* The node that the client is connected to; of several, the first. False: it is not, or by a Unix socket. */
bool client_node(const struct client *client, struct address_node *ret_node);

/* Do replicas answer, while their primary is out of reach or silent? */
bool client_lacks_primary(const struct client *client);

/* The uplink to this shard of the map; with 0, or without a map, to any. NULL: there is none. Borrowed until the loop
 * runs again. */
const struct primary_conn *client_uplink(const struct client *client, uint32_t shard);

/* Returns whether a large message is moving on one of the client's connections. */
bool client_is_transferring(const struct client *client);

/* Makes this directory the client's root: from now on the client sees only what is below it (subtree_root.h). Call it
 * before any other request that names a node by id. */
void client_set_root(struct client *client, uint64_t id);

/* Runs the loop until the first attempt to connect has succeeded or failed, for at most timeout_ms. 0: connected.
 * -ECONNREFUSED or -ETIMEDOUT: the server cannot be reached, or has not answered yet; the client goes on trying. Any
 * other error is a refusal that trying again will hardly change, for example -EACCES for a socket without permission.
 * All errors come with a sentence in `errmsg`. For a daemon's start; must not be called inside a callback. */
int client_await(struct client *client, uint32_t timeout_ms, struct errmsg *errmsg);

/* Runs the loop until this one request is answered. The reply is borrowed until the client's next use. For tools; must
 * not be called inside a callback. */
const struct kv_reply *client_call(struct client *client, const struct kv_request *request);
/* The same at one shard, as client_submit_to. */
const struct kv_reply *client_call_at(struct client *client, uint32_t shard, const struct kv_request *request);

#endif
