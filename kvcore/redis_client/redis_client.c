/* The life of a request:
 *
 *   submit ──> waiting ──> sent ──> callback
 *                ^  │        │
 *                │  └────────┼────> failed ──> callback: timeout, permanent error, or the client is freed
 *                └───────────┘
 *      redirect, temporary error, or a broken connection if it is idempotent
 *
 * A request that is cancelled or times out after it was sent stays in `sent` without a callback, because its link still
 * expects the replies. One timer does all the work that no reply triggers.
 */
#include "kvcore/redis_client/redis_client_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/base/log.h"
#include "kvcore/base/slot.h"
#include "kvcore/resp/writer.h"

#include <stdlib.h>

enum {
    TICK_MS = 50,         /* the timer's interval while requests are pending or a primary is missing */
    PROMPT_REDIRECTS = 4, /* further redirects are delayed, because the nodes disagree */
};

struct redis_pending {
    TAILQ_ENTRY(redis_pending) entry;
    struct redis_pending_list *list;
    struct redis_client *client;
    redis_on_reply *on_reply; /* NULL once it is cancelled or has timed out */
    void *user;
    struct redis_framing framing;
    unsigned slot;
    uint64_t primary;        /* the id that the caller has named, or 0 */
    uint64_t redirect;       /* the id of the node that the next attempt goes to, or 0 */
    struct redis_node *node; /* while it is sent */
    uint64_t deadline_ms;    /* 0 for none */
    uint64_t retry_ms;       /* the earliest time of the next attempt */
    unsigned rejections, resends;
    char *rejection; /* the message of the last temporary error, or NULL */
    struct buf encoded;
    size_t ends[REDIS_COMMANDS_MAX]; /* of each command in `encoded` */
};

static void on_timer(uv_timer_t *timer);

static void arm_timer(struct redis_client *client, uint64_t delay_ms)
{
    bool is_armed = uv_is_active((uv_handle_t *)&client->timer);
    if (!client->is_freed && (!is_armed || uv_timer_get_due_in(&client->timer) > delay_ms))
        uv_timer_start(&client->timer, on_timer, delay_ms, 0);
}

/* With a delay of 0, libuv would run the timer again without polling for I/O. */
void redis_client_wake(struct redis_client *client) { arm_timer(client, 1); }

/* --- completion --- */

static void move_to(struct redis_pending *pending, struct redis_pending_list *list)
{
    if (pending->list)
        TAILQ_REMOVE(pending->list, pending, entry);
    pending->list = list;
    if (list)
        TAILQ_INSERT_TAIL(list, pending, entry);
}

static void release_commands(struct redis_pending *pending)
{
    pending->client->held_bytes -= pending->encoded.len;
    buf_close(&pending->encoded);
}

static void free_pending(struct redis_pending *pending)
{
    move_to(pending, NULL);
    release_commands(pending);
    pending->client->pending_count--;
    free(pending->rejection);
    free(pending);
}

bool redis_client_cancel(struct redis_pending *pending)
{
    bool was_sent = pending->node || pending->resends;
    pending->on_reply = NULL;
    if (pending->node) {
        move_to(pending, &pending->client->sent);
        release_commands(pending);
    } else {
        free_pending(pending);
    }
    return was_sent;
}

static void finish(struct redis_pending *pending, const struct redis_reply *results)
{
    redis_on_reply *on_reply = pending->on_reply;
    void *user = pending->user;
    redis_client_cancel(pending);
    if (on_reply)
        on_reply(user, results);
}

static void fail(struct redis_pending *pending, const struct redis_reply *failure)
{
    struct redis_reply results[REDIS_COMMANDS_MAX];
    for (size_t i = 0; i < pending->framing.count; i++)
        results[i] = *failure;
    finish(pending, results);
}

/* --- sending --- */

/* Returns the node for the next attempt, or NULL if none is known. */
static struct redis_node *node_of(struct redis_pending *pending)
{
    struct redis_client *client = pending->client;
    if (pending->primary)
        return redis_nodes_find(client, pending->primary);
    struct redis_node *target = pending->redirect ? redis_nodes_find(client, pending->redirect) : NULL;
    if (target && (target->link || (!target->error && target->wanted_ms > uv_now(client->loop))))
        return target;
    pending->redirect = 0;
    pending->framing.is_asking = false;
    return client->owners[pending->slot];
}

