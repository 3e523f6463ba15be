#include "tests/sim/mount/mount_hosts.h"

#include "fsd/cache/quiet_time.h"
#include "fsd/device.h"
#include "fsd/fuse/kernel_dispatch.h"
#include "kvcore/client/client.h"
#include "kvcore/engine/engine.h"
#include "kvcore/server/server.h"
#include "tests/sim/mount/mount_faults.h"
#include "tests/sim/mount/mount_history.h"
#include "tests/sim/mount/mount_network.h"
#include "tests/sim/mount/mount_run.h"
#include "tests/sim/mount/mount_threads.h"

#include <poll.h>

enum { LEASE_MS = 10000, LONG_LEASE_MS = 60000, START_US = 2000 };

WRAP(uv_run);
WRAP(device_mount);
WRAP(engine_open);
WRAP(quiet_time_left_ms);

/* --- the event loops --- */

static bool has_requests(const struct host *host) { return host->device && !TAILQ_EMPTY(&host->vfs.unread); }

/* Takes the place of on_poll in device.c. */
static void serve_device(struct host *host)
{
    struct device *device = host->device;
    if (device->on_batch)
        device->on_batch(device);
    do {
        struct fuse_in_header *message = vfs_read_device(&host->vfs);
        kernel_dispatch(&device->conn, message);
        free(message);
    } while (has_requests(host) && run_one_in(2));
    device->on_batch_end(device);
    if (!device->ready) {
        device->ready = true;
        device->on_ready(device);
    }
}

static void await_events(struct host *host, uv_loop_t *loop)
{
    struct pollfd sockets = {.fd = uv_backend_fd(loop), .events = POLLIN};
    uv_update_time(loop);
    int timeout_ms = uv_backend_timeout(loop);
    if (!timeout_ms || host->has_events || has_requests(host) || threads_have_results(host) || poll(&sockets, 1, 0))
        fiber_yield("events");
    else
        fiber_wait(host, "events", timeout_ms < 0 ? FIBER_FOREVER : timeout_ms * 1000ull);
}

int __wrap_uv_run(uv_loop_t *loop, uv_run_mode mode)
{
    struct host *host = fiber_self()->host;
    do {
        if (mode != UV_RUN_NOWAIT)
            await_events(host, loop);
        if (fiber_now_us() < host->paused_until_us)
            fiber_sleep(host->paused_until_us - fiber_now_us());
        uv_update_time(loop);
        if (has_requests(host) && !(host->has_events && run_one_in(2)))
            serve_device(host);
        if (threads_have_results(host) && run_one_in(2))
            threads_deliver_results(host);
        host->has_events = false;
        __real_uv_run(loop, UV_RUN_NOWAIT);
        network_collect(host);
    } while (mode == UV_RUN_DEFAULT);
    return 1;
}

static void run_loop(void *loop) { __wrap_uv_run(loop, UV_RUN_DEFAULT); }

static struct host *new_host(char name, void (*run)(void *user), void *user)
{
    struct host *host = run_alloc(sizeof *host);
    host->name = name;
    host->has_cache_lease = faults_are_enabled() ? !run_one_in(8) : mount_run.options.workload != WORKLOAD_UNRESPONSIVE;
    host->loop = fiber_start(host, run_format("%c.loop", name), run, user);
    return host;
}

static uv_loop_t *new_loop(void)
{
    uv_loop_t *loop = run_alloc(sizeof *loop);
    CHECK(uv_loop_init(loop) == 0);
    return loop;
}

/* --- the store --- */

static const char *socket_of(const struct host *server)
{
    return run_format("%s/%s%s", mount_run.dir, server->device ? "data/" : "", DATADIR_SOCKET);
}

int __wrap_engine_open(struct engine *engine, uv_loop_t *loop, const struct engine_options *options,
                       struct errmsg *errmsg)
{
    CHECK(__real_engine_open(engine, loop, options, errmsg) == 0);
    if (!options->disk)
        past_attach(&engine->store);
    return 0;
}

void host_open_store(struct host *host, struct disk *disk)
{
    const struct server_options limits = {.connections_max = 100, .input_bytes_max = INPUT_TOTAL_BYTES_DEFAULT};
    /* An expired session loses its unlinked files, which the programs of these workloads may have open. */
    bool keeps_sessions =
        mount_run.options.workload == WORKLOAD_UNRESPONSIVE || mount_run.options.workload == WORKLOAD_OUTAGES;
    struct engine_options options = {.disk = disk,
                                     .mode = "server",
                                     .cache_lease_ms = host->has_cache_lease ? CACHE_LEASE_MS_DEFAULT : 0,
                                     .lease_ms = keeps_sessions ? LONG_LEASE_MS : LEASE_MS};
    struct engine *engine = host->engine = run_alloc(sizeof *engine);
    struct errmsg errmsg;
    uv_loop_t *loop = host->server_loop;
    fiber_self()->host = host;
    store_config_init(&options.config);
    CHECK(__wrap_engine_open(engine, loop, &options, &errmsg) == 0 && engine_load_now(engine, &errmsg) == 0);
    if (faults_are_enabled())
        engine->coherence.clock = faults_skewed_clock();
    CHECK(server_new(loop, &engine->store, &limits, &host->server) == 0);
    if (disk)
        server_use_aof_writer(host->server, engine_aof_writer(engine));
    CHECK(listeners_add_unix(server_listeners(host->server), socket_of(host), &errmsg) == 0);
    host_wake(host);
}

