/* The invariants of a lock table (locks.h). Tests and simulators check them after every step. The programs do not,
 * because the check visits every lock and request; locks.c asserts the parts that take constant time.
 */
#ifndef KV_LOCKS_LOCKS_INVARIANTS_H
#define KV_LOCKS_LOCKS_INVARIANTS_H

#include "kvcore/locks/locks.h"

/* Aborts if an invariant is violated. Must not be called from a callback of the table. */
void locks_check_invariants(const struct locks *locks);

#endif
