#include "kvcore/cli/cluster/cluster_plan.h"

#include "kvcore/base/check.h"

#include <ctype.h>
#include <stdlib.h>

/* --- ties --------------------------------------------------------------------------------------------------------- */

void ties_init(struct ties *ties)
{
    for (unsigned slot = 0; slot < SLOTS; slot++)
        ties->parents[slot] = (uint16_t)slot;
}

unsigned ties_group(struct ties *ties, unsigned slot)
{
    while (ties->parents[slot] != slot)
        slot = ties->parents[slot] = ties->parents[ties->parents[slot]];
    return slot;
}

void ties_join(struct ties *ties, unsigned slot, unsigned other)
{
    unsigned a = ties_group(ties, slot), b = ties_group(ties, other);
    ties->parents[a > b ? a : b] = (uint16_t)(a > b ? b : a);
}

/* --- shares ------------------------------------------------------------------------------------------------------- */

/* A plan in the making. Shards are named by their places in the map. */
struct draft {
    const struct slot_map *map;
    struct ties *ties;
    uint16_t places[SLOTS]; /* of each slot's owner */
    uint16_t sizes[SLOTS];  /* of each group, at its lowest slot */
    int counts[SHARDS_MAX], shares[SHARDS_MAX];
    bool is_stuck[SHARDS_MAX]; /* above its share, with nothing but groups that fit nowhere else */
};

static unsigned place_of(const struct slot_map *map, uint32_t shard)
{
    return (unsigned)(slot_map_shard(map, shard) - map->shards);
}

/* The move that carries the slot now; NULL: none does. */
static const struct map_migration *move_with(const struct slot_map *map, unsigned slot)
{
    const struct map_migration *move = slot_map_migration_of(map, map->owners[slot]);
    return move && slot_set_has(&move->slots, slot) ? move : NULL;
}

static void draft_begin(struct draft *draft, const struct slot_map *map, struct ties *ties)
{
    *draft = (struct draft){.map = map, .ties = ties};
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        const struct map_migration *move = move_with(map, slot);
        draft->places[slot] = (uint16_t)place_of(map, move ? move->to : map->owners[slot]);
        draft->counts[draft->places[slot]]++;
        draft->sizes[ties_group(ties, slot)]++;
    }
}

static void draft_end(const struct draft *draft, struct plan *ret_plan)
{
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        uint32_t target = draft->map->shards[draft->places[slot]].number;
        ret_plan->targets[slot] =
            target != draft->map->owners[slot] || move_with(draft->map, slot) ? (uint16_t)target : 0;
    }
}

static int lack_of(const struct draft *draft, unsigned place) { return draft->shares[place] - draft->counts[place]; }

static void give(struct draft *draft, unsigned slot, unsigned place)
{
    draft->counts[draft->places[slot]]--;
    draft->counts[place]++;
    draft->places[slot] = (uint16_t)place;
}

static void give_group(struct draft *draft, unsigned group, unsigned place)
{
    for (unsigned slot = group; slot < SLOTS; slot++)
        if (ties_group(draft->ties, slot) == group)
            give(draft, slot, place);
}

/* The shard with the fewest slots, beside one. */
static unsigned poorest(const struct draft *draft, const int *counts, unsigned beside)
{
    unsigned best = beside == 0;
    for (unsigned place = 0; place < draft->map->shard_count; place++)
        if (place != beside && counts[place] < counts[best])
            best = place;
    return best;
}

/* Slots without ties go from shards above their share to those below it. Both are taken from the end, so that a shard
 * gets few ranges. */
static void give_singles(struct draft *draft)
{
    int place = (int)draft->map->shard_count - 1;
    for (int slot = SLOTS - 1; slot >= 0; slot--) {
        while (place >= 0 && lack_of(draft, (unsigned)place) <= 0)
            place--;
        if (place >= 0 && draft->sizes[slot] == 1 && lack_of(draft, draft->places[slot]) < 0)
            give(draft, (unsigned)slot, (unsigned)place);
    }
}

/* The slots that do not divide evenly stay with the shards that have the most. */
static void share_evenly(struct draft *draft)
{
    unsigned count = draft->map->shard_count, sharers = count, slots = SLOTS;
    for (unsigned place = 0; place < count; place++) {
        sharers -= draft->is_stuck[place];
        slots -= draft->is_stuck[place] ? (unsigned)draft->counts[place] : 0;
    }
    CHECK(sharers); /* not all can be above their shares */
    for (unsigned place = 0; place < count; place++) {
        unsigned richer = 0;
        for (unsigned other = 0; other < count; other++)
            richer += !draft->is_stuck[other] && (draft->counts[other] > draft->counts[place] ||
                                                  (other < place && draft->counts[other] == draft->counts[place]));
        draft->shares[place] =
            draft->is_stuck[place] ? draft->counts[place] : (int)(slots / sharers + (richer < slots % sharers));
    }
}

static bool mark_stuck(struct draft *draft)
{
    bool has_marked = false;
    for (unsigned place = 0; place < draft->map->shard_count; place++)
        if (lack_of(draft, place) < 0)
            has_marked = draft->is_stuck[place] = true;
    return has_marked;
}

/* A group goes only where that leaves the two shards closer to each other. */
static bool give_groups_that_help(struct draft *draft)
{
    bool has_given = false;
    for (unsigned group = 0; group < SLOTS; group++) {
        unsigned from = draft->places[group];
        if (draft->sizes[group] < 2 || lack_of(draft, from) >= 0)
            continue;
        unsigned to = poorest(draft, draft->counts, from);
        if (draft->counts[from] - draft->counts[to] <= draft->sizes[group])
            continue;
        give_group(draft, group, to);
        has_given = true;
    }
    return has_given;
}

