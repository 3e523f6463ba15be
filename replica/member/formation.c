#include "replica/member/formation.h"

#include "kvcore/base/check.h"
#include "kvcore/topology/sentinel_count.h"
#include "replica/member/removal.h"

#include <stdio.h>
#include <string.h>

static bool next_name(const char **list, char ret_name[MEMBER_ADDRESS_BYTES])
{
    int len = (int)strcspn(*list, ", ");
    snprintf(ret_name, MEMBER_ADDRESS_BYTES, "%.*s", len, *list);
    *list += len + ((*list)[len] != '\0');
    return len;
}

void formation_init(struct formation *formation, const char *list, int sentinel_port)
{
    *formation = (struct formation){.sentinel_port = sentinel_port};
    while (formation->count < SHARD_MEMBERS_MAX && next_name(&list, formation->names[formation->count]))
        formation->count++;
    CHECK(!*list);
}

void formation_add_others(struct formation *formation, const char *addresses)
{
    while (formation->count + formation->other_count < FORMATION_NODES_MAX &&
           next_name(&addresses, formation->names[formation->count + formation->other_count]))
        formation->other_count++;
}

bool formation_list_contains(const char *list, const char *address)
{
    char name[MEMBER_ADDRESS_BYTES];
    while (next_name(&list, name))
        if (strcmp(name, address) == 0)
            return true;
    return false;
}

/* Returns true, as do the functions below when they have decided on the step. */
static __attribute__((format(printf, 3, 4))) bool decide(struct formation_step *step, enum formation_action action,
                                                         const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(step->text, sizeof step->text, format, args);
    va_end(args);
    step->action = action;
    return true;
}

/* --- names --- */

/* Returns the index of the first member without a report, or -1. */
static int find_unreachable(const struct formation *formation)
{
    for (uint32_t i = 0; i < formation->count; i++)
        if (formation->reports[i].error[0])
            return (int)i;
    return -1;
}

static bool reject_duplicates(const struct formation *formation, struct formation_step *step)
{
    for (uint32_t i = 0; i < formation->count; i++)
        for (uint32_t other = 0; formation->reports[i].process && other < i; other++)
            if (formation->reports[i].process == formation->reports[other].process)
                return decide(step, FORMATION_WAIT, "%s and %s lead to the same node; correct `members` or the DNS",
                              formation->names[other], formation->names[i]);
    return false;
}

/* Returns the index of the first name that leads to this node, or -1. */
static int find_own_report(const struct formation *formation)
{
    for (uint32_t i = 0; i < formation->count; i++)
        if (formation->reports[i].process == formation->own.process)
            return (int)i;
    return -1;
}

/* Returns this node's index, or -1. An outdated DNS record may lead another member's name to this node, so a node
 * changes its name only while all names lead to different nodes. */
static int find_self(const struct formation *formation)
{
    const struct formation_report *own = &formation->own;
    for (uint32_t i = 0; find_unreachable(formation) >= 0 && i < formation->count; i++)
        if (strcmp(formation->names[i], own->address) == 0)
            return (int)i;
    return find_own_report(formation);
}

static bool await_name(const struct formation *formation, struct formation_step *step)
{
    struct errmsg causes = {0};
    for (uint32_t i = 0; i < formation->count; i++)
        if (formation->reports[i].error[0])
            errmsg_append(&causes, "; %s: %s", formation->names[i], formation->reports[i].error);
    return decide(step, FORMATION_WAIT, "no address in `members` leads to this node%s",
                  causes.text[0] ? causes.text : "; add its own");
}

/* --- the shard --- */

static bool has_foreign_keys(const struct formation_report *report) { return report->has_keys && !report->cluster; }

static bool reject_foreign(const char *name, struct formation_step *step)
{
    return decide(step, FORMATION_WAIT,
                  "%s has the data of another store; start it with an empty directory, or without `members` to use "
                  "that data",
                  name);
}

/* A joining node learns its cluster only from the primary's data, so another member's report counts too. */
static uint64_t find_cluster(const struct formation *formation, const struct formation_report *report)
{
    uint64_t cluster = report->cluster;
    for (uint32_t i = 0; !cluster && i < formation->count; i++)
        if (formation->reports[i].shard == report->shard)
            cluster = formation->reports[i].cluster;
    return cluster;
}

static bool share_cluster(const struct formation *formation, const struct formation_report *a,
                          const struct formation_report *b)
{
    uint64_t cluster = find_cluster(formation, a);
    return cluster && cluster == find_cluster(formation, b);
}

