#include "kvcore/base/error.h"
#include "kvcore/client/link/primary_conn_internal.h"
#include "kvcore/client/link/protocol_probe.h"
#include "kvcore/os/clock.h"
#include "kvcore/os/random.h"

#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>

/*
 * Makes the connection attempts of a primary_conn: resolves a node's name, connects to each of its addresses, sends
 * `hello`, and schedules the retry after a failure. primary_conn.h explains the timing.
 */
enum {
    FAST_RETRY_MS = 10,           /* retry interval for the nodes of a shard during fast retry */
    MOVED_EARLY_MS = 40,          /* with sentinels: maximum backoff after MOVED, early in a failover */
    MOVED_EARLY_PERIOD_MS = 2000, /* duration of that early phase, which covers a typical failover */
    MOVED_LATE_MS = 250,          /* with sentinels: maximum backoff after MOVED, later on */
    STALE_MS = 100,               /* an older connect is restarted if the node has become the primary */
    LEASE_RETRY_MS = 150,         /* maximum backoff if a new primary would wait for this client's leases */
    TLS_REUSE_MS = 500,           /* how long a TLS connection is reused after a MOVED reply */
    RETRANSMITS_MAX = 4,          /* retransmissions of one packet; takes 3 s on a local network */
};

/* --- scheduling and failures --- */

/* Returns a random delay between half and all of the node's backoff, and doubles the backoff. */
static int64_t next_backoff_ms(struct client_node *node)
{
    unsigned half = node->backoff_ms / 2;
    int64_t wait_ms = half + random_jitter(half);
    node->backoff_ms *= 2;
    if (node->backoff_ms > CLIENT_BACKOFF_LAST_MS)
        node->backoff_ms = CLIENT_BACKOFF_LAST_MS;
    return wait_ms;
}

bool dial_in_fast_retry(const struct primary_conn *link)
{
    return link->in_shard && primary_conn_now_ms(link) < link->fast_retry_until_ms;
}

static int64_t retry_delay_ms(const struct primary_conn *link, struct client_node *node)
{
    if (dial_in_fast_retry(link))
        return FAST_RETRY_MS;
    bool awaits_failover = link->address.by_sentinels && node->code == KV_MOVED;
    unsigned longest_ms =
        primary_conn_now_ms(link) < link->fast_retry_until_ms + MOVED_EARLY_PERIOD_MS ? MOVED_EARLY_MS : MOVED_LATE_MS;
    if (awaits_failover && node->backoff_ms > longest_ms)
        node->backoff_ms = longest_ms;
    if (primary_conn_holds_leases(link) && node->backoff_ms > LEASE_RETRY_MS)
        node->backoff_ms = LEASE_RETRY_MS;
    return next_backoff_ms(node);
}

static void cancel_queries(struct client_node *node)
{
    resolver_cancel(node->lookup);
    node->lookup = NULL;
    protocol_probe_cancel(node->probe);
    node->probe = NULL;
}

/* Marks the attempt as failed and schedules the next one. */
static void schedule_retry(const struct primary_conn *link, struct client_node *node)
{
    cancel_queries(node);
    node->is_dialing = false;
    node->failed = true;
    node->due_ms = primary_conn_now_ms(link) + retry_delay_ms(link, node);
}

/* Closes the idle connections to `node`, or to all nodes if it is NULL. */
static void close_idle(struct primary_conn *link, const struct client_node *node)
{
    for (struct node_socket *sock = TAILQ_FIRST(&link->idle), *next; sock; sock = next) {
        next = TAILQ_NEXT(sock, list);
        if (!node || sock->node == node)
            dial_close_socket(sock, -ECANCELED);
    }
}

void dial_stop_all(struct primary_conn *link, const struct node_socket *except)
{
    struct client_node *node;
    close_idle(link, NULL);
    for (struct node_socket *sock = TAILQ_FIRST(&link->sockets), *next; sock; sock = next) {
        next = TAILQ_NEXT(sock, list);
        if (sock != except && sock != link->up)
            dial_close_socket(sock, -ECANCELED);
    }
    TAILQ_FOREACH(node, &link->nodes.list, list)
        if (!except || node != except->node) {
            cancel_queries(node);
            node->is_dialing = node->failed = false;
            node->due_ms = INT64_MAX;
        }
}

