/* Checks every order of events while one slot migrates between two shards and back, in a model of
 * replica/migrate/migrator.h.
 *
 * A shard is its log, of which a prefix is committed. A failover drops the rest, and all in-memory state. A message may
 * arrive at any later time, repeatedly, or never. That covers deposed primaries, whose batches and swaps are merely
 * late. A migration may be cancelled at any time, which covers all timeouts. The slot has one key, which either exists
 * or not.
 */
#include "tests/sim/models/search_tests.h"

enum { SHARDS = 2, VERSIONS = 4, RUNS = 2, FAILOVERS = 1, WRITES = 1 };

#define BUG_LIST(X)                                                                                                    \
    X(NO_FREEZE, "the source serves until it reads that the slot has a new owner")                                     \
    X(FREEZE_UNCOMMITTED, "the last batch is sent before the freeze is committed")                                     \
    X(COPY_UNCOMMITTED, "the target confirms an uncommitted import")                                                   \
    X(UNFREEZES_ALONE, "a new primary unfreezes without a newer map")                                                  \
    X(UNFREEZES_ON_ANY_MAP, "the source unfreezes on a newer map that still has the migration")                        \
    X(OPENS_EARLY, "the target serves the imported slot before the map assigns it")                                    \
    X(ENDS_ANY_MIGRATION, "the source completes a later migration of the same slots")                                  \
    X(ANY_RUN, "the target accepts batches from two primaries")                                                        \
    X(NO_MEMORY, "a new primary of the target accepts the remaining batches")                                          \
    X(NO_PURGE, "an import starts on top of the remains of an earlier one")                                            \
    X(OLDER_MAP, "a shard returns to an older map")

enum { NO_BUG, BUG_LIST(BUG_SYMBOL) };

enum phase { IDLE, FROZEN, IMPORTING, IMPORTED };
enum change { UNCHANGED, REMOVED, CREATED };

struct map {
    uint8_t owner, migration; /* the migration's number, or 0 */
};

struct log {
    uint8_t version, phase, has_key;
};

struct shard {
    struct log live, committed;
    uint8_t sends, receives; /* in memory: the number of a run + 1 */
    uint8_t written;         /* the uncommitted write, as enum change */
};

/* One migration attempt by one primary. The first batch is sent when the attempt starts. */
struct run {
    uint8_t migration, has_key, change, has_sent_last, is_confirmed;
};

struct model {
    struct map maps[VERSIONS + 1];
    struct shard shards[SHARDS];
    struct run runs[RUNS];
    uint8_t version, run_count, failovers, writes;
    uint8_t has_key; /* as acknowledged to clients */
};

static bool serves(const struct model *model, unsigned self, const struct log *log)
{
    if (bug == OPENS_EARLY && log->phase == IMPORTED)
        return true;
    return model->maps[log->version].owner == self && (log->phase != FROZEN || bug == NO_FREEZE);
}

static bool is_committed(const struct shard *shard)
{
    return memcmp(&shard->live, &shard->committed, sizeof shard->live) == 0;
}

static void check(struct search *search, const struct model *model)
{
    unsigned servers = 0, current = 0;
    for (unsigned self = 0; self < SHARDS; self++) {
        const struct log *committed = &model->shards[self].committed;
        current += committed->version == model->version;
        if (!serves(model, self, committed))
            continue;
        servers++;
        if (committed->has_key != model->has_key)
            search_fail(search, "a write is lost");
    }
    if (servers > 1)
        search_fail(search, "two shards serve the slot");
    if (!servers && current == SHARDS && !model->maps[model->version].migration)
        search_fail(search, "no shard serves the slot");
}

static void swap(struct search *search, struct model next, struct map map, const char *action)
{
    next.maps[++next.version] = map;
    search_step(search, &next, map.owner, action);
}

static void change_map(struct search *search, const struct model *model)
{
    struct map map = model->maps[model->version];
    if (model->version == VERSIONS)
        return;
    if (!map.migration) {
        swap(search, *model, (struct map){map.owner, model->version + 1}, "starts to migrate the slot");
        return;
    }
    if (model->version == 1) /* once is enough */
        swap(search, *model, map, "has new addresses");
    swap(search, *model, (struct map){map.owner, 0}, "keeps the slot: the migration is cancelled");
    for (const struct run *run = model->runs; run < model->runs + model->run_count; run++)
        if (run->is_confirmed && (run->migration == map.migration || bug == ENDS_ANY_MIGRATION))
            swap(search, *model, (struct map){!map.owner, 0}, "becomes the slot's owner");
}

static void adopt(struct search *search, struct model next, unsigned self, uint8_t version)
{
    struct shard *shard = &next.shards[self];
    struct map map = next.maps[version];
    if (map.migration != next.maps[shard->live.version].migration) {
        shard->live.phase = IDLE;
        shard->sends = shard->receives = 0;
        if (map.owner != self && bug != NO_PURGE)
            shard->live.has_key = false;
    }
    if (bug == UNFREEZES_ON_ANY_MAP && shard->live.phase == FROZEN)
        shard->live.phase = IDLE;
    shard->live.version = version;
    search_step(search, &next, self, "adopts a map");
}

