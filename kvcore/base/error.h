/* The one list of errors.
 *
 * An operational failure is a negative int. POSIX conditions are -errno, so that the mount needs no table. Conditions
 * without a POSIX name count up from -999. On the wire and in messages an error is given by its name
 * (docs/reference/protocol.md), never by its number, which differs between machines.
 */
#ifndef KV_BASE_ERROR_H
#define KV_BASE_ERROR_H

#include <errno.h>

/* X(symbol, meaning) for every error that is not an errno. */
#define KV_ERROR_LIST(X)                                                                                               \
    X(MOVED, "another node serves that")                                                                               \
    X(DETOUR, "a symlink leads to a key of another shard")                                                             \
    X(CROSSSLOT, "the keys lie on different shards")                                                                   \
    X(READONLY, "this node takes no writes")                                                                           \
    X(FENCED, "this node's term as primary is over")                                                                   \
    X(NOAUTH, "a password is required first")                                                                          \
    X(LOADING, "the node is still loading its data")                                                                   \
    X(BUSY, "the node is at a limit, try again")                                                                       \
    X(VERSION, "the node has another version than asked for")                                                          \
    X(UNCERTAIN, "the connection broke: the change may or may not have happened")                                      \
    X(TLS, "the connection cannot be made secure")                                                                     \
    X(LOCKLOST, "the session has lost its lock on the file")

enum kv_error {
    KV_ERROR_BASE = -1000,
#define X(symbol, meaning) KV_##symbol,
    KV_ERROR_LIST(X)
#undef X
        KV_ERROR_END
};
/* The enumerators count up from -999; all of them are negative and none is an errno. */

/* "ENOENT", "MOVED", ...; "EIO" for an unknown code. Static. */
const char *error_name(int code);

/* A sentence fragment for people: "No such file or directory". Static. */
const char *error_text(int code);

/* The error with this name (`len` bytes, no terminator needed), or -EIO for an unknown name. */
int error_from_name(const char *name, unsigned long len);

/* The positive errno that a program behind a mount sees for this error. */
int error_to_errno(int code);

/* The text of a KV_MOVED that names neither a primary nor a reason. Clients tell it from a reason by these words. */
#define ERROR_NO_PRIMARY_TEXT "not the primary, and it knows of none"

/* How the text of a KV_TLS begins where the fault is in the certificate of the server that was called. */
#define ERROR_REFUSES_SERVER_TEXT "this client refuses the server's certificate "

#endif
