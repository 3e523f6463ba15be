/* The interface to the sentinels' shared registers: small named values that change only by compare-and-swap. Each
 * register is linearizable: a call takes effect at one instant between its submission and its callback. There are two
 * implementations: CASPaxos among the sentinels (sentinel/paxos), and etcd (sentinel/etcd).
 *
 * Failed swaps: a swap that fails may have been applied, or may still be applied later. The caller must retry it with
 * the same `request` until it gets a version above the expected one. If that value has the caller's `request`, the swap
 * was applied. If it has another `request` and directly follows the expected version, the swap was not applied.
 * Otherwise the value has changed again, and the outcome is unknown.
 *
 * Members: the list of sentinels is stored with the registers. The configured list is used only for the very first
 * start. After that, members are added and removed one at a time, while the registers stay in use.
 *
 * Callbacks fire exactly once, on the loop's thread, never inside the submitting call, and within REGISTER_CALL_MS,
 * or REGISTER_CHANGE_MS for `add` and `remove`. Slow disks may add up to REGISTER_SLOW_DISK_MS. A call that returns an
 * error (-ENOMEM, KV_BUSY) gets no callback. Arguments are copied.
 */
#ifndef KV_SENTINEL_CORE_REGISTERS_H
#define KV_SENTINEL_CORE_REGISTERS_H

#include "kvcore/topology/membership.h"
#include "kvcore/topology/register_value.h"

enum { REGISTER_CALL_MS = 1000, REGISTER_CHANGE_MS = 30000 };

#define REGISTERS_CLONE_REMEDY "stop the clone and empty its directory; to use it, start it and run `kv sentinel add`"

struct registers;

/* If rc is 0, `value` is the register's value, after the swap if that was applied. Otherwise `reason` is an error
 * message that names the unreachable servers and the remedy. Both are borrowed for the call. */
typedef void registers_on_value(void *user, int rc, const struct register_value *value, const char *reason);
/* `text` is a human-readable result or error message. */
typedef void registers_on_done(void *user, int rc, const char *text);

struct registers_ops {
    int (*get)(struct registers *registers, const char *name, registers_on_value *on_value, void *user);
    /* Stores `value` if the register has the version `expected`. value->version must be higher than `expected`. */
    int (*swap)(struct registers *registers, const char *name, uint64_t expected, const struct register_value *value,
                registers_on_value *on_value, void *user);
    /* Calls on_change whenever the register may have changed, until the registers are freed. The call is only a hint to
     * read the register: it may be late, duplicated, or missing while this sentinel is partitioned. Returns -ENOMEM on
     * failure. */
    int (*watch)(struct registers *registers, const char *name, void (*on_change)(void *user), void *user);
    /* Adds the sentinel at HOST:PORT as a member. It replaces a member at that address that has lost its disk. If the
     * sentinel is a member that has moved, its address is updated. */
    int (*add)(struct registers *registers, const char *address, registers_on_done *on_done, void *user);
    int (*remove)(struct registers *registers, const char *address, registers_on_done *on_done, void *user);
    /* Handles an `acceptor` request from another sentinel, and appends the reply to `out`. Returns -EPROTO or -ENOMEM
     * on failure. NULL if the sentinels store no state. */
    int (*serve)(struct registers *registers, struct bytes request, struct buf *out);
    /* Reports that another sentinel has connected from this host, so a member may have moved there. Call this only
     * while has_missing_members is set. */
    void (*try_host)(struct registers *registers, struct bytes host);
    /* Fails all pending calls with -ECANCELED and frees the registers. on_closed fires when the loop no longer uses
     * them, possibly before this call returns. */
    void (*free)(struct registers *registers, void (*on_closed)(void *user), void *user);
};

/* The implementation keeps these fields up to date. */
struct registers {
    const struct registers_ops *ops;
    /* Unique id of this group of registers. If the registers are lost and the same sentinels bootstrap new ones, the id
     * differs. 0 until they are bootstrapped and reached; calls fail until then. */
    uint64_t id;
    struct sentinel_list sentinels; /* the members, or the configured list while `id` is 0 */
    /* Why this sentinel cannot serve the registers, and the remedy: for example, they are not bootstrapped yet, it is
     * not a member, or its disk is full. "" if it is healthy. */
    char last_error[ERROR_TEXT_BYTES];
    bool is_outside;          /* last_error reports that this sentinel is not a member */
    bool has_missing_members; /* a member does not reply at its listed address */
    /* If not "", this sentinel runs on a copy of the directory of the member at this address. All calls then fail, and
     * the caller must not use `serve`. */
    char clone_of[MEMBER_ADDRESS_BYTES];
    bool is_unverified; /* the sentinel has just started, and may still turn out to be a clone */
};

#endif