struct host *host_start_server(struct disk *disk)
{
    uv_loop_t *loop = new_loop();
    struct host *host = new_host('S', run_loop, loop);
    host->server_loop = loop;
    host_open_store(host, disk);
    return host;
}

/* --- mounts --- */

static int on_send(struct kernel_conn *conn, const struct iovec *parts, int count)
{
    (void)conn;
    const struct fuse_out_header *header = parts[0].iov_base;
    if (!header->unique && header->error == FUSE_NOTIFY_INVAL_ENTRY && fiber_self()->host->notify_us)
        fiber_sleep(fiber_self()->host->notify_us);
    return vfs_write_device(&fiber_self()->host->vfs, parts, count);
}

int __wrap_device_mount(struct device *device, uv_loop_t *loop, const struct options *options, struct errmsg *errmsg)
{
    (void)loop;
    (void)errmsg;
    fiber_self()->host->device = device;
    device->conn.fd = -1;
    device->conn.send = on_send;
    device->conn.settings.page_bytes = VFS_PAGE_BYTES;
    strcpy(device->mountpoint, options->mountpoint);
    strcpy(device->device_number, "0:0");
    return 0;
}

/* A run is too short for its files to become quiet, so the seed decides which readers use pages. */
uint32_t __wrap_quiet_time_left_ms(const struct kv_attr *attr, int64_t store_time_ms)
{
    return run_one_in(4) ? __real_quiet_time_left_ms(attr, store_time_ms) : 0;
}

static void run_kvfs(void *server)
{
    struct host *host = fiber_self()->host;
    char *store =
        strdup(server ? network_connect(host, server, socket_of(server)) : run_format("%s/data", mount_run.dir));
    const char *mode = !server ? "persistence=none" : host->buffers_writes ? "writeback" : "rw";
    if (mount_run.options.workload == WORKLOAD_LAZY_TIMES)
        mode = "lazydirtimes";
    bool is_old = run_one_in(4) || mount_run.options.workload == WORKLOAD_SCRIPTED;
    char *options = strdup(run_format("%s%s%s", mode, server && !host->has_cache_lease ? ",longlease" : "",
                                      !is_old && run_one_in(5) ? ",direct_io" : ""));
    char *argv[] = {"kvfs", store, strdup(run_format("/nonexistent/%c", host->name)), "-f", "-o", options, NULL};
    vfs_init(&host->vfs, is_old, host);
    TRACE("mounts on Linux %s with -o %s", host->vfs.is_old ? "6.1" : "6.18", options);
    kvfs_main(6, argv);
    abort();
}

struct host *host_start_mount(char name, struct host *server, bool is_privileged, bool buffers_writes)
{
    struct host *host = new_host(name, run_kvfs, server);
    host->is_privileged = is_privileged;
    host->buffers_writes = buffers_writes && server;
    host->loop->uid = is_privileged ? 0 : PROGRAM_UID;
    fiber_sleep(START_US);
    CHECK(host->device && host->device->ready);
    return host;
}

/* --- key clients --- */

struct host *host_start_client(char name, struct host *server)
{
    const struct client_options options = {.name = strdup(run_format("%c", name)),
                                           .resumable = mount_run.options.workload == WORKLOAD_POWER};
    struct address address;
    struct errmsg errmsg;
    uv_loop_t *loop = new_loop();
    struct host *host = new_host(name, run_loop, loop);
    CHECK(address_parse(network_connect(host, server, socket_of(server)), &address, &errmsg) == 0);
    CHECK(client_new(loop, &address, &options, &host->client) == 0);
    return host;
}

struct client_call {
    struct kv_call call; /* must be first */
    int error;
};

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    ((struct client_call *)call)->error = reply->error;
    fiber_wake(call);
}

int host_call(struct host *host, const struct kv_request *request)
{
    struct client_call call = {.call.on_reply = on_reply};
    CHECK(!backend_submit(client_backend(host->client), request, &call.call));
    host_wake(host);
    fiber_wait(&call, "the store", FIBER_FOREVER);
    return call.error;
}
