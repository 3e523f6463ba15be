#include "tests/sim/mount/mount_network.h"

#include "kvcore/rpc/message.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/sim/mount/mount_text.h"

#include <sys/param.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

enum { RELAYS_MAX = 64, READ_BYTES = 1 << 16, LATENCY_US = 10 };

struct relay_end {
    struct host *host; /* NULL for a client that has died */
    int fd;            /* -1 while disconnected */
    struct buf sent;   /* by the host, and not yet delivered */
    uint64_t paused_until_us, delay_us;
    struct relay_end *peer;
};

struct relay {
    struct relay_end client, server;
    int listener;
    struct sockaddr_un server_address;
};

static struct {
    struct relay relays[RELAYS_MAX];
    unsigned count;
    uint64_t requests;
    uint64_t paused_us; /* when the last pause started */
    bool is_down;
} network;

/* Returns the length of the first message, or 0 if there is no complete one. */
static size_t measure_message(const struct buf *sent)
{
    struct frame_scan scan = {0};
    return sent->len && frame_scan(&scan, sent->data, sent->len) == 1 ? scan.at : 0;
}

static void deliver(struct relay_end *from, struct decoder *decoder)
{
    struct message message;
    size_t len = measure_message(&from->sent);
    if (!len)
        return;
    CHECK(message_decode(decoder, bytes_make(from->sent.data, len), &message) == 0);
    TRACE("    %s", text_of_message(&message));
    network.requests +=
        message.type == MESSAGE_REQUEST && message.request.op != KV_OP_PING && message.request.op != KV_OP_HELLO;
    CHECK(!from->peer->host || send(from->peer->fd, from->sent.data, len, MSG_NOSIGNAL) == (ssize_t)len ||
          errno == EPIPE);
    buf_consume(&from->sent, len);
    if (from->peer->host)
        host_wake(from->peer->host);
}

static void disconnect(struct relay_end *end)
{
    if (end->fd < 0)
        return;
    close(end->fd);
    end->fd = -1;
    end->sent.len = 0;
    if (end->host)
        host_wake(end->host);
    disconnect(end->peer);
}

static void run_direction(void *user)
{
    struct relay_end *from = user;
    struct decoder *decoder = decoder_new();
    for (;;) {
        if (measure_message(&from->sent)) {
            fiber_yield("the next message");
        } else {
            fiber_wait(from, "a message", FIBER_FOREVER);
            fiber_sleep(LATENCY_US);
        }
        if (fiber_now_us() < from->paused_until_us)
            fiber_sleep(MIN(from->paused_until_us - fiber_now_us(), from->delay_us));
        deliver(from, decoder);
        if (!from->host && !measure_message(&from->sent))
            disconnect(from);
    }
}

const char *network_connect(struct host *client, struct host *server, const char *path)
{
    CHECK(network.count < RELAYS_MAX);
    struct relay *relay = &network.relays[network.count++];
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    *relay = (struct relay){.client = {client, -1, .delay_us = FIBER_FOREVER, .peer = &relay->server},
                            .server = {server, -1, .peer = &relay->client},
                            .listener = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0),
                            .server_address = address};
    snprintf(relay->server_address.sun_path, sizeof address.sun_path, "%s", path);
    snprintf(address.sun_path, sizeof address.sun_path, "%s/%c", mount_run.dir, client->name);
    unlink(address.sun_path);
    CHECK(bind(relay->listener, (struct sockaddr *)&address, sizeof address) == 0 && listen(relay->listener, 4) == 0);
    fiber_start(NULL, run_format("%c>%c", client->name, server->name), run_direction, &relay->client);
    fiber_start(NULL, run_format("%c>%c", server->name, client->name), run_direction, &relay->server);
    return run_format("kv+unix://%s", address.sun_path);
}

static void accept_client(struct relay *relay)
{
    relay->client.fd = accept4(relay->listener, NULL, NULL, SOCK_NONBLOCK);
    if (relay->client.fd < 0)
        return;
    relay->server.fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0);
    CHECK(connect(relay->server.fd, (struct sockaddr *)&relay->server_address, sizeof relay->server_address) == 0);
    host_wake(relay->server.host);
}

static void receive(struct relay_end *end)
{
    static char data[READ_BYTES];
    for (ssize_t len = READ_BYTES; end->fd >= 0 && len == READ_BYTES;) {
        len = recv(end->fd, data, READ_BYTES, 0);
        if (len > 0) {
            CHECK(buf_append(&end->sent, data, (size_t)len) == 0);
            fiber_wake(end);
        } else if (len == 0 || errno != EAGAIN) {
            disconnect(end);
        }
    }
}

void network_collect(const struct host *host)
{
    for (struct relay *relay = network.relays; relay < network.relays + network.count; relay++) {
        if (relay->server.host == host)
            receive(&relay->server);
        if (relay->client.host != host)
            continue;
        receive(&relay->client);
        if (relay->client.fd < 0 && !network.is_down) {
            accept_client(relay);
            receive(&relay->client);
        }
    }
}

void network_cut(const struct host *client)
{
    TRACE("breaks the connection");
    for (struct relay *relay = network.relays; relay < network.relays + network.count; relay++)
        if (relay->client.host == client)
            disconnect(&relay->client);
}

void network_orphan(const struct host *client, uint64_t delay_us)
{
    for (struct relay *relay = network.relays; relay < network.relays + network.count; relay++) {
        if (relay->client.host != client)
            continue;
        receive(&relay->client);
        close(relay->listener);
        relay->client.host = NULL;
        relay->client.paused_until_us = fiber_now_us() + delay_us;
        fiber_wake(&relay->client);
    }
}

void network_pause(const struct host *client, uint64_t until_us)
{
    TRACE("pauses the messages of %c", client->name);
    network.paused_us = fiber_now_us();
    for (struct relay *relay = network.relays; relay < network.relays + network.count; relay++)
        if (relay->client.host == client)
            relay->client.paused_until_us = until_us;
}

void network_delay_replies(const struct host *client, uint64_t delay_us, uint64_t until_us)
{
    for (struct relay *relay = network.relays; relay < network.relays + network.count; relay++) {
        if (relay->client.host != client)
            continue;
        relay->server.delay_us = delay_us;
        relay->server.paused_until_us = until_us;
    }
}

bool network_is_paused(uint64_t min_us)
{
    for (struct relay *relay = network.relays; relay < network.relays + network.count; relay++)
        if (relay->client.host && fiber_now_us() < relay->client.paused_until_us &&
            fiber_now_us() - network.paused_us >= min_us)
            return true;
    return false;
}

void network_set_down(bool is_down)
{
    network.is_down = is_down;
    for (struct relay *relay = network.relays; relay < network.relays + network.count; relay++) {
        disconnect(&relay->client);
        if (relay->client.host)
            host_wake(relay->client.host);
    }
}

uint64_t network_requests(void) { return network.requests; }
