/* Every order of events while one slot moves between two shards, there and back, in a model of
 * replica/migrate/migrator.h. The rules hold, and each one that is left out is missed.
 *
 * A shard is its log, of which a part is safe; a failover drops the rest, and all that was in memory. What was sent may
 * arrive at any later time, again, or never. That covers deposed primaries, whose batches and swaps are just late. A
 * move may be cancelled at any time, which covers all timeouts. The slot has one key, which is there or not.
 */
enum { SHARDS = 2, VERSIONS = 4, RUNS = 2, FAILOVERS = 1, WRITES = 1 };

#define FLAW_LIST(X)                                                                                                   \
    X(NO_FREEZE, "the source serves until it reads that the slot is another's")                                        \
    X(FREEZE_UNSAFE, "the last batch leaves before the freeze is safe")                                                \
    X(COPY_UNSAFE, "the target confirms a copy that is not safe")                                                      \
    X(THAWS_ALONE, "a new primary thaws without a later map")                                                          \
    X(THAWS_ON_ANY_MAP, "the source thaws on a later map that still has the move")                                     \
    X(OPENS_EARLY, "the target serves what has arrived before the map says so")                                        \
    X(GIVES_ANY_MOVE, "the source ends a later move of the same slots")                                                \
    X(ANY_RUN, "the target takes batches of two primaries")                                                            \
    X(NO_MEMORY, "a new primary of the target takes the rest")                                                         \
    X(NO_SWEEP, "a copy begins on top of what an earlier one has left")                                                \
    X(OLDER_MAP, "a shard returns to an older map")

#include "tests/sim/models/search_tests.h"

enum phase { IDLE, FROZEN, ARRIVING, ARRIVED };
enum change { UNCHANGED, REMOVED, CREATED };

struct map {
    uint8_t owner, move; /* the move's number; 0: none */
};

struct log {
    uint8_t version, phase, has_key;
};

struct shard {
    struct log live, safe;
    uint8_t sends, takes; /* in memory: a run + 1 */
    uint8_t written;      /* enum change, not yet safe */
};

/* One attempt of one primary. Its first batch is sent when it begins. */
struct run {
    uint8_t move, has_key, change, has_sent_last, is_confirmed;
};

struct world {
    struct map maps[VERSIONS + 1];
    struct shard shards[SHARDS];
    struct run runs[RUNS];
    uint8_t version, run_count, failovers, writes;
    uint8_t has_key; /* as clients were told */
};

static bool serves(const struct world *world, unsigned who, const struct log *log)
{
    if (flaw == OPENS_EARLY && log->phase == ARRIVED)
        return true;
    return world->maps[log->version].owner == who && (log->phase != FROZEN || flaw == NO_FREEZE);
}

static bool is_safe(const struct shard *shard) { return memcmp(&shard->live, &shard->safe, sizeof shard->live) == 0; }

static void check(struct search *search, const struct world *world)
{
    unsigned servers = 0, current = 0;
    for (unsigned who = 0; who < SHARDS; who++) {
        const struct log *safe = &world->shards[who].safe;
        current += safe->version == world->version;
        if (!serves(world, who, safe))
            continue;
        servers++;
        if (safe->has_key != world->has_key)
            search_fail(search, "a change is lost");
    }
    if (servers > 1)
        search_fail(search, "two shards serve the slot");
    if (!servers && current == SHARDS && !world->maps[world->version].move)
        search_fail(search, "nobody serves the slot");
}

static void swap(struct search *search, struct world next, struct map map, const char *what)
{
    next.maps[++next.version] = map;
    search_step(search, &next, map.owner, what);
}

static void change_map(struct search *search, const struct world *world)
{
    struct map map = world->maps[world->version];
    if (world->version == VERSIONS)
        return;
    if (!map.move) {
        swap(search, *world, (struct map){map.owner, world->version + 1}, "is told to move the slot");
        return;
    }
    if (world->version == 1) /* once is enough */
        swap(search, *world, map, "has new addresses");
    swap(search, *world, (struct map){map.owner, 0}, "keeps the slot: the move is cancelled");
    for (const struct run *run = world->runs; run < world->runs + world->run_count; run++)
        if (run->is_confirmed && (run->move == map.move || flaw == GIVES_ANY_MOVE))
            swap(search, *world, (struct map){!map.owner, 0}, "is given the slot");
}

static void adopt(struct search *search, struct world next, unsigned who, uint8_t version)
{
    struct shard *shard = &next.shards[who];
    struct map map = next.maps[version];
    if (map.move != next.maps[shard->live.version].move) {
        shard->live.phase = IDLE;
        shard->sends = shard->takes = 0;
        if (map.owner != who && flaw != NO_SWEEP)
            shard->live.has_key = false;
    }
    if (flaw == THAWS_ON_ANY_MAP && shard->live.phase == FROZEN)
        shard->live.phase = IDLE;
    shard->live.version = version;
    search_step(search, &next, who, "adopts a map");
}

