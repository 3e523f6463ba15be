/* What the other members say to this node, over the server's connections. */
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/net/socket_address.h"
#include "kvcore/os/host_id.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>
#include <stdlib.h>

/* Writes HOST:PORT, with the host of this end of the connection or of the other. */
static void address_by(const struct conn *conn, bool theirs, int port, char address[ROSTER_ADDRESS_BYTES])
{
    union socket_address end;
    char host[INET6_ADDRSTRLEN] = "127.0.0.1"; /* a Unix socket leads to the same machine */
    if ((theirs ? socket_address_of_peer(&conn->handle, &end) : socket_address_of_local(&conn->handle, &end)) == 0)
        socket_address_host(&end, host);
    snprintf(address, ROSTER_ADDRESS_BYTES, strchr(host, ':') ? "[%s]:%d" : "%s:%d", host, port);
}

void member_address(const struct membership *membership, const struct conn *conn, char address[ROSTER_ADDRESS_BYTES])
{
    if (membership->options.announce && membership->options.announce[0])
        snprintf(address, ROSTER_ADDRESS_BYTES, "%s", membership->options.announce);
    else
        address_by(conn, false, membership->options.port, address);
}

void membership_complete_address(const struct conn *conn, char address[ROSTER_ADDRESS_BYTES])
{
    if (address[0] == ':')
        address_by(conn, true, atoi(address + 1), address);
}

static void on_follow(struct membership *membership, struct conn *conn, const struct message *message)
{
    struct joining who;
    char own[ROSTER_ADDRESS_BYTES];
    if (message->type != MESSAGE_REQUEST || joining_decode(message->request.value, &who) < 0) {
        membership_refuse(
            conn, message->id, -EPROTO,
            "this primary does not understand the replica: upgrade the replicas first, then their primary");
        return;
    }
    if (feeders_find(&membership->feeders, conn)) {
        conn_close(conn, -EPROTO);
        return;
    }
    if (!membership_journal(membership)) {
        membership_refuse(conn, message->id, -ENOTSUP,
                          "this node keeps no log (dir, persistence), so it cannot have replicas");
        return;
    }
    if (who.node == membership_id(membership)) {
        membership_refuse(conn, message->id, -EINVAL,
                          "this is the same node: its own address, or that of a copy of its data directory");
        return;
    }
    if (who.shard && (!membership->member.in_shard || who.shard != membership->member.file.roster.shard)) {
        membership_refuse(conn, message->id, -EEXIST,
                          "the replica belongs to another shard; there, `kv replicaof none` lets it go");
        return;
    }
    if (!who.shard && who.tail.index) {
        membership_refuse(conn, message->id, -EEXIST,
                          "the replica has data of its own; `kv replicaof --force ADDRESS` gives them up");
        return;
    }
    if (membership_is_called_by_primary(membership)) {
        membership_refuse(conn, message->id, -EBUSY, "its primary reports: %s", membership->suspended);
        return;
    }
    member_address(membership, conn, own);
    const struct member_log log = membership_log(membership);
    bool was_in_shard = membership->member.in_shard;
    int rc = membership->member.in_shard
                 ? 0
                 : member_bootstrap(&membership->member, membership_id(membership), own, &log, clock_now_ms());
    membership_settle(membership);
    if (rc == 0 && !was_in_shard)
        membership_lift_suspension(membership);
    bool may_feed = member_leads(&membership->member) || (who.is_sub && membership->seen_committed);
    if (rc == 0 && !may_feed) {
        membership_refuse(conn, message->id, KV_MOVED, "this node is a replica, or is waiting for the other members");
        return;
    }
    membership_complete_address(conn, who.address);
    if (strcmp(own, roster_address(&membership->member.file.roster, membership->member.file.node)) != 0)
        peer_search_hint(&membership->search, own, clock_now_ms());
    conn->apart = true;
    const char *refusal = rc == 0 ? member_check_follower(&membership->member, &who, clock_now_ms()) : NULL;
    if (refusal) {
        membership_refuse(conn, message->id, -EEXIST, "%s", refusal);
        membership_settle(membership);
        return;
    }
    membership_push(membership, false);
    const struct journal *journal = membership_journal(membership);
    if (rc == 0)
        rc = feeders_add(&membership->feeders, conn, message->id, &who, journal ? aof_hints(journal->aof) : NULL,
                         clock_now_ms());
    if (rc < 0)
        membership_refuse(conn, message->id, rc, "the replica cannot be let in: %s", error_text(rc));
}

static void on_ack(struct membership *membership, struct conn *conn, const struct message *message)
{
    struct feeder *feeder = feeders_find(&membership->feeders, conn);
    struct ack ack;
    int64_t now_ms = clock_now_ms();
    if (!feeder || ack_decode(message->request.value, &ack) < 0) {
        conn_close(conn, -EPROTO);
        return;
    }
    feeders_acked(feeder, &ack, &membership->member.options.times, now_ms);
    if (feeder->who.is_sub)
        return; /* nobody waits for it */
    membership_call_back(membership, feeder, now_ms);
    member_acknowledged(&membership->member, &feeder->who, &ack, now_ms);
    membership_log_slow(membership, feeder);
    membership_settle(membership);
}

static void on_question(struct membership *membership, struct conn *conn, const struct message *message)
{
    struct question question;
    struct buf bytes = {0};
    struct standing standing;
    conn->apart = true; /* the answer leaves although this node steps down */
    if (question_decode(message->request.value, &question) < 0) {
        membership_refuse(conn, message->id, -EPROTO, "the question is of another version of kvfs");
        return;
    }
    membership_suspend_if_called(membership, &question);
    member_status_request(&membership->member, &question, clock_now_ms(), &standing);
    membership_settle(membership);
    membership_search_request(membership, conn, &question);
    membership_seek(membership);
    standing.host = host_id();
    standing.time_ms = clock_real_ns(clock_system()) / 1000000;
    standing.is_loading = engine_is_loading(membership->engine);
    member_address(membership, conn, standing.address);
    int rc = standing_encode(&bytes, &standing);
    struct bytes piece = buf_bytes(&bytes);
    struct kv_reply reply = {.kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1, .bytes = piece.len};
    if (rc == 0)
        membership_reply(conn, message->id, &reply);
    else
        conn_close(conn, rc);
    buf_close(&bytes);
}

void membership_on_message(struct service *service, struct conn *conn, const struct message *message)
{
    struct membership *membership = (struct membership *)service;
    int op = message->request.op;
    if (engine_is_loading(membership->engine) && op != KV_OP_FEED && op != KV_OP_MEMBER && op != KV_OP_REPLICAS) {
        membership_refuse(conn, message->id, KV_LOADING, "this node is loading its data; try again then");
        return;
    }
    switch (message->request.op) {
    case KV_OP_FOLLOW:
        on_follow(membership, conn, message);
        break;
    case KV_OP_FEED:
        on_ack(membership, conn, message);
        break;
    case KV_OP_MEMBER:
        on_question(membership, conn, message);
        break;
    default:
        membership_admin_request(membership, conn, message);
    }
}

void membership_on_conn_closed(struct service *service, struct conn *conn)
{
    struct membership *membership = (struct membership *)service;
    struct feeder *feeder = feeders_find(&membership->feeders, conn);
    if (feeder) {
        uint64_t node = feeder->who.node;
        log_info("%s has left", feeder->who.address);
        feeders_gone(feeder);
        if (!feeders_of_node(&membership->feeders, node))
            shard_parted(&membership->member.shard, node, clock_now_ms());
    }
    membership_admin_conn_closed(membership, conn);
    if (membership->order.conn == conn)
        membership->order.conn = NULL;
}
