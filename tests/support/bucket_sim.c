#include "tests/support/bucket_sim.h"

#include "kvcore/base/buf_array.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>

#include <cmocka.h>

enum { RUNS_MAX = 100000 }; /* at one time; a tier that needs more is in a busy loop */

/* --- the bucket --- */

static struct bucket_sim *sim_of(struct bucket *bucket) { return (struct bucket_sim *)bucket; }

struct sim_object *bucket_sim_find(const struct bucket_sim *sim, uint64_t id)
{
    BUF_FOREACH(struct sim_object, object, &sim->objects)
        if (object->id == id)
            return object;
    return NULL;
}

void bucket_sim_lose(struct bucket_sim *sim, uint64_t id)
{
    struct sim_object *object = bucket_sim_find(sim, id);
    if (!object)
        return;
    free(object->data);
    buf_array_remove(&sim->objects, object, sizeof *object);
}

void bucket_sim_fail(struct bucket_sim *sim, int error)
{
    for (unsigned verb = 0; verb < BUCKET_VERBS; verb++)
        sim->errors[verb] = error;
}

/* Returns the id in an object's name, or 0 for `owner` and the probes. */
static uint64_t id_of(const char *name) { return strchr(name, '/') ? strtoull(strchr(name, '/') + 1, NULL, 16) : 0; }

static int sim_create(struct bucket *bucket, uint64_t *ret_hash)
{
    *ret_hash = sim_of(bucket)->location_hash;
    return 0;
}

static int sim_put(struct bucket *bucket, const char *name, struct bytes data, uint64_t log_bytes,
                   struct errmsg *errmsg)
{
    struct bucket_sim *sim = sim_of(bucket);
    uint64_t id = id_of(name);
    int rc = sim->errors[id ? BUCKET_PUT : BUCKET_CHECK];
    (void)log_bytes, (void)errmsg;
    if (rc == 0 && strcmp(name, OWNER_NAME) == 0) {
        memcpy(sim->owner, data.data, OWNER_BYTES);
        sim->has_owner = true;
    }
    if (!id || (rc < 0 && rc != -EIO))
        return rc;

    assert_null(bucket_sim_find(sim, id));
    struct sim_object object = {id, malloc(data.len), rc < 0 ? data.len / 2 : data.len};
    memcpy(object.data, data.data, object.length);
    assert_int_equal(buf_append(&sim->objects, &object, sizeof object), 0);
    return rc;
}

static int get_control_object(const struct bucket_sim *sim, const char *name, char *ret_data)
{
    if (sim->errors[BUCKET_CHECK] || strcmp(name, OWNER_NAME) != 0)
        return sim->errors[BUCKET_CHECK];
    memcpy(ret_data, sim->owner, OWNER_BYTES);
    return sim->has_owner ? 0 : -ENOENT;
}

static int sim_get(struct bucket *bucket, const char *name, char *ret_data, size_t length, struct errmsg *errmsg)
{
    struct bucket_sim *sim = sim_of(bucket);
    const struct sim_object *object = bucket_sim_find(sim, id_of(name));
    (void)errmsg;
    if (!id_of(name))
        return get_control_object(sim, name, ret_data);
    if (sim->errors[BUCKET_GET])
        return sim->errors[BUCKET_GET];
    if (!object || object->length != length)
        return object ? -EBADMSG : -ENOENT;

    memcpy(ret_data, object->data, length);
    sim->fetched_bytes += length;
    return 0;
}

static int sim_remove(struct bucket *bucket, const char *name, struct errmsg *errmsg)
{
    struct bucket_sim *sim = sim_of(bucket);
    uint64_t id = id_of(name);
    (void)errmsg;
    if (!id)
        return sim->errors[BUCKET_CHECK];

    assert_null(radix_find(&sim->store->state.tree->cold.objects, id));
    if (!sim->errors[BUCKET_DELETE])
        bucket_sim_lose(sim, id);
    return sim->errors[BUCKET_DELETE];
}

