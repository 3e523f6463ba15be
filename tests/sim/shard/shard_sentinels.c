/* Simulated sentinels. Each runs a monitor, as sentinel/monitor_io.c does, and the Paxos core, as
 * sentinel/paxos/paxos_uv.c does, on a simulated disk.
 */
#include "kvcore/base/check.h"
#include "sentinel/core/health_check.h"
#include "sentinel/paxos/paxos_internal.h"
#include "tests/sim/shard/shard_internal.h"
#include "tests/support/disk_sim.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

struct timer {
    uint32_t op; /* identifies the current event; older events are ignored */
    bool is_set;
    int64_t at_ms;
};

struct sentinel {
    struct paxos_host host; /* must be first: callbacks cast it to the sentinel */
    int endpoint;
    uint64_t id;
    struct disk *disk;
    struct disk *synced; /* for SHARD_VOTES_UNSYNCED: the disk contents after a power loss */
    bool is_full, is_ending;
    struct paxos *paxos;
    struct paxos_save *saves[PAXOS_SAVES_MAX]; /* indexed by job */
    struct monitor monitor;
    struct timer tick, step;
    struct {
        const char *address; /* NULL: the slot is free */
        int64_t since_ms;
    } pending_probes[MONITOR_NODES_MAX];
};

/* A get or swap in flight. */
struct pending {
    struct sentinel *sentinel;
    struct message request; /* a node's request, or a STEP if the caller is the monitor */
    uint64_t floor;         /* sim.stored when the call started */
};

static struct sentinel sentinels[SENTINELS];
static struct sentinel_list configured;
static struct buf scratch;
static struct disk *snapshot;
static const struct membership *last_stored; /* the membership of version sim.stored */
static struct {
    int endpoint; /* 0 if no disk is lost */
    bool in_progress;
} replacing;

static struct sentinel *sentinel_at(int endpoint) { return &sentinels[endpoint - FIRST_SENTINEL]; }
static struct registers *registers_of(const struct sentinel *sentinel) { return paxos_registers(sentinel->paxos); }

/* A machine without power sends nothing. */
static void send_from(const struct sentinel *sentinel, struct message message)
{
    message.from = sentinel->endpoint;
    if (!sentinel->is_ending && !disk_sim_is_off(sentinel->disk))
        sim_send(message);
}

/* `due_ms` is a time on the sentinel's clock. */
static void set_timer(struct sentinel *sentinel, enum kind kind, int64_t due_ms)
{
    struct timer *timer = kind == STEP ? &sentinel->step : &sentinel->tick;
    int64_t now_ms = sim_clock_ms(sentinel->endpoint), at_ms = sim.now_ms;
    if (due_ms > now_ms)
        at_ms += 1 + (int64_t)((double)(due_ms - now_ms) / sim.clock_rate[sentinel->endpoint]);
    if (timer->is_set && timer->at_ms <= at_ms)
        return;
    *timer = (struct timer){timer->op + 1, true, at_ms};
    sim_schedule(at_ms, &(struct message){.kind = kind,
                                          .to = sentinel->endpoint,
                                          .run = sim.processes[sentinel->endpoint].run,
                                          .op = timer->op});
}

static bool fires(struct timer *timer, const struct message *message)
{
    timer->is_set &= message->op != timer->op;
    return message->op == timer->op;
}

/* --- the register --- */

static void host_send(struct paxos_host *host, const char *address, struct bytes request)
{
    send_from(
        (struct sentinel *)host,
        (struct message){.kind = PAXOS_REQUEST, .to = sim_endpoint_at(address), .bytes = sim_copy_bytes(request)});
}

static void host_wake(struct paxos_host *host) { set_timer((struct sentinel *)host, TICK, 0); }

static void host_save(struct paxos_host *host, struct paxos_save *save)
{
    struct sentinel *sentinel = (struct sentinel *)host;
    uint32_t job = 0;
    while (sentinel->saves[job])
        job++;
    sentinel->saves[job] = save;
    sim_disk_begin_job(sentinel->endpoint, job, save->location == PAXOS_FILE_UNKNOWN ? 2 : 1);
}

