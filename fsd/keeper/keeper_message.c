#include "fsd/keeper/keeper_message.h"

#include "kvcore/base/check.h"

#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

union control {
    struct cmsghdr header;
    char space[CMSG_SPACE(KEEPER_FDS_MAX * sizeof(int))];
};

int keeper_message_send(int socket, const struct keeper_message *message)
{
    size_t fd_bytes = message->fd_count * sizeof(int);
    union control control = {.space = {0}};
    control.header =
        (struct cmsghdr){.cmsg_len = CMSG_LEN(fd_bytes), .cmsg_level = SOL_SOCKET, .cmsg_type = SCM_RIGHTS};
    memcpy(control.space + CMSG_LEN(0), message->fds, fd_bytes);
    struct iovec data = {(void *)(uintptr_t)message, sizeof message->header + message->text_len};
    struct msghdr packet = {
        .msg_iov = &data, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = CMSG_SPACE(fd_bytes)};
    return sendmsg(socket, &packet, MSG_NOSIGNAL | MSG_DONTWAIT) < 0 ? -errno : 0;
}

void keeper_message_send_text(int socket, enum keeper_message_type type, const char *text)
{
    struct keeper_message message = {.header.type = type};
    snprintf(message.text, sizeof message.text, "%s", text ? text : "");
    message.text_len = strlen(message.text);
    (void)keeper_message_send(socket, &message);
}

int keeper_message_receive(int socket, struct keeper_message *ret_message)
{
    ret_message->fd_count = 0;
    union control control;
    struct iovec data = {.iov_base = ret_message, .iov_len = sizeof ret_message->header + KEEPER_TEXT_BYTES - 1};
    struct msghdr packet = {
        .msg_iov = &data, .msg_iovlen = 1, .msg_control = &control, .msg_controllen = sizeof control};
    ssize_t len;
    /* If the peer has closed with unread messages, ECONNRESET occurs once, before the peer's last messages. */
    while ((len = recvmsg(socket, &packet, MSG_CMSG_CLOEXEC)) < 0)
        if (errno != EINTR && errno != ECONNRESET)
            return -errno;
    if (packet.msg_controllen && control.header.cmsg_type == SCM_RIGHTS)
        ret_message->fd_count = (unsigned)((control.header.cmsg_len - CMSG_LEN(0)) / sizeof(int));
    memcpy(ret_message->fds, control.space + CMSG_LEN(0), ret_message->fd_count * sizeof(int));
    if ((size_t)len < sizeof ret_message->header || packet.msg_flags & (MSG_TRUNC | MSG_CTRUNC)) {
        keeper_message_close_fds(ret_message);
        return len ? -EPROTO : -ECONNRESET;
    }
    ret_message->text_len = (size_t)len - sizeof ret_message->header;
    ret_message->text[ret_message->text_len] = '\0';
    return 0;
}

void keeper_message_close_fds(struct keeper_message *message)
{
    while (message->fd_count)
        close(message->fds[--message->fd_count]);
}

void keeper_message_add_field(struct keeper_message *message, const char *name, const char *value)
{
    size_t space = sizeof message->text - message->text_len;
    message->text_len += (size_t)snprintf(message->text + message->text_len, space, "%s=%s", name, value) + 1;
    CHECK(message->text_len < sizeof message->text);
}

const char *keeper_message_field(const struct keeper_message *message, const char *name)
{
    size_t len = strlen(name);
    for (const char *at = message->text; at < message->text + message->text_len; at += strlen(at) + 1)
        if (strncmp(at, name, len) == 0 && at[len] == '=')
            return at + len + 1;
    return "";
}
