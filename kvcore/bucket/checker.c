#include "kvcore/bucket/checker.h"

#include <errno.h>
#include <sys/param.h>

void checker_set_self(struct checker *checker, const struct bucket_owner *self, int64_t now_ms)
{
    if (owner_equal(&checker->self, self))
        return;
    checker->self = *self;
    checker->is_confirmed = checker->has_result = false;
    checker->since_ms = checker->due_ms = now_ms;
}

void checker_hurry(struct checker *checker)
{
    checker->due_ms = MIN(checker->due_ms, checker->started_ms + CHECK_RETRY_MS);
}

void checker_restart(struct checker *checker)
{
    checker->has_result = false;
    checker->is_outdated = true;
    checker_hurry(checker);
}

struct bucket_job *checker_run(struct checker *checker, int64_t now_ms)
{
    if (checker->is_running && now_ms - checker->started_ms >= CHECK_TIMEOUT_MS)
        checker->error = (struct bucket_error){.code = -ETIMEDOUT};
    if (checker->is_running || now_ms < checker->due_ms)
        return NULL;

    struct bucket_job *job = bucket_job_new(BUCKET_CHECK, 0, 0);
    if (!job)
        return NULL;
    job->self = checker->self;
    job->claim = checker->claim;

    checker->is_running = true;
    checker->is_outdated = false;
    checker->started_ms = now_ms;
    checker->due_ms = now_ms + CHECK_PERIOD_MS;
    return job;
}

void checker_complete(struct checker *checker, const struct bucket_job *job, int64_t now_ms)
{
    checker->is_running = false;
    if (!owner_equal(&job->self, &checker->self))
        return;

    /* An outage says nothing about the owner, and uploads must be able to continue as soon as it ends. */
    bool has_other_owner = job->rc == -EBUSY || job->rc == -ENODEV || job->rc == -ESTALE;
    checker->is_confirmed = job->has_owner || (checker->is_confirmed && !has_other_owner);
    if (checker->is_confirmed && checker->claim == BUCKET_CLAIM_FORCE)
        checker->claim = BUCKET_CLAIM_OWN;

    /* A provider charges for each write of the probe. */
    if (job->rc < 0)
        checker->due_ms = now_ms + (job->has_owner ? CHECK_PROBE_RETRY_MS : CHECK_RETRY_MS);

    if (job->rc == -ESTALE && now_ms - checker->since_ms < CHECK_GRACE_MS)
        return;
    checker->has_result = !checker->is_outdated;
    checker->error = bucket_job_error(job);
}
