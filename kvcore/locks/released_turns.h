/* Remembers the mapped files whose last turn has ended with an unlock, so that their memory is valid. Does no I/O.
 *
 * A program whose exclusive lock has failed concludes that the memory is in use, and requests a shared lock without
 * rebuilding it. If the file is free by then, the holder has either closed it or died. The table records the harmless
 * case, so a node that has forgotten a file rejects a request instead of exposing half-written memory.
 */
#ifndef KV_LOCKS_RELEASED_TURNS_H
#define KV_LOCKS_RELEASED_TURNS_H

#include <stddef.h>
#include <stdint.h>

enum {
    LOCK_TURN_TRUSTS_MEMORY = 4, /* added to the enum lock_turn of such a shared request; part of the protocol */
    LOCK_TURN_IS_STALE = 8,      /* the mode of an unlock that reports a failed write-back; part of the protocol */
    RELEASED_TURNS_MAX = 256,
};

/* Another node may have granted locks on the file if the shard's epoch or the slot map has changed. */
struct released_turn {
    uint64_t id, epoch, map_version;
};

/* A zeroed struct is an empty table. */
struct released_turns {
    struct released_turn entries[RELEASED_TURNS_MAX]; /* oldest first */
    size_t count;
};

/* A full table drops its oldest entry. */
void released_turns_add(struct released_turns *turns, struct released_turn turn);
/* Call this for every grant of a record lock. */
void released_turns_remove(struct released_turns *turns, uint64_t id);
bool released_turns_has(const struct released_turns *turns, struct released_turn turn);

#endif
