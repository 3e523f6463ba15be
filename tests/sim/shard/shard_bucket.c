/* The bucket that all simulated nodes share, and the threads that run their jobs with the real bucket_job_run.
 *
 *    a call is sent ──delay──> it takes effect ──delay──> the next call is sent, or the node gets the job back
 *
 * A call that was sent takes effect even if its process has been stopped or killed since. Other nodes act between the
 * calls of a job. That needs no coroutine: the job runs again from its start for each call. Earlier calls then return
 * their recorded results, and later ones time out without an effect.
 */
#include "tests/sim/shard/shard_bucket.h"

#include "kvcore/base/buf_array.h"
#include "kvcore/base/check.h"

#include <errno.h>

enum { JOB_CALLS_MAX = 128, FAST_CALL_MS = 4, SLOW_CALL_MS = 3000, LISTING_FAULT_RATIO = 20 };

enum call_kind { CALL_PUT, CALL_GET, CALL_REMOVE, CALL_LIST };

struct bucket_call {
    enum call_kind kind;
    const char *name;
    struct bytes data; /* PUT */
    char *ret_data;    /* GET */
    size_t length;
    unsigned partition; /* LIST */
    struct buf *ids;
};

struct running_job {
    struct bucket bucket; /* must be first */
    struct bucket_job *job;
    int at;
    uint32_t run, generation;
    bool is_from_primary;
    enum { JOB_READY, JOB_SENT, JOB_DONE } state;
    int64_t due_ms;
    unsigned done_calls, next_call;
    int results[JOB_CALLS_MAX];
    char owner[OWNER_BYTES]; /* that the job has read */
};

static struct {
    struct buf partitions[BUCKET_PARTITIONS]; /* struct stored_object */
    size_t count;                             /* of the objects that exist */
    char owner[OWNER_BYTES];
    bool has_owner, has_faults;
    struct buf jobs;        /* pointers to struct running_job */
    unsigned slow, failing; /* per mille of the calls */
    int64_t hung_until_ms[NODES];
} shared;

struct stored_object *sim_bucket_find(uint64_t id)
{
    BUF_FOREACH(struct stored_object, object, &shared.partitions[bucket_partition_of(id)])
        if (object->id == id)
            return object;
    return NULL;
}

size_t sim_bucket_count(void) { return shared.count; }
struct bucket_owner sim_bucket_owner(void) { return owner_decode(shared.owner); }

/* --- the effects of calls --- */

static void remove_object(const struct running_job *running, uint64_t id)
{
    struct stored_object *object = sim_bucket_find(id);
    if (!object || object->deleted_epoch)
        return;

    sim_trace("n%d deletes the object %" PRIx64, running->at, id);
    sim_check_deletion(running->at, running->job->self.epoch, id);
    object->deleted_epoch = running->job->self.epoch;
    shared.count--;
    sim.result->counts.deletions++;
}

static void put_object(const struct running_job *running, uint64_t id, struct bytes data)
{
    remove_object(running, id);
    sim_trace("n%d uploads the object %" PRIx64, running->at, id);

    const struct stored_object object = {.id = id, .data = sim_copy_bytes(data)};
    if (sim_bucket_find(id))
        *sim_bucket_find(id) = object;
    else
        CHECK(buf_append(&shared.partitions[bucket_partition_of(id)], &object, sizeof object) == 0);
    shared.count++;
    sim.result->counts.uploads++;
}

static int get_object(uint64_t id, char *ret_data, size_t length)
{
    const struct stored_object *object = sim_bucket_find(id);
    if (!object || object->deleted_epoch)
        return -ENOENT;
    if (object->data.len != length)
        return -EBADMSG;

    memcpy(ret_data, object->data.data, length);
    sim.result->counts.fetches++;
    return 0;
}

