#include "kvcore/coherence/inuse_queries.h"

#include "kvcore/base/error.h"

#include <stdlib.h>

void farewells_init(struct farewells *farewells)
{
    *farewells = (struct farewells){0};
    STAILQ_INIT(&farewells->sealed);
}

void farewells_close(struct farewells *farewells)
{
    struct farewell *farewell;
    if (farewells->open)
        farewell_free(farewells->open);
    while ((farewell = STAILQ_FIRST(&farewells->sealed))) {
        STAILQ_REMOVE_HEAD(&farewells->sealed, list);
        farewell_free(farewell);
    }
    farewells_init(farewells);
}

void farewell_free(struct farewell *farewell)
{
    buf_close(&farewell->ids);
    free(farewell);
}

void farewells_join(struct farewells *farewells, struct farewell_party *party)
{
    if (party->joined)
        return;
    *party = (struct farewell_party){true, farewells->asked};
    farewells->parties++;
}

void farewells_leave(struct farewells *farewells, struct farewell_party *party)
{
    if (!party->joined)
        return;
    farewells_answered(farewells, party, farewells->asked);
    party->joined = false;
    farewells->parties--;
}

int farewells_add(struct farewells *farewells, uint64_t id, uint64_t bytes, int64_t now_ms)
{
    struct farewell *open = farewells->open ? farewells->open : calloc(1, sizeof *open);
    if (!open)
        return -ENOMEM;
    if (!farewells->open)
        open->since_ms = now_ms;
    farewells->open = open;
    int rc = buf_append(&open->ids, &id, sizeof id);
    if (rc < 0)
        return rc;
    open->bytes += bytes;
    farewells->bytes += bytes;
    return 0;
}

const struct farewell *farewells_seal(struct farewells *farewells)
{
    struct farewell *sealed = farewells->open;
    if (!sealed)
        return NULL;
    farewells->open = NULL;
    sealed->number = ++farewells->asked;
    sealed->left = farewells->parties;
    STAILQ_INSERT_TAIL(&farewells->sealed, sealed, list);
    return sealed;
}

const struct farewell *farewells_unanswered(const struct farewells *farewells, const struct farewell_party *party,
                                            const struct farewell *previous)
{
    const struct farewell *next = previous ? STAILQ_NEXT(previous, list) : STAILQ_FIRST(&farewells->sealed);
    while (next && next->number <= party->answered)
        next = STAILQ_NEXT(next, list);
    return next;
}

int farewells_answered(struct farewells *farewells, struct farewell_party *party, uint64_t number)
{
    struct farewell *farewell;
    if (number > farewells->asked)
        return -EINVAL;
    STAILQ_FOREACH(farewell, &farewells->sealed, list) {
        if (farewell->number > party->answered && farewell->number <= number)
            farewell->left--;
    }
    party->answered = number > party->answered ? number : party->answered;
    return 0;
}

struct farewell *farewells_next_done(struct farewells *farewells, int64_t now_ms, int64_t term_ms)
{
    struct farewell *oldest = STAILQ_FIRST(&farewells->sealed);
    if (!oldest || (oldest->left && now_ms - oldest->since_ms < FAREWELL_TERMS * term_ms))
        return NULL;
    STAILQ_REMOVE_HEAD(&farewells->sealed, list);
    farewells->bytes -= oldest->bytes;
    return oldest;
}
