/* Searches every order of events among three acceptors and two proposers, which are the product's own. Each proposer
 * swaps the empty register, or gets it, and then makes one more call. Together they begin at most KV_PAXOS_POLLS
 * polls, each a peek or a half of a round. The list of members does not change here.
 *
 * A request that was sent may reach any acceptor at any later time, and again, or never. Its answer comes at once or
 * is lost. A late answer would add nothing: it only delays what the proposer sends next, which may be late anyway.
 *
 * A core cannot be copied. So a state of an acceptor or a proposer is kept as the inputs that lead to it, a step from
 * it is found once by playing them to a new one, and the search itself combines numbers of such states.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/hash_set.h"
#include "sentinel/paxos/paxos_internal.h"
#include "tests/sim/models/paxos_bugs.h"
#include "tests/support/disk_sim.h"

#include <setjmp.h>

#include <cmocka.h>
#include <xxhash.h>

enum { ACCEPTORS = 3, PROPOSERS = 2, CALLS = 2, POLLS = 5, POLLS_MAX = 12, TABLE_MAX = 1 << 20, WAIT_MS = 100 };

/* A request or an answer, without what the search does not depend on. It has no padding. */
struct word {
    uint64_t kind, verdict;
    struct paxos_ballot ballot, accepted;
    uint64_t version, request;
};

/* Inputs of a proposer; those from INPUT_ANSWER on are INPUT_ANSWER + ACCEPTORS * word + acceptor. */
enum { INPUT_GET, INPUT_SWAP, INPUT_WAIT, INPUT_ANSWER };

/* What tells the states of a proposer apart. */
struct stance {
    uint64_t who, counter, waits;
    uint64_t calls, is_calling, swaps, version, request; /* the last two as the last call has found them */
    uint64_t answers[ACCEPTORS];                         /* to the last poll; a word + 1 */
    uint64_t polls, requests[POLLS_MAX];
};

/* Gives each distinct item a number, and keeps the input and the item that have first led to it. */
struct table {
    size_t item_bytes;
    struct buf items;
    uint32_t count, slots[2 * TABLE_MAX];
    struct origin {
        uint32_t from, input;
    } origins[TABLE_MAX];
};

struct world {
    uint32_t acceptors[ACCEPTORS], proposers[PROPOSERS];
    uint8_t floors[PROPOSERS], newest, requests[PROPOSERS * CALLS + 1]; /* as told to callers; by version */
};

struct search {
    enum paxos_flaw flaw;
    unsigned polls_max;
    struct paxos_members members;
    struct table words, votes, stances;
    struct table votes_steps, stances_steps; /* `origins` holds the results: the next state, and the answer */
    struct hash_set *seen;
    const char *violation;
};

static const void *item_of(const struct table *table, uint32_t number)
{
    return table->items.data + number * table->item_bytes;
}

static uint32_t number_of(struct table *table, const void *item, struct origin origin)
{
    size_t at = XXH64(item, table->item_bytes, 0) % (2 * TABLE_MAX);
    for (; table->slots[at]; at = (at + 1) % (2 * TABLE_MAX))
        if (memcmp(item_of(table, table->slots[at] - 1), item, table->item_bytes) == 0)
            return table->slots[at] - 1;
    CHECK(table->count < TABLE_MAX && buf_append(&table->items, item, table->item_bytes) == 0);
    table->origins[table->count] = origin;
    table->slots[at] = ++table->count;
    return table->count - 1;
}

static uint32_t word_of(struct search *search, const struct paxos_message *message)
{
    const struct word word = {message->kind,     message->result,        message->ballot,
                              message->accepted, message->value.version, message->value.request};
    return number_of(&search->words, &word, (struct origin){0});
}

static struct paxos_message message_of(const struct search *search, uint32_t number, unsigned acceptor)
{
    const struct word *word = item_of(&search->words, number);
    return (struct paxos_message){.kind = word->kind,
                                  .result = word->verdict,
                                  .addressee = search->members.ids[acceptor],
                                  .acceptor = search->members.ids[acceptor],
                                  .members = search->members,
                                  .name = "r",
                                  .ballot = word->ballot,
                                  .accepted = word->accepted,
                                  .value = {.version = word->version, .request = word->request}};
}

/* --- an acceptor -------------------------------------------------------------------------------------------------- */

static uint32_t play_acceptor(struct search *search, struct paxos_acceptor *acceptor, struct origin last)
{
    struct paxos_message answer;
    if (last.from)
        play_acceptor(search, acceptor, search->votes.origins[last.from]);
    const struct paxos_message request = message_of(search, last.input, 0);
    paxos_acceptor_handle(acceptor, &request, &answer);
    return word_of(search, &answer);
}

