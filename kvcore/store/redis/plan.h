/* Adds up the memory that several writes need, so that MSET and a transaction are admitted as a whole, before their
 * first effect. Each write is estimated against the current tree. Internal to the store. */
#ifndef KV_STORE_REDIS_PLAN_H
#define KV_STORE_REDIS_PLAN_H

#include "kvcore/store/redis/key.h"

struct redis_plan {
    struct redis_call *call;
    struct buf *new_keys; /* a struct planned_key for each; this is store->scratch[0] */
    uint64_t bytes;
    uint64_t longest_bytes; /* the longest value so far, which a later COPY may duplicate */
    uint64_t copied_bytes;  /* the values that COPY duplicates, which the request's size does not show */
    /* The largest xattrs of a renamed file so far. Any later set may find that file under its key, and copy them. */
    uint64_t xattr_memory_bytes, xattr_record_bytes;
    uint64_t moved_bytes;   /* the largest charge of a source so far, which a later command may move on */
    uint64_t written_bytes; /* the most that APPEND and SETRANGE have added to a file so far */
    bool has_renames;
};

struct redis_plan redis_plan_begin(struct redis_call *call);

/* Adds the replacement of a value. Fails the command if that would fail for another reason than memory. */
int redis_plan_set(struct redis_plan *plan, const struct redis_key *key, uint64_t value_len);

/* Adds the current command of a transaction. A command that is going to fail adds nothing, and SELECT changes
 * call->database. Returns 0 or -ENOMEM. */
int redis_plan_command(struct redis_plan *plan);

/* Returns the result of exec_admit_planned. */
int redis_plan_admit(struct redis_plan *plan);

#endif
