#include "kvcore/store/lifecycle.h"
#include "kvcore/store/session/exec_lock.h"
#include "kvcore/store/session/exec_pages.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/locks/wal_index.h"
#include "kvcore/store/migrate/purge.h"
#include "kvcore/store/redis/script.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/role_change.h"
#include "kvcore/store/session/session_auth.h"

static bool is_mapped(const struct locks *locks, uint64_t id)
{
    const struct inode *inode = tree_find(container_of(locks, struct store, locks)->state.tree, id);
    struct bytes value;
    return inode && inode_get_xattr(inode, bytes_of(XATTR_MAPPED), &value) && bytes_equal(value, bytes_of("1"));
}

static enum lock_index find_index(const struct locks *locks, uint64_t id)
{
    const struct inode *inode = tree_find(container_of(locks, struct store, locks)->state.tree, id);
    struct bytes value;
    if (!inode || !S_ISREG(inode->mode))
        return LOCK_INDEX_NONE;

    if (!inode_size(inode))
        return LOCK_INDEX_EMPTY_FILE;

    char head[WAL_HEAD_BYTES];
    if (!wal_index_has_magic(store_read_index_head(inode, head)))
        return LOCK_INDEX_NONE;
    return inode_get_xattr(inode, bytes_of(XATTR_MAPPED_BY_USER), &value) ? LOCK_INDEX_RESERVED : LOCK_INDEX_SHARED;
}

int store_init(struct store *store, const struct store_options *options)
{
    *store = (struct store){.options = *options, .hooks = {session_auth_after_effect, store_purge_slots}};
    evict_init(&store->evict, options->eviction);
    deferred_queue_init(&store->deferred);
    state_init(&store->state);
    TAILQ_INIT(&store->all_sessions);
    store->started_ms = clock_mono_ms(options->clock);
    store->state.last_time_ns = clock_real_ns(options->clock);
    store->expiry_clock = expiry_clock_start(store->started_ms, store->state.last_time_ns);
    locks_init(&store->locks);
    store->locks.is_mapped = is_mapped;
    store->locks.find_index = find_index;
    locks_init(&store->fencing.expired_locks);
    TAILQ_INIT(&store->grace_lock_requests);
    store_init_page_owners(store);
    store->state.tree = tree_new(options->hash_seed, options->root_uid, options->root_gid, options->root_mode,
                                 store->state.last_time_ns);
    return store->state.tree ? 0 : -ENOMEM;
}

void store_close(struct store *store)
{
    store_drop_sessions(store);
    locks_purge(&store->locks, SIZE_MAX);
    locks_purge(&store->fencing.expired_locks, SIZE_MAX);
    locks_close(&store->locks);
    locks_close(&store->fencing.expired_locks);
    page_owners_close(&store->page_owners);
    eviction_close(&store->eviction);
    script_engine_free(store->scripts);
    store->scripts = NULL;
    buf_close(&store->runtime.rename_results);
    radix_close(&store->holder_counts, &store->state.tree->mem);
    radix_close(&store->grace_holds, &store->state.tree->mem);
    radix_close(&store->queried_inodes, &store->eviction.mem);
    radix_close(&store->reaper.detached, &store->state.tree->mem);
    radix_close(&store->open_inodes.counts, &store->open_inodes.mem);
    state_close(&store->state);
    for (size_t i = 0; i < sizeof store->scratch / sizeof store->scratch[0]; i++)
        buf_close(&store->scratch[i]);
    buf_close(&store->xattr_digests.last[0].set);
    buf_close(&store->xattr_digests.last[1].set);
    buf_close(&store->xattr_digests.scratch);
    walk_cache_close(&store->walk_cache);
    slowlog_close(&store->activity.slowlog);
    *store = (struct store){0};
}

void store_adopt(struct store *store, struct store_state *from)
{
    struct store_state *state = &store->state;
    CHECK(state->index == 0 && state->history.events == 0);
    tree_free(state->tree);
    evict_init(&store->evict, store->evict.policy); /* the counters of the new inodes are 0 */
    history_close(&state->history);
    traverse_dirs_close(&state->traverse_dirs);
    state->history = from->history;
    state->ownership = from->ownership;
    state_set_tree(state, from->tree);
    state->index = from->index;
    state->names_index = from->names_index;
    state->applied_epoch = from->applied_epoch;
    state->kept = from->kept;
    if (store->role.is_replica || from->last_time_ns > state->last_time_ns)
        state->last_time_ns = from->last_time_ns;
    if (store->role.is_replica)
        sessions_move(&state->sessions, &from->sessions);
    else
        store_restore_sessions(store, &from->sessions);
    *from = (struct store_state){0};
}

int store_reset(struct store *store, uint64_t history_bytes, struct store_state *ret_old)
{
    const struct store_options *options = &store->options;
    struct store_state *state = &store->state, old = *state;
    struct history history;
    int64_t now_ns = clock_real_ns(options->clock);
    CHECK(store->role.is_replica);
    int rc = history_init(&history, history_bytes);
    if (rc < 0)
        return rc;
    state->tree = tree_new(options->hash_seed, options->root_uid, options->root_gid, options->root_mode, now_ns);
    if (!state->tree) {
        state->tree = old.tree;
        history_close(&history);
        return -ENOMEM;
    }
    traverse_dirs_close(&state->traverse_dirs);
    state->history = history;
    state->ownership = (struct slot_ownership){0};
    state->index = state->names_index = 0;
    state->last_time_ns = now_ns;
    state_init(ret_old);
    sessions_move(&ret_old->sessions, &state->sessions);
    ret_old->tree = old.tree;
    ret_old->history = old.history;
    ret_old->ownership = old.ownership;
    return 0;
}
