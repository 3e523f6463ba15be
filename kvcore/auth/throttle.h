/* Rate-limits password guessing. This module does no I/O and is given the time by its caller.
 *
 * Failures are counted per address and user name, so an attacker delays neither other addresses nor other users at the
 * same address. Beyond THROTTLE_NAMES, the further names of an address share one counter. The first THROTTLE_FREE
 * failures cause no delay. After that the delay doubles from THROTTLE_FIRST_MS up to THROTTLE_LAST_MS. A counter
 * expires after THROTTLE_EXPIRY_MS without a failure.
 *
 * The delay applies twice. The error reply is delayed, which slows a client that retries in a loop. An attacker need
 * not wait for that reply, so after a guess no password for that address and name is checked during the delay, not even
 * the correct one. Repeating a recent wrong password does not count as a guess, so a program with an outdated password
 * does not delay other programs on its host.
 */
#ifndef KV_AUTH_THROTTLE_H
#define KV_AUTH_THROTTLE_H

#include <stdint.h>

enum {
    THROTTLE_FREE = 3,
    THROTTLE_FIRST_MS = 125,
    THROTTLE_LAST_MS = 1000,
    THROTTLE_EXPIRY_MS = 60000,
    THROTTLE_NAMES = 8,
    THROTTLE_DIGESTS = 4, /* recent wrong passwords remembered per name */
    THROTTLE_ADDRESSES = 4096,
};

/* Identifies the source of a login. Both fields are keyed hashes, so an attacker cannot choose collisions. */
struct throttle_key {
    uint64_t address, name;
};

/* A zeroed struct has no recorded failures. */
struct throttle {
    struct throttle_address *addresses; /* NULL until the first failure */
};

void throttle_close(struct throttle *throttle);

/* Returns the earliest time at which a password for this key may be checked. */
uint64_t throttle_due_ms(const struct throttle *throttle, struct throttle_key key);

/* Returns whether a login from this address has failed recently. */
bool throttle_has_failed(const struct throttle *throttle, uint64_t address, uint64_t now_ms);

/* Returns whether the password with this digest was recently rejected. */
bool throttle_is_known_wrong(const struct throttle *throttle, struct throttle_key key, uint64_t digest);

/* Records a wrong password and returns the delay for the error reply, in milliseconds. A digest of 0 means unknown, and
 * always counts as a guess. */
uint32_t throttle_fail(struct throttle *throttle, struct throttle_key key, uint64_t digest, uint64_t now_ms);

#endif