void dial_restart_all(struct primary_conn *link)
{
    struct client_node *node;
    TAILQ_FOREACH(node, &link->nodes.list, list) {
        if (link->has_reply)
            node->backoff_ms = CLIENT_BACKOFF_FIRST_MS;
        node->failed = false;
        if (!node->is_dialing)
            node->due_ms = primary_conn_now_ms(link) + (dial_in_fast_retry(link) ? 0 : next_backoff_ms(node));
    }
}

void dial_resume_all(struct primary_conn *link)
{
    struct client_node *node;
    TAILQ_FOREACH(node, &link->nodes.list, list)
        if (node->due_ms == INT64_MAX)
            node->due_ms = primary_conn_now_ms(link) + retry_delay_ms(link, node);
}

/* Removes the socket from the idle or the active list. */
static void socket_unlist(struct node_socket *sock)
{
    if (sock->state == SOCKET_IDLE) {
        TAILQ_REMOVE(&sock->link->idle, sock, list);
    } else {
        TAILQ_REMOVE(&sock->link->sockets, sock, list);
        sock->node->sockets--;
    }
}

void dial_close_socket(struct node_socket *sock, int code)
{
    struct primary_conn *link = sock->link;
    socket_unlist(sock);
    sock->node = NULL;
    if (link->selected == sock) {
        link->selected = NULL;
        dial_resume_all(link);
    }
    dialer_cancel(&sock->dialer);
    conn_close(&sock->conn, code);
}

void dial_cancel(struct primary_conn *link, struct client_node *node, int code)
{
    cancel_queries(node);
    close_idle(link, node);
    for (struct node_socket *sock = TAILQ_FIRST(&link->sockets), *next; sock; sock = next) {
        next = TAILQ_NEXT(sock, list);
        if (sock->node == node)
            dial_close_socket(sock, code);
    }
}

/* Records why an attempt failed. If a name has several addresses, an error from an address that replied takes
 * precedence. */
static void record_error(struct client_node *node, int code, bool rejected, const char *reason)
{
    bool replied = code != -ECONNREFUSED && code != -ETIMEDOUT;
    if (node->replied && !replied)
        return;
    node->replied = replied;
    node->code = code;
    node->rejected = rejected;
    snprintf(node->reason, sizeof node->reason, "%s", reason);
}

/* Records a failure to connect to one address. The code is -ECONNREFUSED for every cause (no such socket, no
 * permission, no route), because a caller would mistake -ENOENT for a missing key. */
static void address_failed(struct primary_conn *link, struct client_node *node, int status, const char *errmsg)
{
    link->forbidden = link->address.kind == ADDRESS_UNIX && status == -EACCES;
    record_error(node, -ECONNREFUSED, false, errmsg ? errmsg : uv_strerror(status));
}

/* Fails the attempt if the node's last socket has been closed. */
static void retry_if_last(const struct primary_conn *link, struct client_node *node)
{
    if (!node->sockets)
        schedule_retry(link, node);
}

void dial_fail(struct node_socket *sock, int code, bool rejected, const char *reason)
{
    struct client_node *node = sock->node;
    record_error(node, code, rejected, reason);
    dial_close_socket(sock, code);
    retry_if_last(sock->link, node);
}

void dial_rejected(struct node_socket *sock, const struct hello_reply *reply)
{
    struct primary_conn *link = sock->link;
    if (reply->error != KV_MOVED || !link->address.is_secure || link->tunnel || link->selected == sock) {
        dial_fail(sock, reply->error, reply->rejected, reply->reason);
        return;
    }
    record_error(sock->node, reply->error, reply->rejected, reply->reason);
    socket_unlist(sock);
    sock->state = SOCKET_IDLE;
    if (!sock->reuse_until_ms)
        sock->reuse_until_ms = primary_conn_now_ms(link) + TLS_REUSE_MS;
    TAILQ_INSERT_TAIL(&link->idle, sock, list);
    retry_if_last(link, sock->node);
}

