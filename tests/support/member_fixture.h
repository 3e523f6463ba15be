/* One member of a shard of three, with a scripted host and virtual time. */
#ifndef KV_TESTS_SUPPORT_MEMBER_FIXTURE_H
#define KV_TESTS_SUPPORT_MEMBER_FIXTURE_H

#include "kvcore/base/error.h"
#include "replica/member/member.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>

#include <cmocka.h>

enum { A = 1, B, C }; /* A is the member under test */
enum { EPOCH = 5, INDEX = 100, PENDING = 1 /* no admin command has ended */ };

static const char *const addresses[] = {"", "a:1", "b:1", "c:1"};

static struct {
    struct member member;
    int64_t now_ms;
    /* The script: */
    struct member_replica replicas[C + 1]; /* connected if the address is set */
    struct member_status statuses[C + 1];  /* the node replies to status requests if the id is set */
    uint64_t lag;                          /* of C, in records */
    int64_t round_trip_ms;
    uint64_t last_write;
    enum disk_health disk;
    int save_error, log_error;
    bool log_fails, is_register_down, has_primary, is_loading;
    bool is_register_slow; /* it replies to reads, but no swap ends */
    /* Calls in flight: */
    member_on_status *queries[C + 1];
    bool register_calls[2]; /* a read and a swap */
    /* The effects: */
    struct membership stored; /* in the register */
    bool is_paused;
    unsigned syncs, heartbeats, commit_saves, step_downs;
    unsigned notified;         /* a bit for each node that was sent a request whose reply is ignored */
    uint32_t query_timeout_ms; /* of the last request */
    int result;
    char text[ERROR_TEXT_BYTES];
    char log[4096]; /* the lines since the last assert_log */
} f;

/* --- the host --- */

static inline void ignore(struct member_host *host) { (void)host; }
static inline void count_sync(struct member_host *host) { (void)host, f.syncs++; }
static inline void count_heartbeat(struct member_host *host) { (void)host, f.heartbeats++; }
static inline void count_commit_save(struct member_host *host) { (void)host, f.commit_saves++; }
static inline void count_step_down(struct member_host *host) { (void)host, f.step_downs++; }
static inline void record_log(struct member_host *host, enum log_level level, const char *text)
{
    const char *prefix = level == LOG_LEVEL_ERROR ? "error: " : level == LOG_LEVEL_WARNING ? "warning: " : "";
    size_t len = strlen(f.log);
    (void)host;
    snprintf(f.log + len, sizeof f.log - len, "%s%s\n", prefix, text);
}
static inline bool is_loading(const struct member_host *host) { return (void)host, f.is_loading; }
static inline bool has_primary(const struct member_host *host) { return (void)host, f.has_primary; }
static inline uint64_t last_write(const struct member_host *host) { return (void)host, f.last_write; }
static inline enum disk_health disk_health(const struct member_host *host) { return (void)host, f.disk; }
static inline void pause_clients(struct member_host *host, bool paused) { (void)host, f.is_paused = paused; }

static inline int become_primary(struct member_host *host, bool may_lose_writes, uint64_t *ret_index)
{
    (void)host, (void)may_lose_writes;
    *ret_index = f.member.shard.tail.index + 1;
    return f.log_error;
}

static inline bool query(struct member_host *host, const char *address, const struct status_request *request,
                         uint32_t timeout_ms, member_on_status *on_status)
{
    (void)host, (void)request;
    int node = A + address[0] - 'a';
    f.query_timeout_ms = timeout_ms;
    f.notified |= on_status ? 0 : 1u << node;
    if (!on_status || f.queries[node])
        return false;
    f.queries[node] = on_status;
    return true;
}

static inline bool call_register(struct member_host *host, uint32_t sentinel, uint64_t expected,
                                 const struct membership *value)
{
    (void)host, (void)sentinel;
    if (f.is_register_down)
        return false;
    if (value && f.is_register_slow)
        return true;
    if (value && expected == f.stored.config.version)
        f.stored = *value;
    f.register_calls[value != NULL] = true;
    return true;
}

static inline void admin_done(struct member_host *host, int error, const char *text)
{
    (void)host;
    f.result = error;
    snprintf(f.text, sizeof f.text, "%s", text ? text : "");
}

static inline bool find_replica(const struct member_host *host, uint64_t node, struct member_replica *ret_replica)
{
    (void)host;
    *ret_replica = f.replicas[node];
    return ret_replica->address;
}

static struct member_host host = {.save_committed = count_commit_save,
                                  .sync = count_sync,
                                  .become_primary = become_primary,
                                  .step_down = count_step_down,
                                  .membership_changed = ignore,
                                  .heartbeat = count_heartbeat,
                                  .pause_clients = pause_clients,
                                  .query = query,
                                  .call_register = call_register,
                                  .admin_done = admin_done,
                                  .log = record_log,
                                  .is_loading = is_loading,
                                  .has_primary = has_primary,
                                  .last_write = last_write,
                                  .disk_health = disk_health,
                                  .find_replica = find_replica};

