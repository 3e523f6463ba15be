#include "kvcore/server/embedded.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/rpc/reply_copy.h"
#include "kvcore/server/server.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>

struct local {
    struct backend backend; /* first, so that a pointer to it is one to the local */
    struct engine engine;
    struct server *server;
    struct session session;
    struct kv_reply reply;
    struct store_sink sink;
    struct store_holder keeper;
    struct local_watcher *watcher;
    struct buf changes;  /* changes of the running request: each a struct kv_invalidation followed by its name */
    uv_idle_t canceller; /* runs while there are cancelled calls */
    struct parked_call *cancelled;
    void (*on_closed)(void *user, int error);
    void *closed_user;
};

/* A call whose answer waits for the disk, or was deferred (deferred.h). A deferred answer may wait for the disk
 * afterwards. */
struct parked_call {
    struct commit_wait wait;   /* first, so that the gate's pointer to it is one to the call */
    struct deferred *deferred; /* NULL: the answer waits for the disk */
    struct local *local;
    struct kv_call *call;
    enum kv_op op;
    struct buf changes; /* as in struct local; only for an answer that waits for the disk */
    struct reply_copy copy;
    int code; /* the error that the call was cancelled with */
    struct parked_call *next;
};

/* --- answers --- */

/* Reports the changes of a failed request as if another client had made them. From the error the owner would conclude
 * that nothing has changed. But only the log lacks the changes; the store has them. */
static void tell_failed(struct local *local, enum kv_op op, const struct kv_reply *reply, const struct buf *changes)
{
    struct kv_invalidation change;
    if (!local->watcher || reply->error || !(kv_op_info(op)->flags & KV_OP_W))
        return;
    for (size_t at = 0; at < changes->len; at += sizeof change + change.name.len) {
        memcpy(&change, changes->data + at, sizeof change);
        change.name.data = changes->data + at + sizeof change;
        local->watcher->on_change(local->watcher, &change, 1);
    }
    local->watcher->on_late(local->watcher, op, reply);
}

/* Ends a call with its answer, or with the error `code`. */
static void call_end(struct parked_call *parked, int code)
{
    struct kv_call *call = parked->call;
    struct reply_copy copy = parked->copy;
    char text[ERROR_TEXT_BYTES];
    call->backend_state = NULL;
    if (code < 0) {
        tell_failed(parked->local, parked->op, &copy.reply, &parked->changes);
        aof_writer_format_error(code, text, sizeof text);
        kv_reply_fail(&copy.reply, code, "%s", text);
    }
    buf_close(&parked->changes);
    free(parked);
    call->on_reply(call, &copy.reply);
    reply_copy_close(&copy);
}

static void on_open(struct commit_wait *wait, int error)
{
    bool told = error < 0 && error != -ECANCELED && error != -ENOSPC && error != -EDQUOT;
    call_end((struct parked_call *)wait, told ? -EIO : error);
}

static struct parked_call *parked_new(struct local *local, enum kv_op op, struct kv_call *call)
{
    struct parked_call *parked = calloc(1, sizeof *parked);
    if (!parked)
        return NULL;
    parked->wait = (struct commit_wait){.on_release = on_open, .replies = 1};
    parked->local = local;
    parked->op = op;
    parked->call = call;
    call->backend_state = parked;
    return parked;
}

/* Parks the answer until the disk has synced. NULL: the answer comes later. */
static const struct kv_reply *park(struct local *local, enum kv_op op, struct kv_call *call,
                                   const struct durability_wait *wait)
{
    struct parked_call *parked = parked_new(local, op, call);
    if (!parked || reply_copy_set(&parked->copy, &local->reply) < 0) {
        free(parked);
        call->backend_state = NULL;
        kv_reply_fail(&local->reply, -ENOMEM, "no memory for an answer that waits for the disk; the change is made");
        return &local->reply;
    }
    parked->changes = local->changes;
    local->changes = (struct buf){0};
    /* Others may see the change once this returns; after a failure the gate opens. */
    aof_writer_flush(engine_aof_writer(&local->engine));
    aof_writer_wait(engine_aof_writer(&local->engine), wait, &parked->wait);
    return NULL;
}

/* Returns the reply if it may be given now; NULL: the answer comes when its changes are synced. */
static const struct kv_reply *settle(struct local *local, enum kv_op op, struct kv_call *call,
                                     const struct durability_wait *wait)
{
    struct aof_writer *journal = engine_aof_writer(&local->engine);
    if (!journal || (wait->level == DURABILITY_MEMORY && local->engine.store.options.durability == DURABILITY_MEMORY))
        return &local->reply;
    switch (aof_writer_check_reply(journal, wait)) {
    case REPLY_READY:
        aof_writer_flush(journal); /* the reply may tell of another client's change that is not written yet */
        return &local->reply;
    case REPLY_AFTER_COMMIT:
        return park(local, op, call, wait);
    case REPLY_AFTER_FLUSH:
        break;
    }
    int rc = aof_writer_flush(journal);
    if (rc < 0) {
        char text[ERROR_TEXT_BYTES];
        tell_failed(local, op, &local->reply, &local->changes);
        aof_writer_format_error(rc, text, sizeof text);
        kv_reply_fail(&local->reply, rc == -ENOSPC || rc == -EDQUOT ? rc : -EIO, "%s", text);
    }
    return &local->reply;
}

