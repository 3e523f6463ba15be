/* Makes the connection attempts of a primary_conn: resolves a node's name, and connects to each of its addresses.
 * link_attempts.c schedules them.
 */
#include "kvcore/base/error.h"
#include "kvcore/client/link/primary_conn_internal.h"
#include "kvcore/client/link/protocol_probe.h"

#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>

enum { RETRANSMITS_MAX = 4 }; /* retransmissions of one packet; takes 3 s on a local network */

void dial_cancel_queries(struct client_node *node)
{
    resolver_cancel(node->lookup);
    node->lookup = NULL;
    protocol_probe_cancel(node->probe);
    node->probe = NULL;
}

static void fail_node(struct client_node *node, int code, bool rejected, const char *reason)
{
    primary_conn_step(
        node->link, (struct link_event){
                        .kind = LINK_NODE_FAILED, .node = node, .code = code, .rejected = rejected, .reason = reason});
}

/* Returns the message for a failure to connect to one address. The code is -ECONNREFUSED for every cause (no such
 * socket, no permission, no route), because a caller would mistake -ENOENT for a missing key. */
static const char *explain_refusal(struct primary_conn *link, int status, const char *errmsg)
{
    link->forbidden = link->address.kind == ADDRESS_UNIX && status == -EACCES;
    return errmsg ? errmsg : uv_strerror(status);
}

/* --- servers of another kind --- */

static void on_probed(void *user, enum probe_result result, const char *tls_error)
{
    struct client_node *node = user;
    struct primary_conn *link = node->link;
    const char *suffix = link->address.is_secure ? "s" : link->address.kind == ADDRESS_UNIX ? "+unix" : "";
    char reason[128] = "the peer requires TLS: use kvs:// for a kvfs store, or rediss:// for a Redis";
    if (result == PROBE_OTHER_PROTOCOL)
        snprintf(reason, sizeof reason, "the peer is not a kvfs store");
    else if (result != PROBE_NEEDS_TLS)
        snprintf(reason, sizeof reason,
                 "the peer is a Redis, not a kvfs store; kvfs and kv import take its address as redis%s://",
                 result == PROBE_REDIS ? suffix : "");
    node->skips_close_probe |= result == PROBE_UNKNOWN && !node->sockets;
    node->probe = NULL;
    if (result == PROBE_UNKNOWN)
        primary_conn_step(link, (struct link_event){.kind = LINK_DIALED, .node = node});
    else
        fail_node(node, tls_error ? KV_TLS : -EPROTO, true, tls_error ? tls_error : reason);
}

static bool has_received(void *user)
{
    const struct client_node *node = user;
    struct link_socket *sock;
    TAILQ_FOREACH(sock, &node->link->machine.sockets, list)
        if (sock->node == node && node_socket_of(sock)->conn.bytes_in)
            return true;
    return false;
}

static bool knows_store(const struct link_machine *machine) { return machine->server.shard || machine->server.cluster; }

/* Only an address from the user can be of the wrong kind, and only until a node of the store has replied. */
static bool may_be_wrong_kind(const struct link_machine *machine, const struct client_node *node)
{
    if (node->origin != NODE_GIVEN)
        return false;
    bool has_found_store = machine->was_up || knows_store(machine) || nodes_have_shard(&machine->nodes, NULL);
    return !has_found_store;
}

static void start_probe(struct primary_conn *link, struct client_node *node, enum probe_symptom symptom)
{
    const struct link_machine *machine = &link->machine;
    const struct probe_options options = {.target = {.path = node->at.host[0] ? NULL : link->address.path,
                                                     .host = node->at.host,
                                                     .port = node->at.port,
                                                     .tls = link->address.login.tls},
                                          .symptom = symptom,
                                          .has_received = has_received};
    protocol_probe_cancel(node->probe);
    node->probe = NULL;
    /* A Redis sends no reply to hello, and must not count as unreachable (cached_nodes.c). */
    bool needs_probe = machine->options.probes_protocol || machine->cached_cluster || machine->cached_shard;
    if (needs_probe && may_be_wrong_kind(machine, node))
        node->probe = protocol_probe_start(link->group.loop, &options, on_probed, node);
}

