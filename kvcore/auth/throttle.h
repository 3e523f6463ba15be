/* Slows down the guessing of passwords. Pure.
 *
 * It counts for each address and name. So a guesser holds up nobody at another address, and at its own nobody with
 * another name; only beyond THROTTLE_NAMES do the further names of an address share one count. The first THROTTLE_FREE
 * failures cost nothing. Then the wait doubles from THROTTLE_FIRST_MS to THROTTLE_LAST_MS.
 * A count is forgotten after THROTTLE_KEPT_MS without a failure.
 *
 * Two things wait. The refusal of a wrong password does, which slows a client that tries in a loop. But a guesser need
 * not wait for a refusal; so after a guess no password for that address and name is checked for as long, not even the
 * right one. A wrong password that was tried just before is no guess. So a program with an outdated password does not
 * hold up its neighbours on the host.
 */
#ifndef KV_AUTH_THROTTLE_H
#define KV_AUTH_THROTTLE_H

#include <stdbool.h>
#include <stdint.h>

enum {
    THROTTLE_FREE = 3,
    THROTTLE_FIRST_MS = 125,
    THROTTLE_LAST_MS = 1000,
    THROTTLE_KEPT_MS = 60000,
    THROTTLE_NAMES = 8,
    THROTTLE_WRONG_ONES = 4, /* that are remembered for each name */
    THROTTLE_ADDRESSES = 4096,
};

/* Who tries. Both are hashes with a secret key, so that nobody can choose what collides. */
struct throttle_key {
    uint64_t address, name;
};

/* Zeroed: nobody has failed. */
struct throttle {
    struct throttle_address *addresses; /* NULL until the first failure */
};

void throttle_close(struct throttle *throttle);

/* No password is to be checked before this time. */
uint64_t throttle_due_ms(const struct throttle *throttle, struct throttle_key key);

/* Has a password from this address been wrong lately? */
bool throttle_has_failed(const struct throttle *throttle, uint64_t address, uint64_t now_ms);

/* Was the password with this digest wrong a moment ago? */
bool throttle_knows_wrong(const struct throttle *throttle, struct throttle_key key, uint64_t digest);

/* The password with this digest is wrong; 0: it has none, and is a guess in any case. Returns how long the refusal is
 * to wait. */
uint32_t throttle_fail(struct throttle *throttle, struct throttle_key key, uint64_t digest, uint64_t now_ms);

#endif
