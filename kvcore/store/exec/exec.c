#include "kvcore/store/exec/exec.h"

#include "kvcore/base/error.h"
#include "kvcore/base/zero.h"
#include "kvcore/store/state/export.h"

/* If more directories than this have expired but are not yet removed, a link count may still include some of them. */
enum { NLINK_STEPS = 16384 };

void exec_init(struct exec *exec, struct store *store, struct session *session, const struct kv_request *request,
               struct kv_reply *reply)
{
    zero_struct(exec, sizeof *exec);
    exec->store = store;
    exec->tree = store->state.tree;
    exec->session = session;
    exec->request = request;
    exec->reply = reply;
    exec->user = session ? session->non_admin : NULL;
    exec->index = store->state.index + 1;
}

struct exec exec_begin(struct store *store, struct session *session, const struct kv_request *request,
                       struct kv_reply *reply)
{
    struct exec exec;
    exec_init(&exec, store, session, request, reply);
    return exec;
}

void exec_set_time(struct exec *exec)
{
    struct store *store = exec->store;
    struct batch_time *batch = &store->batch_time;
    if (batch->is_current && !batch->real_ns) {
        /* Read both clocks: admission may have stalled, and the gap would look like a change of the wall clock. */
        batch->real_ns = clock_real_ns(store->options.clock);
        batch->mono_ms = clock_mono_ms(store->options.clock);
    }
    int64_t real_ns = batch->is_current ? batch->real_ns : clock_real_ns(store->options.clock);
    int64_t mono_ms = batch->is_current ? batch->mono_ms : clock_mono_ms(store->options.clock);
    expiry_clock_update(&store->expiry_clock, mono_ms, real_ns);
    store->nlink_steps = NLINK_STEPS;
    exec->now_ns = expiry_clock_write_time(store->state.last_time_ns, real_ns);
    exec->expiry_now_ns = expiry_clock_now_ns(&store->expiry_clock, mono_ms);
}

struct exec exec_begin_internal(struct store *store)
{
    struct exec exec = exec_begin(store, NULL, NULL, NULL);
    exec_set_time(&exec);
    return exec;
}

void exec_refresh(struct exec *exec)
{
    exec->index = exec->store->state.index + 1;
    exec_forget_lookups(exec);
    exec->store->batch_time.is_current = false;
    exec_set_time(exec);
}

/* Returns whether this is a session-only record, which commits with the in-sync members however few they are. The start
 * of a session with leases does not qualify: even after an unclean failover, the new primary should know which sessions
 * to wait for. */
static bool is_session_only(const struct exec *exec)
{
    const struct session_entry *entry = &exec->store->session_entry;
    bool starts_with_leases = entry->resumable && entry->event == SESSION_STARTED && entry->resumable->lease_ms;
    return !exec->has_effects && !entry->message && !starts_with_leases;
}

void exec_end(struct exec *exec)
{
    struct store *store = exec->store;
    if (exec->changed && is_session_only(exec)) {
        if (store->session_only_run.last != store->state.index)
            store->session_only_run.after = store->state.index;
        store->session_only_run.last = exec->index;
    }
    if (exec->has_effects)
        store->last_write = exec->index;
    if (exec->changed)
        state_end(&store->state, exec->index, exec->now_ns);
    for (struct store_sink *sink = store->sinks; exec->changed && sink; sink = sink->next)
        if (sink->on_end)
            sink->on_end(sink, exec->index);
    store->session_entry = (struct session_entry){0};
}

bool exec_may_yield(const struct exec *exec)
{
    const struct kv_request *request = exec->request;
    bool is_transaction = kv_op_is_resp(request->op) && request->resp_flags & KV_RESP_EXEC;
    return exec->session->may_yield && !exec->changed && !is_transaction;
}

int exec_prepare_list(const struct exec *exec, const struct inode *dir)
{
    enum { STEP_ENTRIES = 1 << 17 }; /* sorting this many names takes about 20 ms */
    int rc;
    do
        rc = dir_prepare_list(inode_dir(dir), &exec->tree->order_mem, STEP_ENTRIES);
    while (rc == -EINPROGRESS && !exec_may_yield(exec));
    return rc;
}

bool store_has_log_space(struct store *store, uint64_t record_bytes)
{
    struct store_storage *storage = store->storage;
    struct storage_need need = {.record_bytes = record_bytes, .shrinks = true};
    return !storage || storage->admit(storage, &need, NULL) == 0;
}

void exec_log_session(struct exec *exec, enum session_event event, const struct resumable_session *resumable)
{
    struct store *store = exec->store;
    if (!store->storage || store->role.is_replica || !store_has_log_space(store, 0))
        return;
    store->session_entry =
        (struct session_entry){.session = resumable->session.id, .event = event, .resumable = resumable};
    exec->changed = true;
}