static void end_save(struct sentinel *sentinel, uint32_t job)
{
    struct paxos_save *save = sentinel->saves[job];
    sentinel->saves[job] = NULL;
    paxos_save_run(save);
    paxos_end_save(sentinel->paxos, save);
}

static void on_paxos_reply(struct sentinel *sentinel, struct bytes bytes)
{
    struct paxos_message reply;
    if (sim_has_bug(SHARD_PREEMPTS_SLOW_ROUND) && paxos_message_decode(bytes, &reply) == 0 && reply.is_saving &&
        reply.result != PAXOS_DISK_ERROR)
        bytes.len--; /* is_saving is the last byte */
    CHECK(paxos_deliver(sentinel->paxos, bytes) == 0);
}

static void on_change(void *user)
{
    struct sentinel *sentinel = user;
    monitor_on_register_hint(&sentinel->monitor);
    set_timer(sentinel, STEP, 0);
}

/* A value that a sentinel has written carries the sentinel's id, which is larger than any node id. */
static const struct membership *check_value(const struct pending *pending, const struct register_value *value)
{
    struct membership decoded;
    CHECK(membership_from_value(value, &decoded) == 0);
    const struct membership *membership = sim_intern(&decoded);
    if (value->version < pending->floor && !sim.has_lost_votes)
        sim_fail("the register returns version %" PRIu64 " after version %" PRIu64, value->version, pending->floor);
    if (value->version > sim.membership->config.version && value->request > UINT32_MAX &&
        membership->config.epoch > sim.membership->config.epoch) {
        sim.result->counts.failovers++;
        sim.result->counts.unclean_failovers += membership->config.cause == CAUSE_UNCLEAN_FAILOVER;
    }
    if (value->version && value->version == sim.stored && membership != last_stored)
        sim_fail("two memberships have version %" PRIu64, value->version);
    if (value->version > sim.stored) {
        sim.stored = value->version;
        last_stored = membership;
    }
    sim_check_membership(membership, true);
    return membership;
}

static void call_register(struct sentinel *sentinel, const struct message *request);

/* For SHARD_ANY_VERSION: repeats a failover whose swap has failed, on top of the version that the swap found. */
static void retry_failover(struct sentinel *sentinel, const struct membership *lost, const struct shard_config *found)
{
    struct membership membership = *lost;
    membership.config.version = found->version + 1;
    membership.config.epoch = found->epoch + 1;
    call_register(sentinel,
                  &(struct message){.kind = STEP, .number = found->version, .membership = sim_intern(&membership)});
}

static void on_value(void *user, int rc, const struct register_value *value, const char *errmsg)
{
    struct pending *pending = user;
    struct sentinel *sentinel = pending->sentinel;
    const struct message *request = &pending->request;
    const struct membership *membership = rc < 0 ? NULL : check_value(pending, value);
    if (sim_has_bug(SHARD_ANY_VERSION) && request->flag && membership && membership != request->membership)
        retry_failover(sentinel, request->membership, &membership->config);
    else if (request->kind != STEP)
        send_from(sentinel, (struct message){.kind = VALUE,
                                             .to = request->from,
                                             .run = request->reply_run,
                                             .op = request->op,
                                             .membership = membership});
    else if (membership)
        monitor_on_register_value(&sentinel->monitor, membership, sim_clock_ms(sentinel->endpoint));
    else
        monitor_on_register_error(&sentinel->monitor, errmsg, sim_clock_ms(sentinel->endpoint));
    if (request->kind == STEP)
        set_timer(sentinel, STEP, 0);
    free(pending);
}

