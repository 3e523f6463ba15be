#include "kvcore/redis_client/redis_routing.h"

#include "kvcore/redis_client/redis_text.h"
#include "kvcore/resp/command.h"

#include <stdio.h>
#include <stdlib.h>

static bool is_text(struct bytes bytes, const char *text) { return bytes_equal(bytes, bytes_of(text)); }

/* Removes the next element with all that it contains from *elements. */
static bool take_element(struct bytes *elements, struct resp_item *ret_item, struct bytes *ret_contents)
{
    return resp_reply_take(elements, ret_contents) && resp_reply_next(ret_contents, ret_item);
}

/* Returns the string that a map, or an array of pairs, has for `name`; empty if there is none. */
static struct bytes find_field(struct bytes pairs, const char *name)
{
    struct resp_item key, value;
    struct bytes contents;
    while (take_element(&pairs, &key, &contents) && take_element(&pairs, &value, &contents))
        if (is_text(key.text, name))
            return value.text;
    return (struct bytes){0};
}

/* Accepts an empty host. */
static bool set_address(struct address_node *address, struct bytes host, int64_t port)
{
    if (host.len >= 2 && host.data[0] == '[' && host.data[host.len - 1] == ']')
        host = bytes_make(host.data + 1, host.len - 2);
    if (host.len >= sizeof address->host || port < 1 || port > UINT16_MAX)
        return false;
    for (size_t i = 0; i < host.len; i++) {
        if (host.data[i] <= ' ' || host.data[i] > '~')
            return false;
        address->host[i] = host.data[i];
    }
    address->host[host.len] = '\0';
    address->port = (int)port;
    return true;
}

/* Parses "HOST:PORT". The host of an IPv6 address has no brackets. */
static bool read_endpoint(struct bytes text, struct address_node *ret_address)
{
    const char *colon = text.len ? memrchr(text.data, ':', text.len) : NULL;
    int64_t port;
    return colon && resp_parse_int(bytes_make(colon + 1, (size_t)(text.data + text.len - colon - 1)), &port) &&
           set_address(ret_address, bytes_make(text.data, (size_t)(colon - text.data)), port);
}

/* --- requests --- */

size_t redis_routing_frame(const struct redis_framing *framing, const struct bytes *commands,
                           struct bytes ret_pieces[REDIS_LINK_REPLIES_MAX])
{
    size_t count = 0;
    for (size_t i = 0; i < framing->count; i++) {
        if (framing->is_asking && (i == 0 || !framing->is_atomic))
            ret_pieces[count++] = bytes_of("*1\r\n$6\r\nASKING\r\n");
        if (framing->is_atomic && i == 0)
            ret_pieces[count++] = bytes_of("*1\r\n$5\r\nMULTI\r\n");
        ret_pieces[count++] = commands[i];
    }
    if (framing->is_atomic)
        ret_pieces[count++] = bytes_of("*1\r\n$4\r\nEXEC\r\n");
    return count;
}

/* Extracts the results of a transaction from the replies after that to MULTI. Returns whether it was executed. */
static bool read_transaction(const struct redis_reply *queued, size_t count, struct redis_reply *results)
{
    const struct redis_reply *exec = &queued[count], *rejection = queued;
    if (exec->item.type == RESP_TYPE_ARRAY && exec->item.count == count) {
        struct bytes elements = exec->elements, encoded;
        for (size_t i = 0; i < count && resp_reply_take(&elements, &encoded); i++)
            redis_reply_decode(&results[i], encoded);
        return true;
    }
    while (rejection < exec && !rejection->error)
        rejection++;
    for (size_t i = 0; i < count; i++) {
        results[i] = *rejection;
        if (!exec->error)
            redis_reply_fail(&results[i], -EPROTO, "the server's reply to EXEC does not match the transaction");
    }
    return !exec->error;
}

/* Parses "MOVED SLOT HOST:PORT". */
static bool read_redirect(struct bytes text, struct address_node *ret_target)
{
    redis_take_until(&text, ' ');
    redis_take_until(&text, ' ');
    return read_endpoint(text, ret_target) && strcmp(ret_target->host, "?") != 0;
}

static enum redis_next_step step_after(const struct redis_framing *framing, const struct redis_reply *reply,
                                       struct address_node *ret_target)
{
    if (reply->error == KV_MOVED && framing->follows_redirects) {
        if (!read_redirect(reply->item.text, ret_target))
            return REDIS_STEP_RETRY; /* the slot map will have the address */
        return redis_reply_is_error(reply, "ASK ") ? REDIS_STEP_ASK : REDIS_STEP_MOVED;
    }
    bool is_temporary = reply->error == KV_LOADING || reply->error == KV_BUSY ||
                        (reply->error == KV_READONLY && framing->follows_failover);
    return is_temporary ? REDIS_STEP_RETRY : REDIS_STEP_FINISH;
}

