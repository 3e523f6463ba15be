/* What clients, nodes and other sentinels ask of a sentinel. docs/reference/protocol.md describes each operation. */
#include "kvcore/base/error.h"
#include "kvcore/base/version.h"
#include "kvcore/net/endpoint.h"
#include "kvcore/net/socket_address.h"
#include "kvcore/os/clock.h"
#include "kvcore/topology/member_address.h"
#include "sentinel/sentinel_internal.h"

#include <stdio.h>
#include <stdlib.h>

static const char no_store[] = "this is a sentinel, which has no keys; name the store as kv+sentinel://HOST:PORT/NAME";
static const char no_feed[] = "this is a sentinel; `replica-of` needs the port of a node, 7400 by default";

/* --- answers ------------------------------------------------------------------------------------------------------ */

static void send_reply(struct caller *caller, uint32_t id, const struct kv_reply *reply)
{
    int rc = encode_reply(&caller->conn.out, id, reply);
    if (rc < 0)
        conn_close(&caller->conn, rc);
    else
        conn_flush_soon(&caller->conn);
}

/* `kind`: KV_REPLY_BYTES or KV_REPLY_TEXT. */
static void send_piece(struct caller *caller, uint32_t id, enum kv_reply_kind kind, struct bytes piece)
{
    send_reply(caller, id, &(struct kv_reply){.kind = kind, .pieces = &piece, .count = 1, .bytes = piece.len});
}

static void send_error(struct caller *caller, uint32_t id, int error, const char *text)
{
    struct kv_reply reply = {0};
    kv_reply_fail(&reply, error, "%s", text ? text : error_text(error));
    send_reply(caller, id, &reply);
}

/* Sends what was encoded into `bytes` with the result `rc`, and frees that. */
static void send_bytes(struct caller *caller, uint32_t id, int rc, struct buf *bytes)
{
    if (rc < 0)
        send_error(caller, id, rc, NULL);
    else
        send_piece(caller, id, KV_REPLY_BYTES, buf_bytes(bytes));
    buf_close(bytes);
}

static struct kv_fields begin_fields(struct sentinel *sentinel)
{
    sentinel->rows.len = sentinel->text.len = 0;
    return (struct kv_fields){.rows = &sentinel->rows, .text = &sentinel->text};
}

static void send_fields(struct caller *caller, const struct message *message, struct kv_fields *fields)
{
    struct kv_reply reply = {0};
    bool has_rows = kv_op_info(message->request.op)->reply == KV_REPLY_ROWS;
    int rc = has_rows ? fields_finish_rows(fields, &reply) : fields_finish(fields, &reply);
    if (rc < 0)
        send_error(caller, message->id, rc, NULL);
    else
        send_reply(caller, message->id, &reply);
}

/* NULL: there is no such shard, and the request has its answer. */
static const struct watching *find_or_refuse(struct caller *caller, uint32_t id, struct bytes name)
{
    const struct settings *settings = caller->sentinel->settings;
    const char *cluster = caller->sentinel->charting.map ? CLUSTER_REGISTER " and its shards" : "";
    const struct watching *watching = sentinel_find(caller->sentinel, name);
    char text[ERROR_TEXT_BYTES];
    if (watching)
        return watching;
    size_t len = (size_t)snprintf(text, sizeof text, "this sentinel watches no shard '%.*s'%s%s",
                                  register_name_is_valid(name) ? (int)name.len : 0, name.len ? name.data : "",
                                  settings->monitor_count || cluster[0] ? ", only " : ", and no other", cluster);
    for (unsigned i = 0; i < settings->monitor_count && len < sizeof text; i++)
        len += (size_t)snprintf(text + len, sizeof text - len, "%s%s", i || cluster[0] ? ", " : "",
                                settings->monitors[i].name);
    send_error(caller, id, -ENOENT, text);
    return NULL;
}

/* --- hello -------------------------------------------------------------------------------------------------------- */