/* Issues a swap if the request has a membership, and a get otherwise. */
static void call_register(struct sentinel *sentinel, const struct message *request)
{
    struct registers *registers = registers_of(sentinel);
    const struct paxos_vote *vote = paxos_acceptor_find(&sentinel->paxos->acceptor, SIM_NAME);
    struct pending *pending = malloc(sizeof *pending);
    struct register_value value;
    CHECK(pending);
    *pending = (struct pending){sentinel, *request, sim.stored};
    if (request->invitation && request->invitation->group.registers_id != registers->id) {
        on_value(pending, -EBUSY, NULL, "");
    } else if (request->membership) {
        scratch.len = 0;
        CHECK(membership_to_value(request->membership, request->kind == STEP ? sentinel->id : request->node, &scratch,
                                  &value) == 0);
        CHECK(registers->ops->swap(registers, SIM_NAME, request->number, &value, on_value, pending) == 0);
    } else if (vote && sim_has_bug(SHARD_GETS_LOCALLY)) {
        on_value(pending, 0, &vote->value, "");
    } else {
        CHECK(registers->ops->get(registers, SIM_NAME, on_value, pending) == 0);
    }
}

static void on_paxos_request(struct sentinel *sentinel, const struct message *message)
{
    struct registers *registers = registers_of(sentinel);
    struct paxos_vote *vote = LIST_FIRST(&sentinel->paxos->acceptor.votes);
    if (vote && sim_has_bug(SHARD_BREAKS_PROMISE))
        vote->promised = (struct paxos_ballot){0};
    scratch.len = 0;
    CHECK(registers->ops->serve(registers, message->bytes, &scratch) == 0);
    send_from(sentinel,
              (struct message){.kind = PAXOS_REPLY, .to = message->from, .bytes = sim_copy_bytes(buf_bytes(&scratch))});
}

/* --- the monitor --- */

static void probe_node(struct sentinel *sentinel, uint32_t i)
{
    struct status_request request;
    const char *address = sim_intern_address(sentinel->monitor.nodes[i].address);
    int64_t now_ms = sim_clock_ms(sentinel->endpoint);
    int slot = -1;
    monitor_build_request(&sentinel->monitor, i, &request);
    send_from(sentinel,
              (struct message){.kind = STATUS_REQUEST,
                               .to = sim_endpoint_at(address),
                               .target = address,
                               .reply_run = sim.processes[sentinel->endpoint].run,
                               .sent_ms = now_ms,
                               .epoch = request.epoch,
                               .link.sample_ms = request.links.sample_ms,
                               .bytes = sim_copy_bytes(bytes_make((const char *)&request.links, sizeof request.links)),
                               .membership = sim_intern(&request.membership),
                               .invitation = sim_intern(&(struct membership){.group = request.invitation})});
    for (int at = 0; at < MONITOR_NODES_MAX; at++) {
        if (sentinel->pending_probes[at].address == address)
            return;
        slot = sentinel->pending_probes[at].address ? slot : at;
    }
    CHECK(slot >= 0);
    sentinel->pending_probes[slot].address = address;
    sentinel->pending_probes[slot].since_ms = now_ms;
}

static void on_status_reply(struct sentinel *sentinel, const struct message *message)
{
    int64_t now_ms = sim_clock_ms(sentinel->endpoint);
    if (now_ms - message->sent_ms > MONITOR_TIMEOUT_MS)
        return;
    for (int at = 0; at < MONITOR_NODES_MAX; at++)
        if (sentinel->pending_probes[at].address == message->target)
            sentinel->pending_probes[at].address = NULL;
    set_timer(sentinel, STEP, 0);
    if (message->membership)
        monitor_on_status(&sentinel->monitor, message->target, message->epoch, sim_status_in(message), now_ms);
    else
        monitor_on_node_error(&sentinel->monitor, message->target, ERROR_CAUSE_NONE, "connection refused");
}

/* Injects the bugs that alter the membership of a failover. */
static void inject_failover_bugs(const struct monitor *monitor, struct membership *membership)
{
    struct shard_config *config = &membership->config;
    if (sim_has_bug(SHARD_UNCLEAN_UNMARKED) && config->cause == CAUSE_UNCLEAN_FAILOVER)
        config->cause = CAUSE_FAILOVER;
    for (uint32_t i = 0; sim_has_bug(SHARD_ANY_MEMBER) && i < config->count; i++) {
        const struct monitor_node *node = &monitor->nodes[i];
        if (config->members[i].in_sync || !node->promise.is_given || !node->last.priority)
            continue;
        config->primary = config->members[i].node;
        config->members[i] = (struct shard_member){config->primary, node->promise.incarnation, true};
    }
}

