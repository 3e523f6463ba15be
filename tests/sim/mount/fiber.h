/* The threads of a mount simulation, as coroutines under virtual time.
 *
 * A fiber runs until it reaches a named preemption point or blocks. The seed then chooses its delay, and the fiber that
 * is due first runs next. Most delays are a few microseconds. Some points are slow for a while, because a race usually
 * needs one thread to stall at one place while the others make many steps. A stall ends after a random number of
 * events, so that the thread resumes in the middle of other activity.
 */
#ifndef KV_TESTS_SIM_MOUNT_FIBER_H
#define KV_TESTS_SIM_MOUNT_FIBER_H

#include <stdint.h>

#define FIBER_FOREVER UINT64_MAX

struct host;

struct fiber {
    char name[24];
    struct host *host;
    uint32_t tid, uid;
    bool is_program;
    bool is_daemon;    /* a thread of kvfs */
    bool is_in_kernel; /* such a thread is in a system call on its mount */
    bool is_killed;
    bool is_listing; /* it has not applied a READDIR reply yet, so its CPU time does not advance */
    bool is_reading; /* likewise for the reply to a READ */
    bool is_hidden;  /* its requests have no thread id, as from another PID namespace */
    void (*on_readdir_reply)(uint64_t offset); /* if set, runs before the fiber applies that reply */
    uint64_t stalled_us;                       /* the time that stalls_lookup has taken from its CPU time */
    bool is_in_chdir;
    bool stalls_write;   /* while set, the fiber does not apply the reply to a write */
    bool stalls_request; /* likewise, but it does not send the request of a write */
    bool stalls_read;    /* likewise for the reply to a READ; the fiber uses no readahead */
    bool stalls_copy;    /* likewise, but the fiber has applied that reply, and does not copy from the page */
    bool stalls_page;    /* while set, a read(2) on Linux 7.3 has its size, but does not look for the page */
    bool stalls_rename;  /* while set, the fiber does not apply the reply to a rename */
    bool stalls_setattr; /* likewise for the reply to a setattr */
    bool stalls_lookup;  /* while set, the fiber does not apply the reply to the lookup of a file or of "later" */
};

/* A read-write lock. As in the kernel, a waiting writer blocks new readers. */
struct fiber_lock {
    unsigned readers, waiting_writers;
    bool has_writer;
};

/* Makes the caller the first fiber. `on_step` is called whenever a fiber could be preempted. */
void fiber_init(void (*on_step)(void));
struct fiber *fiber_start(struct host *host, const char *name, void (*run)(void *user), void *user);
struct fiber *fiber_self(void);
const struct fiber *fiber_find(uint32_t tid);

/* Kills the threads of the host's kvfs. Each ends when it leaves the kernel. A killed caller must call fiber_exit. */
void fiber_kill_daemon(const struct host *host);
/* Returns whether a killed thread of the host is still in the kernel. */
bool fiber_has_killed(const struct host *host);
[[noreturn]] void fiber_exit(void);
/* Evaluates a system call of kvfs on its mount, which returns an int. */
#define FIBER_SYSCALL(call) (fiber_self()->is_in_kernel = true, fiber_leave_kernel(call))
int fiber_leave_kernel(int rc);

/* Chooses new slow points, including `slow_point` unless that is NULL. With a `stall_us_max` of 0, nothing stalls. */
void fiber_set_stalls(uint64_t stall_us_max, const char *slow_point);
uint64_t fiber_now_us(void);

void fiber_yield(const char *point);
void fiber_sleep(uint64_t us);
void fiber_await_events(unsigned count, uint64_t timeout_us);
/* Reports a change of the store or of an inode, or the return of a write. */
void fiber_count_event(void);
/* Blocks until fiber_wake(object) or the timeout. `reason` is also the name of the preemption point. */
void fiber_wait(const void *object, const char *reason, uint64_t timeout_us);
void fiber_wake(const void *object);

void fiber_lock(struct fiber_lock *lock, const char *reason);
void fiber_lock_shared(struct fiber_lock *lock, const char *reason);
void fiber_await_unlock(struct fiber_lock *lock, const char *reason);
void fiber_unlock(struct fiber_lock *lock);
/* Returns the letter that ps(1) would show. */
char fiber_state(uint32_t tid);

/* Traces what each blocked fiber waits for. */
void fiber_trace_blocked(void);

#endif
