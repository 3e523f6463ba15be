/* Executes the Redis commands that cover all keys on every shard, and merges the replies.
 *
 * Each subrequest carries the version of the slot map, and a shard whose slots have changed since then redirects it.
 * The command then starts over, so a migrating key is seen on exactly one shard.
 *
 * SCAN: a cursor is an inode id, and inodes keep their ids when they migrate, so one cursor serves all shards and stays
 * valid under any map. Every shard scans from it, and the reply has the keys below the smallest next cursor.
 *
 * KEYS, DBSIZE, FLUSHDB and FLUSHALL: a shard replies in pages, which are requested one at a time, shard after shard.
 * The timeout applies to each page.
 */
#include "kvcore/client/route/resp_split.h"
#include "kvcore/client/route/route_kinds.h"
#include "kvcore/resp/reply.h"

#include <endian.h>

struct keyspace_command {
    enum resp_id id;
    uint64_t total;  /* the sum of the pages' integers or array lengths */
    struct buf keys; /* the encoded keys of the pages so far; its capacity counts toward the router's limit on memory */
};

static struct keyspace_command *command_of(const struct route *route) { return route->kind_state; }

static bool add_subrequest(struct route *route, struct router_shard *shard, struct bytes cursor)
{
    struct kv_request request = route->request;
    request.options |= KV_OPT_MAP | (command_of(route)->id == RESP_CMD_RANDOMKEY ? 0 : KV_OPT_CURSOR);
    request.map_version = route->router->map->version;
    request.after = cursor;
    return route_add_subrequest(route, &request, shard);
}

/* Returns the first shard with slots whose number is above `number`, or NULL. */
static struct router_shard *shard_after(const struct router *router, uint32_t number)
{
    struct router_shard *shard;
    while (++number < router->number_count)
        if ((shard = router_shard(router, number)) && shard->slots)
            return shard;
    return NULL;
}

/* Returns false after retrying the route, or finishing it with the subrequest's error. */
static bool has_succeeded(struct route *route, struct route *sub)
{
    const struct kv_reply *reply = &sub->result.reply;
    struct bytes encoded = reply->error ? (struct bytes){0} : kv_reply_bytes(reply);
    if (reply->error == KV_MOVED && reply->routing_version)
        route_retry_later(route, sub->pinned, reply);
    else if (!encoded.len || encoded.data[0] == '-')
        route_finish(route, reply);
    else
        return true;
    return false;
}

static bool read_item(struct bytes *input, enum resp_type type, struct resp_item *ret_item)
{
    return resp_reply_next(input, ret_item) && ret_item->type == type;
}

/* --- RANDOMKEY --- */

/* Chooses among the shards that have a key. The router has no source of randomness, so it hashes a counter. */
static void finish_random(struct route *route)
{
    const struct route *sub, *chosen = TAILQ_FIRST(&route->subrequests);
    uint64_t seen = 0, random = route->sequence * 0x9e3779b97f4a7c15ull >> 24;
    struct resp_item item;
    TAILQ_FOREACH(sub, &route->subrequests, sibling) {
        struct bytes reply = kv_reply_bytes(&sub->result.reply);
        if (read_item(&reply, RESP_TYPE_BULK, &item) && random % ++seen == 0)
            chosen = sub;
    }
    route_finish(route, &chosen->result.reply);
}

/* --- SCAN --- */

struct scan_page {
    uint64_t next; /* UINT64_MAX if the shard has no further keys */
    size_t count;
    struct bytes keys; /* encoded */
    const char *ids;   /* of the keys, as 64-bit little-endian integers */
};

static bool read_scan_page(const struct route *sub, struct scan_page *ret_page)
{
    struct bytes reply = kv_reply_bytes(&sub->result.reply), keys;
    struct resp_item item, cursor, ids;
    int64_t next;
    if (!read_item(&reply, RESP_TYPE_ARRAY, &item) || !read_item(&reply, RESP_TYPE_BULK, &cursor) ||
        !resp_parse_int(cursor.text, &next) || !resp_reply_take(&reply, &keys) ||
        !read_item(&keys, RESP_TYPE_ARRAY, &item) || !read_item(&reply, RESP_TYPE_BULK, &ids) ||
        ids.text.len != item.count * sizeof(uint64_t))
        return false;
    *ret_page = (struct scan_page){next > 0 ? (uint64_t)next : UINT64_MAX, item.count, keys, ids.text.data};
    return true;
}

