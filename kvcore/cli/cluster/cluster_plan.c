#include "kvcore/cli/cluster/cluster_plan.h"

#include "kvcore/base/check.h"
#include "kvcore/topology/sentinel_count.h"

#include <ctype.h>
#include <stdlib.h>

/* --- hard-link groups --- */

void link_groups_init(struct link_groups *links)
{
    for (unsigned slot = 0; slot < SLOTS; slot++)
        links->parents[slot] = (uint16_t)slot;
}

unsigned link_groups_find(struct link_groups *links, unsigned slot)
{
    while (links->parents[slot] != slot)
        slot = links->parents[slot] = links->parents[links->parents[slot]];
    return slot;
}

void link_groups_union(struct link_groups *links, unsigned slot, unsigned other)
{
    unsigned a = link_groups_find(links, slot), b = link_groups_find(links, other);
    links->parents[a > b ? a : b] = (uint16_t)(a > b ? b : a);
}

/* --- shares --- */

/* A plan under construction. Shards are identified by their index in the map.
 *
 * The plan is built in passes, each of which evens out one range of slots: that of each spread directory, and last that
 * of the root, which is all slots. A pass fixes the groups that touch its range, so no later pass undoes its work. */
struct plan_builder {
    const struct slot_map *map;
    struct link_groups *links;
    uint16_t owners[SLOTS]; /* index of each slot's planned owner */
    int totals[SHARDS_MAX]; /* slots of each shard, in all ranges */
    struct slot_set linked; /* slots whose group has other slots */
    struct slot_set fixed;  /* groups that an earlier pass has placed, by their lowest slot */
    /* The current pass. */
    unsigned first, end;
    uint16_t group_sizes[SLOTS]; /* slots in the range of each group that may move, stored at its lowest slot */
    int counts[SHARDS_MAX], shares[SHARDS_MAX];
    bool is_stuck[SHARDS_MAX]; /* above its share, but has only groups that fit nowhere else */
};

static unsigned index_of(const struct slot_map *map, uint32_t shard)
{
    return (unsigned)(slot_map_shard(map, shard) - map->shards);
}

/* Returns the migration that is moving `slot`, or NULL. */
static const struct map_migration *migration_of_slot(const struct slot_map *map, unsigned slot)
{
    const struct map_migration *migration = slot_map_migration_of(map, map->owners[slot]);
    return migration && slot_set_has(&migration->slots, slot) ? migration : NULL;
}

static void builder_begin(struct plan_builder *builder, const struct slot_map *map, struct link_groups *links)
{
    *builder = (struct plan_builder){.map = map, .links = links};
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        const struct map_migration *migration = migration_of_slot(map, slot);
        builder->owners[slot] = (uint16_t)index_of(map, migration ? migration->to : map->owners[slot]);
        builder->totals[builder->owners[slot]]++;
        unsigned group = link_groups_find(links, slot);
        if (group != slot) {
            slot_set_add(&builder->linked, slot);
            slot_set_add(&builder->linked, group);
        }
    }
}

static void begin_pass(struct plan_builder *builder, const struct spread_dir *dir)
{
    builder->first = dir->first;
    builder->end = dir->first + dir->count;
    memset(builder->group_sizes, 0, sizeof builder->group_sizes);
    memset(builder->counts, 0, sizeof builder->counts);
    memset(builder->is_stuck, 0, sizeof builder->is_stuck);
    for (unsigned slot = builder->first; slot < builder->end; slot++) {
        unsigned group = link_groups_find(builder->links, slot);
        builder->counts[builder->owners[slot]]++;
        builder->group_sizes[group] += !slot_set_has(&builder->fixed, group);
    }
    for (unsigned slot = builder->first; slot < builder->end; slot++)
        slot_set_add(&builder->fixed, link_groups_find(builder->links, slot));
}

/* Iterates over the directories that get a pass, the root last. *at starts at 0. Returns NULL at the end. */
static const struct spread_dir *next_pass(const struct slot_map *map, uint32_t *at)
{
    const struct spread_table *table = &map->spreads;
    while (*at < table->count && table->dirs[*at].count == 1)
        ++*at;
    uint32_t index = (*at)++;
    return index < table->count ? &table->dirs[index] : index == table->count ? &spread_root : NULL;
}

static void builder_end(const struct plan_builder *builder, struct plan *ret_plan)
{
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        uint32_t target = builder->map->shards[builder->owners[slot]].number;
        ret_plan->targets[slot] =
            target != builder->map->owners[slot] || migration_of_slot(builder->map, slot) ? (uint16_t)target : 0;
    }
}

