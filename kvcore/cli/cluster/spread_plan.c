#include "kvcore/cli/cluster/spread_plan.h"

#include <errno.h>
#include <limits.h>

static void begin_step(const struct slot_map *map, struct bytes key, struct spread_step *step)
{
    *step = (struct spread_step){.key = key, .shard = map->owners[slot_map_key_slot(map, key)]};
}

/* Adds those slots of a range to the step that its shard does not own yet. */
static void add_missing_slots(const struct slot_map *map, unsigned first, unsigned count, struct spread_step *step)
{
    for (unsigned slot = first; slot < first + count; slot++)
        if (map->owners[slot] != step->shard)
            slot_set_add(&step->slots, slot);
}

/* Returns whether the map may change now. Otherwise makes the step the one that has to come first. */
static bool is_ready(const struct slot_map *map, struct spread_step *step)
{
    /* The migration may be moving the directory's name, so it has to end before slots are gathered at its owner. */
    bool is_migrating = slot_map_migration_of(map, step->shard);
    step->kind = is_migrating ? SPREAD_WAIT : SPREAD_GATHER;
    return !is_migrating && !slot_set_count(&step->slots);
}

/* Rates a range for a new directory; lower is better. In order of priority, a range should not overlap another, because
 * the two could not be evened out independently; should need few slots gathered; and should not have the slot of a
 * listed directory's name or of a mere ancestor, whose other contents would migrate with it. */
static unsigned rate_range(const struct slot_map *map, unsigned first, const struct spread_step *step)
{
    unsigned overlaps = 0, missing = 0, names = slot_map_key_slot(map, step->key) - first < SPREAD_RANGE_SLOTS;
    for (const struct spread_dir *dir = map->spreads.dirs; dir < map->spreads.dirs + map->spreads.count; dir++) {
        bool is_overlapping = dir->first < first + SPREAD_RANGE_SLOTS && first < dir->first + dir->count;
        overlaps += is_overlapping && dir->count > 1;
        names += (is_overlapping && dir->count == 1) || slot_map_key_slot(map, dir->key) - first < SPREAD_RANGE_SLOTS;
    }
    for (unsigned slot = first; slot < first + SPREAD_RANGE_SLOTS; slot++)
        missing += map->owners[slot] != step->shard;
    return overlaps << 20 | missing << 8 | names;
}

static unsigned choose_range(const struct slot_map *map, const struct spread_step *step)
{
    unsigned best = 0, best_rating = UINT_MAX;
    for (unsigned first = 0; first < SLOTS; first += SPREAD_RANGE_SLOTS) {
        unsigned rating = rate_range(map, first, step);
        if (rating < best_rating) {
            best = first;
            best_rating = rating;
        }
    }
    return best;
}

/* Lists the directory and its ancestors, top down, as far as the map does not have them. */
static int list_pins(const struct slot_map *map, struct spread_step *step)
{
    for (size_t len = 1; len <= step->key.len; len++) {
        struct bytes prefix = bytes_make(step->key.data, len);
        if ((len < step->key.len && step->key.data[len] != '/') || spread_by_key(&map->spreads, prefix))
            continue;
        if (map->spreads.count + step->pin_count == SPREAD_DIRS_MAX)
            return -ENOSPC;
        step->pins[step->pin_count++].key = prefix;
    }
    return 0;
}

int spread_plan_next_at(const struct slot_map *map, struct bytes key, int first, struct spread_step *ret_step)
{
    const struct spread_dir *dir = spread_by_key(&map->spreads, key);
    struct spread_step step;
    begin_step(map, key, &step);
    int rc = list_pins(map, &step);
    if (rc < 0)
        return rc;
    if (dir && dir->count > 1) {
        step.kind = SPREAD_DISTRIBUTE;
    } else {
        step.first = first < 0 ? choose_range(map, &step) : (unsigned)first;
        add_missing_slots(map, step.first, SPREAD_RANGE_SLOTS, &step);
        if (dir)
            add_missing_slots(map, dir->first, dir->count, &step);
        if (is_ready(map, &step))
            step.kind = SPREAD_DECLARE;
    }
    *ret_step = step;
    return 0;
}

void spread_plan_next_undo(const struct slot_map *map, struct bytes key, struct spread_step *ret_step)
{
    const struct spread_dir *dir = spread_by_key(&map->spreads, key);
    struct bytes rest;
    bool is_spread = dir && dir->count > 1;
    if (!dir)
        dir = spread_above(&map->spreads, key, &rest);
    begin_step(map, bytes_make(key.data, dir->key.len), ret_step);
    if (!is_spread && (dir->count > 1 || spread_has_nested(&map->spreads, dir))) {
        ret_step->kind = SPREAD_DONE;
        return;
    }
    add_missing_slots(map, dir->first, dir->count, ret_step);
    if (is_ready(map, ret_step))
        ret_step->kind = SPREAD_REMOVE;
}

int spread_plan_apply(struct slot_map *next, const struct spread_step *step)
{
    if (step->kind == SPREAD_REMOVE)
        return slot_map_unspread(next, step->key);
    for (const struct spread_dir *pin = step->pins; pin < step->pins + step->pin_count; pin++) {
        int rc = slot_map_spread(next, &(struct spread_dir){pin->key, pin->id, slot_map_key_slot(next, pin->key), 1});
        if (rc < 0)
            return rc;
    }
    uint64_t id = spread_by_key(&next->spreads, step->key)->id;
    return slot_map_spread(next, &(struct spread_dir){step->key, id, step->first, SPREAD_RANGE_SLOTS});
}