static bool reject_two_stores(const struct formation *formation, struct formation_step *step)
{
    const struct formation_report *reports = formation->reports;
    for (uint32_t i = 0; i < formation->count; i++)
        for (uint32_t other = 0; reports[i].shard && other < i; other++)
            if (reports[other].shard && reports[other].shard != reports[i].shard &&
                !share_cluster(formation, &reports[i], &reports[other]))
                return decide(step, FORMATION_WAIT,
                              "%s and %s belong to different stores, and both keep their data; restart the wrong one "
                              "with its own data directory, or with an empty one",
                              formation->names[other], formation->names[i]);
    return false;
}

/* The lists of one store differ while members are added or replaced. A list that has only a minority of another one
 * more likely names a node of another store by mistake. */
static bool lists_majority_of(const char *list, const char *other)
{
    char name[MEMBER_ADDRESS_BYTES];
    int balance = 0;
    while (next_name(&other, name))
        balance += formation_list_contains(list, name) ? 1 : -1;
    return balance > 0;
}

/* Returns a listed node that is in another shard than the sender of `report`, or NULL. That node may be down. */
static const char *find_other_shard(const struct formation *formation, const struct formation_report *report)
{
    for (uint32_t i = 0; report->cluster && i < formation->count; i++)
        if (formation_list_contains(report->others, formation->names[i]) ||
            (formation->reports[i].shard && formation->reports[i].shard != report->shard))
            return formation->names[i];
    return NULL;
}

static bool may_join(const struct formation *formation, const struct formation_report *report, const char *name)
{
    if (report->cluster && formation_list_contains(report->list, name))
        return true;
    return !has_foreign_keys(report) && !find_other_shard(formation, report) &&
           (lists_majority_of(formation->own.list, report->list) ||
            lists_majority_of(formation->own.list, report->setting));
}

/* Returns whether a listed node shows that the shard was set up without the setting. */
static bool has_unmanaged_member(const struct formation *formation)
{
    for (const struct formation_report *at = formation->reports; at < formation->reports + formation->count; at++)
        if (at->lacks_setting ||
            (at->shard && has_foreign_keys(at) && (!formation->own.shard || formation->own.shard == at->shard)))
            return true;
    return false;
}

/* Decides to join a shard that a listed node belongs to, or to wait for its failover if this node was its primary.
 * Returns false, without a decision, if there is no shard that this node may join. */
static bool join_existing(const struct formation *formation, struct formation_step *step)
{
    /* A primary's own report is preferred, because a replica may not have learned of a failover. */
    for (uint32_t i = 0; i < formation->count; i++) {
        const struct formation_report *report = &formation->reports[i];
        if (strcmp(report->address, formation->names[i]) != 0 || !may_join(formation, report, step->name))
            continue;
        if (!step->primary || strcmp(step->primary, step->name) == 0 || strcmp(report->primary, report->address) == 0)
            step->primary = report->primary;
    }

    /* A shard that was set up without the setting is joined only if it polls this node as its member. */
    if (!step->primary && has_unmanaged_member(formation))
        step->primary = formation->polling_primary;
    if (!step->primary)
        return false;

    if (strcmp(step->primary, step->name) == 0)
        return decide(step, FORMATION_WAIT,
                      "this node was the primary and has lost its data; waiting for a failover, which needs the disks "
                      "of a majority of the sentinels");
    return decide(step, FORMATION_FOLLOW, "joining the primary %s", step->primary);
}

static bool await_all(const struct formation *formation, struct formation_step *step)
{
    int i = find_unreachable(formation);
    return i >= 0 && decide(step, FORMATION_WAIT, "a new store needs all members; waiting for %s: %s",
                            formation->names[i], formation->reports[i].error);
}

/* Decides the step of an empty node that has found no shard to join. A new store is formed only if
 * all members are reachable and empty, and have the same list. */
static bool create_shard(const struct formation *formation, uint32_t self, struct formation_step *step)
{
    /* Any trace of an existing store prevents a new one. The most specific explanation comes first. */
    for (uint32_t i = 0; i < formation->count; i++) {
        const struct formation_report *report = &formation->reports[i];
        const char *other = find_other_shard(formation, report);
        if (other)
            return decide(step, FORMATION_WAIT,
                          "`members` must list only one shard, but %s and %s are in different ones; list this node "
                          "and the shard that it should join",
                          formation->names[i], other);
        if (report->shard && has_foreign_keys(report))
            return decide(step, FORMATION_WAIT,
                          "%s is in a shard that was set up without `members`; to join it, set replica-of instead",
                          formation->names[i]);
        if (report->cluster && strcmp(report->list, formation->own.list) != 0)
            return decide(step, FORMATION_WAIT, "to join the store of %s, `members` must list this node and \"%s\"",
                          formation->names[i], report->list);
        if (!report->error[0] && strcmp(report->list, formation->own.list) != 0)
            return decide(step, FORMATION_WAIT, "`members` must be the same on all nodes, but %s has \"%s\"",
                          formation->names[i], report->list);
        if (report->shard && !report->address[0])
            return decide(step, FORMATION_WAIT, "waiting for %s to join its shard", formation->names[i]);
        if (report->has_keys || report->shard || report->cluster || report->sentinel[0])
            return reject_foreign(formation->names[i], step);
    }

    /* An unreachable member may have the data, and a shard that polls these nodes still exists. */
    if (await_all(formation, step))
        return true;
    for (uint32_t i = 0; i < formation->count; i++)
        if (formation->reports[i].is_expected)
            return decide(step, FORMATION_WAIT,
                          "all members are empty; a new store is formed unless an existing one keeps polling them");

    /* Only the first member admits replicas, so that the members cannot form two shards. */
    if (self == 0)
        return decide(step, FORMATION_ADMIT, "all members are empty: forming a new store");
    step->primary = formation->names[0];
    if (!formation->reports[0].admits)
        return decide(step, FORMATION_WAIT, "waiting for %s to form a new store", step->primary);
    return decide(step, FORMATION_FOLLOW, "joining the primary %s", step->primary);
}

