/* A pipelined connection to one shard, with timeouts, reconnection and leases. client.h describes what happens to
 * requests. A client of a single shard has one channel; a client of several shards has one for each (router.h).
 */
#ifndef KV_CLIENT_CHANNEL_H
#define KV_CLIENT_CHANNEL_H

#include "kvcore/base/errmsg.h"
#include "kvcore/client/client.h"
#include "kvcore/client/link/primary_conn.h"
#include "kvcore/client/route/resume_log.h"
#include "kvcore/client/route/router.h"

struct channel;
struct hash_set;

struct channel_events {
    /* Returns a static message that explains why a candidate node is rejected, or NULL to accept it. */
    const char *(*check_node)(void *user, const struct identity *candidate, bool is_same_node);
    /* Reports the node's identity: with `is_new` on a new connection, before anything is sent, and periodically
     * afterwards. */
    void (*on_identity)(void *user, const struct identity *identity, bool is_new);
    /* A reply with a routing version (a cluster redirect) is about to be delivered. */
    void (*on_redirect)(void *user);
    /* The connection was lost, or a round of connection attempts has failed. */
    void (*on_down)(void *user);
    /* Like client_options.on_write_loss, with the server's id. Without that option, the id is always 0. */
    void (*on_write_loss)(void *user, uint64_t id, bool is_unverified);
    /* A `sync` of this inode has succeeded. */
    void (*on_synced)(void *user, uint64_t id);
};

struct channel_options {
    struct client_options client; /* needs all callbacks but on_map and on_lease; `events` gets its `user` too */
    const char *text;             /* the channel's name in messages; NULL to use its address */
    struct link_options link;     /* only the options that do not follow from `client` */
    const struct channel_events *events;
    const struct primary_conn *inherits; /* see primary_conn_inherit; borrowed for the call */
    struct hash_set *const *held_ids;    /* see write_hold.h; borrowed, and may be NULL */
    struct bulk_link *bulk_link;         /* see bulk_flow.h; borrowed, and needed if the channel requests leases */
};

/* Like client_new, client_abort and client_free. */
int channel_new(uv_loop_t *loop, const struct address *address, const struct channel_options *options,
                struct channel **ret_channel);
void channel_abort(struct channel *channel);
void channel_free(struct channel *channel, void (*on_closed)(void *user), void *user);

/* Breaks the current connection, if any, as if the node had closed it. The channel then reconnects. */
void channel_break(struct channel *channel, const char *reason);

/* Like the corresponding functions of client.h. */
struct backend *channel_backend(struct channel *channel);
void channel_recalled(struct channel *channel, uint64_t recall_seq);
void channel_notify(struct channel *channel, const struct kv_request *request);
void channel_confirm_locks(struct channel *channel);
bool channel_may_have_lost_state(const struct channel *channel);
void channel_check_lease(struct channel *channel);
struct read_link channel_read_link(const struct channel *channel);
void channel_set_root(struct channel *channel, uint64_t id);

struct primary_conn *channel_link(struct channel *channel);

/* Returns whether the first connection attempt has succeeded or failed. */
bool channel_has_tried(const struct channel *channel);
/* See client_is_down. */
bool channel_is_down(const struct channel *channel);

/* Returns the result for client_await, which has waited for `timeout_ms`. */
int channel_connect_result(const struct channel *channel, uint32_t timeout_ms, struct errmsg *errmsg);

/* Declares that the session may hold locks. The channel then polls its node even when idle, because it must follow a
 * failover and discover new shards before the locks expire. */
void channel_monitor_locks(struct channel *channel);
/* Updates the shard's name for messages, and its members (space-separated HOST:PORT). A tunnel uses the shard `number`
 * from now on. */
void channel_describe(struct channel *channel, const char *text, uint32_t number, struct bytes members);

/* Fetches the node's write verifier again if the channel has written, because a slot migration changes it. */
void channel_refresh_verifier(struct channel *channel);
/* Returns whether the inode has unsynced writes at this shard, and that fetch is waiting for its reply. The wait is
 * limited, because a shard without slots may never return. */
bool channel_awaits_verifier(const struct channel *channel, uint64_t id);
/* Forgets the writes to an inode that has migrated away, unless that fetch may yet show that they were lost. */
void channel_forget_inode(struct channel *channel, uint64_t id);
/* See unsynced_is_lost_at. */
bool channel_has_loss_at(const struct channel *channel, const struct identity *node);

/* Transfers all requests to the router, to which the channel has just been attached. */
void channel_transfer_requests(struct channel *channel, struct router *router);
/* Returns whether the call has failed but its callback has not fired yet. Such a call is not transferred. */
bool channel_is_ending(const struct channel *channel, const struct kv_call *call);

/* Ends the leases until the node replies again, if the cache lease has ended and the node is the cause: `other` has the
 * reply to a much later ping. */
void channel_suspend_if_late(struct channel *channel, const struct channel *other);
bool channel_is_suspended(const struct channel *channel);
/* Returns the duration of the cache lease, or 0 while disconnected. */
int64_t channel_cache_lease_ms(const struct channel *channel);

/* --- resuming in another process (resume.h) --- */

/* Logs every later change under this serial number. Borrows `log`. */
void channel_set_log(struct channel *channel, struct resume_log *log, uint32_t serial);
/* Logs the whole state. */
void channel_save(const struct channel *channel);
/* Applies one of a predecessor's records about unsynced writes. */
void channel_replay(struct channel *channel, const struct resume_record *record);
/* Then restores its last RESUME_SESSION. The channel starts a new session with `new_key` instead if `is_exhausted`, or
 * if the node lacks the option `round`, because new writes would get the cached replies of old ones. */
void channel_restore_session(struct channel *channel, const struct resume_record *record, uint64_t new_key,
                             bool is_exhausted);

#endif