/* Appends the page's keys whose ids are below `end`, and returns their number. */
static size_t write_keys_below(struct resp_writer *writer, struct scan_page page, uint64_t end)
{
    size_t count = 0;
    struct bytes key;
    for (size_t i = 0; i < page.count && resp_reply_take(&page.keys, &key); i++) {
        uint64_t id;
        memcpy(&id, page.ids + i * sizeof id, sizeof id);
        if (le64toh(id) < end) {
            resp_write_raw(writer, key);
            count++;
        }
    }
    return count;
}

static int merge_scan(struct route *route, struct buf *out)
{
    struct buf keys = {0};
    struct resp_writer writer = {.out = &keys};
    const struct route *sub;
    struct scan_page page;
    uint64_t next = UINT64_MAX;
    size_t count = 0;
    TAILQ_FOREACH(sub, &route->subrequests, sibling) {
        if (!read_scan_page(sub, &page))
            return -EPROTO;
        next = page.next < next ? page.next : next;
    }
    TAILQ_FOREACH(sub, &route->subrequests, sibling)
        if (read_scan_page(sub, &page))
            count += write_keys_below(&writer, page, next);
    writer.out = out;
    resp_write_array(&writer, 2);
    resp_write_bulk_int(&writer, next == UINT64_MAX ? 0 : (int64_t)next);
    resp_write_array(&writer, count);
    resp_write_raw(&writer, buf_bytes(&keys));
    buf_close(&keys);
    return writer.failed ? -ENOMEM : 0;
}

/* --- paged commands --- */

/* A caller that requests pages gets a single one. */
static void finish_pages(struct route *route)
{
    struct buf merged = {0};
    struct resp_writer writer = {.out = &merged};
    if (route->request.options & KV_OPT_CURSOR) {
        resp_write_array(&writer, 2);
        resp_write_text(&writer, "");
    }
    if (command_of(route)->id == RESP_CMD_KEYS) {
        resp_write_array(&writer, command_of(route)->total);
        resp_write_raw(&writer, buf_bytes(&command_of(route)->keys));
    } else if (command_of(route)->id == RESP_CMD_DBSIZE) {
        resp_write_int(&writer, (int64_t)command_of(route)->total);
    } else {
        resp_write_ok(&writer);
    }
    route_resp_finish_merged(route, writer.failed ? -ENOMEM : 0, &merged);
}

/* Adds a page to the result, and copies the cursor of the next one. */
static int add_page(struct route *route, struct bytes page, struct buf *cursor)
{
    struct keyspace_command *command = command_of(route);
    struct resp_item item, next;
    if (!read_item(&page, RESP_TYPE_ARRAY, &item) || !read_item(&page, RESP_TYPE_BULK, &next) ||
        !resp_reply_next(&page, &item))
        return -EPROTO;
    command->total += item.type == RESP_TYPE_INT ? (uint64_t)item.integer : item.count;
    size_t old_capacity = command->keys.capacity;
    int rc = buf_append(&command->keys, page.data, page.len);
    route->router->request_bytes += command->keys.capacity - old_capacity;
    return rc < 0 ? rc : buf_append(cursor, next.text.data, next.text.len);
}

/* Long results share half of the router's limit, because at the limit the router rejects every request. */
static bool exceeds_shared_limit(const struct route *route)
{
    const struct buf *keys = &command_of(route)->keys;
    return keys->len > CONN_OUTPUT_PAUSE_BYTES &&
           route->router->request_bytes - route->bytes - keys->capacity + keys->len > CLIENT_HELD_BYTES_MAX / 2;
}