static int deficit_of(const struct plan_builder *builder, unsigned index)
{
    return builder->shares[index] - builder->counts[index];
}

static void assign_slot(struct plan_builder *builder, unsigned slot, unsigned index)
{
    int is_in_range = slot >= builder->first && slot < builder->end;
    builder->counts[builder->owners[slot]] -= is_in_range;
    builder->counts[index] += is_in_range;
    builder->totals[builder->owners[slot]]--;
    builder->totals[index]++;
    builder->owners[slot] = (uint16_t)index;
}

static void assign_group(struct plan_builder *builder, unsigned group, unsigned index)
{
    for (unsigned slot = group; slot < SLOTS; slot++)
        if (link_groups_find(builder->links, slot) == group)
            assign_slot(builder, slot, index);
}

/* Compares two shards by `counts`, and if those are equal by their slots outside the range. The remainders of many
 * ranges thus go to different shards. */
static int compare_shards(const struct plan_builder *builder, const int *counts, unsigned one, unsigned other)
{
    if (counts[one] != counts[other])
        return counts[one] - counts[other];
    return (builder->totals[one] - builder->counts[one]) - (builder->totals[other] - builder->counts[other]);
}

/* Returns the shard with the fewest slots, other than `excluded`. */
static unsigned smallest_shard(const struct plan_builder *builder, const int *counts, unsigned excluded)
{
    unsigned best = excluded == 0;
    for (unsigned index = 0; index < builder->map->shard_count; index++)
        if (index != excluded && compare_shards(builder, counts, index, best) < 0)
            best = index;
    return best;
}

/* Moves ungrouped slots from shards above their share to shards below it. Slots and shards are both taken from the end,
 * so that each shard gets few ranges. */
static void assign_single_slots(struct plan_builder *builder)
{
    int index = (int)builder->map->shard_count - 1;
    for (unsigned slot = builder->end; slot-- > builder->first;) {
        while (index >= 0 && deficit_of(builder, (unsigned)index) <= 0)
            index--;
        if (index >= 0 && builder->group_sizes[slot] && !slot_set_has(&builder->linked, slot) &&
            deficit_of(builder, builder->owners[slot]) < 0)
            assign_slot(builder, slot, (unsigned)index);
    }
}

/* The remainder of the division stays with the shards that have the most slots in the range, so that it need not move.
 * Among equal shards it goes to those with the fewest slots elsewhere. */
static void share_evenly(struct plan_builder *builder)
{
    unsigned count = builder->map->shard_count, sharers = count, slots = builder->end - builder->first;
    for (unsigned index = 0; index < count; index++) {
        sharers -= builder->is_stuck[index];
        slots -= builder->is_stuck[index] ? (unsigned)builder->counts[index] : 0;
    }
    CHECK(sharers); /* the shards cannot all be above their shares */
    for (unsigned index = 0; index < count; index++) {
        unsigned larger = 0;
        for (unsigned other = 0; other < count; other++) {
            int lead = builder->counts[other] - builder->counts[index];
            lead = lead ? lead : builder->totals[index] - builder->totals[other];
            larger += !builder->is_stuck[other] && (lead > 0 || (lead == 0 && other < index));
        }
        builder->shares[index] =
            builder->is_stuck[index] ? builder->counts[index] : (int)(slots / sharers + (larger < slots % sharers));
    }
}

static bool mark_stuck(struct plan_builder *builder)
{
    bool has_marked = false;
    for (unsigned index = 0; index < builder->map->shard_count; index++)
        if (deficit_of(builder, index) < 0)
            has_marked = builder->is_stuck[index] = true;
    return has_marked;
}

static bool may_move_group(const struct plan_builder *builder, unsigned group)
{
    return builder->group_sizes[group] && slot_set_has(&builder->linked, group);
}

/* Moves a group only if that reduces the imbalance between the two shards. */
static bool assign_groups(struct plan_builder *builder)
{
    bool has_assigned = false;
    for (unsigned group = 0; group < SLOTS; group++) {
        unsigned from = builder->owners[group];
        if (!may_move_group(builder, group) || deficit_of(builder, from) >= 0)
            continue;
        unsigned to = smallest_shard(builder, builder->counts, from);
        if (builder->counts[from] - builder->counts[to] <= builder->group_sizes[group])
            continue;
        assign_group(builder, group, to);
        has_assigned = true;
    }
    return has_assigned;
}

