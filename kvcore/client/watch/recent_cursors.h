/* A bounded cache of recently issued watch cursors, each a position in the event histories of several shards. It lets a
 * caller resume a `watch` with only the two numbers `since` and `history`. No I/O.
 *
 * Such a `history` is a hash of the cursor. Once a cursor has been used, it is needed only if the caller repeats its
 * request. Used cursors have their own list and limit, so that a busy watcher does not evict the cursor of a slow one.
 */
#ifndef KV_CLIENT_WATCH_RECENT_CURSORS_H
#define KV_CLIENT_WATCH_RECENT_CURSORS_H

#include "kvcore/base/bytes.h"

#include <sys/queue.h>

enum { RECENT_CURSORS_BYTES = 1 << 20 }; /* limit of each of the two lists */

struct recent_cursor;

struct recent_list {
    TAILQ_HEAD(recent_head, recent_cursor) cursors; /* newest first */
    size_t bytes;
};

struct recent_cursors {
    struct recent_list issued, used;
};

void recent_cursors_init(struct recent_cursors *recent);
void recent_cursors_close(struct recent_cursors *recent);

/* Returns the hash that identifies a cursor. It has 53 bits, so a double can hold it. */
uint64_t recent_cursors_hash(struct bytes cursor);

/* Stores a copy of the cursor, evicting the oldest ones above the limit. Stores nothing if memory runs out. */
void recent_cursors_add(struct recent_cursors *recent, struct bytes cursor);
/* Returns the cursor with this hash, borrowed until the next call, and marks it as used. The result's `data` is NULL if
 * the hash is unknown. */
struct bytes recent_cursors_use(struct recent_cursors *recent, uint64_t hash);

#endif
