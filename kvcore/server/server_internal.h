/* What server.c (connections and requests) shares with replies.c (replies and recalls). */
#ifndef KV_SERVER_SERVER_INTERNAL_H
#define KV_SERVER_SERVER_INTERNAL_H

#include "kvcore/auth/door.h"
#include "kvcore/net/listeners.h"
#include "kvcore/server/lease_queue.h"
#include "kvcore/server/outbox.h"
#include "kvcore/server/parked.h"
#include "kvcore/server/server.h"
#include "kvcore/server/time_slice.h"

/* One connection. */
struct peer {
    struct conn conn;
    struct visitor visitor;
    struct session *session; /* `own`, or a lasting session; NULL: the store has forgotten the connection */
    struct session own;
    struct outbox outbox;
    struct lease_waiter waiter;
    struct time_slice slice;
    uint64_t parked_count;
    bool is_lingering;  /* the connection has closed, but its notifications still wait for the lease */
    struct wait *waits; /* this connection's answers that wait for recalls */
    struct server *server;
    struct peer *next, *previous;
};

struct server {
    uv_loop_t *loop;
    struct store *store;
    struct server_options options;
    struct conn_group hub;
    struct outboxes outboxes;
    struct service *service; /* NULL: none; borrowed */
    struct lease_queue lease_queue;
    struct time_slices slices;
    struct parked parked;
    uint64_t placed;        /* placement.changes when the parked requests last ran */
    uint64_t slice_placed;  /* placement.changes when the last slice of replayed requests ended */
    bool is_replay_paused;  /* that slice was used up; the next starts in the next iteration of the loop */
    struct store_sink sink; /* notices that they may go on */
    struct listeners listeners;
    struct door *door;
    struct peer *peers;
    uint32_t peer_count, lingering_count; /* a peer is counted in one of the two */
    uint64_t accepted;
    struct store_info_source info;
    struct kv_reply reply; /* scratch: each reply is encoded at once */
    uint32_t open_handles; /* number of peers and timers that have not closed yet */
    bool closing;
    uv_timer_t session_timer; /* looks for lost sessions; runs while any could be lost, or a mount queried */
    uv_idle_t late_answers;   /* sends deferred answers and recalls; runs while any are ready */
    uv_timer_t ask_timer;     /* runs while there are nodes without a name to ask the mounts about */
    void (*on_closed)(void *user);
    void *user;
};

/* --- replies.c --- */

/* Sends an answer when the disk allows it. `repeated`: the whole encoded answer, if the request is a repetition. */
void replies_send(struct peer *peer, uint32_t id, struct kv_reply *reply, struct bytes repeated,
                  const struct durability_wait *wait);

/* Holds an answer back, first until no cache has the old state, then until the change is safe on disk. */
void replies_send_when_recalled(struct peer *peer, uint32_t id, struct kv_reply *reply, struct bytes repeated,
                                struct wait *wait, const struct durability_wait *safe);

/* Prepares a deferred answer. The request's own recalls need not be waited for: they come from expired nodes that it
 * met, not from a change of its own. */
void replies_defer(struct peer *peer, const struct message *message, struct deferred *deferred);

/* Sends deferred replies of one kind for a time slice. True: more may be ready. */
bool replies_send_deferred(struct server *server, bool is_bulk);

/* Sends pending recalls, and the answers whose recalls are done. Also releases nodes without a name that no mount uses,
 * and schedules the question about others. */
void replies_send_recalls(struct server *server);

#endif
