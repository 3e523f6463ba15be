/* Tests in-use queries against a naive model with random operations. A batch is complete when every queried client has
 * replied or left.
 */
#include "kvcore/coherence/inuse_queries.h"

#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

enum { CLIENTS = 4, BATCHES = 4000, STEPS = 50000, LEASE_MS = 100 };

struct model {
    bool joined[CLIENTS];
    bool awaited[BATCHES][CLIENTS]; /* indexed by batch number */
    uint64_t ids[BATCHES];          /* number of ids in each batch; the first id is the batch number times 1000 */
    uint64_t sealed, done;
};

static bool is_awaited(const struct model *model, uint64_t number)
{
    for (int i = 0; i < CLIENTS; i++)
        if (model->awaited[number][i])
            return true;
    return false;
}

static void clear_awaited(struct model *model, int client, uint64_t up_to)
{
    for (uint64_t number = 1; number <= up_to; number++)
        model->awaited[number][client] = false;
}

static void seal(struct model *model, struct inuse_queries *queries)
{
    bool any = model->ids[model->sealed + 1];
    const struct inuse_batch *sealed = inuse_queries_seal(queries, 0);
    assert_int_equal(sealed != NULL, any);
    if (!any)
        return;
    assert_int_equal(sealed->number, ++model->sealed);
    assert_int_equal(inuse_batch_count(sealed), model->ids[model->sealed]);
    memcpy(model->awaited[model->sealed], model->joined, sizeof model->joined);
}

static void expect_done(struct model *model, struct inuse_queries *queries)
{
    uint64_t first;
    bool expected = model->done < model->sealed && !is_awaited(model, model->done + 1);
    struct inuse_batch *done = inuse_queries_next_done(queries, 0, LEASE_MS);
    assert_int_equal(done != NULL, expected);
    if (!done)
        return;
    memcpy(&first, done->ids.data, sizeof first);
    assert_int_equal(done->number, ++model->done);
    assert_int_equal(first, done->number * 1000);
    inuse_batch_free(done);
}

/* Checks the batches that must be resent to a client that reconnects. */
static void expect_pending(const struct model *model, const struct inuse_queries *queries,
                           const struct inuse_client *client, int i)
{
    const struct inuse_batch *batch = NULL;
    for (uint64_t number = model->done + 1; number <= model->sealed; number++)
        if (model->awaited[number][i]) {
            batch = inuse_queries_next_pending(queries, client, batch);
            assert_non_null(batch);
            assert_int_equal(batch->number, number);
        }
    assert_null(inuse_queries_next_pending(queries, client, batch));
}

static void batch_completes_when_every_queried_client_has_replied_or_left(void **state)
{
    (void)state;
    struct model *model = calloc(1, sizeof *model);
    struct inuse_queries queries;
    struct inuse_client clients[CLIENTS] = {0};
    struct rng rng = rng_start("inuse_queries");
    inuse_queries_init(&queries);
    for (int step = 0; step < STEPS && model->sealed < BATCHES - 2; step++) {
        int i = (int)rng_below(&rng, CLIENTS);
        uint64_t number = model->sealed - (model->sealed ? rng_below(&rng, model->sealed < 4 ? model->sealed : 4) : 0);
        switch (rng_below(&rng, 8)) {
        case 0:
            if (model->joined[i]) {
                inuse_queries_leave(&queries, &clients[i]);
                clear_awaited(model, i, model->sealed);
            } else {
                inuse_queries_join(&queries, &clients[i]);
            }
            model->joined[i] = !model->joined[i];
            break;
        case 1:
        case 2:
            assert_int_equal(
                inuse_queries_add(&queries, (model->sealed + 1) * 1000 + model->ids[model->sealed + 1], 5, 0), 0);
            model->ids[model->sealed + 1]++;
            break;
        case 3:
            seal(model, &queries);
            break;
        case 4:
        case 5:
            if (!model->joined[i])
                break;
            assert_int_equal(inuse_queries_record_reply(&queries, &clients[i], number), 0);
            clear_awaited(model, i, number);
            break;
        case 6:
            if (model->joined[i])
                expect_pending(model, &queries, &clients[i], i);
            break;
        default:
            expect_done(model, &queries);
        }
    }
    assert_int_equal(inuse_queries_record_reply(&queries, &clients[0], model->sealed + 1), -EINVAL);
    inuse_queries_close(&queries);
    free(model);
}

static void batch_times_out_on_an_unresponsive_client(void **state)
{
    (void)state;
    struct inuse_queries queries;
    struct inuse_client unresponsive = {0};
    inuse_queries_init(&queries);
    inuse_queries_join(&queries, &unresponsive);
    assert_int_equal(inuse_queries_add(&queries, 7, 100, 0), 0);
    assert_int_equal(inuse_queries_add(&queries, 8, 100, 0), 0);
    assert_non_null(inuse_queries_seal(&queries, 1000));
    assert_int_equal(queries.bytes, 200);
    assert_null(inuse_queries_next_done(&queries, 1000 + INUSE_TIMEOUT_LEASES * LEASE_MS - 1, LEASE_MS));
    struct inuse_batch *done = inuse_queries_next_done(&queries, 1000 + INUSE_TIMEOUT_LEASES * LEASE_MS, LEASE_MS);
    assert_non_null(done);
    assert_int_equal(queries.bytes, 0);
    inuse_batch_free(done);
    inuse_queries_close(&queries);
}

/* Returns how many inodes of 1 MiB fill a batch. */
static size_t fill_batch(struct inuse_queries *queries)
{
    do
        assert_int_equal(inuse_queries_add(queries, 7, 1 << 20, 0), 0);
    while (!inuse_queries_is_full(queries));
    return inuse_batch_count(inuse_queries_seal(queries, 0));
}

static void batches_grow_with_the_number_of_mounts_up_to_a_limit(void **state)
{
    (void)state;
    static const struct {
        size_t mounts, delay_ms, mebibytes;
    } cases[] = {{1, 10, 1}, {10, 10, 1}, {100, 100, 5}, {1000, 1000, 32}, {10000, 5000, 32}};
    static struct inuse_client mounts[10000];
    struct inuse_queries queries;
    inuse_queries_init(&queries);
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        while (queries.client_count < cases[i].mounts)
            inuse_queries_join(&queries, &mounts[queries.client_count]);
        assert_int_equal(inuse_queries_delay_ms(&queries, 10000), cases[i].delay_ms);
        assert_int_equal(fill_batch(&queries), cases[i].mebibytes);
    }
    for (size_t count = 1; count <= INUSE_BATCH_INODES_MAX; count++) {
        assert_int_equal(inuse_queries_add(&queries, count, 1, 0), 0);
        assert_true(inuse_queries_is_full(&queries) == (count == INUSE_BATCH_INODES_MAX));
    }
    inuse_queries_close(&queries);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(batch_completes_when_every_queried_client_has_replied_or_left),
        cmocka_unit_test(batch_times_out_on_an_unresponsive_client),
        cmocka_unit_test(batches_grow_with_the_number_of_mounts_up_to_a_limit),
    };
    return cmocka_run_group_tests_name("inuse_queries", tests, NULL, NULL);
}
