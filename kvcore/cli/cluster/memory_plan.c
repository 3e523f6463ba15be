/* The unit of a plan is a group: one slot, or the slots that hard links tie together. A group is large if it exceeds
 * the precision of the plan, a twentieth of the smallest fair share. Two steps alternate until neither changes
 * anything, so a second plan finds nothing to do:
 *
 * 1. A shard whose large groups alone exceed the tolerance gives some away, smallest first. Small groups are ignored
 *    here, because step 2 moves them out of the way.
 * 2. Each shard gets a goal: the common fill, or its large groups if those are more. Groups move from shards above
 *    their goal to shards below it, so hardly more than the surplus is moved.
 *
 * Step 2 prefers groups whose move also evens out the slots of their range, then groups outside all spread directories,
 * and makes a spread directory's range less even only if that is not enough.
 */
#include "kvcore/cli/cluster/memory_plan.h"

#include "kvcore/base/check.h"

#include <stdlib.h>

enum {
    ROUNDS_MAX = 256,
    GAIN_MIN_BYTES = 16 << 10,
    ROOT_RANGE = SPREAD_DIRS_MAX, /* the slots outside all ranges; the others are indexed like the map's directories */
    NEARLY_EMPTY_PERCENT = 10,
    NEARLY_EMPTY_BYTES = 64 << 20,
    NEARLY_FULL_PERCENT = 90,
};

static const double PRECISION = 0.05, TOLERANCE = 1 + MEMORY_TOLERANCE_PERCENT / 100.0;

enum preference { EVENS_RANGE, OUTSIDE_RANGES, ANY_GROUP };

struct group {
    double bytes;
    uint16_t slot;          /* the lowest */
    uint16_t origin, owner; /* shard indexes before and after the plan */
    uint8_t range;
    bool is_large;
};

struct bin {
    double limit, initial, bytes, large, goal;
    double room; /* for arriving groups; what leaves may do so last, and adds nothing */
    int range_groups[ROOT_RANGE + 1];
};

struct packing {
    struct group groups[SLOTS]; /* large ones first, largest first; then by descending slot, for contiguous ranges */
    struct bin bins[SHARDS_MAX];
    unsigned group_count, large_count, bin_count;
    int range_groups[ROOT_RANGE + 1];
    double limit, fill, small_max;
    bool lacks_room;
};

/* --- setting up --- */

static uint8_t range_of(const struct spread_table *table, unsigned slot)
{
    for (uint8_t i = 0; i < table->count; i++)
        if (table->dirs[i].count > 1 && slot - table->dirs[i].first < table->dirs[i].count)
            return i;
    return ROOT_RANGE;
}

static void collect_groups(struct packing *packing, const struct slot_map *map, struct link_groups *links,
                           const uint64_t *slot_bytes)
{
    struct group *groups = packing->groups;
    for (uint16_t slot = 0; slot < SLOTS; slot++) {
        uint16_t owner = (uint16_t)(slot_map_shard(map, map->owners[slot]) - map->shards);
        groups[slot] = (struct group){.slot = slot, .origin = owner, .owner = owner, .range = ROOT_RANGE};
        struct group *group = &groups[link_groups_find(links, slot)];
        group->bytes += (double)slot_bytes[slot];
        if (group->range == ROOT_RANGE)
            group->range = range_of(&map->spreads, slot);
    }
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (link_groups_find(links, slot) == slot)
            groups[packing->group_count++] = groups[slot];
}

static int compare_groups(const void *a, const void *b)
{
    const struct group *one = a, *other = b;
    if ((one->is_large || other->is_large) && one->bytes != other->bytes)
        return one->bytes > other->bytes ? -1 : 1;
    return other->slot - one->slot;
}

/* Adds a group to its owner's sums, or subtracts it if `sign` is -1. */
static void count_group(struct packing *packing, const struct group *group, int sign)
{
    struct bin *bin = &packing->bins[group->owner];
    bin->bytes += sign * group->bytes;
    bin->large += group->is_large ? sign * group->bytes : 0;
    bin->room -= group->owner != group->origin ? sign * group->bytes : 0;
    bin->range_groups[group->range] += sign;
}

