/* Decodes the reply to the operation `watch` into events, and prints events as lines for terminals and shell
 * scripts. */
#ifndef KV_CLIENT_WATCH_EVENTS_H
#define KV_CLIENT_WATCH_EVENTS_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

#include <stdio.h>

/* One row of the reply. The last row has only `index`, `history` and, with several shards, `cursor`: the position at
 * which the next request continues. With the option `map`, a shard also returns migration markers (watch_cursor.h). */
struct event {
    uint64_t index;
    uint64_t history;
    uint64_t time_ns;
    struct bytes kind; /* "create", "set" and so on; NULL in the last row */
    struct bytes key;
    struct bytes to; /* second key, such as a rename's target; NULL if none */
    bool dir;
    struct bytes cursor; /* NULL if none */
    uint64_t migration;  /* if not 0, the row is the marker of this migration, with the fields below */
    uint32_t from_shard, to_shard;
    bool emptied; /* the migration left the shard without slots */
    /* Only with the option `long`. Each is 0 if the node does not know it. */
    uint64_t id, parent, to_parent; /* the inode, and the directories of `key` and `to` */
    uint32_t mode;                  /* the inode's st_mode */
    bool closed;                    /* no writer has the file open after this "create" or "change" */
    bool moved;                     /* this "create" or "remove" is a rename from or to a hidden key */
};

/* Reads the row at *at, which starts at 0, and advances *at. Returns false if no rows are left. The event borrows from
 * the reply. */
bool events_next(const struct kv_reply *reply, size_t *at, struct event *ret_event);

/* Sets up `request` to continue after `last`, the last row of a reply. The request borrows from `cursor`, which the
 * caller owns. */
void event_continue(struct kv_request *request, const struct event *last, struct buf *cursor);

/* Prints "INDEX EVENT KEY [-> KEY]" and a newline; the root is "/". Keys are quoted where a shell would require it.
 * With `raw`, a key is quoted only if the line would otherwise be ambiguous, and always as $'...'. */
void event_print(FILE *out, const struct event *event, bool raw);

#endif
