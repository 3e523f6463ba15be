/* Converts the times in Redis commands to the expiry clock (expiry_clock.h). Internal to the store. */
#ifndef KV_STORE_REDIS_EXPIRY_H
#define KV_STORE_REDIS_EXPIRY_H

#include "kvcore/store/redis/call.h"

enum redis_time_flag {
    REDIS_TIME_MS = 1,       /* milliseconds instead of seconds */
    REDIS_TIME_UNIX = 2,     /* a Unix time instead of a time to live */
    REDIS_TIME_POSITIVE = 4, /* zero and negative numbers are errors */
};

/* Parses a time, or fails the command as Redis does. Any time that has passed becomes the current time. The clock ends
 * in 2262, so any time after 2250 becomes the start of that year. */
int redis_parse_expiry(struct redis_call *call, struct bytes text, unsigned flags, int64_t *ret_expires_ns);

#endif
