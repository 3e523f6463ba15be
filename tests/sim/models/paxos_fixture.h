/* Starts simulated sentinels, and makes calls on their registers. */
#ifndef KV_TESTS_SIM_MODELS_PAXOS_FIXTURE_H
#define KV_TESTS_SIM_MODELS_PAXOS_FIXTURE_H

#include "tests/sim/models/paxos_sim.h"

#include <setjmp.h>

#include <cmocka.h>

enum { A, B, C, D, E, SOON_MS = 20, ROUND_TRIP_MS = 80 /* between distant members */ };

#define assert_contains(text, part)                                                                                    \
    do {                                                                                                               \
        if (!strstr(text, part))                                                                                       \
            fail_msg("\"%s\" is not in \"%s\"", part, text);                                                           \
    } while (0)

struct outcome {
    bool is_done;
    int rc;
    uint64_t version, request;
    size_t len;
    int64_t took_ms;
    char text[ERROR_TEXT_BYTES];
};

static struct paxos_sim sim;

static inline struct registers *at(unsigned machine) { return sim.machines[machine].registers; }

static inline void start(unsigned machine) { assert_int_equal(paxos_machine_start(&sim.machines[machine]), 0); }

static inline void stop_machine(unsigned machine) { paxos_machine_stop(&sim.machines[machine]); }

static inline void bootstrap(unsigned count)
{
    paxos_sim_init(&sim, 1, count);
    for (unsigned i = 0; i < count; i++)
        start(i);
    paxos_sim_run(&sim, SOON_MS);
}

static inline int end(void **state)
{
    (void)state;
    paxos_sim_close(&sim);
    return 0;
}

static inline void on_done(void *user, int rc, const char *text)
{
    struct outcome *outcome = user;
    assert_false(outcome->is_done);
    outcome->is_done = true;
    outcome->rc = rc;
    snprintf(outcome->text, sizeof outcome->text, "%s", text);
}

static inline void on_value(void *user, int rc, const struct register_value *value, const char *errmsg)
{
    struct outcome *outcome = user;
    on_done(user, rc, errmsg);
    outcome->version = value->version;
    outcome->request = value->request;
    outcome->len = value->bytes.len;
}

static inline struct outcome await(int rc, struct outcome *outcome, int64_t timeout_ms)
{
    assert_int_equal(rc, 0);
    assert_false(outcome->is_done);
    for (; !outcome->is_done && outcome->took_ms < timeout_ms; outcome->took_ms++)
        paxos_sim_run(&sim, 1);
    assert_true(outcome->is_done);
    return *outcome;
}

static inline struct outcome get(unsigned machine, const char *name)
{
    struct outcome outcome = {0};
    return await(at(machine)->ops->get(at(machine), name, on_value, &outcome), &outcome, REGISTER_CALL_MS);
}

static inline struct outcome swap_bytes(unsigned machine, const char *name, uint64_t expected, struct bytes bytes)
{
    struct outcome outcome = {0};
    const struct register_value value = {expected + 1, 100 + machine, bytes};
    return await(at(machine)->ops->swap(at(machine), name, expected, &value, on_value, &outcome), &outcome,
                 REGISTER_CALL_MS);
}

static inline struct outcome swap(unsigned machine, const char *name, uint64_t expected)
{
    return swap_bytes(machine, name, expected, bytes_of("value"));
}

static inline struct outcome add(unsigned machine, const char *address)
{
    struct outcome outcome = {0};
    return await(at(machine)->ops->add(at(machine), address, on_done, &outcome), &outcome, REGISTER_CHANGE_MS);
}

static inline struct outcome remove_member(unsigned machine, const char *address)
{
    struct outcome outcome = {0};
    return await(at(machine)->ops->remove(at(machine), address, on_done, &outcome), &outcome, REGISTER_CHANGE_MS);
}

static inline uint64_t writes(void)
{
    uint64_t count = 0;
    for (unsigned i = 0; i < PAXOS_MACHINES; i++)
        count += disk_sim_calls(sim.machines[i].disk, DISK_SIM_SYNC);
    return count;
}

static inline void assert_same_list(unsigned one, unsigned other, unsigned count)
{
    assert_true(at(one)->id && at(one)->id == at(other)->id);
    assert_true(at(one)->sentinels.count == count && at(other)->sentinels.count == count);
    for (unsigned i = 0; i < count; i++)
        assert_string_equal(at(one)->sentinels.addresses[i], at(other)->sentinels.addresses[i]);
}

#define TEST(test) cmocka_unit_test_teardown(test, end)

#endif
