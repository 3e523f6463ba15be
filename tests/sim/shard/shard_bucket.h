/* The bucket of a simulated shard, for the seeds from SHARD_BUCKET_SEED on.
 *
 *    the real member ──role, commit index, lease──> a real store and tier on each primary (shard_tiers.c)
 *                                                       │ jobs                  │ records
 *                                  one bucket (shard_bucket.c)     the simulated log, which a new primary replays
 *
 * Replicas have no store, and run the real checker. shard_tiers.c is a model of kvcore/kvcored/tier_io.c.
 *
 * Invariants (shard_bucket_checks.c):
 *
 * - If a log has all committed records, the bucket has each object that the log refers to, at the last committed record
 *   and at each later one. The exception is an object that was deleted before an unclean failover.
 * - A read returns the bytes of the last write, and no tier reports a lost object, with the same exception.
 * - A replica only reads `owner`, and uses its own probe.
 * - After the faults, the bucket has no other objects, `owner` names the primary, and each member confirms the bucket.
 */
#ifndef KV_TESTS_SIM_SHARD_SHARD_BUCKET_H
#define KV_TESTS_SIM_SHARD_SHARD_BUCKET_H

#include "kvcore/bucket/tier.h"
#include "tests/sim/shard/shard_internal.h"

enum { FILES = 48 };

/* What a record of the simulated log means for the store. */
struct store_record {
    struct bytes encoded;
    uint32_t versions[FILES]; /* the contents of each file after the record; 0 if it does not exist */
    uint64_t objects[FILES];  /* the ids that the files refer to then */
    unsigned object_count;
};

struct stored_object {
    uint64_t id;
    struct bytes data;
    uint64_t deleted_epoch; /* of the primary that has deleted it; 0 while it exists */
};

/* --- shard_bucket.c --- */

void sim_bucket_open(bool has_faults);
void sim_bucket_close(void);
/* Takes the job, and passes it to sim_tier_complete unless the process ends before. */
void sim_bucket_submit(int at, uint32_t generation, struct bucket_job *job);
void sim_bucket_tick(void);
/* Delays the effects of the node's calls. */
void sim_bucket_hang(int at, int64_t end_ms);
/* Also finds an object that was deleted. Returns NULL if it has never existed. */
struct stored_object *sim_bucket_find(uint64_t id);
size_t sim_bucket_count(void);
struct bucket_owner sim_bucket_owner(void);

/* --- shard_tiers.c --- */

/* Returns the last record of the store in the log that ends with `tail`. */
const struct store_record *sim_store_record_at(uint32_t tail);
/* Takes the job. Discards it if the node has changed its role since `generation`. */
void sim_tier_complete(int at, uint32_t generation, struct bucket_job *job);
const struct checker *sim_tier_checker(int at);
/* Advances the clocks of all tiers and checkers, but not those of the members. */
void sim_tiers_skip(int64_t ms);
bool sim_tiers_have_skipped(void);
/* Plans a partition of the primary, which then has no uncommitted record. */
void sim_tiers_plan_isolation(int64_t at_ms);
/* Reads a file at the primary, and checks its bytes. Returns false if the read must be repeated later. */
bool sim_tier_read(int at, unsigned file);

/* --- shard_bucket_checks.c --- */

/* Call before a primary of this epoch deletes or replaces an object. */
void sim_check_deletion(int at, uint64_t epoch, uint64_t id);
/* Checks that the bucket has an object that this primary refers to. */
void sim_check_object(int at, uint64_t id);
/* Call for each object that this primary takes for lost. */
void sim_check_loss(int at, uint64_t id);

#endif
