/* Watchers: the operation `watch`, which reads the history, and the requests that wait for news.
 *
 *   watch ["jobs", {"since": 41}] ─> the history has something after 41: a page of events, at once
 *                                 └> nothing yet: the answer comes later (deferred.h), with the first event
 *
 * A watcher asks again from the index at which the last answer ended. So the node holds nothing for a slow watcher. If
 * the history no longer reaches back to that index, the watcher is told so (ERANGE). No event is lost or reported
 * twice, whatever happens to connections. That holds across a restart too, as far as the log goes back, since recovery
 * fills the history.
 *
 * Without a log, indexes begin anew after a restart, so a watcher also names the history that its index belongs to.
 *
 * A watcher of a quiet key is answered now and then with an index alone, so that the history does not move on without
 * it: at the next change after WATCH_IDLE_INDEXES changes or WATCH_IDLE_MS.
 */
#ifndef KV_STORE_SESSION_WATCHES_H
#define KV_STORE_SESSION_WATCHES_H

#include "kvcore/store/exec/store.h"
#include "kvcore/store/state/history.h"

#include <uv/tree.h> /* the red-black trees of BSD */

struct watch;
struct spot;
RB_HEAD(spots, spot);

struct watches {
    struct store *store;
    uint64_t id; /* the history's id, which is another one after a restart from which indexes may mean something else */
    uint64_t former_ids[HISTORY_FORMER_IDS_MAX]; /* of the same history, before watches_rename; the latest first */
    TAILQ_HEAD(, watch) waiting;
    struct spots spots; /* the watched keys, in order */
    uint64_t steps;     /* lookups and visits of watched keys so far, for tests */
    uint64_t count;
    size_t waiting_bytes;       /* memory of the waiting requests */
    struct history_cursor told; /* all events before this place have been compared with the waiting requests, ... */
    uint64_t told_index;        /* ... which are all up to this index */
    struct store_sink sink;
    struct store_info_source info;
};

/* Becomes a sink of the store, and its `watches`. `history_bytes`: bound of the history; 0: none is kept, and `watch`
 * is refused. `id`: a random number. -ENOMEM. */
int watches_open(struct watches *watches, struct store *store, uint64_t history_bytes, uint64_t id);
/* No request may be waiting. Accepts a zeroed struct. */
void watches_close(struct watches *watches);

/* Continues the history from before a restart, which had this id, and earlier those in `former_ids` (0: none). */
void watches_continue(struct watches *watches, uint64_t id, const uint64_t former_ids[HISTORY_FORMER_IDS_MAX]);
/* The history has this id from now on. All who wait are answered, and so learn it; former ones are still accepted. */
void watches_rename(struct watches *watches, uint64_t id);
/* Answers the waiting requests of a session whose rights have changed. */
void watches_wake_session(struct session *session);
/* The store has another history, which goes on behind that of before: answers all who wait, so that they ask again. */
void watches_go_on(struct watches *watches);

struct exec;
int exec_WATCH(struct exec *exec);

#endif
