#include "kvcore/store/state/state.h"

#include "kvcore/tree/mutate/apply.h"

void state_init(struct store_state *state)
{
    *state = (struct store_state){0};
    sessions_init(&state->sessions);
}

void state_set_tree(struct store_state *state, struct tree *tree)
{
    const struct slot_map *map = state->ownership.map;
    state->tree = tree;
    tree->spreads = map && map->spreads.count ? &map->spreads : NULL;
}

/* A write to the root or to a spread directory goes to every copy, but only the owner of its name reports it to
 * watchers. */
static bool is_reported_elsewhere(const struct store_state *state, const struct effect *effect)
{
    const struct spread_dir *dir =
        state->ownership.map && effect->id ? spread_by_id(&state->ownership.map->spreads, effect->id) : NULL;
    return dir && !slot_ownership_has_name(&state->ownership, dir);
}

static int apply_ownership(struct store_state *state, const struct effect *effect)
{
    const struct slot_ownership *ownership = &state->ownership;
    uint64_t version_offset = ownership->version_offset;
    struct history_marker marker = {.previous = ownership->since};
    if (ownership->migration) {
        marker.migration = ownership->migration->number;
        marker.from = ownership->migration->from;
        marker.to = ownership->migration->to;
    }
    int rc = slot_ownership_apply(&state->ownership, effect->value);
    state_set_tree(state, state->tree);
    if (marker.migration && ownership->since > marker.previous) {
        marker.map = ownership->since;
        marker.is_source = marker.from == ownership->number;
        marker.emptied = slot_set_count(&ownership->owned) == 0;
        history_record_marker(&state->history, effect, &marker);
    }
    history_set_other_key(&state->history, slot_ownership_other_key(effect->value));
    if (state->ownership.version_offset != version_offset)
        state->names_index = effect->version + state->ownership.version_offset - version_offset;
    return rc;
}

int state_apply(struct store_state *state, struct effect *effect)
{
    int rc = tree_apply(state->tree, effect);
    if (rc < 0)
        return rc;
    if (effect->kind == EFFECT_SLOT_OWNERSHIP)
        return apply_ownership(state, effect);
    if (state->traverse_dirs.by_dir.count)
        traverse_dirs_apply(&state->traverse_dirs, effect);
    if (effect->kind == EFFECT_RENAME && !(effect->flags & EFFECT_MIGRATING) &&
        (effect->flags & EFFECT_EXCHANGE || inode_is_dir(effect->ret_inode)))
        state->names_index = effect->version; /* all inodes below get new keys, but keep their versions */
    if (!is_reported_elsewhere(state, effect))
        history_record(&state->history, state->tree, effect);
    return 0;
}

void state_end(struct store_state *state, uint64_t index, int64_t time_ns)
{
    state->index = index;
    state->last_time_ns = time_ns;
    history_end(&state->history, state_version(state, index));
}

void state_close(struct store_state *state)
{
    struct resumable_session *resumable;
    while (state->sessions.max && (resumable = sessions_any(&state->sessions)))
        sessions_remove(&state->sessions, resumable);
    history_close(&state->history);
    slot_ownership_close(&state->ownership);
    traverse_dirs_close(&state->traverse_dirs);
    tree_free(state->tree);
    *state = (struct store_state){0};
}