static void fill_bins(struct packing *packing, const struct shard_memory *shards)
{
    double total = 0, limit_min = (double)shards[0].limit_bytes;
    for (unsigned i = 0; i < packing->bin_count; i++) {
        struct bin *bin = &packing->bins[i];
        bin->limit = (double)shards[i].limit_bytes;
        bin->room = bin->limit * MEMORY_FILL_MAX_PERCENT / 100 - (double)shards[i].used_bytes;
        packing->limit += bin->limit;
        limit_min = bin->limit < limit_min ? bin->limit : limit_min;
    }
    for (unsigned i = 0; i < packing->group_count; i++)
        total += packing->groups[i].bytes;
    packing->fill = total / packing->limit;
    packing->small_max = PRECISION * packing->fill * limit_min;
    for (struct group *group = packing->groups; group < packing->groups + packing->group_count; group++) {
        group->is_large = group->bytes > packing->small_max;
        packing->large_count += group->is_large;
        packing->range_groups[group->range]++;
        packing->bins[group->owner].initial += group->bytes;
        count_group(packing, group, 1);
    }
    qsort(packing->groups, packing->group_count, sizeof *packing->groups, compare_groups);
}

static bool has_room(struct packing *packing, const struct group *group, const struct bin *bin)
{
    bool fits = bin == &packing->bins[group->origin] || group->bytes <= bin->room;
    packing->lacks_room |= !fits;
    return fits;
}

static void move_group(struct packing *packing, struct group *group, const struct bin *to)
{
    count_group(packing, group, -1);
    group->owner = (uint16_t)(to - packing->bins);
    count_group(packing, group, 1);
}

/* --- step 1: large groups --- */

/* Prefers the emptiest of the shards that stay within the tolerance, because it has the least to pass on. */
static const struct bin *find_bin_for_large(struct packing *packing, const struct group *group)
{
    const struct bin *from = &packing->bins[group->owner], *best = NULL;
    double best_fill = 0, tolerated = TOLERANCE * packing->fill;
    for (const struct bin *bin = packing->bins; bin < packing->bins + packing->bin_count; bin++) {
        double fill = (bin->large + group->bytes) / bin->limit;
        if (fill > (1 - PRECISION) * from->large / from->limit || !has_room(packing, group, bin))
            continue;
        fill = fill < tolerated ? tolerated : fill;
        if (!best || fill < best_fill || (fill == best_fill && bin->bytes / bin->limit < best->bytes / best->limit)) {
            best = bin;
            best_fill = fill;
        }
    }
    return best;
}

static bool place_large_groups(struct packing *packing)
{
    bool has_moved = false;
    for (unsigned i = packing->large_count; i-- > 0;) {
        struct group *group = &packing->groups[i];
        const struct bin *from = &packing->bins[group->owner], *to;
        if (from->large > TOLERANCE * packing->fill * from->limit && (to = find_bin_for_large(packing, group))) {
            move_group(packing, group, to);
            has_moved = true;
        }
    }
    return has_moved;
}

/* --- step 2: leveling --- */

/* A shard that keeps more than the tolerance allows lowers the goal of the others. */
static void set_goals(struct packing *packing)
{
    double bytes = packing->fill * packing->limit, limit = packing->limit;
    for (struct bin *bin = packing->bins; bin < packing->bins + packing->bin_count; bin++) {
        bin->goal = bin->large > TOLERANCE * packing->fill * bin->limit ? bin->large : 0;
        bytes -= bin->goal;
        limit -= bin->goal ? bin->limit : 0;
    }
    for (struct bin *bin = packing->bins; bin < packing->bins + packing->bin_count; bin++)
        if (!bin->goal)
            bin->goal = bytes / limit * bin->limit;
}