/* Returns the next state in `from`, and the answer in `input`. */
static struct origin step_acceptor(struct search *search, uint32_t state, uint32_t request)
{
    const struct origin step = {state, request};
    uint32_t known = search->votes_steps.count, number = number_of(&search->votes_steps, &step, step);
    if (number < known)
        return search->votes_steps.origins[number];
    struct paxos_acceptor acceptor;
    struct disk *disk = disk_sim_new(1);
    struct errmsg errmsg;
    CHECK(paxos_acceptor_open(&acceptor, disk, search->members.ids[0], &errmsg) == 0);
    uint32_t answer = play_acceptor(search, &acceptor, step);
    const struct paxos_vote *vote = paxos_acceptor_find(&acceptor, "r");
    struct word kept = {0};
    if (vote)
        kept = (struct word){0, 0, vote->promised, vote->accepted, vote->value.version, vote->value.request};
    paxos_acceptor_close(&acceptor);
    disk_free(disk);
    return search->votes_steps.origins[number] = (struct origin){number_of(&search->votes, &kept, step), answer};
}

/* --- a proposer --------------------------------------------------------------------------------------------------- */

struct player {
    struct paxos_host host; /* first */
    struct search *search;
    struct paxos *paxos;
    struct stance stance;
    uint64_t tag;
    int64_t now_ms;
};

static void on_send(struct paxos_host *host, const char *address, struct bytes bytes)
{
    struct player *player = (struct player *)host;
    struct paxos_message request;
    (void)address;
    CHECK(paxos_message_decode(bytes, &request) == 0);
    if (request.kind == PAXOS_HELLO || request.tag == player->tag)
        return;
    player->tag = request.tag;
    CHECK(player->stance.polls < POLLS_MAX);
    player->stance.requests[player->stance.polls++] = word_of(player->search, &request);
    memset(player->stance.answers, 0, sizeof player->stance.answers);
}

static void on_wake(struct paxos_host *host) { (void)host; }

static void on_value(void *user, int rc, const struct register_value *value, const char *why)
{
    struct stance *stance = user;
    (void)why;
    CHECK(rc == 0 || rc == -ECANCELED);
    stance->is_calling = false;
    stance->version = value->version;
    stance->request = value->request;
    memset(stance->answers, 0, sizeof stance->answers);
}

static void play_call(struct player *player, bool swaps)
{
    struct stance *stance = &player->stance;
    struct registers *registers = paxos_registers(player->paxos);
    const struct register_value value = {.version = stance->version + 1,
                                         .request = stance->who * CALLS + ++stance->calls};
    stance->is_calling = true;
    stance->swaps = swaps;
    CHECK((swaps ? registers->ops->swap(registers, "r", stance->version, &value, on_value, stance)
                 : registers->ops->get(registers, "r", on_value, stance)) == 0);
}

static void play_answer(struct player *player, uint32_t word, unsigned acceptor)
{
    struct paxos_message answer = message_of(player->search, word, acceptor);
    struct buf bytes = {0};
    answer.tag = player->tag;
    player->stance.answers[acceptor] = word + 1;
    CHECK(paxos_message_encode(&bytes, &answer) == 0 && paxos_deliver(player->paxos, buf_bytes(&bytes)) == 0);
    buf_close(&bytes);
}

static void play_proposer(struct player *player, struct origin last)
{
    if (last.from >= PROPOSERS)
        play_proposer(player, player->search->stances.origins[last.from]);
    uint64_t polls = player->stance.polls;
    if (last.input >= INPUT_ANSWER)
        play_answer(player, (last.input - INPUT_ANSWER) / ACCEPTORS, (last.input - INPUT_ANSWER) % ACCEPTORS);
    else if (last.input == INPUT_WAIT)
        player->now_ms += WAIT_MS;
    else
        play_call(player, last.input == INPUT_SWAP);
    while (paxos_tick(player->paxos, player->now_ms) == player->now_ms)
        continue;
    player->stance.waits += last.input == INPUT_WAIT && player->stance.polls > polls;
}

static uint32_t step_proposer(struct search *search, uint32_t state, uint32_t input)
{
    const struct origin step = {state, input};
    uint32_t known = search->stances_steps.count, number = number_of(&search->stances_steps, &step, step);
    if (number < known)
        return search->stances_steps.origins[number].from;
    struct player player = {.host = {on_send, on_wake, NULL}, .search = search};
    struct disk *disk = disk_sim_new(1);
    struct errmsg errmsg;
    player.stance.who = ((const struct stance *)item_of(&search->stances, state))->who;
    paxos_flaws_plant(search->flaw);
    CHECK(paxos_new(&player.host, disk, &search->members.list, player.stance.who, &player.paxos, &errmsg) == 0);
    paxos_learn(player.paxos, &search->members);
    play_proposer(&player, step);
    player.stance.counter = player.paxos->ballot.counter;
    uint32_t next = search->stances_steps.origins[number].from = number_of(&search->stances, &player.stance, step);
    paxos_free(player.paxos);
    disk_free(disk);
    return next;
}

/* --- the search --------------------------------------------------------------------------------------------------- */

static struct stance stance_of(const struct search *search, const struct world *world, unsigned who)
{
    return *(const struct stance *)item_of(&search->stances, world->proposers[who]);
}

