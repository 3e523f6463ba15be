/* Tracks and schedules the connection attempts of a link_machine. dial.c makes them.
 *
 * An attempt takes at most CLIENT_CONNECT_MS. The delay before the next attempt doubles from
 * CLIENT_BACKOFF_FIRST_MS to CLIENT_BACKOFF_LAST_MS, with jitter so that the clients of a restarted server do not all
 * return together. The backoff is reset by a reply to a request, not by the reply to `hello`, so a request that crashes
 * its server is retried ever more slowly. A shard fails over quickly, so when the connection breaks, all its nodes are
 * tried immediately, and then every FAST_RETRY_MS for one second. With sentinels, a node that replies MOVED is still
 * polled several times a second after that. In a shard, a client that holds leases limits its backoff to
 * LEASE_RETRY_MS, because writes at a new primary wait for that client.
 *
 * A socket keeps the source address that it got at connect(2), and this host may get a new one just afterwards. So a
 * client with leases opens another socket every REDIAL_MS while the first one is connecting. The first one stays,
 * because the link may only be slow. A replica does the same more often, to resume soon after a network fault.
 *
 * A TLS handshake costs a node as much as hundreds of requests, so a few clients in fast retry could saturate the next
 * primary. A TLS connection is therefore kept after MOVED and reused by the next attempts, but only for TLS_REUSE_MS,
 * because a load balancer may direct a new connection to another node. A connection to a member's own address is
 * kept for MEMBER_REUSE_MS, so that a thousand clients do not repeat their handshakes during a failover.
 */
#include "kvcore/base/error.h"
#include "kvcore/client/link/link_machine_internal.h"

enum {
    FAST_RETRY_MS = 10,           /* retry interval for the nodes of a shard during fast retry */
    MOVED_EARLY_MS = 40,          /* with sentinels: maximum backoff after MOVED, early in a failover */
    MOVED_EARLY_PERIOD_MS = 2000, /* duration of that early phase, which covers a typical failover */
    MOVED_LATE_MS = 250,          /* with sentinels: maximum backoff after MOVED, later on */
    STALE_MS = 100,               /* an older connect is restarted if the node has become the primary */
    LEASE_RETRY_MS = 150,         /* maximum backoff if a new primary would wait for this client's leases */
    TLS_REUSE_MS = 500,           /* how long a TLS connection is reused after a MOVED reply */
    MEMBER_REUSE_MS = 10000,
};

/* --- scheduling --- */

/* Returns a random delay between half and all of the node's backoff, and doubles the backoff. */
static int64_t next_backoff_ms(struct link_machine *machine, struct client_node *node)
{
    unsigned half = node->backoff_ms / 2;
    machine->jitter = machine->jitter * 6364136223846793005u + 1442695040888963407u; /* Knuth's MMIX generator */
    node->backoff_ms *= 2;
    if (node->backoff_ms > CLIENT_BACKOFF_LAST_MS)
        node->backoff_ms = CLIENT_BACKOFF_LAST_MS;
    return half + (uint32_t)(machine->jitter >> 32) % (half + 1);
}

static bool in_fast_retry(const struct link_machine *machine)
{
    return machine->in_shard && machine->now_ms < machine->fast_retry_until_ms;
}

static int64_t retry_delay_ms(struct link_machine *machine, struct client_node *node)
{
    if (in_fast_retry(machine) && node->origin != NODE_CACHED) /* each attempt may cost a TLS handshake */
        return FAST_RETRY_MS;
    bool awaits_failover = machine->address->by_sentinels && node->code == KV_MOVED;
    unsigned longest_ms =
        machine->now_ms < machine->fast_retry_until_ms + MOVED_EARLY_PERIOD_MS ? MOVED_EARLY_MS : MOVED_LATE_MS;
    if (awaits_failover && node->backoff_ms > longest_ms)
        node->backoff_ms = longest_ms;
    if (link_holds_leases(machine) && node->backoff_ms > LEASE_RETRY_MS)
        node->backoff_ms = LEASE_RETRY_MS;
    return next_backoff_ms(machine, node);
}

void attempts_schedule_retry(struct link_machine *machine, struct client_node *node)
{
    node->dial = DIAL_IDLE;
    node->failed = true;
    node->due_ms = machine->now_ms + retry_delay_ms(machine, node);
}

void attempts_stop_all(struct link_machine *machine, const struct link_socket *selected)
{
    struct client_node *node;
    attempts_close_idle(machine, NULL);
    for (struct link_socket *sock = TAILQ_FIRST(&machine->sockets), *next; sock; sock = next) {
        next = TAILQ_NEXT(sock, list);
        if (sock != selected && sock != machine->current)
            attempts_close_socket(machine, sock, -ECANCELED);
    }
    TAILQ_FOREACH(node, &machine->nodes.list, list)
        if (!selected || node != selected->node) {
            node->dial = DIAL_IDLE;
            node->failed = false;
            node->due_ms = INT64_MAX;
        }
}

void attempts_restart_all(struct link_machine *machine)
{
    struct client_node *node;
    TAILQ_FOREACH(node, &machine->nodes.list, list) {
        if (machine->has_reply)
            node->backoff_ms = CLIENT_BACKOFF_FIRST_MS;
        node->failed = false;
        if (node->dial == DIAL_IDLE)
            node->due_ms = machine->now_ms + (in_fast_retry(machine) ? 0 : next_backoff_ms(machine, node));
    }
}

