/* The states lie in one array in the order in which they were found, which is also the queue. */
#include "tests/sim/models/search.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <xxhash.h>

#include "kvcore/base/check.h"

enum { STATES_MAX = 1 << 21, PLACES = 2 * STATES_MAX };

struct origin {
    uint32_t from, who;
    const char *what;
};

struct search {
    size_t state_bytes;
    char *states;
    struct origin *origins;
    uint32_t *places; /* open addressing; the number of a state + 1 */
    uint32_t count, at;
    bool has_stepped;
    const char *violation;
};

static char *state_at(const struct search *search, uint32_t number)
{
    return search->states + number * search->state_bytes;
}

static void tell(const struct search *search, uint32_t number)
{
    if (!number)
        return;
    tell(search, search->origins[number].from);
    printf("#   %u %s\n", search->origins[number].who, search->origins[number].what);
}

struct search_result search_run(const void *first, size_t state_bytes, search_expand *expand, bool tells)
{
    struct search search = {.state_bytes = state_bytes,
                            .states = calloc(STATES_MAX, state_bytes),
                            .origins = calloc(STATES_MAX, sizeof *search.origins),
                            .places = calloc(PLACES, sizeof *search.places)};
    CHECK(search.states && search.origins && search.places);
    search_step(&search, first, 0, "");
    for (; search.at < search.count && !search.violation; search.at++) {
        search.has_stepped = false;
        expand(&search, state_at(&search, search.at));
    }
    if (search.violation && tells)
        tell(&search, search.at - 1);
    free(search.states);
    free(search.origins);
    free(search.places);
    return (struct search_result){search.violation, search.count};
}

void search_step(struct search *search, const void *next, unsigned who, const char *what)
{
    if (search->count && memcmp(next, state_at(search, search->at), search->state_bytes) == 0)
        return;
    search->has_stepped = true;
    size_t place = XXH3_64bits(next, search->state_bytes) % PLACES;
    for (; search->places[place]; place = (place + 1) % PLACES)
        if (memcmp(state_at(search, search->places[place] - 1), next, search->state_bytes) == 0)
            return;
    CHECK(search->count < STATES_MAX);
    memcpy(state_at(search, search->count), next, search->state_bytes);
    search->origins[search->count] = (struct origin){search->at, who, what};
    search->places[place] = ++search->count;
}

bool search_has_stepped(const struct search *search) { return search->has_stepped; }

void search_fail(struct search *search, const char *violation)
{
    if (!search->violation)
        search->violation = violation;
}