static void balance_range(struct plan_builder *builder, const struct spread_dir *dir)
{
    begin_pass(builder, dir);
    do { /* each iteration reduces the sum of the squared counts, or excludes a shard */
        share_evenly(builder);
        assign_single_slots(builder);
    } while (assign_groups(builder) || mark_stuck(builder));
}

void plan_rebalance(const struct slot_map *map, struct link_groups *links, struct plan *ret_plan)
{
    struct plan_builder builder;
    const struct spread_dir *dir;
    builder_begin(&builder, map, links);
    for (uint32_t at = 0; (dir = next_pass(map, &at));)
        balance_range(&builder, dir);
    builder_end(&builder, ret_plan);
}

void plan_distribute(const struct slot_map *map, struct link_groups *links, const struct spread_dir *dir,
                     struct plan *ret_plan)
{
    struct plan_builder builder;
    const struct spread_dir *earlier;
    builder_begin(&builder, map, links);
    for (uint32_t at = 0; (earlier = next_pass(map, &at)) && earlier != dir;)
        begin_pass(&builder, earlier); /* fixes the same groups as plan_rebalance, so that the two agree */
    balance_range(&builder, dir);
    builder_end(&builder, ret_plan);
}

static void drain_range(struct plan_builder *builder, const struct spread_dir *dir, unsigned leaving)
{
    begin_pass(builder, dir);
    for (unsigned group = 0; group < SLOTS; group++)
        if (may_move_group(builder, group) && builder->owners[group] == leaving)
            assign_group(builder, group, smallest_shard(builder, builder->counts, leaving));
    memcpy(builder->shares, builder->counts, sizeof builder->shares);
    for (; builder->shares[leaving]; builder->shares[leaving]--)
        builder->shares[smallest_shard(builder, builder->shares, leaving)]++;
    assign_single_slots(builder);
}

void plan_drain(const struct slot_map *map, struct link_groups *links, uint32_t shard, struct plan *ret_plan)
{
    struct plan_builder builder;
    const struct spread_dir *dir;
    unsigned leaving = index_of(map, shard);
    CHECK(map->shard_count > 1);
    builder_begin(&builder, map, links);
    for (uint32_t at = 0; (dir = next_pass(map, &at));)
        drain_range(&builder, dir, leaving);
    for (unsigned slot = 0; slot < SLOTS; slot++) /* a migration in progress may have split a group */
        if (builder.owners[slot] == leaving)
            assign_slot(&builder, slot, builder.owners[link_groups_find(links, slot)]);
    builder_end(&builder, ret_plan);
}

/* Extends `slots` to whole hard-link groups. */
static void add_linked_slots(struct link_groups *links, struct slot_set *slots)
{
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (slot_set_has(slots, slot))
            slot_set_add(slots, link_groups_find(links, slot));
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (slot_set_has(slots, link_groups_find(links, slot)))
            slot_set_add(slots, slot);
}

void plan_move(const struct slot_map *map, struct link_groups *links, const struct slot_set *slots, uint32_t to,
               struct plan *ret_plan)
{
    struct slot_set all = *slots;
    add_linked_slots(links, &all);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        ret_plan->targets[slot] =
            slot_set_has(&all, slot) && (map->owners[slot] != to || migration_of_slot(map, slot)) ? (uint16_t)to : 0;
}

unsigned range_slots_of(const struct slot_map *map, const struct spread_dir *dir, uint32_t shard)
{
    unsigned count = 0;
    for (unsigned slot = dir->first; slot < dir->first + dir->count; slot++)
        count += map->owners[slot] == shard;
    return count;
}

bool range_is_even(const struct slot_map *map, const struct spread_dir *dir)
{
    for (uint32_t i = 0; i < map->shard_count; i++) {
        unsigned count = range_slots_of(map, dir, map->shards[i].number);
        unsigned error = (unsigned)abs((int)(count * map->shard_count) - (int)dir->count); /* times the shard count */
        if (error > map->shard_count && error > dir->count / 10)
            return false;
    }
    return true;
}

/* --- batches --- */

unsigned plan_update(struct plan *plan, const struct slot_map *map)
{
    unsigned left = 0;
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        if (plan->targets[slot] == map->owners[slot] && !migration_of_slot(map, slot))
            plan->targets[slot] = 0;
        left += plan->targets[slot] != 0;
    }
    return left;
}

