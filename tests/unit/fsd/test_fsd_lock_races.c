/* Runs the mount's lock operations against a real lock table, in schedules that a script or a seed chooses. Several
 * threads share each lock owner, and another host competes for the file. No fault is injected, so the store must never
 * reject a request with `locked`, and the mount must never lose a lock or leave one behind.
 */
#include "fsd/leases/recalls.h"
#include "fsd/locks/lock_release.h"
#include "tests/support/fsd_fixture.h"
#include "tests/support/rng.h"

enum { ID = 42, OWNERS = 2, BYTES = 3, THREADS = 6, RPCS_MAX = 64, STEPS = 200 };

enum rpc_state { RPC_SENT, RPC_WAITING, RPC_REPLIED, RPC_STATES };

struct rpc {
    struct lock_wait wait; /* must be first */
    struct kv_request request;
    struct kv_call *call;
    int error;
    unsigned overtaken; /* the number of later replies that were delivered first */
};

static struct rpc_queue {
    struct rpc *rpcs[RPCS_MAX];
    size_t count;
} queues[RPC_STATES];

static struct lock_release release;
static struct locks table;
static struct locker session, other_host;
static uint64_t handles[OWNERS]; /* also the numbers of the owners */
static enum lock_kind kind;

/* --- the store and the network --- */

static void push(enum rpc_state state, struct rpc *rpc)
{
    assert_true(queues[state].count < RPCS_MAX);
    queues[state].rpcs[queues[state].count++] = rpc;
}

static struct rpc *take(enum rpc_state state, size_t index)
{
    struct rpc_queue *queue = &queues[state];
    assert_true(index < queue->count);
    struct rpc *rpc = queue->rpcs[index];
    for (queue->count--; index < queue->count; index++)
        queue->rpcs[index] = queue->rpcs[index + 1];
    return rpc;
}

static void end_wait(struct lock_wait *wait, int error)
{
    size_t index = 0;
    while (&queues[RPC_WAITING].rpcs[index]->wait != wait)
        index++;
    ((struct rpc *)wait)->error = error;
    push(RPC_REPLIED, take(RPC_WAITING, index));
}

static const struct kv_reply *send_rpc(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    (void)backend;
    struct rpc *rpc = malloc(sizeof *rpc);
    assert_non_null(rpc);
    *rpc = (struct rpc){.wait.on_granted = end_wait, .request = *request, .call = call};
    push(RPC_SENT, rpc);
    return NULL;
}

static void execute_next(void)
{
    if (queues[RPC_SENT].rpcs[0]->request.options & KV_OPT_LOCKED)
        assert_true(locks_is_held_by(&table, ID, &session));
    struct rpc *rpc = take(RPC_SENT, 0);
    const struct kv_request *request = &rpc->request;
    const struct lock_spec spec = {.locker = &session,
                                   .owner = request->owner,
                                   .start = request->offset,
                                   .last = request->length ? request->offset + request->length - 1 : UINT64_MAX,
                                   .kind = kind,
                                   .shared = request->options & KV_OPT_SHARED,
                                   .pid = request->pid};
    if (request->op == KV_OP_LOCK)
        rpc->error = locks_acquire(&table, ID, &spec, request->options & KV_OPT_WAIT ? &rpc->wait : NULL);
    else if (request->op == KV_OP_UNLOCK)
        rpc->error = locks_release(&table, ID, &spec);
    push(rpc->error == 1 ? RPC_WAITING : RPC_REPLIED, rpc);
}

static void execute_all(void)
{
    while (queues[RPC_SENT].count)
        execute_next();
}

/* If `is_stale` is set, the mount must fetch the file's attributes before it accepts a grant. */
static void deliver_reply(size_t index, bool is_stale)
{
    static struct recalls recalls;
    struct rpc *rpc = take(RPC_REPLIED, index);
    bool is_stat = rpc->request.op == KV_OP_STAT;
    const struct kv_reply reply = is_stat ? attr_of(ID, S_IFREG | 0644) : failure(rpc->error);
    fs.recalls = is_stale || is_stat ? &recalls : NULL;
    rpc->call->on_reply(rpc->call, &reply);
    fs.recalls = NULL;
    free(rpc);
    assert_false(locks_has(&release.held.lost, ID));
}

