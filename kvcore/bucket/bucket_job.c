#include "kvcore/bucket/bucket_job.h"

#include "kvcore/base/buf_array.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <xxhash.h>

struct bucket_job *bucket_job_new(enum bucket_verb verb, uint64_t id, size_t length)
{
    struct bucket_job *job = malloc(sizeof *job);
    char *data = length ? malloc(length) : NULL;
    if (!job || (length && !data)) {
        free(job);
        free(data);
        return NULL;
    }
    *job = (struct bucket_job){.verb = verb, .id = id, .data = {.data = data, .len = length, .capacity = length}};
    return job;
}

void bucket_job_free(struct bucket_job *job)
{
    buf_close(&job->data);
    free(job);
}

static int compare_ids(const void *a, const void *b)
{
    uint64_t one = *(const uint64_t *)a, other = *(const uint64_t *)b;
    return (one > other) - (one < other);
}

bool bucket_job_lists(const struct bucket_job *job, uint64_t id)
{
    return job->data.len && bsearch(&id, job->data.data, job->data.len / sizeof id, sizeof id, compare_ids);
}

struct bucket_error bucket_job_error(const struct bucket_job *job)
{
    struct bucket_error error = {.code = job->rc, .action = job->action};
    memcpy(error.detail, job->detail, sizeof error.detail);
    return error;
}

/* --- the owner --- */

/* Returns -ENODEV if this location has not received the store's objects. An emptied `owner` yields a zeroed struct. */
static int read_owner(struct bucket_job *job, struct bucket *bucket, struct bucket_owner *ret_owner,
                      struct errmsg *errmsg)
{
    char text[OWNER_BYTES];
    int rc = bucket->ops->get(bucket, OWNER_NAME, text, sizeof text, errmsg);
    *ret_owner = rc == 0 ? owner_decode(text) : (struct bucket_owner){0};
    if (!ret_owner->node)
        return rc == -ENOENT ? -ENODEV : rc == -EBADMSG ? 0 : rc;

    /* Any series suits a store without objects. A replica recognizes its primary's bucket by the epoch. */
    if (job->may_create || job->claim == BUCKET_CLAIM_NONE)
        job->series = owner_decode_series(text);
    if (job->series != owner_decode_series(text))
        return errmsg_set(errmsg, -ENODEV,
                          "the store's objects were uploaded to another location; mount their disk, check the setting "
                          "bucket or, if they are lost, empty `owner`");
    return 0;
}

/* An object is lost only if this is the store's bucket. A web server may send one page for every name. */
static int require_owner(struct bucket_job *job, struct bucket *bucket, struct errmsg *errmsg)
{
    struct bucket_owner owner;
    int rc = read_owner(job, bucket, &owner, errmsg);
    return rc == 0 && !owner.node ? -ENODEV : rc;
}

/* The series depends only on the location, so a former primary's late write of a new `owner` cannot change it. */
static int create_bucket(struct bucket_job *job, struct bucket *bucket)
{
    uint64_t hash = 0;
    int rc = bucket->ops->create ? bucket->ops->create(bucket, &hash) : 0;
    job->series = bucket_series_of(hash);
    return rc;
}

static int claim_bucket(struct bucket_job *job, struct bucket *bucket, struct errmsg *errmsg)
{
    struct bucket_owner owner;
    int rc = read_owner(job, bucket, &owner, errmsg);
    bool has_no_owner = rc == -ENODEV || (rc == 0 && !owner.node);
    if (has_no_owner && job->may_create)
        rc = create_bucket(job, bucket);
    if (rc < 0 || owner_equal(&owner, &job->self))
        return rc;
    if (job->claim != BUCKET_CLAIM_FORCE && !owner_yields_to(&owner, &job->self))
        return -EBUSY;

    char text[OWNER_BYTES + 1];
    owner_encode(&job->self, job->series, text);
    job->action = "write to";
    return bucket->ops->put(bucket, OWNER_NAME, bytes_make(text, OWNER_BYTES), 0, errmsg);
}

/* The epoch shows that this is the primary's bucket, and not one that this node has used alone as a primary. */
static int find_primary(struct bucket_job *job, struct bucket *bucket, struct errmsg *errmsg)
{
    struct bucket_owner owner;
    int rc = read_owner(job, bucket, &owner, errmsg);
    if (rc < 0 && (rc != -ENODEV || errmsg->text[0]))
        return rc;
    return owner.shard && owner.shard == job->self.shard && owner.epoch >= job->self.epoch ? 0 : -ESTALE;
}

