/* The actions that the parts of the tier share: jobs, effects, and the record of lost objects. */
#include "kvcore/base/error.h"
#include "kvcore/bucket/tier_internal.h"

void tier_submit(struct tier *tier, struct bucket_job *job)
{
    /* No upload starts before the check has confirmed the owner, so the series cannot change under an object. */
    bool has_objects = tier_tree(tier)->cold.objects.count || tier->uploader.upload_count;
    job->may_create = !has_objects && !tier->checker.is_confirmed;
    job->series = bucket_series_of(tier->uploader.next_id);

    job->self = tier->checker.self;
    job->submitted_ns = clock_mono_ns(tier->store->options.clock);
    tier->host->submit(tier->host, job);
}

int tier_log_effect(struct tier *tier, enum effect_kind kind, uint64_t file_id, uint64_t offset, struct bytes value)
{
    if (!store_has_log_space(tier->store, RECORD_NAME_BYTES + value.len))
        return -ENOSPC;

    struct exec exec = exec_begin_internal(tier->store);
    struct effect effect = exec_effect(&exec, kind);
    effect.id = file_id;
    effect.offset = offset;
    effect.value = value;
    int rc = exec_apply(&exec, &effect);
    exec_end(&exec);
    return rc;
}

/* If memory runs out, the next read fetches the object again. */
void tier_add_lost(struct tier *tier, uint64_t object_id, int error)
{
    if (radix_find(&tier->lost, object_id) || radix_set(&tier->lost, &tier->mem, object_id, tier) < 0)
        return;
    tier_log_loss(tier, object_id, error);

    /* The pass finds all files that share the object. It starts late, so that a waiting reader first gets its error. */
    tier->scanner.is_needed = true;
    if (!tier->scanner.is_scanning && tier->scanner.next_pass_ms <= tier_now_ms(tier))
        tier->scanner.next_pass_ms = tier_now_ms(tier) + WAKE_PERIOD_MS;
}
