/* Keeps a thin client's locks and unlinked inodes across reconnects, by the steps that a mount takes ("Lost locks" in
 * docs/dev/protocol.md): record each grant, reclaim after a restart or failover, and check after each reconnect.
 *
 * When a connection to any shard breaks, the state is in doubt until a probe of each inode has succeeded. A probe waits
 * only for the inode's own shard. The state counts as lost if a probe fails, or if the doubt lasts for half of the time
 * for which the nodes keep a disconnected session's locks. An unresponsive primary also puts locks in doubt.
 * The deletion of a locked file is not a loss.
 *
 * Rejected: a tunnel for such a client. A tunnel reaches only one shard, and leaves the reclaim to the client.
 */
#ifndef KV_PROXY_HELD_STATE_H
#define KV_PROXY_HELD_STATE_H

#include "kvcore/client/client.h"
#include "kvcore/locks/locks.h"

struct held_state;

struct held_state_events {
    void (*on_doubt)(void *user); /* held_state_is_in_doubt has changed */
    void (*on_loss)(void *user, const char *reason);
};

/* A request in flight. The caller zeroes it; the fields are private. */
struct held_request {
    enum kv_op op;
    bool may_hold; /* the reply may name an inode that the session then holds */
    uint64_t id;   /* the inode of a valid `lock` or `unlock`, or 0 */
    struct lock_spec spec;
    bool is_anticipated; /* the record already omits what the request releases */
    LIST_ENTRY(held_request) list;
};

/* Sets the callbacks in `options`, for a client that the caller then attaches. Returns NULL if memory runs out. */
struct held_state *held_state_new(uv_loop_t *loop, struct client_options *options,
                                  const struct held_state_events *events, void *user);
void held_state_attach(struct held_state *state, struct client *client);
/* Also frees the attached client. No event follows. */
void held_state_free(struct held_state *state);

/* Accepts NULL. */
bool held_state_is_in_doubt(const struct held_state *state);

/* Call these before submitting any request, and with its reply. `lock` and `unlock` must name their inode by id. */
void held_state_begin(struct held_state *state, struct held_request *held, const struct kv_request *request);
void held_state_end(struct held_state *state, struct held_request *held, const struct kv_reply *reply);

#endif