static void interrupt_oldest(void)
{
    struct lock_wait *wait = &queues[RPC_WAITING].rpcs[0]->wait;
    locks_cancel(&table, wait);
    end_wait(wait, -EINTR);
}

static void lock_on_other_host(uint32_t type, uint64_t byte)
{
    const struct lock_spec spec = {.locker = &other_host,
                                   .start = kind == LOCK_FLOCK ? 0 : byte,
                                   .last = kind == LOCK_FLOCK ? UINT64_MAX : byte,
                                   .kind = kind,
                                   .shared = type == F_RDLCK};
    if (type == F_UNLCK)
        locks_drop_all(&table, &other_host);
    else
        (void)locks_acquire(&table, ID, &spec, NULL);
}

/* --- the mount --- */

static void send_lock(size_t owner, uint32_t opcode, uint32_t type, uint64_t start, uint64_t last)
{
    caller_pid = (uint32_t)(unique % THREADS) + 1;
    const struct fuse_lk_in in = {.fh = handles[owner],
                                  .owner = handles[owner],
                                  .lk = {.start = start, .end = last, .type = type, .pid = caller_pid},
                                  .lk_flags = kind == LOCK_FLOCK ? FUSE_LK_FLOCK : 0};
    send_message(opcode, ID, &in, sizeof in, NULL);
}

static bool expect_stored(void *user, uint64_t id, const struct lock_spec *held, bool waits)
{
    (void)user, (void)waits;
    for (uint64_t byte = held->start; byte <= held->last && byte < BYTES; byte++) {
        struct lock_spec spec = {.locker = &session, .owner = held->owner, .start = byte, .last = byte, .kind = kind};
        assert_true(locks_has_own(&table, id, &spec));
        spec.locker = NULL;
        spec.shared = true;
        bool is_exclusive = locks_test(&table, id, &spec);
        assert_true(held->shared || is_exclusive);
        assert_false(held->shared && is_exclusive && kind == LOCK_FLOCK);
    }
    return true;
}

/* Completes the requests that do not wait. The store must then have every lock that the mount has recorded. */
static void drain(void)
{
    execute_all();
    for (unsigned step = 0; queues[RPC_REPLIED].count; step++) {
        assert_true(step < STEPS);
        deliver_reply(0, true);
        execute_all();
    }
    locks_each(&release.held.locks, ID, expect_stored, NULL);
}

static void open_handles(void)
{
    const struct fuse_open_in in = {.flags = O_RDONLY};
    for (size_t i = 0; i < OWNERS; i++) {
        send_message(FUSE_OPEN, ID, &in, sizeof in, NULL);
        handles[i] = ((const struct fuse_open_out *)reply_body())->fh;
    }
}

static void close_handles(void)
{
    for (drain(); queues[RPC_WAITING].count; drain())
        interrupt_oldest();
    assert_true(LIST_EMPTY(&conn.pending));
    for (size_t i = 0; i < OWNERS; i++) {
        const struct fuse_release_in in = {.fh = handles[i]};
        send_message(FUSE_RELEASE, ID, &in, sizeof in, NULL);
    }
    lock_on_other_host(F_UNLCK, 0);
    drain();
    assert_false(locks_has(&table, ID));
}

static int begin_locks(void **state)
{
    static const struct backend_ops ops = {.submit = send_rpc, .connected = connected};
    begin(state);
    send_lookup(ID, "file");
    attr_barrier_note(fs.barrier, ID, INODE_LEASE_ENDED);
    fs.barrier->is_stopped = true; /* its workers need a kernel */
    store.backend.ops = &ops;
    store.backend.shared = true;
    const struct lock_mount mount = {.backend = fs.backend, .files = &fs.open_files, .dentries = &fs.dentries};
    lock_release_init(&release, &loop, &mount);
    fs.lock_release = &release;
    return 0;
}

/* A failed test leaves requests in flight. */
static int end_locks(void **state)
{
    locks_cancel_all(&table, &session);
    locks_clear_inode(&table, ID);
    lock_release_close(&release);
    for (enum rpc_state queue = RPC_SENT; queue < RPC_STATES; queue++)
        while (queues[queue].count) {
            struct rpc *rpc = take(queue, 0);
            rpc->call->on_reply(rpc->call, &(struct kv_reply){.error = -ECANCELED});
            free(rpc);
        }
    return end(state);
}

