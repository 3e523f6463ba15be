/* The states are stored in one array in order of discovery, which is also the queue. */
#include "tests/sim/models/search.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <xxhash.h>

#include "kvcore/base/check.h"

enum { STATES_MAX = 1 << 21, ENTRIES = 2 * STATES_MAX };

struct origin {
    uint32_t from, actor;
    const char *action;
};

struct search {
    size_t state_bytes;
    char *states;
    struct origin *origins;
    uint32_t *entries; /* a hash table with open addressing; a state's number + 1 */
    uint32_t count, at;
    bool has_stepped;
    const char *violation;
};

static char *state_at(const struct search *search, uint32_t number)
{
    return search->states + number * search->state_bytes;
}

static void print_trace(const struct search *search, uint32_t number)
{
    if (!number)
        return;
    print_trace(search, search->origins[number].from);
    printf("#   %u %s\n", search->origins[number].actor, search->origins[number].action);
}

struct search_result search_run(const void *first, size_t state_bytes, search_expand *expand, bool traces)
{
    struct search search = {.state_bytes = state_bytes,
                            .states = calloc(STATES_MAX, state_bytes),
                            .origins = calloc(STATES_MAX, sizeof *search.origins),
                            .entries = calloc(ENTRIES, sizeof *search.entries)};
    CHECK(search.states && search.origins && search.entries);
    search_step(&search, first, 0, "");
    for (; search.at < search.count && !search.violation; search.at++) {
        search.has_stepped = false;
        expand(&search, state_at(&search, search.at));
    }
    if (search.violation && traces)
        print_trace(&search, search.at - 1);
    free(search.states);
    free(search.origins);
    free(search.entries);
    return (struct search_result){search.violation, search.count};
}

void search_step(struct search *search, const void *next, unsigned actor, const char *action)
{
    if (search->count && memcmp(next, state_at(search, search->at), search->state_bytes) == 0)
        return;
    search->has_stepped = true;
    size_t entry = XXH3_64bits(next, search->state_bytes) % ENTRIES;
    for (; search->entries[entry]; entry = (entry + 1) % ENTRIES)
        if (memcmp(state_at(search, search->entries[entry] - 1), next, search->state_bytes) == 0)
            return;
    CHECK(search->count < STATES_MAX);
    memcpy(state_at(search, search->count), next, search->state_bytes);
    search->origins[search->count] = (struct origin){search->at, actor, action};
    search->entries[entry] = ++search->count;
}

bool search_has_stepped(const struct search *search) { return search->has_stepped; }

void search_fail(struct search *search, const char *violation)
{
    if (!search->violation)
        search->violation = violation;
}
