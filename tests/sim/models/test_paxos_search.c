/* Checks every order of events among three acceptors and two proposers, using the real code. Each proposer swaps or
 * gets the empty register, and then makes one more call. Together they start at most KV_PAXOS_POLLS polls, each a
 * quorum read or one phase of a round. The member list does not change.
 *
 * A request may reach any acceptor at any later time, repeatedly, or never. Its reply arrives immediately or is lost. A
 * late reply would add nothing: it only delays the proposer's next request, which may be late anyway.
 *
 * A Paxos core cannot be copied, so the state of an acceptor or proposer is stored as the inputs that lead to it. Each
 * transition is computed once, by replaying those inputs on a new core. The search combines the numbers of such states.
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

/* The fields of a request or reply that matter to the search. It is hashed, so it must have no padding. */
struct digest {
    uint64_t kind, result;
    struct paxos_ballot ballot, accepted;
    uint64_t version, request;
};

/* A proposer's inputs. A reply is encoded as INPUT_REPLY + ACCEPTORS * digest + acceptor. */
enum { INPUT_GET, INPUT_SWAP, INPUT_WAIT, INPUT_REPLY };

/* The fields that distinguish the states of a proposer. */
struct proposer_state {
    uint64_t id, counter, waits;
    uint64_t calls, is_calling, swaps, version, request; /* `version` and `request` are the last call's result */
    uint64_t replies[ACCEPTORS];                         /* the replies to the last poll, as a digest's number + 1 */
    uint64_t polls, requests[POLLS_MAX];
};

/* Numbers each distinct item, and stores the predecessor and input that first led to it. */
struct table {
    size_t item_bytes;
    struct buf items;
    uint32_t count, slots[2 * TABLE_MAX];
    struct origin {
        uint32_t from, input;
    } origins[TABLE_MAX];
};

struct model {
    uint32_t acceptors[ACCEPTORS], proposers[PROPOSERS];
    /* as returned to callers; `requests` is indexed by version */
    uint8_t floors[PROPOSERS], newest, requests[PROPOSERS * CALLS + 1];
};