static void write_key(struct search *search, struct model next, unsigned self)
{
    struct shard *shard = &next.shards[self];
    if (next.writes++ == WRITES || !serves(&next, self, &shard->live))
        return;
    shard->live.has_key ^= 1;
    shard->written = shard->live.has_key ? CREATED : REMOVED;
    if (shard->sends && !next.runs[shard->sends - 1].has_sent_last)
        next.runs[shard->sends - 1].change = shard->written;
    search_step(search, &next, self, "writes the key");
}

static void commit(struct search *search, struct model next, unsigned self)
{
    struct shard *shard = &next.shards[self];
    shard->committed = shard->live;
    if (shard->written)
        next.has_key = shard->written == CREATED;
    shard->written = UNCHANGED;
    search_step(search, &next, self, "commits its log");
}

static void fail_over(struct search *search, struct model next, unsigned self)
{
    struct shard *shard = &next.shards[self];
    if (next.failovers++ == FAILOVERS || (is_committed(shard) && shard->live.phase == IDLE && !shard->sends))
        return;
    *shard = (struct shard){.live = shard->committed, .committed = shard->committed};
    if (bug == UNFREEZES_ALONE && shard->live.phase == FROZEN)
        shard->live.phase = IDLE;
    search_step(search, &next, self, "fails over");
}

static void drive(struct search *search, struct model next, unsigned self)
{
    struct shard *shard = &next.shards[self];
    struct map map = next.maps[shard->live.version];
    if (!map.migration || map.owner != self)
        return;
    if (!shard->sends && shard->live.phase == IDLE && next.run_count < RUNS) {
        next.runs[next.run_count] = (struct run){.migration = map.migration, .has_key = shard->live.has_key};
        shard->sends = ++next.run_count;
        search_step(search, &next, self, "sends the first batch");
    } else if (shard->sends && shard->live.phase == IDLE) {
        shard->live.phase = FROZEN;
        search_step(search, &next, self, "freezes");
    } else if (shard->sends && (is_committed(shard) || bug == FREEZE_UNCOMMITTED)) {
        next.runs[shard->sends - 1].has_sent_last = true;
        search_step(search, &next, self, "sends the last batch");
    }
}

static void receive(struct search *search, struct model next, unsigned self, uint8_t number)
{
    struct shard *shard = &next.shards[self];
    struct run *run = &next.runs[number];
    struct map map = next.maps[shard->live.version];
    bool is_bound = shard->receives == number + 1 || (bug == ANY_RUN && shard->receives);
    if (map.owner == self || map.migration != run->migration)
        return;
    if (bug == NO_MEMORY && !shard->receives && run->has_sent_last) {
        struct model other = next;
        other.shards[self].live.phase = IMPORTING;
        other.shards[self].receives = number + 1;
        search_step(search, &other, self, "continues an import that it did not start");
    }
    if (shard->live.phase == IDLE) {
        shard->live.phase = IMPORTING;
        shard->live.has_key |= run->has_key;
        shard->receives = number + 1;
        search_step(search, &next, self, "receives a first batch");
    } else if (is_bound && shard->live.phase == IMPORTING && run->has_sent_last) {
        shard->live.phase = IMPORTED;
        if (run->change)
            shard->live.has_key = run->change == CREATED;
        search_step(search, &next, self, "receives a last batch");
    } else if (is_bound && shard->live.phase == IMPORTED && (is_committed(shard) || bug == COPY_UNCOMMITTED)) {
        run->is_confirmed = run->has_sent_last;
        search_step(search, &next, self, "confirms the import");
    }
}

static void expand(struct search *search, const void *state)
{
    const struct model *model = state;
    check(search, model);
    change_map(search, model);
    for (unsigned self = 0; self < SHARDS; self++) {
        for (uint8_t version = model->shards[self].live.version + 1; version <= model->version; version++)
            adopt(search, *model, self, version);
        if (bug == OLDER_MAP && model->maps[model->shards[self].live.version].owner)
            adopt(search, *model, self, 0);
        for (uint8_t number = 0; number < model->run_count; number++)
            receive(search, *model, self, number);
        drive(search, *model, self);
        write_key(search, *model, self);
        commit(search, *model, self);
        fail_over(search, *model, self);
    }
}

static struct search_result search_model(bool traces)
{
    const struct model first = {.has_key = true, .shards[0] = {.live.has_key = true, .committed.has_key = true}};
    return search_run(&first, sizeof first, expand, traces);
}

int main(void)
{
    static const char *const texts[] = {BUG_LIST(BUG_TEXT) NULL};
    return search_tests_run("a_slot_has_one_owner_and_loses_nothing", search_model, texts);
}
