#include "kvcore/store/exec/exec.h"

#include "kvcore/base/error.h"
#include "kvcore/store/state/export.h"

/* While more directories than this have expired and are not removed yet, a link count may still include some. */
enum { NLINK_STEPS = 16384 };

enum { EFFECT_BASE_BYTES = 64 }; /* about what an effect takes in a record, beside its name and value */

struct exec exec_begin(struct store *store, struct session *session, const struct kv_request *request,
                       struct kv_reply *reply)
{
    struct exec exec = {
        .store = store, .tree = store->state.tree, .session = session, .request = request, .reply = reply};
    exec.user = session ? session->non_admin : NULL;
    exec.index = store->state.index + 1;
    return exec;
}

void exec_stamp(struct exec *exec)
{
    struct store *store = exec->store;
    int64_t real_ns = clock_real_ns(store->options.clock), mono_ms = clock_mono_ms(store->options.clock);
    expiry_clock_update(&store->timeline, mono_ms, real_ns);
    store->nlink_steps = NLINK_STEPS;
    exec->now_ns = expiry_clock_write_time(store->state.last_time_ns, real_ns);
    exec->timeline_ns = expiry_clock_now_ns(&store->timeline, mono_ms);
}

void exec_renew(struct exec *exec)
{
    exec->index = exec->store->state.index + 1;
    exec->last_parent = (struct last_parent){0};
    exec->walk_generation = 0;
    exec_stamp(exec);
}

/* Does the record need only the members that are in sync, however few? Not the beginning of a session with leases: even
 * a primary that takes over with a loss should know whom to wait for. */
static bool is_minor(const struct exec *exec)
{
    const struct store_note *note = &exec->store->note;
    bool begins_lessee = note->lasting && note->event == SESSION_STARTED && note->lasting->lease_ms;
    return !exec->has_effects && !note->message && !begins_lessee;
}

void exec_end(struct exec *exec)
{
    struct store *store = exec->store;
    if (exec->changed && is_minor(exec)) {
        if (store->minor_run.last != store->state.index)
            store->minor_run.after = store->state.index;
        store->minor_run.last = exec->index;
    }
    if (exec->has_effects)
        store->last_write = exec->index;
    if (exec->changed)
        state_end(&store->state, exec->index, exec->now_ns);
    for (struct store_sink *sink = store->sinks; exec->changed && sink; sink = sink->next)
        if (sink->on_end)
            sink->on_end(sink, exec->index);
    store->note = (struct store_note){0};
}

bool store_may_shrink(struct store *store, uint64_t record_bytes)
{
    struct store_backing *storage = store->backing;
    struct store_need need = {.record_bytes = record_bytes, .shrinks = true};
    return !storage || storage->admit(storage, &need, NULL) == 0;
}

struct effect exec_effect(const struct exec *exec, enum effect_kind kind)
{
    return (struct effect){
        .kind = kind, .version = state_version(&exec->store->state, exec->index), .time_ns = exec->now_ns};
}

int exec_apply(struct exec *exec, struct effect *effect)
{
    struct exporter *exporter = exec->store->cluster.exporter;
    if (exec->store->follows)
        return KV_READONLY;
    if (exporter)
        export_before(exporter, effect);
    int rc = state_apply(&exec->store->state, effect);
    if (rc < 0)
        return rc;
    if (exporter)
        export_after(exporter, effect);
    exec->changed = exec->has_effects = true;
    exec->effect_bytes += EFFECT_BASE_BYTES + effect->name.len + effect->value.len;
    exec->held = effect->ret_held ? effect->ret_held : exec->held;
    effect->cached_inode = NULL; /* the effect may have moved or freed the node */
    eviction_note_effect(exec->store, effect, !exec->session);
    if (exec->tells_touched && exec->session)
        touched_effect(&exec->store->touched, effect);
    if (exec->footprint.bounded)
        write_set_add_effect(&exec->footprint, effect);
    if (exec->store->coherence)
        coherence_recall_effect(exec->store->coherence, exec->tree, exec->session ? &exec->session->lease_client : NULL,
                                effect);
    if (exec->store->users)
        exec->store->hooks.revoke_access(exec->store, effect);
    for (struct store_sink *sink = exec->store->sinks; sink; sink = sink->next)
        if (sink->on_effect)
            sink->on_effect(sink, exec->session, effect);
    return 0;
}