static void answer_late(struct deferred *deferred, struct kv_reply *reply)
{
    struct parked_call *parked = deferred->owner;
    struct local *local = parked->local;
    struct kv_call *call = parked->call;
    struct durability_wait safe = deferred->commit_wait;
    enum kv_op op = parked->op;
    free(parked);
    call->backend_state = NULL;
    local->reply = *reply;
    const struct kv_reply *settled = settle(local, op, call, &safe);
    if (settled)
        call->on_reply(call, settled);
}

static const struct kv_reply *answer_deferred(struct local *local, enum kv_op op, struct kv_call *call,
                                              struct deferred *deferred)
{
    struct parked_call *parked = parked_new(local, op, call);
    if (!parked) {
        deferred_drop(deferred);
        kv_reply_fail(&local->reply, -ENOMEM, "no memory for an answer that comes later");
        return &local->reply;
    }
    parked->deferred = deferred;
    deferred->on_reply = answer_late;
    deferred->owner = parked;
    return NULL;
}

static const struct kv_reply *submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    struct local *local = (struct local *)backend;
    struct store *store = &local->engine.store;
    local->changes.len = 0;
    struct store_outcome outcome = store_execute(store, &local->session, request, &local->reply);
    if (outcome.deferred)
        return answer_deferred(local, request->op, call, outcome.deferred);
    return settle(local, request->op, call, &outcome.commit_wait);
}

static void on_canceller(uv_idle_t *canceller)
{
    struct local *local = canceller->data;
    uv_idle_stop(canceller);
    while (local->cancelled) {
        struct parked_call *parked = local->cancelled;
        local->cancelled = parked->next;
        call_end(parked, parked->code);
    }
}

static void cancel(struct backend *backend, struct kv_call *call, int code)
{
    struct local *local = (struct local *)backend;
    struct parked_call *parked = call->backend_state;
    if (!parked || parked->code)
        return; /* the answer is already on its way */
    if (parked->deferred)
        deferred_drop(parked->deferred);
    else
        commit_queue_remove(&parked->wait);
    parked->deferred = NULL;
    parked->code = code;
    parked->next = local->cancelled;
    local->cancelled = parked;
    uv_idle_start(&local->canceller, on_canceller);
}

static void withdraw(struct backend *backend, struct kv_call *call)
{
    (void)backend;
    struct parked_call *parked = call->backend_state;
    if (parked && parked->deferred)
        deferred_cancel(parked->deferred);
}

static bool connected(struct backend *backend)
{
    (void)backend;
    return true;
}

static const struct backend_ops local_ops = {submit, cancel, withdraw, connected};

/* Keeps the changes of a request for tell_failed. Without memory for them, the owner shows old data if the request
 * fails. */
static void keep_changes(struct buf *kept, const struct kv_invalidation *changes, size_t count)
{
    for (size_t i = 0; i < count; i++)
        if (buf_reserve(kept, sizeof *changes + changes[i].name.len) == 0) {
            (void)buf_append(kept, &changes[i], sizeof *changes);
            (void)buf_append(kept, changes[i].name.data, changes[i].name.len);
        }
}

/* The owner learns of the changes of its own requests by their replies, unless the requests fail. All other changes,
 * also those by expiry, are reported at once. */
static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    struct local *local = container_of(sink, struct local, sink);
    struct kv_invalidation changes[INVALIDATIONS_MAX];
    if (!local->watcher)
        return;
    size_t count = invalidations_for_effect(effect, changes);
    if (from == &local->session)
        keep_changes(&local->changes, changes, count);
    else if (count)
        local->watcher->on_change(local->watcher, changes, count);
}

static bool wants(struct store_holder *keeper, uint64_t id)
{
    struct local *local = container_of(keeper, struct local, keeper);
    return local->watcher && local->watcher->wants(local->watcher, id);
}

static bool is_cached(struct store_holder *keeper, uint64_t id, bool recall)
{
    struct local_watcher *watcher = container_of(keeper, struct local, keeper)->watcher;
    if (!watcher || !watcher->knows(watcher, id))
        return false;
    if (recall)
        watcher->on_change(watcher, &(struct kv_invalidation){.id = id, .kind = KV_INVAL_ATTR}, 1);
    return true;
}