/* --- the sentinels --- */

static void add_sentinel(struct sentinel_list *list, const char *address)
{
    if (list->count < SENTINELS_MAX)
        memcpy(list->addresses[list->count++], address, MEMBER_ADDRESS_BYTES);
}

static void add_other_sentinels(struct formation_step *step, const struct sentinel_list *list, const char *own)
{
    for (uint32_t i = 0; i < list->count; i++)
        if (strcmp(list->addresses[i], own) != 0)
            add_sentinel(&step->sentinels, list->addresses[i]);
}

/* step->sentinels must not include this node's sentinel, which could otherwise bootstrap new registers. */
static bool join_sentinels(const struct formation *formation, struct formation_step *step)
{
    if (!step->sentinels.count)
        return decide(step, FORMATION_WAIT, "waiting for the sentinel of another member");
    if (!formation->own.sentinel[0])
        return decide(step, FORMATION_START_SENTINEL, "starting this node's sentinel");
    return decide(step, FORMATION_ENROLL, "adding this node's sentinel to the group");
}

/* Decides the step of a node that is in a shard, but in no cluster yet. The slots are assigned only
 * once all members have joined and all sentinels vote. */
static bool create_cluster(const struct formation *formation, uint32_t self, struct formation_step *step)
{
    uint32_t wanted = sentinel_count_for_members(formation->count);
    bool has_sentinel = formation->own.sentinel[0], awaits_add = false;

    /* If any member has a slot map, the cluster exists, and replication will bring the map here. */
    for (uint32_t i = 0; i < formation->count; i++) {
        const struct formation_report *report = &formation->reports[i];
        if (report->cluster)
            return decide(step, FORMATION_WAIT, "waiting for the primary's data");
        awaits_add |= report->awaits_add;
        has_sentinel |= report->sentinel[0] != '\0';
        if (report->can_vote && i != self)
            add_sentinel(&step->sentinels, report->sentinel);
    }

    if (await_all(formation, step))
        return true;
    for (uint32_t i = 0; i < formation->count; i++)
        if (!formation->reports[i].address[0])
            return decide(step, FORMATION_WAIT, "waiting for %s to join", formation->names[i]);
    if (awaits_add)
        return decide(step, FORMATION_WAIT, "the shard is formed, and waits for `kv cluster add %s`",
                      formation->own.list);

    /* Only the first member creates the registers, and the others enroll, so that there is one group. */
    if (self == 0 && !has_sentinel)
        return decide(step, FORMATION_BOOTSTRAP, "starting the first sentinel");
    if (self < wanted && !formation->own.can_vote)
        return join_sentinels(formation, step);

    if (self > 0 || formation->voters.count < wanted || step->sentinels.count + 1 < wanted)
        return decide(step, FORMATION_WAIT, "waiting for the sentinels of the new store");
    step->primary = formation->own.primary;
    return decide(step, FORMATION_ASSIGN, "assigning the hash slots");
}

/* A sentinel that has already started comes first. That includes one whose replacement of a lost acceptor has only
 * removed that acceptor so far. */
static bool precedes(const struct formation_report *a, const struct formation_report *b)
{
    if (!a->sentinel[0] != !b->sentinel[0])
        return a->sentinel[0];
    return strcmp(a->address, b->address) < 0;
}

/* Returns whether this node should add a sentinel to the group. A group without hosted sentinels is left to the
 * operator. */