/* Redirects a client that has given `replica`, with the ids that it must find at the address; an id may be 0. An error
 * cannot carry them: released clients reject one with further elements. */
static void send_redirect(struct caller *caller, const struct message *message, const char *primary, uint64_t shard,
                          uint64_t cluster)
{
    struct kv_fields fields = begin_fields(caller->sentinel);
    fields_text(&fields, "server", "kvsentinel");
    fields_text(&fields, "primary", "%s", primary);
    if (shard)
        fields_number(&fields, "shard", shard);
    if (cluster)
        fields_number(&fields, "cluster", cluster);
    send_fields(caller, message, &fields);
}

static void name_primary(struct caller *caller, const struct message *message, const struct monitor *monitor)
{
    const struct slot_map *map = caller->sentinel->charting.map;
    const char *primary = monitor_entrance(monitor), *name = monitor->settings->name;
    struct kv_reply reply = {.primary = bytes_of(primary)};
    if (primary[0] && message->request.options & KV_OPT_REPLICA) {
        bool is_single_node = monitor_is_dormant(monitor);
        send_redirect(caller, message, primary, is_single_node ? 0 : monitor->roster.shard,
                      is_single_node && map ? map->cluster : 0);
        return;
    }
    if (primary[0])
        kv_reply_fail(&reply, KV_MOVED, "hello: the primary of %s is %s", name, primary);
    else
        kv_reply_fail(&reply, KV_MOVED, "hello: no primary of %s serves: %s", name,
                      monitor->note[0] ? monitor->note : "the sentinels are looking for one");
    send_reply(caller, message->id, &reply);
}

/* Does the name mean the whole cluster? A sentinel that cannot read the register does not know that there is none. */
static bool names_cluster(struct sentinel *sentinel, struct bytes name)
{
    return bytes_equal(name, bytes_of(CLUSTER_REGISTER)) && !sentinel_find(sentinel, name) &&
           (sentinel->charting.map || !sentinel->charting.has_read);
}

static void name_entrance(struct caller *caller, const struct message *message)
{
    const char *node = caller->sentinel->charting.map ? charting_entrance(caller->sentinel) : "";
    struct kv_reply reply = {.primary = bytes_of(node)};
    if (node[0] && message->request.options & KV_OPT_REPLICA) {
        send_redirect(caller, message, node, 0, caller->sentinel->charting.map->cluster);
        return;
    }
    if (node[0])
        kv_reply_fail(&reply, KV_MOVED, "hello: %s serves the cluster", node);
    else
        kv_reply_fail(&reply, KV_MOVED, "hello: no node of the cluster is known to serve");
    send_reply(caller, message->id, &reply);
}

static void on_hello(struct caller *caller, const struct message *message)
{
    const struct kv_request *request = &message->request;
    const struct watching *watching;
    if (request->options & KV_OPT_MONITOR && names_cluster(caller->sentinel, request->after)) {
        name_entrance(caller, message);
    } else if (request->options & KV_OPT_MONITOR) {
        if ((watching = find_or_refuse(caller, message->id, request->after)))
            name_primary(caller, message, &watching->monitor);
    } else if (request->options & (KV_OPT_LEASE | KV_OPT_SESSION)) {
        send_error(caller, message->id, -ENOTSUP, no_store);
    } else {
        struct kv_fields fields = begin_fields(caller->sentinel);
        fields_text(&fields, "server", "kvsentinel");
        fields_text(&fields, "version", "%s", KVFS_VERSION);
        fields_number(&fields, "protocol", 1);
        fields_number(&fields, "registers", caller->sentinel->registers->id);
        send_fields(caller, message, &fields);
    }
}

/* --- the registers ------------------------------------------------------------------------------------------------ */

