#include "kvcore/base/error.h"
#include "kvcore/client/link/primary_conn_internal.h"
#include "kvcore/os/clock.h"
#include "kvcore/os/random.h"

#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>

enum {
    HURRY_MS = 10,       /* a node of a shard rests for so long while the uplink hurries */
    EAGER_MS = 40,       /* with sentinels, who has answered MOVED then rests at most so long ... */
    EAGER_FOR_MS = 2000, /* ... for this time, which covers the usual failover ... */
    PATIENT_MS = 250,    /* ... and later so long */
    STALE_MS = 100,      /* an attempt to connect that is older is begun anew, if the node has become the primary */
    STAND_BY_MS = 150,   /* the longest rest if a new primary would wait for this client */
    KEPT_MS = 500,       /* for so long a connection with TLS is asked again after it has answered MOVED */
    RETRANSMITS_MAX = 4, /* of one packet, which takes 3 s on a local network */
};

/* --- when, and how attempts end --------------------------------------------------------------------------- */

/* A random time between half of the node's current wait and all of it. */
static int64_t backoff_take(struct client_node *node)
{
    unsigned half = node->backoff_ms / 2;
    int64_t wait_ms = half + (int64_t)(random_nonzero() % (half + 1));
    node->backoff_ms *= 2;
    if (node->backoff_ms > CLIENT_BACKOFF_LAST_MS)
        node->backoff_ms = CLIENT_BACKOFF_LAST_MS;
    return wait_ms;
}

bool attempts_hurry(const struct uplink *uplink)
{
    return uplink->in_shard && uplink_now_ms(uplink) < uplink->hurry_until_ms;
}

static int64_t rest_ms(const struct uplink *uplink, struct client_node *node)
{
    if (attempts_hurry(uplink))
        return HURRY_MS;
    bool will_know = uplink->address.by_sentinels && node->code == KV_MOVED;
    unsigned longest_ms = uplink_now_ms(uplink) < uplink->hurry_until_ms + EAGER_FOR_MS ? EAGER_MS : PATIENT_MS;
    if (will_know && node->backoff_ms > longest_ms)
        node->backoff_ms = longest_ms;
    if (uplink_stands_by(uplink) && node->backoff_ms > STAND_BY_MS)
        node->backoff_ms = STAND_BY_MS;
    return backoff_take(node);
}

static void cancel_lookup(struct client_node *node)
{
    resolver_cancel(node->lookup);
    node->lookup = NULL;
}

/* An attempt at the node has failed. */
static void node_rest(const struct uplink *uplink, struct client_node *node)
{
    cancel_lookup(node);
    node->trying = false;
    node->failed = true;
    node->due_ms = uplink_now_ms(uplink) + rest_ms(uplink, node);
}

/* Closes the kept connections to a node; NULL: to all. */
static void kept_drop(struct uplink *uplink, const struct client_node *node)
{
    for (struct line *line = TAILQ_FIRST(&uplink->kept), *next; line; line = next) {
        next = TAILQ_NEXT(line, list);
        if (!node || line->node == node)
            line_drop(line, -ECANCELED);
    }
}

void attempts_stop(struct uplink *uplink, const struct line *but)
{
    struct client_node *node;
    kept_drop(uplink, NULL);
    for (struct line *line = TAILQ_FIRST(&uplink->lines), *next; line; line = next) {
        next = TAILQ_NEXT(line, list);
        if (line != but && line != uplink->up)
            line_drop(line, -ECANCELED);
    }
    TAILQ_FOREACH(node, &uplink->nodes.list, list)
        if (!but || node != but->node) {
            cancel_lookup(node);
            node->trying = node->failed = false;
            node->due_ms = INT64_MAX;
        }
}

void attempts_restart(struct uplink *uplink)
{
    struct client_node *node;
    TAILQ_FOREACH(node, &uplink->nodes.list, list) {
        if (uplink->proved)
            node->backoff_ms = CLIENT_BACKOFF_FIRST_MS;
        node->failed = false;
        if (!node->trying)
            node->due_ms = uplink_now_ms(uplink) + (attempts_hurry(uplink) ? 0 : backoff_take(node));
    }
}

void attempts_resume(struct uplink *uplink)
{
    struct client_node *node;
    TAILQ_FOREACH(node, &uplink->nodes.list, list)
        if (node->due_ms == INT64_MAX)
            node->due_ms = uplink_now_ms(uplink) + rest_ms(uplink, node);
}

