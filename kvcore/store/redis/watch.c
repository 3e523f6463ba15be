/* A token is three 64-bit little-endian integers:
 *
 *   existing key    the file's id    its version           its mtime, which differs if a lost version was reassigned
 *   missing key     0                the store's version   the id of the store's history
 *
 * A key that is still missing may have been created and removed in between. That is ruled out if its nearest existing
 * directory is older than the token, or if the history has no such event. In any doubt the transaction is aborted,
 * which clients handle by retrying.
 */
#include "kvcore/store/redis/watch.h"

#include "kvcore/base/varint.h"
#include "kvcore/resp/keymap.h"
#include "kvcore/store/redis/handlers.h"
#include "kvcore/store/redis/key.h"
#include "kvcore/store/session/watches.h"

enum { EVENTS_MAX = 1 << 19 }; /* events that one transaction may examine; this takes a few milliseconds */

static uint64_t store_version(const struct store *store) { return state_version(&store->state, store->state.index); }

static uint64_t history_id(const struct store *store) { return store->watches ? store->watches->id : 0; }

static void write_token(const struct store *store, const struct inode *file, char *token)
{
    put_u64(token, file ? file->id : 0);
    put_u64(token + 8, file ? file->version : store_version(store));
    put_u64(token + 16, file ? (uint64_t)file->mtime_ns : history_id(store));
}

int redis_WATCH(struct redis_call *call)
{
    struct store *store = call->exec->store;
    struct redis_key key;
    char *tokens = resp_write_bulk_space(&call->out, call->path_count * KV_WATCH_TOKEN_BYTES);
    if (!tokens)
        return -ENOMEM;
    for (size_t i = 0; i < call->path_count; i++) {
        int rc = redis_key_find(call, &call->paths[i], &key);
        if (rc < 0)
            return rc;
        write_token(store, key.inode, tokens + i * KV_WATCH_TOKEN_BYTES);
        if (!key.inode) {
            exec_record_read_all(call->exec);
            history_expect_reader(&store->state.history);
        }
    }
    return 0;
}

/* Returns whether `name` is the key's path, the file of its value in that directory, or a directory above it. */
static bool is_on_path(struct bytes name, bool is_dir, struct bytes path)
{
    size_t len = name.len < path.len ? name.len : path.len;
    if (len == 0 || memcmp(name.data, path.data, len) != 0)
        return false;
    if (name.len < path.len)
        return is_dir && path.data[len] == '/';
    return name.len == len || bytes_equal(bytes_make(name.data + len, name.len - len), bytes_of("/" RESP_VALUE_NAME));
}

static bool may_create(const struct history_event *event, struct bytes path)
{
    if (event->kind == HISTORY_CREATE)
        return !event->dir && is_on_path(event->key, false, path);
    if (event->kind == HISTORY_RENAME || event->kind == HISTORY_EXCHANGE)
        return is_on_path(event->to, event->dir, path) || is_on_path(event->key, event->dir, path);
    return event->kind == HISTORY_MARKER; /* the key may have been on another shard for a while */
}

static bool history_rules_out(struct history *history, uint64_t since, struct bytes path, size_t *events_left)
{
    struct history_cursor cursor;
    struct history_event event;
    int rc = history->max ? history_find(history, since, &cursor) : -ERANGE;
    while (rc >= 0 && (rc = history_next(history, &cursor, &event)) > 0) {
        if (*events_left == 0 || may_create(&event, path))
            return false;
        --*events_left;
    }
    return rc == 0;
}

/* Returns true only if the missing key has certainly not existed at any time since its token was issued. */
static bool was_always_missing(struct store *store, const struct redis_key *key, const char *token, size_t *events_left)
{
    const struct lookup_result *lookup = &key->lookup;
    uint64_t since = get_u64(token + 8);

    /* The token must be that of a missing key, with a version that this store's history has reached. */
    if (get_u64(token) != 0 || get_u64(token + 16) != history_id(store) || since > store_version(store))
        return false;

    if (since == store_version(store))
        return true;

    if (lookup->dir && !key->is_direct) /* events name the target of the symlink */
        return false;

    /* Creating the key would have changed its nearest existing directory. The rename of a directory changes the keys
     * below it but not their versions, so `names_index` must be old too. */
    bool is_absent = lookup->dir && !lookup->inode && !lookup->expired;
    if (is_absent && lookup->dir->version <= since && store->state.names_index <= since)
        return true;

    return history_rules_out(&store->state.history, since, key->path->name, events_left);
}

bool redis_watch_holds(struct redis_call *call, struct bytes tokens, const struct kv_ref *paths)
{
    struct store *store = call->exec->store;
    struct redis_key key;
    char current[KV_WATCH_TOKEN_BYTES];
    size_t events_left = EVENTS_MAX;
    for (const char *token = tokens.data; token < tokens.data + tokens.len; token += sizeof current) {
        if (redis_key_find(call, paths++, &key) < 0) {
            call->exec->reply->error = 0;
            return false;
        }
        write_token(store, key.inode, current);
        if (key.inode ? memcmp(current, token, sizeof current) != 0
                      : !was_always_missing(store, &key, token, &events_left))
            return false;
    }
    return true;
}
