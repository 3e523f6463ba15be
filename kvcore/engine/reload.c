/* Loads the store of a member again, from a directory that was changed meanwhile: the log was cut, or a whole copy has
 * taken the place of everything.
 *
 *   engine_reload ─> LOADING ─> files closed ─> in libuv's pool: old state freed, prepare, recovery ─> on_loaded
 */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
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
    loading->reloads = true;
    loading->closed = engine->end_error == 0;
    loading->closed_index = engine->last_index;
    loading->rc = rc < 0 ? rc : store_begin_anew(&engine->store, engine->history_bytes, &loading->old);
    CHECK(engine_load(engine, engine->on_loaded, engine->loaded_user));
}

void engine_reload(struct engine *engine, int (*prepare)(void *user, struct disk *disk, struct errmsg *errmsg),
                   void (*on_loaded)(void *user, int rc, const char *why), void *user)
{
    CHECK(engine->follower.member);
    engine_follow(engine, engine->store.primary);
    engine->store.loading = true;
    engine->store.loaded_percent = 0;
    engine->follower.error = 0;
    follower_drop(&engine->follower);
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
