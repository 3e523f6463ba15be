/* Decides when a new client uses the nodes that an earlier client has learned (address_cache.h). No I/O.
 *
 * A cached node is used only while each given node is unreachable or reports the cached store.
 *
 * The user's address may lead to another store by now, while the cached one still runs. So any other reply of a given
 * node, such as a failed login, removes the cached nodes from this client's list. A certificate for another name is no
 * such reply: it shows that the given node is gone from that address, as after the renaming of a member.
 *
 * A cached address may have been reused too. Such a node, and any node to which it redirects, must therefore report the
 * cached store's id.
 */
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
    if (machine->server.shard || machine->server.cluster || !nodes.len || (!cluster && !shard))
        return;
    machine->cached_cluster = cluster;
    machine->cached_shard = cluster ? 0 : shard;
    nodes_add_cached(&machine->nodes, nodes, now_ms + REPLY_WAIT_MS);
}

static bool is_waiting(const struct client_node *node)
{
    return node->origin == NODE_CACHED && node->dial == DIAL_IDLE && !node->failed && !node->code;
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

static bool is_cached_store(const struct link_machine *machine, uint64_t cluster, uint64_t shard)
{
    return machine->cached_cluster ? cluster == machine->cached_cluster : shard == machine->cached_shard;
}

void cached_nodes_handle_reply(struct link_machine *machine, const struct client_node *node)
{
    if (machine->was_up) /* the client has chosen its store, and stays with it (identity_check.h) */
        return;
    if (!node->given_bit || is_cached_store(machine, node->vote.cluster, node->vote.shard))
        return;
    for (struct client_node *cached = TAILQ_FIRST(&machine->nodes.list), *next; cached; cached = next) {
        next = TAILQ_NEXT(cached, list);
        cached->is_cached = false; /* it may be the target of a redirect now */
        if (cached->origin == NODE_CACHED)
            attempts_remove_node(machine, cached);
    }
}

const char *cached_nodes_rejection(const struct link_machine *machine, const struct client_node *node,
                                   const struct identity *identity)
{
    if (node->origin != NODE_CACHED || is_cached_store(machine, identity->cluster, identity->shard))
        return NULL;
    return "a cached address that belongs to another store now";
}
