/* kv lock: runs a command while it holds a flock(2) lock on a key.
 *
 * The session has leases, like a mount's. The store then keeps the lock for one lease duration after each request, also
 * across a failover (docs/dev/protocol.md, "Lost locks"). kv tests the lock ten times in that duration, and each
 * success moves the deadlines of the supervisor, which runs the command. The session never reads an inode, so no writer
 * waits for it.
 */
#include "kvcore/cli/cmd/commands.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cmd/supervisor.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/key_args.h"
#include "kvcore/cli/common/mount_path.h"
#include "kvcore/client/link/primary_conn.h"
#include "kvcore/os/clock.h"
#include "kvcore/os/signal_state.h"

#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/param.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

/* Fractions of the lease duration. The last tenth is a safety margin, as in lease.h. */
enum { TEST_PERCENT = 10, TERM_PERCENT = 75, KILL_PERCENT = 90 };
enum { RETRY_MS = 100, UNLOCK_TIMEOUT_MS = 2000 };

struct lock_command {
    struct cli *cli;
    char *key;
    struct kv_request request; /* locks the inode by its id */
    int64_t wait_ms;           /* -1 for no limit */
    int conflict_exit_code;
    struct kv_call call;
    struct kv_reply reply; /* only its error and text are valid */
    uv_timer_t timer;
    uv_poll_t poll;
    bool is_held, is_lost;
    bool needs_confirmation; /* the client has reconnected since the last test */
    bool has_reply, is_due, is_finished;
};

static struct supervisor supervisor; /* for the signal handler */

/* --- events --- */

static void on_signal(int number) { supervisor_signal(&supervisor, number); }

static void forward_signals(void)
{
    for (const int *number = supervisor_signals; *number; number++)
        if (!signal_is_ignored(*number))
            sigaction(*number, &(struct sigaction){.sa_handler = on_signal, .sa_flags = SA_RESTART}, NULL);
}

static void on_finished(uv_poll_t *poll, int status, int events)
{
    (void)status, (void)events;
    container_of(poll, struct lock_command, poll)->is_finished = true;
    uv_poll_stop(poll);
}

static void on_timer(uv_timer_t *timer)
{
    struct lock_command *lock = container_of(timer, struct lock_command, timer);
    lock->is_due = true;
    cli_wake(lock->cli);
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct lock_command *lock = container_of(call, struct lock_command, call);
    lock->reply = *reply;
    lock->has_reply = true;
    cli_wake(lock->cli);
}

static void on_lease(void *user, bool held) { (void)user, (void)held; }

static void on_recall(void *user, const struct kv_recall *recall)
{
    client_recalled(((struct lock_command *)user)->cli->client, recall->ticket);
}

static void on_kept(struct kv_call *call, const struct kv_reply *reply)
{
    (void)reply;
    free(call);
}

/* As with flock(1), the lock outlives the file's name. */
static void on_unlinked(void *user, const struct kv_inuse_query *query)
{
    struct lock_command *lock = user;
    struct kv_request keep = {.op = KV_OP_KEEP, .ticket = query->number, .inodes = &lock->request.inode};
    for (size_t i = 0; i < query->count; i++)
        keep.inode_count |= query->ids[i] == lock->request.inode.id;
    struct kv_call *call = malloc(sizeof *call);
    CHECK(call);
    *call = (struct kv_call){.on_reply = on_kept, .no_deadline = true};
    if (backend_submit(client_backend(lock->cli->client), &keep, call))
        free(call);
}

static void on_restart(void *user)
{
    const struct lock_command *lock = user;
    struct kv_request reclaim = lock->request;
    reclaim.options |= KV_OPT_RECLAIM;
    if (lock->is_held)
        client_notify(lock->cli->client, &reclaim);
    client_notify(lock->cli->client,
                  &(struct kv_request){.op = KV_OP_CLAIM, .inodes = &lock->request.inode, .inode_count = 1});
}

static void on_connect(void *user)
{
    struct lock_command *lock = user;
    lock->needs_confirmation = lock->is_held;
    if (lock->is_held)
        on_timer(&lock->timer);
    else
        client_confirm_locks(lock->cli->client);
}

/* --- steps --- */

/* Sends the request, which may be NULL, and runs the loop until the reply arrives, `timeout_ms` have passed (-1:
 * never), or the supervisor has finished. Returns the request's error, or -EINTR if there is no reply. */