static void query_open_inodes(struct store_holder *keeper)
{
    struct local *local = container_of(keeper, struct local, keeper);
    if (local->watcher)
        local->watcher->on_inuse_query(local->watcher);
}

/* Listens on the socket by which `kv` reaches the store. The mount works without it, so a failure is only logged as a
 * warning. */
static int listen_in(struct local *local, uv_loop_t *loop, const char *dir)
{
    char path[PATH_MAX];
    struct errmsg errmsg;
    struct server_options options = {.connections_max = CONNECTIONS_DEFAULT,
                                     .input_bytes_max = INPUT_TOTAL_BYTES_DEFAULT};
    int rc = server_new(loop, &local->engine.store, &options, &local->server);
    if (rc < 0)
        return rc;
    snprintf(path, sizeof path, "%s/%s", dir, DATADIR_SOCKET);
    if (listeners_add_unix(server_listeners(local->server), path, &errmsg) < 0)
        log_warning("`kv -s %s` does not work while the store is mounted, the mount does: %s", dir, errmsg.text);
    return 0;
}

int local_open(uv_loop_t *loop, const char *dir, const struct store_config *config, struct local **ret_local,
               struct errmsg *errmsg)
{
    struct engine_options options = {.dir = dir,
                                     .mode = "embedded",
                                     .config = *config,
                                     .history_bytes = HISTORY_BYTES_DEFAULT,
                                     .rejects_cluster_copy = true};
    char name[NAME_MAX + 1];
    if (datadir_is_foreign(dir, name, sizeof name))
        return errmsg_set(
            errmsg, -ENOTEMPTY,
            "'%s' is no store, and holds other files ('%s'): a store keeps files of its own in its directory, and "
            "does not show what is there; name an empty or a new one",
            dir, name);
    struct local *local = calloc(1, sizeof *local);
    if (!local)
        return -ENOMEM;
    int rc = engine_open(&local->engine, loop, &options, errmsg);
    if (rc < 0)
        goto err_local;
    rc = engine_load_now(&local->engine, errmsg);
    if (rc < 0)
        goto err_engine;
    const struct slot_ownership *placement = &local->engine.store.state.ownership;
    if (placement->map && !placement->is_only_shard) {
        errmsg_set(errmsg, -EINVAL,
                   "'%s' holds one shard of a cluster, so only a part of the tree: start kvcored on it, and mount its "
                   "address kv://HOST:PORT",
                   dir);
        rc = -EINVAL;
        goto err_engine;
    }
    rc = listen_in(local, loop, dir);
    if (rc < 0) {
        errmsg_set(errmsg, rc, "cannot serve '%s': %s", dir, error_text(rc));
        goto err_engine;
    }
    server_use_journal(local->server, engine_aof_writer(&local->engine));
    uv_idle_init(loop, &local->canceller);
    local->canceller.data = local;
    local->backend.ops = &local_ops;
    store_session_begin(&local->engine.store, &local->session);
    local->sink.on_effect = on_effect;
    store_add_sink(&local->engine.store, &local->sink);
    local->keeper = (struct store_holder){wants, is_cached, query_open_inodes, &local->session};
    local->engine.store.holder = &local->keeper;
    *ret_local = local;
    return 0;

err_engine:
    engine_close(&local->engine, free, local); /* `free` is called in the loop */
    return rc;
err_local:
    free(local);
    return rc;
}

struct backend *local_backend(struct local *local) { return &local->backend; }

void local_watch(struct local *local, struct local_watcher *watcher) { local->watcher = watcher; }

void local_hold_answers(struct local *local, bool held) { server_hold_answers(local->server, held); }

static void on_engine_closed(void *user)
{
    struct local *local = user;
    void (*on_closed)(void *user, int error) = local->on_closed;
    void *closed_user = local->closed_user;
    int error = local->engine.end_error;
    buf_close(&local->changes);
    free(local);
    if (on_closed)
        on_closed(closed_user, error);
}

static void on_canceller_closed(uv_handle_t *canceller)
{
    struct local *local = canceller->data;
    CHECK(!local->cancelled);
    store_session_end(&local->engine.store, &local->session);
    engine_close(&local->engine, on_engine_closed, local);
}

static void on_server_closed(void *user)
{
    struct local *local = user;
    for (struct deferred *deferred; (deferred = LIST_FIRST(&local->session.deferred.all));)
        cancel(&local->backend, ((struct parked_call *)deferred->owner)->call, -ECANCELED);
    on_canceller(&local->canceller);
    uv_close((uv_handle_t *)&local->canceller, on_canceller_closed);
}

void local_close(struct local *local, void (*on_closed)(void *user, int error), void *user)
{
    local->watcher = NULL;
    local->on_closed = on_closed;
    local->closed_user = user;
    server_free(local->server, on_server_closed, local);
}