/* Counts a slot against the batch's limit for the spread directory whose range has it. Returns false at that limit. */
static bool count_range_slot(const struct spread_table *table, unsigned slot, unsigned counts[SPREAD_DIRS_MAX])
{
    for (uint32_t i = 0; i < table->count; i++)
        if (table->dirs[i].count > 1 && slot - table->dirs[i].first < table->dirs[i].count)
            return counts[i]++ < PLAN_BATCH_RANGE_SLOTS;
    return true;
}

bool plan_next(const struct plan *plan, const struct slot_map *map, struct link_groups *links,
               struct map_migration *ret_migration)
{
    unsigned range_counts[SPREAD_DIRS_MAX] = {0};
    int slot = SLOTS - 1;
    while (slot >= 0 &&
           (!plan->targets[slot] || plan->targets[slot] == map->owners[slot] ||
            slot_map_migration_of(map, map->owners[slot]) || slot_map_migration_of(map, plan->targets[slot])))
        slot--;
    if (slot < 0)
        return false;
    *ret_migration = (struct map_migration){.from = map->owners[slot], .to = plan->targets[slot]};
    for (unsigned count = 0; slot >= 0 && count < PLAN_BATCH_SLOTS; slot--) {
        if (map->owners[slot] != ret_migration->from || plan->targets[slot] != ret_migration->to ||
            !count_range_slot(&map->spreads, (unsigned)slot, range_counts))
            continue;
        slot_set_add(&ret_migration->slots, (unsigned)slot);
        count++;
    }
    add_linked_slots(links, &ret_migration->slots);
    /* the link may be gone by now, and its slots on different shards */
    for (unsigned other = 0; other < SLOTS; other++)
        if (map->owners[other] != ret_migration->from)
            slot_set_remove(&ret_migration->slots, other);
    return true;
}

/* --- sentinels --- */

/* Rates how close a node is to the nodes already chosen. Lower is better. */
static unsigned colocation_score(const struct plan_node *node, const struct plan_node *const *chosen, size_t count)
{
    unsigned machine = 0, host = 0, shard = 0;
    for (size_t i = 0; i < count; i++) {
        machine += chosen[i]->machine == node->machine;
        host += chosen[i]->host == node->host;
        shard += chosen[i]->shard == node->shard;
    }
    return machine << 12 | host << 8 | !node->is_sentinel << 4 | shard;
}

static size_t count_machines(const struct plan_node *nodes, size_t count)
{
    size_t machines = 0;
    for (size_t i = 0, first; i < count; i++) {
        for (first = 0; nodes[first].machine != nodes[i].machine;)
            first++;
        machines += first == i;
    }
    return machines;
}

void plan_sentinels(struct plan_node *nodes, size_t count, uint32_t others, uint32_t members)
{
    const struct plan_node *chosen[SENTINELS_MANY];
    size_t hosts = members ? members : count_machines(nodes, count) + others;
    size_t wanted = hosts >= SENTINELS_MANY ? SENTINELS_MANY : SENTINELS_FEW;
    size_t kept = 0;
    for (size_t i = 0; i < count; i++) {
        nodes[i].is_chosen = false;
        kept += members && nodes[i].is_sentinel && kept < wanted;
    }
    for (size_t taken = 0; (taken + others < wanted || taken < kept) && taken < count; taken++) {
        struct plan_node *best = NULL;
        for (struct plan_node *node = nodes; node < nodes + count; node++)
            if (!node->is_chosen &&
                (!best || colocation_score(node, chosen, taken) < colocation_score(best, chosen, taken)))
                best = node;
        CHECK(best);
        best->is_chosen = true;
        chosen[taken] = best;
    }
}

/* --- slots as text --- */

/* Returns SLOTS if the text is not a valid slot. */
static unsigned read_slot(const char **text)
{
    char *end;
    if (!isdigit((unsigned char)**text))
        return SLOTS;
    unsigned long slot = strtoul(*text, &end, 10);
    *text = end;
    return slot < SLOTS ? (unsigned)slot : SLOTS;
}

bool slots_parse(const char *text, struct slot_set *slots)
{
    do {
        unsigned first = read_slot(&text), last = first;
        if (*text == '-') {
            text++;
            last = read_slot(&text);
        }
        if (last == SLOTS || first > last || (*text && *text != ','))
            return false;
        while (first <= last)
            slot_set_add(slots, first++);
    } while (*text++);
    return true;
}
