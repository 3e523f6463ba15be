/* The state that all parts of one mount simulation share: its options, random numbers, trace and result.
 *
 * Each run has its own process, which ends at the first violation. So the state is global, and nothing is freed.
 */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_RUN_H
#define KV_TESTS_SIM_MOUNT_MOUNT_RUN_H

#include "kvcore/base/check.h"
#include "tests/sim/mount/mount_sim.h"
#include "tests/support/rng.h"

#include <errno.h>
#include <inttypes.h>
#include <string.h>

/* Declares the replacement of a function, and its original. tests.mk passes each such name to ld --wrap. */
#define WRAP(name) typeof(name) __wrap_##name, __real_##name

/* Evaluates its arguments only if the line is printed, so they must not affect the run. */
#define TRACE(...) (++mount_run.result->lines >= mount_run.first_line ? run_print(__VA_ARGS__) : (void)0)

extern struct mount_run {
    struct mount_options options;
    struct mount_result *result;
    const char *dir;     /* a temporary directory */
    uint64_t first_line; /* of the printed trace */
    unsigned tolerated;  /* a mask of enum mount_violation */
    struct rng rng;
} mount_run;

static inline unsigned run_below(uint64_t limit) { return (unsigned)((rng_next(&mount_run.rng) >> 32) % limit); }
static inline bool run_one_in(unsigned count) { return run_below(count) == 0; }
static inline bool run_has_bug(enum mount_bug bug) { return mount_run.options.bug == bug; }

/* Returns zeroed memory. */
void *run_alloc(size_t bytes);
/* Returns a text that stays valid for the next few calls. */
char *run_format(const char *format, ...) __attribute__((format(printf, 1, 2)));
void run_print(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* Ends the run, unless the workload tolerates this kind of violation. */
void run_fail(enum mount_violation kind, const char *format, ...) __attribute__((format(printf, 2, 3)));
[[noreturn]] void run_exit(void);

#endif