static int await_reply(struct lock_command *lock, const struct kv_request *request, int64_t timeout_ms)
{
    lock->has_reply = lock->is_due = false;
    uv_update_time(lock->cli->loop);
    if (timeout_ms >= 0)
        uv_timer_start(&lock->timer, on_timer, (uint64_t)timeout_ms, 0);
    const struct kv_reply *reply =
        request ? backend_submit(client_backend(lock->cli->client), request, &lock->call) : NULL;
    if (reply)
        on_reply(&lock->call, reply);
    while (!lock->has_reply && !lock->is_finished && !(lock->is_due && timeout_ms >= 0))
        cli_wait(lock->cli);
    uv_timer_stop(&lock->timer);
    if (!request || lock->has_reply)
        return request ? lock->reply.error : 0;
    backend_cancel(client_backend(lock->cli->client), &lock->call, -EINTR);
    while (!lock->has_reply)
        cli_wait(lock->cli);
    return -EINTR;
}

/* Finds or creates the file over an ordinary connection, and then starts the session for the lock. */
static int open_file(struct lock_command *lock)
{
    struct cli *cli = lock->cli;
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = cli_ref(lock->key), .options = KV_OPT_FOLLOW};
    const struct kv_request create = {
        .op = KV_OP_SET, .inode = stat.inode, .options = KV_OPT_NX, .value = bytes_of("")};
    const struct kv_reply *reply = cli_call(cli, &stat);
    if (reply->error == -ENOENT && (!(reply = cli_call(cli, &create))->error || reply->error == -EEXIST))
        reply = cli_call(cli, &stat);
    if (reply->error)
        return cli_check(cli, lock->key, reply) == EXIT_UNREACHABLE ? EXIT_UNREACHABLE : EXIT_FAILED;
    if (!S_ISREG(reply->attr.mode)) { /* the kernel does not pass other locks to the store */
        cli_error(cli, "%s is not a regular file; name a file, which is created if it is missing", lock->key);
        return EXIT_FAILED;
    }
    lock->request.inode = kv_ref_id(reply->attr.id);
    cli_disconnect(cli);
    struct client_options options = cli_client_options(cli, KV_OP_LOCK);
    options.name = "kv lock";
    options.resumable = true;
    options.on_lease = on_lease;
    options.on_recall = on_recall;
    options.on_unlinked = on_unlinked;
    options.on_restart = on_restart;
    options.on_connect = on_connect;
    options.user = lock;
    int rc = client_new(cli->loop, &cli->address, &options, &cli->client);
    if (rc < 0)
        cli_error(cli, "cannot connect: %s", uv_strerror(rc));
    return rc < 0 ? EXIT_FAILED : EXIT_OK;
}

/* Returns the shortest lease duration of the connected shards, or 0 if none of them can test a lock. */
static int64_t find_lease_ms(const struct client *client)
{
    const struct slot_map *map = client_map(client);
    int64_t shortest_ms = 0;
    for (uint32_t i = 0; i < (map ? map->shard_count : 1); i++) {
        const struct primary_conn *link = client_link(client, map ? map->shards[i].number : 0);
        if (!link || !(link->machine.session.capabilities & PEER_FENCING))
            continue;
        /* An embedded store grants no leases. */
        int64_t lease_ms = MAX(link->machine.session.lease_ms, link->machine.session.resume_ms);
        if (lease_ms && (!shortest_ms || lease_ms < shortest_ms))
            shortest_ms = lease_ms;
    }
    return shortest_ms;
}

/* Tests the lock until the supervisor has finished or the lock is lost. The first success starts the command. */
static void hold(struct lock_command *lock)
{
    struct kv_request test = lock->request;
    test.options |= KV_OPT_LOCKED | KV_OPT_RECLAIM;
    lock->is_held = true;
    for (int rejections = 0; !lock->is_finished && !lock->is_lost;) {
        int64_t sent_ms = clock_now_ms();
        int rc = await_reply(lock, &test, -1);
        int64_t lease_ms = find_lease_ms(lock->cli->client);
        if (rc == KV_LOCKLOST || rc == -ESTALE || rc == -EACCES || rc == KV_NOAUTH) {
            lock->is_lost = ++rejections == 2;               /* the first may have crossed a slot migration */
        } else if ((rc == 0 || rc == -ENOENT) && lease_ms) { /* ENOENT: deleted, but still locked */
            supervisor_send(&supervisor,
                            (struct supervisor_message){.term_ms = sent_ms + lease_ms * TERM_PERCENT / 100,
                                                        .kill_ms = sent_ms + lease_ms * KILL_PERCENT / 100});
            if (lock->needs_confirmation)
                client_confirm_locks(lock->cli->client);
            lock->needs_confirmation = false;
            rejections = 0;
            await_reply(lock, NULL, MAX(0, sent_ms + lease_ms * TEST_PERCENT / 100 - clock_now_ms()));
        } else {
            await_reply(lock, NULL, RETRY_MS);
        }
    }
    if (lock->is_lost) /* another client may already have it */
        supervisor_send(&supervisor, (struct supervisor_message){0});
}

