/* Error codes and their conversions.
 *
 * An operational failure is a negative int. POSIX conditions are -errno, so the mount needs no translation table.
 * Conditions without a POSIX name count up from -999. The protocol and messages identify an error by name
 * (docs/dev/protocol.md, "Errors"), because errno values differ between platforms.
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
    X(LOCKLOST, "the session has lost its lock on the file")                                                           \
    X(CONFLICT, "another client has changed the same part of the file")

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

/* Distinguishes errors that have the same code. Programs test the cause, and never the message. */
enum error_cause {
    ERROR_CAUSE_NONE,
    /* These are part of the protocol (kvcore/rpc/cause.h): */
    ERROR_CAUSE_NO_PRIMARY,     /* KV_MOVED: the node knows neither a primary nor a reason, as during a failover */
    ERROR_CAUSE_NOT_ACCEPTED,   /* KV_MOVED: the node is waiting to join a shard */
    ERROR_CAUSE_MAXMEMORY,      /* -ENOSPC: the store is full, as opposed to the disk */
    ERROR_CAUSE_UNKNOWN_OPTION, /* -EINVAL: the server may be older than the option */
    ERROR_CAUSE_RECONFIGURING,  /* -EBUSY: a sentinel is making another change of the sentinels */
    /* These arise in a client: */
    ERROR_CAUSE_REVOKED,             /* a store that had accepted the client now rejects it, so requests fail */
    ERROR_CAUSE_SERVER_CERT_EXPIRED, /* KV_TLS: the client rejects the server's certificate because it has expired, */
    ERROR_CAUSE_SERVER_CERT_NAME,    /* because it is for another host, */
    ERROR_CAUSE_SERVER_CERT_OTHER,   /* or for any other reason */
    ERROR_CAUSE_OWN_CERT_EXPIRED,    /* KV_TLS: the peer rejects this side's certificate because it has expired */
};

#endif