static bool is_sentinel_needed(const struct formation *formation)
{
    const struct formation_report *own = &formation->own;
    uint32_t count = formation->sentinels.count;
    bool is_hosted = own->sentinel[0];
    for (uint32_t i = 0; i < formation->count + formation->other_count; i++) {
        const struct formation_report *report = &formation->reports[i];
        if (report->cluster != own->cluster || report->process == own->process)
            continue;
        is_hosted |= report->sentinel[0] != '\0';
        count += report->can_host && !sentinel_list_contains(&formation->sentinels, report->sentinel) &&
                 precedes(report, own);
    }
    return own->can_host && is_hosted && count < formation->wanted_sentinels;
}

/* A sentinel learns of its removal before its node receives the slot map without it. */
static bool is_outside_voters(const struct formation *formation)
{
    return formation->voters.count && !sentinel_list_contains(&formation->voters, formation->own.sentinel);
}

/* Decides the step of a node that is in a cluster. The node starts or enrolls its sentinel if the
 * group needs that. */
static bool restore_sentinel(const struct formation *formation, uint32_t self, struct formation_step *step)
{
    const struct formation_report *own = &formation->own;
    char address[MEMBER_ADDRESS_BYTES];
    snprintf(address, sizeof address, "%.*s:%d", (int)(strrchr(step->name, ':') - step->name), step->name,
             formation->sentinel_port);
    add_other_sentinels(step, &formation->sentinels, own->sentinel[0] ? own->sentinel : address);

    /* This sentinel votes, but the group has another address for it. */
    if (own->can_vote && !sentinel_list_contains(&formation->voters, own->sentinel) && step->sentinels.count &&
        formation->reports[self].process == own->process)
        return decide(step, FORMATION_ENROLL, "moving this node's sentinel to %s", own->sentinel);

    /* `kv cluster` may move sentinels to other nodes, so an unlisted sentinel is added only to a group that is too
     * small. */
    bool is_listed = step->sentinels.count < formation->sentinels.count;
    if (own->can_vote || !(is_listed || is_sentinel_needed(formation)))
        return decide(step, FORMATION_DONE, "this node is the member %s", step->name);

    if (!formation->has_primary) /* the list may be outdated */
        return decide(step, FORMATION_WAIT, "waiting for a primary");
    if (is_listed && is_outside_voters(formation)) /* adding it again would undo a removal by `kv cluster` */
        return decide(step, FORMATION_WAIT, "waiting for the slot map to omit this node's sentinel");
    return join_sentinels(formation, step);
}

/* If the node's name leads elsewhere, the address of its sentinel may belong to a new member. */
static bool stay_removed(const struct formation *formation, struct formation_step *step)
{
    add_other_sentinels(step, &formation->voters, formation->own.sentinel);
    if (formation->own.can_vote && formation->may_remove_sentinel && step->sentinels.count &&
        find_own_report(formation) >= 0)
        return decide(step, FORMATION_REMOVE_SENTINEL,
                      "this node was removed from its store, and is removing its sentinel");
    return decide(step, FORMATION_WAIT, REMOVAL_TEXT);
}

/* A node that rejected clients here would still replicate, and would stop the store once it is promoted. */
bool formation_is_unmanaged(const struct formation *formation)
{
    const struct formation_report *own = &formation->own;
    return own->shard && !own->cluster &&
           (own->has_keys || formation->has_unmanaged_shard || has_unmanaged_member(formation));
}

/* Decides this node's next step from the current reports. Always returns true: if no step is safe, the decision is
 * FORMATION_WAIT, with the reason for the operator. */
static bool plan(const struct formation *formation, struct formation_step *step)
{
    const struct formation_report *own = &formation->own;

    if (own->error[0])
        return decide(step, FORMATION_WAIT, "%s", own->error);
    if (formation->is_removed && !formation->has_primary)
        return stay_removed(formation, step);
    if (formation_is_unmanaged(formation))
        return decide(step, FORMATION_SERVE,
                      "the setting has no effect yet, because this shard was set up without it. Stop its sentinels, "
                      "run `kv sentinel release` at the primary, and then `kv cluster create %s`",
                      own->list);
    if (has_foreign_keys(own) || (own->sentinel[0] && !own->shard && !own->cluster))
        return reject_foreign("this node", step);

    /* No step is taken on a list that names one node twice, or two stores. */
    if (reject_duplicates(formation, step) || reject_two_stores(formation, step))
        return true;
    int self = find_self(formation);
    if (self < 0)
        return await_name(formation, step);
    step->name = formation->names[self];

    /* The node continues from the last stage that it has reached, so a crash needs no recovery. */
    if (own->cluster)
        return restore_sentinel(formation, (uint32_t)self, step);
    if (own->shard)
        return create_cluster(formation, (uint32_t)self, step);
    return join_existing(formation, step) || create_shard(formation, (uint32_t)self, step);
}

void formation_plan(const struct formation *formation, struct formation_step *ret_step)
{
    *ret_step = (struct formation_step){0};
    bool is_decided = plan(formation, ret_step);
    CHECK(is_decided);
}
