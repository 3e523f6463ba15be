/* Every order of events while a client seeks a file by its id (docs/reference/protocol.md, "Clusters"), and renames and
 * moves take the file from shard to shard. It is never called gone, unless a rule is left out.
 *
 * There are two maps. The second has one more shard, and the client begins with the first.
 */
enum { SHARDS = 3, NEW_SHARD = 2, GIVING_SHARD = 1, HOPS = 4 };

#define FLAW_LIST(X)                                                                                                   \
    X(ONE_ROUND, "one round is enough")                                                                                \
    X(ANY_STAMP, "the stamps are not compared")                                                                        \
    X(COUNT_IN_MEMORY, "a new primary counts arrivals from 0")                                                         \
    X(DENIES_WAITING, "a shard denies a file that is frozen or not yet open")                                          \
    X(OWN_SLOTS_ONLY, "only a shard that has gained or lost slots tells of a newer map")

#include "tests/sim/models/search_tests.h"

enum presence { ABSENT, OPEN, LEAVING, ARRIVED };

struct world {
    struct {
        uint8_t file, arrivals, map;
    } shards[SHARDS];
    uint8_t hops;
    struct {
        uint8_t map, round, denials, stamps[SHARDS]; /* a bit for each shard that has said ESTALE in this round */
    } client;
};

/* A rename opens the file at once, a move when the target has read the map; both are covered. */
static void hop(struct search *search, struct world next, unsigned from, unsigned to)
{
    if (next.shards[from].file != OPEN || next.shards[to].file != ABSENT || next.hops++ == HOPS)
        return;
    if (to == NEW_SHARD && !next.shards[from].map)
        return;
    next.shards[from].file = LEAVING;
    next.shards[to].file = ARRIVED;
    next.shards[to].arrivals++;
    search_step(search, &next, to, "gets the file");
}

static void settle(struct search *search, struct world next, unsigned who)
{
    uint8_t *file = &next.shards[who].file;
    *file = *file == LEAVING ? ABSENT : *file == ARRIVED ? OPEN : *file;
    search_step(search, &next, who, *file == OPEN ? "opens the file" : "removes its copy");
}

static void ask(struct search *search, struct world next, unsigned who)
{
    unsigned file = next.shards[who].file, all = next.client.map ? 7 : 3;
    if (!((all & ~next.client.denials) >> who & 1))
        return;
    if (next.shards[who].map > next.client.map && (flaw != OWN_SLOTS_ONLY || who == GIVING_SHARD)) {
        memset(&next.client, 0, sizeof next.client);
        next.client.map = 1;
        search_step(search, &next, who, "answers MOVED");
        return;
    }
    if (file == OPEN || (file != ABSENT && flaw != DENIES_WAITING))
        return;
    if (next.client.round && next.client.stamps[who] != next.shards[who].arrivals && flaw != ANY_STAMP)
        next.client.round = 0; /* this round counts as the first */
    next.client.stamps[who] = next.shards[who].arrivals;
    next.client.denials |= 1 << who;
    if (next.client.denials == all) {
        next.client.round++;
        next.client.denials = 0;
    }
    search_step(search, &next, who, "answers ESTALE");
}

static void expand(struct search *search, const void *state)
{
    const struct world *world = state;
    if (world->client.round == (flaw == ONE_ROUND ? 1 : 2))
        search_fail(search, "a living file is called gone");
    for (unsigned who = 0; who < SHARDS; who++) {
        struct world next = *world;
        next.shards[who].map = 1;
        search_step(search, &next, who, "adopts the second map");
        next = *world;
        if (flaw == COUNT_IN_MEMORY)
            next.shards[who].arrivals = 0;
        search_step(search, &next, who, "fails over");
        for (unsigned to = 0; to < SHARDS; to++)
            hop(search, *world, who, to);
        settle(search, *world, who);
        ask(search, *world, who);
    }
}

static struct search_result search_model(bool tells)
{
    const struct world first = {.shards[0].file = OPEN, .shards[NEW_SHARD].map = 1};
    return search_run(&first, sizeof first, expand, tells);
}

int main(void) { return search_tests_run("a_living_file_is_never_called_gone"); }