static void visit(struct search *search, const struct world *world);

static void judge(struct search *search, struct world *world, const struct stance *before, const struct stance *after)
{
    uint8_t *request = &world->requests[after->version];
    if (after->version < world->floors[after->who])
        search->violation = "an answer is older than one from before its call";
    else if (after->swaps && after->version <= before->version)
        search->violation = "a swap has done nothing, though the version was right";
    else if (*request && *request != after->request)
        search->violation = "a version has two values";
    *request = (uint8_t)after->request;
    world->floors[after->who] = 0;
    world->newest = after->version > world->newest ? (uint8_t)after->version : world->newest;
}

static void visit_after_input(struct search *search, struct world world, unsigned who, uint32_t input)
{
    const struct stance before = stance_of(search, &world, who);
    world.proposers[who] = step_proposer(search, world.proposers[who], input);
    const struct stance after = stance_of(search, &world, who);
    if (!before.is_calling)
        world.floors[who] = world.newest;
    else if (!after.is_calling)
        judge(search, &world, &before, &after);
    if (after.polls + stance_of(search, &world, !who).polls <= search->polls_max)
        visit(search, &world);
}

static void visit_after_request(struct search *search, struct world world, const struct stance *stance, unsigned poll,
                                unsigned acceptor)
{
    struct origin result = step_acceptor(search, world.acceptors[acceptor], (uint32_t)stance->requests[poll]);
    world.acceptors[acceptor] = result.from;
    visit(search, &world);
    if (stance->is_calling && poll == stance->polls - 1 && !stance->answers[acceptor])
        visit_after_input(search, world, (unsigned)stance->who, INPUT_ANSWER + ACCEPTORS * result.input + acceptor);
}

static void visit(struct search *search, const struct world *world)
{
    uint64_t hash = XXH64(world, sizeof *world, 0);
    if (search->violation || hash_set_has(search->seen, hash))
        return;
    CHECK(hash_set_add(&search->seen, hash));
    for (unsigned who = 0; who < PROPOSERS; who++) {
        const struct stance stance = stance_of(search, world, who);
        if (stance.is_calling)
            visit_after_input(search, *world, who, INPUT_WAIT);
        for (unsigned input = INPUT_GET; !stance.is_calling && stance.calls < CALLS && input <= INPUT_SWAP; input++)
            visit_after_input(search, *world, who, input);
        for (unsigned poll = 0; poll < stance.polls; poll++)
            for (unsigned acceptor = 0; acceptor < ACCEPTORS; acceptor++)
                visit_after_request(search, *world, &stance, poll, acceptor);
    }
}

static const char *run_search(enum paxos_flaw flaw, unsigned polls_max)
{
    static const struct sentinel_list list = {ACCEPTORS, {"a:1", "b:1", "c:1"}};
    static const struct world start = {.proposers = {0, 1}};
    struct search *search = calloc(1, sizeof *search);
    CHECK(search && polls_max < POLLS_MAX);
    paxos_flaws_plant(search->flaw = flaw);
    search->polls_max = polls_max;
    paxos_members_bootstrap(&list, (const uint64_t[]){1, 2, 3}, &search->members);
    search->words.item_bytes = search->votes.item_bytes = sizeof(struct word);
    search->stances.item_bytes = sizeof(struct stance);
    search->votes_steps.item_bytes = search->stances_steps.item_bytes = sizeof(struct origin);
    number_of(&search->votes, &(struct word){0}, (struct origin){0});
    for (unsigned who = 0; who < PROPOSERS; who++)
        number_of(&search->stances, &(struct stance){.who = who}, (struct origin){0});
    visit(search, &start);
    const char *violation = search->violation;
    print_message("# %u polls: %u states, of %u of an acceptor and %u of a proposer: %s\n", polls_max,
                  search->seen->count, search->votes.count, search->stances.count,
                  violation ? violation : "no violation");
    struct table *tables[] = {&search->words, &search->votes, &search->stances, &search->votes_steps,
                              &search->stances_steps};
    for (size_t i = 0; i < sizeof tables / sizeof tables[0]; i++)
        buf_close(&tables[i]->items);
    hash_set_free(&search->seen);
    free(search);
    return violation;
}

static void every_order_of_events_is_linearizable(void **state)
{
    (void)state;
    const char *given = getenv("KV_PAXOS_POLLS");
    assert_null(run_search(FLAW_NONE, given ? (unsigned)atoi(given) : POLLS));
}

static void a_broken_promise_is_found(void **state)
{
    (void)state;
    assert_non_null(run_search(FLAW_BROKEN_PROMISE, 4));
}

static void a_get_that_does_not_write_back_is_found(void **state)
{
    (void)state;
    assert_non_null(run_search(FLAW_NO_WRITE_BACK, 4));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_order_of_events_is_linearizable),
        cmocka_unit_test(a_broken_promise_is_found),
        cmocka_unit_test(a_get_that_does_not_write_back_is_found),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
