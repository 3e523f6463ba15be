/* Checks periodically that a node can use the bucket: it reads the owner (owner.h), and then writes, reads and deletes
 * a probe. A primary also makes itself the owner. A replica needs no bucket, and checks only to show that it could
 * serve after a failover. Its user runs the jobs, so it does no I/O.
 */
#ifndef KV_BUCKET_CHECKER_H
#define KV_BUCKET_CHECKER_H

#include "kvcore/bucket/bucket_job.h"

enum {
    CHECK_PERIOD_MS = 30000,
    CHECK_RETRY_MS = 1000,
    CHECK_PROBE_RETRY_MS = 5000,
    CHECK_TIMEOUT_MS = 30000,
    CHECK_GRACE_MS = 10000, /* a new primary has this long to write the owner, before a replica reports an error */
};

struct checker {
    struct bucket_owner self;
    enum bucket_claim claim;
    bool is_confirmed; /* the owner is this primary, or for a replica the primary of its epoch */
    bool has_result;   /* a check has ended since `self` was set */
    struct bucket_error error;
    /* The fields below are private. */
    bool is_running, is_outdated; /* the latter: the running check began before checker_restart */
    int64_t since_ms, started_ms, due_ms;
};

/* Sets the node's identity, which starts a check if it has changed. A zeroed checker needs this call first. */
void checker_set_self(struct checker *checker, const struct bucket_owner *self, int64_t now_ms);
/* Starts the next check within CHECK_RETRY_MS of the last one. */
void checker_hurry(struct checker *checker);
/* Likewise, and clears has_result until that check has ended. */
void checker_restart(struct checker *checker);

/* Returns the job to run now, or NULL. */
struct bucket_job *checker_run(struct checker *checker, int64_t now_ms);
void checker_complete(struct checker *checker, const struct bucket_job *job, int64_t now_ms);

#endif
