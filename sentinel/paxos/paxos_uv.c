/* The host of the core (paxos.h): a directory, a timer, and calls to the other sentinels.
 *
 * Ticks run from an idle handle, so there is at most one in each turn of the loop. Connections are flushed from an idle
 * handle too, and libuv runs the one that was started last first. So what a tick has sent leaves before the next tick
 * waits for the disk.
 */
#include "sentinel/paxos/paxos_uv.h"

#include "kvcore/base/error.h"
#include "kvcore/client/link/peers.h"
#include "kvcore/os/random.h"
#include "sentinel/paxos/paxos.h"

#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

enum { COMPLAINT_MS = 60000 }; /* between two lines in the log about refused requests */

struct builtin {
    struct paxos_host host; /* first, so that it points to the whole */
    struct paxos *paxos;
    struct disk *disk;
    int lock_fd;
    struct login login;
    struct peers peers;
    uv_timer_t timer;
    uv_idle_t idle;
    uint64_t complaint_ms; /* no line before this time */
    unsigned closing;      /* parts that the loop still has to let go of */
    void (*on_closed)(void *user);
    void *user;
};

/* A request to another sentinel. */
struct errand {
    struct builtin *builtin;
    char address[MEMBER_ADDRESS_BYTES];
};

/* --- the directory ------------------------------------------------------------------------------------------------ */

/* A new directory is on disk when its parent has been synced. */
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

int builtin_make_directory(const char *path)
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

/* A node leaves its file LOCK for good (datadir.h). A sentinel that has its votes there already keeps them. */
static bool is_of_node(int dir_fd)
{
    return faccessat(dir_fd, "LOCK", F_OK, 0) == 0 && faccessat(dir_fd, "acceptor", F_OK, 0) < 0;
}

static int open_directory(struct builtin *builtin, const char *path, struct errmsg *errmsg)
{
    int rc = builtin_make_directory(path);
    if (rc == 0 && (builtin->lock_fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC)) < 0)
        rc = -errno;
    if (rc == 0 && is_of_node(builtin->lock_fd))
        return errmsg_set(errmsg, -EEXIST, "'%s' is the data directory of a node: give the sentinel a `dir` of its own",
                          path);
    if (rc == 0 && flock(builtin->lock_fd, LOCK_EX | LOCK_NB) < 0)
        rc = errno == EWOULDBLOCK ? -EBUSY : -errno;
    if (rc == 0)
        rc = disk_system(path, &builtin->disk);
    if (rc == -EBUSY)
        errmsg_set(errmsg, rc, "the directory '%s' is in use by another sentinel: give each its own `dir`", path);
    else if (rc < 0)
        errmsg_set(errmsg, rc, "cannot use the directory '%s': %s", path, error_text(rc));
    return rc;
}

/* --- the host ----------------------------------------------------------------------------------------------------- */

static void on_idle(uv_idle_t *idle);

static void host_wake(struct paxos_host *host) { uv_idle_start(&((struct builtin *)host)->idle, on_idle); }

static void on_timer(uv_timer_t *timer) { host_wake(timer->data); }

static void on_idle(uv_idle_t *idle)
{
    struct builtin *builtin = idle->data;
    uv_update_time(idle->loop);
    int64_t now_ms = (int64_t)uv_now(idle->loop), next_ms = paxos_tick(builtin->paxos, now_ms);
    if (builtin->closing || next_ms <= now_ms)
        return;
    uv_idle_stop(idle);
    uv_timer_start(&builtin->timer, on_timer, (uint64_t)(next_ms - now_ms), 0);
}

/* To the core each failure is a lost message. A sentinel that runs and refuses would pass for one that is down, so the
 * core and the log are told why. */
