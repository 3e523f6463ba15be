/* Shares the event loop and the memory for unsent replies between all large reads.
 *
 * Time slices limit each connection, but not their sum. Without a common budget, a small request would wait for one
 * read of every host that downloads, and the replies to many slow readers would exceed the limit for unsent output.
 *
 * The size of a reply is known only when its request runs. If the reply is large and the client has no budget, the
 * request yields (time_slice.h), and runs again in its turn. The first run costs little, because it copies no large
 * value. Only scripts and transactions do all their work twice. A request that has changed the store, such as GETDEL,
 * cannot run again. Its reply is sent at once, and counts toward the budget.
 *
 * In each loop iteration, large replies may total ITERATION_BYTES. They also depend on how much of the limit for unsent
 * output is in use:
 *
 *   below 1/4   Every client may read.
 *   below 3/4   A client may read if its socket has taken its earlier replies. Clients that have recently been slow
 *               must wait, so that they do not use up the memory for the others.
 *   below 7/8   Only clients with leases or a resumable session may read. Mounts and proxies are such clients. They
 *               limit their own reads, and a waiting connection is paused for all their programs.
 *
 * A client that has read nothing for STALL_MS is stalled. Its replies no longer make slow clients wait. It is
 * disconnected only if another client cannot read without that memory.
 *
 * Rejected: replying to a mount's pings while its read waits. The mount takes any reply as proof that the earlier ones
 * have arrived (kvcore/client/bulk_flow.h).
 */
#include "kvcore/server/server_internal.h"

#include "kvcore/base/error.h"
#include "kvcore/base/log.h"

enum {
    ITERATION_BYTES = 4 << 20, /* takes about 1 ms, or 5 ms with TLS */
    SLOW_REPLY_MS = 1000,      /* a client is slow if its socket needs longer to take a reply */
    SLOW_CLIENT_MS = 60000,    /* how long it then counts as slow */
    CHECK_MS = 250,            /* the interval of the check for stalled clients while requests wait */
    STALL_MS = 10000,
};

static_assert(MESSAGE_BYTES_MAX <= OUTPUT_TOTAL_BYTES_DEFAULT / 8, "the last reply that is allowed must fit");

static struct client_conn *client_of(const struct time_slice *slice) { return slice->conn->owner; }

static bool has_priority(const struct client_conn *client)
{
    return client->session->resumable || client->session->lease_client.joined;
}

static bool is_slow(const struct client_conn *client)
{
    return uv_now(client->server->loop) < client->reader.slow_until_ms && !has_priority(client);
}

static bool is_stalled(const struct client_conn *client) { return client->reader.stalled_ms >= STALL_MS; }

static bool has_memory(const struct client_conn *client)
{
    const struct conn_group *group = &client->server->group;
    return group->output_bytes < group->output_bytes_max - group->output_bytes_max / (has_priority(client) ? 8 : 4);
}

/* Returns whether the client must leave the remaining memory to faster ones. */
static bool is_throttled(const struct client_conn *client)
{
    const struct server *server = client->server;
    const struct conn_group *group = &server->group;
    return conn_is_congested(&client->conn) ||
           (is_slow(client) && group->output_bytes >= group->output_bytes_max / 4 + server->read_budget.stalled_bytes);
}

static bool may_read(const struct client_conn *client)
{
    const struct server *server = client->server;
    return server->read_budget.bytes < ITERATION_BYTES &&
           (!conn_group_has_much_output(&server->group) || (has_memory(client) && !is_throttled(client)));
}

__attribute__((noinline)) static bool begin_beside_large_reads(struct client_conn *client)
{
    if (client->reader.reply_ms && !conn_has_output(&client->conn))
        client->reader.reply_ms = 0;
    bool would_overtake = !TAILQ_EMPTY(&client->server->slices.large_reads) && !client->slice.list && is_slow(client);
    return may_read(client) && !would_overtake;
}

/* This runs for every request, so the usual case is kept to a few instructions. */
bool read_budget_begin_request(struct client_conn *client)
{
    const struct server *server = client->server;
    bool is_usual = !(client->reader.reply_ms | client->reader.slow_until_ms) &&
                    server->read_budget.bytes < ITERATION_BYTES && !conn_group_has_much_output(&server->group);
    return is_usual || begin_beside_large_reads(client);
}