struct search {
    enum paxos_bug bug;
    unsigned polls_max;
    struct paxos_members members;
    struct table digests, votes, proposers;
    struct table acceptor_steps, proposer_steps; /* `origins` holds the results: the next state and the reply */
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

static uint32_t digest_of(struct search *search, const struct paxos_message *message)
{
    const struct digest digest = {message->kind,     message->result,        message->ballot,
                                  message->accepted, message->value.version, message->value.request};
    return number_of(&search->digests, &digest, (struct origin){0});
}

static struct paxos_message message_of(const struct search *search, uint32_t number, unsigned acceptor)
{
    const struct digest *digest = item_of(&search->digests, number);
    return (struct paxos_message){.kind = digest->kind,
                                  .result = digest->result,
                                  .addressee = search->members.ids[acceptor],
                                  .acceptor = search->members.ids[acceptor],
                                  .members = search->members,
                                  .name = "r",
                                  .ballot = digest->ballot,
                                  .accepted = digest->accepted,
                                  .value = {.version = digest->version, .request = digest->request}};
}

/* --- an acceptor -------------------------------------------------------------------------------------------------- */

static uint32_t play_acceptor(struct search *search, struct paxos_acceptor *acceptor, struct origin last)
{
    struct paxos_message reply;
    if (last.from)
        play_acceptor(search, acceptor, search->votes.origins[last.from]);
    const struct paxos_message request = message_of(search, last.input, 0);
    paxos_acceptor_handle(acceptor, &request, &reply);
    for (struct paxos_save *save; (save = paxos_acceptor_begin_save(acceptor));) {
        paxos_save_run(save);
        paxos_acceptor_end_save(acceptor, save);
        paxos_acceptor_handle(acceptor, &request, &reply);
    }
    return digest_of(search, &reply);
}

/* Returns the next state in `from`, and the reply in `input`. */
static struct origin step_acceptor(struct search *search, uint32_t state, uint32_t request)
{
    const struct origin step = {state, request};
    uint32_t known = search->acceptor_steps.count, number = number_of(&search->acceptor_steps, &step, step);
    if (number < known)
        return search->acceptor_steps.origins[number];
    struct paxos_acceptor acceptor;
    struct disk *disk = disk_sim_new(1);
    struct errmsg errmsg;
    CHECK(paxos_acceptor_open(&acceptor, disk, search->members.ids[0], &errmsg) == 0);
    uint32_t reply = play_acceptor(search, &acceptor, step);
    const struct paxos_vote *vote = paxos_acceptor_find(&acceptor, "r");
    struct digest kept = {0};
    if (vote)
        kept = (struct digest){0, 0, vote->promised, vote->accepted, vote->value.version, vote->value.request};
    paxos_acceptor_close(&acceptor);
    disk_free(disk);
    return search->acceptor_steps.origins[number] = (struct origin){number_of(&search->votes, &kept, step), reply};
}

/* --- a proposer --------------------------------------------------------------------------------------------------- */

struct player {
    struct paxos_host host; /* must be first */
    struct search *search;
    struct paxos *paxos;
    struct proposer_state proposer;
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
    CHECK(player->proposer.polls < POLLS_MAX);
    player->proposer.requests[player->proposer.polls++] = digest_of(player->search, &request);
    memset(player->proposer.replies, 0, sizeof player->proposer.replies);
}

static void on_wake(struct paxos_host *host) { (void)host; }

/* A proposer is no member here, so nothing waits for its own acceptor. */
static void on_save(struct paxos_host *host, struct paxos_save *save)
{
    (void)host;
    paxos_save_free(save);
}

static void on_value(void *user, int rc, const struct register_value *value, const char *errmsg)
{
    struct proposer_state *proposer = user;
    (void)errmsg;
    CHECK(rc == 0 || rc == -ECANCELED);
    proposer->is_calling = false;
    proposer->version = value->version;
    proposer->request = value->request;
    memset(proposer->replies, 0, sizeof proposer->replies);
}

static void play_call(struct player *player, bool swaps)
{
    struct proposer_state *proposer = &player->proposer;
    struct registers *registers = paxos_registers(player->paxos);
    const struct register_value value = {.version = proposer->version + 1,
                                         .request = proposer->id * CALLS + ++proposer->calls};
    proposer->is_calling = true;
    proposer->swaps = swaps;
    CHECK((swaps ? registers->ops->swap(registers, "r", proposer->version, &value, on_value, proposer)
                 : registers->ops->get(registers, "r", on_value, proposer)) == 0);
}

static void play_reply(struct player *player, uint32_t digest, unsigned acceptor)
{
    struct paxos_message reply = message_of(player->search, digest, acceptor);
    struct buf bytes = {0};
    reply.tag = player->tag;
    player->proposer.replies[acceptor] = digest + 1;
    CHECK(paxos_message_encode(&bytes, &reply) == 0 && paxos_deliver(player->paxos, buf_bytes(&bytes)) == 0);
    buf_close(&bytes);
}

static void play_proposer(struct player *player, struct origin last)
{
    if (last.from >= PROPOSERS)
        play_proposer(player, player->search->proposers.origins[last.from]);
    uint64_t polls = player->proposer.polls;
    if (last.input >= INPUT_REPLY)
        play_reply(player, (last.input - INPUT_REPLY) / ACCEPTORS, (last.input - INPUT_REPLY) % ACCEPTORS);
    else if (last.input == INPUT_WAIT)
        player->now_ms += WAIT_MS;
    else
        play_call(player, last.input == INPUT_SWAP);
    while (paxos_tick(player->paxos, player->now_ms) == player->now_ms)
        continue;
    paxos_check_invariants(player->paxos, player->search->bug == BUG_NONE ? PAXOS_CHECK_ALL : PAXOS_CHECK_CHEAP);
    player->proposer.waits += last.input == INPUT_WAIT && player->proposer.polls > polls;
}

static uint32_t step_proposer(struct search *search, uint32_t state, uint32_t input)
{
    const struct origin step = {state, input};
    uint32_t known = search->proposer_steps.count, number = number_of(&search->proposer_steps, &step, step);
    if (number < known)
        return search->proposer_steps.origins[number].from;
    struct player player = {.host = {on_send, on_wake, NULL, on_save}, .search = search};
    struct disk *disk = disk_sim_new(1);
    struct errmsg errmsg;
    player.proposer.id = ((const struct proposer_state *)item_of(&search->proposers, state))->id;
    paxos_bugs_inject(search->bug);
    CHECK(paxos_new(&player.host, disk, &search->members.list, player.proposer.id, &player.paxos, &errmsg) == 0);
    paxos_learn(player.paxos, &search->members);
    play_proposer(&player, step);
    player.proposer.counter = player.paxos->ballot.counter;
    uint32_t next = search->proposer_steps.origins[number].from = number_of(&search->proposers, &player.proposer, step);
    paxos_free(player.paxos);
    disk_free(disk);
    return next;
}

/* --- the search --------------------------------------------------------------------------------------------------- */

static struct proposer_state proposer_of(const struct search *search, const struct model *model, unsigned id)
{
    return *(const struct proposer_state *)item_of(&search->proposers, model->proposers[id]);
}

static void visit(struct search *search, const struct model *model);

static void check_result(struct search *search, struct model *model, const struct proposer_state *before,
                         const struct proposer_state *after)
{
    uint8_t *request = &model->requests[after->version];
    if (after->version < model->floors[after->id])
        search->violation = "a call returns an older version than an earlier call";
    else if (after->swaps && after->version <= before->version)
        search->violation = "a swap had no effect, although its expected version was current";
    else if (*request && *request != after->request)
        search->violation = "a version has two values";
    *request = (uint8_t)after->request;
    model->floors[after->id] = 0;
    model->newest = after->version > model->newest ? (uint8_t)after->version : model->newest;
}

static void visit_after_input(struct search *search, struct model model, unsigned id, uint32_t input)
{
    const struct proposer_state before = proposer_of(search, &model, id);
    model.proposers[id] = step_proposer(search, model.proposers[id], input);
    const struct proposer_state after = proposer_of(search, &model, id);
    if (!before.is_calling)
        model.floors[id] = model.newest;
    else if (!after.is_calling)
        check_result(search, &model, &before, &after);
    if (after.polls + proposer_of(search, &model, !id).polls <= search->polls_max)
        visit(search, &model);
}

static void visit_after_request(struct search *search, struct model model, const struct proposer_state *proposer,
                                unsigned poll, unsigned acceptor)
{
    struct origin result = step_acceptor(search, model.acceptors[acceptor], (uint32_t)proposer->requests[poll]);
    model.acceptors[acceptor] = result.from;
    visit(search, &model);
    if (proposer->is_calling && poll == proposer->polls - 1 && !proposer->replies[acceptor])
        visit_after_input(search, model, (unsigned)proposer->id, INPUT_REPLY + ACCEPTORS * result.input + acceptor);
}

static void visit(struct search *search, const struct model *model)
{
    uint64_t hash = XXH64(model, sizeof *model, 0);
    if (search->violation || hash_set_has(search->seen, hash))
        return;
    CHECK(hash_set_add(&search->seen, hash));
    for (unsigned id = 0; id < PROPOSERS; id++) {
        const struct proposer_state proposer = proposer_of(search, model, id);
        if (proposer.is_calling)
            visit_after_input(search, *model, id, INPUT_WAIT);
        for (unsigned input = INPUT_GET; !proposer.is_calling && proposer.calls < CALLS && input <= INPUT_SWAP; input++)
            visit_after_input(search, *model, id, input);
        for (unsigned poll = 0; poll < proposer.polls; poll++)
            for (unsigned acceptor = 0; acceptor < ACCEPTORS; acceptor++)
                visit_after_request(search, *model, &proposer, poll, acceptor);
    }
}

static const char *run_search(enum paxos_bug bug, unsigned polls_max)
{
    static const struct sentinel_list list = {ACCEPTORS, {"a:1", "b:1", "c:1"}};
    static const struct model start = {.proposers = {0, 1}};
    struct search *search = calloc(1, sizeof *search);
    CHECK(search && polls_max < POLLS_MAX);
    paxos_bugs_inject(search->bug = bug);
    search->polls_max = polls_max;
    paxos_members_bootstrap(&list, (const uint64_t[]){1, 2, 3}, &search->members);
    search->digests.item_bytes = search->votes.item_bytes = sizeof(struct digest);
    search->proposers.item_bytes = sizeof(struct proposer_state);
    search->acceptor_steps.item_bytes = search->proposer_steps.item_bytes = sizeof(struct origin);
    number_of(&search->votes, &(struct digest){0}, (struct origin){0});
    for (unsigned id = 0; id < PROPOSERS; id++)
        number_of(&search->proposers, &(struct proposer_state){.id = id}, (struct origin){0});
    visit(search, &start);
    const char *violation = search->violation;
    print_message("# %u polls: %u states, from %u acceptor states and %u proposer states: %s\n", polls_max,
                  search->seen->count, search->votes.count, search->proposers.count,
                  violation ? violation : "no violation");
    struct table *tables[] = {&search->digests, &search->votes, &search->proposers, &search->acceptor_steps,
                              &search->proposer_steps};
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
    assert_null(run_search(BUG_NONE, given ? (unsigned)atoi(given) : POLLS));
}

static void a_broken_promise_is_detected(void **state)
{
    (void)state;
    assert_non_null(run_search(BUG_BROKEN_PROMISE, 4));
}

static void a_get_that_does_not_write_back_is_detected(void **state)
{
    (void)state;
    assert_non_null(run_search(BUG_NO_WRITE_BACK, 4));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_order_of_events_is_linearizable),
        cmocka_unit_test(a_broken_promise_is_detected),
        cmocka_unit_test(a_get_that_does_not_write_back_is_detected),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