static void take_reply(struct builtin *builtin, const char *address, const struct kv_reply *reply)
{
    struct buf answer = {0};
    int rc = reply->error;
    if (builtin->closing || rc == -ETIMEDOUT || rc == -ECONNREFUSED || rc == -ECONNRESET || rc == -ECANCELED)
        return;
    for (size_t i = 0; rc == 0 && i < reply->count; i++)
        rc = buf_append(&answer, reply->pieces[i].data, reply->pieces[i].len);
    if (rc == 0)
        rc = answer.len ? paxos_deliver(builtin->paxos, buf_bytes(&answer)) : -EPROTO;
    buf_close(&answer);
    if (rc == 0)
        return;
    const char *why = reply->error && reply->text[0] ? reply->text : error_text(rc);
    if (strncmp(why, "acceptor: ", 10) == 0) /* the operation's name tells people nothing */
        why += 10;
    if (!paxos_refused(builtin->paxos, address, why) || uv_now(builtin->peers.loop) < builtin->complaint_ms)
        return;
    builtin->complaint_ms = uv_now(builtin->peers.loop) + COMPLAINT_MS;
    if (rc == KV_TLS)
        log_warning("the sentinel %s cannot be asked for its vote: %s; check the `tls-` settings of both", address,
                    why);
    else
        log_warning("another sentinel refuses to vote: %s; check that all have the same `password` and `sentinels`, "
                    "and certificates that fit",
                    why);
}

static void on_reply(void *user, const struct kv_reply *reply)
{
    struct errand *errand = user;
    take_reply(errand->builtin, errand->address, reply);
    free(errand);
}

static void host_send(struct paxos_host *host, const char *address, struct bytes request)
{
    struct builtin *builtin = (struct builtin *)host;
    const struct kv_request call = {.op = KV_OP_ACCEPTOR, .value = request};
    struct errand *errand = malloc(sizeof *errand);
    if (!errand)
        return;
    errand->builtin = builtin;
    snprintf(errand->address, sizeof errand->address, "%s", address);
    if (peers_call(&builtin->peers, address, &call, REGISTER_PATIENCE_MS, on_reply, errand) < 0)
        free(errand);
}

/* --- start and end ------------------------------------------------------------------------------------------------ */

static void builtin_free(struct builtin *builtin)
{
    paxos_free(builtin->paxos);
    disk_free(builtin->disk);
    if (builtin->lock_fd >= 0)
        close(builtin->lock_fd);
    tls_free(builtin->login.tls);
    free(builtin);
}

static void on_part_closed(void *part_of)
{
    struct builtin *builtin = part_of;
    void (*on_closed)(void *user) = builtin->on_closed;
    void *user = builtin->user;
    if (--builtin->closing > 0)
        return;
    builtin_free(builtin);
    if (on_closed)
        on_closed(user);
}

static void on_handle_closed(uv_handle_t *handle) { on_part_closed(handle->data); }

static void host_close(struct paxos_host *host, void (*on_closed)(void *user), void *user)
{
    struct builtin *builtin = (struct builtin *)host;
    builtin->on_closed = on_closed;
    builtin->user = user;
    builtin->closing = 3;
    uv_close((uv_handle_t *)&builtin->timer, on_handle_closed);
    uv_close((uv_handle_t *)&builtin->idle, on_handle_closed);
    peers_close(&builtin->peers, on_part_closed, builtin);
}

static int open_core(struct builtin *builtin, const struct settings *settings, struct errmsg *errmsg)
{
    struct errmsg cause;
    int rc = paxos_new(&builtin->host, builtin->disk, &settings->sentinels, random_nonzero(), &builtin->paxos, &cause);
    return rc < 0 ? errmsg_set(errmsg, rc, "in the directory '%s': %s", settings->dir, cause.text) : rc;
}

int builtin_registers_new(uv_loop_t *loop, const struct settings *settings, struct registers **ret_registers,
                          struct errmsg *errmsg)
{
    struct builtin *builtin = malloc(sizeof *builtin);
    if (!builtin)
        return errmsg_set(errmsg, -ENOMEM, "cannot keep the registers: %s", error_text(-ENOMEM));
    *builtin = (struct builtin){.host = {host_send, host_wake, host_close}, .lock_fd = -1};
    int rc = auth_config_login(&settings->auth, &builtin->login, errmsg);
    if (rc == 0)
        rc = open_directory(builtin, settings->dir, errmsg);
    if (rc == 0)
        rc = open_core(builtin, settings, errmsg);
    if (rc == 0 && (rc = peers_open(&builtin->peers, loop, "kvsentinel", &builtin->login)) < 0)
        errmsg_set(errmsg, rc, "cannot call the other sentinels: %s", error_text(rc));
    if (rc < 0) {
        builtin_free(builtin);
        return rc;
    }
    uv_timer_init(loop, &builtin->timer);
    uv_idle_init(loop, &builtin->idle);
    builtin->timer.data = builtin->idle.data = builtin;
    host_wake(&builtin->host);
    *ret_registers = paxos_registers(builtin->paxos);
    return 0;
}
