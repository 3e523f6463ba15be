/* The cursors that watchers of several shards were given lately, for callers who hand back only `history`. Pure.
 *
 * Such a `history` is a hash of the cursor. A cursor that has been handed back is kept only for a caller who repeats
 * its request. These have a bound of their own, so a busy watcher does not push out the place of a slow one.
 */
#ifndef KV_CLIENT_WATCH_RECENT_CURSORS_H
#define KV_CLIENT_WATCH_RECENT_CURSORS_H

#include "kvcore/base/bytes.h"

#include <sys/queue.h>

enum { RECENT_CURSORS_BYTES = 1 << 20 }; /* of each of the two lists */

struct recent_cursor;

struct recent_list {
    TAILQ_HEAD(recent_head, recent_cursor) cursors; /* the newest first */
    size_t bytes;
};

struct recent_cursors {
    struct recent_list given, used;
};

void recent_cursors_init(struct recent_cursors *recent);
void recent_cursors_close(struct recent_cursors *recent);

/* The number that stands for a cursor; it fits a double. */
uint64_t recent_cursors_name(struct bytes cursor);

/* Keeps a copy, and forgets the oldest ones beyond the bound. Without memory it keeps nothing. */
void recent_cursors_add(struct recent_cursors *recent, struct bytes cursor);
/* The cursor of this name, borrowed until the next call; data is NULL if it is not known. */
struct bytes recent_cursors_use(struct recent_cursors *recent, uint64_t name);

#endif
