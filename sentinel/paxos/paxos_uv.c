/* Implements struct paxos_host (paxos.h) with a directory, a timer and RPCs to the other sentinels.
 *
 * Ticks run from an idle handle, so there is at most one per loop iteration. Saves run in the thread pool.
 */
#include "sentinel/paxos/paxos_uv.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/client/link/peers.h"
#include "kvcore/os/random.h"
#include "sentinel/paxos/paxos.h"
#include "sentinel/paxos/paxos_acceptor.h"

#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

enum { WARNING_INTERVAL_MS = 60000 }; /* minimum time between two warnings about rejected requests */

struct save_work {
    uv_work_t work;          /* must be first; its `data` is the struct paxos_uv */
    struct paxos_save *save; /* NULL if this entry is unused */
};

struct paxos_uv {
    struct paxos_host host; /* must be first: cast to struct paxos_uv */
    struct paxos *paxos;
    struct disk *disk;
    int lock_fd;
    struct login login;
    struct peers peers;
    uv_timer_t timer;
    uv_idle_t idle;
    struct save_work saves[PAXOS_SAVES_MAX];
    uint64_t next_warning_ms; /* earliest time for the next warning */
    unsigned closing;         /* number of handles, connection sets and saves that are still closing */
    void (*on_closed)(void *user);
    void *user;
};

/* A request in flight to another sentinel. */
struct paxos_rpc {
    struct paxos_uv *driver;
    char address[MEMBER_ADDRESS_BYTES];
};

/* --- state directory --- */

/* A new directory is durable only after its parent has been synced. */
static int sync_parent(const char *path)
{
    char parent[PATH_MAX + sizeof "/.."];
    snprintf(parent, sizeof parent, "%s/..", path);
    int fd = open(parent, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return errno == EACCES ? 0 : -errno;
    int rc = fsync(fd) < 0 ? -errno : 0;
    close(fd);
    return rc;
}

int paxos_uv_make_directory(const char *path)
{
    char part[PATH_MAX];
    int rc = 0;
    for (size_t len = 1; rc == 0 && path[len - 1]; len++) {
        if (path[len] && path[len] != '/')
            continue;
        snprintf(part, sizeof part, "%.*s", (int)len, path);
        rc = mkdir(part, 0700) == 0 ? sync_parent(part) : errno == EEXIST ? 0 : -errno;
    }
    return rc;
}

/* Returns whether this is a node's data directory, whose LOCK file is never removed (datadir.h). Returns false if a
 * sentinel already stores its votes there, so that it can keep using them. */
static bool is_node_datadir(int dir_fd)
{
    return faccessat(dir_fd, "LOCK", F_OK, 0) == 0 && faccessat(dir_fd, "acceptor", F_OK, 0) < 0;
}

/* Creates the directory if it is missing, locks it, and sets driver->disk. */
static int open_directory(struct paxos_uv *driver, const char *path, struct errmsg *errmsg)
{
    int rc = paxos_uv_make_directory(path);
    if (rc == 0 && (driver->lock_fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC)) < 0)
        rc = -errno;
    if (rc == 0 && is_node_datadir(driver->lock_fd))
        return errmsg_set(errmsg, -EEXIST, "'%s' is the data directory of a node: give the sentinel a `dir` of its own",
                          path);

    /* Two processes on one directory would vote under the same acceptor id, each unaware of the other's promises. */
    if (rc == 0 && flock(driver->lock_fd, LOCK_EX | LOCK_NB) < 0)
        rc = errno == EWOULDBLOCK ? -EBUSY : -errno;
    if (rc == 0)
        rc = disk_system(path, &driver->disk);

    if (rc == -EBUSY)
        errmsg_set(errmsg, rc, "the directory '%s' is in use by another sentinel: give each its own `dir`", path);
    else if (rc < 0)
        errmsg_set(errmsg, rc, "cannot use the directory '%s': %s", path, error_text(rc));
    return rc;
}

/* --- struct paxos_host --- */

static void on_idle(uv_idle_t *idle);

static void host_wake(struct paxos_host *host) { uv_idle_start(&((struct paxos_uv *)host)->idle, on_idle); }

static void on_timer(uv_timer_t *timer) { host_wake(timer->data); }

static void on_idle(uv_idle_t *idle)
{
    struct paxos_uv *driver = idle->data;
    uv_update_time(idle->loop);
    int64_t now_ms = (int64_t)uv_now(idle->loop), next_ms = paxos_tick(driver->paxos, now_ms);
    if (driver->closing || next_ms <= now_ms)
        return;
    uv_idle_stop(idle);
    uv_timer_start(&driver->timer, on_timer, (uint64_t)(next_ms - now_ms), 0);
}

/* The Paxos core treats every failure as a lost message. A running sentinel that rejects requests would then appear to
 * be down, so the reason is passed to the core and logged. */
