/* What channel.c and channel_leases.c share. */
#ifndef KV_CLIENT_CHANNEL_INTERNAL_H
#define KV_CLIENT_CHANNEL_INTERNAL_H

#include "kvcore/client/channel.h"
#include "kvcore/client/lease.h"
#include "kvcore/client/link/primary_conn.h"
#include "kvcore/client/pending.h"
#include "kvcore/os/boottime_timer.h"

/* Two invariants between turns of the loop. While the uplink is up, a request waits only if may_send forbids appending
 * it to the connection. A request that has ended, but whose caller has not been told, is in table.ending, and the
 * `teller` timer is set: so no callback fires inside submit or cancel. */
enum told { TOLD_NOTHING, TOLD_DOWN, TOLD_UP };

struct channel {
    struct backend backend; /* first, so that a pointer to it is one to the channel */
    uv_loop_t *loop;
    struct client_options options;
    const char *(*refusal_of)(void *user, const struct identity *willing, bool is_same_node);
    void (*on_identity)(void *user, const struct identity *identity, bool is_new);
    void (*on_stamp)(void *user);
    void (*on_down)(void *user);
    char *text;    /* the address, for messages */
    uint64_t root; /* see subtree_root.h; 0: the store's */
    struct primary_conn uplink;
    struct pending_table table;
    uv_timer_t deadline; /* set while any request has a deadline; may fire too early, never too late */
    uv_timer_t teller;
    struct boottime_timer lease_alarm; /* only used if the channel asks for leases */
    struct lease lease;
    struct kv_call ping; /* in flight while ping_sent_ms is not 0 */
    int64_t ping_sent_ms;
    enum told told; /* the state that on_state was last told */
    bool ever_up;
    unsigned gathered;  /* requests in the connection's output buffer */
    bool is_greeted;    /* inside on_identity of a new connection: nothing may be sent before the session is seen to */
    bool is_routed;     /* a router stands before it, whose caller may trust the leases of other channels */
    bool has_locked;    /* see channel_mind_locks */
    bool was_forgotten; /* the node had forgotten the session, and the caller has not checked its locks since */
    bool given_up;      /* channel_give_up was called */
    bool closing;
    int down_code; /* error of the last failed attempt or broken connection */
    int refused;   /* error that ends every request until a later attempt succeeds; 0: none */
    unsigned open;
    struct kv_reply refusal; /* the reply of submit while requests are refused */
    void (*on_closed)(void *user);
    void *on_closed_user;
};

/* --- channel_leases.c --- */

/* The connection is up, or gone: the leases begin, if the node grants any, or end. */
void channel_lease_up(struct channel *channel);
void channel_lease_down(struct channel *channel);
/* Has the node granted leases, and may the session have expired there by now? */
bool channel_lease_is_over(const struct channel *channel);
/* Renews the leases, unless a renewal is in flight. */
void channel_lease_ping(struct channel *channel);
void channel_on_lease_alarm(struct boottime_timer *alarm);

#endif