/* Returns how many more groups of a range the shard has than corresponds to its limit. */
static double range_surplus(const struct packing *packing, const struct bin *bin, unsigned range)
{
    return bin->range_groups[range] - packing->range_groups[range] * bin->limit / packing->limit;
}

/* Each such move lowers the sum of the squared distances from the goals. Shards that are almost level are left alone,
 * especially at the cost of a range's evenness. */
static bool levels(const struct packing *packing, const struct group *group, const struct bin *to,
                   enum preference preference)
{
    const struct bin *from = &packing->bins[group->owner];
    double surplus = from->bytes - from->goal, deficit = to->goal - to->bytes;
    if (group->is_large && (group->bytes > surplus + packing->small_max || group->bytes > deficit + packing->small_max))
        return false;
    return deficit >= 1 && surplus + deficit >= group->bytes + 1 &&
           surplus + deficit > packing->small_max / (preference == ANY_GROUP ? 2 : 5);
}

/* An empty slot moves along with its neighbors, so that new keys follow the data. */
static bool may_leave(const struct packing *packing, const struct group *group, enum preference preference)
{
    const struct bin *from = &packing->bins[group->owner];
    if (from->bytes < from->goal + 1 || (group->is_large && from->goal == from->large))
        return false;
    if (preference == EVENS_RANGE)
        return range_surplus(packing, from, group->range) > 0.5;
    return group->bytes && (preference == ANY_GROUP || group->range == ROOT_RANGE);
}

static bool level_bins(struct packing *packing, enum preference preference)
{
    bool has_moved = false;
    for (struct group *group = packing->groups; group < packing->groups + packing->group_count; group++) {
        if (!may_leave(packing, group, preference))
            continue;
        for (const struct bin *to = packing->bins + packing->bin_count; to-- > packing->bins;) {
            if (!levels(packing, group, to, preference) ||
                (preference == EVENS_RANGE && range_surplus(packing, to, group->range) > -0.5) ||
                !has_room(packing, group, to))
                continue;
            move_group(packing, group, to);
            has_moved = true;
            break;
        }
    }
    return has_moved;
}

/* --- the plan --- */

static bool is_worthwhile(const struct packing *packing)
{
    for (const struct bin *bin = packing->bins; bin < packing->bins + packing->bin_count; bin++) {
        double change = bin->bytes > bin->initial ? bin->bytes - bin->initial : bin->initial - bin->bytes;
        if (change > PRECISION * packing->fill * bin->limit && change > GAIN_MIN_BYTES)
            return true;
    }
    return false;
}

static void find_obstacle(const struct packing *packing, const struct slot_map *map, struct link_groups *links,
                          struct memory_plan *plan)
{
    const struct bin *fullest = packing->bins;
    const struct group *largest = NULL;
    for (const struct bin *bin = packing->bins; bin < packing->bins + packing->bin_count; bin++)
        if (bin->bytes / bin->limit > fullest->bytes / fullest->limit)
            fullest = bin;
    if (fullest->bytes <= TOLERANCE * packing->fill * fullest->limit + GAIN_MIN_BYTES)
        return;
    for (const struct group *group = packing->groups; group < packing->groups + packing->group_count; group++)
        if (&packing->bins[group->owner] == fullest && (!largest || group->bytes > largest->bytes))
            largest = group;
    CHECK(largest);
    for (unsigned slot = largest->slot; slot < SLOTS; slot++)
        if (link_groups_find(links, slot) == largest->slot)
            slot_set_add(&plan->obstacle.slots, slot);
    plan->obstacle.bytes = (uint64_t)largest->bytes;
    plan->obstacle.shard = map->shards[largest->owner].number;
    plan->obstacle.fair_bytes = (uint64_t)(packing->fill * fullest->limit);
}

