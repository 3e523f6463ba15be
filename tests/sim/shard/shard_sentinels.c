/* The sentinels: each runs a monitor as sentinel/monitor_io.c does, and the core of the built-in registers as
 * sentinel/paxos/paxos_uv.c does, on a simulated disk. */
#include "kvcore/base/check.h"
#include "sentinel/paxos/paxos_internal.h"
#include "tests/sim/shard/shard_internal.h"
#include "tests/support/disk_sim.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

struct timer {
    uint32_t op; /* of the event that counts */
    bool is_set;
    int64_t at_ms;
};

struct sentinel {
    struct paxos_host host; /* first, so that it points to the whole */
    int place;
    uint64_t id;
    struct disk *disk;
    struct disk *synced; /* SHARD_VOTES_UNSYNCED: what a loss of power leaves */
    bool is_full, is_ending;
    struct paxos *paxos;
    struct monitor monitor;
    struct timer tick, step;
    struct {
        const char *address; /* NULL: the slot is free */
        int64_t since_ms;
    } unanswered[MONITOR_NODES_MAX];
};

/* A get or swap that has no answer yet. */
struct pending {
    struct sentinel *sentinel;
    struct message request; /* a node's; of the kind STEP where it is the monitor's */
    uint64_t floor;         /* sim.stored when it began */
};

static struct sentinel sentinels[SENTINELS];
static struct sentinel_list configured;
static struct buf scratch;
static const struct membership *last_stored; /* of the version sim.stored */
static struct {
    int place; /* 0: no disk is lost */
    bool is_under_way;
} replacing;

static struct sentinel *sentinel_at(int place) { return &sentinels[place - FIRST_SENTINEL]; }
static struct registers *registers_of(const struct sentinel *sentinel) { return paxos_registers(sentinel->paxos); }

/* Nothing leaves a machine without power. */
static void send_from(const struct sentinel *sentinel, struct message message)
{
    message.from = sentinel->place;
    if (!sentinel->is_ending && !disk_sim_is_off(sentinel->disk))
        sim_send(message);
}

/* `due_ms` is by the sentinel's clock. */
static void set_timer(struct sentinel *sentinel, enum kind kind, int64_t due_ms)
{
    struct timer *timer = kind == STEP ? &sentinel->step : &sentinel->tick;
    int64_t now_ms = sim_clock_ms(sentinel->place), at_ms = sim.now_ms;
    if (due_ms > now_ms)
        at_ms += 1 + (int64_t)((double)(due_ms - now_ms) / sim.clock_rate[sentinel->place]);
    if (timer->is_set && timer->at_ms <= at_ms)
        return;
    *timer = (struct timer){timer->op + 1, true, at_ms};
    sim_schedule(at_ms,
                 &(struct message){
                     .kind = kind, .to = sentinel->place, .run = sim.processes[sentinel->place].run, .op = timer->op});
}

static bool fires(struct timer *timer, const struct message *message)
{
    timer->is_set &= message->op != timer->op;
    return message->op == timer->op;
}

/* --- the register --- */

static void host_send(struct paxos_host *host, const char *address, struct bytes request)
{
    send_from((struct sentinel *)host,
              (struct message){.kind = PAXOS_REQUEST, .to = sim_place_at(address), .bytes = sim_keep_bytes(request)});
}

static void host_wake(struct paxos_host *host) { set_timer((struct sentinel *)host, TICK, 0); }

static void on_change(void *user)
{
    struct sentinel *sentinel = user;
    monitor_on_register_hint(&sentinel->monitor);
    set_timer(sentinel, STEP, 0);
}

/* A value that a sentinel has made has its id, which is above those of the nodes. */
static const struct membership *check_value(const struct pending *pending, const struct register_value *value)
{
    struct membership decoded;
    CHECK(membership_from_value(value, &decoded) == 0);
    const struct membership *roster = sim_keep(&decoded);
    if (value->version < pending->floor)
        sim_fail("the register tells version %" PRIu64 " after version %" PRIu64, value->version, pending->floor);
    if (value->version > sim.roster->config.version && value->request > NODES &&
        roster->config.epoch > sim.roster->config.epoch) {
        sim.result->counts.failovers++;
        sim.result->counts.salvages += roster->config.cause == CAUSE_UNCLEAN_FAILOVER;
    }
    if (value->version && value->version == sim.stored && roster != last_stored)
        sim_fail("there are two rosters of version %" PRIu64, value->version);
    if (value->version > sim.stored) {
        sim.stored = value->version;
        last_stored = roster;
    }
    sim_check_roster(roster, true);
    return roster;
}