static void swap_register(struct sentinel *sentinel, const struct monitor_actions *actions)
{
    struct membership membership = *actions->swap;
    struct message request = {
        .kind = STEP, .number = actions->expected, .flag = sentinel->monitor.phase == MONITOR_PROMOTE};
    if (request.flag)
        inject_failover_bugs(&sentinel->monitor, &membership);
    request.membership = sim_intern(&membership);
    call_register(sentinel, &request);
}

/* Reports an error for each probe that has timed out. */
static void expire_probes(struct sentinel *sentinel, int64_t now_ms)
{
    struct monitor *monitor = &sentinel->monitor;
    for (int i = 0; i < MONITOR_NODES_MAX; i++) {
        if (sentinel->pending_probes[i].address &&
            now_ms - sentinel->pending_probes[i].since_ms >= MONITOR_TIMEOUT_MS) {
            monitor_on_node_error(monitor, sentinel->pending_probes[i].address, ERROR_CAUSE_NONE, "timed out");
            sentinel->pending_probes[i].address = NULL;
        }
        if (sim_has_bug(SHARD_UNCLEAN_TOO_EARLY) && monitor->phase == MONITOR_PREPARE &&
            monitor->nodes[i].last_error[0])
            monitor->nodes[i].promise.is_given = true;
    }
}

static void step(struct sentinel *sentinel)
{
    const struct registers *registers = registers_of(sentinel);
    struct monitor *monitor = &sentinel->monitor;
    struct monitor_actions actions;
    int64_t now_ms = sim_clock_ms(sentinel->endpoint);
    expire_probes(sentinel, now_ms);
    monitor_step(monitor, registers->id, &registers->sentinels, now_ms, &actions);
    set_timer(sentinel, STEP, actions.wake_ms);
    for (uint32_t i = 0; i < monitor->node_count; i++)
        if (actions.probes & 1u << i)
            probe_node(sentinel, i);
    for (uint32_t i = 0; actions.request_votes && i < registers->sentinels.count; i++) {
        int to = sim_endpoint_at(registers->sentinels.addresses[i]);
        if (to != sentinel->endpoint)
            send_from(sentinel, (struct message){.kind = VOTE_REQUEST,
                                                 .to = to,
                                                 .epoch = monitor->membership.config.epoch,
                                                 .sent_ms = now_ms});
    }
    if (actions.swap)
        swap_register(sentinel, &actions);
    else if (actions.get)
        call_register(sentinel, &(struct message){.kind = STEP});
}

static void on_event(void *user, const char *event, const char *text)
{
    sim_trace("    %s: %s: %s", sim_address_of(((struct sentinel *)user)->endpoint), event, text);
}

/* --- messages --- */

static void on_caller(struct sentinel *sentinel, const struct message *message)
{
    struct monitor *monitor = &sentinel->monitor;
    int64_t now_ms = sim_clock_ms(sentinel->endpoint);
    struct message reply = {
        .to = message->from, .op = message->op, .epoch = message->epoch, .sent_ms = message->sent_ms};
    if (message->kind == GET || message->kind == SWAP) {
        monitor_on_address(monitor, message->node, message->address, now_ms);
        call_register(sentinel, message);
    } else if (message->kind == VOTE_REQUEST && monitor_considers_down(monitor, message->epoch)) {
        reply.kind = VOTE_REPLY;
        reply.number = sentinel->id;
        send_from(sentinel, reply);
    } else if (message->kind == VOTE_REPLY && now_ms - message->sent_ms <= MONITOR_TIMEOUT_MS) {
        monitor_on_vote(monitor, message->number, message->epoch, now_ms);
        set_timer(sentinel, STEP, 0);
    } else if (message->kind == HELLO && monitor_primary(monitor)[0] &&
               sim_endpoint_at(monitor_primary(monitor)) >= 0) {
        reply.kind = PRIMARY;
        reply.number = (uint64_t)sim_endpoint_at(monitor_primary(monitor));
        send_from(sentinel, reply);
    }
}