void attempts_resume_all(struct link_machine *machine)
{
    struct client_node *node;
    machine->select_due_ms = 0;
    TAILQ_FOREACH(node, &machine->nodes.list, list)
        if (node->due_ms == INT64_MAX)
            node->due_ms = machine->now_ms + retry_delay_ms(machine, node);
}

/* One redial covers all addresses of a node. Other nodes follow in the next steps. */
static void redial_if_due(struct link_machine *machine)
{
    struct link_socket *sock, *due = NULL;
    TAILQ_FOREACH(sock, &machine->sockets, list)
        if (link_redial_due_ms(sock) <= machine->now_ms && (!due || sock->node == due->node)) {
            sock->redial_ms = machine->now_ms + link_redial_interval_ms(machine);
            due = sock;
        }
    machine->actions->redial = due;
}

void attempts_handle_timer(struct link_machine *machine)
{
    struct client_node *node;
    redial_if_due(machine);
    TAILQ_FOREACH(node, &machine->nodes.list, list) {
        if (node->due_ms > machine->now_ms)
            continue;
        machine->actions->dials = true;
        node->dial = node->dial == DIAL_IDLE ? DIAL_DUE : DIAL_TIMED_OUT;
        if (node->dial == DIAL_DUE) {
            node->replied = node->replied_to_hello = false;
            node->due_ms = machine->now_ms + CLIENT_CONNECT_MS;
        }
    }
}

struct client_node *link_machine_take_due(struct link_machine *machine, bool *ret_timed_out)
{
    struct client_node *node = nodes_find_due(&machine->nodes);
    if (node) {
        *ret_timed_out = node->dial == DIAL_TIMED_OUT;
        node->dial = DIAL_RUNNING;
    }
    return node;
}

/* --- sockets --- */

static void unlist_socket(struct link_machine *machine, struct link_socket *sock)
{
    if (sock->state == SOCKET_IDLE) {
        TAILQ_REMOVE(&machine->idle, sock, list);
    } else {
        TAILQ_REMOVE(&machine->sockets, sock, list);
        sock->node->sockets--;
    }
}

void attempts_add_socket(struct link_machine *machine, struct link_socket *sock, struct client_node *node)
{
    if (sock->state == SOCKET_IDLE)
        unlist_socket(machine, sock);
    sock->node = node;
    node->sockets++;
    TAILQ_INSERT_TAIL(&machine->sockets, sock, list);
}

void attempts_close_socket(struct link_machine *machine, struct link_socket *sock, int code)
{
    unlist_socket(machine, sock);
    sock->node = NULL;
    sock->close_code = code;
    TAILQ_INSERT_TAIL(&machine->actions->closed, sock, list);
    if (machine->state == LINK_SELECTED && sock == machine->current) {
        machine->state = LINK_DIALING;
        machine->current = NULL;
        attempts_resume_all(machine);
    }
}

void attempts_close_idle(struct link_machine *machine, const struct client_node *node)
{
    for (struct link_socket *sock = TAILQ_FIRST(&machine->idle), *next; sock; sock = next) {
        next = TAILQ_NEXT(sock, list);
        if (!node || sock->node == node)
            attempts_close_socket(machine, sock, -ECANCELED);
    }
}

void attempts_cancel(struct link_machine *machine, struct client_node *node, int code)
{
    attempts_close_idle(machine, node);
    for (struct link_socket *sock = TAILQ_FIRST(&machine->sockets), *next; sock; sock = next) {
        next = TAILQ_NEXT(sock, list);
        if (sock->node == node)
            attempts_close_socket(machine, sock, code);
    }
}

void attempts_cancel_stale(struct link_machine *machine, struct client_node *node)
{
    const struct link_socket *sock;
    if (node->dial == DIAL_IDLE || machine->now_ms < node->due_ms - CLIENT_CONNECT_MS + STALE_MS)
        return;
    TAILQ_FOREACH(sock, &machine->sockets, list)
        if (sock->node == node && sock->state != SOCKET_CONNECTING)
            return;
    attempts_cancel(machine, node, -ECANCELED);
    node->dial = DIAL_IDLE;
}

void attempts_remove_node(struct link_machine *machine, struct client_node *node)
{
    attempts_cancel(machine, node, machine->state == LINK_CLOSED ? 0 : -ECANCELED); /* 0 flushes the output */
    nodes_remove(&machine->nodes, node);
    TAILQ_INSERT_TAIL(&machine->actions->removed, node, list);
}

/* --- failures --- */

void attempts_fail(struct link_machine *machine, struct link_socket *sock, int code, bool rejected, const char *reason)
{
    struct client_node *node = sock->node;
    nodes_record_error(node, code, rejected, reason);
    attempts_close_socket(machine, sock, code);
    if (!node->sockets)
        attempts_schedule_retry(machine, node);
}

void attempts_reject(struct link_machine *machine, struct link_socket *sock, const struct hello_reply *reply)
{
    struct client_node *node = sock->node;
    nodes_record_error(node, reply->error, reply->rejected, reply->reason);
    node->cause = reply->cause;
    if (reply->error == KV_MOVED && machine->address->is_secure && !machine->options.tunnel &&
        sock != machine->current) {
        unlist_socket(machine, sock);
        sock->state = SOCKET_IDLE;
        if (!sock->reuse_until_ms)
            sock->reuse_until_ms = machine->now_ms + (node->is_member ? MEMBER_REUSE_MS : TLS_REUSE_MS);
        TAILQ_INSERT_TAIL(&machine->idle, sock, list);
    } else {
        attempts_close_socket(machine, sock, reply->error);
    }
    if (!node->sockets)
        attempts_schedule_retry(machine, node);
}
