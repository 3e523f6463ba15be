/* Checks every order of events while files are renamed between three shards, in a model of
 * kvcore/store/migrate/rename_source.h.
 *
 * A shard is its log, of which a prefix is committed. A failover drops the rest. An offer is the message with a file's
 * last piece; the other pieces decide nothing. An offer or its reply may arrive at any later time, repeatedly, or
 * never. Each name has its own slot, which migrates in one step (test_migration_search.c models the steps).
 *
 * A rename takes effect when the target has committed its acceptance. Every possible read must agree with that order,
 * so both names are linearizable, and a file never has both names or neither.
 */
#include "tests/sim/models/search_tests.h"

enum { SHARDS = 3, NAMES = 4, RENAMES = 3, NUMBERS = 3 };

#define BUG_LIST(X)                                                                                                    \
    X(NO_FREEZE, "the old name is readable after an offer was sent")                                                   \
    X(INHERITS_READABLE, "a new primary serves the old name until it sends an offer itself")                           \
    X(INTENT_UNCOMMITTED, "an offer is sent before its intent is committed")                                           \
    X(LOW_WATER_UNCOMMITTED, "the low-water mark passes an intent whose end is uncommitted")                           \
    X(RECORD_UNCOMMITTED, "the target replies before its commit record is committed")                                  \
    X(NO_COMMIT_RECORD, "the target decides a duplicate offer again")                                                  \
    X(REJECTION_UNLOGGED, "the target does not log a rejection")                                                       \
    X(NO_LOW_WATER, "the target decides an offer below the low-water mark")                                            \
    X(ACCEPTS_SAME_ID, "the target accepts a file whose id it still has")                                              \
    X(REPLACES_FROZEN, "the target replaces a frozen name")                                                            \
    X(ALWAYS_DEFERS, "the target always defers if the new name is frozen")                                             \
    X(FOLLOWS_SLOT, "an offer goes to the current owner of the new name")                                              \
    X(MIGRATES_INTENT, "a slot migrates while it has an open intent")                                                  \
    X(MIGRATES_SAME_ID, "a slot migrates with a file whose id the target still has")

enum { NO_BUG, BUG_LIST(BUG_SYMBOL) };

/* Name n starts on shard n % SHARDS, with file n + 1. */
static const struct scenario {
    uint8_t count, failovers, migrations, migrating_name;
    struct {
        uint8_t from, to;
    } renames[RENAMES];
} scenarios[] =
    {
        {2, 2, 0, 0, {{0, 1}, {1, 0}}},         /* crossing, or there and back */
        {2, 1, 0, 0, {{0, 1}, {3, 1}}},         /* two renames from one shard */
        {1, 1, 2, 1, {{0, 1}}},                 /* the new name's slot migrates */
        {1, 1, 2, 0, {{0, 1}}},                 /* the old name's slot migrates */
        {3, 1, 0, 0, {{0, 1}, {1, 2}, {2, 0}}}, /* a cycle */
        {3, 1, 0, 0, {{0, 1}, {3, 1}, {1, 0}}},
},
  *scenario;

enum decision { UNDECIDED, YES, NO };

struct intent {
    uint8_t rename, target, low_water; /* `rename` is the rename's number + 1, or 0 if the intent is not open */
};

struct log {
    uint8_t files[NAMES];
    struct intent intents[NUMBERS];
    uint8_t next_number, replied; /* `replied` has a bit for each rename */
    uint8_t low_waters[SHARDS], commit_records[SHARDS][NUMBERS];
};

struct shard {
    struct log live, committed;
    uint8_t effects[2 * RENAMES]; /* the renames (number + 1) that take effect at the next commit */
    uint8_t readable;             /* in memory: a bit for each intent whose old name may still be read */
};

struct offer {
    uint8_t rename, file;
    uint8_t targets, low_waters, decisions; /* bit sets of the values that were sent */
};

struct model {
    struct shard shards[SHARDS];
    struct offer offers[SHARDS][NUMBERS];
    uint8_t owners[NAMES], failovers, migrations;
    uint8_t files[NAMES], effects[RENAMES]; /* the linearized state */
};

/* Returns a bit for each open intent that removes this name. */
static unsigned intents_of(const struct log *log, unsigned name)
{
    unsigned bits = 0;
    for (unsigned number = 0; number < NUMBERS; number++)
        if (log->intents[number].rename && scenario->renames[log->intents[number].rename - 1].from == name)
            bits |= 1u << number;
    return bits;
}

static bool is_frozen(const struct log *log, unsigned name) { return intents_of(log, name); }

static uint8_t lowest_open(const struct log *log)
{
    uint8_t number = 0;
    while (number < log->next_number && !log->intents[number].rename)
        number++;
    return number;
}

