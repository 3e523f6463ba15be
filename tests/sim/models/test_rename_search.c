/* Every order of events while files are renamed between three shards, in a model of
 * kvcore/store/migrate/rename_source.h. The rules hold, and each one that is left out is missed.
 *
 * A shard is its log, of which a part is safe; a failover drops the rest. A `take` that was sent may arrive at any
 * later time, again, or never, and so may its answers. Each name has a slot of its own, which moves in one step
 * (test_migration_search.c has the steps). A take is a file's last piece: the others decide nothing.
 *
 * A rename takes effect when the target's yes is safe. Whatever can be read has to agree with that order, so both names
 * are linearizable, and a file is never at both or at neither.
 */
enum { SHARDS = 3, NAMES = 4, RENAMES = 3, NUMBERS = 3 };

#define FLAW_LIST(X)                                                                                                   \
    X(NO_FREEZE, "the old name can be read after a take has left")                                                     \
    X(INHERITS_READABLE, "a new primary lets the old name be read until it sends a take itself")                       \
    X(INTENT_UNSAFE, "a take leaves before its intent is safe")                                                        \
    X(FLOOR_UNSAFE, "the floor passes an intent whose end is not safe")                                                \
    X(RECEIPT_UNSAFE, "the target answers before its receipt is safe")                                                 \
    X(NO_RECEIPT, "the target decides a repeated take anew")                                                           \
    X(NO_UNLOGGED, "the target does not log a no")                                                                     \
    X(NO_FLOOR, "the target decides a take below the floor")                                                           \
    X(TAKES_SAME_ID, "the target takes a file whose id it still has")                                                  \
    X(REPLACES_FROZEN, "the target replaces a frozen name")                                                            \
    X(ALWAYS_LATER, "a frozen new name always means later")                                                            \
    X(FOLLOWS_SLOT, "a take goes to the present owner of the new name")                                                \
    X(MOVES_INTENT, "a slot moves while an intent in it is open")                                                      \
    X(MOVES_SAME_ID, "a slot brings a file whose id the target still has")

#include "tests/sim/models/search_tests.h"

/* Name n begins at shard n % SHARDS with the file n + 1. */
static const struct plot {
    uint8_t count, failovers, moves, moving_name;
    struct {
        uint8_t from, to;
    } renames[RENAMES];
} plots[] =
    {
        {2, 2, 0, 0, {{0, 1}, {1, 0}}},         /* crossing, or there and back */
        {2, 1, 0, 0, {{0, 1}, {3, 1}}},         /* two of one shard */
        {1, 1, 2, 1, {{0, 1}}},                 /* the new name's slot moves */
        {1, 1, 2, 0, {{0, 1}}},                 /* the old name's */
        {3, 1, 0, 0, {{0, 1}, {1, 2}, {2, 0}}}, /* a cycle */
        {3, 1, 0, 0, {{0, 1}, {3, 1}, {1, 0}}},
},
  *plot;

enum verdict { UNDECIDED, YES, NO };

struct intent {
    uint8_t rename, target, floor; /* rename + 1; 0: not open */
};

struct log {
    uint8_t files[NAMES];
    struct intent intents[NUMBERS];
    uint8_t next_number, answered; /* a bit for each rename */
    uint8_t floors[SHARDS], receipts[SHARDS][NUMBERS];
};

struct shard {
    struct log live, safe;
    uint8_t effects[2 * RENAMES]; /* renames + 1 that take effect when the log is safe */
    uint8_t readable;             /* in memory: a bit for each intent whose old name may still be read */
};

struct take {
    uint8_t rename, file;
    uint8_t targets, floors, verdicts; /* a bit for each that was sent */
};

struct world {
    struct shard shards[SHARDS];
    struct take takes[SHARDS][NUMBERS];
    uint8_t owners[NAMES], failovers, moves;
    uint8_t files[NAMES], effects[RENAMES]; /* in the order of effect */
};