static void call_register(struct sentinel *sentinel, const struct message *request);

/* SHARD_ANY_VERSION: a failover whose swap has lost is made again, on the version that was found. */
static void insist(struct sentinel *sentinel, const struct membership *lost, const struct shard_config *found)
{
    struct membership roster = *lost;
    roster.config.version = found->version + 1;
    roster.config.epoch = found->epoch + 1;
    call_register(sentinel, &(struct message){.kind = STEP, .number = found->version, .roster = sim_keep(&roster)});
}

static void on_value(void *user, int rc, const struct register_value *value, const char *why)
{
    struct pending *pending = user;
    struct sentinel *sentinel = pending->sentinel;
    const struct message *request = &pending->request;
    const struct membership *roster = rc < 0 ? NULL : check_value(pending, value);
    if (sim_flawed(SHARD_ANY_VERSION) && request->yes && roster && roster != request->roster)
        insist(sentinel, request->roster, &roster->config);
    else if (request->kind != STEP)
        send_from(
            sentinel,
            (struct message){
                .kind = VALUE, .to = request->from, .run = request->reply_run, .op = request->op, .roster = roster});
    else if (roster)
        monitor_on_register_value(&sentinel->monitor, roster, sim_clock_ms(sentinel->place));
    else
        monitor_on_register_error(&sentinel->monitor, why, sim_clock_ms(sentinel->place));
    if (request->kind == STEP)
        set_timer(sentinel, STEP, 0);
    free(pending);
}

/* A swap if the request has a roster, else a get. */
static void call_register(struct sentinel *sentinel, const struct message *request)
{
    struct registers *registers = registers_of(sentinel);
    const struct paxos_vote *vote = paxos_acceptor_find(&sentinel->paxos->acceptor, SIM_NAME);
    struct pending *pending = malloc(sizeof *pending);
    struct register_value value;
    CHECK(pending);
    *pending = (struct pending){sentinel, *request, sim.stored};
    if (request->offer && request->offer->group.registers_id != registers->id) {
        on_value(pending, -EBUSY, NULL, "");
    } else if (request->roster) {
        scratch.len = 0;
        CHECK(membership_to_value(request->roster, request->kind == STEP ? sentinel->id : request->node, &scratch,
                                  &value) == 0);
        CHECK(registers->ops->swap(registers, SIM_NAME, request->number, &value, on_value, pending) == 0);
    } else if (vote && sim_flawed(SHARD_GETS_LOCALLY)) {
        on_value(pending, 0, &vote->value, "");
    } else {
        CHECK(registers->ops->get(registers, SIM_NAME, on_value, pending) == 0);
    }
}

static void on_paxos_request(struct sentinel *sentinel, const struct message *message)
{
    struct registers *registers = registers_of(sentinel);
    struct paxos_vote *vote = LIST_FIRST(&sentinel->paxos->acceptor.votes);
    if (vote && sim_flawed(SHARD_BREAKS_PROMISE))
        vote->promised = (struct paxos_ballot){0};
    scratch.len = 0;
    CHECK(registers->ops->serve(registers, message->bytes, &scratch) == 0);
    send_from(sentinel, (struct message){
                            .kind = PAXOS_ANSWER, .to = message->from, .bytes = sim_keep_bytes(buf_bytes(&scratch))});
}

/* --- the monitor --- */