/* --- scripted schedules --- */

static void flock_grants_accepted_in_reverse_order_lose_no_lock(void **state)
{
    (void)state;
    kind = LOCK_FLOCK;
    open_handles();
    lock_on_other_host(F_RDLCK, 0);
    send_lock(0, FUSE_SETLKW, F_WRLCK, 0, 0);
    send_lock(0, FUSE_SETLK, F_RDLCK, 0, 0);
    execute_all();
    lock_on_other_host(F_UNLCK, 0);
    deliver_reply(0, true);
    deliver_reply(0, false);
    execute_all();
    deliver_reply(0, false);

    /* If the store has the exclusive lock, the second request releases it and waits after the first. */
    send_lock(1, FUSE_SETLKW, F_WRLCK, 0, 0);
    send_lock(0, FUSE_SETLKW, F_RDLCK, 0, 0);
    close_handles();
}

static void flock_is_not_recorded_while_a_waiting_request_can_convert_it(void **state)
{
    (void)state;
    kind = LOCK_FLOCK;
    open_handles();
    lock_on_other_host(F_RDLCK, 0);
    send_lock(0, FUSE_SETLKW, F_WRLCK, 0, 0);
    send_lock(0, FUSE_SETLK, F_RDLCK, 0, 0);
    drain();
    assert_false(locks_has(&release.held.locks, ID));
    lock_on_other_host(F_UNLCK, 0);
    drain();
    assert_true(locks_has(&release.held.locks, ID));
    close_handles();
}

static void late_conflict_does_not_release_a_later_flock_grant(void **state)
{
    (void)state;
    kind = LOCK_FLOCK;
    open_handles();
    lock_on_other_host(F_WRLCK, 0);
    send_lock(0, FUSE_SETLK, F_RDLCK, 0, 0);
    execute_all();
    lock_on_other_host(F_UNLCK, 0);
    send_lock(0, FUSE_SETLK, F_WRLCK, 0, 0);
    execute_all();
    deliver_reply(1, false);
    drain();
    assert_true(locks_is_held_by(&table, ID, &session) && locks_has(&release.held.locks, ID));
    close_handles();
}

static void failed_shared_request_leaves_a_later_range_exclusive(void **state)
{
    (void)state;
    kind = LOCK_POSIX;
    open_handles();
    lock_on_other_host(F_WRLCK, 0);
    send_lock(0, FUSE_SETLKW, F_RDLCK, 0, 0);
    execute_all();
    interrupt_oldest();
    lock_on_other_host(F_UNLCK, 0);
    send_lock(0, FUSE_SETLK, F_WRLCK, 0, 0);
    execute_all();
    deliver_reply(1, false);
    drain();
    assert_non_null(locks_test(&release.held.locks, ID, &(struct lock_spec){.kind = kind, .shared = true}));
    close_handles();
}

static void downgraded_range_is_shared_while_its_grant_awaits_the_attributes(void **state)
{
    (void)state;
    kind = LOCK_POSIX;
    open_handles();
    send_lock(0, FUSE_SETLK, F_WRLCK, 0, 0);
    drain();
    send_lock(0, FUSE_SETLK, F_RDLCK, 0, 1);
    execute_all();
    deliver_reply(0, true);
    send_lock(1, FUSE_SETLK, F_RDLCK, 0, 0);
    for (execute_all(); queues[RPC_REPLIED].count > 1; execute_all())
        deliver_reply(1, false);
    close_handles();
}

static void exclusive_grant_is_not_recorded_after_its_downgrade(void **state)
{
    (void)state;
    kind = LOCK_POSIX;
    open_handles();
    send_lock(0, FUSE_SETLK, F_WRLCK, 0, 0);
    send_lock(0, FUSE_SETLK, F_RDLCK, 0, 1);
    for (int i = 0; i < 3; i++) { /* both grants, and the attributes for the first */
        execute_all();
        deliver_reply(0, true);
    }
    locks_each(&release.held.locks, ID, expect_stored, NULL);
    close_handles();
}

/* In each round, owner 0 downgrades its exclusive grant, and owner 1 records a shared lock before that grant
 * arrives. */