/* The mount of an embedded store keeps its locks in the kernel, so kv takes that lock too. The supervisor shares it,
 * because the command outlives a killed kv. Returns like await_reply. */
static int lock_in_kernel(struct lock_command *lock, int64_t start_ms)
{
    const struct cli *cli = lock->cli;
    const struct primary_conn *link = client_link(cli->client, 0);
    if (!link || !link->machine.session.resume_ms) /* only an embedded store grants no leases */
        return 0;
    const char *mountpoint = cli->address.kind == ADDRESS_UNIX ? mount_path_find_embedded(cli->address.path) : NULL;
    if (!mountpoint) {
        cli_error(cli, "warning: the mount of this embedded store is not visible, so flock(1) there ignores this lock");
        return 0;
    }
    char *path;
    CHECK(asprintf(&path, "%s/%s", mountpoint, lock->key) > 0);
    int fd = open(path, O_RDONLY | O_CLOEXEC), error = errno;
    free(path);
    if (fd < 0)
        return kv_reply_fail(&lock->reply, -EIO, "cannot open the file in %s: %s", mountpoint, strerror(error));
    while (flock(fd, (lock->request.options & KV_OPT_SHARED ? LOCK_SH : LOCK_EX) | LOCK_NB) < 0) {
        if (lock->is_finished || (lock->wait_ms >= 0 && clock_now_ms() - start_ms >= lock->wait_ms)) {
            close(fd);
            return -EAGAIN;
        }
        await_reply(lock, NULL, RETRY_MS);
    }
    int rc = supervisor_share_fd(&supervisor, fd);
    return rc < 0 ? kv_reply_fail(&lock->reply, -EIO, "cannot pass the lock to the supervisor: %s", strerror(-rc)) : 0;
}

/* Acquires and holds the lock. Returns -1 if the supervisor has the result, and otherwise the exit code. */
static int acquire(struct lock_command *lock)
{
    struct cli *cli = lock->cli;
    int64_t start_ms = clock_now_ms();
    int rc;
    do { /* the file may be removed before it is locked */
        cli_disconnect(cli);
        int exit_code = open_file(lock);
        if (exit_code != EXIT_OK)
            return exit_code;
        forward_signals();
        struct kv_request wait = lock->request;
        wait.options |= KV_OPT_WAIT;
        rc = await_reply(lock, &lock->request, -1);
        if (rc == -EAGAIN && lock->wait_ms)
            rc = await_reply(lock, &wait, lock->wait_ms);
    } while (rc == -ESTALE || rc == -ENOENT);
    if (rc == 0)
        rc = lock_in_kernel(lock, start_ms);
    if (lock->is_finished)
        return -1;
    if (rc == -EAGAIN || rc == -EINTR) {
        if (isatty(STDERR_FILENO)) /* like flock(1), cause no mail from cron */
            cli_error(cli, "%s is locked; `kv locks` shows the holder", lock->key);
        return lock->conflict_exit_code;
    }
    cli->last_op = KV_OP_LOCK;
    if (rc < 0)
        return cli_check(cli, lock->key, &lock->reply);
    if (!find_lease_ms(cli->client)) {
        cli_error(cli, "this server cannot report a lost lock; upgrade it, or use flock(1) on a mount");
        return EXIT_FAILED;
    }
    hold(lock);
    return -1;
}

static int report_result(const struct lock_command *lock, int status)
{
    if (status == SUPERVISOR_DIED)
        cli_error(lock->cli, "stopped the command, because the process kv-lock that supervised it has died");
    else if (status == SUPERVISOR_STOPPED && lock->is_lost)
        cli_error(
            lock->cli,
            "stopped the command, because the lock on %s is lost: the store has ended the session or lost its data",
            lock->key);
    else if (status == SUPERVISOR_STOPPED)
        cli_error(lock->cli,
                  "stopped the command, because the lock on %s may be lost: the store has not confirmed it in time",
                  lock->key);
    if (status < 0)
        return EXIT_FAILED;
    return WIFSIGNALED(status) ? 128 + WTERMSIG(status) : WEXITSTATUS(status);
}

/* --- the command --- */

/* `flock mnt/job` and `kv lock mnt/job` both succeed without excluding each other, which is hard to notice. If the
 * current directory is inside a mount, every key would look like such a path. */