static void ask_node(struct sentinel *sentinel, uint32_t i)
{
    struct status_request question;
    const char *address = sim_intern_address(sentinel->monitor.nodes[i].address);
    int64_t now_ms = sim_clock_ms(sentinel->place);
    int slot = -1;
    monitor_build_request(&sentinel->monitor, i, &question);
    send_from(sentinel, (struct message){.kind = QUESTION,
                                         .to = sim_place_at(address),
                                         .target = address,
                                         .reply_run = sim.processes[sentinel->place].run,
                                         .sent_ms = now_ms,
                                         .epoch = question.epoch,
                                         .roster = sim_keep(&question.membership),
                                         .offer = sim_keep(&(struct membership){.group = question.invitation})});
    for (int at = 0; at < MONITOR_NODES_MAX; at++) {
        if (sentinel->unanswered[at].address == address)
            return;
        slot = sentinel->unanswered[at].address ? slot : at;
    }
    CHECK(slot >= 0);
    sentinel->unanswered[slot].address = address;
    sentinel->unanswered[slot].since_ms = now_ms;
}

static void on_standing(struct sentinel *sentinel, const struct message *message)
{
    int64_t now_ms = sim_clock_ms(sentinel->place);
    if (now_ms - message->sent_ms > MONITOR_TIMEOUT_MS)
        return;
    for (int at = 0; at < MONITOR_NODES_MAX; at++)
        if (sentinel->unanswered[at].address == message->target)
            sentinel->unanswered[at].address = NULL;
    set_timer(sentinel, STEP, 0);
    if (message->roster)
        monitor_on_status(&sentinel->monitor, message->target, message->epoch, sim_status_in(message), now_ms);
    else
        monitor_on_node_error(&sentinel->monitor, message->target, "connection refused");
}

/* The flaws that change the roster of a failover. */
static void spoil(const struct monitor *monitor, struct membership *roster)
{
    struct shard_config *config = &roster->config;
    if (sim_flawed(SHARD_SALVAGES_SILENTLY) && config->cause == CAUSE_UNCLEAN_FAILOVER)
        config->cause = CAUSE_FAILOVER;
    for (uint32_t i = 0; sim_flawed(SHARD_ANY_MEMBER) && i < config->count; i++) {
        const struct monitor_node *node = &monitor->nodes[i];
        if (config->members[i].in_sync || !node->promise.is_given || !node->last.priority)
            continue;
        config->primary = config->members[i].node;
        config->members[i] = (struct shard_member){config->primary, node->promise.incarnation, true};
    }
}

static void swap_register(struct sentinel *sentinel, const struct monitor_actions *todo)
{
    struct membership roster = *todo->swap;
    struct message request = {
        .kind = STEP, .number = todo->expected, .yes = sentinel->monitor.phase == MONITOR_PROMOTE};
    if (request.yes)
        spoil(&sentinel->monitor, &roster);
    request.roster = sim_keep(&roster);
    call_register(sentinel, &request);
}

/* A node that has not answered in time counts as missed. */
static void give_up_questions(struct sentinel *sentinel, int64_t now_ms)
{
    struct monitor *monitor = &sentinel->monitor;
    for (int i = 0; i < MONITOR_NODES_MAX; i++) {
        if (sentinel->unanswered[i].address && now_ms - sentinel->unanswered[i].since_ms >= MONITOR_TIMEOUT_MS) {
            monitor_on_node_error(monitor, sentinel->unanswered[i].address, "timed out");
            sentinel->unanswered[i].address = NULL;
        }
        if (sim_flawed(SHARD_SALVAGES_EARLY) && monitor->phase == MONITOR_PREPARE && monitor->nodes[i].last_error[0])
            monitor->nodes[i].promise.is_given = true;
    }
}

static void step(struct sentinel *sentinel)
{
    const struct registers *registers = registers_of(sentinel);
    struct monitor *monitor = &sentinel->monitor;
    struct monitor_actions todo;
    int64_t now_ms = sim_clock_ms(sentinel->place);
    give_up_questions(sentinel, now_ms);
    monitor_step(monitor, registers->id, &registers->sentinels, now_ms, &todo);
    set_timer(sentinel, STEP, todo.wake_ms);
    for (uint32_t i = 0; i < monitor->node_count; i++)
        if (todo.probes & 1u << i)
            ask_node(sentinel, i);
    for (uint32_t i = 0; todo.request_votes && i < registers->sentinels.count; i++) {
        int to = sim_place_at(registers->sentinels.addresses[i]);
        if (to != sentinel->place)
            send_from(sentinel,
                      (struct message){
                          .kind = INQUIRY, .to = to, .epoch = monitor->membership.config.epoch, .sent_ms = now_ms});
    }
    if (todo.swap)
        swap_register(sentinel, &todo);
    else if (todo.get)
        call_register(sentinel, &(struct message){.kind = STEP});
}