void dial_cancel_stale(struct primary_conn *link, struct client_node *node)
{
    const struct node_socket *sock;
    if (!node->is_dialing || primary_conn_now_ms(link) < node->due_ms - CLIENT_CONNECT_MS + STALE_MS)
        return;
    TAILQ_FOREACH(sock, &link->sockets, list)
        if (sock->node == node && sock->state != SOCKET_CONNECTING)
            return;
    dial_cancel(link, node, -ECANCELED);
    node->is_dialing = false;
}

static void node_recheck(struct primary_conn *link, struct client_node *node, const struct resolver_result *found);

static bool is_serving(const struct primary_conn *link, const struct client_node *node)
{
    return link->up && link->up->node == node;
}

bool primary_conn_awaits_login(const struct primary_conn *link)
{
    const struct node_socket *sock;
    TAILQ_FOREACH(sock, &link->sockets, list)
        if (sock->state == SOCKET_HELLO_SENT && (!link->address.is_secure || conn_is_secure(&sock->conn)))
            return link->address.login.password[0];
    return false;
}

void dial_time_out(struct primary_conn *link, struct client_node *node)
{
    static const char *const waited_for[] = {"no reply to the connection request", "connected, but no reply to hello",
                                             "connected, but no reply in the TLS handshake"};
    const char *stage = "no reply from the name service";
    char reason[128];
    const struct node_socket *sock;
    if (is_serving(link, node)) { /* only the lookup timed out, so keep the connection */
        node_recheck(link, node, &(struct resolver_result){0});
        return;
    }
    if (node->sockets)
        stage = waited_for[0];
    TAILQ_FOREACH(sock, &link->sockets, list)
        if (sock->node == node && sock->state != SOCKET_CONNECTING)
            stage = waited_for[link->address.is_secure && !conn_is_secure(&sock->conn) ? 2 : 1];
    snprintf(reason, sizeof reason, "%s within %d s", stage, CLIENT_CONNECT_MS / 1000);
    record_error(node, -ETIMEDOUT, false, reason);
    dial_cancel(link, node, -ETIMEDOUT);
    schedule_retry(link, node);
}

/* --- servers of another kind --- */

static void on_probed(void *user, enum probe_result result, const char *tls_error)
{
    struct client_node *node = user;
    struct primary_conn *link = node->link;
    const char *suffix = link->address.is_secure ? "s" : link->address.kind == ADDRESS_UNIX ? "+unix" : "";
    char reason[128] = "the peer requires TLS: use kvs:// for a kvfs store, or rediss:// for a Redis";
    if (result != PROBE_NEEDS_TLS)
        snprintf(reason, sizeof reason,
                 "the peer is a Redis, not a kvfs store; kvfs and kv import take its address as redis%s://",
                 result == PROBE_REDIS ? suffix : "");
    node->skips_close_probe |= result == PROBE_UNKNOWN && !node->sockets;
    node->probe = NULL;
    if (result != PROBE_UNKNOWN) {
        record_error(node, tls_error ? KV_TLS : -EPROTO, true, tls_error ? tls_error : reason);
        dial_cancel(link, node, -EPROTO);
    }
    retry_if_last(link, node);
    primary_conn_step(link);
}

static bool has_received(void *user)
{
    const struct client_node *node = user;
    const struct node_socket *sock;
    TAILQ_FOREACH(sock, &node->link->sockets, list)
        if (sock->node == node && sock->conn.bytes_in)
            return true;
    return false;
}

/* Only an address from the user can be of the wrong kind, and only until a node of the store has replied. */
static void start_probe(struct primary_conn *link, struct client_node *node, enum probe_symptom symptom)
{
    const struct probe_options options = {.target = {.path = node->at.host[0] ? NULL : link->address.path,
                                                     .host = node->at.host,
                                                     .port = node->at.port,
                                                     .tls = link->address.login.tls},
                                          .symptom = symptom,
                                          .has_received = has_received};
    protocol_probe_cancel(node->probe);
    node->probe = NULL;
    node->link = link;
    if (link->probes_protocol && node->origin == NODE_GIVEN && !link->was_up && !link->server.shard &&
        !link->server.cluster && !nodes_have_shard(&link->nodes, NULL))
        node->probe = protocol_probe_start(link->loop, &options, on_probed, node);
}