static struct pending *pending_new(struct caller *caller, uint32_t id)
{
    struct pending *pending = malloc(sizeof *pending);
    if (!pending) {
        send_error(caller, id, -ENOMEM, NULL);
        return NULL;
    }
    *pending = (struct pending){.caller = caller, .id = id};
    LIST_INSERT_HEAD(&caller->pendings, pending, list);
    return pending;
}

static void pending_free(struct pending *pending)
{
    if (pending->caller)
        LIST_REMOVE(pending, list);
    free(pending);
}

/* KV_BUSY stands for every failure of the registers: their -ETIMEDOUT would look like this sentinel's silence. */
static void on_value(void *user, int rc, const struct register_value *value, const char *why)
{
    struct pending *pending = user;
    struct buf bytes = {0};
    if (pending->caller && rc < 0)
        send_error(pending->caller, pending->id, KV_BUSY, why);
    else if (pending->caller)
        send_bytes(pending->caller, pending->id, register_value_encode(&bytes, value), &bytes);
    pending_free(pending);
}

/* Tells the shard's monitor where the member is that asks. */
static void locate(const struct caller *caller, const struct register_request *request)
{
    struct watching *watching = sentinel_find(caller->sentinel, bytes_of(request->name));
    char address[MEMBER_ADDRESS_BYTES] = "", *port;
    uv_os_fd_t fd;
    if (!watching || !request->node || uv_fileno(&caller->conn.handle, &fd) < 0)
        return;
    if (request->address[0] == ':')
        endpoint_of_peer(fd, address, sizeof address);
    port = strrchr(address, ':') ? strrchr(address, ':') : address;
    snprintf(port, (size_t)(address + sizeof address - port), "%s", request->address);
    monitor_located(&watching->monitor, request->node, address, clock_now_ms());
}

static void on_register(struct caller *caller, const struct message *message)
{
    struct registers *registers = caller->sentinel->registers;
    struct register_request request;
    struct pending *pending;
    if (register_request_decode(message->request.value, &request) < 0) {
        send_error(caller, message->id, -EPROTO, "register: the request is not valid, or of another version of kvfs");
    } else if (request.registers_id && request.registers_id != registers->id) {
        send_error(caller, message->id, KV_BUSY,
                   registers->id ? "these are not the sentinels that have watched the shard; if those are gone for "
                                   "good, `kv sentinel release`, asked of the primary, frees it"
                                 : registers->trouble);
    } else if ((pending = pending_new(caller, message->id))) {
        locate(caller, &request);
        int rc = request.value.version ? registers->ops->swap(registers, request.name, request.expected, &request.value,
                                                              on_value, pending)
                                       : registers->ops->get(registers, request.name, on_value, pending);
        if (rc < 0)
            on_value(pending, rc, NULL, error_text(rc));
    }
}

static void on_changed(void *user, int rc, const char *text)
{
    struct pending *pending = user;
    if (pending->caller && rc == 0)
        fellows_follow_list(pending->caller->sentinel);
    if (pending->caller && rc < 0)
        send_error(pending->caller, pending->id, rc == -EINVAL || rc == -ENOENT ? rc : -EBUSY, text);
    else if (pending->caller)
        send_piece(pending->caller, pending->id, KV_REPLY_TEXT, bytes_of(text));
    pending_free(pending);
}

static void on_change_members(struct caller *caller, const struct message *message)
{
    struct registers *registers = caller->sentinel->registers;
    struct bytes name = message->request.name;
    char given[MEMBER_ADDRESS_BYTES + 1], address[MEMBER_ADDRESS_BYTES];
    struct errmsg errmsg;
    struct pending *pending = pending_new(caller, message->id);
    if (!pending)
        return;
    snprintf(given, sizeof given, "%.*s", (int)name.len, name.len ? name.data : "");
    if (member_address_parse(given, address, &errmsg) < 0) {
        on_changed(pending, -EINVAL, errmsg.text);
        return;
    }
    int rc = message->request.op == KV_OP_ENROLL ? registers->ops->add(registers, address, on_changed, pending)
                                                 : registers->ops->remove(registers, address, on_changed, pending);
    if (rc < 0)
        on_changed(pending, rc, rc == KV_BUSY ? "another change of the sentinels is under way; try again" : NULL);
}

