/* Seekers: guests that have asked for a tunnel, and wait until the scouts know where it is to lead. */
#include "kvcore/proxy/downstream.h"

#include "kvcore/base/error.h"

enum { SEEK_MS = 1000 }; /* covers most failovers, so the client is at the new primary as soon as the proxy is */

static_assert(SEEK_MS < CLIENT_CONNECT_MS, "the client hears the reason before it gives up");

static void on_seek_timer(uv_timer_t *timer) { seekers_review(timer->data); }

/* The node gets the store's password instead of the proxy's, or the user's. It is not told the client's host: it would
 * count on a client there to notice at once when the connection breaks, which behind a proxy it need not. */
static int encode_hello(struct buf *out, struct asker asker, const struct kv_request *hello)
{
    struct kv_request passed = *hello;
    passed.options &= ~(uint64_t)KV_OPT_HOST;
    login_fill_hello(guest_login(asker.guest), &passed);
    return encode_request(out, asker.id, &passed);
}

void seeker_begin(struct asker asker, const struct kv_request *hello)
{
    struct guest *guest = asker.guest;
    struct proxy *proxy = guest->proxy;
    int rc = encode_hello(&guest->aside, asker, hello);
    if (rc < 0) {
        conn_close(&guest->conn, rc);
        return;
    }
    conn_hold(&guest->conn, true);
    guest->seeks = true;
    guest->shard = hello->shard;
    guest->hello_id = asker.id;
    guest->seek_until_ms = uv_now(proxy->loop) + SEEK_MS;
    TAILQ_INSERT_TAIL(&proxy->seekers, guest, seekers);
    uv_timer_start(&proxy->seek_timer, on_seek_timer, 0, 0);
}

void seeker_end(struct guest *guest)
{
    if (guest->seeks)
        TAILQ_REMOVE(&guest->proxy->seekers, guest, seekers);
    guest->seeks = false;
}

static void review(struct guest *guest)
{
    struct proxy *proxy = guest->proxy;
    struct tunnel_end end;
    struct errmsg errmsg;
    if (scouts_find(&proxy->scouts, guest->shard, &end, &errmsg)) {
        seeker_end(guest);
        conn_set_peer_timeout(&guest->conn); /* the proxy does not see which tunnels carry locks */
        tunnel_open(&proxy->tunnels, &guest->conn, guest->visitor.user, guest->shard, &end, &guest->aside);
    } else if (uv_now(proxy->loop) >= guest->seek_until_ms) {
        seeker_end(guest);
        buf_close(&guest->aside);
        guest_refuse((struct asker){guest, guest->hello_id, true}, KV_MOVED, "hello: %s", errmsg.text);
        guest_go_on(guest);
    }
}

void seekers_review(struct proxy *proxy)
{
    for (struct guest *guest = TAILQ_FIRST(&proxy->seekers), *next; guest; guest = next) {
        next = TAILQ_NEXT(guest, seekers);
        review(guest);
    }
    const struct guest *first = TAILQ_FIRST(&proxy->seekers);
    if (first)
        uv_timer_start(&proxy->seek_timer, on_seek_timer, first->seek_until_ms - uv_now(proxy->loop), 0);
}
