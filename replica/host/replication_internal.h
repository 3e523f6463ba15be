/* What the files replica/membership*.c share. */
#ifndef KV_REPLICA_HOST_REPLICATION_INTERNAL_H
#define KV_REPLICA_HOST_REPLICATION_INTERNAL_H

#include "kvcore/base/container_of.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/os/clock.h"
#include "replica/host/replication.h"

static inline struct membership *membership_of(const struct member_host *host)
{
    return container_of(host, struct membership, host);
}

static inline struct journal *membership_journal(struct membership *membership)
{
    return engine_journal(membership->engine);
}

/* This node's number. */
static inline uint64_t membership_id(const struct membership *membership)
{
    return membership->engine->loading.conf.node_id;
}

/* --- replication.c --- */

/* The address of the primary; "": none is known, or this node is it. */
const char *membership_primary(const struct membership *membership);
/* The roster has changed: tells the store, for answers to clients. */
void membership_name_all(struct membership *membership);
/* The end of what this node has of its shard's log. */
struct shard_place membership_tail(const struct membership *membership);
struct member_log membership_log(const struct membership *membership);
/* One of the parts that the loop has used is closed. After the last one the membership may be freed. */
void membership_part_closed(void *user);

/* HOST:PORT by which whoever is at the other end of this connection reaches this node. */
void member_address(const struct membership *membership, const struct conn *conn, char address[ROSTER_ADDRESS_BYTES]);
/* Sends the replicas what they lack. `beats`: also a heartbeat. */
void membership_push(struct membership *membership, bool beats);

/* Call after each step of the member: releases replies, and connects or disconnects to suit its role. */
void membership_settle(struct membership *membership);
/* Makes this node ask HOST:PORT to let it in. `gives_up`: what it has is given up for a copy. */
int membership_join(struct membership *membership, const char *address, bool gives_up, bool is_sub,
                    struct errmsg *errmsg);
/* This node leaves its shard, and goes on by itself. After an error it is a member still. */
int membership_leave(struct membership *membership);

/* --- replication_replica.c --- */

/* How this node names itself: HOST:PORT, or ":PORT" where the other end is to fill in the host that it sees.
 * `conn`: the outgoing connection on which that is sent; NULL: not known. */
void membership_announce(const struct membership *membership, const struct conn *conn,
                         char address[ROSTER_ADDRESS_BYTES]);
/* Looks for the primary among the other members, unless that is being done. */
void membership_seek(struct membership *membership);
void membership_stop_following(struct membership *membership);

/* A node that serves nobody until it is let in tells its clients why it was not. */
void membership_tell_joining(struct membership *membership);

/* --- replication_calls.c: functions of struct member_host --- */

bool membership_query(struct member_host *host, const char *address, const struct question *question,
                      uint32_t timeout_ms, member_on_status *on_status);
bool membership_call_register(struct member_host *host, uint32_t sentinel, uint64_t expected,
                              const struct roster *value);

/* --- replication_suspension.c --- */

/* Call once, when the engine has loaded. */
void membership_start_suspension(struct membership *membership, bool has_shard);
void membership_suspend_if_called(struct membership *membership, const struct question *question);
/* Is this an empty node that a serving primary has just called? Then it must not start a shard of its own. */
bool membership_is_called_by_primary(const struct membership *membership);
/* The node has started a shard. Another call may still suspend it. */
void membership_lift_suspension(struct membership *membership);
/* The node has joined a shard, or the operator has decided. */
void membership_end_suspension(struct membership *membership);

/* --- replication_handlers.c --- */

/* What the server passes on to its service. */
void membership_on_message(struct service *service, struct conn *conn, const struct message *message);
void membership_on_conn_closed(struct service *service, struct conn *conn);
/* If `address` is ":PORT", adds the host from which this connection comes. */
void membership_complete_address(const struct conn *conn, char address[ROSTER_ADDRESS_BYTES]);

/* --- replication_search.c --- */

/* Sends a `member` request without a roster, as peers_call does. `sends_address`: with this node's address. */
int membership_probe(struct membership *membership, const char *address, bool sends_address, uint32_t timeout_ms,
                     peers_on_reply *on_reply, void *user);
/* Call this once, when the engine has loaded. `is_member`: the node has a shard.conf. */
void membership_search_start(struct membership *membership, bool is_member);
void membership_search_tick(struct membership *membership);
/* Takes the addresses in an incoming `member` request as hints. */
void membership_search_request(struct membership *membership, const struct conn *conn, const struct question *question);
/* Starts to join the shard that `replica-of` leads to. Errors are those of membership_join. */
int membership_join_seeds(struct membership *membership, struct errmsg *errmsg);
/* For a cluster node without replicas: the address that the slot map should list, borrowed; NULL: no other is known. */
const char *membership_moved_in_cluster(struct membership *membership);

/* --- replication_identify.c --- */

/* `node`: the id of the member, or of this node; 0: neither is there. `has_replied`: some other node runs there. */
typedef void membership_on_identified(void *user, uint64_t node, bool has_replied);
/* Finds the member at this address. on_identified fires once, after this returns, unless this returns an error. */
int member_identify(struct membership *membership, const char *address, membership_on_identified *on_identified,
                    void *user);
/* Ends the identifications whose name lookups have timed out by then. */
void membership_identify_expire(struct membership *membership, int64_t now_ms);
/* Passes an admin command to membership_ordered, after identifying the member that it names. */
void membership_admin_request(struct membership *membership, struct conn *conn, const struct message *message);
void membership_admin_conn_closed(struct membership *membership, const struct conn *conn);

/* --- replication_reachability.c --- */

/* If a check is due, checks that this replica is reachable at its address. The result is feeder->refusal. */
void membership_call_back(struct membership *membership, struct feeder *feeder, int64_t now_ms);
/* Is this replica the target of a switchover, and not yet reached since that began? */
bool membership_awaits_call_back(const struct membership *membership, const struct feeder *feeder);

/* --- replication_progress.c --- */

/* The liveness observer of the event loop's thread (kvcore/base/liveness.h). `user` is the membership. */
void membership_on_progress(void *user);
/* Returns whether this replica is too slow for the in-sync set. If so, `text` says which setting to raise. */
bool membership_explain_slow(const struct membership *membership, const struct feeder *feeder,
                             char text[ERROR_TEXT_BYTES]);
/* Logs that text once each time the replica becomes too slow. */
void membership_log_slow(const struct membership *membership, struct feeder *feeder);

/* --- replication_info.c --- */

/* How long ago a replica last had everything; 0 at a primary. */
uint64_t membership_behind_ms(const struct membership *membership);
/* Adds the section `replication`. */
void membership_add_info(struct store_info_source *source, struct kv_fields *fields);

/* --- replication_admin.c --- */

/* Is a member of this node's shard at this address? */
bool membership_is_at(const struct membership *membership, const char *address);

/* An operator's request has come. */
void membership_ordered(struct membership *membership, struct conn *conn, const struct message *message);
/* For struct member_host: replies to the admin command that is waiting, if any. */
void membership_admin_done(struct member_host *host, int error, const char *text);
/* Calls on_handed when a hand-over has ended. A node that is to stop first follows the new primary for a moment, which
 * then misses it at once when it goes, and makes no writer wait for it. */
void membership_end_handed(struct membership *membership);

/* Appends the answer to a request, and has it sent. */
void membership_reply(struct conn *conn, uint32_t id, struct kv_reply *reply);
void membership_refuse(struct conn *conn, uint32_t id, int error, const char *format, ...)
    __attribute__((format(printf, 4, 5)));

#endif
