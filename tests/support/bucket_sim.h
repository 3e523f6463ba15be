/* A bucket in memory, with the host that runs a tier's jobs on it. A job takes two steps, which the test chooses:
 *
 *    submitted ──step──> executed on the bucket ──step──> completed in the tier
 *
 * Jobs can therefore finish late and in any order, and a crash can fall between an upload and its effect.
 */
#ifndef KV_TESTS_SUPPORT_BUCKET_SIM_H
#define KV_TESTS_SUPPORT_BUCKET_SIM_H

#include "kvcore/bucket/tier.h"

struct sim_object {
    uint64_t id;
    char *data;
    size_t length;
};

struct sim_job {
    struct bucket_job *job;
    bool is_executed;
};

enum { BUCKET_SIM_JOBS_MAX = 4096 };

struct bucket_sim {
    struct bucket bucket;  /* must be first */
    struct tier_host host; /* the test sets synced_index and allow_extents */
    struct store *store;
    struct tier *tier; /* NULL between bucket_sim_detach and bucket_sim_attach */
    bool is_scheduled;
    uint64_t starts;

    uint64_t location_hash; /* see bucket_ops.create */
    char owner[OWNER_BYTES];
    bool has_owner;
    struct buf objects;                       /* struct sim_object */
    struct sim_job jobs[BUCKET_SIM_JOBS_MAX]; /* oldest first */
    size_t job_count;
    uint64_t submitted[BUCKET_VERBS], fetched_bytes;

    int errors[BUCKET_VERBS]; /* the result of each call, or 0; an upload that fails with -EIO leaves half an object */
    bool hangs[BUCKET_VERBS]; /* bucket_sim_run leaves these jobs */
};

void bucket_sim_init(struct bucket_sim *sim);
void bucket_sim_close(struct bucket_sim *sim);

/* Adds a new tier to the store. Its ids cross from the last partition to the first. */
void bucket_sim_attach(struct bucket_sim *sim, struct store *store, uint64_t max_bytes);
/* Frees the tier, and discards its jobs. */
void bucket_sim_detach(struct bucket_sim *sim);

/* Executes or completes jobs[index]. Fails the test if that deletes an object which the tree refers to. */
void bucket_sim_step(struct bucket_sim *sim, size_t index);
void bucket_sim_run_tier(struct bucket_sim *sim);
/* Runs the tier and all jobs that do not hang, until nothing is left to do at the current time. */
void bucket_sim_run(struct bucket_sim *sim);

/* Sets errors[] for all verbs. */
void bucket_sim_fail(struct bucket_sim *sim, int error);
/* Returns NULL if the object is missing. The pointer is valid until the next step. */
struct sim_object *bucket_sim_find(const struct bucket_sim *sim, uint64_t id);
void bucket_sim_lose(struct bucket_sim *sim, uint64_t id);
static inline size_t bucket_sim_count(const struct bucket_sim *sim)
{
    return sim->objects.len / sizeof(struct sim_object);
}

/* Asserts that the bucket has each object that the tree refers to. */
void bucket_sim_expect_complete(const struct bucket_sim *sim);
/* Asserts that it also has no other. */
void bucket_sim_expect_exact(const struct bucket_sim *sim);

#endif
