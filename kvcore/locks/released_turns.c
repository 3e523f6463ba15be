#include "kvcore/locks/released_turns.h"

#include <string.h>

/* Returns the count if the file has no entry. */
static size_t find_entry(const struct released_turns *turns, uint64_t id)
{
    size_t index = 0;
    while (index < turns->count && turns->entries[index].id != id)
        index++;
    return index;
}

void released_turns_add(struct released_turns *turns, struct released_turn turn)
{
    released_turns_remove(turns, turn.id);
    if (turns->count == RELEASED_TURNS_MAX)
        released_turns_remove(turns, turns->entries[0].id);
    turns->entries[turns->count++] = turn;
}

void released_turns_remove(struct released_turns *turns, uint64_t id)
{
    size_t index = find_entry(turns, id);
    if (index == turns->count)
        return;
    turns->count--;
    memmove(turns->entries + index, turns->entries + index + 1, (turns->count - index) * sizeof *turns->entries);
}

bool released_turns_has(const struct released_turns *turns, struct released_turn turn)
{
    size_t index = find_entry(turns, turn.id);
    if (index == turns->count)
        return false;
    return turns->entries[index].epoch == turn.epoch && turns->entries[index].map_version == turn.map_version;
}
