/* simulated_mounts: runs many clients that use a store as mounts do, without FUSE. See large_fleet.py.
 *
 *   simulated_mounts ADDRESS CA_FILE MOUNTS WRITERS COUNTERS ENTRIES
 *
 * Each client has the options that kvfs gives it, so its handshakes, pings and reconnects are those of a mount. It
 * acknowledges recalls, and has no open files to report. About once a second it looks up `counters/N` or `cache/N` with
 * a lease. The first WRITERS clients instead publish two entries a second, each under a temporary name that is then
 * renamed.
 *
 * The program prints "ready", and starts all clients at its first SIGUSR1. Each SIGUSR1 prints the totals as JSON.
 */
#include "fsd/cache/detached_call.h"
#include "kvcore/base/error.h"
#include "kvcore/base/id.h"
#include "kvcore/client/client.h"
#include "kvcore/os/clock.h"
#include "kvcore/tls/tls.h"

#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>
#include <sys/syscall.h>
#include <unistd.h>

enum { READ_PAUSE_MS = 1000, WRITE_PAUSE_MS = 500, ENTRY_BYTES = 16384, NAME_BYTES = 32, STALL_MS = 50 };
enum directory { COUNTERS, CACHE, DIRECTORIES };
enum step { STEP_FIND_DIRECTORY, STEP_READ, STEP_WRITE, STEP_RENAME };

static const char *const directory_names[DIRECTORIES] = {"counters", "cache"};

struct fleet {
    struct address address;
    struct mount *mounts;
    int mount_count, writer_count, file_counts[DIRECTORIES];
    long leased, disconnects, reads, writes, errors, queries;
    int64_t slowest_write_ms; /* since the last report */
};

struct mount {
    struct kv_call call; /* must be the first member */
    struct fleet *fleet;
    struct client *client;
    uv_timer_t timer;
    bool is_writer, is_leased;
    enum step step;
    enum directory directory;
    uint64_t directory_ids[DIRECTORIES]; /* 0 until the directory is looked up under the current leases */
    uint64_t directory_id;               /* of the step in flight */
    int64_t start_ms;
    char label[NAME_BYTES];
};

static void fail(const char *what, const char *reason)
{
    fprintf(stderr, "simulated_mounts: %s: %s\n", what, reason);
    exit(1);
}

/* --- the loop's clock --- */

/* Replaces the C library's function. A simulated host waits while the loop runs the handshakes of hundreds of others,
 * which a real host does not. Its connection attempts would time out, and cause further handshakes. So the loop's clock
 * skips such stalls. Leases and the reported times use CLOCK_BOOTTIME, which stays real. */
int clock_gettime(clockid_t clock, struct timespec *ret_time)
{
    static thread_local int64_t last_ns, skipped_ns;
    int rc = (int)syscall(SYS_clock_gettime, clock, ret_time);
    if (rc < 0 || (clock != CLOCK_MONOTONIC && clock != CLOCK_MONOTONIC_COARSE))
        return rc;
    int64_t now_ns = ret_time->tv_sec * 1000000000 + ret_time->tv_nsec;
    if (last_ns)
        skipped_ns += MAX(0, now_ns - last_ns - STALL_MS * 1000000);
    last_ns = now_ns;
    *ret_time = (struct timespec){(now_ns - skipped_ns) / 1000000000, (now_ns - skipped_ns) % 1000000000};
    return 0;
}

/* Keeps an idle period from counting as a stall. */
static void on_tick(uv_timer_t *timer) { (void)timer; }

/* --- the load --- */

