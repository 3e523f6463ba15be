#include "kvcore/client/link/nodes.h"

#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/topology/member_address.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

static struct client_node *add(struct nodes *nodes, const char *host, int port, enum node_origin origin)
{
    struct client_node *node = nodes->count < NODES_MAX ? calloc(1, sizeof *node) : NULL;
    if (!node)
        return NULL;
    node->origin = origin;
    node->at.port = port;
    node->backoff_ms = CLIENT_BACKOFF_FIRST_MS;
    snprintf(node->at.host, sizeof node->at.host, "%s", host);
    TAILQ_INSERT_TAIL(&nodes->list, node, list);
    nodes->count++;
    return node;
}

void nodes_remove(struct nodes *nodes, struct client_node *node)
{
    TAILQ_REMOVE(&nodes->list, node, list);
    nodes->count--;
}

int nodes_init(struct nodes *nodes, const struct address *address)
{
    *nodes = (struct nodes){0};
    TAILQ_INIT(&nodes->list);
    bool added = add(nodes, address->host, address->port, NODE_GIVEN);
    for (int i = 0; i < address->other_count && added; i++)
        added = add(nodes, address->others[i].host, address->others[i].port, NODE_GIVEN);
    struct client_node *node;
    unsigned position = 0;
    TAILQ_FOREACH(node, &nodes->list, list) {
        node->is_sentinel = address->by_sentinels;
        node->given_bit = 1u << position++;
    }
    return added ? 0 : -ENOMEM;
}

void nodes_close(struct nodes *nodes)
{
    struct client_node *node;
    while (nodes->count) {
        node = TAILQ_FIRST(&nodes->list);
        nodes_remove(nodes, node);
        free(node);
    }
}

static bool parse(struct bytes host_port, struct address *ret_address)
{
    char text[sizeof ret_address->host + 32];
    struct errmsg errmsg;
    if (!host_port.len || host_port.len >= sizeof text || memchr(host_port.data, 0, host_port.len))
        return false;
    memcpy(text, host_port.data, host_port.len);
    text[host_port.len] = 0;
    member_address_normalize(text);
    return address_parse_host_port(text, ret_address, &errmsg) == 0 && ret_address->port;
}

static bool is_at(const struct client_node *node, const struct address *address)
{
    return node->at.port == address->port && strcasecmp(node->at.host, address->host) == 0;
}

struct client_node *nodes_meet(struct nodes *nodes, struct bytes host_port, enum node_origin origin)
{
    struct address address;
    struct client_node *node;
    if (!parse(host_port, &address))
        return NULL;
    TAILQ_FOREACH(node, &nodes->list, list)
        if (is_at(node, &address)) {
            node->origin = origin < node->origin ? origin : node->origin;
            return node;
        }
    return add(nodes, address.host, address.port, origin);
}

struct client_node *nodes_add_twin(struct nodes *nodes)
{
    const struct client_node *first = TAILQ_FIRST(&nodes->list);
    return add(nodes, first->at.host, first->at.port, NODE_GIVEN);
}

/* Takes the next address from the text. False: there is none. */
static bool next_member(struct bytes *members, struct bytes *ret_member)
{
    const char *space = members->len ? memchr(members->data, ' ', members->len) : NULL;
    size_t len = space ? (size_t)(space - members->data) : members->len, taken = space ? len + 1 : len;
    *ret_member = bytes_make(members->data, len);
    *members = bytes_make(members->data + taken, members->len - taken);
    return taken;
}

void nodes_meet_all(struct nodes *nodes, struct bytes members)
{
    for (struct bytes member; next_member(&members, &member);)
        nodes_meet(nodes, member, NODE_MEMBER);
}

