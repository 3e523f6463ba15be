/* One request to a bucket. The tier creates it, a thread runs it, and the tier gets it back with its result. A job owns
 * all that it refers to, so a thread that hangs may outlive the tier.
 */
#ifndef KV_BUCKET_BUCKET_JOB_H
#define KV_BUCKET_BUCKET_JOB_H

#include "kvcore/base/limits.h"
#include "kvcore/bucket/bucket.h"
#include "kvcore/bucket/owner.h"

#include <sys/queue.h>

enum bucket_verb { BUCKET_PUT, BUCKET_GET, BUCKET_LIST, BUCKET_DELETE, BUCKET_CHECK, BUCKET_VERBS };

/* What a CHECK does with the object `owner`. */
enum bucket_claim {
    BUCKET_CLAIM_OWN,   /* a primary replaces an owner that yields to it, and fails with -EBUSY on any other */
    BUCKET_CLAIM_FORCE, /* the operator has said that no other copy of the store will run */
    BUCKET_CLAIM_NONE,  /* a replica fails with -ESTALE unless its primary is the owner */
};

struct bucket_error {
    int code;                      /* a negative errno, or 0 */
    const char *action;            /* static text that completes "cannot ... the bucket"; may be NULL */
    char detail[ERROR_TEXT_BYTES]; /* the bucket's own message, or "" */
};

struct bucket_job {
    enum bucket_verb verb;
    uint64_t id; /* of the object, or for LIST the partition */
    /* The object's bytes, for which a GET has allocated space. For DELETE, and after LIST, an array of ids; those of a
     * listing are sorted. */
    struct buf data;
    uint64_t checksum;  /* PUT sets it, and GET verifies it */
    uint64_t log_bytes; /* see bucket_ops.put */
    int64_t submitted_ns;

    struct bucket_owner self; /* the node that has submitted the job */
    enum bucket_claim claim;
    unsigned series; /* of the store's objects; with may_create, a CHECK sets it to that of the bucket */
    bool may_create; /* the store has no objects and cannot upload any, so a missing bucket is a new one */
    bool has_owner;  /* a CHECK has found or written the right owner, even if its probe has failed */

    int rc; /* after a GET, -EBADMSG also for a wrong checksum */
    const char *action;
    char detail[ERROR_TEXT_BYTES]; /* both as in struct bucket_error */
    STAILQ_ENTRY(bucket_job) link;
};

/* Returns a job with `length` uninitialized bytes of data, or NULL if out of memory. */
struct bucket_job *bucket_job_new(enum bucket_verb verb, uint64_t id, size_t length);
void bucket_job_free(struct bucket_job *job);

/* Executes the job, and sets job->rc. Blocks. */
void bucket_job_run(struct bucket_job *job, struct bucket *bucket);

/* Returns whether the result of a LIST has this id. */
bool bucket_job_lists(const struct bucket_job *job, uint64_t id);

struct bucket_error bucket_job_error(const struct bucket_job *job);

#endif