static void send_step(struct mount *mount, enum step step)
{
    static const char contents[ENTRY_BYTES];
    char name[NAME_BYTES];
    snprintf(name, sizeof name, "%ld", random() % mount->fleet->file_counts[mount->directory]);
    const struct kv_ref file = kv_ref_name(mount->directory_id, bytes_of(name));
    const struct kv_ref temporary = kv_ref_name(mount->directory_id, bytes_of(mount->label));
    const struct kv_request requests[] = {
        [STEP_FIND_DIRECTORY] = {.op = KV_OP_STAT,
                                 .options = KV_OPT_LEASE,
                                 .inode = kv_ref_name(ROOT_ID, bytes_of(directory_names[mount->directory]))},
        [STEP_READ] = {.op = KV_OP_STAT, .options = KV_OPT_LEASE | KV_OPT_VALUE, .inode = file, .limit = ENTRY_BYTES},
        [STEP_WRITE] = {.op = KV_OP_SET, .inode = temporary, .value = bytes_make(contents, sizeof contents)},
        [STEP_RENAME] = {.op = KV_OP_RENAME, .options = KV_OPT_LEASE, .inode = temporary, .target = file},
    };
    mount->step = step;
    mount->start_ms = clock_now_ms();
    const struct kv_reply *reply = backend_submit(client_backend(mount->client), &requests[step], &mount->call);
    if (reply)
        mount->call.on_reply(&mount->call, reply);
}

static void on_timer(uv_timer_t *timer)
{
    struct mount *mount = timer->data;
    mount->directory = mount->is_writer || random() % 2 ? CACHE : COUNTERS;
    mount->directory_id = mount->directory_ids[mount->directory];
    send_step(mount, !mount->directory_id ? STEP_FIND_DIRECTORY : mount->is_writer ? STEP_WRITE : STEP_READ);
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct mount *mount = (struct mount *)call;
    struct fleet *fleet = mount->fleet;
    bool is_miss = reply->error == -ENOENT && mount->step == STEP_READ && mount->directory == CACHE;
    if (mount->step >= STEP_WRITE)
        fleet->slowest_write_ms = MAX(fleet->slowest_write_ms, clock_now_ms() - mount->start_ms);
    if (reply->error && !is_miss) {
        if (!fleet->errors++)
            fprintf(stderr, "simulated_mounts: first error: %s\n",
                    reply->text[0] ? reply->text : error_text(reply->error));
    } else if (mount->step == STEP_FIND_DIRECTORY) {
        mount->directory_id = mount->directory_ids[mount->directory] = reply->attr.id;
        send_step(mount, mount->is_writer ? STEP_WRITE : STEP_READ);
        return;
    } else if (mount->step == STEP_WRITE) {
        send_step(mount, STEP_RENAME);
        return;
    } else {
        ++*(mount->is_writer ? &fleet->writes : &fleet->reads);
    }
    uv_timer_start(&mount->timer, on_timer, random() % (2 * (mount->is_writer ? WRITE_PAUSE_MS : READ_PAUSE_MS)), 0);
}

/* --- the client's events, as in fsd/store_events.c --- */

static void on_lease(void *user, bool held)
{
    struct mount *mount = user;
    mount->fleet->leased += held - mount->is_leased;
    mount->is_leased = held;
    memset(mount->directory_ids, 0, sizeof mount->directory_ids);
}

static void on_disconnect(void *user) { ((struct mount *)user)->fleet->disconnects++; }

static void on_connect(void *user) { client_confirm_locks(((struct mount *)user)->client); }

static void on_restart(void *user) { (void)user; }

static void on_recall(void *user, const struct kv_recall *recall)
{
    client_recalled(((struct mount *)user)->client, recall->ticket);
}

static void on_unlinked(void *user, const struct kv_inuse_query *query)
{
    struct mount *mount = user;
    const struct kv_request keep = {.op = KV_OP_KEEP, .ticket = query->number};
    mount->fleet->queries++;
    if (!detached_call_send(client_backend(mount->client), &keep, true))
        fail("keep", "out of memory");
}

static void report_inuse(struct mount *mount)
{
    if (client_report_inuse(mount->client, &(struct kv_request){.op = KV_OP_INUSE}) < 0)
        fail("inuse", "out of memory");
}