/* --- the script --- */

static inline void check_shard(void) { shard_check_invariants(&f.member.shard, SHARD_CHECK_ALL); }

static inline void acknowledge(uint64_t node)
{
    struct member_replica *replica = &f.replicas[node];
    replica->ack.epoch = f.member.shard.epoch;
    replica->ack.matched = f.member.shard.tail.index - (node == C ? f.lag : 0);
    replica->ack_ms = f.now_ms;
    replica->ack.heartbeat_ms = f.now_ms - f.round_trip_ms;
    member_handle_ack(&f.member, &(struct sync_request){.node = node, .incarnation = 1}, &replica->ack, f.now_ms);
    check_shard();
}

/* Completes the calls in flight, and runs one tick. */
static inline void tick(void)
{
    struct shard_file file;
    f.now_ms += SHARD_TICK_MS;
    if (member_begin_save(&f.member, &file))
        member_end_save(&f.member, &file, f.save_error, f.now_ms);
    check_shard();
    for (uint64_t node = A; node <= C; node++) {
        member_on_status *on_status = f.queries[node];
        f.queries[node] = NULL;
        if (on_status)
            on_status(&f.member, f.statuses[node].node ? &f.statuses[node] : NULL, f.now_ms);
        check_shard();
        if (f.replicas[node].address)
            acknowledge(node);
    }
    for (int is_swap = 0; is_swap <= 1; is_swap++) {
        const struct membership value = f.stored;
        if (!f.register_calls[is_swap])
            continue;
        f.register_calls[is_swap] = false;
        member_handle_register_reply(&f.member, &(struct register_reply){.is_swap = is_swap, .membership = &value},
                                     f.now_ms);
        check_shard();
    }
    member_tick(&f.member, f.log_fails, f.now_ms);
    check_shard();
}

static inline void advance(int64_t ms)
{
    for (int64_t end_ms = f.now_ms + ms; f.now_ms < end_ms;)
        tick();
}

#define ADVANCE_UNTIL(condition)                                                                                       \
    for (int ticks = 0; !(condition); tick())                                                                          \
    assert_true(ticks++ < 1000)

/* All three members are in sync. If A is not the primary, the primary is unreachable. */
static inline void start(uint64_t primary, bool is_monitored)
{
    const struct member_options options = {.port = 1, .min_in_sync = 2, .times = {SHARD_LEASE_MS, SHARD_TIMEOUT_MS}};
    const struct member_log log = {{EPOCH - (primary == A), INDEX}, INDEX, true};
    memset(&f, 0, sizeof f);
    f.now_ms = 100000;
    f.result = PENDING;
    f.stored = (struct membership){
        .shard = 7,
        .config = {50, EPOCH, primary, 3, {{A, 1, true}, {B, 1, true}, {C, 1, true}}, CAUSE_RESTART, 0},
        .addresses = {"a:1", "b:1", "c:1"}};
    if (is_monitored)
        f.stored.group = (struct sentinel_group){31, 1, "cache", {1, {"s:1"}}};
    for (uint64_t node = B; node <= C; node++) {
        if (primary == A)
            f.replicas[node] =
                (struct member_replica){.address = addresses[node], .blocked_reason = "", .priority = 100};
        if (node != primary)
            f.statuses[node] = (struct member_status){
                .node = node, .incarnation = 1, .granted = true, .tail = log.tail, .membership = f.stored};
    }
    member_init(&f.member, &host, &options, 1, 0, f.now_ms);
    f.member.file = (struct shard_file){.node = A, .incarnation = 1, .promised = EPOCH};
    member_join(&f.member, &f.stored, &log, f.now_ms);
    advance(700);
    assert_int_equal(member_is_serving(&f.member, f.now_ms), primary == A);
}

static inline void assert_result(int error, const char *words)
{
    ADVANCE_UNTIL(f.result != PENDING);
    if (f.result != error || !strstr(f.text, words))
        fail_msg("expected %d \"%s\", but got %d \"%s\"", error, words, f.result, f.text);
    assert_false(f.is_paused);
    f.result = PENDING;
}

#define assert_log(expected)                                                                                           \
    do {                                                                                                               \
        assert_string_equal(f.log, expected);                                                                          \
        f.log[0] = '\0';                                                                                               \
    } while (0)

static inline bool switch_over(uint64_t node) { return member_switch_over(&f.member, node, f.now_ms); }

static inline void write_record(void)
{
    f.last_write = f.member.shard.tail.index + 1;
    member_advance_log(&f.member, f.last_write, f.last_write, f.now_ms);
    check_shard();
}

#endif
