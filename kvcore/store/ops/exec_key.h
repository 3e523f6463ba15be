/* Helpers of the key operations that other handlers also use. Internal to the store. */
#ifndef KV_STORE_OPS_EXEC_KEY_H
#define KV_STORE_OPS_EXEC_KEY_H

#include "kvcore/store/exec/exec.h"

/* Returns KV_VERSION if the option `if_version` differs from the inode's version. A missing inode (NULL) has version
 * 0. */
int exec_check_version(struct exec *exec, const struct inode *inode);

/* Replaces the value of the looked-up file, creating the file and its parents if they are missing. Returns -EISDIR or
 * -EINVAL if the inode is not a regular file. */
int exec_set_at(struct exec *exec, struct lookup_result *lookup, struct bytes value, struct inode **ret_inode);

/* Applies an EFFECT_WRITE that has been admitted. The file may move in memory. */
int exec_write_value(struct exec *exec, struct inode *inode, uint64_t offset, struct bytes value,
                     struct inode **ret_inode);

/* Sets the expiry after a `set`. INT64_MAX means that the request has no time to live: the file then gets its
 * directory's default or, as in Redis, loses its old expiry. */
int exec_replace_expiry(struct exec *exec, struct inode **inode, int64_t expires_ns);
/* Makes the inode expire in `ttl_ms`. A value of 0 or less removes it immediately. Returns -EINVAL if the value is out
 * of range. */
int exec_set_ttl(struct exec *exec, struct inode *inode, int64_t ttl_ms);

/* One key of a request that sets many (exec_many.c). */
struct planned_key {
    struct bytes key;        /* must be first; empty if the reference is not a key */
    const struct inode *dir; /* the deepest directory of the key that exists */
    size_t missing_from;     /* offset of the first missing parent in the key; the key's length if there is none */
    size_t parent_count;     /* missing parents */
    uint64_t parent_cost;    /* minimum memory for one missing parent */
    const struct planned_key *prefix; /* after sorting: the longest other key that is a prefix of this one */
};

struct planned_key exec_plan_key(struct bytes key, const struct lookup_result *lookup);
/* Admits the keys together, given the sum of the memory that each needs alone: shared parents are created once.
 * Charges for those parents, but not for the files (charges.h). Sorts the keys. Returns the result of exec_admit, or
 * -E2BIG with a message beyond NEW_PARENTS_MAX. */
int exec_admit_planned(struct exec *exec, struct planned_key *keys, size_t count, uint64_t sum_bytes);

#endif
