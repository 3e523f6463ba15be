/* Carries out in the kernel what the store reports of its own accord.
 *
 *   an embedded store   changes by `kv` or by expiry ──> notices to the kernel ──> told ──> the author has its answer
 *   a server            leases, recalls (recalls.h), and what became of the nodes and locks that it kept for us
 *
 * The kernel caches without a limit, so everything that it may keep must be taken back here, or by the guard when this
 * process cannot do it (watchdog.h).
 */
#ifndef KV_FSD_STORE_EVENTS_H
#define KV_FSD_STORE_EVENTS_H

#include "fsd/cache/notifier.h"
#include "fsd/cache/watchdog.h"
#include "fsd/host/open_reporter.h"
#include "fsd/request/recalls.h"
#include "kvcore/client/client.h"

struct store_events {
    struct fs *fs;
    struct notifier notifier;
    struct watchdog watchdog;
    struct open_reporter reporter;
    /* Of an embedded store: */
    void (*pause_replies)(void *user, bool held);
    void *user;
    bool replies_paused;
    /* Of a server: */
    struct client *client; /* NULL: there is no server */
    struct recalls recalls;
    bool soft;                /* requests fail while the server is away */
    int64_t lease_end_ms;     /* when the leases end, as the server said; a time of clock_mono_ms */
    uint64_t early_query;     /* the number of a server's question that came before the mount was up; 0: none */
    uv_timer_t overdue_timer; /* runs while questions of several shards wait (inuse_replies_send_overdue) */
    uv_timer_t unpin_timer;   /* runs until inuse_replies_on_unpinned is due */
    void (*on_stopped)(void *user);
    void *stopped_user;
};

/* Borrows everything; `fs` need not be initialized yet. While answers are held, the store's other clients get none: the
 * author of a change is answered only when the kernel has dropped the old data. */
void store_events_init_embedded(struct store_events *events, struct fs *fs,
                                void (*pause_replies)(void *user, bool held), void *user);
/* Another client of the store has made this change, or expiry has. */
void store_events_on_change(struct store_events *events, const struct kv_change *change);
/* A change has happened although its program was told that it had failed or was interrupted. The kernel still believes
 * the old state, and the store holds a node for us that has lost its last name. */
void store_events_on_late_reply(struct store_events *events, enum kv_op op, const struct kv_reply *reply);
/* For a server. This call puts the callbacks into `options`; the caller then makes the client, and passes it to
 * store_events_set_client before the loop runs. */
void store_events_init_server(struct store_events *events, struct fs *fs, uv_loop_t *loop,
                              struct client_options *options);
void store_events_set_client(struct store_events *events, struct client *client);

/* `fs` is initialized: connects the feed with it. */
void store_events_attach(struct store_events *events);
/* The kernel has begun to use the mount. */
void store_events_start(struct store_events *events, uv_loop_t *loop);
/* Calls on_stopped when the kernel is no longer being told anything: at once, or later from the loop, which must go on
 * serving until then. */
void store_events_stop(struct store_events *events, void (*on_stopped)(void *user), void *user);
/* Call it when the device is closed, or if there never was one. The loop must run once more. */
void store_events_close(struct store_events *events);

#endif
