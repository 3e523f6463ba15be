#include "tests/sim/shard/shard_internal.h"

#include "kvcore/base/check.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

enum { EVENTS_MAX = 1 << 16, MEMBERSHIPS_MAX = 1 << 12, BYTES_MAX = 1 << 26 };

struct sim sim;

/* One list of events for each millisecond. Event 0 ends a list. */
static struct {
    struct message messages[EVENTS_MAX];
    uint32_t next[EVENTS_MAX];
    uint32_t first[HORIZON_MS], last[HORIZON_MS];
    uint32_t used, unused; /* the highest event used so far, and the head of the free list */
} calendar;

enum { ADDRESSES = 26 };

static char addresses[ADDRESSES][3];
static int owners[ADDRESSES]; /* a node's endpoint, NOWHERE or ANOTHER_STORE */

static struct sim_record records[RECORDS_MAX];
static struct member_status statuses[MEMBERSHIPS_MAX];
static char kept_bytes[BYTES_MAX];
static uint32_t record_count, status_count;
static size_t kept_len;

void sim_reset(uint64_t seed)
{
    sim = (struct sim){.rng = {seed * 0x9E3779B97F4A7C15ull + 77}};
    for (int i = 0; i < 5; i++)
        rng_next(&sim.rng);
    memset(calendar.first, 0, sizeof calendar.first);
    calendar.used = calendar.unused = status_count = 0;
    kept_len = 0;
    record_count = 1; /* the root */
    for (int i = 0; i < ADDRESSES; i++) {
        snprintf(addresses[i], sizeof addresses[i], "a%c", 'a' + i);
        owners[i] = i < NODES ? i : NOWHERE;
    }
}

void sim_trace(const char *format, ...)
{
    va_list args;
    if (!sim.traces)
        return;
    va_start(args, format);
    printf("%6lld ", (long long)sim.now_ms);
    vprintf(format, args);
    putchar('\n');
    va_end(args);
}

void sim_fail(const char *format, ...)
{
    va_list args;
    if (sim.result->violation[0] || sim.is_forked)
        return;
    va_start(args, format);
    vsnprintf(sim.result->violation, sizeof sim.result->violation, format, args);
    va_end(args);
    sim_trace("VIOLATION: %s", sim.result->violation);
}

/* --- time and the network --- */

void sim_schedule(int64_t at_ms, const struct message *message)
{
    CHECK(at_ms >= sim.now_ms);
    if (at_ms >= HORIZON_MS)
        return;
    if (!calendar.unused && calendar.used == EVENTS_MAX - 1) {
        sim_fail("%d messages are in flight", EVENTS_MAX);
        return;
    }
    uint32_t event = calendar.unused ? calendar.unused : ++calendar.used;
    if (calendar.unused)
        calendar.unused = calendar.next[event];
    calendar.messages[event] = *message;
    calendar.next[event] = 0;
    *(calendar.first[at_ms] ? &calendar.next[calendar.last[at_ms]] : &calendar.first[at_ms]) = event;
    calendar.last[at_ms] = event;
}

bool sim_next(struct message *ret_message)
{
    uint32_t event = calendar.first[sim.now_ms];
    if (!event)
        return false;
    *ret_message = calendar.messages[event];
    calendar.first[sim.now_ms] = calendar.next[event];
    calendar.next[event] = calendar.unused;
    calendar.unused = event;
    return true;
}

static void reply_as_another_store(const struct message *request)
{
    static const struct membership membership = {
        .shard = 2,
        .config = {.version = 1 << 30, .epoch = 1000, .primary = 99, .count = 1, .members = {{99, 1, true}}},
        .addresses = {"other"}};
    sim_send((struct message){.kind = STATUS_REPLY,
                              .from = CLONE,
                              .to = request->from,
                              .run = request->reply_run,
                              .op = request->op,
                              .sent_ms = request->sent_ms,
                              .target = request->target,
                              .node = membership.config.primary,
                              .incarnation = 1,
                              .role = ROLE_PRIMARY,
                              .serves = true,
                              .position = {membership.config.epoch, 1},
                              .membership = sim_intern(&membership)});
}

void sim_send(struct message message)
{
    if (message.to == ANOTHER_STORE && message.kind == STATUS_REQUEST)
        reply_as_another_store(&message);
    if (message.to < 0)
        return;
    int64_t fault_ms = sim_network_delay_ms(&message);
    if (fault_ms < 0 || sim.cut_until_ms[message.from][message.to] > sim.now_ms)
        return;
    if (!message.run && message.to < FIRST_CLIENT)
        message.run = sim.processes[message.to].run;
    for (int copies = 1 + sim_maybe(sim.repeats); copies; copies--) {
        int64_t delay_ms = fault_ms + 1 + sim_below(4) + sim.latency_ms[message.from] + sim.latency_ms[message.to];
        if (sim_maybe(message.kind == SWAP ? 3 * sim.slow : sim.slow))
            delay_ms += sim_below(sim.slowest_ms);
        if (message.kind == SWAP && sim.swaps_held_until_ms > sim.now_ms)
            delay_ms += sim.swaps_held_until_ms - sim.now_ms;
        if (!sim_maybe(sim.loss))
            sim_schedule(sim.now_ms + delay_ms, &message);
    }
}

/* --- message payloads --- */

