/* Follows the store's changes below a path of the mount, with the operation `watch`. Continues at the same position
 * after any error, and starts again at the current one if the store no longer has that position.
 */
#ifndef KV_FSD_NOTIFY_CHANGE_FEED_H
#define KV_FSD_NOTIFY_CHANGE_FEED_H

#include "fsd/state/fs.h"
#include "kvcore/client/watch/events.h"

enum { CHANGE_FEED_RETRY_MS = 1000 };

/* The owner sets the first group of fields and zeroes the rest. */
struct change_feed {
    struct fs *fs;
    struct bytes prefix; /* borrowed; relative to the mount point */
    /* Gets each event, with keys that are relative to the mount point. `is_own` marks a write by this mount. */
    void (*on_event)(struct change_feed *feed, const struct event *event, bool is_own);
    /* Called when the feed has a new position. Earlier changes may be missing. */
    void (*on_start)(struct change_feed *feed);

    int error; /* of the last request */
    struct kv_call call;
    struct kv_request request;
    struct kv_ref ref;
    struct buf key;    /* the mounted directory's key, and the prefix */
    size_t subdir_len; /* the length of the former */
    struct buf cursor;
    uv_timer_t timer;
};

void change_feed_start(struct change_feed *feed, uv_loop_t *loop);
/* Call this once, after change_feed_start. No callback follows. */
void change_feed_stop(struct change_feed *feed);
/* Call this after the backend has been closed. */
void change_feed_close(struct change_feed *feed);

#endif
