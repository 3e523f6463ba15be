/* Tests that large copies and checksums call the liveness observer, and that small copies never do. */
#include "kvcore/base/buf.h"
#include "kvcore/base/crc32c.h"
#include "kvcore/base/liveness.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { STEPS = 10 };

static char source[STEPS * LIVENESS_STEP_BYTES + 1];

static void count_call(void *user)
{
    ++*(unsigned *)user;
    liveness_report(LIVENESS_STEP_BYTES); /* must not recurse */
}

static void a_large_copy_reports_each_step(void **state)
{
    struct buf buf = {0};
    unsigned calls = 0;
    (void)state;
    for (size_t i = 0; i < sizeof source; i += 4096)
        source[i] = (char)(i / 4096 % 127 + 1);
    liveness_observe((struct liveness_observer){count_call, &calls});
    assert_int_equal(buf_append(&buf, source, sizeof source), 0);
    assert_int_equal(calls, STEPS);
    assert_int_equal(buf_reserve(&buf, buf.capacity), 0);
    assert_int_equal(calls, 2 * STEPS);
    assert_int_equal(crc32c(0, buf.data, buf.len), crc32c(crc32c(0, source, 5), source + 5, sizeof source - 5));
    assert_in_range(calls, 4 * STEPS - 2, 4 * STEPS);
    liveness_observe((struct liveness_observer){0});
    buf_close(&buf);
}

/* The observer encodes small messages itself, perhaps into the same buffer. */
static void small_copies_never_call_the_observer(void **state)
{
    struct buf buf = {0};
    unsigned calls = 0;
    (void)state;
    liveness_observe((struct liveness_observer){count_call, &calls});
    for (int i = 0; i < 4; i++)
        assert_int_equal(buf_append(&buf, source, LIVENESS_STEP_BYTES), 0);
    assert_int_equal(calls, 0);
    liveness_observe((struct liveness_observer){0});
    buf_close(&buf);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_large_copy_reports_each_step),
        cmocka_unit_test(small_copies_never_call_the_observer),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