static void on_event(void *user, const char *event, const char *text)
{
    sim_say("    %s: %s: %s", sim_address_of(((struct sentinel *)user)->place), event, text);
}

/* --- messages --- */

static void on_caller(struct sentinel *sentinel, const struct message *message)
{
    struct monitor *monitor = &sentinel->monitor;
    int64_t now_ms = sim_clock_ms(sentinel->place);
    struct message reply = {
        .to = message->from, .op = message->op, .epoch = message->epoch, .sent_ms = message->sent_ms};
    if (message->kind == GET || message->kind == SWAP) {
        monitor_on_address(monitor, message->node, message->address, now_ms);
        call_register(sentinel, message);
    } else if (message->kind == INQUIRY && monitor_considers_down(monitor, message->epoch)) {
        reply.kind = OPINION;
        reply.number = sentinel->id;
        send_from(sentinel, reply);
    } else if (message->kind == OPINION && now_ms - message->sent_ms <= MONITOR_TIMEOUT_MS) {
        monitor_on_vote(monitor, message->number, message->epoch, now_ms);
        set_timer(sentinel, STEP, 0);
    } else if (message->kind == HELLO && monitor_primary(monitor)[0] && sim_place_at(monitor_primary(monitor)) >= 0) {
        reply.kind = PRIMARY;
        reply.number = (uint64_t)sim_place_at(monitor_primary(monitor));
        send_from(sentinel, reply);
    }
}

void sim_on_sentinel(int place, const struct message *message)
{
    struct sentinel *sentinel = sentinel_at(place);
    if (sentinel->is_full != sim_is_full(place)) {
        sentinel->is_full = sim_is_full(place);
        disk_sim_fail(sentinel->disk, DISK_SIM_WRITE, sentinel->is_full, -ENOSPC, true);
    }
    if (message->kind == TICK && fires(&sentinel->tick, message))
        set_timer(sentinel, TICK, paxos_tick(sentinel->paxos, sim_clock_ms(place)));
    else if (message->kind == STEP && fires(&sentinel->step, message))
        step(sentinel);
    else if (message->kind == PAXOS_REQUEST)
        on_paxos_request(sentinel, message);
    else if (message->kind == PAXOS_ANSWER)
        CHECK(paxos_deliver(sentinel->paxos, message->bytes) == 0);
    else if (message->kind == STANDING)
        on_standing(sentinel, message);
    else
        on_caller(sentinel, message);
    if (disk_sim_is_off(sentinel->disk))
        sim_crash(place, false);
}

/* --- life --- */

void sim_sentinel_start(int place)
{
    struct sentinel *sentinel = sentinel_at(place);
    struct errmsg errmsg;
    *sentinel = (struct sentinel){.host = {host_send, host_wake, NULL},
                                  .place = place,
                                  .id = chance_next(&sim.chance) | 1ull << 32,
                                  .disk = sentinel->disk,
                                  .synced = sentinel->synced};
    sim_say("%s starts", sim_address_of(place));
    if (paxos_new(&sentinel->host, sentinel->disk, &configured, chance_next(&sim.chance), &sentinel->paxos, &errmsg) <
        0) {
        sim_fail("%s does not start: %.150s", sim_address_of(place), errmsg.text);
        return;
    }
    monitor_init(&sentinel->monitor, &sim.settings, sim.tells ? on_event : NULL, sentinel, sim_clock_ms(place));
    CHECK(registers_of(sentinel)->ops->watch(registers_of(sentinel), SIM_NAME, on_change, sentinel) == 0);
    set_timer(sentinel, TICK, 0);
    set_timer(sentinel, STEP, 0);
}