static int use_objects(const struct running_job *running, const struct bucket_call *call)
{
    if (!running->is_from_primary)
        sim_fail("the replica n%d sends a request for objects", running->at);
    sim.result->counts.late_calls += running->job->self.epoch < sim.membership->config.epoch;

    if (call->kind == CALL_LIST) {
        BUF_FOREACH(const struct stored_object, object, &shared.partitions[call->partition])
            CHECK(object->deleted_epoch || buf_append(call->ids, &object->id, sizeof object->id) == 0);
        return 0;
    }

    uint64_t id = strtoull(strchr(call->name, '/') + 1, NULL, 16);
    if (call->kind == CALL_PUT)
        put_object(running, id, call->data);
    if (call->kind == CALL_REMOVE)
        remove_object(running, id);
    return call->kind == CALL_GET ? get_object(id, call->ret_data, call->length) : 0;
}

static int use_owner(struct running_job *running, const struct bucket_call *call)
{
    if (call->kind == CALL_GET) {
        /* With this bug, a former primary still finds itself. */
        char own[OWNER_BYTES + 1];
        owner_encode(&running->job->self, running->job->series, own);
        bool is_hidden = sim_has_bug(SHARD_LISTS_UNLEASED) && running->job->self.epoch < sim_bucket_owner().epoch;
        memcpy(running->owner, is_hidden ? own : shared.owner, OWNER_BYTES);
        return shared.has_owner ? 0 : -ENOENT;
    }

    CHECK(call->kind == CALL_PUT && call->data.len == OWNER_BYTES);
    sim_trace("n%d writes the owner for epoch %" PRIu64, running->at, running->job->self.epoch);
    if (!running->is_from_primary)
        sim_fail("the replica n%d writes the owner", running->at);
    memcpy(shared.owner, call->data.data, OWNER_BYTES);
    shared.has_owner = true;
    return 0;
}

static bool is_for_owner(const struct bucket_call *call) { return call->name && strcmp(call->name, OWNER_NAME) == 0; }

/* --- calls --- */

/* A listing makes hundreds of calls in a row, and would never end at the others' rate of faults. */
static bool has_fault(const struct running_job *running, unsigned per_mille)
{
    bool is_spared = running->job->verb == BUCKET_LIST && sim_below(LISTING_FAULT_RATIO);
    return shared.has_faults && !sim.faults_ended && !is_spared && sim_maybe(per_mille);
}

/* A call that fails may have taken effect. A probe is not stored. */
static int execute_call(struct running_job *running, const struct bucket_call *call)
{
    bool fails = has_fault(running, shared.failing);
    if (fails && sim_maybe(500))
        return -EIO;

    int rc = 0;
    if (is_for_owner(call))
        rc = use_owner(running, call);
    else if (call->kind == CALL_LIST || strchr(call->name, '/'))
        rc = use_objects(running, call);
    return fails ? -ETIMEDOUT : rc;
}

static int make_call(struct bucket *bucket, struct bucket_call call)
{
    struct running_job *running = (struct running_job *)bucket;
    unsigned number = running->next_call++;
    CHECK(number < JOB_CALLS_MAX);
    if (number > running->done_calls)
        return -ETIMEDOUT;

    if (number == running->done_calls)
        running->results[number] = execute_call(running, &call);
    if (call.kind == CALL_GET && is_for_owner(&call))
        memcpy(call.ret_data, running->owner, OWNER_BYTES);
    return running->results[number];
}

static int call_put(struct bucket *bucket, const char *name, struct bytes data, uint64_t log_bytes,
                    struct errmsg *errmsg)
{
    (void)log_bytes, (void)errmsg;
    return make_call(bucket, (struct bucket_call){.kind = CALL_PUT, .name = name, .data = data});
}

static int call_get(struct bucket *bucket, const char *name, char *ret_data, size_t length, struct errmsg *errmsg)
{
    (void)errmsg;
    return make_call(bucket,
                     (struct bucket_call){.kind = CALL_GET, .name = name, .ret_data = ret_data, .length = length});
}