void memory_plan_make(const struct slot_map *map, struct link_groups *links, const uint64_t slot_bytes[SLOTS],
                      const struct shard_memory *shards, struct memory_plan *ret_plan)
{
    struct packing *packing = calloc(1, sizeof *packing);
    CHECK(packing && !map->migration_count);
    packing->bin_count = map->shard_count;
    collect_groups(packing, map, links, slot_bytes);
    fill_bins(packing, shards);
    bool has_moved = true;
    for (int round = 0; has_moved && round < ROUNDS_MAX; round++) {
        set_goals(packing);
        has_moved = place_large_groups(packing) || level_bins(packing, EVENS_RANGE) ||
                    level_bins(packing, OUTSIDE_RANGES) || level_bins(packing, ANY_GROUP);
    }
    bool is_kept = is_worthwhile(packing);
    *ret_plan = (struct memory_plan){.lacks_room = packing->lacks_room};
    for (struct group *group = packing->groups; group < packing->groups + packing->group_count; group++)
        if (!is_kept)
            move_group(packing, group, &packing->bins[group->origin]);
        else if (group->owner != group->origin)
            ret_plan->plan.targets[group->slot] = (uint16_t)map->shards[group->owner].number;
    for (unsigned slot = 0; slot < SLOTS; slot++)
        ret_plan->plan.targets[slot] = ret_plan->plan.targets[link_groups_find(links, slot)];
    find_obstacle(packing, map, links, ret_plan);
    free(packing);
}

/* --- judging the balance --- */

static double fill_of(const struct shard_memory *shard)
{
    return (double)shard->used_bytes / (double)shard->limit_bytes;
}

/* Returns the fill of all shards together, without the one at `excluded`. */
static double common_fill(const struct shard_memory *shards, uint32_t count, uint32_t excluded)
{
    double used = 0, limit = 0;
    for (uint32_t i = 0; i < count; i++) {
        used += i == excluded ? 0 : (double)shards[i].used_bytes;
        limit += i == excluded ? 0 : (double)shards[i].limit_bytes;
    }
    return used / limit;
}

uint64_t memory_fair_bytes(const struct shard_memory *shards, uint32_t count, uint32_t index)
{
    return (uint64_t)(common_fill(shards, count, count) * (double)shards[index].limit_bytes);
}

static bool is_nearly_empty(const struct shard_memory *shard)
{
    return 100 * fill_of(shard) < NEARLY_EMPTY_PERCENT && shard->used_bytes < NEARLY_EMPTY_BYTES;
}

/* A full shard cannot get fuller: it evicts or rejects. A smaller lead is therefore enough. */
int memory_find_overfull(const struct shard_memory *shards, uint32_t count)
{
    int fullest = -1;
    for (uint32_t i = 0; count > 1 && i < count; i++)
        if (!is_nearly_empty(&shards[i]) && (fullest < 0 || fill_of(&shards[i]) > fill_of(&shards[fullest])))
            fullest = (int)i;
    if (fullest < 0)
        return -1;
    double fill = fill_of(&shards[fullest]), lead = 100 * fill >= NEARLY_FULL_PERCENT ? 1.4 : 2;
    return fill >= lead * common_fill(shards, count, (uint32_t)fullest) ? fullest : -1;
}

bool memory_explains_range(const struct slot_map *map, const struct shard_memory *shards, const struct spread_dir *dir)
{
    double fill = common_fill(shards, map->shard_count, map->shard_count), fill_min = fill;
    bool has_data = false;
    for (uint32_t i = 0; i < map->shard_count; i++) {
        has_data |= (double)shards[i].used_bytes > (double)GAIN_MIN_BYTES / PRECISION;
        if (range_slots_of(map, dir, map->shards[i].number) * map->shard_count < dir->count &&
            fill_of(&shards[i]) < fill_min)
            fill_min = fill_of(&shards[i]);
    }
    for (uint32_t i = 0; i < map->shard_count; i++)
        if (range_slots_of(map, dir, map->shards[i].number) * map->shard_count > dir->count &&
            fill_of(&shards[i]) > TOLERANCE * TOLERANCE * fill_min)
            return false;
    return has_data;
}
