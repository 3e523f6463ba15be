#include "kvcore/client/link/store_vote.h"

#include "kvcore/base/error.h"

#include <assert.h>

static_assert(ADDRESS_NODES_MAX <= 32, "a vote has one bit for each given node");

static bool has_vote(const struct client_node *node) { return node->vote.shard || node->vote.cluster; }

static bool is_for(const struct store_vote *vote, uint64_t shard, uint64_t cluster)
{
    return (cluster && vote->cluster == cluster) || (shard && vote->shard == shard);
}

void store_vote_record(struct nodes *nodes, struct client_node *node, const struct identity *identity,
                       struct bytes members)
{
    const struct client_node *other;
    if (!node->given_bit)
        return;
    node->vote = (struct store_vote){.is_cast = true, .shard = identity->shard, .cluster = identity->cluster};
    TAILQ_FOREACH(other, &nodes->list, list)
        if (other != node && other->given_bit && nodes_is_listed(other, members))
            node->vote.members |= other->given_bit;
}

static bool is_reused(const struct nodes *nodes, const struct client_node *node)
{
    const struct client_node *other;
    TAILQ_FOREACH(other, &nodes->list, list)
        if (has_vote(other) && other->vote.members & node->given_bit &&
            !is_for(&other->vote, node->vote.shard, node->vote.cluster))
            return true;
    return false;
}

static int count_votes(const struct nodes *nodes, uint64_t shard, uint64_t cluster)
{
    const struct client_node *node;
    int count = 0;
    TAILQ_FOREACH(node, &nodes->list, list)
        count += is_for(&node->vote, shard, cluster) && !is_reused(nodes, node);
    return count;
}

/* Returns a given node that has voted for the cached store, or NULL. */
static const struct client_node *find_cached_voter(const struct nodes *nodes)
{
    const struct client_node *node;
    TAILQ_FOREACH(node, &nodes->list, list)
        if (is_for(&node->vote, nodes->cached_shard, nodes->cached_cluster))
            break;
    return node;
}

static bool hides_id(const struct identity *candidate)
{
    return candidate->is_proxy || (candidate->in_shard && !candidate->shard);
}

bool store_vote_allows(const struct nodes *nodes, const struct identity *candidate)
{
    const struct client_node *node = find_cached_voter(nodes);
    if (hides_id(candidate))
        return true;
    if (node) /* its vote also has the cluster that a cached shard has joined since */
        return is_for(&node->vote, candidate->shard, candidate->cluster);
    TAILQ_FOREACH(node, &nodes->list, list) {
        if (!has_vote(node) || is_for(&node->vote, candidate->shard, candidate->cluster))
            continue;
        int lead = count_votes(nodes, candidate->shard, candidate->cluster) -
                   count_votes(nodes, node->vote.shard, node->vote.cluster);
        if (lead < 0 || (lead == 0 && (!candidate->cluster || node->vote.cluster)))
            return false;
    }
    return true;
}

bool store_vote_awaits_cached(const struct nodes *nodes, const struct identity *candidate)
{
    const struct store_vote cached = {.shard = nodes->cached_shard, .cluster = nodes->cached_cluster};
    const struct client_node *node;
    if ((!cached.shard && !cached.cluster) || is_for(&cached, candidate->shard, candidate->cluster) ||
        hides_id(candidate) || find_cached_voter(nodes))
        return false;
    TAILQ_FOREACH(node, &nodes->list, list)
        if (node->given_bit && !node->vote.is_cast && (!node->code || node->code == KV_LOADING))
            return true;
    return false;
}

bool store_vote_is_open(const struct nodes *nodes, const struct identity *candidate)
{
    const struct client_node *node;
    uint32_t supporters = 0, voters = 0, outstanding = 0;
    TAILQ_FOREACH(node, &nodes->list, list) {
        voters |= has_vote(node) ? node->given_bit : 0;
        outstanding |= !node->vote.is_cast && !node->code ? node->given_bit : 0;
        if (is_for(&node->vote, candidate->shard, candidate->cluster))
            supporters |= node->given_bit | node->vote.members;
    }
    if (TAILQ_FIRST(&nodes->list)->is_sentinel && __builtin_popcount(supporters) > 1) /* sentinels list no members */
        return false;
    return outstanding && supporters && (voters | outstanding) & ~supporters && !find_cached_voter(nodes);
}

bool store_vote_describe_tie(const struct nodes *nodes, struct errmsg *errmsg)
{
    const struct client_node *node, *first = NULL;
    TAILQ_FOREACH(node, &nodes->list, list) {
        const struct identity store = {.shard = node->vote.shard, .cluster = node->vote.cluster};
        if (has_vote(node) && store_vote_allows(nodes, &store))
            return false;
        first = !first && has_vote(node) ? node : first;
    }
    if (!first)
        return false;
    errmsg_append(errmsg, "the address lists nodes of two stores; remove either");
    for (int is_other = 0; is_other <= 1; is_other++) {
        const char *separator = is_other ? " or " : " ";
        TAILQ_FOREACH(node, &nodes->list, list)
            if (has_vote(node) && is_for(&node->vote, first->vote.shard, first->vote.cluster) != is_other) {
                errmsg_append(errmsg, "%s", separator);
                nodes_append_address(node, errmsg);
                separator = ",";
            }
    }
    return true;
}