static int call_remove(struct bucket *bucket, const char *name, struct errmsg *errmsg)
{
    (void)errmsg;
    return make_call(bucket, (struct bucket_call){.kind = CALL_REMOVE, .name = name});
}

static int call_list(struct bucket *bucket, unsigned partition, struct buf *ids, struct errmsg *errmsg)
{
    (void)errmsg;
    return make_call(bucket, (struct bucket_call){.kind = CALL_LIST, .partition = partition, .ids = ids});
}

/* --- jobs --- */

void sim_bucket_submit(int at, uint32_t generation, struct bucket_job *job)
{
    static const struct bucket_ops ops = {.put = call_put, .get = call_get, .remove = call_remove, .list = call_list};
    struct running_job *running = malloc(sizeof *running);
    CHECK(running && buf_append(&shared.jobs, &running, sizeof running) == 0);
    *running = (struct running_job){.bucket = {.ops = &ops},
                                    .job = job,
                                    .at = at,
                                    .run = sim.processes[at].run,
                                    .generation = generation,
                                    .is_from_primary = member_is_primary(&sim.nodes[at].member)};
}

static void delay_job(struct running_job *running)
{
    if (has_fault(running, shared.slow))
        running->due_ms = sim_after(sim_below(SLOW_CALL_MS));
    else
        running->due_ms = sim.now_ms + (running->job->verb == BUCKET_LIST ? 0 : sim_below(FAST_CALL_MS));
}

static void run_next_call(struct running_job *running)
{
    running->next_call = 0;
    bucket_job_run(running->job, &running->bucket);
    running->state = ++running->done_calls == running->next_call ? JOB_DONE : JOB_READY;
    delay_job(running);
}

/* Returns false if the job has ended. */
static bool advance_job(struct running_job *running)
{
    const struct process *process = &sim.processes[running->at];
    if (sim.now_ms < running->due_ms)
        return true;
    if (running->state == JOB_SENT) {
        if (sim.now_ms >= shared.hung_until_ms[running->at])
            run_next_call(running);
        return true;
    }

    /* The other steps need the process. */
    if (process->run != running->run) {
        bucket_job_free(running->job);
        return false;
    }
    if (process->stopped_until_ms > sim.now_ms)
        return true;
    if (running->state == JOB_DONE) {
        sim_tier_complete(running->at, running->generation, running->job);
        return false;
    }

    running->state = JOB_SENT;
    delay_job(running);
    return true;
}

void sim_bucket_hang(int at, int64_t end_ms)
{
    shared.hung_until_ms[at] = end_ms;
    sim_trace("* the calls of n%d to the bucket hang until %" PRId64, at, shared.hung_until_ms[at]);
}

void sim_bucket_tick(void)
{
    if (shared.has_faults && !sim.faults_ended && sim_below(5000) == 0)
        sim_bucket_hang(sim_primary(), sim_after(sim_below(SLOW_CALL_MS)));

    /* A job that ends may submit others, which moves the array. */
    for (size_t at = 0; at < shared.jobs.len;) {
        struct running_job *running;
        memcpy(&running, shared.jobs.data + at, sizeof running);
        if (advance_job(running)) {
            at += sizeof running;
        } else {
            free(running);
            buf_array_remove(&shared.jobs, shared.jobs.data + at, sizeof running);
        }
    }
}

/* --- lifecycle --- */

void sim_bucket_open(bool has_faults)
{
    memset(&shared, 0, sizeof shared);
    shared.has_faults = has_faults;
    shared.slow = sim_below(sim_maybe(500) ? 10 : 150);
    shared.failing = sim_maybe(500) ? 0 : sim_below(30);
}

void sim_bucket_close(void)
{
    BUF_FOREACH(struct running_job *const, running, &shared.jobs) {
        bucket_job_free((*running)->job);
        free(*running);
    }
    buf_close(&shared.jobs);
    for (unsigned i = 0; i < BUCKET_PARTITIONS; i++)
        buf_close(&shared.partitions[i]);
}
