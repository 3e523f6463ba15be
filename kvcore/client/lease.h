/* Tracks until when a client's leases, and so its cached data, are valid. No I/O: the caller supplies all times.
 *
 * The server renews a session's leases whenever it receives a message from the session. The client knows only that this
 * happened after it sent the message, so a reply proves that the leases last for one lease duration T from the time of
 * sending. As a safety margin the client treats them as expired T/10 earlier. It sends a ping every T/3.
 *
 *    hello sent       ping sent        ping sent
 *        |----- T/3 ------|----- T/3 ------|
 *        |---------------- T - margin ----------------|                  valid because of hello
 *                         |---------------- T - margin ----------------| valid because of the first ping
 *
 * A client that has promised a cache lease C uses its cached data only until C - C/5 after a ping was sent. It sends
 * a ping every C/4, without waiting for the previous reply.
 */
#ifndef KV_CLIENT_LEASE_H
#define KV_CLIENT_LEASE_H

#include <stdint.h>

/* A zeroed struct means that the client has no leases. */
struct lease {
    int64_t duration_ms; /* 0 if the server grants no leases or the client is disconnected */
    int64_t until_ms;    /* end of validity */
    int64_t ping_ms;     /* when to send the next ping */
    int64_t renewed_ms;  /* when the last message was sent that has renewed the leases */
    bool held;
    bool is_suspended; /* `held` is false only because the cache lease has ended */
};

/* Records a reply to a message sent at sent_ms, and returns whether the leases are valid now. A reply that is too late
 * to extend them does not end them: lease_check_expiry does that, and reports it. */
static inline bool lease_renew(struct lease *lease, int64_t sent_ms, int64_t now_ms)
{
    int64_t until_ms = sent_ms + lease->duration_ms - lease->duration_ms / 10;
    if (!lease->duration_ms)
        return false;
    lease->until_ms = until_ms > lease->until_ms ? until_ms : lease->until_ms;
    lease->renewed_ms = sent_ms > lease->renewed_ms ? sent_ms : lease->renewed_ms;
    lease->held = lease->held || now_ms < lease->until_ms;
    return now_ms < lease->until_ms;
}

static inline bool lease_begin(struct lease *lease, int64_t duration_ms, int64_t sent_ms, int64_t now_ms)
{
    *lease = (struct lease){.duration_ms = duration_ms, .ping_ms = now_ms + duration_ms / 3};
    return lease_renew(lease, sent_ms, now_ms);
}

/* Returns the cache lease to obey from now on, or 0 for none. It never grows, because the next primary may rely on an
 * earlier promise. A distant client declines the offer, because its renewals would arrive too late. */
static inline int64_t lease_choose_cache_ms(int64_t promised_ms, int64_t offered_ms, int64_t round_trip_ms)
{
    bool accepts = offered_ms && 10 * round_trip_ms <= 3 * offered_ms && (!promised_ms || offered_ms < promised_ms);
    return accepts ? offered_ms : promised_ms;
}

/* Returns until when cached data may be used under a cache lease of `cache_ms`, which may be 0. */
static inline int64_t lease_cache_end_ms(const struct lease *lease, int64_t cache_ms)
{
    int64_t end_ms = lease->renewed_ms + cache_ms - cache_ms / 5;
    return cache_ms && end_ms < lease->until_ms ? end_ms : lease->until_ms;
}

static inline void lease_end(struct lease *lease) { *lease = (struct lease){0}; }

/* Ends the leases if their time is up. Returns true once per expiry. */
static inline bool lease_check_expiry(struct lease *lease, int64_t now_ms)
{
    bool has_expired = lease->held && now_ms >= lease->until_ms;
    lease->held = lease->held && !has_expired;
    return has_expired;
}

/* Returns whether a ping is due, and if so schedules the next one. */
static inline bool lease_check_ping(struct lease *lease, int64_t now_ms)
{
    bool is_due = lease->duration_ms && now_ms >= lease->ping_ms;
    if (is_due)
        lease->ping_ms = now_ms + lease->duration_ms / 3;
    return is_due;
}

/* Returns when to call lease_check_expiry and lease_check_ping next. Requires duration_ms != 0. */
static inline int64_t lease_next_ms(const struct lease *lease)
{
    return lease->held && lease->until_ms < lease->ping_ms ? lease->until_ms : lease->ping_ms;
}

#endif
