#include "kvcore/redis_client/redis_reply.h"

#include "kvcore/base/check.h"

#include <stdarg.h>
#include <stdio.h>

enum { QUOTED_BYTES_MAX = 200 };

/* The first matching row applies. */
static const struct error_row {
    const char *prefix;
    int error;
    const char *advice;
} error_rows[] = {
    {"OOM ", -ENOSPC, "the server is full: delete keys, or raise its maxmemory"},
    {"NOPERM ", -EACCES, "see the user's permissions with ACL GETUSER"},
    {"DENIED ", -EACCES, "set a password on the server"},
    {"NOAUTH ", KV_NOAUTH, "a password is required"},
    {"WRONGPASS ", KV_NOAUTH, "check the user name and the password"},
    {"WRONGTYPE ", -ESTALE, NULL},
    {"READONLY ", KV_READONLY, "connect to the primary to write"},
    {"CROSSSLOT ", KV_CROSSSLOT, NULL},
    {"BUSYKEY ", -EEXIST, NULL},
    {"MOVED ", KV_MOVED, "the key is on another node of a cluster"},
    {"ASK ", KV_MOVED, "the key is on another node of a cluster"},
    {"LOADING ", KV_LOADING, NULL},
    {"BUSY ", KV_BUSY, NULL},
    {"TRYAGAIN ", KV_BUSY, NULL},
    {"CLUSTERDOWN ", KV_BUSY, NULL},
    {"MASTERDOWN ", KV_BUSY, NULL},
    {"ERR max number of clients", KV_BUSY, "raise the server's maxclients"},
    {"ERR no such key", -ENOENT, NULL},
    {"ERR unknown command", -EOPNOTSUPP, NULL},
    {"ERR unsupported command", -EOPNOTSUPP, NULL},
    {"ERR unknown subcommand", -EOPNOTSUPP, NULL},
    {"ERR Unknown subcommand", -EOPNOTSUPP, NULL},
    {"ERR string exceeds maximum", -EFBIG, NULL},
    {"ERR Protocol error: invalid bulk length", -EFBIG, "the value exceeds the server's proto-max-bulk-len"},
    {"", -EIO, NULL},
};

static bool remove_prefix(struct bytes *text, const char *prefix)
{
    size_t len = strlen(prefix);
    if (text->len < len || memcmp(text->data, prefix, len) != 0)
        return false;
    *text = bytes_make(text->data + len, text->len - len);
    return true;
}

bool redis_reply_is_error(const struct redis_reply *reply, const char *prefix)
{
    struct bytes text = reply->item.text;
    return reply->item.type == RESP_TYPE_ERROR && remove_prefix(&text, prefix);
}

/* The server's text ends up in logs and on terminals, so control characters are replaced. */
static void describe_error(struct redis_reply *reply)
{
    remove_prefix(&reply->item.text, "EXECABORT Transaction discarded because of: ");
    const struct error_row *row = error_rows;
    while (!redis_reply_is_error(reply, row->prefix))
        row++;
    struct bytes text = reply->item.text;
    reply->error = row->error;
    snprintf(reply->message, sizeof reply->message, "the server replied \"%.*s\"%s%s",
             text.len < QUOTED_BYTES_MAX ? (int)text.len : QUOTED_BYTES_MAX, text.data, row->advice ? "; " : "",
             row->advice ? row->advice : "");
    for (char *c = reply->message; *c; c++)
        if ((unsigned char)*c < ' ' || *c == 0x7f)
            *c = '?';
}

void redis_reply_decode(struct redis_reply *reply, struct bytes encoded)
{
    CHECK(resp_reply_next(&encoded, &reply->item));
    reply->elements = encoded;
    reply->error = 0;
    reply->connection = 0;
    reply->message[0] = '\0';
    if (reply->item.type == RESP_TYPE_ERROR)
        describe_error(reply);
}

void redis_reply_fail(struct redis_reply *reply, int error, const char *format, ...)
{
    struct redis_reply failure = {.error = error}; /* an argument may be reply->message */
    va_list args;
    va_start(args, format);
    vsnprintf(failure.message, sizeof failure.message, format, args);
    va_end(args);
    *reply = failure;
}

bool redis_error_is_permanent(int error)
{
    return error == KV_NOAUTH || error == KV_TLS || error == -EACCES || error == -EINVAL || error == -ENXIO ||
           error == -EPROTONOSUPPORT;
}