static bool are_equal(const struct membership *a, const struct membership *b)
{
    const struct shard_config *x = &a->config, *y = &b->config;
    bool equal = x->version == y->version && x->epoch == y->epoch && x->primary == y->primary && x->count == y->count &&
                 x->cause == y->cause && x->old_primary == y->old_primary && a->shard == b->shard &&
                 a->group.registers_id == b->group.registers_id && a->group.since == b->group.since &&
                 a->group.sentinels.count == b->group.sentinels.count &&
                 !memcmp(&a->quorum, &b->quorum, sizeof a->quorum) &&
                 !memcmp(&a->next_quorum, &b->next_quorum, sizeof a->quorum);
    for (uint32_t i = 0; equal && i < x->count; i++)
        equal = x->members[i].node == y->members[i].node && x->members[i].in_sync == y->members[i].in_sync &&
                x->members[i].incarnation == y->members[i].incarnation && strcmp(a->addresses[i], b->addresses[i]) == 0;
    for (uint32_t i = 0; equal && i < a->group.sentinels.count; i++)
        equal = strcmp(a->group.sentinels.addresses[i], b->group.sentinels.addresses[i]) == 0;
    return equal;
}

const struct membership *sim_intern(const struct membership *membership)
{
    for (uint32_t i = status_count; i-- > 0;)
        if (are_equal(&statuses[i].membership, membership))
            return &statuses[i].membership;
    CHECK(status_count < MEMBERSHIPS_MAX);
    statuses[status_count].membership = *membership;
    return &statuses[status_count++].membership;
}

struct member_status *sim_status_of(const struct membership *kept)
{
    return &statuses[(size_t)((const char *)kept - (const char *)statuses) / sizeof *statuses];
}

struct bytes sim_copy_bytes(struct bytes bytes)
{
    CHECK(bytes.len <= BYTES_MAX - kept_len);
    kept_len += bytes.len;
    return bytes_make(memcpy(kept_bytes + kept_len - bytes.len, bytes.data, bytes.len), bytes.len);
}

/* --- addresses --- */

static int *owner_entry(int endpoint)
{
    int *owner = owners;
    while (*owner != endpoint)
        owner++;
    return owner;
}

const char *sim_address_of(int endpoint)
{
    static const char *const of_sentinels[SENTINELS] = {"s0", "s1", "s2", "s3", "s4"};
    return endpoint < NODES ? addresses[owner_entry(endpoint) - owners] : of_sentinels[endpoint - FIRST_SENTINEL];
}

const char *sim_name_of(int node)
{
    static const char *const names[NODES] = {"h0", "h1", "h2", "h3", "h4", "h5"};
    return names[node];
}

const char *sim_intern_address(const char *address)
{
    return address[0] == 'a'   ? addresses[address[1] - 'a']
           : address[0] == 'h' ? sim_name_of(address[1] - '0')
                               : "other";
}

int sim_endpoint_at(const char *address)
{
    if (address[0] == 's' || address[0] == 'h')
        return (address[0] == 's' ? FIRST_SENTINEL : 0) + address[1] - '0';
    return address[0] == 'a' ? owners[address[1] - 'a'] : ANOTHER_STORE;
}

void sim_swap_addresses(int a, int b)
{
    int *of_a = owner_entry(a), *of_b = owner_entry(b);
    *of_a = b;
    *of_b = a;
    sim_trace("* n%d moves to %s, and n%d to %s", a, sim_address_of(a), b, sim_address_of(b));
}

void sim_move(int at, bool is_reused)
{
    int *old = owner_entry(at), unused = (int)sim_below(ADDRESSES);
    for (int tries = 0; owners[unused] != NOWHERE; unused = (unused + 1) % ADDRESSES)
        if (++tries == ADDRESSES)
            return;
    owners[unused] = at;
    *old = is_reused ? ANOTHER_STORE : NOWHERE;
    sim_trace("* n%d moves to %s%s", at, sim_address_of(at), is_reused ? "; another store gets its address" : "");
}

/* --- logs --- */

const struct sim_record *sim_record_at(uint32_t record) { return &records[record]; }

uint32_t sim_add_record(struct sim_record record)
{
    CHECK(record_count < RECORDS_MAX);
    uint32_t added = record_count++, before = added - 1;
    record.index = records[record.parent].index + 1;
    record.last_write = record.client ? added : records[record.parent].last_write;
    record.written_ms = sim.now_ms;
    records[added] = record;
    while (before && records[before].epoch != record.epoch)
        before--;
    if (before && records[before].author != record.author)
        sim_fail("epoch %" PRIu64 " has the primaries n%d and n%d", record.epoch, records[before].author,
                 record.author);
    else if (before && before != record.parent)
        sim_fail("there are two records (%" PRIu64 ", %" PRIu64 ")", record.epoch, record.index);
    return added;
}

uint32_t sim_up_to(uint32_t tail, uint64_t index)
{
    while (records[tail].index > index)
        tail = records[tail].parent;
    return tail;
}

uint32_t sim_common(uint32_t a, uint32_t b)
{
    while (a != b)
        if (a > b)
            a = records[a].parent;
        else
            b = records[b].parent;
    return a;
}

bool sim_holds(uint32_t tail, uint32_t record) { return sim_up_to(tail, records[record].index) == record; }

struct log_position sim_position_of(uint32_t record)
{
    return (struct log_position){records[record].epoch, records[record].index};
}
