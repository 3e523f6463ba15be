#include "tests/sim/mount/fiber.h"

#include "tests/sim/mount/mount_run.h"
#include "tests/support/loop_sim.h"

#include <sys/mman.h>
#include <ucontext.h>
#include <xxhash.h>

enum {
    FIBERS_MAX = 512,
    STACK_BYTES = 1 << 20,
    FIRST_TID = 5000000, /* above PID_MAX_LIMIT, so /proc has no such thread */
    STEP_US_MAX = 10,
    STALLS_MAX = 8, /* for each fiber; more could add up to a deadline of kvfs */
    STALL_EVENTS_MAX = 32,
};

/* These are NULL without their sanitizer. */
void __sanitizer_start_switch_fiber(void **fake_stack, const void *stack, size_t size) __attribute__((weak));
void __sanitizer_finish_switch_fiber(void *fake_stack, const void **old_stack, size_t *old_size) __attribute__((weak));
void *__tsan_get_current_fiber(void) __attribute__((weak));
void *__tsan_create_fiber(unsigned flags) __attribute__((weak));
void __tsan_switch_to_fiber(void *fiber, unsigned flags) __attribute__((weak));

struct coroutine {
    struct fiber fiber;
    uint64_t due_us;
    bool has_ended;
    unsigned stalls;      /* since fiber_set_stalls */
    unsigned events_left; /* until a stall ends early */
    const struct fiber_lock *last_lock;
    const void *awaited; /* NULL unless blocked */
    const char *reason;
    void (*run)(void *user);
    void *user;
    const void *stack;
    size_t stack_bytes;
    void *asan_state, *tsan_state;
    ucontext_t context;
};

static struct {
    struct coroutine all[FIBERS_MAX];
    struct coroutine *volatile current, *volatile previous;
    unsigned count;
    uint64_t now_us, stall_us_max, stall_salt;
    const char *slow_point;
    void (*on_step)(void);
} fibers;

static void finish_switch(void)
{
    if (__sanitizer_finish_switch_fiber)
        __sanitizer_finish_switch_fiber(fibers.current->asan_state, &fibers.previous->stack,
                                        &fibers.previous->stack_bytes);
}

/* Avoids swapcontext(3), about which AddressSanitizer prints a warning. */
static void switch_to_current(void)
{
    volatile bool is_resumed = false;
    CHECK(getcontext(&fibers.previous->context) == 0);
    if (is_resumed) {
        finish_switch();
        return;
    }
    is_resumed = true;
    if (__sanitizer_start_switch_fiber)
        __sanitizer_start_switch_fiber(&fibers.previous->asan_state, fibers.current->stack,
                                       fibers.current->stack_bytes);
    if (__tsan_switch_to_fiber)
        __tsan_switch_to_fiber(fibers.current->tsan_state, 0);
    setcontext(&fibers.current->context);
}

void fiber_sleep(uint64_t us)
{
    struct coroutine *next = fibers.current;
    fibers.on_step();
    next->due_us = us == FIBER_FOREVER ? us : fibers.now_us + us;
    for (unsigned i = 0; us && i < fibers.count; i++)
        if (fibers.all[i].due_us < next->due_us)
            next = &fibers.all[i];
    CHECK(next->due_us != FIBER_FOREVER);
    loop_sim_advance_ns((next->due_us - fibers.now_us) * 1000);
    fibers.now_us = next->due_us;
    next->awaited = NULL;
    next->events_left = 0;
    fibers.previous = fibers.current;
    fibers.current = next;
    if (next != fibers.previous)
        switch_to_current();
}

static void enter(void)
{
    finish_switch();
    fibers.current->run(fibers.current->user);
    fiber_sleep(FIBER_FOREVER);
}

void fiber_init(void (*on_step)(void))
{
    loop_sim_begin();
    loop_sim_set_read_ns(1);
    fibers.on_step = on_step;
    fibers.current = &fibers.all[fibers.count++];
    fibers.current->tsan_state = __tsan_get_current_fiber ? __tsan_get_current_fiber() : NULL;
}

struct fiber *fiber_start(struct host *host, const char *name, void (*run)(void *user), void *user)
{
    CHECK(fibers.count < FIBERS_MAX && getcontext(&fibers.all[fibers.count].context) == 0);
    struct coroutine *new = &fibers.all[fibers.count];
    void *stack = mmap(NULL, STACK_BYTES, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS | MAP_STACK, -1, 0);
    CHECK(stack != MAP_FAILED && mprotect(stack, 1, PROT_NONE) == 0);
    new->fiber = (struct fiber){.host = host, .tid = FIRST_TID + fibers.count++};
    snprintf(new->fiber.name, sizeof new->fiber.name, "%s", name);
    new->due_us = fibers.now_us;
    new->run = run;
    new->user = user;
    new->stack = new->context.uc_stack.ss_sp = stack;
    new->stack_bytes = new->context.uc_stack.ss_size = STACK_BYTES;
    new->tsan_state = __tsan_create_fiber ? __tsan_create_fiber(0) : NULL;
    makecontext(&new->context, enter, 0);
    return &new->fiber;
}

struct fiber *fiber_self(void) { return &fibers.current->fiber; }

static void mark_ended(struct coroutine *ended)
{
    ended->has_ended = true;
    ended->due_us = FIBER_FOREVER;
    ended->awaited = NULL;
    ended->events_left = 0;
}

