/* Tests the rule for acknowledgements with every level, every kind of node, and every set of stages that the reply's
 * record may have reached. The expectations are tables of the promises in docs/dev/durability.md.
 */
#include "kvcore/engine/writer/reply_rule.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

constexpr uint64_t INDEX = 7; /* of the reply's record */

enum stage {
    NOTHING = 0,
    WRITTEN = 1 << 0,
    SYNCED = 1 << 1,
    ALL_WRITTEN = 1 << 2,
    ALL_SYNCED = 1 << 3,
    RELEASED = 1 << 4,
    STAGE_SETS = 1 << 5,
};

enum node { SINGLE, SINGLE_FAILED, SHARD, SHARD_FAILED, NODES };

/* The stages that a record must have reached before its write is acknowledged. */
static const unsigned write_needs[][NODES] = {
    [DURABILITY_MEMORY] = {NOTHING, NOTHING, ALL_WRITTEN, ALL_WRITTEN},
    [DURABILITY_WRITTEN] = {WRITTEN, WRITTEN, ALL_WRITTEN, ALL_WRITTEN},
    [DURABILITY_REPLICATED] = {WRITTEN, WRITTEN, ALL_WRITTEN, ALL_WRITTEN},
    [DURABILITY_SYNCED] = {SYNCED, SYNCED, ALL_SYNCED, ALL_SYNCED},
    [DURABILITY_THROTTLED] = {WRITTEN | RELEASED, WRITTEN, ALL_WRITTEN | RELEASED, ALL_WRITTEN},
    [DURABILITY_THROTTLED_SYNCED] = {SYNCED | RELEASED, SYNCED, ALL_SYNCED | RELEASED, ALL_SYNCED},
};

/* The same before a read reveals the write. Reads are never throttled. */
static const unsigned read_needs[][NODES] = {
    [DURABILITY_MEMORY] = {NOTHING, NOTHING, ALL_WRITTEN, ALL_WRITTEN},
    [DURABILITY_WRITTEN] = {WRITTEN, NOTHING, ALL_WRITTEN, ALL_WRITTEN},
    [DURABILITY_REPLICATED] = {WRITTEN, NOTHING, ALL_WRITTEN, ALL_WRITTEN},
    [DURABILITY_SYNCED] = {SYNCED, NOTHING, ALL_SYNCED, ALL_SYNCED},
};

/* The stage at which a failure of this node's log no longer endangers the record. */
static const unsigned safe_from_failure[] = {
    [DURABILITY_MEMORY] = WRITTEN, [DURABILITY_WRITTEN] = WRITTEN,   [DURABILITY_REPLICATED] = WRITTEN,
    [DURABILITY_SYNCED] = SYNCED,  [DURABILITY_THROTTLED] = WRITTEN, [DURABILITY_THROTTLED_SYNCED] = SYNCED,
};

struct combination {
    enum node node;
    unsigned reached; /* a set of stages */
    struct log_stages log;
    struct durability_wait wait;
};

/* Each stage is at the record if it is in `reached`, and otherwise just before it. */
static struct log_stages make_log(enum node node, unsigned reached)
{
    return (struct log_stages){
        .written = INDEX - !(reached & WRITTEN),
        .synced = INDEX - !(reached & SYNCED),
        .committed = INDEX - !(reached & ALL_WRITTEN),
        .committed_synced = INDEX - !(reached & ALL_SYNCED),
        .released = INDEX - !(reached & RELEASED),
        .is_replicated = node == SHARD || node == SHARD_FAILED,
        .has_failed = node == SINGLE_FAILED || node == SHARD_FAILED,
    };
}

static void check_all(bool (*is_right)(const struct combination *))
{
    for (enum durability level = DURABILITY_MEMORY; level <= DURABILITY_THROTTLED_SYNCED; level++)
        for (int is_read = 0; is_read < (level <= DURABILITY_SYNCED ? 2 : 1); is_read++)
            for (enum node node = SINGLE; node < NODES; node++)
                for (unsigned reached = 0; reached < STAGE_SETS; reached++) {
                    const struct durability_wait wait = {.index = INDEX, .level = level, .is_read = is_read};
                    if (!is_right(&(struct combination){node, reached, make_log(node, reached), wait}))
                        fail_msg("level %d, is_read %d, node %d, stages %#x", level, is_read, node, reached);
                }
}

static unsigned needs_of(const struct combination *each)
{
    return (each->wait.is_read ? read_needs : write_needs)[each->wait.level][each->node];
}

static bool has_right_index(const struct combination *each)
{
    uint64_t index = reply_rule_ready_index(&each->log, each->wait.level, each->wait.is_read);
    if (needs_of(each) == NOTHING)
        return index == UINT64_MAX;
    return index == (needs_of(each) & ~each->reached ? INDEX - 1 : INDEX);
}

static void a_reply_waits_for_exactly_the_stages_of_its_level(void **) { check_all(has_right_index); }

static bool has_right_readiness(const struct combination *each)
{
    enum reply_readiness readiness = reply_rule_check(&each->log, &each->wait);
    if ((needs_of(each) & ~each->reached) == NOTHING)
        return readiness == REPLY_READY;

    /* A throttled reply keeps its queue when the log fails. */
    bool needs_only_flush = needs_of(each) == WRITTEN && each->wait.level != DURABILITY_THROTTLED;
    return readiness == (needs_only_flush ? REPLY_AFTER_FLUSH : REPLY_AFTER_COMMIT);
}

static void a_flush_releases_only_replies_that_need_nothing_else(void **) { check_all(has_right_readiness); }

static bool is_ready_without_record(const struct combination *each)
{
    const struct log_stages empty = {.is_replicated = each->log.is_replicated, .has_failed = each->log.has_failed};
    const struct durability_wait wait = {.level = each->wait.level, .is_read = each->wait.is_read};
    return reply_rule_check(&empty, &wait) == REPLY_READY;
}

static void a_reply_without_a_record_never_waits(void **) { check_all(is_ready_without_record); }

static bool has_right_failure_action(const struct combination *each)
{
    enum log_failure_action action = reply_rule_failure_action(&each->log, &each->wait);
    if (each->reached & safe_from_failure[each->wait.level])
        return action == LOG_FAILURE_KEEP_WAITING;
    if (!each->wait.is_read)
        return action == LOG_FAILURE_SEND_ERROR;
    return action == (each->node >= SHARD ? LOG_FAILURE_KEEP_WAITING : LOG_FAILURE_SEND_REPLY);
}

static void a_failed_log_fails_only_the_writes_that_it_may_have_lost(void **) { check_all(has_right_failure_action); }

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_reply_waits_for_exactly_the_stages_of_its_level),
        cmocka_unit_test(a_flush_releases_only_replies_that_need_nothing_else),
        cmocka_unit_test(a_reply_without_a_record_never_waits),
        cmocka_unit_test(a_failed_log_fails_only_the_writes_that_it_may_have_lost),
    };
    return cmocka_run_group_tests_name("reply_rule", tests, nullptr, nullptr);
}