static void write_key(struct search *search, struct world next, unsigned who)
{
    struct shard *shard = &next.shards[who];
    if (next.writes++ == WRITES || !serves(&next, who, &shard->live))
        return;
    shard->live.has_key ^= 1;
    shard->written = shard->live.has_key ? CREATED : REMOVED;
    if (shard->sends && !next.runs[shard->sends - 1].has_sent_last)
        next.runs[shard->sends - 1].change = shard->written;
    search_step(search, &next, who, "changes the key");
}

static void commit(struct search *search, struct world next, unsigned who)
{
    struct shard *shard = &next.shards[who];
    shard->safe = shard->live;
    if (shard->written)
        next.has_key = shard->written == CREATED;
    shard->written = UNCHANGED;
    search_step(search, &next, who, "has its log safe");
}

static void fail_over(struct search *search, struct world next, unsigned who)
{
    struct shard *shard = &next.shards[who];
    if (next.failovers++ == FAILOVERS || (is_safe(shard) && shard->live.phase == IDLE && !shard->sends))
        return;
    *shard = (struct shard){.live = shard->safe, .safe = shard->safe};
    if (flaw == THAWS_ALONE && shard->live.phase == FROZEN)
        shard->live.phase = IDLE;
    search_step(search, &next, who, "fails over");
}

static void drive(struct search *search, struct world next, unsigned who)
{
    struct shard *shard = &next.shards[who];
    struct map map = next.maps[shard->live.version];
    if (!map.move || map.owner != who)
        return;
    if (!shard->sends && shard->live.phase == IDLE && next.run_count < RUNS) {
        next.runs[next.run_count] = (struct run){.move = map.move, .has_key = shard->live.has_key};
        shard->sends = ++next.run_count;
        search_step(search, &next, who, "sends the first batch");
    } else if (shard->sends && shard->live.phase == IDLE) {
        shard->live.phase = FROZEN;
        search_step(search, &next, who, "freezes");
    } else if (shard->sends && (is_safe(shard) || flaw == FREEZE_UNSAFE)) {
        next.runs[shard->sends - 1].has_sent_last = true;
        search_step(search, &next, who, "sends the last batch");
    }
}

static void receive(struct search *search, struct world next, unsigned who, uint8_t number)
{
    struct shard *shard = &next.shards[who];
    struct run *run = &next.runs[number];
    struct map map = next.maps[shard->live.version];
    bool is_bound = shard->takes == number + 1 || (flaw == ANY_RUN && shard->takes);
    if (map.owner == who || map.move != run->move)
        return;
    if (flaw == NO_MEMORY && !shard->takes && run->has_sent_last) {
        struct world other = next;
        other.shards[who].live.phase = ARRIVING;
        other.shards[who].takes = number + 1;
        search_step(search, &other, who, "goes on with a copy that it does not know");
    }
    if (shard->live.phase == IDLE) {
        shard->live.phase = ARRIVING;
        shard->live.has_key |= run->has_key;
        shard->takes = number + 1;
        search_step(search, &next, who, "takes a first batch");
    } else if (is_bound && shard->live.phase == ARRIVING && run->has_sent_last) {
        shard->live.phase = ARRIVED;
        if (run->change)
            shard->live.has_key = run->change == CREATED;
        search_step(search, &next, who, "takes a last batch");
    } else if (is_bound && shard->live.phase == ARRIVED && (is_safe(shard) || flaw == COPY_UNSAFE)) {
        run->is_confirmed = run->has_sent_last;
        search_step(search, &next, who, "confirms the copy");
    }
}

static void expand(struct search *search, const void *state)
{
    const struct world *world = state;
    check(search, world);
    change_map(search, world);
    for (unsigned who = 0; who < SHARDS; who++) {
        for (uint8_t version = world->shards[who].live.version + 1; version <= world->version; version++)
            adopt(search, *world, who, version);
        if (flaw == OLDER_MAP && world->maps[world->shards[who].live.version].owner)
            adopt(search, *world, who, 0);
        for (uint8_t number = 0; number < world->run_count; number++)
            receive(search, *world, who, number);
        drive(search, *world, who);
        write_key(search, *world, who);
        commit(search, *world, who);
        fail_over(search, *world, who);
    }
}

static struct search_result search_model(bool tells)
{
    const struct world first = {.has_key = true, .shards[0] = {.live.has_key = true, .safe.has_key = true}};
    return search_run(&first, sizeof first, expand, tells);
}

int main(void) { return search_tests_run("a_slot_has_one_owner_and_loses_nothing"); }