void redis_routing_decide(const struct redis_framing *framing, const struct redis_reply *replies,
                          struct redis_outcome *ret_outcome)
{
    struct redis_reply *results = ret_outcome->results;
    const struct redis_reply *first = replies + framing->is_asking + framing->is_atomic;
    bool was_executed = false;
    if (framing->is_atomic && !first[-1].error) {
        was_executed = read_transaction(first, framing->count, results);
    } else {
        for (size_t i = 0; i < framing->count; i++) {
            results[i] = first[framing->is_asking && !framing->is_atomic ? 2 * i : i];
            was_executed |= !results[i].error;
        }
    }
    ret_outcome->step = REDIS_STEP_FINISH;
    if (was_executed && !framing->is_idempotent)
        return;
    for (size_t i = 0; i < framing->count && ret_outcome->step == REDIS_STEP_FINISH; i++) {
        ret_outcome->step = step_after(framing, &results[i], &ret_outcome->target);
        ret_outcome->reason = results[i].message;
    }
    /* The target of ASK would report the keys that have not migrated yet as missing. */
    for (size_t i = 0; i < framing->count && ret_outcome->step == REDIS_STEP_ASK; i++)
        if (results[i].error != KV_MOVED && results[i].error != -EACCES && results[i].error != -EOPNOTSUPP)
            ret_outcome->step = REDIS_STEP_RETRY;
}

uint64_t redis_routing_backoff_ms(unsigned failures)
{
    uint64_t delay_ms = (uint64_t)CLIENT_BACKOFF_FIRST_MS << (failures < 16 ? failures : 16) >> 1;
    return delay_ms < CLIENT_BACKOFF_LAST_MS ? delay_ms : CLIENT_BACKOFF_LAST_MS;
}

/* --- servers --- */

void redis_routing_read_role(const struct redis_reply *reply, struct redis_server_info *info)
{
    struct bytes role = {0}, mode = {0}, elements = reply->elements;
    struct resp_item first;
    if (reply->item.type == RESP_TYPE_MAP) {
        role = find_field(elements, "role");
        mode = find_field(elements, "mode");
    } else if (reply->item.type == RESP_TYPE_ARRAY && resp_reply_next(&elements, &first)) {
        role = mode = first.text;
    }
    if (role.len)
        info->is_replica = is_text(role, "replica") || is_text(role, "slave");
    if (is_text(mode, "standalone"))
        info->mode = REDIS_SERVER_STANDALONE;
    else if (is_text(mode, "cluster"))
        info->mode = REDIS_SERVER_CLUSTER;
    else if (is_text(mode, "sentinel"))
        info->mode = REDIS_SERVER_SENTINEL;
}

/* --- clusters --- */

/* Reads [HOST, PORT, ID, METADATA], of which old servers send only the first two. */
static bool read_cluster_node(struct bytes fields, const char *replying_host, struct address_node *ret_address)
{
    struct resp_item host, port, other;
    struct bytes contents;
    if (!take_element(&fields, &host, &contents) || !take_element(&fields, &port, &contents))
        return false;
    if (is_text(host.text, "?")) {
        bool has_metadata = take_element(&fields, &other, &contents) && take_element(&fields, &other, &contents);
        host.text = has_metadata ? find_field(contents, "ip") : (struct bytes){0};
    }
    return port.type == RESP_TYPE_INT &&
           set_address(ret_address, host.text.len ? host.text : bytes_of(replying_host), port.integer);
}

/* Returns the node's index, or an error. */
static int add_cluster_node(struct redis_cluster_map *map, const struct address_node *address)
{
    for (size_t i = 0; i < map->node_count; i++)
        if (redis_routing_same_address(&map->nodes[i], address))
            return (int)i;
    if (map->node_count == REDIS_NODES_MAX)
        return -EPROTO;
    struct address_node *nodes = reallocarray(map->nodes, map->node_count + 1, sizeof *nodes);
    if (!nodes)
        return -ENOMEM;
    map->nodes = nodes;
    map->nodes[map->node_count] = *address;
    return (int)map->node_count++;
}

/* Reads [FIRST, LAST, PRIMARY, REPLICA...]. A replica without a usable address is omitted. */
static int read_slot_range(struct bytes fields, const char *replying_host, struct redis_cluster_map *map)
{
    struct resp_item first, last, node;
    struct address_node address;
    struct bytes contents;
    if (!take_element(&fields, &first, &contents) || !take_element(&fields, &last, &contents) ||
        first.type != RESP_TYPE_INT || last.type != RESP_TYPE_INT || first.integer < 0 || last.integer >= SLOTS ||
        first.integer > last.integer || !take_element(&fields, &node, &contents) ||
        !read_cluster_node(contents, replying_host, &address))
        return -EPROTO;
    int index = add_cluster_node(map, &address);
    if (index < 0)
        return index;
    for (int64_t slot = first.integer; slot <= last.integer; slot++) {
        if (map->owners[slot] != REDIS_NO_OWNER)
            return -EPROTO;
        map->owners[slot] = (uint16_t)index;
    }
    while (index >= 0 && take_element(&fields, &node, &contents))
        if (read_cluster_node(contents, replying_host, &address))
            index = add_cluster_node(map, &address);
    return index < 0 ? index : 0;
}

