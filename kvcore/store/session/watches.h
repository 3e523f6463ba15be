/* Handles the operation `watch`, which returns changes to keys. It reads them from the log of recent events
 * (history.h), and blocks if there are none yet.
 *
 *   watch ["jobs", {"since": 41}] ─> the history has events after 41: an immediate reply with one page
 *                                 └> no events yet: a deferred reply (deferred.h) at the first event
 *
 * A watcher sends its next request from the index at which the last reply ended, so the node buffers nothing for a slow
 * watcher. If the history no longer reaches back to that index, the request fails with ERANGE. No event is lost or
 * reported twice, whatever happens to connections. This also holds across a restart, as far as the log reaches back,
 * because recovery refills the history.
 *
 * Without a log, indexes start over after a restart, so a watcher also sends the id of the history that its index
 * belongs to.
 *
 * A watcher of an idle key occasionally gets a reply with only an index, so that its position does not fall out of the
 * history. This happens at the first write after WATCH_IDLE_INDEXES writes or WATCH_IDLE_MS.
 */
#ifndef KV_STORE_SESSION_WATCHES_H
#define KV_STORE_SESSION_WATCHES_H

#include "kvcore/store/exec/store.h"
#include "kvcore/store/state/history.h"

#include <uv/tree.h> /* the red-black trees of BSD */

struct watch_request;
struct watch_entry;
RB_HEAD(watch_entries, watch_entry);

struct watches {
    struct store *store;
    uint64_t id; /* id of the history; changes with a restart after which indexes may be reused */
    uint64_t former_ids[HISTORY_FORMER_IDS_MAX]; /* ids of the same history before watches_set_id, newest first */
    TAILQ_HEAD(, watch_request) waiting;
    struct watch_entries entries; /* the watched keys, sorted */
    uint64_t steps;               /* lookups and visits of watched keys so far, for tests */
    uint64_t count;
    size_t waiting_bytes;          /* memory of the waiting requests */
    struct history_cursor matched; /* all events before this position have been matched against the waiting requests */
    uint64_t matched_index;        /* index of the last of those events */
    struct buf watched_keys;       /* private to close_watchers.c */
    int64_t purge_ms;              /* when the next of these keys ends, or 0 */
    int64_t inherited_end_ms;      /* when sessions stop standing for unknown keys, or 0 */
    bool has_wildcards;            /* a wildcard has been among the keys */
    struct store_sink sink;
    struct store_info_source info;
};

/* Registers as a sink of the store and as its `watches`. `history_bytes` limits the history; with 0 none is kept and
 * `watch` is rejected. `id` must be random. Returns -ENOMEM on failure. */
int watches_open(struct watches *watches, struct store *store, uint64_t history_bytes, uint64_t id);
/* No request may be waiting. Accepts a zeroed struct. */
void watches_close(struct watches *watches);

/* Resumes the history from before a restart, with its id and its former ids (0 for unused entries). */
void watches_resume(struct watches *watches, uint64_t id, const uint64_t former_ids[HISTORY_FORMER_IDS_MAX]);
/* Gives the history a new id, and wakes all waiting requests so that their clients learn it. Former ids are still
 * accepted. */
void watches_set_id(struct watches *watches, uint64_t id);
/* Wakes the waiting requests of a session whose permissions have changed. */
void watches_wake_session(struct session *session);
/* Wakes all waiting requests, so that their clients send new ones. Call this when the store switches to a history that
 * continues after the previous one. */
void watches_wake_all(struct watches *watches);

struct exec;
int exec_WATCH(struct exec *exec);

#endif
