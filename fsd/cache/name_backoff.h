/* Decides which names get no timeout for a while (timed_names.h), because another client is likely to change them.
 * No I/O: the caller passes in the time.
 *
 * Such a client may have to wait for the timeout. These rules only make that rare, and no guarantee depends on them:
 *
 *   after                                                        no timeout for           during
 *   the recall of a name                                         that name                NAME_BACKOFF_MS
 *   likewise, while this mount holds the lock of some directory  the name's directory     NAME_BACKOFF_MS
 *   a recall that has waited for a timeout                       any name                 NAME_BACKOFF_ALL_MS
 */
#ifndef KV_FSD_CACHE_NAME_BACKOFF_H
#define KV_FSD_CACHE_NAME_BACKOFF_H

#include <stdint.h>

enum {
    NAME_BACKOFF_MS = 10000,
    NAME_BACKOFF_ALL_MS = 1000,
    NAME_BACKOFF_NAMES = 1024, /* a further name replaces one of these */
    NAME_BACKOFF_DIRS = 256,
};

/* All fields are private. A zeroed struct is empty. */
struct name_backoff {
    struct name_backoff_entry {
        uint64_t key;
        int64_t end_ms;
    } names[NAME_BACKOFF_NAMES], dirs[NAME_BACKOFF_DIRS];
    int64_t all_end_ms;
};

/* `hash` covers the directory and the name. */
void name_backoff_on_recall(struct name_backoff *backoff, uint64_t dir, uint64_t hash, bool holds_lock, int64_t now_ms);
void name_backoff_on_wait(struct name_backoff *backoff, int64_t now_ms);
/* Returns whether the name must get no timeout. */
bool name_backoff_has(const struct name_backoff *backoff, uint64_t dir, uint64_t hash, int64_t now_ms);

#endif
