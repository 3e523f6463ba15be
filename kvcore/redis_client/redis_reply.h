/* A command for a Redis server, its reply, and the mapping of error replies to error codes.
 *
 *    OOM                                     -ENOSPC
 *    NOPERM, DENIED                          -EACCES
 *    NOAUTH, WRONGPASS                       KV_NOAUTH
 *    WRONGTYPE                               -ESTALE, after which the kernel repeats a lookup by path once
 *    READONLY                                KV_READONLY
 *    CROSSSLOT                               KV_CROSSSLOT
 *    BUSYKEY                                 -EEXIST
 *    ERR no such key                         -ENOENT
 *    ERR unknown or unsupported command      -EOPNOTSUPP
 *    a string that is too long               -EFBIG
 *    MOVED, ASK                              KV_MOVED
 *    LOADING                                 KV_LOADING
 *    BUSY, TRYAGAIN, CLUSTERDOWN,
 *    MASTERDOWN, too many clients            KV_BUSY
 *    any other, such as MISCONF              -EIO
 *
 * error_to_errno (base/error.h) converts these codes for an application.
 */
#ifndef KV_REDIS_CLIENT_REDIS_REPLY_H
#define KV_REDIS_CLIENT_REDIS_REPLY_H

#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/resp/reply.h"

/* One command: its name and arguments. */
struct redis_args {
    const struct bytes *args;
    size_t count;
};

/* REDIS_ARGS(bytes_of("GET"), key); valid until the end of the enclosing block. */
#define REDIS_ARGS(...)                                                                                                \
    ((struct redis_args){(const struct bytes[]){__VA_ARGS__},                                                          \
                         sizeof((const struct bytes[]){__VA_ARGS__}) / sizeof(struct bytes)})

/* The bytes are borrowed until the callback returns. The encoding is valid, but the types are the server's choice:
 * check them. A server without RESP3 sends a map or a set as an array. */
struct redis_reply {
    int error;                      /* 0, the code of an error reply, or the reason why there is no reply */
    struct resp_item item;          /* the reply, or its header if it is an aggregate; a null if there is no reply */
    struct bytes elements;          /* the encoded elements of an aggregate; read them with resp_reply_next */
    uint64_t connection;            /* from redis_client_submit: differs if another connection carried the reply */
    char message[ERROR_TEXT_BYTES]; /* if `error` is set: what failed and what to do */
};

/* Receives one reply for each command that was submitted. */
typedef void redis_on_reply(void *user, const struct redis_reply *replies);

/* Decodes one complete reply, which resp_reply_scan has accepted. */
void redis_reply_decode(struct redis_reply *reply, struct bytes encoded);

/* Fills in a failure that is not an error reply. */
void redis_reply_fail(struct redis_reply *reply, int error, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* Returns whether the reply is an error reply that starts with `prefix`. */
bool redis_reply_is_error(const struct redis_reply *reply, const char *prefix);

/* Returns whether a failure to connect will persist until an operator acts: wrong credentials, a rejected certificate,
 * an unknown database or primary name, or a server of the wrong kind. */
bool redis_error_is_permanent(int error);

#endif
