/* What the proxy answers by itself. */
#include "kvcore/proxy/downstream.h"

#include "kvcore/base/error.h"
#include "kvcore/base/version.h"
#include "kvcore/rpc/fields.h"

#include <unistd.h>

bool answers_admit(struct asker asker, const struct kv_request *hello)
{
    if (asker.guest->proxy->settings->ejects && hello->options & (KV_OPT_SHARD | KV_OPT_LEASE | KV_OPT_SESSION)) {
        guest_refuse(asker, -ENOTSUP,
                     "hello: this proxy leaves out nodes that are down (--eject), and they come back with old values; "
                     "so it serves no mounts and no lasting sessions. Use a proxy without --eject");
        return false;
    }
    return true;
}

static void add_welcome(const struct guest *guest, const struct kv_request *hello, struct kv_fields *fields)
{
    fields_text(fields, "server", "kvproxy");
    fields_text(fields, "version", KVFS_VERSION);
    fields_number(fields, "protocol", 1);
    if (!(hello->options & KV_OPT_SESSION)) /* the number would be taken for the key of a session that lasts */
        fields_number(fields, "session", guest->number);
}

static void add_info(const struct proxy *proxy, struct kv_fields *fields)
{
    fields_text(fields, "server.version", KVFS_VERSION);
    fields_text(fields, "server.mode", "proxy");
    fields_number(fields, "server.pid", (uint64_t)getpid());
    fields_number(fields, "server.uptime_s", (uv_now(proxy->loop) - proxy->started_ms) / 1000);
    fields_text(fields, "proxy.store", "%s", proxy->settings->store.text);
    fields_number(fields, "proxy.connected", backend_connected(client_backend(proxy->pool)));
    fields_number(fields, "proxy.shards", proxy->scouts.map ? proxy->scouts.map->shard_count : 0);
    if (proxy->settings->ejects)
        fields_number(fields, "proxy.ejected", probes_down_count(&proxy->probes));
    fields_number(fields, "proxy.passed", proxy->passed);
    fields_number(fields, "proxy.unanswered", proxy->unanswered);
    fields_number(fields, "proxy.under_way", proxy->passing);
    fields_number(fields, "proxy.waiting", proxy->waiting);
    fields_number(fields, "proxy.own_sessions", proxy->own_clients);
    fields_number(fields, "proxy.tunnels", proxy->tunnels.count);
    fields_number(fields, "proxy.tunnels_opened", proxy->tunnels.opened);
    fields_number(fields, "proxy.tunnel_bytes", proxy->tunnels.bytes);
    fields_number(fields, "stats.requests", proxy->requests);
    fields_number(fields, "clients.connections", proxy->connections + proxy->tunnels.count);
    fields_number(fields, "clients.connections_max", proxy->settings->connections_max);
    fields_number(fields, "clients.accepted", proxy->accepted);
    fields_number(fields, "clients.refused", door_rejected(proxy->door));
    door_add_info(proxy->door, fields);
    conn_hub_add_info(&proxy->hub, fields);
}

/* Answers hello or info. */
static void give_fields(struct asker asker, const struct kv_request *request)
{
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct kv_reply reply = {0};
    if (request->op == KV_OP_HELLO) {
        add_welcome(asker.guest, request, &fields);
    } else {
        fields.section = request->name;
        add_info(asker.guest->proxy, &fields);
    }
    reply.error = fields_finish(&fields, &reply);
    if (reply.error || reply.count)
        guest_answer(asker, &reply);
    else
        forward_begin(asker, request); /* a section that only the store has */
    buf_close(&rows);
    buf_close(&text);
}

void answers_pong(struct asker asker)
{
    const struct bytes pong = bytes_of("pong");
    guest_answer(asker, &(struct kv_reply){.kind = KV_REPLY_TEXT, .pieces = &pong, .count = 1, .bytes = pong.len});
}

void answers_give(struct asker asker, const struct kv_request *request)
{
    const struct kv_reply nothing = {.kind = kv_op_info(request->op)->reply}; /* nil, or no rows */
    if (request->op == KV_OP_CANCEL)
        forward_withdraw(asker.guest, request->ticket);
    if (request->op == KV_OP_INFO && !door_trusts(&asker.guest->visitor))
        forward_begin(asker, request); /* the store says what a user may know */
    else if (request->op == KV_OP_HELLO || request->op == KV_OP_INFO)
        give_fields(asker, request);
    else if (request->op == KV_OP_KEEP) /* a router would take the ids for held, and remember them for good */
        guest_refuse(asker, -EINVAL, "keep: only a lasting session with leases is asked, and that needs a tunnel");
    else
        guest_answer(asker, &nothing);
}