static unsigned count_of(const struct log *log, uint8_t file)
{
    unsigned count = 0;
    for (unsigned name = 0; name < NAMES; name++)
        count += file && log->files[name] == file;
    return count;
}

static bool is_committed(const struct shard *shard)
{
    return memcmp(&shard->live, &shard->committed, sizeof shard->live) == 0;
}

static void add_effect(struct shard *shard, uint8_t rename)
{
    *(uint8_t *)memchr(shard->effects, 0, sizeof shard->effects) = rename + 1;
}

static void check(struct search *search, const struct model *model)
{
    for (unsigned name = 0; name < NAMES; name++) {
        const struct shard *shard = &model->shards[model->owners[name]];
        const struct log *committed = &shard->committed;
        if (!(intents_of(committed, name) & ~shard->readable) && committed->files[name] != model->files[name])
            search_fail(search, "a name shows the wrong file");
        if (count_of(committed, committed->files[name]) > 1)
            search_fail(search, "a shard has an id twice");
    }
    for (unsigned rename = 0; rename < scenario->count; rename++)
        if (model->effects[rename] > 1)
            search_fail(search, "a rename happens twice");
}

static void commit(struct search *search, struct model next, unsigned self)
{
    struct shard *shard = &next.shards[self];
    shard->committed = shard->live;
    for (uint8_t *effect = shard->effects; *effect; *effect++ = 0) {
        unsigned from = scenario->renames[*effect - 1].from, to = scenario->renames[*effect - 1].to;
        next.files[to] = next.files[from];
        next.files[from] = 0;
        next.effects[*effect - 1]++;
    }
    search_step(search, &next, self, "commits its log");
}

/* The client retries its request until it gets a reply. */
static void request(struct search *search, struct model next, uint8_t rename)
{
    unsigned from = scenario->renames[rename].from, to = scenario->renames[rename].to, self = next.owners[from];
    struct log *log = &next.shards[self].live;
    for (unsigned other = 0; other < SHARDS; other++)
        if (next.shards[other].live.replied >> rename & 1)
            return;
    if (!log->files[from] || is_frozen(log, from) || is_frozen(log, to) || log->next_number == NUMBERS)
        return;
    if (next.owners[to] == self) {
        log->files[to] = log->files[from];
        log->files[from] = 0;
        log->replied |= 1 << rename;
        add_effect(&next.shards[self], rename);
        search_step(search, &next, self, "renames locally");
        return;
    }
    log->intents[log->next_number] = (struct intent){rename + 1, next.owners[to], lowest_open(log)};
    next.shards[self].readable |= 1 << log->next_number++;
    search_step(search, &next, self, "logs an intent");
}

static void send_offer(struct search *search, struct model next, unsigned self, unsigned number)
{
    struct shard *shard = &next.shards[self];
    const struct intent *intent = &shard->live.intents[number];
    struct offer *offer = &next.offers[self][number];
    if (!shard->committed.intents[number].rename && bug != INTENT_UNCOMMITTED)
        return;
    if (bug != NO_FREEZE)
        shard->readable &= ~(1 << number);
    offer->rename = intent->rename - 1;
    offer->file = shard->live.files[scenario->renames[offer->rename].from];
    offer->targets |= 1 << (bug == FOLLOWS_SLOT ? next.owners[scenario->renames[offer->rename].to] : intent->target);
    offer->low_waters |= 1 << (bug == LOW_WATER_UNCOMMITTED ? lowest_open(&shard->live) : intent->low_water);
    search_step(search, &next, self, "sends an offer");
}

static void end_intent(struct search *search, struct model next, unsigned self, unsigned number, enum decision decision)
{
    struct log *log = &next.shards[self].live;
    unsigned rename = log->intents[number].rename - 1u;
    if (!(next.offers[self][number].decisions >> decision & 1))
        return;
    if (decision == YES) {
        log->files[scenario->renames[rename].from] = 0;
        log->replied |= 1 << rename;
    }
    log->intents[number] = (struct intent){0};
    search_step(search, &next, self, decision == YES ? "receives an acceptance" : "receives a rejection");
}

/* Returns UNDECIDED to defer the decision. */
static enum decision decide(const struct model *model, unsigned self, unsigned source, const struct offer *offer)
{
    const struct log *log = &model->shards[self].live;
    unsigned to = scenario->renames[offer->rename].to;
    if (model->owners[to] != self)
        return NO;
    if (count_of(log, offer->file) && bug != ACCEPTS_SAME_ID)
        return UNDECIDED;
    if (is_frozen(log, to) && bug != REPLACES_FROZEN)
        return source < self || bug == ALWAYS_DEFERS ? UNDECIDED : NO;
    return YES;
}