/* A bit for each open intent that takes this name away. */
static unsigned intents_of(const struct log *log, unsigned name)
{
    unsigned bits = 0;
    for (unsigned number = 0; number < NUMBERS; number++)
        if (log->intents[number].rename && plot->renames[log->intents[number].rename - 1].from == name)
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

static bool is_safe(const struct shard *shard) { return memcmp(&shard->live, &shard->safe, sizeof shard->live) == 0; }

static void note_effect(struct shard *shard, uint8_t rename)
{
    *(uint8_t *)memchr(shard->effects, 0, sizeof shard->effects) = rename + 1;
}

static void check(struct search *search, const struct world *world)
{
    for (unsigned name = 0; name < NAMES; name++) {
        const struct shard *shard = &world->shards[world->owners[name]];
        const struct log *safe = &shard->safe;
        if (!(intents_of(safe, name) & ~shard->readable) && safe->files[name] != world->files[name])
            search_fail(search, "a name shows the wrong file");
        if (count_of(safe, safe->files[name]) > 1)
            search_fail(search, "a shard has an id twice");
    }
    for (unsigned rename = 0; rename < plot->count; rename++)
        if (world->effects[rename] > 1)
            search_fail(search, "a rename happens twice");
}

static void commit(struct search *search, struct world next, unsigned who)
{
    struct shard *shard = &next.shards[who];
    shard->safe = shard->live;
    for (uint8_t *effect = shard->effects; *effect; *effect++ = 0) {
        unsigned from = plot->renames[*effect - 1].from, to = plot->renames[*effect - 1].to;
        next.files[to] = next.files[from];
        next.files[from] = 0;
        next.effects[*effect - 1]++;
    }
    search_step(search, &next, who, "has its log safe");
}

/* The client repeats its request until it has an answer. */
static void request(struct search *search, struct world next, uint8_t rename)
{
    unsigned from = plot->renames[rename].from, to = plot->renames[rename].to, who = next.owners[from];
    struct log *log = &next.shards[who].live;
    for (unsigned other = 0; other < SHARDS; other++)
        if (next.shards[other].live.answered >> rename & 1)
            return;
    if (!log->files[from] || is_frozen(log, from) || is_frozen(log, to) || log->next_number == NUMBERS)
        return;
    if (next.owners[to] == who) {
        log->files[to] = log->files[from];
        log->files[from] = 0;
        log->answered |= 1 << rename;
        note_effect(&next.shards[who], rename);
        search_step(search, &next, who, "renames by itself");
        return;
    }
    log->intents[log->next_number] = (struct intent){rename + 1, next.owners[to], lowest_open(log)};
    next.shards[who].readable |= 1 << log->next_number++;
    search_step(search, &next, who, "logs an intent");
}

static void send_take(struct search *search, struct world next, unsigned who, unsigned number)
{
    struct shard *shard = &next.shards[who];
    const struct intent *intent = &shard->live.intents[number];
    struct take *take = &next.takes[who][number];
    if (!shard->safe.intents[number].rename && flaw != INTENT_UNSAFE)
        return;
    if (flaw != NO_FREEZE)
        shard->readable &= ~(1 << number);
    take->rename = intent->rename - 1;
    take->file = shard->live.files[plot->renames[take->rename].from];
    take->targets |= 1 << (flaw == FOLLOWS_SLOT ? next.owners[plot->renames[take->rename].to] : intent->target);
    take->floors |= 1 << (flaw == FLOOR_UNSAFE ? lowest_open(&shard->live) : intent->floor);
    search_step(search, &next, who, "sends a take");
}

static void end_intent(struct search *search, struct world next, unsigned who, unsigned number, enum verdict verdict)
{
    struct log *log = &next.shards[who].live;
    unsigned rename = log->intents[number].rename - 1u;
    if (!(next.takes[who][number].verdicts >> verdict & 1))
        return;
    if (verdict == YES) {
        log->files[plot->renames[rename].from] = 0;
        log->answered |= 1 << rename;
    }
    log->intents[number] = (struct intent){0};
    search_step(search, &next, who, verdict == YES ? "hears yes" : "hears no");
}

/* UNDECIDED: later. */
static enum verdict decide(const struct world *world, unsigned who, unsigned source, const struct take *take)
{
    const struct log *log = &world->shards[who].live;
    unsigned to = plot->renames[take->rename].to;
    if (world->owners[to] != who)
        return NO;
    if (count_of(log, take->file) && flaw != TAKES_SAME_ID)
        return UNDECIDED;
    if (is_frozen(log, to) && flaw != REPLACES_FROZEN)
        return source < who || flaw == ALWAYS_LATER ? UNDECIDED : NO;
    return YES;
}

static void receive(struct search *search, struct world next, unsigned who, unsigned source, unsigned number,
                    uint8_t floor)
{
    struct shard *shard = &next.shards[who];
    struct log *log = &shard->live;
    struct take *take = &next.takes[source][number];
    uint8_t *receipt = &log->receipts[source][number];
    if (number < log->floors[source] && flaw != NO_FLOOR)
        return;
    if (*receipt) {
        struct world answered = next;
        if (shard->safe.receipts[source][number] || flaw == RECEIPT_UNSAFE)
            answered.takes[source][number].verdicts |= 1 << *receipt;
        search_step(search, &answered, who, "answers by its receipt");
        if (flaw != NO_RECEIPT)
            return;
    }
    enum verdict verdict = decide(&next, who, source, take);
    if (verdict == UNDECIDED)
        return;
    if (verdict == NO && flaw == NO_UNLOGGED)
        take->verdicts |= 1 << NO;
    else
        *receipt = verdict;
    if (verdict == YES) {
        log->files[plot->renames[take->rename].to] = take->file;
        note_effect(shard, take->rename);
    }
    for (; log->floors[source] < floor; log->floors[source]++)
        log->receipts[source][log->floors[source]] = UNDECIDED;
    search_step(search, &next, who, verdict == YES ? "decides yes" : "decides no");
}

static void move_slot(struct search *search, struct world next, unsigned who)
{
    unsigned name = plot->moving_name;
    struct shard *from = &next.shards[next.owners[name]], *to = &next.shards[who];
    uint8_t file = from->live.files[name];
    if (next.moves++ == plot->moves || from == to || !is_safe(from) || !is_safe(to))
        return;
    if ((is_frozen(&from->live, name) && flaw != MOVES_INTENT) || (count_of(&to->live, file) && flaw != MOVES_SAME_ID))
        return;
    from->live.files[name] = from->safe.files[name] = 0;
    to->live.files[name] = to->safe.files[name] = file;
    next.owners[name] = who;
    search_step(search, &next, who, "gets the slot");
}

static void fail_over(struct search *search, struct world next, unsigned who)
{
    struct shard *shard = &next.shards[who];
    if (next.failovers++ == plot->failovers)
        return;
    *shard = (struct shard){.live = shard->safe, .safe = shard->safe};
    for (unsigned number = 0; number < NUMBERS; number++) {
        next.takes[who][number].verdicts = 0; /* answers go to the primary that has asked */
        if (flaw == INHERITS_READABLE && shard->safe.intents[number].rename)
            shard->readable |= 1 << number;
    }
    search_step(search, &next, who, "fails over");
}

static void carry_on(struct search *search, const struct world *world, unsigned who, unsigned number)
{
    const struct take *take = &world->takes[who][number];
    if (world->shards[who].live.intents[number].rename) {
        send_take(search, *world, who, number);
        end_intent(search, *world, who, number, YES);
        end_intent(search, *world, who, number, NO);
    }
    for (unsigned target = 0; target < SHARDS; target++)
        for (uint8_t floor = 0; take->targets >> target & 1 && floor < NUMBERS; floor++)
            if (take->floors >> floor & 1)
                receive(search, *world, target, who, number, floor);
}

static void expand(struct search *search, const void *state)
{
    const struct world *world = state;
    bool is_open = false;
    check(search, world);
    for (unsigned who = 0; who < SHARDS; who++) {
        for (unsigned number = 0; number < NUMBERS; number++)
            carry_on(search, world, who, number);
        commit(search, *world, who);
        is_open |= lowest_open(&world->shards[who].live) < world->shards[who].live.next_number;
    }
    if (is_open && !search_has_stepped(search))
        search_fail(search, "an intent stays open for ever");
    for (uint8_t rename = 0; rename < plot->count; rename++)
        request(search, *world, rename);
    for (unsigned who = 0; who < SHARDS; who++) {
        move_slot(search, *world, who);
        fail_over(search, *world, who);
    }
}

static struct search_result search_model(bool tells)
{
    struct search_result all = {0};
    struct world first = {0};
    for (unsigned name = 0; name < NAMES; name++) {
        struct shard *shard = &first.shards[name % SHARDS];
        first.owners[name] = name % SHARDS;
        first.files[name] = shard->live.files[name] = shard->safe.files[name] = name + 1;
    }
    for (plot = plots; plot < plots + sizeof plots / sizeof *plots && !all.violation; plot++) {
        struct search_result result = search_run(&first, sizeof first, expand, tells);
        all = (struct search_result){result.violation, all.states + result.states};
    }
    return all;
}

int main(void) { return search_tests_run("a_rename_between_shards_is_atomic_and_ends"); }