void read_budget_charge(struct client_conn *client, uint64_t reply_bytes)
{
    struct server *server = client->server;
    client->reader.reply_ms = uv_now(server->loop);
    client->reader.stalled_ms = 0;
    server->read_budget.bytes += reply_bytes;
    if (server->read_budget.bytes >= ITERATION_BYTES)
        server_schedule_late_work(server);
}

struct time_slice *read_budget_next(const struct server *server)
{
    struct time_slice *slice =
        server->read_budget.bytes < ITERATION_BYTES ? TAILQ_FIRST(&server->slices.large_reads) : NULL;
    while (slice && !may_read(client_of(slice)))
        slice = TAILQ_NEXT(slice, link);
    return slice;
}

void read_budget_on_written(struct conn *conn)
{
    struct client_conn *client = conn->owner;
    uint64_t now_ms = uv_now(client->server->loop);
    if (client->reader.reply_ms && now_ms - client->reader.reply_ms > SLOW_REPLY_MS)
        client->reader.slow_until_ms = now_ms + SLOW_CLIENT_MS;
    if (!TAILQ_EMPTY(&client->server->slices.large_reads))
        server_schedule_late_work(client->server);
}

/* --- stalled clients --- */

/* Returns whether a request waits only because there is no memory for its reply. */
static bool lacks_memory(const struct server *server)
{
    const struct time_slice *slice;
    TAILQ_FOREACH(slice, &server->slices.large_reads, link)
        if (!has_memory(client_of(slice)) && !is_throttled(client_of(slice)))
            return true;
    return false;
}

/* Returns the memory of the replies to stalled clients. */
static uint64_t find_stalled(struct server *server)
{
    uint64_t bytes = 0;
    for (struct client_conn *client = LIST_FIRST(&server->clients); client; client = LIST_NEXT(client, list)) {
        struct large_reader *reader = &client->reader;
        const struct conn *conn = &client->conn;
        uint64_t unread = conn_is_congested(conn) && !conn->closing && !conn->internal ? conn_unread_bytes(conn) : 0;
        reader->stalled_ms = unread && unread == reader->unread_bytes ? reader->stalled_ms + CHECK_MS : 0;
        reader->unread_bytes = unread;
        bytes += is_stalled(client) ? conn_output_bytes(conn) : 0;
    }
    return bytes;
}

static void close_stalled(struct server *server)
{
    unsigned count = 0;
    for (struct client_conn *client = LIST_FIRST(&server->clients); client; client = LIST_NEXT(client, list))
        if (is_stalled(client)) {
            conn_close(&client->conn, KV_BUSY);
            count++;
        }
    log_warning("disconnected %u clients that had not read their replies for %d s: other clients need that memory",
                count, STALL_MS / 1000);
    server->read_budget.stalled_bytes = 0;
}

/* The node does not read the pings of a waiting mount. That must not end its session, but its cache lease may end. */
static void extend_waiting_sessions(struct server *server)
{
    const struct time_slice *slice;
    TAILQ_FOREACH(slice, &server->slices.large_reads, link)
        if (!conn_is_congested(slice->conn))
            client_of(slice)->session->lease_client.last_recv_ms = clock_mono_ms(server->store->options.clock);
}

static void on_timer(uv_timer_t *timer)
{
    struct server *server = timer->data;
    if (TAILQ_EMPTY(&server->slices.large_reads)) {
        server->read_budget.stalled_bytes = 0;
        uv_timer_stop(timer);
        return;
    }
    extend_waiting_sessions(server);
    server->read_budget.stalled_bytes = find_stalled(server);
    if (server->read_budget.stalled_bytes && lacks_memory(server))
        close_stalled(server);
    server_schedule_late_work(server); /* memory is also freed without read_budget_on_written */
}

void read_budget_on_wait(struct server *server)
{
    server->read_budget.waits++;
    server_schedule_late_work(server);
    if (!server->closing && !uv_is_active((uv_handle_t *)&server->read_budget.timer))
        uv_timer_start(&server->read_budget.timer, on_timer, CHECK_MS, CHECK_MS);
}