bool dial_probe_closed(struct node_socket *sock)
{
    struct client_node *node = sock->base.node;
    if (node->sockets == 1 && !node->skips_close_probe)
        start_probe(sock->link, node, PROBE_CLOSED);
    return node->probe && !node->skips_close_probe;
}

/* --- connecting --- */

static void on_dialed(struct conn *conn, int status, const char *errmsg)
{
    struct node_socket *sock = conn->owner;
    struct primary_conn *link = sock->link;
    if (status < 0) {
        primary_conn_step(link, (struct link_event){.kind = LINK_SOCKET_FAILED,
                                                    .socket = &sock->base,
                                                    .code = -ECONNREFUSED,
                                                    .reason = explain_refusal(link, status, errmsg)});
        return;
    }
    conn_set_peer_timeout(conn);
    primary_conn_step(link, (struct link_event){.kind = LINK_CONNECTED, .socket = &sock->base});
    start_probe(link, sock->base.node, PROBE_NO_REPLY);
}

static int socket_start(struct primary_conn *link, struct link_event connecting, const struct dial_target *target,
                        const struct resolver_result *resolved)
{
    struct node_socket *sock = calloc(1, sizeof *sock);
    int rc = sock ? conn_init(&sock->conn, &link->group, target->path, &primary_conn_handler, sock) : -ENOMEM;
    if (rc < 0) {
        free(sock);
        return rc;
    }
    sock->conn.never_pauses = true;
    sock->link = link;
    sock->resolved = *resolved;
    connecting.socket = &sock->base;
    link->refs++;
    rc = dialer_start(&sock->dialer, &sock->conn, target, on_dialed);
    if (rc < 0)
        conn_close(&sock->conn, -ECONNREFUSED);
    else
        primary_conn_step(link, connecting);
    return rc;
}

/* Connects to one of the node's resolved addresses, or to the Unix socket if there are none. */
static void socket_connect(struct primary_conn *link, struct client_node *node, const struct resolver_result *resolved,
                           unsigned index, bool is_redial)
{
    const union socket_address *address = resolved->count ? &resolved->addresses[index] : NULL;
    const struct link_event connecting = {.kind = LINK_CONNECTING, .node = node, .is_redial = is_redial};
    const struct dial_target target = {.path = address ? NULL : link->address.path,
                                       .host = node->at.host,
                                       .address = address,
                                       .tls = link->address.login.tls};
    int rc = socket_start(link, connecting, &target, resolved);
    if (rc < 0)
        nodes_record_error(node, -ECONNREFUSED, false, explain_refusal(link, rc, NULL));
}

void dial_again(const struct node_socket *sock)
{
    for (unsigned i = 0; i < sock->resolved.count; i++)
        socket_connect(sock->link, sock->base.node, &sock->resolved, i, true);
}

/* Returns whether the socket's peer is at none of the resolved addresses. A failed lookup does not count as a move. */
static bool has_moved(const struct node_socket *sock, const struct resolver_result *found)
{
    union socket_address peer;
    return found->count && socket_address_of_peer(&sock->conn.handle, &peer) == 0 &&
           !resolver_result_contains(found, &peer);
}

/* Returns whether the peer's kernel has sent no TCP ACK for seconds. The kernel of a slow or stopped process still
 * sends ACKs. */
static bool is_unreachable(const struct node_socket *sock)
{
    uv_os_fd_t fd;
    struct tcp_info info;
    socklen_t bytes = sizeof info;
    return uv_fileno((const uv_handle_t *)&sock->conn.tcp, &fd) == 0 &&
           getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &bytes) == 0 && info.tcpi_retransmits >= RETRANSMITS_MAX;
}

/* Handles a current node that is unresponsive but may still be the primary. If the node is only slow, a second
 * connection gains nothing. The client reconnects if the node's address has changed or the network path is down,
 * because TCP's retransmission backoff would notice too late that the path is back. */
static void node_recheck(struct primary_conn *link, struct client_node *node, const struct resolver_result *found)
{
    const struct node_socket *sock = node_socket_of(link->machine.current);
    const char *reason = has_moved(sock, found) ? "unresponsive, and its name has another address now"
                         : is_unreachable(sock) ? "its host is unreachable"
                                                : NULL;
    primary_conn_step(link, (struct link_event){.kind = LINK_RECHECKED, .node = node, .reason = reason});
}

