/*   connect -> first scan started -> mount ... unmounted -> the last stores end -> free
 *
 * As for a kvfs store, an unreachable server is no error, because the mount waits for it. A server that rejects the
 * client is an error, and is reported while the terminal is still attached.
 */
#include "fsd/redis_mount.h"

#include "fsd/device.h"
#include "fsd/mounter.h"
#include "fsd/redis/ops.h"
#include "kvcore/base/log.h"
#include "kvcore/tls/tls.h"

#include <stdlib.h>
#include <unistd.h>

enum { FIRST_ATTEMPT_MS = 3000, DRAIN_INTERVAL_MS = 10 };

struct redis_mount {
    const struct options *options;
    struct daemonize_state *daemonize;
    struct tls *tls;
    struct redis_fs fs;
    struct device device;
    uv_timer_t timer; /* limits the first attempt to connect, and later polls for the last stores */
    bool has_started; /* the first attempt has ended */
    int start_error;
    bool is_rejected; /* start_error is permanent */
    struct errmsg errmsg;
    uint64_t stop_ms; /* when the last stores are abandoned */
    int exit_code;
};

/* --- the device --- */

/* With ATOMIC_O_TRUNC the open truncates its own copy; otherwise the kernel would truncate the key first. Without
 * PARALLEL_DIROPS the kernel serializes the lookups and listings of a directory, and no signal ends that wait. */
static uint64_t on_init(void *fs)
{
    (void)fs;
    return FUSE_ATOMIC_O_TRUNC | FUSE_PARALLEL_DIROPS | FUSE_FLOCK_LOCKS | FUSE_POSIX_LOCKS;
}

static void on_ready(struct device *device)
{
    struct redis_mount *mount = device->user;
    if (!mount->options->foreground)
        daemonize_ready(mount->daemonize);
}

/* --- shutdown --- */

static void stop(struct redis_mount *mount)
{
    if (redis_fs_save_unstored(&mount->fs) > 0)
        mount->exit_code = 1;
    redis_fs_close(&mount->fs);
    device_close(&mount->device);
    redis_index_free(mount->fs.index);
    redis_client_free(mount->fs.client);
    uv_close((uv_handle_t *)&mount->timer, NULL);
}

static void on_drain(uv_timer_t *timer)
{
    struct redis_mount *mount = timer->data;
    const struct mount_call *call = mount->fs.calls;
    while (call && !call->store.file && !call->must_finish)
        call = call->next;
    if (!call || uv_now(timer->loop) >= mount->stop_ms)
        stop(mount);
}

static void on_end(struct device *device, int error)
{
    struct redis_mount *mount = device->user;
    mount->exit_code = error ? 1 : 0;
    if (!error && device->conn.state == KERNEL_CONN_ENDED)
        redis_fs_release_closed(&mount->fs);
    mount->stop_ms = uv_now(mount->fs.loop) + mount->options->timeo_ms;
    uv_timer_start(&mount->timer, on_drain, 0, DRAIN_INTERVAL_MS);
}

/* --- startup --- */

static void end_first_attempt(struct redis_mount *mount, int error, bool is_rejected, const char *message)
{
    if (mount->has_started)
        return;
    mount->has_started = true;
    mount->start_error = errmsg_set(&mount->errmsg, error, "%s", error ? message : "");
    mount->is_rejected = is_rejected;
    uv_timer_stop(&mount->timer);
    uv_stop(mount->fs.loop);
}

static void on_client_start(void *user, int error, const char *message)
{
    if (error)
        end_first_attempt(user, error, redis_error_is_permanent(error), message);
}

static void on_index_start(void *user, int error, const char *message)
{
    end_first_attempt(user, error, error != 0, message);
}

static void on_start_timeout(uv_timer_t *timer)
{
    struct redis_mount *mount = timer->data;
    struct errmsg errmsg;
    const struct redis_url *url = &mount->options->redis.url;
    errmsg_set(&errmsg, 0, "%s does not reply%s", url->text,
               url->is_secure ? " (if it does not use TLS, use redis://)" : "");
    end_first_attempt(mount, -ETIMEDOUT, false, errmsg.text);
}

static int connect_server(struct redis_mount *mount)
{
    const struct options *options = mount->options;
    struct redis_fs *fs = &mount->fs;
    int rc = options->redis.url.is_secure ? tls_new(&options->tls, TLS_CLIENT, &mount->tls, &mount->errmsg) : 0;
    if (rc < 0)
        return rc;
    const struct redis_client_options client_options = {
        .url = &options->redis.url, .tls = mount->tls, .name = "kvfs", .on_start = on_client_start, .user = mount};
    const struct redis_index_options index_options = {.view = fs->view, .on_start = on_index_start, .user = mount};
    rc = redis_client_new(fs->loop, &client_options, &fs->client);
    if (rc == 0)
        rc = redis_index_new(fs->loop, fs->client, &index_options, &fs->index);
    if (rc < 0)
        return errmsg_set(&mount->errmsg, rc, "%s: %s", options->redis.url.text, error_text(rc));
    uv_timer_start(&mount->timer, on_start_timeout, FIRST_ATTEMPT_MS, 0);
    uv_run(fs->loop, UV_RUN_DEFAULT);
    if (mount->is_rejected)
        return mount->start_error;
    if (mount->start_error)
        log_print(STDERR_FILENO, "kvfs: warning: %s; requests %s\n", mount->errmsg.text,
                  options->timeout_ms ? "fail until it is reachable" : "wait for it");
    return 0;
}

static int start(struct redis_mount *mount, uv_loop_t *loop)
{
    static const struct kernel_driver driver = {.ops = &redis_ops, .on_init = on_init};
    const struct options *options = mount->options;
    struct redis_fs *fs = &mount->fs;
    fs->loop = loop;
    fs->view = (struct key_view){bytes_of(options->redis.prefix), bytes_of(options->redis.separator)};
    fs->owner = options->view;
    fs->owner.uid = options->view.has_uid ? options->view.uid : geteuid();
    fs->owner.gid = options->view.has_gid ? options->view.gid : getegid();
    fs->timeout_ms = options->timeout_ms;
    fs->is_checked_by_kernel = !options->passed_fd && mounter_uses_default_permissions(options);
    redis_fs_init(fs);
    uv_timer_init(loop, &mount->timer);
    mount->timer.data = mount->device.user = mount;
    mount->device.conn.driver = &driver;
    mount->device.conn.fs = fs;
    mount->device.on_ready = on_ready;
    mount->device.on_end = on_end;
    int rc = connect_server(mount);
    return rc < 0 ? rc : device_mount(&mount->device, loop, options, &mount->errmsg);
}

int redis_mount_run(uv_loop_t *loop, const struct options *options, struct daemonize_state *daemonize)
{
    struct redis_mount *mount = calloc(1, sizeof *mount);
    if (!mount) {
        log_print(STDERR_FILENO, "kvfs: out of memory\n");
        return 1;
    }
    mount->options = options;
    mount->daemonize = daemonize;
    if (start(mount, loop) < 0) {
        log_print(STDERR_FILENO, "kvfs: %s\n", mount->errmsg.text);
        mount->exit_code = 1;
        stop(mount);
    }
    uv_run(loop, UV_RUN_DEFAULT);
    int exit_code = mount->exit_code;
    device_free(&mount->device);
    tls_free(mount->tls);
    free(mount);
    return exit_code;
}