/* Takes the connection out of its list. */
static void line_unlist(struct line *line)
{
    if (line->state == LINE_KEPT) {
        TAILQ_REMOVE(&line->uplink->kept, line, list);
    } else {
        TAILQ_REMOVE(&line->uplink->lines, line, list);
        line->node->lines--;
    }
}

void line_drop(struct line *line, int code)
{
    struct uplink *uplink = line->uplink;
    line_unlist(line);
    line->node = NULL;
    if (uplink->chosen == line) {
        uplink->chosen = NULL;
        attempts_resume(uplink);
    }
    dialer_cancel(&line->dialer);
    conn_close(&line->conn, code);
}

void attempt_cancel(struct uplink *uplink, struct client_node *node, int code)
{
    cancel_lookup(node);
    kept_drop(uplink, node);
    for (struct line *line = TAILQ_FIRST(&uplink->lines), *next; line; line = next) {
        next = TAILQ_NEXT(line, list);
        if (line->node == node)
            line_drop(line, code);
    }
}

/* Notes why an attempt fails. Of the addresses of one name those count that have answered. */
static void blame(struct client_node *node, int code, bool refused, const char *why)
{
    bool answered = code != -ECONNREFUSED && code != -ETIMEDOUT;
    if (node->answered && !answered)
        return;
    node->answered = answered;
    node->code = code;
    node->refused = refused;
    snprintf(node->why, sizeof node->why, "%s", why);
}

/* An address of the node has failed. Whatever the reason (no such socket, no permission, no route), the code is
 * -ECONNREFUSED: a caller would take -ENOENT for a missing key. */
static void address_failed(struct uplink *uplink, struct client_node *node, int status, const char *errmsg)
{
    uplink->forbidden = uplink->address.kind == ADDRESS_UNIX && status == -EACCES;
    blame(node, -ECONNREFUSED, false, errmsg ? errmsg : uv_strerror(status));
}

/* One of the node's connections is gone: the attempt fails with the last. */
static void line_ended(const struct uplink *uplink, struct client_node *node)
{
    if (!node->lines)
        node_rest(uplink, node);
}

void attempt_fail(struct line *line, int code, bool refused, const char *why)
{
    struct client_node *node = line->node;
    blame(node, code, refused, why);
    line_drop(line, code);
    line_ended(line->uplink, node);
}

void attempt_refused(struct line *line, const struct welcome *welcome)
{
    struct uplink *uplink = line->uplink;
    if (welcome->error != KV_MOVED || !uplink->address.is_secure || uplink->tunnel || uplink->chosen == line) {
        attempt_fail(line, welcome->error, welcome->refused, welcome->why);
        return;
    }
    blame(line->node, welcome->error, welcome->refused, welcome->why);
    line_unlist(line);
    line->state = LINE_KEPT;
    if (!line->kept_until_ms)
        line->kept_until_ms = uplink_now_ms(uplink) + KEPT_MS;
    TAILQ_INSERT_TAIL(&uplink->kept, line, list);
    line_ended(uplink, line->node);
}

void attempt_renew(struct uplink *uplink, struct client_node *node)
{
    const struct line *line;
    if (!node->trying || uplink_now_ms(uplink) < node->due_ms - CLIENT_CONNECT_MS + STALE_MS)
        return;
    TAILQ_FOREACH(line, &uplink->lines, list)
        if (line->node == node && line->state != LINE_CONNECTING)
            return;
    attempt_cancel(uplink, node, -ECANCELED);
    node->trying = false;
}

static void node_recheck(struct uplink *uplink, struct client_node *node, const struct resolver_result *found);

static bool is_serving(const struct uplink *uplink, const struct client_node *node)
{
    return uplink->up && uplink->up->node == node;
}

void attempt_too_slow(struct uplink *uplink, struct client_node *node)
{
    static const char *const waited_for[] = {"no answer to the connection request",
                                             "connected, but no answer to our hello",
                                             "connected, but no answer in the TLS handshake"};
    const char *what = "no answer from the name service";
    char why[128];
    const struct line *line;
    if (is_serving(uplink, node)) { /* only the lookup has timed out, which is no reason to drop the connection */
        node_recheck(uplink, node, &(struct resolver_result){0});
        return;
    }
    if (node->lines)
        what = waited_for[0];
    TAILQ_FOREACH(line, &uplink->lines, list)
        if (line->node == node && line->state != LINE_CONNECTING)
            what = waited_for[uplink->address.is_secure && !conn_is_secure(&line->conn) ? 2 : 1];
    snprintf(why, sizeof why, "%s within %d s", what, CLIENT_CONNECT_MS / 1000);
    blame(node, -ETIMEDOUT, false, why);
    attempt_cancel(uplink, node, -ETIMEDOUT);
    node_rest(uplink, node);
}

