/* Error codes and their conversions.
 *
 * An operational failure is a negative int. POSIX conditions are -errno, so the mount needs no translation table.
 * Conditions without a POSIX name count up from -999. The protocol and messages identify an error by name
 * (docs/reference/protocol.md, "Errors"), because errno values differ between platforms.
 */
#ifndef KV_BASE_ERROR_H
#define KV_BASE_ERROR_H

#include <errno.h>

/* X(symbol, meaning) for every error that is not an errno. */
#define KV_ERROR_LIST(X)                                                                                               \
    X(MOVED, "the request must be sent to another node")                                                               \
    X(DETOUR, "a symlink points to a key on another shard")                                                            \
    X(CROSSSLOT, "the keys are on different shards")                                                                   \
    X(READONLY, "this node is read-only")                                                                              \
    X(FENCED, "this node is no longer the primary")                                                                    \
    X(NOAUTH, "a password is required first")                                                                          \
    X(LOADING, "the node is still loading its data")                                                                   \
    X(BUSY, "the node has reached a limit, try again")                                                                 \
    X(VERSION, "the version differs from the expected one")                                                            \
    X(UNCERTAIN, "the connection broke: the write may or may not have happened")                                       \
    X(TLS, "cannot establish a TLS connection")                                                                        \
    X(LOCKLOST, "the session has lost its lock on the file")

enum kv_error {
    KV_ERROR_BASE = -1000,
#define X(symbol, meaning) KV_##symbol,
    KV_ERROR_LIST(X)
#undef X
        KV_ERROR_END
};
/* The enumerators count up from -999; all of them are negative and none is an errno. */

/* Returns the error's name as a static string, such as "ENOENT" or "MOVED". Returns "EIO" for an unknown code. */
const char *error_name(int code);

/* Returns a static human-readable description, such as "No such file or directory". */
const char *error_text(int code);

/* Returns the code for an error name, which need not be NUL-terminated. Returns -EIO for an unknown name. */
int error_from_name(const char *name, unsigned long len);

/* Returns the positive errno that a mount reports to applications for this error. */
int error_to_errno(int code);

/* The message of a KV_MOVED that has neither a primary nor a reason. Clients match this text, so it must not change. */
#define ERROR_NO_PRIMARY_TEXT "not the primary, and it knows of none"

/* The prefix of a KV_TLS message if the server's certificate was rejected. Programs match this text, so it must not
 * change. */
#define ERROR_REFUSES_SERVER_TEXT "this client refuses the server's certificate "

#endif