static void end_core(struct sentinel *sentinel)
{
    sentinel->is_ending = true;
    paxos_free(sentinel->paxos);
    sentinel->paxos = NULL;
}

void sim_sentinel_end(int place)
{
    struct sentinel *sentinel = sentinel_at(place);
    end_core(sentinel);
    if (sim.processes[place].has_power) {
        disk_sim_restart(sentinel->disk);
    } else if (sentinel->synced) {
        disk_free(sentinel->disk);
        sentinel->disk = disk_sim_clone(sentinel->synced);
    } else {
        disk_sim_power_off(sentinel->disk, 0);
        disk_sim_power_on(sentinel->disk);
    }
}

void sim_sentinel_doom(int place) { disk_sim_power_off(sentinel_at(place)->disk, 1 + sim_below(12)); }

void sim_sentinels_open(void)
{
    configured.count = (uint32_t)sim.sentinel_count;
    replacing.place = 0;
    replacing.is_under_way = false;
    for (int i = 0; i < sim.sentinel_count; i++) {
        snprintf(configured.addresses[i], MEMBER_ADDRESS_BYTES, "%s", sim_address_of(FIRST_SENTINEL + i));
        sentinels[i].disk = disk_sim_new(chance_next(&sim.chance));
    }
}

void sim_sentinels_close(void)
{
    for (int i = 0; i < sim.sentinel_count; i++) {
        end_core(&sentinels[i]);
        disk_free(sentinels[i].disk);
        disk_free(sentinels[i].synced);
        sentinels[i].synced = NULL;
    }
    buf_close(&scratch);
}

void sim_sentinels_calm(void)
{
    for (int i = 0; i < sim.sentinel_count; i++)
        if (sentinels[i].paxos)
            disk_sim_power_off(sentinels[i].disk, UINT64_MAX);
}

bool sim_sentinels_agree(void)
{
    const char *primary = sim_address_of(sim_primary());
    for (int i = 0; i < sim.sentinel_count; i++)
        if (!sentinels[i].paxos || strcmp(monitor_primary(&sentinels[i].monitor), primary) != 0)
            return false;
    return sim.roster->group.sentinels.count == configured.count;
}

/* --- lost disks --- */

bool sim_sentinels_are_whole(void)
{
    for (int i = 0; i < sim.sentinel_count; i++) {
        const struct paxos *paxos = sentinels[i].paxos;
        if (!paxos || !paxos->acceptor.members_are_saved || paxos->members->list.count != configured.count ||
            paxos_members_find(paxos->members, paxos->acceptor.id) < 0)
            return false;
    }
    return !replacing.place;
}

void sim_sentinel_lose_disk(int place)
{
    struct sentinel *sentinel = sentinel_at(place);
    if (sim_flawed(SHARD_KEEPS_ACCEPTOR_ID)) {
        (void)disk_remove(sentinel->disk, "register-" SIM_NAME);
        return;
    }
    if (sim_flawed(SHARD_VOTES_UNSYNCED))
        return; /* that flaw would lose lists of members too */
    disk_free(sentinel->disk);
    sentinel->disk = disk_sim_new(chance_next(&sim.chance));
    replacing.place = place;
}

static void on_replaced(void *user, int rc, const char *text)
{
    (void)user;
    sim_say("kv sentinel add: %s", text);
    replacing.is_under_way = false;
    replacing.place = rc < 0 ? replacing.place : 0;
    sim.result->counts.replacements += rc == 0;
}

void sim_sentinels_replace(void)
{
    struct sentinel *asked = &sentinels[sim_below((unsigned)sim.sentinel_count)];
    if (!asked->paxos)
        return;
    if (sim_flawed(SHARD_VOTES_UNSYNCED) && registers_of(asked)->id && !replacing.place && sim_maybe(300)) {
        disk_free(asked->synced); /* the kernel writes back, now and then */
        asked->synced = disk_sim_clone(asked->disk);
    }
    if (replacing.place && !replacing.is_under_way)
        replacing.is_under_way =
            registers_of(asked)->ops->add(registers_of(asked), sim_address_of(replacing.place), on_replaced, NULL) == 0;
}
