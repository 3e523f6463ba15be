/* Checks every order of events while a client locates a file by its id (docs/dev/protocol.md, "Clusters"), and
 * renames and migrations move the file between shards. The client must never conclude that the file is deleted.
 *
 * There are two slot maps. The second has one more shard, and the client starts with the first.
 */
#include "tests/sim/models/search_tests.h"

enum { SHARDS = 3, NEW_SHARD = 2, SOURCE_SHARD = 1, HOPS = 4 };

#define BUG_LIST(X)                                                                                                    \
    X(ONE_ROUND, "one round is enough")                                                                                \
    X(ANY_ROUTING_VERSION, "the routing versions are not compared")                                                    \
    X(COUNT_IN_MEMORY, "a new primary counts arrivals from 0")                                                         \
    X(DENIES_WAITING, "a shard replies ESTALE for a file that is frozen or not yet open")                              \
    X(OWN_SLOTS_ONLY, "only a shard that has gained or lost slots reports a newer map")

enum { NO_BUG, BUG_LIST(BUG_SYMBOL) };

enum presence { ABSENT, OPEN, MIGRATING, IMPORTED };

struct model {
    struct {
        uint8_t file, arrivals, map;
    } shards[SHARDS];
    uint8_t hops;
    struct {
        /* `denials` has a bit for each shard that replied ESTALE in this round */
        uint8_t map, round, denials, routing_versions[SHARDS];
    } client;
};

/* A rename opens the file immediately, and a migration once the target has read the map. This covers both. */
static void hop(struct search *search, struct model next, unsigned from, unsigned to)
{
    if (next.shards[from].file != OPEN || next.shards[to].file != ABSENT || next.hops++ == HOPS)
        return;
    if (to == NEW_SHARD && !next.shards[from].map)
        return;
    next.shards[from].file = MIGRATING;
    next.shards[to].file = IMPORTED;
    next.shards[to].arrivals++;
    search_step(search, &next, to, "gets the file");
}

static void finish_hop(struct search *search, struct model next, unsigned self)
{
    uint8_t *file = &next.shards[self].file;
    *file = *file == MIGRATING ? ABSENT : *file == IMPORTED ? OPEN : *file;
    search_step(search, &next, self, *file == OPEN ? "opens the file" : "removes its copy");
}

static void query(struct search *search, struct model next, unsigned self)
{
    unsigned file = next.shards[self].file, all = next.client.map ? 7 : 3;
    if (!((all & ~next.client.denials) >> self & 1))
        return;
    if (next.shards[self].map > next.client.map && (bug != OWN_SLOTS_ONLY || self == SOURCE_SHARD)) {
        memset(&next.client, 0, sizeof next.client);
        next.client.map = 1;
        search_step(search, &next, self, "replies MOVED");
        return;
    }
    if (file == OPEN || (file != ABSENT && bug != DENIES_WAITING))
        return;
    if (next.client.round && next.client.routing_versions[self] != next.shards[self].arrivals &&
        bug != ANY_ROUTING_VERSION)
        next.client.round = 0; /* this round counts as the first */
    next.client.routing_versions[self] = next.shards[self].arrivals;
    next.client.denials |= 1 << self;
    if (next.client.denials == all) {
        next.client.round++;
        next.client.denials = 0;
    }
    search_step(search, &next, self, "replies ESTALE");
}

static void expand(struct search *search, const void *state)
{
    const struct model *model = state;
    if (model->client.round == (bug == ONE_ROUND ? 1 : 2))
        search_fail(search, "an existing file is reported as deleted");
    for (unsigned self = 0; self < SHARDS; self++) {
        struct model next = *model;
        next.shards[self].map = 1;
        search_step(search, &next, self, "adopts the second map");
        next = *model;
        if (bug == COUNT_IN_MEMORY)
            next.shards[self].arrivals = 0;
        search_step(search, &next, self, "fails over");
        for (unsigned to = 0; to < SHARDS; to++)
            hop(search, *model, self, to);
        finish_hop(search, *model, self);
        query(search, *model, self);
    }
}

static struct search_result search_model(bool traces)
{
    const struct model first = {.shards[0].file = OPEN, .shards[NEW_SHARD].map = 1};
    return search_run(&first, sizeof first, expand, traces);
}

int main(void)
{
    static const char *const texts[] = {BUG_LIST(BUG_TEXT) NULL};
    return search_tests_run("an_existing_file_is_never_reported_as_deleted", search_model, texts);
}
