#include "fsd/keeper/keeper_link.h"

#include "fsd/keeper/keeper_socket.h"
#include "fsd/keeper/liveness.h"
#include "kvcore/base/log.h"
#include "kvcore/os/crash.h"

#include <string.h>
#include <unistd.h>

enum { RETRY_MS = 100 };

void keeper_link_send(struct keeper_link *link, enum keeper_message_type type, const char *text)
{
    if (type == KEEPER_MOUNTED) {
        link->mount.header.type = type;
        (void)keeper_message_send(link->fd, &link->mount);
    } else if (type == KEEPER_HELLO) {
        (void)keeper_message_send(link->fd, &(struct keeper_message){.header.type = type,
                                                                     .fds = {link->liveness_fd, link->stat_fd},
                                                                     .fd_count = link->stat_fd < 0 ? 1 : 2});
    } else if (type == KEEPER_READY) {
        int fd = link->path ? -1 : open("/proc/self/exe", O_PATH | O_CLOEXEC);
        (void)keeper_message_send(link->fd,
                                  &(struct keeper_message){.header.type = type, .fds = {fd}, .fd_count = fd >= 0});
        if (fd >= 0)
            close(fd);
    } else {
        keeper_message_send_text(link->fd, type, text);
    }
}

static int await_message(int fd, enum keeper_message_type type, struct keeper_message *message, struct errmsg *errmsg)
{
    do {
        int rc = keeper_message_receive(fd, message);
        if (rc < 0)
            return errmsg_set(errmsg, rc, "the connection to the keeper has failed: %s", strerror(-rc));
        if (message->header.type == KEEPER_ERROR)
            return errmsg_set(errmsg, -EIO, "%s", message->text);
    } while (message->header.type != type);
    return 0;
}

static void on_crash(void *user)
{
    const struct keeper_link *link = user;
    liveness_report_crash(link->stat_fd, link->fd);
}

int keeper_link_open(struct keeper_link *link, uint32_t timeout_ms, struct errmsg *errmsg)
{
    for (uint32_t waited_ms = 0; link->path && (link->fd = keeper_socket_connect(link->path)) < 0;
         waited_ms += RETRY_MS) {
        if (link->fd == -EPERM)
            return errmsg_set(errmsg, -EPERM, "the keeper at %s belongs to another user; use a private directory",
                              link->path);
        if (waited_ms >= timeout_ms || (link->fd != -ENOENT && link->fd != -ECONNREFUSED))
            return errmsg_set(errmsg, link->fd, "cannot connect to the keeper: %s; run: kvfs --keeper %s",
                              strerror(-link->fd), link->path);
        uv_sleep(RETRY_MS);
    }
    fcntl(link->fd, F_SETFD, FD_CLOEXEC);
    if ((link->liveness_fd = liveness_create()) < 0)
        return errmsg_set(errmsg, link->liveness_fd, "cannot share memory with the keeper: %s",
                          strerror(-link->liveness_fd));
    if ((link->stat_fd = liveness_open_stat()) < 0)
        log_warning("cannot open /proc/thread-self/stat: %s; if the daemon crashes, the mount may hang",
                    strerror(errno));
    crash_set_callback(on_crash, link);
    keeper_link_send(link, KEEPER_HELLO, NULL);
    return await_message(link->fd, KEEPER_OFFER, &link->mount, errmsg);
}

int keeper_link_accept(struct keeper_link *link, uint32_t flags, uint32_t timeout_ms, struct errmsg *errmsg)
{
    struct keeper_message message = {.header = {KEEPER_ACCEPT, flags, timeout_ms}};
    (void)keeper_message_send(link->fd, &message);
    return await_message(link->fd, KEEPER_START, &message, errmsg);
}

static void on_retry(uv_timer_t *timer);

static void disconnect(struct keeper_link *link, const char *reason, bool retries)
{
    uv_close((uv_handle_t *)&link->poll, NULL);
    close(link->fd);
    link->fd = -1;
    if (!link->path)
        return;
    log_warning("%s: %s; without a keeper, the mount ends with this process", link->path, reason);
    if (retries)
        uv_timer_start(&link->timer, on_retry, RETRY_MS, RETRY_MS);
    link->on_message(link, KEEPER_CANCEL);
}

/* Returns whether another message may follow. */
static bool receive(struct keeper_link *link, int status)
{
    struct keeper_message message;
    int rc = keeper_message_receive(link->fd, &message);
    if (rc == -EAGAIN && status == 0)
        return false;
    if (rc == 0 && (message.header.type == KEEPER_ERROR || message.fd_count)) {
        disconnect(link, message.fd_count ? "the keeper holds another mount" : message.text, false);
    } else if (rc < 0 || status < 0) {
        disconnect(link, "the keeper has exited", true);
    } else if (message.header.type == KEEPER_OFFER) {
        keeper_link_send(link, KEEPER_MOUNTED, NULL);
        keeper_link_send(link, KEEPER_READY, NULL);
        log_info("%s: a new keeper holds the mount", link->path);
    } else {
        link->on_message(link, message.header.type);
    }
    keeper_message_close_fds(&message);
    return !uv_is_closing((uv_handle_t *)&link->poll);
}

/* Reads all messages, so that a daemon that was stopped does not act on a KEEPER_HAND_OVER that has been withdrawn. */
static void on_readable(uv_poll_t *poll, int status, int events)
{
    (void)events;
    while (receive(poll->data, status))
        continue;
}

static void start_polling(struct keeper_link *link)
{
    uv_poll_init(link->timer.loop, &link->poll, link->fd);
    link->poll.data = link;
    uv_poll_start(&link->poll, UV_READABLE, on_readable);
}

static void on_retry(uv_timer_t *timer)
{
    struct keeper_link *link = timer->data;
    if ((link->fd = keeper_socket_connect(link->path)) < 0)
        return;
    uv_timer_stop(timer);
    keeper_link_send(link, KEEPER_HELLO, NULL);
    start_polling(link);
}

void keeper_link_start(struct keeper_link *link, uv_loop_t *loop)
{
    uv_timer_init(loop, &link->timer);
    link->timer.data = link;
    start_polling(link);
}

void keeper_link_close(struct keeper_link *link)
{
    uv_close((uv_handle_t *)&link->timer, NULL);
    if (link->fd >= 0)
        uv_close((uv_handle_t *)&link->poll, NULL);
}

void keeper_link_exit(int status) { _exit(status); }