static void handle_reply(struct paxos_uv *driver, const char *address, const struct kv_reply *reply)
{
    int rc = reply->error;
    bool is_lost = rc == -ETIMEDOUT || rc == -ECONNREFUSED || rc == -ECONNRESET || rc == -ECANCELED;
    if (driver->closing || is_lost)
        return;

    if (rc == 0)
        rc = kv_reply_bytes(reply).len ? paxos_deliver(driver->paxos, kv_reply_bytes(reply)) : -EPROTO;
    if (rc == 0)
        return;

    /* An address that was only a guess at a moved member's location may lead to any server, and deserves no warning. */
    const char *reason = reply->error && reply->text[0] ? reply->text : error_text(rc);
    if (strncmp(reason, "acceptor: ", 10) == 0) /* the operation name does not help the operator */
        reason += 10;
    if (!paxos_report_rejection(driver->paxos, address, reason))
        return;

    /* The core repeats its requests several times a second. */
    if (uv_now(driver->peers.loop) < driver->next_warning_ms)
        return;
    driver->next_warning_ms = uv_now(driver->peers.loop) + WARNING_INTERVAL_MS;
    if (rc == KV_TLS)
        log_warning("cannot request a vote from sentinel %s: %s; check the `tls-` settings of both", address, reason);
    else
        log_warning("another sentinel rejected a vote request: %s; check that all have the same `password` and "
                    "`sentinels`, and matching certificates",
                    reason);
}

static void on_reply(void *user, const struct kv_reply *reply)
{
    struct paxos_rpc *rpc = user;
    handle_reply(rpc->driver, rpc->address, reply);
    free(rpc);
}

static void host_send(struct paxos_host *host, const char *address, struct bytes request)
{
    struct paxos_uv *driver = (struct paxos_uv *)host;
    const struct kv_request call = {.op = KV_OP_ACCEPTOR, .value = request};
    struct paxos_rpc *rpc = malloc(sizeof *rpc);
    if (!rpc)
        return;
    rpc->driver = driver;
    snprintf(rpc->address, sizeof rpc->address, "%s", address);
    if (peers_call(&driver->peers, address, &call, REGISTER_CALL_MS, on_reply, rpc) < 0)
        free(rpc);
}

static void on_part_closed(void *part_of);

static void work_save(uv_work_t *work) { paxos_save_run(((struct save_work *)work)->save); }

static void on_saved(uv_work_t *work, int status)
{
    struct paxos_uv *driver = work->data;
    struct save_work *entry = (struct save_work *)work;
    struct paxos_save *save = entry->save;
    (void)status;
    entry->save = NULL;
    paxos_end_save(driver->paxos, save);
    if (driver->closing)
        on_part_closed(driver);
}

static void host_save(struct paxos_host *host, struct paxos_save *save)
{
    struct paxos_uv *driver = (struct paxos_uv *)host;
    struct save_work *entry = driver->saves;
    while (entry->save)
        entry++;
    *entry = (struct save_work){.work.data = driver, .save = save};
    driver->closing += driver->closing != 0;
    CHECK(uv_queue_work(driver->timer.loop, &entry->work, work_save, on_saved) == 0);
}

/* --- startup and shutdown --- */

static void driver_free(struct paxos_uv *driver)
{
    paxos_free(driver->paxos);
    disk_free(driver->disk);
    if (driver->lock_fd >= 0)
        close(driver->lock_fd);
    tls_free(driver->login.tls);
    free(driver);
}

static void on_part_closed(void *part_of)
{
    struct paxos_uv *driver = part_of;
    void (*on_closed)(void *user) = driver->on_closed;
    void *user = driver->user;
    if (--driver->closing > 0)
        return;
    driver_free(driver);
    if (on_closed)
        on_closed(user);
}

static void on_handle_closed(uv_handle_t *handle) { on_part_closed(handle->data); }

static void host_close(struct paxos_host *host, void (*on_closed)(void *user), void *user)
{
    struct paxos_uv *driver = (struct paxos_uv *)host;
    driver->on_closed = on_closed;
    driver->user = user;
    driver->closing = 3;
    for (int i = 0; i < PAXOS_SAVES_MAX; i++)
        driver->closing += driver->saves[i].save != NULL;
    uv_close((uv_handle_t *)&driver->timer, on_handle_closed);
    uv_close((uv_handle_t *)&driver->idle, on_handle_closed);
    peers_close(&driver->peers, on_part_closed, driver);
}

static int open_core(struct paxos_uv *driver, const struct settings *settings, struct errmsg *errmsg)
{
    struct errmsg cause;
    int rc = paxos_new(&driver->host, driver->disk, &settings->sentinels, random_nonzero(), &driver->paxos, &cause);
    return rc < 0 ? errmsg_set(errmsg, rc, "in the directory '%s': %s", settings->dir, cause.text) : rc;
}

int paxos_uv_registers_new(uv_loop_t *loop, const struct settings *settings, struct registers **ret_registers,
                           struct errmsg *errmsg)
{
    struct paxos_uv *driver = malloc(sizeof *driver);
    if (!driver)
        return errmsg_set(errmsg, -ENOMEM, "cannot set up the registers: %s", error_text(-ENOMEM));
    *driver = (struct paxos_uv){.host = {host_send, host_wake, host_close, host_save}, .lock_fd = -1};
    int rc = auth_config_login(&settings->auth, &driver->login, errmsg);
    if (rc == 0)
        rc = open_directory(driver, settings->dir, errmsg);
    if (rc == 0)
        rc = open_core(driver, settings, errmsg);
    if (rc == 0 && (rc = peers_open(&driver->peers, loop, "kvsentinel", &driver->login)) < 0)
        errmsg_set(errmsg, rc, "cannot set up connections to the other sentinels: %s", error_text(rc));
    if (rc < 0) {
        driver_free(driver);
        return rc;
    }
    uv_timer_init(loop, &driver->timer);
    uv_idle_init(loop, &driver->idle);
    driver->timer.data = driver->idle.data = driver;
    host_wake(&driver->host);
    *ret_registers = paxos_registers(driver->paxos);
    return 0;
}
