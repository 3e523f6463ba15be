/* Decides when a new client uses the nodes that an earlier client has learned (address_cache.h). No I/O.
 *
 * A cached node is used only while each given node is unreachable or reports the cached store.
 *
 * The user's address may lead to another store by now, while the cached one still runs. So a given node that reports
 * another store, or fails in a way that shows a wrong configuration (login, TLS, protocol), removes the cached nodes
 * from this client's list. A certificate for another name is no such failure: it shows that the given node is gone from
 * that address, as after the renaming of a member.
 *
 * A node that is loading or busy may be unable to report its store. The cached nodes then stay in the list, but are
 * rejected until it can. A member of a cluster reads its shard's id before it has loaded the cluster's, so the cached
 * nodes of that shard are accepted meanwhile.
 *
 * A cached address may have been reused too. Such a node, and any node to which it redirects, must therefore report the
 * cached store's id.
 */
#include "kvcore/base/error.h"
#include "kvcore/client/link/link_machine_internal.h"

/* How long the given nodes may take to reply. A cached node must still connect within CLIENT_CONNECT_MS, which is all
 * that `kv top` waits. */
enum {
    REPLY_WAIT_MS = 1500, /* TCP repeats a lost SYN after 1 s */
    LOGIN_WAIT_MS = 2250, /* after failed logins, a node delays its reply for up to 2 s (auth_check.c) */
};

void link_machine_add_cached(struct link_machine *machine, uint64_t cluster, uint64_t shard, struct bytes nodes,
                             int64_t now_ms)
{
    if (machine->server.shard || machine->server.cluster)
        return; /* the client already knows its store */
    if (!cluster && !shard)
        return; /* a cached node must report the cached store's id */
    if (!nodes.len)
        return;
    machine->cached_cluster = cluster;
    machine->cached_shard = cluster ? 0 : shard;
    nodes_add_cached(&machine->nodes, nodes, now_ms + REPLY_WAIT_MS);
}

static bool is_waiting(const struct client_node *node)
{
    bool has_failed = node->failed || node->code;
    return node->origin == NODE_CACHED && node->dial == DIAL_IDLE && !has_failed;
}

static void schedule_waiting_nodes(struct link_machine *machine, int64_t due_ms)
{
    struct client_node *node;
    TAILQ_FOREACH(node, &machine->nodes.list, list)
        if (is_waiting(node))
            node->due_ms = due_ms;
}

void cached_nodes_await_login(struct link_machine *machine, const struct client_node *node)
{
    if (node->code) /* only the first attempt counts, or the retries could postpone the cached nodes for ever */
        return;
    if (node->given_bit && machine->address->login.password[0])
        schedule_waiting_nodes(machine, machine->now_ms + LOGIN_WAIT_MS);
}

void cached_nodes_start(struct link_machine *machine) { schedule_waiting_nodes(machine, machine->now_ms); }

static bool is_cached_store(const struct link_machine *machine, const struct identity *identity)
{
    return machine->cached_cluster ? identity->cluster == machine->cached_cluster
                                   : identity->shard == machine->cached_shard;
}

bool cached_nodes_can_compare(const struct link_machine *machine, const struct identity *identity)
{
    return machine->cached_cluster ? identity->cluster : identity->shard;
}

void cached_nodes_handle_rejection(struct link_machine *machine, const struct client_node *node)
{
    if (machine->was_up) /* the client has chosen its store, and stays with it (identity_check.h) */
        return;
    if (!node->given_bit)
        return;
    for (struct client_node *cached = TAILQ_FIRST(&machine->nodes.list), *next; cached; cached = next) {
        next = TAILQ_NEXT(cached, list);
        cached->is_cached = false; /* it may be the target of a redirect now */
        if (cached->origin == NODE_CACHED)
            attempts_remove_node(machine, cached);
    }
}

static bool may_report_store_later(const struct link_machine *machine, const struct hello_reply *reply)
{
    if (cached_nodes_can_compare(machine, &reply->identity))
        return false;
    if (!reply->error)
        return reply->identity.in_shard;
    return reply->error == KV_LOADING || reply->error == KV_BUSY || reply->error == KV_MOVED;
}

void cached_nodes_handle_reply(struct link_machine *machine, struct client_node *node, const struct hello_reply *reply)
{
    node->is_unidentified = may_report_store_later(machine, reply);
    node->replied_to_hello = true;
    node->reported_shard = reply->identity.shard;
    if (!node->is_unidentified && !is_cached_store(machine, &reply->identity))
        cached_nodes_handle_rejection(machine, node);
}

void cached_nodes_check_unreachable(struct link_machine *machine)
{
    struct client_node *node;
    TAILQ_FOREACH(node, &machine->nodes.list, list)
        if (node->dial == DIAL_IDLE && node->failed && !node->replied_to_hello)
            node->is_unidentified = false;
}

/* Returns whether a given node runs, and has not shown that it belongs to the store of a cached node in `shard`. */
static bool awaits_given_node(const struct link_machine *machine, uint64_t shard)
{
    const struct client_node *node;
    TAILQ_FOREACH(node, &machine->nodes.list, list) {
        if (!node->given_bit || !node->is_unidentified)
            continue;
        /* A member of a cluster reports its shard's id before it has loaded the cluster's. */
        bool is_in_shard = shard && node->reported_shard == shard;
        if (!is_in_shard)
            return true;
    }
    return false;
}

const char *cached_nodes_rejection(const struct link_machine *machine, const struct client_node *node,
                                   const struct identity *identity)
{
    if (node->origin != NODE_CACHED)
        return NULL;
    if (!is_cached_store(machine, identity))
        return "a cached address that belongs to another store now";
    if (!machine->was_up && awaits_given_node(machine, identity->shard))
        return "a cached address, which is not used until the listed nodes have reported their store";
    return NULL;
}