void fiber_kill_daemon(const struct host *host)
{
    for (struct coroutine *at = fibers.all; at < fibers.all + fibers.count; at++) {
        at->fiber.is_killed |= at->fiber.host == host && at->fiber.is_daemon;
        if (at->fiber.is_killed && !at->fiber.is_in_kernel)
            mark_ended(at);
    }
}

bool fiber_has_killed(const struct host *host)
{
    for (const struct coroutine *at = fibers.all; at < fibers.all + fibers.count; at++)
        if (at->fiber.host == host && at->fiber.is_killed && !at->has_ended)
            return true;
    return false;
}

void fiber_exit(void)
{
    mark_ended(fibers.current);
    fiber_sleep(FIBER_FOREVER);
    abort();
}

int fiber_leave_kernel(int rc)
{
    fiber_self()->is_in_kernel = false;
    if (fiber_self()->is_killed)
        fiber_exit();
    return rc;
}

void fiber_set_stalls(uint64_t stall_us_max, const char *slow_point)
{
    for (unsigned i = 0; i < fibers.count; i++)
        fibers.all[i].stalls = 0;
    fibers.slow_point = slow_point;
    fibers.stall_us_max = stall_us_max;
    fibers.stall_salt = run_below(UINT32_MAX);
}

uint64_t fiber_now_us(void) { return fibers.now_us; }

/* A daemon's fibers stall less often, because they delay all programs alike. */
static uint64_t choose_delay_us(struct coroutine *delayed, const char *point, bool was_blocked)
{
    uint64_t hash = XXH3_64bits_withSeed(point, strlen(point), fibers.stall_salt + delayed->fiber.tid);
    bool is_slow = hash % (!delayed->fiber.is_program ? 24 : was_blocked ? 3 : 8) == 0;
    if (fibers.slow_point)
        is_slow = (is_slow && run_one_in(4)) ||
                  ((delayed->fiber.is_program || !was_blocked) && strcmp(point, fibers.slow_point) == 0);
    if (!fibers.stall_us_max || !run_one_in(is_slow ? 2 : 256) || delayed->stalls++ >= STALLS_MAX)
        return run_one_in(2) ? 0 : run_below(STEP_US_MAX);
    delayed->events_left = 1 + run_below(STALL_EVENTS_MAX >> run_below(3));
    return run_below(fibers.stall_us_max);
}

void fiber_yield(const char *point) { fiber_sleep(choose_delay_us(fibers.current, point, false)); }

void fiber_await_events(unsigned count, uint64_t timeout_us)
{
    fibers.current->events_left = count;
    fiber_sleep(count ? timeout_us : 0);
}

void fiber_count_event(void)
{
    for (struct coroutine *at = fibers.all; at < fibers.all + fibers.count; at++)
        if (at->events_left && --at->events_left == 0)
            at->due_us = fibers.now_us + run_below(STEP_US_MAX);
}

void fiber_wait(const void *object, const char *reason, uint64_t timeout_us)
{
    fibers.current->awaited = object;
    fibers.current->reason = reason;
    fiber_sleep(timeout_us);
}

void fiber_wake(const void *object)
{
    for (struct coroutine *at = fibers.all; at < fibers.all + fibers.count; at++) {
        if (at->awaited != object)
            continue;
        at->awaited = NULL;
        at->due_us = fibers.now_us + 1 + choose_delay_us(at, at->reason, true);
    }
}

void fiber_lock(struct fiber_lock *lock, const char *reason)
{
    fibers.current->last_lock = lock;
    if (lock->has_writer || lock->readers)
        TRACE("  waits for %s", reason);
    lock->waiting_writers++;
    while (lock->has_writer || lock->readers)
        fiber_wait(lock, reason, FIBER_FOREVER);
    lock->waiting_writers--;
    lock->has_writer = true;
}

void fiber_lock_shared(struct fiber_lock *lock, const char *reason)
{
    fibers.current->last_lock = lock;
    if (lock->has_writer || lock->waiting_writers)
        TRACE("  waits for %s", reason);
    while (lock->has_writer || lock->waiting_writers)
        fiber_wait(lock, reason, FIBER_FOREVER);
    lock->readers++;
}

void fiber_await_unlock(struct fiber_lock *lock, const char *reason)
{
    fibers.current->last_lock = lock;
    fiber_wait(lock, reason, FIBER_FOREVER);
}

void fiber_unlock(struct fiber_lock *lock)
{
    CHECK(lock->has_writer || lock->readers);
    lock->readers -= !lock->has_writer;
    lock->has_writer = false;
    fiber_wake(lock);
}

char fiber_state(uint32_t tid)
{
    for (const struct coroutine *at = fibers.all; at < fibers.all + fibers.count; at++)
        if (at->fiber.tid == tid && !at->has_ended)
            return !at->awaited ? 'R' : at->awaited == at->last_lock ? 'D' : 'S';
    return 'X';
}

const struct fiber *fiber_find(uint32_t tid)
{
    for (const struct coroutine *at = fibers.all; at < fibers.all + fibers.count; at++)
        if (at->fiber.tid == tid)
            return &at->fiber;
    return NULL;
}

void fiber_trace_blocked(void)
{
    for (const struct coroutine *at = fibers.all; at < fibers.all + fibers.count; at++)
        if (at->awaited)
            TRACE("%s waits for %s", at->fiber.name, at->reason);
}