void plan_rebalance(const struct slot_map *map, struct ties *ties, struct plan *ret_plan)
{
    struct draft draft;
    draft_begin(&draft, map, ties);
    do { /* each round makes the sum of the squares of the counts smaller, or leaves a shard out */
        share_evenly(&draft);
        give_singles(&draft);
    } while (give_groups_that_help(&draft) || mark_stuck(&draft));
    draft_end(&draft, ret_plan);
}

void plan_drain(const struct slot_map *map, struct ties *ties, uint32_t shard, struct plan *ret_plan)
{
    struct draft draft;
    unsigned leaving = place_of(map, shard);
    CHECK(map->shard_count > 1);
    draft_begin(&draft, map, ties);
    for (unsigned group = 0; group < SLOTS; group++)
        if (draft.sizes[group] > 1 && draft.places[group] == leaving)
            give_group(&draft, group, poorest(&draft, draft.counts, leaving));
    memcpy(draft.shares, draft.counts, sizeof draft.shares);
    for (; draft.shares[leaving]; draft.shares[leaving]--)
        draft.shares[poorest(&draft, draft.shares, leaving)]++;
    give_singles(&draft);
    for (unsigned slot = 0; slot < SLOTS; slot++) /* a move under way may have split a group */
        if (draft.places[slot] == leaving)
            give(&draft, slot, draft.places[ties_group(ties, slot)]);
    draft_end(&draft, ret_plan);
}

/* Adds the slots that are tied to those of the set. */
static void add_tied(struct ties *ties, struct slot_set *slots)
{
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (slot_set_has(slots, slot))
            slot_set_add(slots, ties_group(ties, slot));
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (slot_set_has(slots, ties_group(ties, slot)))
            slot_set_add(slots, slot);
}

void plan_move(const struct slot_map *map, struct ties *ties, const struct slot_set *slots, uint32_t to,
               struct plan *ret_plan)
{
    struct slot_set all = *slots;
    add_tied(ties, &all);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        ret_plan->targets[slot] =
            slot_set_has(&all, slot) && (map->owners[slot] != to || move_with(map, slot)) ? (uint16_t)to : 0;
}

/* --- pieces ------------------------------------------------------------------------------------------------------- */

unsigned plan_update(struct plan *plan, const struct slot_map *map)
{
    unsigned left = 0;
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        if (plan->targets[slot] == map->owners[slot] && !move_with(map, slot))
            plan->targets[slot] = 0;
        left += plan->targets[slot] != 0;
    }
    return left;
}

bool plan_next(const struct plan *plan, const struct slot_map *map, struct ties *ties, struct map_migration *ret_move)
{
    int slot = SLOTS - 1;
    while (slot >= 0 &&
           (!plan->targets[slot] || plan->targets[slot] == map->owners[slot] ||
            slot_map_migration_of(map, map->owners[slot]) || slot_map_migration_of(map, plan->targets[slot])))
        slot--;
    if (slot < 0)
        return false;
    *ret_move = (struct map_migration){.from = map->owners[slot], .to = plan->targets[slot]};
    for (unsigned count = 0; slot >= 0 && count < PLAN_PIECE_SLOTS; slot--) {
        if (map->owners[slot] != ret_move->from || plan->targets[slot] != ret_move->to)
            continue;
        slot_set_add(&ret_move->slots, (unsigned)slot);
        count++;
    }
    add_tied(ties, &ret_move->slots);
    for (unsigned other = 0; other < SLOTS; other++) /* a tie may be gone by now, and its slots apart */
        if (map->owners[other] != ret_move->from)
            slot_set_remove(&ret_move->slots, other);
    return true;
}

/* --- sentinels ---------------------------------------------------------------------------------------------------- */

/* Lower is better. */
static unsigned crowding_of(const struct plan_node *node, const struct plan_node *const *chosen, size_t count)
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

void plan_sentinels(struct plan_node *nodes, size_t count, uint32_t others)
{
    enum { FEW = 3, MANY = 5 };
    const struct plan_node *chosen[MANY];
    size_t wanted = count_machines(nodes, count) + others >= MANY ? MANY : FEW;
    for (size_t i = 0; i < count; i++)
        nodes[i].is_chosen = false;
    for (size_t taken = 0; taken + others < wanted && taken < count; taken++) {
        struct plan_node *best = NULL;
        for (struct plan_node *node = nodes; node < nodes + count; node++)
            if (!node->is_chosen && (!best || crowding_of(node, chosen, taken) < crowding_of(best, chosen, taken)))
                best = node;
        CHECK(best);
        best->is_chosen = true;
        chosen[taken] = best;
    }
}

/* --- slots as text ------------------------------------------------------------------------------------------------ */

/* SLOTS: there is no slot. */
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

int slots_text(struct buf *out, const struct slot_set *slots, unsigned ranges_max)
{
    unsigned first, last, ranges = 0;
    int rc = 0;
    for (unsigned from = 0; rc == 0 && slot_set_next_range(slots, from, &first, &last); from = last + 1) {
        const char *comma = ranges ? "," : "";
        if (ranges++ == ranges_max)
            return buf_printf(out, "%s...", comma);
        rc = first == last ? buf_printf(out, "%s%u", comma, first) : buf_printf(out, "%s%u-%u", comma, first, last);
    }
    return rc;
}