static int sim_list(struct bucket *bucket, unsigned partition, struct buf *ids, struct errmsg *errmsg)
{
    struct bucket_sim *sim = sim_of(bucket);
    (void)errmsg;
    if (sim->errors[BUCKET_LIST])
        return sim->errors[BUCKET_LIST];
    BUF_FOREACH(const struct sim_object, object, &sim->objects)
        if (bucket_partition_of(object->id) == partition)
            assert_int_equal(buf_append(ids, &object->id, sizeof object->id), 0);
    return 0;
}

/* --- the host --- */

static void submit(struct tier_host *host, struct bucket_job *job)
{
    struct bucket_sim *sim = container_of(host, struct bucket_sim, host);
    assert_true(sim->job_count < BUCKET_SIM_JOBS_MAX);
    sim->jobs[sim->job_count++] = (struct sim_job){.job = job};
    sim->submitted[job->verb]++;
}

static void schedule(struct tier_host *host) { container_of(host, struct bucket_sim, host)->is_scheduled = true; }

void bucket_sim_step(struct bucket_sim *sim, size_t index)
{
    struct sim_job *entry = &sim->jobs[index];
    struct bucket_job *job = entry->job;
    if (!entry->is_executed) {
        bucket_job_run(job, &sim->bucket);
        entry->is_executed = true;
        return;
    }

    memmove(entry, entry + 1, (--sim->job_count - index) * sizeof *entry);
    tier_complete(sim->tier, job);
    sim->is_scheduled = true;
}

void bucket_sim_run_tier(struct bucket_sim *sim)
{
    sim->is_scheduled = false;
    tier_run(sim->tier);
}

void bucket_sim_run(struct bucket_sim *sim)
{
    unsigned runs = 0;
    do {
        assert_true(++runs < RUNS_MAX);
        bucket_sim_run_tier(sim);
        for (size_t i = 0; i < sim->job_count;) {
            if (sim->hangs[sim->jobs[i].job->verb])
                i++;
            else
                bucket_sim_step(sim, i);
        }
    } while (sim->is_scheduled);
}

/* --- checks --- */

void bucket_sim_expect_complete(const struct bucket_sim *sim)
{
    const struct cold_object *wanted;
    for (uint64_t id = 0; (wanted = radix_next(&sim->store->state.tree->cold.objects, id, &id)); id++) {
        const struct sim_object *object = bucket_sim_find(sim, id);
        assert_non_null(object);
        assert_int_equal(object->length, wanted->length);
    }
}

void bucket_sim_expect_exact(const struct bucket_sim *sim)
{
    bucket_sim_expect_complete(sim);
    assert_int_equal(bucket_sim_count(sim), sim->store->state.tree->cold.objects.count);
}

/* --- lifecycle --- */

void bucket_sim_init(struct bucket_sim *sim)
{
    static const struct bucket_ops ops = {
        .create = sim_create, .put = sim_put, .get = sim_get, .remove = sim_remove, .list = sim_list};
    const struct bucket_limits limits = {
        .file_bytes_min = 4096, .upload_bytes_max = 4 << 20, .deletions_max = 1, .read_ahead_max = 8};
    *sim = (struct bucket_sim){.bucket = {.ops = &ops, .location = "sim", .limits = limits},
                               .host = {.submit = submit, .schedule = schedule}};
}

void bucket_sim_attach(struct bucket_sim *sim, struct store *store, uint64_t max_bytes)
{
    const struct tier_options options = {.location = "sim",
                                         .max_bytes = max_bytes,
                                         .first_id = ++sim->starts * BUCKET_PARTITIONS * BUCKET_RUN_IDS - 5,
                                         .limits = sim->bucket.limits,
                                         .self = {.node = 1}};
    sim->store = store;
    sim->tier = tier_new(store, &sim->host, &options);
    sim->is_scheduled = true;
    assert_non_null(sim->tier);
}

void bucket_sim_detach(struct bucket_sim *sim)
{
    if (sim->tier)
        tier_free(sim->tier);
    sim->tier = NULL;
    while (sim->job_count)
        bucket_job_free(sim->jobs[--sim->job_count].job);
}

void bucket_sim_close(struct bucket_sim *sim)
{
    bucket_sim_detach(sim);
    BUF_FOREACH(const struct sim_object, object, &sim->objects)
        free(object->data);
    buf_close(&sim->objects);
}
