/* The invariants of the lease table (leases.h). Tests and simulators check them after every step. The programs do not,
 * because the check visits every record; leases.c asserts the parts that take constant time.
 */
#ifndef KV_COHERENCE_LEASES_INVARIANTS_H
#define KV_COHERENCE_LEASES_INVARIANTS_H

#include "kvcore/coherence/leases.h"

/* Aborts if an invariant is violated. Must not be called from a callback of the table. */
void leases_check_invariants(const struct leases *leases);

#endif
