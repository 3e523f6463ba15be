/* One connection to the node that serves a shard, with many requests on it. client.h says how requests fare on it: a
 * client of a single shard is a channel, and a client of many has a channel to each (router.h).
 */
#ifndef KV_CLIENT_CHANNEL_H
#define KV_CLIENT_CHANNEL_H

#include "kvcore/base/errmsg.h"
#include "kvcore/client/client.h"
#include "kvcore/client/link/identity_check.h"
#include "kvcore/client/route/router.h"

struct channel;
struct primary_conn;

struct channel_options {
    struct client_options client; /* its `user` goes to the callbacks below, too; on_map is not used */
    const char *text;             /* what messages call the channel; NULL: its address */
    uint64_t session;             /* the key under which a lasting session is to begin; 0: any */
    uint32_t tunnel;              /* not 0: the address is a proxy's, and the channel leads through it to this shard */
    /* Why a willing node must not serve the channel; NULL: it may. A static text. */
    const char *(*refusal)(void *user, const struct identity *willing, bool is_same_node);
    bool is_choosy;    /* `refusal` may refuse from the start: no session begins before the node has said who it is */
    bool checks_store; /* see primary_conn.h */
    const struct primary_conn *inherits; /* see primary_conn_inherit; borrowed for the call */
    /* The node has said who it is: `is_new` on a new connection, before anything is sent; later from time to time. */
    void (*on_identity)(void *user, const struct identity *identity, bool is_new);
    /* An answer with a stamp is about to be delivered. */
    void (*on_stamp)(void *user);
    /* A connection broke, or a round of attempts has failed. */
    void (*on_down)(void *user);
};

/* As client_new, client_give_up and client_free. */
int channel_new(uv_loop_t *loop, const struct address *address, const struct channel_options *options,
                struct channel **ret_channel);
void channel_give_up(struct channel *channel);
void channel_free(struct channel *channel, void (*on_closed)(void *user), void *user);

/* Breaks the connection, if there is one, as if the node had. The channel then connects again. */
void channel_break(struct channel *channel, const char *why);

/* As the functions of client.h with these names. */
struct backend *channel_backend(struct channel *channel);
void channel_recalled(struct channel *channel, uint64_t ticket);
void channel_tell(struct channel *channel, const struct kv_request *request);
void channel_confirm_locks(struct channel *channel);
void channel_check_lease(struct channel *channel);
bool channel_node(const struct channel *channel, struct address_node *ret_node);
bool channel_lacks_primary(const struct channel *channel);
void channel_set_root(struct channel *channel, uint64_t id);

const struct primary_conn *channel_uplink(const struct channel *channel);

/* Does the node at the other end grant leases? A proxy and a replica do not. */
bool channel_has_leases(const struct channel *channel);
/* Has an attempt to connect succeeded or failed? */
bool channel_has_tried(const struct channel *channel);
/* What client_await returns, after `timeout_ms`. */
int channel_outcome(const struct channel *channel, uint32_t timeout_ms, struct errmsg *errmsg);

/* The key of the lasting session; 0: there is none. */
uint64_t channel_session(const struct channel *channel);
/* Asks the node who it is now; on_identity follows. */
void channel_ask_identity(struct channel *channel);
/* The session may have locks from now on. So the channel keeps asking who its node is, also while no request waits: it
 * must follow a failover, and hear of new shards, before the locks' term is over. */
void channel_mind_locks(struct channel *channel);
/* The shard has this name in messages, and these members: HOST:PORT of each, with spaces between them. A tunnel leads
 * to `number` from now on. */
void channel_describe(struct channel *channel, const char *text, uint32_t number, struct bytes members);

/* Gives all requests to the router, to which the channel has just been attached. */
void channel_hand_over(struct channel *channel, struct router *router);
/* Has the call ended, and is about to be told? Such a call is not handed over. */
bool channel_is_ending(const struct channel *channel, const struct kv_call *call);

#endif