void nodes_copy_members(struct nodes *nodes, const struct nodes *from)
{
    const struct client_node *member, *node;
    TAILQ_FOREACH(member, &from->list, list) {
        TAILQ_FOREACH(node, &nodes->list, list)
            if (node->at.port == member->at.port && strcasecmp(node->at.host, member->at.host) == 0)
                break;
        if (!node && member->origin != NODE_NAMED && !member->is_sentinel)
            add(nodes, member->at.host, member->at.port, NODE_MEMBER);
    }
}

bool nodes_named_in(const struct client_node *node, struct bytes members)
{
    struct address address;
    for (struct bytes member; next_member(&members, &member);)
        if (parse(member, &address) && is_at(node, &address))
            return true;
    return false;
}

bool nodes_shard_nearby(const struct nodes *nodes, const struct client_node *but)
{
    const struct client_node *node;
    TAILQ_FOREACH(node, &nodes->list, list)
        if (node != but && node->standing != NODE_UNKNOWN)
            return true;
    return false;
}

bool nodes_lack_primary(const struct nodes *nodes)
{
    const struct client_node *node;
    bool follows = false;
    TAILQ_FOREACH(node, &nodes->list, list) {
        if (node->standing == NODE_LOADS || node->standing == NODE_WAITS)
            return false;
        follows |= node->standing == NODE_FOLLOWS;
    }
    return follows;
}

bool nodes_all_failed(const struct nodes *nodes)
{
    const struct client_node *node;
    TAILQ_FOREACH(node, &nodes->list, list)
        if (!node->failed)
            return false;
    return true;
}

/* How much an answer tells about what is to be expected of the store. */
static int weight(const struct client_node *node, bool was_up)
{
    if (node->code == KV_MOVED || node->code == KV_LOADING || node->code == KV_BUSY)
        return 4; /* it is there, and will serve us soon */
    if (node->code == -ENXIO)
        return -1; /* another sentinel may know the shard */
    if (node->refused)
        return was_up ? 1 : 3;
    return node->code == -ETIMEDOUT ? 2 : 0;
}

static void name(const struct client_node *node, struct errmsg *errmsg)
{
    if (!node->at.host[0])
        errmsg_append(errmsg, "the socket");
    else
        errmsg_append(errmsg, strchr(node->at.host, ':') ? "[%s]:%d" : "%s:%d", node->at.host, node->at.port);
}

/* Adds "a:7400, b:7400: connection refused" for this node and all behind it that failed for the same reason. */
static void explain(const struct client_node *first, struct errmsg *errmsg)
{
    name(first, errmsg);
    for (const struct client_node *node = first; (node = TAILQ_NEXT(node, list));)
        if (strcmp(node->why, first->why) == 0) {
            errmsg_append(errmsg, ", ");
            name(node, errmsg);
        }
    errmsg_append(errmsg, ": %s", first->why);
}

static bool is_explained(const struct nodes *nodes, const struct client_node *node)
{
    const struct client_node *before;
    TAILQ_FOREACH(before, &nodes->list, list) {
        if (before == node)
            return false;
        if (strcmp(before->why, node->why) == 0)
            return true;
    }
    return false;
}

void nodes_judge(const struct nodes *nodes, bool was_up, struct verdict *ret_verdict)
{
    const struct client_node *node, *first = TAILQ_FIRST(&nodes->list), *heaviest = first;
    struct errmsg errmsg = {0};
    TAILQ_FOREACH(node, &nodes->list, list) {
        if (weight(node, was_up) > weight(heaviest, was_up))
            heaviest = node;
        if (nodes->count > 1 && !is_explained(nodes, node)) {
            errmsg_append(&errmsg, "%s", node == first ? "" : "; ");
            explain(node, &errmsg);
        }
    }
    if (nodes->count == 1)
        errmsg_append(&errmsg, "%s", first->why);
    errmsg_copy(&errmsg, ret_verdict->why, sizeof ret_verdict->why);
    ret_verdict->code = heaviest->code;
    ret_verdict->refused = heaviest->refused || heaviest->code == -ENXIO;
}