void dial_closed(struct node_socket *sock, const char *reason)
{
    struct client_node *node = sock->node;
    record_error(node, -ECONNRESET, false, reason);
    dial_close_socket(sock, -ECONNRESET);
    if (!node->sockets && !node->skips_close_probe)
        start_probe(sock->link, node, PROBE_CLOSED);
    if (!node->probe || node->skips_close_probe)
        retry_if_last(sock->link, node);
}

/* --- connecting --- */

int dial_send_hello(struct node_socket *sock, bool with_session, bool from_replica)
{
    const struct primary_conn *link = sock->link;
    bool is_first = sock->state == SOCKET_CONNECTING;
    sock->state = link->selected == sock ? SOCKET_SELECTED : SOCKET_HELLO_SENT;
    sock->hello_sent_ms = clock_now_ms();
    sock->hello = (struct hello){
        .name = link->name,
        .login = &link->address.login,
        .from_replica = from_replica,
        .wants_session = with_session,
        .wants_lease = with_session && link->wants_lease,
        .session = link->session,
        .by_proxy = link->tunnel,
        .shard = is_first ? link->tunnel : 0,
    };
    if (sock->node->is_sentinel)
        sock->hello = (struct hello){
            .name = link->name, .login = &link->address.login, .monitor = link->address.monitor, .from_replica = true};
    int rc = hello_encode(&sock->conn.out, &sock->hello);
    if (rc == 0)
        conn_flush_soon(&sock->conn);
    return rc;
}

/* Returns whether this is the only attempt, in which case no other connection can lead to the same node. */
static bool is_only_attempt(const struct node_socket *sock)
{
    const struct primary_conn *link = sock->link;
    const struct client_node *node;
    TAILQ_FOREACH(node, &link->nodes.list, list)
        if (node != sock->node && (node->is_dialing || node->due_ms <= primary_conn_now_ms(link)))
            return false;
    return TAILQ_FIRST(&link->sockets) == sock && !TAILQ_NEXT(sock, list);
}

/* Returns whether the first hello may request a resumable session. A node persists such a session, and a member with an
 * empty disk could not rejoin its shard with a session in its AOF. So the session is requested only if the identity
 * check (identity_check.h) cannot reject the node. It is not requested after a timeout either: a deposed primary
 * withholds that reply, and the client needs its member list. */
static bool can_start_session(const struct node_socket *sock)
{
    const struct primary_conn *link = sock->link;
    return is_only_attempt(sock) && !link->verifies_first_node && !link->server.in_shard && !link->server.cluster &&
           !nodes_have_shard(&link->nodes, sock->node) && sock->node->code != -ETIMEDOUT;
}

static int send_first_hello(struct node_socket *sock)
{
    const struct primary_conn *link = sock->link;
    return dial_send_hello(sock, link->wants_session && can_start_session(sock), link->mode == CONNECT_REPLICA);
}

static void on_dialed(struct conn *conn, int status, const char *errmsg)
{
    struct node_socket *sock = conn->owner;
    struct primary_conn *link = sock->link;
    struct client_node *node = sock->node;
    if (status == 0)
        conn_set_peer_timeout(conn);
    if (status == 0)
        status = send_first_hello(sock);
    if (status == 0) {
        start_probe(link, node, PROBE_NO_REPLY);
        return;
    }
    address_failed(link, node, status, errmsg);
    dial_close_socket(sock, -ECONNREFUSED);
    retry_if_last(link, node);
    primary_conn_step(link);
}