static void warn_if_path_differs(const struct lock_command *lock, const char *typed)
{
    struct mount_path mount;
    struct errmsg errmsg;
    if (typed[0] != '/' && mount_path_find(".", &mount, &errmsg) < 0 && mount_path_find(typed, &mount, &errmsg) == 0 &&
        strcmp(mount.key, lock->key) != 0)
        cli_error(lock->cli,
                  "warning: locking the key '%s'; the file of that name is the key '%s', so give its "
                  "absolute path to lock the file",
                  lock->key, mount.key);
}

/* Returns the command and its arguments. */
static char **parse_arguments(struct lock_command *lock, int argc, char **argv)
{
    static const struct option options[] = {{"shared", no_argument, NULL, 's'},
                                            {"exclusive", no_argument, NULL, 'x'},
                                            {"nonblock", no_argument, NULL, 'n'},
                                            {"nb", no_argument, NULL, 'n'},
                                            {"wait", required_argument, NULL, 'w'},
                                            {"timeout", required_argument, NULL, 'w'},
                                            {"conflict-exit-code", required_argument, NULL, 'E'},
                                            {"command", required_argument, NULL, 'c'},
                                            ARGS_COMMON};
    static char *shell[] = {"/bin/sh", "-c", NULL, NULL};
    struct args args;
    args_begin(&args, lock->cli, argc, argv, "sxnw:E:c:", options);
    for (int option; (option = args_next(&args)) != ARGS_END;)
        if (option == 's')
            lock->request.options |= KV_OPT_SHARED;
        else if (option == 'n' || option == 'w')
            lock->wait_ms = option == 'n' || !lock->wait_ms ? 0 : args_duration_ms(&args, optarg);
        else if (option == 'E')
            lock->conflict_exit_code = (int)args_integer(&args, "--conflict-exit-code", optarg, 0, 255);
        else if (option == 'c')
            shell[2] = optarg;
        else
            lock->request.options &= ~(uint64_t)KV_OPT_SHARED;
    if (args.first_literal > 1)
        args_fail(&args, "put -- between the key and the command");
    int first = args.count > 1 && strcmp(args.operands[1], "--") == 0 ? 2 : 1;
    args_expect(&args, shell[2] ? 1 : first + 1, shell[2] ? 1 : -1);
    if (lock->cli->replica)
        args_fail(&args, "only the primary grants locks: omit --replica");
    const char *typed = args.operands[0];
    key_args_resolve(lock->cli, args.operands, 1, 1);
    lock->key = args_directory(args.operands[0]);
    warn_if_path_differs(lock, typed);
    args.operands[args.count] = NULL;
    return shell[2] ? shell : args.operands + first;
}

int run_lock(struct cli *cli, int argc, char **argv)
{
    struct lock_command lock = {.cli = cli,
                                .request = {.op = KV_OP_LOCK, .options = KV_OPT_PID, .pid = (uint32_t)getpid()},
                                .wait_ms = -1,
                                .conflict_exit_code = EXIT_NO,
                                .call.on_reply = on_reply};
    int rc = supervisor_start(&supervisor, parse_arguments(&lock, argc, argv));
    if (rc < 0) {
        cli_error(cli, "cannot supervise the command: %s",
                  rc == -ESRCH ? "/proc does not show this process" : strerror(-rc));
        return EXIT_FAILED;
    }
    uv_timer_init(cli->loop, &lock.timer);
    CHECK(uv_poll_init(cli->loop, &lock.poll, supervisor.fd) == 0);
    uv_poll_start(&lock.poll, UV_READABLE, on_finished);
    int exit_code = acquire(&lock);
    uv_close((uv_handle_t *)&lock.poll, NULL);
    int status = supervisor_finish(&supervisor);
    if (exit_code < 0)
        exit_code = report_result(&lock, status);
    if (lock.is_held && status >= 0) { /* so that the lock is free when kv exits */
        lock.is_held = lock.is_finished = false;
        await_reply(&lock, &(struct kv_request){.op = KV_OP_UNLOCK, .inode = lock.request.inode}, UNLOCK_TIMEOUT_MS);
    }
    uv_close((uv_handle_t *)&lock.timer, NULL);
    cli_disconnect(cli);
    uv_run(cli->loop, UV_RUN_DEFAULT);
    if (status >= 0 && WIFSIGNALED(status) && WTERMSIG(status) == SIGINT) { /* a shell aborts its script only then */
        signal(SIGINT, SIG_DFL);
        raise(SIGINT);
    }
    return exit_code;
}
