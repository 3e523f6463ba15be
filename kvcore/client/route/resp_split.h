/* Splits the Redis commands of a `resp` request by their keys, and merges the replies. No I/O.
 *
 * The caller assigns each key to a part, and sends each part as a request of its own. A part of a transaction is a
 * transaction of the commands that have a key in it, in their original order. MGET, MSET, DEL, UNLINK, EXISTS and TOUCH
 * may have keys in several parts; any other command needs all its keys in one.
 */
#ifndef KV_CLIENT_ROUTE_RESP_SPLIT_H
#define KV_CLIENT_ROUTE_RESP_SPLIT_H

#include "kvcore/resp/command.h"
#include "kvcore/resp/spec.h"
#include "kvcore/rpc/request.h"

/* Iterates over the commands of a request. */
struct resp_commands {
    struct bytes rest;
    const struct resp_spec *spec; /* the current command's; NULL before the first and after the last */
    size_t first_key, key_count;  /* its keys, as indexes into the request's inodes */
    struct resp_command command;
};

void resp_commands_init(struct resp_commands *commands, const struct kv_request *request);
/* Returns false after the last command, and at an invalid one, which remains in `rest`. */
bool resp_commands_next(struct resp_commands *commands);
/* Needed only if resp_commands_next has not returned false. */
void resp_commands_close(struct resp_commands *commands);

/* Returns the row of the request's first command, or NULL if that is invalid. */
const struct resp_spec *resp_first_spec(const struct kv_request *request);

/* Returns whether the command is about all keys of a database, as SCAN is. */
bool resp_covers_keyspace(const struct resp_spec *spec);

/* The assignment of a request's keys to parts. */
struct resp_parts {
    const uint32_t *of_key; /* for each of the request's inodes, a number below `count` */
    uint32_t count;
};

/* Returns whether the request's commands are valid, and each of them can be split in this way. */
bool resp_can_split(const struct kv_request *request, struct resp_parts parts);

/* Appends the commands of each part to its element of `values`. Requires resp_can_split. Returns 0 or -ENOMEM. */
int resp_split(const struct kv_request *request, struct resp_parts parts, struct buf *values);

/* Appends the reply to the whole request to `out`, and consumes the parts' `replies`. Returns -EPROTO if those do not
 * match the commands, or -ENOMEM. */
int resp_merge(const struct kv_request *request, struct resp_parts parts, struct bytes *replies, struct buf *out);

#endif