static void on_replies(void *user, const struct redis_reply *replies);

/* Sends a waiting request if its node can take it. */
static void try_send(struct redis_pending *pending)
{
    struct redis_client *client = pending->client;
    struct redis_node *node = node_of(pending);
    if (!node || !redis_node_is_ready(node) || redis_link_is_full(node->link) ||
        pending->retry_ms > uv_now(client->loop))
        return;
    struct bytes commands[REDIS_COMMANDS_MAX], pieces[REDIS_LINK_REPLIES_MAX];
    for (size_t i = 0, start = 0; i < pending->framing.count; start = pending->ends[i++])
        commands[i] = bytes_make(pending->encoded.data + start, pending->ends[i] - start);
    pending->framing.follows_redirects = client->deployment == REDIS_CLUSTER && !pending->primary;
    pending->framing.follows_failover = client->deployment != REDIS_SINGLE;
    size_t count = redis_routing_frame(&pending->framing, commands, pieces);
    if (redis_link_send_encoded(node->link, pieces, count, count, on_replies, pending) < 0)
        return;
    pending->node = node;
    move_to(pending, &client->sent);
}

static void retry(struct redis_pending *pending, uint64_t delay_ms)
{
    pending->retry_ms = uv_now(pending->client->loop) + delay_ms;
    move_to(pending, &pending->client->waiting);
    try_send(pending);
    if (!pending->node)
        arm_timer(pending->client, delay_ms ? delay_ms : 1);
}

static void handle_broken_link(struct redis_pending *pending, struct redis_reply failure)
{
    if (failure.error == KV_UNCERTAIN && !pending->framing.is_idempotent) {
        redis_reply_fail(&failure, KV_UNCERTAIN, "the write may or may not have happened: %s", failure.message);
    } else if (failure.error == KV_UNCERTAIN) {
        if (++pending->resends <= REDIS_RESENDS_MAX) {
            retry(pending, 0);
            return;
        }
        redis_reply_fail(&failure, -ECONNRESET, "the request failed %d times: %s", REDIS_RESENDS_MAX + 1,
                         failure.message);
    }
    fail(pending, &failure);
}

static void check_multi(const struct redis_node *node, const struct redis_reply *reply)
{
    if (!reply->error || node->client->has_logged_multi)
        return;
    node->client->has_logged_multi = true;
    log_warning("%s does not allow MULTI, so a key that changes meanwhile can get the wrong time to live: %s. "
                "Transactions need the ACL rules +multi +exec",
                node->name, reply->message);
}

/* A full server rejects every command in a transaction, even a read, because queuing it takes memory. */
static void retry_without_multi(struct redis_pending *pending, const struct redis_node *node)
{
    if (!node->client->has_logged_full)
        log_warning("%s is full and rejects transactions, so a key that changes meanwhile can get the wrong time to "
                    "live",
                    node->name);
    node->client->has_logged_full = true;
    pending->framing.is_atomic = false;
    retry(pending, 0);
}

static void on_replies(void *user, const struct redis_reply *replies)
{
    struct redis_pending *pending = user;
    struct redis_node *node = pending->node;
    struct redis_framing framing = pending->framing;
    struct redis_outcome outcome;
    pending->node = NULL;
    pending->redirect = 0;
    if (!pending->on_reply) {
        free_pending(pending);
        return;
    }
    if (replies[0].error && replies[0].item.type != RESP_TYPE_ERROR) {
        handle_broken_link(pending, replies[0]);
        return;
    }
    redis_routing_decide(&framing, replies, &outcome);
    if (framing.is_atomic && framing.is_idempotent && outcome.results[0].error == -ENOSPC) {
        retry_without_multi(pending, node);
        return;
    }
    if (outcome.step == REDIS_STEP_FINISH) {
        if (framing.is_atomic)
            check_multi(node, &replies[framing.is_asking]);
        for (size_t i = 0; i < framing.count; i++)
            outcome.results[i].connection = node->connection;
        finish(pending, outcome.results);
        return;
    }
    free(pending->rejection);
    pending->rejection = strdup(outcome.reason);
    if (outcome.step != REDIS_STEP_RETRY) {
        if (!outcome.target.host[0])
            strcpy(outcome.target.host, node->address.host);
        struct redis_node *target = redis_nodes_follow(node->client, &outcome.target, outcome.step == REDIS_STEP_MOVED);
        pending->redirect = target ? target->id : 0;
        pending->framing.is_asking = outcome.step == REDIS_STEP_ASK;
    }
    /* Each round of a retried request may begin with a redirect, so only every second step is delayed. */
    bool is_prompt = pending->redirect && (pending->rejections < PROMPT_REDIRECTS || pending->rejections % 2);
    pending->rejections++;
    retry(pending, is_prompt ? 0 : redis_routing_backoff_ms(pending->rejections));
}

