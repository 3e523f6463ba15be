/* The registers that sentinels share: small values by name, which change by compare-and-swap alone. Each is
 * linearizable: a call takes effect at one moment between its start and its callback. Two implementations stand behind
 * this interface, one in which the sentinels are the acceptors of CASPaxos, and one on etcd.
 *
 * A SWAP THAT FAILS may have happened all the same, or still happen later. Its author repeats it, with the same
 * `request`, until it is told a version above the one that it expected. If that value has its request, the swap has
 * happened. If it has another one and comes directly behind the expected version, it has not. Otherwise the value has
 * changed again since, and nobody knows.
 *
 * THE SENTINELS that share the registers are listed in them. The list of the configuration counts for the very first
 * start only; from then on members are added and removed one at a time, while the registers are in use.
 *
 * Callbacks fire exactly once, on the loop's thread, never inside the call that submits them, and within
 * REGISTER_PATIENCE_MS; those of `add` and `remove` within REGISTER_CHANGE_MS. A call that returns an error (-ENOMEM,
 * KV_BUSY) has no callback. Arguments are copied.
 */
#ifndef KV_SENTINEL_CORE_REGISTERS_H
#define KV_SENTINEL_CORE_REGISTERS_H

#include "kvcore/topology/membership.h"
#include "kvcore/topology/register_value.h"

enum { REGISTER_PATIENCE_MS = 1000, REGISTER_CHANGE_MS = 30000 };

struct registers;

/* rc 0: `value` is what the register holds, after the swap if that has happened. Else `why` is a sentence that says
 * what to do, and names those who are missing. Both are borrowed for the call. */
typedef void registers_on_value(void *user, int rc, const struct register_value *value, const char *why);
/* `text`: what was done, or why not. */
typedef void registers_on_done(void *user, int rc, const char *text);

struct registers_ops {
    int (*get)(struct registers *registers, const char *name, registers_on_value *on_value, void *user);
    /* Stores `value` if the register has the version `expected`. value->version is higher than that. */
    int (*swap)(struct registers *registers, const char *name, uint64_t expected, const struct register_value *value,
                registers_on_value *on_value, void *user);
    /* Calls on_change whenever this register may have changed, until the registers are closed. That is a hint to get
     * it: a change may be told late, twice or, while this sentinel is cut off, not at all. -ENOMEM. */
    int (*watch)(struct registers *registers, const char *name, void (*on_change)(void *user), void *user);
    /* Makes the sentinel at HOST:PORT a member. It takes the place of a member at that address whose disk was lost; a
     * member that has moved there gets that address. */
    int (*add)(struct registers *registers, const char *address, registers_on_done *on_done, void *user);
    int (*remove)(struct registers *registers, const char *address, registers_on_done *on_done, void *user);
    /* Answers the operation `acceptor` of another sentinel: appends the answer to `out`. -EPROTO, -ENOMEM. NULL where
     * the sentinels keep no state. */
    int (*serve)(struct registers *registers, struct bytes request, struct buf *out);
    /* Another sentinel has connected from this host, so a member may have moved there. Only with `seeks_members`. */
    void (*try_host)(struct registers *registers, struct bytes host);
    /* Ends all calls with -ECANCELED, and frees the registers. on_closed fires when the loop no longer uses them,
     * perhaps before this returns. */
    void (*free)(struct registers *registers, void (*on_closed)(void *user), void *user);
};

/* The implementation keeps the fields up to date. */
struct registers {
    const struct registers_ops *ops;
    /* Tells these registers from all others, also from those that the same sentinels found after these were lost. 0:
     * they were not founded or reached yet, and calls fail. */
    uint64_t id;
    struct sentinel_list sentinels; /* the members; while `id` is 0 those of the configuration */
    /* Why this sentinel is no help in keeping the registers, and what to do: they wait to be founded, it is no member,
     * its disk is full. "": it is well. */
    char trouble[ERROR_TEXT_BYTES];
    bool seeks_members; /* a member does not reply at its address */
};

#endif