static void on_open_inodes_query(void *user)
{
    struct mount *mount = user;
    mount->fleet->queries++;
    report_inuse(mount);
}

/* --- the fleet --- */

static void start_mount(struct fleet *fleet, uv_loop_t *loop, int number)
{
    struct mount *mount = &fleet->mounts[number];
    *mount = (struct mount){
        .call.on_reply = on_reply, .fleet = fleet, .timer.data = mount, .is_writer = number < fleet->writer_count};
    snprintf(mount->label, sizeof mount->label, "host-%d-%d:mnt", getpid(), number);
    const struct client_options options = {.name = "kvfs",
                                           .mount = mount->label,
                                           .probes_protocol = true,
                                           .accepts_cache_lease = true,
                                           .for_mount = true,
                                           .caller_reports_loss = true,
                                           .on_lease = on_lease,
                                           .on_disconnect = on_disconnect,
                                           .on_connect = on_connect,
                                           .on_restart = on_restart,
                                           .on_recall = on_recall,
                                           .on_unlinked = on_unlinked,
                                           .on_open_inodes_query = on_open_inodes_query,
                                           .user = mount};
    int rc = client_new(loop, &fleet->address, &options, &mount->client);
    if (rc < 0)
        fail(mount->label, error_text(rc));
    report_inuse(mount);
    uv_timer_init(loop, &mount->timer);
    uv_timer_start(&mount->timer, on_timer, 0, 0);
}

static void on_signal(uv_signal_t *handle, int number)
{
    struct fleet *fleet = handle->data;
    (void)number;
    if (!fleet->mounts) {
        if (!(fleet->mounts = calloc((size_t)fleet->mount_count, sizeof *fleet->mounts)))
            fail("start", "out of memory");
        for (int i = 0; i < fleet->mount_count; i++)
            start_mount(fleet, handle->loop, i);
    }
    printf("{\"leased\": %ld, \"disconnects\": %ld, \"reads\": %ld, \"writes\": %ld, \"errors\": %ld, "
           "\"queries\": %ld, \"slowest_write_ms\": %lld}\n",
           fleet->leased, fleet->disconnects, fleet->reads, fleet->writes, fleet->errors, fleet->queries,
           (long long)fleet->slowest_write_ms);
    fleet->slowest_write_ms = 0;
}

int main(int argc, char **argv)
{
    static struct fleet fleet;
    static struct tls_settings tls;
    struct errmsg errmsg;
    uv_signal_t handle = {.data = &fleet};
    uv_timer_t tick;
    if (argc != 7 || atoi(argv[3]) < 1 || atoi(argv[5]) < 1 || atoi(argv[6]) < 1) {
        fprintf(stderr, "usage: simulated_mounts ADDRESS CA_FILE MOUNTS WRITERS COUNTERS ENTRIES\n");
        return 2;
    }
    snprintf(tls.ca, sizeof tls.ca, "%s", argv[2]);
    fleet.mount_count = atoi(argv[3]);
    fleet.writer_count = atoi(argv[4]);
    fleet.file_counts[COUNTERS] = atoi(argv[5]);
    fleet.file_counts[CACHE] = atoi(argv[6]);
    if (address_parse(argv[1], &fleet.address, &errmsg) < 0 ||
        tls_new(&tls, TLS_CLIENT, &fleet.address.login.tls, &errmsg) < 0)
        fail("start", errmsg.text);
    srandom((unsigned)getpid());
    signal(SIGPIPE, SIG_IGN);
    setvbuf(stdout, NULL, _IOLBF, 0);
    uv_signal_init(uv_default_loop(), &handle);
    uv_signal_start(&handle, on_signal, SIGUSR1);
    uv_timer_init(uv_default_loop(), &tick);
    uv_timer_start(&tick, on_tick, 0, STALL_MS / 2);
    puts("ready");
    return uv_run(uv_default_loop(), UV_RUN_DEFAULT);
}