static int socket_new(struct primary_conn *link, struct client_node *node, struct node_socket **ret_line)
{
    struct node_socket *sock = calloc(1, sizeof *sock);
    if (!sock)
        return -ENOMEM;
    int rc = conn_init(&sock->conn, &link->group, !node->at.host[0], &primary_conn_handler, sock);
    if (rc < 0) {
        free(sock);
        return rc;
    }
    sock->conn.never_pauses = true;
    sock->link = link;
    sock->node = node;
    node->sockets++;
    TAILQ_INSERT_TAIL(&link->sockets, sock, list);
    primary_conn_ref(link);
    *ret_line = sock;
    return 0;
}

/* Connects to one address of the node, or to the Unix socket if `address` is NULL. */
static void socket_connect(struct primary_conn *link, struct client_node *node, const union socket_address *address)
{
    const struct dial_target target = {.path = address ? NULL : link->address.path,
                                       .host = node->at.host,
                                       .address = address,
                                       .tls = link->address.login.tls};
    struct node_socket *sock = NULL;
    int rc = socket_new(link, node, &sock);
    if (rc == 0)
        rc = dialer_start(&sock->dialer, &sock->conn, &target, on_dialed);
    if (rc < 0)
        address_failed(link, node, rc, NULL);
    if (rc < 0 && sock)
        dial_close_socket(sock, -ECONNREFUSED);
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
    schedule_retry(link, node);
    if (has_moved(link->up, found))
        primary_conn_break(link, -ETIMEDOUT, "unresponsive, and its name has another address now");
    else if (is_unreachable(link->up))
        primary_conn_break(link, -ETIMEDOUT, "its host is unreachable");
}

/* Sends hello on an idle connection to this address. Returns false if there is no such connection. */
static bool socket_reuse(struct primary_conn *link, struct client_node *node, const union socket_address *address)
{
    const struct resolver_result only = {.count = 1, .addresses = {*address}};
    struct node_socket *sock;
    TAILQ_FOREACH(sock, &link->idle, list)
        if (sock->node == node && primary_conn_now_ms(link) < sock->reuse_until_ms && !sock->conn.closing &&
            !has_moved(sock, &only))
            break;
    if (!sock)
        return false;
    socket_unlist(sock);
    sock->state = SOCKET_HELLO_SENT;
    node->sockets++;
    TAILQ_INSERT_TAIL(&link->sockets, sock, list);
    int rc = send_first_hello(sock);
    if (rc < 0)
        dial_close_socket(sock, rc);
    return rc == 0;
}

/* Connects to every resolved address: a name may stand for several nodes, only one of which is the primary. */
static void node_connect(struct primary_conn *link, struct client_node *node, const struct resolver_result *found)
{
    char errmsg[ERROR_TEXT_BYTES];
    if (is_serving(link, node)) {
        node_recheck(link, node, found);
        return;
    }
    if (found->error) {
        snprintf(errmsg, sizeof errmsg, DIALER_UNRESOLVED_FORMAT, found->error);
        record_error(node, -ECONNREFUSED, false, errmsg);
    }
    for (unsigned i = 0; i < found->count; i++)
        if (!socket_reuse(link, node, &found->addresses[i]))
            socket_connect(link, node, &found->addresses[i]);
    close_idle(link, node);
    retry_if_last(link, node);
}

static void on_resolved(void *user, const struct resolver_result *found)
{
    struct client_node *node = user;
    struct primary_conn *link = node->link;
    node->lookup = NULL;
    node_connect(link, node, found);
    primary_conn_step(link);
}

void dial_start(struct primary_conn *link, struct client_node *node)
{
    node->is_dialing = true;
    node->replied = false;
    node->due_ms = primary_conn_now_ms(link) + CLIENT_CONNECT_MS;
    if (!node->at.host[0]) {
        socket_connect(link, node, NULL);
        retry_if_last(link, node);
        return;
    }
    struct resolver_result numeric;
    if (resolver_parse_numeric(node->at.host, node->at.port, &numeric)) {
        node_connect(link, node, &numeric);
        return;
    }
    node->link = link;
    int rc = resolver_start(link->loop, node->at.host, node->at.port, on_resolved, node, &node->lookup);
    if (rc < 0) {
        address_failed(link, node, rc, NULL);
        schedule_retry(link, node);
    }
}
