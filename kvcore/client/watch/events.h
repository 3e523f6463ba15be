/* Reads the answer to the operation `watch`, event by event, and prints events as lines for people and shells. */
#ifndef KV_CLIENT_WATCH_EVENTS_H
#define KV_CLIENT_WATCH_EVENTS_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

#include <stdio.h>

/* One row of the answer. The last row has only `index`, `history` and, from several shards, `cursor`: the position from
 * which the next request continues. A shard that is asked with the option `map` also tells marks (watch_cursor.h). */
struct event {
    uint64_t index;
    uint64_t history;
    uint64_t time_ns;
    struct bytes what; /* the kind of event: "create", ...; NULL in the last row */
    struct bytes key;
    struct bytes to; /* the second key, for example a rename's target; NULL: there is none */
    bool dir;
    struct bytes cursor; /* NULL: there is none */
    uint64_t move;       /* not 0: the row is the mark of this move, and has the fields below */
    uint32_t from_shard, to_shard;
    bool emptied; /* the shard has no slots left */
};

/* Reads the row at *at, which starts at 0, and advances *at. False: there are no more rows. The event borrows from the
 * reply. */
bool events_next(const struct kv_reply *reply, size_t *at, struct event *ret_event);

/* Makes the next request continue behind `last`, the last row of an answer. The request borrows from `cursor`, which
 * the caller keeps and closes. */
void event_go_on(struct kv_request *request, const struct event *last, struct buf *cursor);

/* Prints "INDEX EVENT KEY [-> KEY]" and a newline; the root is "/". Keys are quoted if a shell would need it. With
 * `raw` only a key that would make the line ambiguous is quoted, always as $'...'. */
void event_print(FILE *out, const struct event *event, bool raw);

#endif