/* Sends hello on an idle connection to this address. Returns false if there is no such connection. */
static bool socket_reuse(struct primary_conn *link, struct client_node *node, const union socket_address *address)
{
    const struct resolver_result only = {.count = 1, .addresses = {*address}};
    struct link_socket *sock;
    TAILQ_FOREACH(sock, &link->machine.idle, list)
        if (sock->node == node && (int64_t)uv_now(link->group.loop) < sock->reuse_until_ms &&
            !node_socket_of(sock)->conn.closing && !has_moved(node_socket_of(sock), &only))
            break;
    if (sock)
        primary_conn_step(link, (struct link_event){.kind = LINK_CONNECTED, .socket = sock});
    return sock;
}

/* Connects to every resolved address: a name may stand for several nodes, only one of which is the primary. */
static void on_resolved(void *user, const struct resolver_result *found)
{
    struct client_node *node = user;
    struct primary_conn *link = node->link;
    char errmsg[ERROR_TEXT_BYTES];
    node->lookup = NULL;
    if (link_machine_is_serving(&link->machine, node)) {
        node_recheck(link, node, found);
        return;
    }
    if (found->error) {
        snprintf(errmsg, sizeof errmsg, DIALER_UNRESOLVED_FORMAT, found->error);
        nodes_record_error(node, -ECONNREFUSED, false, errmsg);
    }
    for (unsigned i = 0; i < found->count; i++)
        if (!socket_reuse(link, node, &found->addresses[i]))
            socket_connect(link, node, found, i, false);
    primary_conn_step(link, (struct link_event){.kind = LINK_DIALED, .node = node});
}

static void start_attempt(struct primary_conn *link, struct client_node *node)
{
    struct resolver_result numeric;
    node->link = link;
    if (node->at.host[0] && resolver_parse_numeric(node->at.host, node->at.port, &numeric)) {
        on_resolved(node, &numeric);
        return;
    }
    int rc = 0;
    if (node->at.host[0] && knows_store(&link->machine)) /* an old address needs the check of the store's identity */
        rc = resolver_start_or_reuse(link->group.loop, node->at.host, node->at.port, on_resolved, node, &node->lookup);
    else if (node->at.host[0])
        rc = resolver_start(link->group.loop, node->at.host, node->at.port, on_resolved, node, &node->lookup);
    else
        socket_connect(link, node, &(struct resolver_result){0}, 0, false);
    if (rc < 0)
        nodes_record_error(node, -ECONNREFUSED, false, explain_refusal(link, rc, NULL));
    primary_conn_step(link, (struct link_event){.kind = node->lookup ? LINK_CONTINUE : LINK_DIALED, .node = node});
}

static void time_out(struct primary_conn *link, struct client_node *node)
{
    const char *stage = node->sockets ? "no reply to the connection request" : "no reply from the name service";
    char reason[128];
    struct link_socket *sock;
    if (link_machine_is_serving(&link->machine, node)) { /* only the lookup timed out, so keep the connection */
        node_recheck(link, node, &(struct resolver_result){0});
        return;
    }
    TAILQ_FOREACH(sock, &link->machine.sockets, list)
        if (sock->node == node && sock->state != SOCKET_CONNECTING)
            stage = link->address.is_secure && !conn_is_secure(&node_socket_of(sock)->conn)
                        ? "connected, but no reply in the TLS handshake"
                        : "connected, but no reply to hello";
    snprintf(reason, sizeof reason, "%s within %d s", stage, CLIENT_CONNECT_MS / 1000);
    fail_node(node, -ETIMEDOUT, false, reason);
}

void dial_prefetch_names(const struct primary_conn *link)
{
    const struct client_node *node;
    struct resolver_result numeric;
    TAILQ_FOREACH(node, &link->machine.nodes.list, list) {
        if (node->origin > NODE_MEMBER || !node->at.host[0] || link_machine_is_serving(&link->machine, node))
            continue;
        if (!resolver_parse_numeric(node->at.host, node->at.port, &numeric))
            resolver_prefetch(node->at.host);
    }
}

void dial_due_nodes(struct primary_conn *link)
{
    bool timed_out;
    for (struct client_node *node; (node = link_machine_take_due(&link->machine, &timed_out));)
        (timed_out ? time_out : start_attempt)(link, node);
}