static int encode_commands(struct redis_pending *pending, const struct redis_request *request)
{
    enum { HEADER_BYTES_MAX = 32 };
    size_t bytes = 0;
    for (const struct redis_args *command = request->commands; command < request->commands + request->count;
         command++) {
        bytes += HEADER_BYTES_MAX;
        for (size_t i = 0; i < command->count; i++) {
            bytes += command->args[i].len + HEADER_BYTES_MAX;
            if (command->args[i].len > REDIS_ARGUMENT_BYTES_MAX || bytes > REDIS_REQUEST_BYTES_MAX)
                return -EFBIG;
        }
    }
    if (pending->client->held_bytes + bytes > REDIS_HELD_BYTES_MAX)
        return KV_BUSY;
    struct resp_writer writer = {.out = &pending->encoded};
    for (size_t i = 0; i < request->count; i++) {
        resp_write_command(&writer, request->commands[i].args, request->commands[i].count);
        pending->ends[i] = pending->encoded.len;
    }
    pending->client->held_bytes += pending->encoded.len;
    return writer.failed ? -ENOMEM : 0;
}

int redis_client_submit(struct redis_client *client, const struct redis_request *request, redis_on_reply *on_reply,
                        void *user, struct redis_pending **ret_pending)
{
    CHECK(request->count > 0 && request->count <= REDIS_COMMANDS_MAX && on_reply);
    if (client->is_freed)
        return -ECANCELED;
    if (client->pending_count == CLIENT_REQUESTS_MAX)
        return KV_BUSY;
    struct redis_pending *pending = malloc(sizeof *pending);
    if (!pending)
        return -ENOMEM;
    *pending = (struct redis_pending){
        .client = client,
        .on_reply = on_reply,
        .user = user,
        .framing = {.count = request->count, .is_atomic = request->is_atomic, .is_idempotent = request->is_idempotent},
        .slot = request->key.len ? redis_key_slot(request->key) : 0,
        .primary = request->primary,
        .deadline_ms = request->timeout_ms ? uv_now(client->loop) + request->timeout_ms : 0,
    };
    client->pending_count++;
    int rc = encode_commands(pending, request);
    if (rc < 0) {
        free_pending(pending);
        return rc;
    }
    move_to(pending, &client->waiting);
    try_send(pending);
    if (!pending->node || pending->deadline_ms)
        arm_timer(client, TICK_MS);
    if (ret_pending)
        *ret_pending = pending;
    return 0;
}

/* --- the timer --- */

/* Returns the node whose last error keeps a waiting request from being sent, or NULL. */
static const struct redis_node *blocking_node(struct redis_pending *pending)
{
    const struct redis_node *node = node_of(pending);
    if (!node)
        return pending->client->primary_count ? NULL : redis_nodes_failed_seed(pending->client);
    return node->error && !redis_node_is_ready(node) ? node : NULL;
}

static bool is_overdue(const struct redis_pending *pending)
{
    return pending->on_reply && pending->deadline_ms && pending->deadline_ms <= uv_now(pending->client->loop);
}

static bool has_lost_its_primary(const struct redis_pending *pending)
{
    const struct redis_node *node = pending->primary ? redis_nodes_find(pending->client, pending->primary) : NULL;
    return pending->primary && !(node && node->is_primary);
}