static int probe(struct bucket_job *job, struct bucket *bucket, struct errmsg *errmsg)
{
    char name[BUCKET_NAME_BYTES], copy[BUCKET_NAME_BYTES];
    size_t length = (size_t)snprintf(name, sizeof name, "probe-%016" PRIx64, job->self.node);
    job->action = "write to";
    int rc = bucket->ops->put(bucket, name, bytes_make(name, length), 0, errmsg);
    if (rc < 0)
        return rc;

    job->action = "read from";
    rc = bucket->ops->get(bucket, name, copy, length, errmsg);
    if (rc < 0)
        return rc;

    job->action = "delete from";
    return bucket->ops->remove(bucket, name, errmsg);
}

static int run_check(struct bucket_job *job, struct bucket *bucket, struct errmsg *errmsg)
{
    int rc = job->claim == BUCKET_CLAIM_NONE ? find_primary(job, bucket, errmsg) : claim_bucket(job, bucket, errmsg);
    job->has_owner = rc == 0;
    return rc < 0 ? rc : probe(job, bucket, errmsg);
}

/* --- objects --- */

static int run_put(struct bucket_job *job, struct bucket *bucket, struct errmsg *errmsg)
{
    char name[BUCKET_NAME_BYTES];
    bucket_format_name(job->id, name);
    job->checksum = XXH3_64bits(job->data.data, job->data.len);

    /* A disk may be mounted or unmounted before the upload or during it. With S3, these reads would only cost. */
    int rc = bucket->can_be_unmounted ? require_owner(job, bucket, errmsg) : 0;
    if (rc == 0)
        rc = bucket->ops->put(bucket, name, buf_bytes(&job->data), job->log_bytes, errmsg);
    return rc == 0 && bucket->can_be_unmounted ? require_owner(job, bucket, errmsg) : rc;
}

static int run_get(struct bucket_job *job, struct bucket *bucket, struct errmsg *errmsg)
{
    char name[BUCKET_NAME_BYTES];
    bucket_format_name(job->id, name);

    /* A disk may have been mounted since the first attempt, so only a miss between two reads of `owner` is a loss. */
    for (unsigned attempts = bucket->can_be_unmounted ? 2 : 1;;) {
        int rc = bucket->ops->get(bucket, name, job->data.data, job->data.len, errmsg);
        if (rc == 0 && XXH3_64bits(job->data.data, job->data.len) != job->checksum)
            rc = -EBADMSG;
        if (rc != -ENOENT && rc != -EBADMSG)
            return rc;

        int owner_rc = require_owner(job, bucket, errmsg);
        if (owner_rc < 0)
            return owner_rc;
        if (--attempts == 0)
            return rc;
    }
}

static int run_list(struct bucket_job *job, struct bucket *bucket, struct errmsg *errmsg)
{
    int rc = bucket->can_be_unmounted ? require_owner(job, bucket, errmsg) : 0;
    if (rc == 0)
        rc = bucket->ops->list(bucket, (unsigned)job->id, &job->data, errmsg);
    if (rc < 0)
        return rc;
    if (job->data.len)
        qsort(job->data.data, job->data.len / sizeof(uint64_t), sizeof(uint64_t), compare_ids);

    /* The objects that a listing lacks count as lost, and the last check may be CHECK_PERIOD_MS old. */
    return require_owner(job, bucket, errmsg);
}

static int run_delete(struct bucket_job *job, struct bucket *bucket, struct errmsg *errmsg)
{
    /* The owner is read after the listing that has found these objects. Another node writes it before it uploads. */
    struct bucket_owner owner;
    int rc = read_owner(job, bucket, &owner, errmsg);
    if (rc < 0 || !owner_yields_to(&owner, &job->self))
        return rc < 0 ? rc : -EBUSY;

    /* An object that cannot be deleted must not keep the others, unless each would take as long to fail. */
    int last_error = 0;
    BUF_FOREACH(const uint64_t, id, &job->data) {
        char name[BUCKET_NAME_BYTES];
        bucket_format_name(*id, name);
        rc = bucket->ops->remove(bucket, name, errmsg);
        last_error = rc < 0 ? rc : last_error;
        if (rc == -ETIMEDOUT || rc == -ECOMM)
            break;
    }
    return last_error;
}

void bucket_job_run(struct bucket_job *job, struct bucket *bucket)
{
    static const struct {
        int (*run)(struct bucket_job *job, struct bucket *bucket, struct errmsg *errmsg);
        const char *action;
    } verbs[BUCKET_VERBS] = {[BUCKET_PUT] = {run_put, "write to"},
                             [BUCKET_GET] = {run_get, "read from"},
                             [BUCKET_LIST] = {run_list, "list"},
                             [BUCKET_DELETE] = {run_delete, "delete from"},
                             [BUCKET_CHECK] = {run_check, "read from"}};
    struct errmsg errmsg;
    errmsg.text[0] = '\0';
    job->action = verbs[job->verb].action;
    job->rc = verbs[job->verb].run(job, bucket, &errmsg);
    if (job->rc < 0)
        errmsg_copy(&errmsg, job->detail, sizeof job->detail);
}
