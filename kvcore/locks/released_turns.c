#include "kvcore/locks/released_turns.h"

void released_turns_add(struct released_turns *turns, struct released_turn turn)
{
    turns->entries[turn.id % RELEASED_TURNS_MAX] = turn;
}

void released_turns_remove(struct released_turns *turns, uint64_t id)
{
    struct released_turn *entry = &turns->entries[id % RELEASED_TURNS_MAX];
    if (entry->id == id)
        *entry = (struct released_turn){0};
}

bool released_turns_has(const struct released_turns *turns, struct released_turn turn)
{
    const struct released_turn *entry = &turns->entries[turn.id % RELEASED_TURNS_MAX];
    return entry->id == turn.id && entry->epoch == turn.epoch && entry->map_version == turn.map_version;
}
