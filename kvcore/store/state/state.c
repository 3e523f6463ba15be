#include "kvcore/store/state/state.h"

#include "kvcore/base/id.h"
#include "kvcore/tree/mutate/apply.h"

void state_init(struct store_state *state)
{
    *state = (struct store_state){0};
    sessions_init(&state->sessions);
}

static int apply_place(struct store_state *state, const struct effect *effect)
{
    const struct placement *placement = &state->placement;
    uint64_t lead = placement->lead;
    struct history_mark mark = {.previous = placement->since};
    if (placement->move) {
        mark.move = placement->move->number;
        mark.from = placement->move->from;
        mark.to = placement->move->to;
    }
    int rc = placement_apply(&state->placement, effect->value);
    if (mark.move && placement->since > mark.previous) {
        mark.map = placement->since;
        mark.gives = mark.from == placement->number;
        mark.emptied = slot_set_count(&placement->owned) == 0;
        history_note_mark(&state->history, effect, &mark);
    }
    if (state->placement.lead != lead)
        state->names_index = effect->version + state->placement.lead - lead;
    return rc;
}

int state_apply(struct store_state *state, struct effect *effect)
{
    int rc = tree_apply(state->tree, effect);
    if (rc < 0)
        return rc;
    if (effect->kind == EFFECT_SLOT_OWNERSHIP)
        return apply_place(state, effect);
    if (state->passages.by_dir.count)
        passages_note(&state->passages, effect);
    if (effect->kind == EFFECT_RENAME && !(effect->flags & EFFECT_MIGRATING) &&
        (effect->flags & EFFECT_EXCHANGE || node_is_dir(effect->ret_inode)))
        state->names_index = effect->version; /* all nodes below have new keys, but keep their versions */
    /* A change of the root is sent to every shard, and told by one. */
    if (effect->id != ROOT_ID || !state->placement.map || slot_set_has(&state->placement.owned, 0))
        history_note(&state->history, state->tree, effect);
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
    struct lasting *lasting;
    while (state->sessions.max && (lasting = sessions_any(&state->sessions)))
        sessions_forget(&state->sessions, lasting);
    history_close(&state->history);
    placement_close(&state->placement);
    passages_close(&state->passages);
    tree_free(state->tree);
    *state = (struct store_state){0};
}