static void check_invariants(const struct sentinel *sentinel)
{
    monitor_check_invariants(&sentinel->monitor, NULL);

    /* This bug corrupts a vote directly, and must be detected by its effect on the shard. */
    paxos_check_invariants(sentinel->paxos, sim_has_bug(SHARD_BREAKS_PROMISE) ? PAXOS_CHECK_CHEAP : PAXOS_CHECK_ALL);
}

void sim_on_sentinel(int endpoint, const struct message *message)
{
    struct sentinel *sentinel = sentinel_at(endpoint);
    if (sentinel->is_full != sim_is_full(endpoint)) {
        sentinel->is_full = sim_is_full(endpoint);
        disk_sim_fail(sentinel->disk, DISK_SIM_WRITE, sentinel->is_full, -ENOSPC, true);
    }
    if (message->kind == TICK && fires(&sentinel->tick, message))
        set_timer(sentinel, TICK, paxos_tick(sentinel->paxos, sim_clock_ms(endpoint)));
    else if (message->kind == STEP && fires(&sentinel->step, message))
        step(sentinel);
    else if (message->kind == PAXOS_REQUEST)
        on_paxos_request(sentinel, message);
    else if (message->kind == PAXOS_REPLY)
        on_paxos_reply(sentinel, message->bytes);
    else if (message->kind == DISK_DONE)
        end_save(sentinel, message->op);
    else if (message->kind == STATUS_REPLY)
        on_status_reply(sentinel, message);
    else
        on_caller(sentinel, message);
    check_invariants(sentinel);
    if (disk_sim_is_off(sentinel->disk))
        sim_crash(endpoint, false);
}

/* --- lifecycle --- */

void sim_sentinel_start(int endpoint)
{
    struct sentinel *sentinel = sentinel_at(endpoint);
    struct errmsg errmsg;
    *sentinel = (struct sentinel){.host = {host_send, host_wake, NULL, host_save},
                                  .endpoint = endpoint,
                                  .id = rng_next(&sim.rng) | 1ull << 32,
                                  .disk = sentinel->disk,
                                  .synced = sentinel->synced};
    sim_trace("%s starts", sim_address_of(endpoint));
    if (paxos_new(&sentinel->host, sentinel->disk, &configured, rng_next(&sim.rng), &sentinel->paxos, &errmsg) < 0) {
        sim_fail("%s does not start: %.150s", sim_address_of(endpoint), errmsg.text);
        return;
    }
    monitor_init(&sentinel->monitor, &sim.settings, sim.traces ? on_event : NULL, sentinel, sim_clock_ms(endpoint));
    sentinel->monitor.sentinel = (uint64_t)sim.processes[endpoint].run * ENDPOINTS + (uint64_t)endpoint;
    sentinel->monitor.keeps_min_in_sync = sim.has_members && !sim_has_bug(SHARD_FAILS_OVER_BESIDE_LOAD);
    CHECK(registers_of(sentinel)->ops->watch(registers_of(sentinel), SIM_NAME, on_change, sentinel) == 0);
    set_timer(sentinel, TICK, 0);
    set_timer(sentinel, STEP, 0);
}

static void end_core(struct sentinel *sentinel)
{
    sentinel->is_ending = true;
    for (struct paxos_save **save = sentinel->saves; save < sentinel->saves + PAXOS_SAVES_MAX; *save++ = NULL) {
        if (*save && sim_maybe(500))
            paxos_save_run(*save);
        if (*save)
            paxos_save_free(*save);
    }
    paxos_free(sentinel->paxos);
    sentinel->paxos = NULL;
}

void sim_sentinel_end(int endpoint)
{
    struct sentinel *sentinel = sentinel_at(endpoint);
    end_core(sentinel);
    if (sim.processes[endpoint].has_power) {
        disk_sim_restart(sentinel->disk);
    } else if (sentinel->synced) {
        disk_free(sentinel->disk);
        sentinel->disk = disk_sim_clone(sentinel->synced);
    } else {
        disk_sim_power_off(sentinel->disk, 0);
        disk_sim_power_on(sentinel->disk);
    }
}

