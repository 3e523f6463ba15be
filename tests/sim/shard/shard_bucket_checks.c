/* The invariants of a shard's bucket (shard_bucket.h), and the phase that replaces the failover check. */
#include "tests/sim/shard/shard_bucket.h"

enum {
    POLL_MS = 100,
    POLL_SKIP_MS = 3000, /* that pass for the tiers in each poll */
    CLEANUP_MS = 8000,   /* four minutes for the tiers, so the hourly listing does not run */
    READ_MS = 1000,
};

/* An unclean failover may lose the committed record that has released an object. */
static bool may_be_rolled_back(uint64_t epoch) { return epoch < sim.unclean_epoch; }

static bool refers_to(uint32_t tail, uint64_t id)
{
    const struct store_record *record = sim_store_record_at(tail);
    for (unsigned i = 0; i < record->object_count; i++)
        if (record->objects[i] == id)
            return true;
    return false;
}

/* A power failure may end a log at any record after the committed ones. */
void sim_check_deletion(int at, uint64_t epoch, uint64_t id)
{
    for (int other = 0; other < NODES && !may_be_rolled_back(epoch); other++) {
        uint32_t tail = sim.nodes[other].disk.tail;
        if ((other == CLONE && !sim.has_clone) || !sim_holds(tail, sim.top))
            continue;

        while (tail != sim.top && !refers_to(tail, id))
            tail = sim_record_at(tail)->parent;
        if (refers_to(tail, id))
            sim_fail("n%d deletes or replaces the object %" PRIx64 ", which n%d refers to at index %" PRIu64, at, id,
                     other, sim_record_at(tail)->index);
    }
}

static bool may_be_missing(const struct stored_object *object)
{
    return object && object->deleted_epoch && may_be_rolled_back(object->deleted_epoch);
}

/* A primary that lacks committed records can commit none. */
void sim_check_object(int at, uint64_t id)
{
    const struct stored_object *object = sim_bucket_find(id);
    bool exists = object && !object->deleted_epoch;
    if (!exists && !may_be_missing(object) && sim_holds(sim.nodes[at].disk.tail, sim.top))
        sim_fail("the primary n%d refers to the missing object %" PRIx64, at, id);
}

void sim_check_loss(int at, uint64_t id)
{
    /* This bug must be detected by the deletion that follows. */
    if (sim_has_bug(SHARD_LISTS_UNLEASED))
        return;
    if (!may_be_missing(sim_bucket_find(id)) && !sim.nodes[at].disk.is_old)
        sim_fail("n%d reports the object %" PRIx64 " as lost", at, id);
}

/* --- after the faults --- */

static const char *find_problem(void)
{
    const struct node *primary = &sim.nodes[sim_primary()];
    const struct bucket_owner owner = sim_bucket_owner();
    if (owner.node != sim.membership->config.primary || owner.epoch != sim.membership->config.epoch)
        return "the owner is not the primary";
    for (int at = 0; at < sim.node_count; at++)
        if (!sim_tier_checker(at)->is_confirmed || sim_tier_checker(at)->error.code)
            return "a member does not confirm the bucket";

    const struct store_record *record = sim_store_record_at(primary->disk.tail);
    for (unsigned i = 0; i < record->object_count; i++)
        if (sim_bucket_find(record->objects[i])->deleted_epoch)
            return "a file with a lost object is not evicted";
    return sim_bucket_count() == record->object_count ? NULL : "an object is leaked";
}

static void read_all_files(void)
{
    for (unsigned file = 0; file < FILES; file++) {
        int64_t end_ms = sim.now_ms + READ_MS;
        while (!sim.result->violation[0] && !sim_tier_read(sim_primary(), file)) {
            sim_advance_1ms();
            if (sim.now_ms == end_ms)
                sim_fail("the file %u cannot be read", file);
        }
    }
}

void sim_run_bucket_check(void)
{
    /* If hours have passed, a former primary's upload may have ended after the second listing. */
    int64_t skip_ms = sim_tiers_have_skipped() ? TIER_LISTING_PERIOD_MS : POLL_SKIP_MS;
    int64_t end_ms = sim.now_ms + CLEANUP_MS;
    while (!sim.result->violation[0] && find_problem()) {
        if (sim.now_ms >= end_ms)
            sim_fail("after the faults, %s", find_problem());
        sim_tiers_skip(skip_ms);
        for (int i = 0; i < POLL_MS; i++)
            sim_advance_1ms();
    }
    read_all_files();
}