static void conflicts_with_successive_locks_do_not_add_up(void **state)
{
    (void)state;
    kind = LOCK_FLOCK;
    open_handles();
    send_lock(0, FUSE_SETLKW, F_WRLCK, 0, 0);
    for (size_t round = 0; round <= LOCK_CALL_CONFLICTS_MAX; round++) {
        send_lock(0, FUSE_SETLK, F_RDLCK, 0, 0);
        send_lock(1, FUSE_SETLK, F_RDLCK, 0, 0);
        execute_all();
        deliver_reply(round + 2, false);
        deliver_reply(round, false);
        send_lock(1, FUSE_SETLK, F_UNLCK, 0, 0);
        execute_all();
        deliver_reply(round + 2, false);
    }
    close_handles();
}

/* --- random schedules --- */

/* The reply to a stat can be arbitrarily late. Other replies are overtaken only a few times. */
static void deliver_random_reply(struct rng *rng)
{
    struct rpc **rpcs = queues[RPC_REPLIED].rpcs;
    size_t index = 0, chosen = rng_below(rng, queues[RPC_REPLIED].count);
    while (index < chosen &&
           (rpcs[index]->request.op == KV_OP_STAT || rpcs[index]->overtaken++ < LOCK_CALL_CONFLICTS_MAX - 1))
        index++;
    deliver_reply(index, rng_below(rng, 2));
}

static void take_random_step(struct rng *rng)
{
    static const uint32_t types[] = {F_RDLCK, F_RDLCK, F_WRLCK, F_WRLCK, F_UNLCK};
    uint32_t type = types[rng_below(rng, 5)], opcode = rng_below(rng, 2) ? FUSE_SETLK : FUSE_SETLKW;
    uint64_t start = rng_below(rng, BYTES), last = start + rng_below(rng, BYTES - start), choice = rng_below(rng, 100);
    size_t in_flight = queues[RPC_SENT].count + queues[RPC_WAITING].count + queues[RPC_REPLIED].count;
    if (choice < 2)
        drain();
    else if (choice < 4 && queues[RPC_WAITING].count)
        interrupt_oldest();
    else if (choice < 15)
        lock_on_other_host(choice < 10 ? F_UNLCK : type, start);
    else if (choice < 40 && in_flight < THREADS)
        send_lock(rng_below(rng, OWNERS), opcode, type, start, last);
    else if (choice < 70 && queues[RPC_SENT].count)
        execute_next();
    else if (queues[RPC_REPLIED].count)
        deliver_random_reply(rng);
}

static void run_random_schedules(enum lock_kind tested)
{
    struct rng rng = rng_start("lock races");
    kind = tested;
    for (unsigned left = rng_seed_count(4000); left > 0; left--) {
        open_handles();
        for (unsigned step = 0; step < STEPS; step++)
            take_random_step(&rng);
        close_handles();
    }
}

static void no_schedule_loses_or_leaks_a_flock_lock(void **state)
{
    (void)state;
    run_random_schedules(LOCK_FLOCK);
}

static void no_schedule_loses_or_leaks_a_record_lock(void **state)
{
    (void)state;
    run_random_schedules(LOCK_POSIX);
}

#define LOCK_TEST(name) cmocka_unit_test_setup_teardown(name, begin_locks, end_locks)

int main(void)
{
    const struct CMUnitTest tests[] = {
        LOCK_TEST(flock_grants_accepted_in_reverse_order_lose_no_lock),
        LOCK_TEST(flock_is_not_recorded_while_a_waiting_request_can_convert_it),
        LOCK_TEST(late_conflict_does_not_release_a_later_flock_grant),
        LOCK_TEST(failed_shared_request_leaves_a_later_range_exclusive),
        LOCK_TEST(downgraded_range_is_shared_while_its_grant_awaits_the_attributes),
        LOCK_TEST(exclusive_grant_is_not_recorded_after_its_downgrade),
        LOCK_TEST(conflicts_with_successive_locks_do_not_add_up),
        LOCK_TEST(no_schedule_loses_or_leaks_a_flock_lock),
        LOCK_TEST(no_schedule_loses_or_leaks_a_record_lock),
    };
    return cmocka_run_group_tests_name("fsd_lock_races", tests, NULL, NULL);
}