static void receive(struct search *search, struct model next, unsigned self, unsigned source, unsigned number,
                    uint8_t low_water)
{
    struct shard *shard = &next.shards[self];
    struct log *log = &shard->live;
    struct offer *offer = &next.offers[source][number];
    uint8_t *commit_record = &log->commit_records[source][number];
    if (number < log->low_waters[source] && bug != NO_LOW_WATER)
        return;
    if (*commit_record) {
        struct model replied = next;
        if (shard->committed.commit_records[source][number] || bug == RECORD_UNCOMMITTED)
            replied.offers[source][number].decisions |= 1 << *commit_record;
        search_step(search, &replied, self, "replies from its commit record");
        if (bug != NO_COMMIT_RECORD)
            return;
    }
    enum decision decision = decide(&next, self, source, offer);
    if (decision == UNDECIDED)
        return;
    if (decision == NO && bug == REJECTION_UNLOGGED)
        offer->decisions |= 1 << NO;
    else
        *commit_record = decision;
    if (decision == YES) {
        log->files[scenario->renames[offer->rename].to] = offer->file;
        add_effect(shard, offer->rename);
    }
    for (; log->low_waters[source] < low_water; log->low_waters[source]++)
        log->commit_records[source][log->low_waters[source]] = UNDECIDED;
    search_step(search, &next, self, decision == YES ? "accepts" : "rejects");
}

static void migrate_slot(struct search *search, struct model next, unsigned self)
{
    unsigned name = scenario->migrating_name;
    struct shard *from = &next.shards[next.owners[name]], *to = &next.shards[self];
    uint8_t file = from->live.files[name];
    if (next.migrations++ == scenario->migrations || from == to || !is_committed(from) || !is_committed(to))
        return;
    if ((is_frozen(&from->live, name) && bug != MIGRATES_INTENT) ||
        (count_of(&to->live, file) && bug != MIGRATES_SAME_ID))
        return;
    from->live.files[name] = from->committed.files[name] = 0;
    to->live.files[name] = to->committed.files[name] = file;
    next.owners[name] = self;
    search_step(search, &next, self, "gets the slot");
}

static void fail_over(struct search *search, struct model next, unsigned self)
{
    struct shard *shard = &next.shards[self];
    if (next.failovers++ == scenario->failovers)
        return;
    *shard = (struct shard){.live = shard->committed, .committed = shard->committed};
    for (unsigned number = 0; number < NUMBERS; number++) {
        next.offers[self][number].decisions = 0; /* replies go to the old primary */
        if (bug == INHERITS_READABLE && shard->committed.intents[number].rename)
            shard->readable |= 1 << number;
    }
    search_step(search, &next, self, "fails over");
}

static void step_rename(struct search *search, const struct model *model, unsigned self, unsigned number)
{
    const struct offer *offer = &model->offers[self][number];
    if (model->shards[self].live.intents[number].rename) {
        send_offer(search, *model, self, number);
        end_intent(search, *model, self, number, YES);
        end_intent(search, *model, self, number, NO);
    }
    for (unsigned target = 0; target < SHARDS; target++)
        for (uint8_t low_water = 0; offer->targets >> target & 1 && low_water < NUMBERS; low_water++)
            if (offer->low_waters >> low_water & 1)
                receive(search, *model, target, self, number, low_water);
}

static void expand(struct search *search, const void *state)
{
    const struct model *model = state;
    bool is_open = false;
    check(search, model);
    for (unsigned self = 0; self < SHARDS; self++) {
        for (unsigned number = 0; number < NUMBERS; number++)
            step_rename(search, model, self, number);
        commit(search, *model, self);
        is_open |= lowest_open(&model->shards[self].live) < model->shards[self].live.next_number;
    }
    if (is_open && !search_has_stepped(search))
        search_fail(search, "an intent stays open forever");
    for (uint8_t rename = 0; rename < scenario->count; rename++)
        request(search, *model, rename);
    for (unsigned self = 0; self < SHARDS; self++) {
        migrate_slot(search, *model, self);
        fail_over(search, *model, self);
    }
}

static struct search_result search_model(bool traces)
{
    struct search_result all = {0};
    struct model first = {0};
    for (unsigned name = 0; name < NAMES; name++) {
        struct shard *shard = &first.shards[name % SHARDS];
        first.owners[name] = name % SHARDS;
        first.files[name] = shard->live.files[name] = shard->committed.files[name] = name + 1;
    }
    for (scenario = scenarios; scenario < scenarios + sizeof scenarios / sizeof *scenarios && !all.violation;
         scenario++) {
        struct search_result result = search_run(&first, sizeof first, expand, traces);
        all = (struct search_result){result.violation, all.states + result.states};
    }
    return all;
}

int main(void)
{
    static const char *const texts[] = {BUG_LIST(BUG_TEXT) NULL};
    return search_tests_run("a_cross_shard_rename_is_atomic_and_terminates", search_model, texts);
}
