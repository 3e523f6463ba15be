/* What a mount of Redis last saw of the expiry of a key or field. The value outlives the key, so that a write that
 * creates the key again does not make it permanent.
 */
#ifndef KV_FSD_REDIS_EXPIRY_H
#define KV_FSD_REDIS_EXPIRY_H

#include <stdint.h>

enum {
    REDIS_TTL_PERMANENT = -1, /* replies to PTTL */
    REDIS_TTL_MISSING = -2,
    REDIS_TTL_RESTART_MS_MIN = 1000,
};

struct redis_expiry {
    int64_t ttl_ms; /* at `seen_ms`; 0 if there is no expiry */
    uint64_t seen_ms;
    bool is_missing; /* the key or field has since expired or been removed */
};

/* `ttl_ms` is a reply to PTTL or HPTTL. */
static inline void redis_expiry_update(struct redis_expiry *expiry, int64_t ttl_ms, uint64_t now_ms)
{
    if (ttl_ms < REDIS_TTL_PERMANENT)
        expiry->is_missing = true;
    else
        *expiry = (struct redis_expiry){.ttl_ms = ttl_ms < 0 ? 0 : ttl_ms ? ttl_ms : 1, .seen_ms = now_ms};
}

/* Returns the time to live for a value that is written now, or 0 for none. If the expiry has passed, the time to live
 * starts again, because the value would otherwise be lost at once. */
static inline int64_t redis_expiry_ttl_ms(struct redis_expiry expiry, uint64_t now_ms)
{
    int64_t remaining_ms = expiry.ttl_ms - (int64_t)(now_ms - expiry.seen_ms);
    if (!expiry.ttl_ms)
        return 0;
    if (remaining_ms > 0)
        return remaining_ms;
    return expiry.ttl_ms > REDIS_TTL_RESTART_MS_MIN ? expiry.ttl_ms : REDIS_TTL_RESTART_MS_MIN;
}

#endif
