/* A guest: the connection of one client to the proxy, until it ends or becomes a tunnel. downstream.c takes its
 * messages, forward.c passes them on, local_ops.c has what the proxy answers itself, and pending_tunnel.c makes
 * tunnels.
 *
 * SESSIONS. A guest's requests go through the pool, whose session all guests share. At its first request that belongs
 * to a session (classify.h) it gets a client of its own, which carries all its further requests and ends with it. That
 * request is put aside until the earlier ones are answered, or it might overtake them. So is a hello with `shard`.
 *
 * If the own client loses a connection, the store may give the guest's locks to others, and nothing in the protocol
 * could tell a thin client so. A guest that has asked for a lock or a nameless file is therefore closed then, as it
 * would be by the node itself.
 *
 * BACK-PRESSURE. A guest is not read from while its requests under way fill PROXY_WINDOW_BYTES. Each counts with its
 * own bytes and with those of the guest's longest recent answer, so a client that fetches long values and does not read
 * them has few under way. Requests that wait for other clients do not count: the guest must be able to cancel them.
 */
#ifndef KV_PROXY_DOWNSTREAM_H
#define KV_PROXY_DOWNSTREAM_H

#include "kvcore/proxy/proxy.h"

/* One user's client of the store, which that user's guests share. */
struct pool {
    LIST_ENTRY(pool) list;
    struct login login;
    struct client *client; /* NULL: no request has needed it yet */
    uint32_t guests;
    bool is_retired;
};

struct guest {
    struct conn conn;
    struct visitor visitor;
    struct proxy *proxy;
    LIST_ENTRY(guest) list;
    uint64_t number;
    struct pool *pool;             /* its user's; NULL: it is no user, and has the proxy's */
    struct client *own;            /* NULL: its requests go through the pool */
    LIST_HEAD(, forward) forwards; /* its requests under way */
    uint64_t window_bytes;         /* what they count */
    uint64_t answer_bytes;         /* what the next answer is expected to take */
    struct buf aside;              /* the message that was put aside, encoded; of a seeker its hello for the node */
    bool holds;                    /* it has asked for a lock, or for a file without a name */
    bool closed;                   /* the connection is; the guest stays until its requests are answered */
    /* While it is a seeker: */
    bool seeks;
    TAILQ_ENTRY(guest) seekers;
    uint32_t shard, hello_id;
    uint64_t seek_until_ms;
};

/* Whom an answer goes to. */
struct asker {
    struct guest *guest;
    uint32_t id;
    bool listens; /* false: the message was a notification */
};

/* --- downstream.c --- */

/* NULL: out of memory. The caller passes the connection to door_accept. */
struct guest *guest_new(struct proxy *proxy, bool unix_socket);

/* For the door. */
void guest_on_admit(struct visitor *visitor, const struct kv_request *hello);

/* How the guest logs in at the store. */
static inline const struct login *guest_login(const struct guest *guest)
{
    return guest->pool ? &guest->pool->login : &guest->proxy->settings->store.login;
}

/* The client that carries the guest's requests. NULL: out of memory. */
struct client *guest_client(struct guest *guest);

/* The proxy closes: so does the guest, without waiting for the store. */
void guest_dismiss(struct guest *guest);

/* Each sends an answer, if anybody waits for it. guest_answer returns its length. */
size_t guest_answer(struct asker asker, const struct kv_reply *reply);
void guest_refuse(struct asker asker, int code, const char *format, ...) __attribute__((format(printf, 3, 4)));

/* A request has been answered, or the guest is no seeker any more: it goes on, if it can. May free the guest. */
void guest_go_on(struct guest *guest);

/* --- forward.c --- */

/* Passes a request on to the store, and later its answer back. */
void forward_begin(struct asker asker, const struct kv_request *request);

/* Takes back the guest's request with this id, if it waits for other clients. */
void forward_withdraw(struct guest *guest, uint64_t id);

/* The connection has ended: gives up the requests that wait for other clients. The rest is still carried out. */
void forwards_abandon(struct guest *guest);

void forwards_free_spare(struct proxy *proxy);

/* --- local_ops.c --- */

/* Checks the options of a hello. False: it has been refused. */
bool answers_admit(struct asker asker, const struct kv_request *hello);

/* Answers a request of TRIAGE_HERE. */
void answers_give(struct asker asker, const struct kv_request *request);

/* Replies to a ping without forwarding it. */
void answers_pong(struct asker asker);

/* --- pools.c --- */

/* The pool of a user who has logged in with this password. NULL: out of memory. */
struct pool *pool_join(struct proxy *proxy, const char *user, struct bytes password);
/* Accepts NULL. */
void pool_leave(struct pool *pool);

/* The users have changed. */
void pools_retire(struct proxy *proxy);

/* The proxy closes: ends the requests of all pools. */
void pools_close(struct proxy *proxy);

/* --- pending_tunnel.c --- */

/* Makes the guest's connection a tunnel as soon as the shard's primary is known, or refuses the hello after a while. */
void seeker_begin(struct asker asker, const struct kv_request *hello);
void seeker_end(struct guest *guest);

/* The scouts have news. */
void seekers_review(struct proxy *proxy);

#endif