/* --- connect ----------------------------------------------------------------------------------------------- */

int line_greet(struct line *line, bool with_session, bool from_replica)
{
    const struct uplink *uplink = line->uplink;
    bool is_first = line->state == LINE_CONNECTING;
    line->state = uplink->chosen == line ? LINE_CHOSEN : LINE_GREETING;
    line->hello_sent_ms = clock_now_ms();
    line->hello = (struct hello){
        .name = uplink->name,
        .login = &uplink->address.login,
        .from_replica = from_replica,
        .wants_session = with_session,
        .wants_lease = with_session && uplink->wants_lease,
        .session = uplink->session,
        .by_proxy = uplink->tunnel,
        .shard = is_first ? uplink->tunnel : 0,
    };
    if (line->node->is_sentinel)
        line->hello = (struct hello){.name = uplink->name,
                                     .login = &uplink->address.login,
                                     .monitor = uplink->address.monitor,
                                     .from_replica = true};
    int rc = hello_encode(&line->conn.out, &line->hello);
    if (rc == 0)
        conn_flush_soon(&line->conn);
    return rc;
}

/* Is this the only attempt? Then no other connection can lead to the same node. */
static bool is_alone(const struct line *line)
{
    const struct uplink *uplink = line->uplink;
    const struct client_node *node;
    TAILQ_FOREACH(node, &uplink->nodes.list, list)
        if (node != line->node && (node->trying || node->due_ms <= uplink_now_ms(uplink)))
            return false;
    return TAILQ_FIRST(&uplink->lines) == line && !TAILQ_NEXT(line, list);
}

/* A node writes a lasting session to its log. So the first hello asks for one only where the node will not be refused
 * for its answer (identity_check.h): an emptied member with a session in its log could not join its shard again. After
 * a timeout it does not either: a deposed primary holds that reply back, and the client needs its list of members. */
static bool may_begin_session(const struct line *line)
{
    const struct uplink *uplink = line->uplink;
    return is_alone(line) && !uplink->is_choosy && !uplink->served.in_shard && !uplink->served.cluster &&
           !nodes_shard_nearby(&uplink->nodes, line->node) && line->node->code != -ETIMEDOUT;
}

static int line_greet_first(struct line *line)
{
    const struct uplink *uplink = line->uplink;
    return line_greet(line, uplink->wants_session && may_begin_session(line), uplink->serves == UPLINK_READER);
}

static void on_dialed(struct conn *conn, int status, const char *errmsg)
{
    struct line *line = conn->owner;
    struct uplink *uplink = line->uplink;
    struct client_node *node = line->node;
    if (status == 0)
        conn_set_peer_timeout(conn);
    if (status == 0)
        status = line_greet_first(line);
    if (status == 0)
        return;
    address_failed(uplink, node, status, errmsg);
    line_drop(line, -ECONNREFUSED);
    line_ended(uplink, node);
    uplink_settle(uplink);
}

static int line_new(struct uplink *uplink, struct client_node *node, struct line **ret_line)
{
    struct line *line = calloc(1, sizeof *line);
    if (!line)
        return -ENOMEM;
    int rc = conn_init(&line->conn, &uplink->hub, !node->at.host[0], &uplink_line_handler, line);
    if (rc < 0) {
        free(line);
        return rc;
    }
    line->conn.reads_always = true;
    line->uplink = uplink;
    line->node = node;
    node->lines++;
    TAILQ_INSERT_TAIL(&uplink->lines, line, list);
    uplink_opened(uplink);
    *ret_line = line;
    return 0;
}

/* Connects to one address of the node; NULL: to the Unix socket. */
static void line_connect(struct uplink *uplink, struct client_node *node, const union socket_address *address)
{
    const struct dial_target target = {.path = address ? NULL : uplink->address.path,
                                       .host = node->at.host,
                                       .address = address,
                                       .tls = uplink->address.login.tls};
    struct line *line = NULL;
    int rc = line_new(uplink, node, &line);
    if (rc == 0)
        rc = dialer_start(&line->dialer, &line->conn, &target, on_dialed);
    if (rc < 0)
        address_failed(uplink, node, rc, NULL);
    if (rc < 0 && line)
        line_drop(line, -ECONNREFUSED);
}