static void explain_failure(struct redis_pending *pending, struct redis_reply *ret_failure)
{
    const struct redis_node *node = pending->node ? NULL : blocking_node(pending);
    if (pending->client->is_freed)
        redis_reply_fail(ret_failure, -ECANCELED, "the client is shutting down");
    else if (pending->node && pending->framing.is_idempotent)
        redis_reply_fail(ret_failure, -ETIMEDOUT, "timed out: %s",
                         pending->rejection ? pending->rejection : "the server has not replied");
    else if (pending->node)
        redis_reply_fail(ret_failure, KV_UNCERTAIN,
                         "the write may or may not have happened: %s has not replied in time", pending->node->name);
    else if (has_lost_its_primary(pending))
        redis_reply_fail(ret_failure, KV_FENCED, "the server is no longer a primary");
    else if (node && redis_error_is_permanent(node->error))
        redis_reply_fail(ret_failure, node->error, "%s", node->message);
    else
        redis_reply_fail(ret_failure, -ETIMEDOUT, "timed out: %s",
                         node                 ? node->message
                         : pending->rejection ? pending->rejection
                                              : "no primary has been reached");
}

/* A callback may cancel any other request, so each is taken from the front of the list. */
static void report_failures(struct redis_client *client)
{
    struct redis_reply failure;
    for (struct redis_pending *pending; (pending = TAILQ_FIRST(&client->failed));) {
        explain_failure(pending, &failure);
        fail(pending, &failure);
    }
}

static void check_requests(struct redis_client *client)
{
    struct redis_pending *pending, *next;
    for (pending = TAILQ_FIRST(&client->sent); pending; pending = next) {
        next = TAILQ_NEXT(pending, entry);
        if (is_overdue(pending))
            move_to(pending, &client->failed);
    }
    for (pending = TAILQ_FIRST(&client->waiting); pending; pending = next) {
        next = TAILQ_NEXT(pending, entry);
        const struct redis_node *node = blocking_node(pending);
        if (is_overdue(pending) || has_lost_its_primary(pending) || (node && redis_error_is_permanent(node->error)))
            move_to(pending, &client->failed);
        else
            try_send(pending);
    }
}

static void on_timer(uv_timer_t *timer)
{
    struct redis_client *client = timer->data;
    bool lacks_primary = redis_nodes_tick(client);
    redis_nodes_notify(client);
    check_requests(client);
    report_failures(client);
    uint64_t now_ms = uv_now(client->loop), poll_ms = client->last_poll_ms + REDIS_POLL_MS;
    arm_timer(client, lacks_primary || client->pending_count || poll_ms <= now_ms ? TICK_MS : poll_ms - now_ms);
}

/* --- the client --- */

static void on_timer_closed(uv_handle_t *timer)
{
    struct redis_client *client = timer->data;
    while (!TAILQ_EMPTY(&client->sent))
        free_pending(TAILQ_FIRST(&client->sent));
    redis_nodes_close(client);
    explicit_bzero(&client->url, sizeof client->url);
    free(client);
}

int redis_client_new(uv_loop_t *loop, const struct redis_client_options *options, struct redis_client **ret_client)
{
    CHECK(options->tls || !options->url->is_secure);
    struct redis_client *client = calloc(1, sizeof *client);
    if (!client)
        return -ENOMEM;
    uv_update_time(loop);
    client->loop = loop;
    client->url = *options->url;
    client->tls = options->url->is_secure ? options->tls : NULL;
    client->on_start = options->on_start;
    client->start_user = options->user;
    TAILQ_INIT(&client->waiting);
    TAILQ_INIT(&client->sent);
    TAILQ_INIT(&client->failed);
    int rc = redis_nodes_init(client);
    if (rc == 0)
        rc = redis_link_group_new(loop, options->name ? options->name : "kvfs", &client->links);
    if (rc < 0) {
        redis_nodes_close(client);
        free(client);
        return rc;
    }
    uv_timer_init(loop, &client->timer);
    client->timer.data = client;
    redis_client_wake(client);
    *ret_client = client;
    return 0;
}

void redis_client_free(struct redis_client *client)
{
    if (!client || client->is_freed)
        return;
    client->is_freed = true;
    redis_link_group_free(client->links);
    while (!TAILQ_EMPTY(&client->sent))
        move_to(TAILQ_FIRST(&client->sent), &client->failed);
    while (!TAILQ_EMPTY(&client->waiting))
        move_to(TAILQ_FIRST(&client->waiting), &client->failed);
    report_failures(client);
    uv_close((uv_handle_t *)&client->timer, on_timer_closed);
}
