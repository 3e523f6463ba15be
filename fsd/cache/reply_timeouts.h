/* Decides how long the kernel may cache the attributes and the name in a reply. No I/O: the caller collects the facts.
 * timed_names.h grants the timeouts of a primary's names. */
#ifndef KV_FSD_CACHE_REPLY_TIMEOUTS_H
#define KV_FSD_CACHE_REPLY_TIMEOUTS_H

#include "fsd/cache/cache_lease.h"
#include "fsd/cache/inode_state.h"

struct reply_facts {
    uint32_t opcode;
    const struct kv_attr *attr;
    double attr_limit_s; /* until the inode or its permission lease expires; 0 if the store would not report a change */
    const struct cache_lease *lease;
    int64_t now_ms;
    bool has_handles, is_open;
    bool is_uncacheable; /* the inode has a lost lock, or names that may be stale */

    /* The rest is only for a reply with a name. */
    const struct inode_state *state; /* with this reply recorded; NULL without a name */
    double name_limit_s;             /* until the inode expires or the name must time out; may be 0 */
    bool is_shared;                  /* the store is a server */
    bool detects_evictions;          /* see struct kernel_features */
    bool has_notify;
    bool is_new;     /* the kernel has had no other reply with this inode */
    bool had_name;   /* the kernel's dentry of this name has this inode */
    bool is_changed; /* the inode's last reply had another version */
};

struct reply_timeouts {
    double attr_s, name_s;
};

struct reply_timeouts reply_timeouts_decide(const struct reply_facts *facts);
/* Returns whether the name may get a short timeout (timed_names.h). */
bool reply_timeouts_allows_timed_name(const struct reply_facts *facts);

/* Returns whether the kernel applies this reply unchecked. For a getattr or lookup, the kernel checks whether something
 * newer, such as a recall, has arrived since the request. It does not check the attributes in the reply to a write,
 * which may be older than attributes that it has already invalidated. They therefore get a timeout of 0. The kernel
 * sends a getattr at the next use, and the mount's cache serves it. */
bool reply_timeouts_is_unchecked(uint32_t opcode);

#endif