/* A failed route is freed only after the other pages that are ready. If its keys counted until then, all concurrent
 * commands could be rejected. */
static void discard_keys(struct route *route)
{
    route->router->request_bytes -= command_of(route)->keys.capacity;
    buf_close(&command_of(route)->keys);
}

static void on_page(struct route *route, struct route *sub)
{
    struct buf cursor = {0};
    int rc = add_page(route, kv_reply_bytes(&sub->result.reply), &cursor);
    struct router_shard *shard = cursor.len ? sub->pinned : shard_after(route->router, sub->pinned->number);
    if (rc < 0) {
        route_resp_finish_merged(route, rc, &cursor);
    } else if (command_of(route)->keys.len > READ_BYTES_MAX) {
        discard_keys(route);
        route_fail(route, -E2BIG, "the keys exceed the maximum size of a reply; use SCAN");
    } else if (exceeds_shared_limit(route)) {
        discard_keys(route);
        route_fail(route, KV_BUSY, "the results of concurrent KEYS commands are too large; try again, or use SCAN");
    } else if (sub->request.map_version != route->router->map->version) {
        route_retry(route);
    } else if (!shard) {
        finish_pages(route);
    } else {
        route_drop_subrequests(route);
        route_stop_deadline(route);
        route_start_deadline(route, 0);
        if (add_subrequest(route, shard, buf_bytes(&cursor)))
            route_await_subrequests(route, 0);
    }
    buf_close(&cursor);
}

static bool is_paged(const struct route *route)
{
    return command_of(route)->id != RESP_CMD_SCAN && command_of(route)->id != RESP_CMD_RANDOMKEY;
}

static void on_subrequest(struct route *route, struct route *sub)
{
    if (!has_succeeded(route, sub) || route->outstanding)
        return;
    struct buf merged = {0};
    if (is_paged(route))
        on_page(route, sub);
    else if (command_of(route)->id == RESP_CMD_RANDOMKEY)
        finish_random(route);
    else
        route_resp_finish_merged(route, merge_scan(route, &merged), &merged);
}

/* Returns the request's first command that covers the keyspace, or NULL. */
static const struct resp_spec *find_command(const struct kv_request *request)
{
    struct resp_commands commands;
    const struct resp_spec *spec = NULL;
    if (!(request->resp_flags & KV_RESP_EXEC)) {
        spec = request->inode_count ? NULL : resp_first_spec(request);
        return spec && resp_covers_keyspace(spec) ? spec : NULL;
    }
    resp_commands_init(&commands, request);
    while (!spec && resp_commands_next(&commands))
        spec = resp_covers_keyspace(commands.spec) ? commands.spec : NULL;
    resp_commands_close(&commands);
    return spec;
}

static bool applies(const struct route *route) { return fanout_has_shards(route) && find_command(&route->request); }

/* In a transaction, one shard would execute the command for its own keys only. */
static void start(struct route *route)
{
    const struct resp_spec *spec = find_command(&route->request);
    struct router_shard *shard = shard_after(route->router, 0);
    if (!spec) {
        route_fail(route, -ENOMEM, "out of memory for the request");
    } else if (route->request.resp_flags & KV_RESP_EXEC) {
        route_fail(route, KV_CROSSSLOT, "'%s' needs all shards, so it cannot be part of a transaction", spec->name);
    } else if (route->request.after.len) {
        route_fail(route, KV_BUSY, "the store has got a second shard during the command; try again");
    } else {
        discard_keys(route);
        *command_of(route) = (struct keyspace_command){.id = spec->id};
        for (; shard; shard = is_paged(route) ? NULL : shard_after(route->router, shard->number))
            if (!add_subrequest(route, shard, (struct bytes){0}))
                return;
        route_await_subrequests(route, 0);
    }
}

const struct route_kind route_resp_keyspace_kind = {.applies = applies,
                                                    .start = start,
                                                    .on_subrequest = on_subrequest,
                                                    .free = discard_keys,
                                                    .state_bytes = sizeof(struct keyspace_command)};
