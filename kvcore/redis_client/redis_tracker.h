/* Reports which keys a Redis has and which of them change, for the mount and the import.
 *
 * The tracker opens one connection to each primary, and enables CLIENT TRACKING in broadcast mode on all of them before
 * it scans any. A key that is created or migrates during a scan is therefore scanned or reported as changed.
 *
 *   connecting ──> scanning ──> current ──> scanning in the background ──> current
 *       ^             ^────────────┤ a flush or SWAPDB: on_reset
 *       └──────────────────────────┘ a lost connection or another primary: on_reset
 *
 * The first scan, and any scan that a barrier waits for, has one SCAN in flight per primary. Other scans also pause, so
 * that they take at most 5% of the server's time. They run after slots have moved, and at the caller's request.
 *
 * If a server or an ACL does not allow tracking, the tracker logs one warning and scans in the background again and
 * again. A barrier then says nothing about changes since the last scan.
 *
 * It sends SUBSCRIBE, CLIENT TRACKING, SCAN, PING, and INFO to detect SWAPDB. No callback fires inside a call of this
 * header, and a callback may call any of its functions.
 */
#ifndef KV_REDIS_CLIENT_REDIS_TRACKER_H
#define KV_REDIS_CLIENT_REDIS_TRACKER_H

#include "kvcore/redis_client/redis_client.h"

#include <sys/queue.h>

struct redis_tracker;

/* Any callback may be NULL. Keys include the prefix, and are borrowed until the callback returns. */
struct redis_tracker_handler {
    /* Fires once: with 0 at the first reply to SCAN, or with the error if the server rejects it. */
    void (*on_start)(void *user, int error, const char *message);
    /* A scan begins. It replaces a scan that has not ended. */
    void (*on_scan_begin)(void *user);
    /* The scan has found a key, possibly not for the first time. With tracking, on_change follows for later changes. */
    void (*on_key)(void *user, struct bytes key);
    /* If `is_complete`, every key that exists has been passed to on_key or on_change since on_scan_begin, or will be
     * before a new barrier completes. Otherwise slots have moved during the scan, and another scan follows unless
     * `scans_once` is set. */
    void (*on_scan_end)(void *user, bool is_complete);
    /* A key with this name was created, changed, deleted, expired, evicted or migrated, in any database. */
    void (*on_change)(void *user, struct bytes key);
    /* Any key may have changed without on_change. A new scan follows. */
    void (*on_reset)(void *user);
    /* A primary has flushed some database; Redis does not report which. Keys may be gone without on_change, but none
     * has otherwise changed. If this is NULL, on_reset fires instead. */
    void (*on_flush)(void *user);
};

struct redis_tracker_options {
    struct bytes prefix; /* only keys that start with it; copied */
    bool scans_once;     /* no background scans, no detection of SWAPDB, and no warning if tracking is rejected */
    bool is_untracked;   /* no tracking, and no on_reset after a scan has ended */
    uint64_t rescan_ms;  /* if not 0, the time from the end of a scan to the next background scan */
    uint64_t timeout_ms; /* how long a barrier waits while no scan makes progress; 0 waits for ever */
};

/* Borrows the client and the handler, and takes over redis_client_watch_primaries. Returns -ENOMEM on failure. */
int redis_tracker_new(uv_loop_t *loop, struct redis_client *client, const struct redis_tracker_options *options,
                      const struct redis_tracker_handler *handler, void *user, struct redis_tracker **ret_tracker);

/* No callback fires afterwards, not even for barriers. Call it before redis_client_free, and run the loop to free the
 * memory. Accepts NULL. */
void redis_tracker_free(struct redis_tracker *tracker);

/* Returns whether every primary reports its changes. Valid from the first on_scan_begin. */
bool redis_tracker_is_tracking(const struct redis_tracker *tracker);

/* Returns false before the first scan has ended, and from on_reset until the end of the scan that follows it. */
bool redis_tracker_is_current(const struct redis_tracker *tracker);

/* While paused, the tracker begins no scan and sends no SCAN; those in flight still deliver about 1000 keys each.
 * Changes are still reported. */
void redis_tracker_pause(struct redis_tracker *tracker, bool is_paused);

/* Requests a background scan, which begins after any that is in progress. */
void redis_tracker_rescan(struct redis_tracker *tracker);

/* In the caller's memory, and zeroed before its first use. */
struct redis_barrier {
    /* `error` is 0, -ETIMEDOUT, or the reason why the tracker cannot connect or scan. */
    void (*on_done)(struct redis_barrier *barrier, int error, const char *message);
    /* private */
    TAILQ_ENTRY(redis_barrier) entry;
    struct redis_barrier_list *list; /* NULL unless it is waiting */
    uint64_t id, begin_ms;
};

/* Calls barrier->on_done once a scan has ended and every change that a primary has acknowledged before this call has
 * been delivered. Concurrent barriers share one PING to each primary. */
void redis_tracker_barrier(struct redis_tracker *tracker, struct redis_barrier *barrier);

/* Cancels a barrier if it is waiting. */
void redis_barrier_cancel(struct redis_barrier *barrier);

#endif
