/* Reloads a shard member's store after its data directory has been modified by a log truncation or a full sync.
 *
 *    engine_reload ─> LOADING ─> close files ─> in the thread pool: free old state, prepare, recover ─> on_loaded
 */
#include "kvcore/base/check.h"
#include "kvcore/engine/engine_internal.h"
#include "kvcore/store/lifecycle.h"

static void on_files_closed(struct engine *engine)
{
    struct engine_loading *loading = &engine->loading;
    int (*prepare)(void *user, struct disk *disk, struct errmsg *errmsg) = loading->prepare;
    void *user = loading->prepare_user;
    loading_close(loading);
    int rc = loading_open(loading, engine->history_bytes);
    loading->prepare = prepare;
    loading->prepare_user = user;
    loading->is_reload = true;
    loading->closed = engine->end_error == 0;
    loading->closed_index = engine->last_index;
    loading->rc = rc < 0 ? rc : store_reset(&engine->store, engine->history_bytes, &loading->old);
    CHECK(engine_load(engine, engine->on_loaded, engine->loaded_user));
}

void engine_reload(struct engine *engine, int (*prepare)(void *user, struct disk *disk, struct errmsg *errmsg),
                   void (*on_loaded)(void *user, int rc, const char *error), void *user)
{
    CHECK(engine->role.is_member);
    engine_demote(engine, engine->store.role.primary);
    dumps_abort(&engine->dumps);
    role_begin_loading(&engine->store.role);
    role_set_progress(&engine->store.role, 0);
    engine->role.error = 0;
    engine_role_drop_pending(&engine->role);
    engine->loading.prepare = prepare;
    engine->loading.prepare_user = user;
    engine->on_loaded = on_loaded;
    engine->loaded_user = user;
    engine_close_files(engine, on_files_closed);
}

int reload_prepare(struct engine *engine)
{
    struct engine_loading *loading = &engine->loading;
    state_close(&loading->old);
    return loading->prepare ? loading->prepare(loading->prepare_user, engine->disk, &loading->errmsg) : 0;
}