/* Is the connection's peer at none of these addresses? A failed lookup is no evidence that it has moved. */
static bool has_moved(const struct line *line, const struct resolver_result *found)
{
    union socket_address peer;
    return found->count && socket_address_of_peer(&line->conn.handle, &peer) == 0 &&
           !resolver_result_contains(found, &peer);
}

/* Has the peer's kernel acknowledged nothing for seconds? That of a slow or stopped process does acknowledge. */
static bool is_cut_off(const struct line *line)
{
    uv_os_fd_t fd;
    struct tcp_info info;
    socklen_t bytes = sizeof info;
    return uv_fileno((const uv_handle_t *)&line->conn.tcp, &fd) == 0 &&
           getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &bytes) == 0 && info.tcpi_retransmits >= RETRANSMITS_MAX;
}

/* The node that serves us is silent, and may still be the primary. If it is only slow, a second connection gains
 * nothing. A new one is made if the node has moved, or if the way was cut: TCP would notice too late that it is open
 * again. */
static void node_recheck(struct uplink *uplink, struct client_node *node, const struct resolver_result *found)
{
    node_rest(uplink, node);
    if (has_moved(uplink->up, found))
        uplink_break(uplink, -ETIMEDOUT, "it is silent, and its name has another address now");
    else if (is_cut_off(uplink->up))
        uplink_break(uplink, -ETIMEDOUT, "its machine does not answer");
}

/* Asks on a connection to this address that was kept. False: there is none. */
static bool line_reuse(struct uplink *uplink, struct client_node *node, const union socket_address *address)
{
    const struct resolver_result only = {.count = 1, .addresses = {*address}};
    struct line *line;
    TAILQ_FOREACH(line, &uplink->kept, list)
        if (line->node == node && uplink_now_ms(uplink) < line->kept_until_ms && !line->conn.closing &&
            !has_moved(line, &only))
            break;
    if (!line)
        return false;
    line_unlist(line);
    line->state = LINE_GREETING;
    node->lines++;
    TAILQ_INSERT_TAIL(&uplink->lines, line, list);
    int rc = line_greet_first(line);
    if (rc < 0)
        line_drop(line, rc);
    return rc == 0;
}

/* A name may stand for several nodes, of which only one is the primary. So each address gets a connection. */
static void node_connect(struct uplink *uplink, struct client_node *node, const struct resolver_result *found)
{
    char errmsg[ERROR_TEXT_BYTES];
    if (is_serving(uplink, node)) {
        node_recheck(uplink, node, found);
        return;
    }
    if (found->error) {
        snprintf(errmsg, sizeof errmsg, DIALER_UNRESOLVED_FORMAT, found->error);
        blame(node, -ECONNREFUSED, false, errmsg);
    }
    for (unsigned i = 0; i < found->count; i++)
        if (!line_reuse(uplink, node, &found->addresses[i]))
            line_connect(uplink, node, &found->addresses[i]);
    kept_drop(uplink, node);
    line_ended(uplink, node);
}

static void on_resolved(void *user, const struct resolver_result *found)
{
    struct client_node *node = user;
    struct uplink *uplink = node->uplink;
    node->lookup = NULL;
    node_connect(uplink, node, found);
    uplink_settle(uplink);
}

void attempt_begin(struct uplink *uplink, struct client_node *node)
{
    node->trying = true;
    node->answered = false;
    node->due_ms = uplink_now_ms(uplink) + CLIENT_CONNECT_MS;
    if (!node->at.host[0]) {
        line_connect(uplink, node, NULL);
        line_ended(uplink, node);
        return;
    }
    struct resolver_result numeric;
    if (resolver_parse_numeric(node->at.host, node->at.port, &numeric)) {
        node_connect(uplink, node, &numeric);
        return;
    }
    node->uplink = uplink;
    int rc = resolver_start(uplink->loop, node->at.host, node->at.port, on_resolved, node, &node->lookup);
    if (rc < 0) {
        address_failed(uplink, node, rc, NULL);
        node_rest(uplink, node);
    }
}