static void try_peer_host(const struct caller *caller)
{
    struct registers *registers = caller->sentinel->registers;
    union socket_address peer;
    char host[INET6_ADDRSTRLEN], address[MEMBER_ADDRESS_BYTES];
    if (!registers->seeks_members || socket_address_of_peer(&caller->conn.handle, &peer) < 0)
        return;
    socket_address_host(&peer, host);
    member_address_format(host, 0, address);
    registers->ops->try_host(registers, bytes_make(address, (size_t)(strrchr(address, ':') - address)));
}

static void on_acceptor(struct caller *caller, const struct message *message)
{
    struct registers *registers = caller->sentinel->registers;
    struct buf bytes = {0};
    try_peer_host(caller);
    if (registers->ops->serve)
        send_bytes(caller, message->id, registers->ops->serve(registers, message->request.value, &bytes), &bytes);
    else
        send_error(caller, message->id, -ENOTSUP, "this sentinel keeps its registers in etcd");
    fellows_follow_list(caller->sentinel);
}

/* --- what it knows ------------------------------------------------------------------------------------------------ */

static void on_opinion(struct caller *caller, const struct message *message)
{
    struct inquiry inquiry;
    struct opinion opinion;
    struct buf bytes = {0};
    int rc = inquiry_decode(message->request.value, &inquiry);
    if (rc == 0) {
        fellows_answer(caller->sentinel, &inquiry, &opinion);
        rc = opinion_encode(&bytes, &opinion);
    }
    send_bytes(caller, message->id, rc, &bytes);
}

static void on_sight(struct caller *caller, const struct message *message)
{
    struct bytes name = names_cluster(caller->sentinel, message->request.name) ? bytes_of("") : message->request.name;
    const struct watching *only = name.len ? find_or_refuse(caller, message->id, name) : NULL;
    struct kv_fields fields = begin_fields(caller->sentinel);
    if (name.len && !only)
        return;
    fellows_follow_list(caller->sentinel);
    sight_add_rows(caller->sentinel, &message->request, only, &fields);
    send_fields(caller, message, &fields);
}

static void dispatch(struct caller *caller, const struct message *message)
{
    switch (message->request.op) {
    case KV_OP_HELLO:
        on_hello(caller, message);
        break;
    case KV_OP_PING:
        send_piece(caller, message->id, KV_REPLY_TEXT, bytes_of("pong"));
        break;
    case KV_OP_REGISTER:
        on_register(caller, message);
        break;
    case KV_OP_ACCEPTOR:
        on_acceptor(caller, message);
        break;
    case KV_OP_OPINION:
        on_opinion(caller, message);
        break;
    case KV_OP_ENROLL:
    case KV_OP_DISMISS:
        on_change_members(caller, message);
        break;
    default:
        if (kv_op_info(message->request.op)->flags & KV_OP_S)
            on_sight(caller, message);
        else
            send_error(caller, message->id, -ENOTSUP, message->request.op == KV_OP_FOLLOW ? no_feed : no_store);
    }
}

void requests_on_message(struct conn *conn, const struct message *message)
{
    struct caller *caller = conn->owner;
    if (!message_has_request(message))
        conn_close(conn, -EPROTO);
    else if (!door_passes(&caller->visitor, message) || message->type == MESSAGE_NOTIFICATION)
        return;
    else if (message->error)
        send_error(caller, message->id, message->error, message->text);
    else if (kv_op_info(message->request.op)->flags & KV_OP_S && !door_trusts(&caller->visitor))
        send_error(caller, message->id, -EACCES, "a sentinel tells users where the primary is; all else needs admin=/");
    else
        dispatch(caller, message);
}