void store_log_session(struct store *store, const struct resumable_session *resumable)
{
    struct exec exec = exec_begin_internal(store);
    exec_log_session(&exec, SESSION_STARTED, resumable);
    exec_end(&exec);
}

void exec_effect_init(struct effect *effect, const struct exec *exec, enum effect_kind kind)
{
    zero_struct(effect, sizeof *effect);
    effect->kind = kind;
    effect->version = state_version(&exec->store->state, exec->index);
    effect->time_ns = exec->now_ns;
}

struct effect exec_effect(const struct exec *exec, enum effect_kind kind)
{
    struct effect effect;
    exec_effect_init(&effect, exec, kind);
    return effect;
}

struct effect exec_inode_effect(const struct exec *exec, enum effect_kind kind, struct inode *inode)
{
    struct effect effect;
    exec_effect_init(&effect, exec, kind);
    effect.id = inode->id;
    effect.cached_inode = inode;
    return effect;
}

/* Returns the pinned directory that has this name, or NULL. */
static const struct inode *pinned_at(const struct exec *exec, uint64_t dir_id, struct bytes name)
{
    const struct inode *dir = tree_find(exec->tree, dir_id);
    const struct inode *inode = dir && inode_is_dir(dir) ? tree_lookup(dir, name) : NULL;
    return inode && store_is_pinned(exec->store, inode) ? inode : NULL;
}

/* Returns the pinned directory whose key the effect would end, or NULL. */
static const struct inode *pinned_victim(const struct exec *exec, const struct effect *effect)
{
    const struct inode *inode;
    switch (effect->kind) {
    case EFFECT_RENAME:
        inode = pinned_at(exec, effect->dir, effect->name);
        return inode || effect->flags & EFFECT_NOREPLACE ? inode : pinned_at(exec, effect->to_dir, effect->to_name);
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        return pinned_at(exec, effect->dir, effect->name);
    case EFFECT_EXPIRE:
        inode = effect->expires_ns == INT64_MAX ? NULL : tree_find(exec->tree, effect->id);
        return inode && store_is_pinned(exec->store, inode) ? inode : NULL;
    default:
        return NULL;
    }
}

int exec_reject_pinned(struct exec *exec, const struct inode *dir)
{
    char key[KEY_BYTES_MAX];
    int len = tree_key_of(dir, key);
    if (len < 0 || !exec->request || !exec->reply)
        return -EBUSY;
    return kv_reply_fail(
        exec->reply, -EBUSY,
        "%s: '%.*s' is a spread directory or above one, so it cannot be renamed or removed, or "
        "expire; `kv cluster status` lists the spread directories, and `kv cluster spread --undo` releases one",
        kv_op_info(exec->request->op)->name, len < 80 ? len : 80, key);
}

int exec_apply(struct exec *exec, struct effect *effect)
{
    struct exporter *exporter = exec->store->runtime.exporter;
    if (exec->store->role.is_replica)
        return KV_READONLY;
    if (exec->tree->cold.read_error) /* the request has read zeros in place of absent bytes */
        return exec->tree->cold.read_error;

    /* A pinned directory must keep its key. A migration only moves the directory between shards. */
    if ((exec->tree->spreads || exec->store->state.ownership.pin_count) && !(effect->flags & EFFECT_MIGRATING)) {
        const struct inode *pinned = pinned_victim(exec, effect);
        if (pinned)
            return exec_reject_pinned(exec, pinned);
    }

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
    effect->cached_inode = effect->cached_dir = NULL; /* the effect may have moved or freed the inode */
    effect->cached_dentry = NULL;

    eviction_after_effect(exec->store, effect, !exec->session);
    if (exec->wants_post_op_attrs && exec->session)
        post_op_attrs_collect(&exec->store->post_op_attrs, effect);
    if (exec->write_set.bounded)
        write_set_add_effect(&exec->write_set, effect);
    if (exec->store->coherence)
        coherence_recall_effect(exec->store->coherence, exec->tree, exec->session ? &exec->session->lease_client : NULL,
                                effect);
    if (exec->store->users && !exec->keeps_access)
        exec->store->hooks.revoke_access(exec->store, effect);
    for (struct store_sink *sink = exec->store->sinks; sink; sink = sink->next)
        if (sink->on_effect)
            sink->on_effect(sink, exec->session, effect);
    return 0;
}

/* A dump advances its snapshot, and `carry` its migration. The operations that a loading node allows must work on an
 * overloaded one too. */
static bool may_run_again(const struct exec *exec)
{
    enum kv_op op = exec->request->op;
    return !exec->changed && op != KV_OP_DUMP && op != KV_OP_CARRY && !(kv_op_info(op)->flags & KV_OP_L);
}

int exec_check_large_reply(struct exec *exec, uint64_t bytes)
{
    exec->outcome->large_reply_bytes = bytes;
    return exec->session->may_yield && exec->session->lacks_read_budget && may_run_again(exec) ? -EINPROGRESS : 0;
}
