/* The primary of a shard of two, for tests that call the steps of shard.h directly. */
#ifndef KV_TESTS_SUPPORT_SHARD_FIXTURE_H
#define KV_TESTS_SUPPORT_SHARD_FIXTURE_H

#include "replica/sync/shard.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { SELF = 1, OTHER = 2, THIRD = 3, START_MS = 1000, FIRST_INDEX = 11 };

#define ACK(id, index, beat)                                                                                           \
    (&(struct shard_peer){.node = id, .incarnation = 1, .matched = index, .heartbeat_ms = beat})

static inline bool check_step(const struct shard *shard, bool result)
{
    shard_check_invariants(shard, SHARD_CHECK_ALL);
    return result;
}

/* Every step in a test checks the invariants. */
#define STEP(step, shard, ...)          ((void)(step(shard, __VA_ARGS__), check_step(shard, true)))
#define shard_init(...)                 STEP(shard_init, __VA_ARGS__)
#define shard_restore_promise(...)      STEP(shard_restore_promise, __VA_ARGS__)
#define shard_set_config(...)           STEP(shard_set_config, __VA_ARGS__)
#define shard_set_first_index(...)      STEP(shard_set_first_index, __VA_ARGS__)
#define shard_advance_log(...)          STEP(shard_advance_log, __VA_ARGS__)
#define shard_handle_ack(...)           STEP(shard_handle_ack, __VA_ARGS__)
#define shard_handle_disconnect(...)    STEP(shard_handle_disconnect, __VA_ARGS__)
#define shard_handle_rejection(...)     STEP(shard_handle_rejection, __VA_ARGS__)
#define shard_tick(...)                 STEP(shard_tick, __VA_ARGS__)
#define shard_accept_append(shard, ...) check_step(shard, shard_accept_append(shard, __VA_ARGS__))
#define shard_promise(shard, ...)       check_step(shard, shard_promise(shard, __VA_ARGS__))
#define shard_switch_over(shard, ...)   check_step(shard, shard_switch_over(shard, __VA_ARGS__))

/* Makes member 1 the primary of epoch 1, before it has written the epoch's first record. Member 2 is in sync. */
static inline void start_primary(struct shard *shard)
{
    const struct shard_times times = {SHARD_LEASE_MS, SHARD_TIMEOUT_MS};
    const struct shard_config config = {
        .version = 1, .epoch = 1, .primary = SELF, .count = 2, .members = {{SELF, 1, true}, {OTHER, 1, true}}};
    struct shard_actions actions = {0};
    shard_init(shard, &times, SELF, 1, 0, (struct log_position){0, FIRST_INDEX - 1}, FIRST_INDEX - 1, START_MS);
    shard_set_config(shard, &config, START_MS, &actions);
    assert_true(actions.become_primary);
}

static inline void begin_epoch(struct shard *shard)
{
    struct shard_actions actions = {0};
    start_primary(shard);
    shard_set_first_index(shard, FIRST_INDEX, START_MS, &actions);
}

#endif