void sim_sentinel_arm_power_loss(int endpoint) { disk_sim_power_off(sentinel_at(endpoint)->disk, 1 + sim_below(12)); }

void sim_sentinels_open(void)
{
    configured.count = (uint32_t)sim.sentinel_count;
    replacing.endpoint = 0;
    replacing.in_progress = false;
    for (int i = 0; i < sim.sentinel_count; i++) {
        snprintf(configured.addresses[i], MEMBER_ADDRESS_BYTES, "%s", sim_address_of(FIRST_SENTINEL + i));
        sentinels[i].disk = disk_sim_new(rng_next(&sim.rng));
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
    disk_free(snapshot);
    snapshot = NULL;
    buf_close(&scratch);
}

void sim_sentinels_end_faults(void)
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
    return sim.membership->group.sentinels.count == configured.count;
}

int sim_sentinel_approved_primary(int endpoint)
{
    static const struct sentinel_peers peers = {0};
    const struct monitor *monitor = &sentinel_at(endpoint)->monitor;
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct kv_reply reply = {0};
    bool has_fault = !monitor_primary(monitor)[0];
    (void)health_check_shard(monitor, &peers, true, sim_clock_ms(endpoint), &fields);
    CHECK(fields_finish_rows(&fields, &reply) == 0);
    for (size_t i = 0; i < reply.count; i++)
        has_fault |= strcmp(reply.fields[i].name, "fault") == 0;
    buf_close(&rows);
    buf_close(&text);
    return has_fault ? NOWHERE : sim_endpoint_at(monitor_primary(monitor));
}

/* --- snapshots --- */

void sim_sentinel_take_snapshot(int endpoint)
{
    disk_free(snapshot);
    snapshot = disk_sim_clone(sentinel_at(endpoint)->disk);
}

void sim_sentinel_roll_back(int endpoint)
{
    disk_free(sentinel_at(endpoint)->disk);
    sentinel_at(endpoint)->disk = snapshot;
    snapshot = NULL;
    sim.has_lost_votes = true;
}

/* --- lost disks --- */

bool sim_sentinels_are_complete(void)
{
    for (int i = 0; i < sim.sentinel_count; i++) {
        const struct paxos *paxos = sentinels[i].paxos;
        if (!paxos || paxos->acceptor.save.is_unsaved || paxos->members->list.count != configured.count ||
            paxos_members_find(paxos->members, paxos->acceptor.id) < 0)
            return false;
    }
    return !replacing.endpoint;
}

void sim_sentinel_lose_disk(int endpoint)
{
    struct sentinel *sentinel = sentinel_at(endpoint);
    if (sim_has_bug(SHARD_KEEPS_ACCEPTOR_ID)) {
        (void)disk_remove(sentinel->disk, "register-" SIM_NAME);
        return;
    }
    if (sim_has_bug(SHARD_VOTES_UNSYNCED))
        return; /* with this bug, the member lists would be lost too */
    disk_free(sentinel->disk);
    sentinel->disk = disk_sim_new(rng_next(&sim.rng));
    replacing.endpoint = endpoint;
}

static void on_replaced(void *user, int rc, const char *text)
{
    (void)user;
    sim_trace("kv sentinel add: %s", text);
    replacing.in_progress = false;
    replacing.endpoint = rc < 0 ? replacing.endpoint : 0;
    sim.result->counts.replacements += rc == 0;
}

void sim_sentinels_replace(void)
{
    struct sentinel *sentinel = &sentinels[sim_below((unsigned)sim.sentinel_count)];
    if (!sentinel->paxos)
        return;
    if (sim_has_bug(SHARD_VOTES_UNSYNCED) && registers_of(sentinel)->id && !replacing.endpoint && sim_maybe(300)) {
        disk_free(sentinel->synced); /* the kernel occasionally writes back */
        sentinel->synced = disk_sim_clone(sentinel->disk);
    }
    if (replacing.endpoint && !replacing.in_progress)
        replacing.in_progress = registers_of(sentinel)->ops->add(
                                    registers_of(sentinel), sim_address_of(replacing.endpoint), on_replaced, NULL) == 0;
}
