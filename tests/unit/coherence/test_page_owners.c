/* Tests which session gets the writable pages of a file, and whom the node notifies. */
#include "kvcore/coherence/page_owners.h"
#include "tests/support/rng.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <string.h>

#include <cmocka.h>

enum { ID = 7, A = 1, B, C, SESSIONS };

static struct page_owners owners;
static int64_t now_ms;
static bool is_dead[SESSIONS];
static char notified[64]; /* "A?" for a demand, "A!" for a grant, and "A=" for a shared file */

static bool is_responsive(struct page_owners *, uint64_t session) { return !is_dead[session]; }

static void notify(struct page_owners *, uint64_t session, const struct kv_invalidation *change)
{
    const char text[] = {(char)('A' + session - A), "?!="[change->kind - KV_INVAL_PAGES_WANTED], 0};
    strcat(notified, text);
}

static int begin(void **)
{
    page_owners_init(&owners);
    owners.is_responsive = is_responsive;
    owners.notify = notify;
    now_ms = 1000000;
    memset(is_dead, 0, sizeof is_dead);
    return 0;
}

static int end(void **)
{
    page_owners_close(&owners);
    return 0;
}

static int step(uint64_t session, enum pages_action action)
{
    notified[0] = '\0';
    return page_owners_step(&owners, ID, session, action, now_ms);
}

#define expect_step(session, action, result, notifications)                                                            \
    do {                                                                                                               \
        assert_int_equal(step(session, action), result);                                                               \
        assert_string_equal(notified, notifications);                                                                  \
    } while (0)

static void waiters_get_the_pages_in_order_of_arrival(void **)
{
    expect_step(A, PAGES_CLAIM, 0, "");
    expect_step(C, PAGES_CLAIM, -EBUSY, "A?");
    expect_step(B, PAGES_CLAIM, -EBUSY, "A?");
    expect_step(B, PAGES_HAND_OVER, 0, "");
    expect_step(A, PAGES_HAND_OVER, 0, "C!");
    expect_step(A, PAGES_CLAIM, -EBUSY, "C?");
    expect_step(C, PAGES_CLAIM, 0, "C?");
    expect_step(C, PAGES_RELEASE, 0, "B!");
}

static void an_unresponsive_owner_loses_the_pages_and_is_told(void **)
{
    step(A, PAGES_CLAIM);
    step(B, PAGES_CLAIM);
    is_dead[A] = is_dead[B] = true;
    expect_step(C, PAGES_CLAIM, 0, "A?B!B?");
}

static void an_owner_keeps_the_pages_only_while_it_writes_them_back(void **)
{
    step(A, PAGES_CLAIM);
    now_ms += 2 * PAGE_OWNERS_HANDOVER_MS;
    assert_int_equal(step(B, PAGES_CLAIM), -EBUSY);
    now_ms += PAGE_OWNERS_HANDOVER_MS - 1;
    step(A, PAGES_WRITE);
    now_ms += PAGE_OWNERS_HANDOVER_MS - 1;
    assert_int_equal(step(B, PAGES_CLAIM), -EBUSY);
    now_ms++;
    assert_int_equal(step(B, PAGES_CLAIM), 0);
}

static void readers_share_the_file_until_a_write_back(void **)
{
    step(A, PAGES_CLAIM);
    step(B, PAGES_CLAIM);
    step(C, PAGES_CLAIM);
    expect_step(A, PAGES_SHARE, 0, "B!C!");
    expect_step(A, PAGES_CLAIM, 0, "A=");
    expect_step(B, PAGES_CLAIM, 0, "B=");
    expect_step(C, PAGES_CLAIM, 0, "C=");

    step(B, PAGES_WRITE);
    expect_step(A, PAGES_CLAIM, -EBUSY, "B?");
    expect_step(B, PAGES_SHARE, -EBUSY, "");
}

static void sharing_ends_when_no_reader_has_come_for_a_while(void **)
{
    step(A, PAGES_CLAIM);
    step(A, PAGES_SHARE);
    now_ms += PAGES_MEMORY_MS;
    step(B, PAGES_CLAIM);
    assert_int_equal(step(C, PAGES_CLAIM), -EBUSY);
}

/* Returns how many handovers it takes until a claim succeeds at once, up to 100. */
static int count_handovers(enum pages_action during, enum pages_action ending)
{
    int count = 0;
    step(A, PAGES_CLAIM);
    for (uint64_t owner = A; count < 100 && step(A + B - owner, PAGES_CLAIM) < 0; owner = A + B - owner, count++) {
        step(owner, during);
        step(owner, ending);
    }
    return count;
}

static void clean_handovers_end_in_sharing(void **)
{
    assert_int_equal(count_handovers(PAGES_CLAIM, PAGES_HAND_OVER), PAGE_OWNERS_CLEAN_HANDOVERS);
}

static void writers_never_share(void **) { assert_int_equal(count_handovers(PAGES_WRITE, PAGES_HAND_OVER), 100); }

static void closed_files_do_not_count_as_readers(void **)
{
    assert_int_equal(count_handovers(PAGES_CLAIM, PAGES_RELEASE), 100);
}

static void a_reclaim_restores_the_owner(void **)
{
    step(A, PAGES_RECLAIM);
    expect_step(B, PAGES_CLAIM, -EBUSY, "A?");
}

static void a_full_table_forgets_the_least_recently_used_file(void **)
{
    step(A, PAGES_CLAIM);
    for (uint64_t id = ID + 1; id <= ID + PAGE_OWNERS_FILES_MAX; id++)
        page_owners_step(&owners, id, A, PAGES_CLAIM, now_ms);
    assert_int_equal(owners.count, PAGE_OWNERS_FILES_MAX);
    assert_int_equal(step(B, PAGES_CLAIM), 0);
}

/* The module asserts its invariants after each step. */
static void after_any_steps_a_claim_succeeds_once_the_others_are_dead(void **)
{
    struct rng rng = rng_start(__func__);
    for (int round = 0; round < 2000; round++) {
        for (int i = 0; i < 30; i++) {
            now_ms += (int64_t)rng_below(&rng, rng_below(&rng, 20) ? 10 : PAGES_MEMORY_MS);
            is_dead[A + rng_below(&rng, 3)] = !rng_below(&rng, 8);
            step(A + rng_below(&rng, 3), PAGES_CLAIM + (rng_below(&rng, 2) ? 0 : (uint32_t)rng_below(&rng, 6)));
        }
        is_dead[A] = false;
        is_dead[B] = is_dead[C] = true;
        assert_int_equal(step(A, PAGES_CLAIM), 0);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, begin, end)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(waiters_get_the_pages_in_order_of_arrival),
        TEST(an_unresponsive_owner_loses_the_pages_and_is_told),
        TEST(an_owner_keeps_the_pages_only_while_it_writes_them_back),
        TEST(readers_share_the_file_until_a_write_back),
        TEST(sharing_ends_when_no_reader_has_come_for_a_while),
        TEST(clean_handovers_end_in_sharing),
        TEST(writers_never_share),
        TEST(closed_files_do_not_count_as_readers),
        TEST(a_reclaim_restores_the_owner),
        TEST(a_full_table_forgets_the_least_recently_used_file),
        TEST(after_any_steps_a_claim_succeeds_once_the_others_are_dead),
    };
    return cmocka_run_group_tests_name("page_owners", tests, nullptr, nullptr);
}