int redis_routing_read_slots(const struct redis_reply *reply, const char *replying_host, struct redis_cluster_map *map)
{
    struct bytes ranges = reply->elements, fields;
    struct resp_item range;
    map->nodes = NULL;
    map->node_count = 0;
    memset(map->owners, 0xff, sizeof map->owners);
    int rc = reply->item.type == RESP_TYPE_ARRAY ? 0 : -EPROTO;
    while (rc == 0 && take_element(&ranges, &range, &fields))
        rc = read_slot_range(fields, replying_host, map);
    return rc;
}

/* A line of CLUSTER NODES is "ID IP:PORT@BUS[,HOSTNAME...] FLAGS PRIMARY PING PONG EPOCH LINK [SLOT...]". Only the
 * replying node's own line has its migrations, as "[SLOT->-ID]". */
struct cluster_line {
    struct bytes id, endpoint, hostname, flags, link, slots;
};

static struct cluster_line take_cluster_line(struct bytes *text)
{
    struct cluster_line line = {.slots = redis_take_until(text, '\n')};
    line.id = redis_take_until(&line.slots, ' ');
    struct bytes address = redis_take_until(&line.slots, ' ');
    line.endpoint = redis_take_until(&address, '@');
    redis_take_until(&address, ',');
    line.hostname = redis_take_until(&address, ',');
    line.flags = redis_take_until(&line.slots, ' ');
    for (int i = 0; i < 5; i++)
        line.link = redis_take_until(&line.slots, ' ');
    return line;
}

static bool contains(struct bytes text, const char *part)
{
    return text.len && memmem(text.data, text.len, part, strlen(part));
}

bool redis_routing_next_importer(struct bytes text, struct bytes *rest, const char *replying_host,
                                 struct address_node *ret_address)
{
    struct cluster_line own = {0};
    while (text.len && !contains(own.flags, "myself"))
        own = take_cluster_line(&text);
    while (rest->len) {
        struct cluster_line line = take_cluster_line(rest);
        char migration[64];
        snprintf(migration, sizeof migration, "->-%.*s]", (int)line.id.len, line.id.data);
        if (line.slots.len || !is_text(line.link, "connected") || contains(line.flags, ",fail") ||
            !contains(own.slots, migration) || !read_endpoint(line.endpoint, ret_address) || !ret_address->host[0])
            continue;
        /* Where the slot map has host names, a certificate may be valid only for the name. */
        if (!line.hostname.len || !is_text(own.hostname, replying_host) ||
            set_address(ret_address, line.hostname, ret_address->port))
            return true;
    }
    return false;
}

/* --- sentinels --- */

int redis_routing_read_sentinel(const struct redis_reply replies[2], struct redis_sentinel_report *report)
{
    struct bytes fields = replies[1].elements;
    struct resp_item host, port;
    struct address_node address;
    int64_t number;
    if (replies[1].error)
        return replies[1].error;
    if (replies[1].item.type == RESP_TYPE_NULL)
        return -ENXIO;
    if (!resp_reply_next(&fields, &host) || !resp_reply_next(&fields, &port) || !host.text.len ||
        !resp_parse_int(port.text, &number) || !set_address(&address, host.text, number))
        return -EPROTO;
    report->primary = address;
    report->epoch = resp_parse_int(find_field(replies[0].elements, "config-epoch"), &number) ? number : 0;
    return 0;
}

static bool report_counts(const struct redis_sentinel_report *report, bool current_works)
{
    return report->primary.port && (report->is_recent || current_works);
}

const struct address_node *redis_routing_choose_primary(const struct redis_sentinel_report *reports, size_t count,
                                                        const struct address_node *current, bool current_works)
{
    const struct redis_sentinel_report *best = NULL;
    unsigned best_score = 0;
    for (const struct redis_sentinel_report *report = reports; report < reports + count; report++) {
        if (!report_counts(report, current_works))
            continue;
        unsigned score = current && redis_routing_same_address(&report->primary, current);
        for (const struct redis_sentinel_report *other = reports; other < reports + count; other++)
            if (report_counts(other, current_works) && redis_routing_same_address(&other->primary, &report->primary))
                score += 2;
        if (!best || report->epoch > best->epoch || (report->epoch == best->epoch && score > best_score)) {
            best = report;
            best_score = score;
        }
    }
    return best ? &best->primary : NULL;
}
