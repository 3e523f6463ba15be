#include "kvcore/store/session/close_watchers.h"

#include "kvcore/base/error.h"
#include "kvcore/store/session/watches.h"

#include <sys/param.h>

enum { INHERITED_DELAY_MS = 10000 }; /* a returning watcher may register its keys in several requests */

/* The hash is FNV-1a, which yields the hashes of a key's ancestors in the same pass. */
#define ROOT_HASH      0xcbf29ce484222325ull
#define INHERITED_HASH 0 /* stands for the unknown keys of a session */

/* An element of watches.watched_keys, which is sorted by hash. */
struct watched_key {
    uint64_t hash;
    uint64_t sessions;
    int64_t end_ms; /* when the last registration of a former session ends */
};

static uint64_t hash_byte(uint64_t hash, char byte) { return (hash ^ (uint8_t)byte) * 0x100000001b3ull; }

static uint64_t hash_key(struct bytes key)
{
    uint64_t hash = ROOT_HASH;
    for (size_t at = 0; at < key.len; at++)
        hash = hash_byte(hash, key.data[at]);
    return hash;
}

/* No key contains a null byte. */
static uint64_t hash_wildcard(uint64_t prefix_hash) { return hash_byte(prefix_hash, '\0'); }

static struct watched_key *keys_of(const struct watches *watches) { return (void *)watches->watched_keys.data; }

static size_t key_count(const struct watches *watches)
{
    return watches->watched_keys.len / sizeof(struct watched_key);
}

/* Returns the index of the first key whose hash is not less than `hash`. */
static size_t lower_bound(const struct watches *watches, uint64_t hash)
{
    size_t from = 0, end = key_count(watches);
    while (from < end) {
        size_t middle = from + (end - from) / 2;
        if (keys_of(watches)[middle].hash < hash)
            from = middle + 1;
        else
            end = middle;
    }
    return from;
}

static struct watched_key *find_key(const struct watches *watches, uint64_t hash)
{
    size_t index = lower_bound(watches, hash);
    return index < key_count(watches) && keys_of(watches)[index].hash == hash ? &keys_of(watches)[index] : NULL;
}

/* --- registrations --- */

/* Removes the keys whose registrations have all ended. */
static void purge(struct watches *watches)
{
    int64_t now_ms = clock_mono_ms(watches->store->options.clock);
    size_t kept = 0;
    watches->purge_ms = 0;
    for (size_t i = 0; i < key_count(watches); i++) {
        const struct watched_key key = keys_of(watches)[i];
        if (key.sessions || key.end_ms > now_ms)
            keys_of(watches)[kept++] = key;
        if (!key.sessions && key.end_ms > now_ms && (!watches->purge_ms || key.end_ms < watches->purge_ms))
            watches->purge_ms = key.end_ms;
    }
    watches->watched_keys.len = kept * sizeof(struct watched_key);
}

bool close_watchers_exist(struct store *store)
{
    struct watches *watches = store->watches;
    if (watches && watches->purge_ms && watches->purge_ms <= clock_mono_ms(store->options.clock))
        purge(watches);
    return watches && watches->watched_keys.len;
}

static bool session_has(const struct session *session, uint64_t hash)
{
    const uint64_t *hashes = (const void *)session->watched_keys.data;
    for (size_t i = 0; i < session->watched_keys.len / sizeof hash; i++)
        if (hashes[i] == hash)
            return true;
    return false;
}

/* Returns NULL if memory runs out. */
static struct watched_key *find_or_add_key(struct watches *watches, uint64_t hash)
{
    if (buf_reserve(&watches->watched_keys, sizeof(struct watched_key)) < 0)
        return NULL;
    size_t index = lower_bound(watches, hash);
    struct watched_key *key = &keys_of(watches)[index];
    if (!find_key(watches, hash)) {
        memmove(key + 1, key, (key_count(watches) - index) * sizeof *key);
        *key = (struct watched_key){.hash = hash};
        watches->watched_keys.len += sizeof *key;
    }
    return key;
}

static int add_hash(struct watches *watches, struct session *session, uint64_t hash)
{
    if (session_has(session, hash))
        return 0;
    struct watched_key *key =
        buf_reserve(&session->watched_keys, sizeof hash) < 0 ? NULL : find_or_add_key(watches, hash);
    if (!key)
        return -ENOMEM;
    key->sessions++;
    return buf_append(&session->watched_keys, &hash, sizeof hash);
}

/* Registers the key if the session's user may read it, and otherwise the user's prefixes below it. */
static int add_readable(struct watches *watches, struct session *session, struct bytes key)
{
    const struct user *user = session->non_admin;
    if (!user || permissions_for_key(&user->permissions, key) >= PERM_READ)
        return add_hash(watches, session, hash_key(key));
    int rc = 0;
    for (size_t i = 0; rc == 0 && i < user->permissions.count; i++) {
        const struct grant *grant = &user->permissions.grants[i];
        uint64_t hash = hash_key(grant->prefix);
        if (!grant_is_below(grant, key, &(struct bytes){0}, &(bool){false}))
            continue;
        watches->has_wildcards |= grant->is_wildcard;
        rc = add_hash(watches, session, grant->is_wildcard ? hash_wildcard(hash) : hash);
    }
    return rc;
}

static void log_watcher(struct store *store, struct resumable_session *resumable, bool watches_closes)
{
    if (!resumable || resumable->watches_closes == watches_closes || !store_may_log(store))
        return;
    sessions_before_change(&store->state.sessions, resumable);
    resumable->watches_closes = watches_closes;
    store_log_session(store, resumable);
}

int close_watchers_add(struct exec *exec, const struct bytes *keys, size_t count)
{
    struct store *store = exec->store;
    struct session *session = exec->session;
    if (session_has(session, INHERITED_HASH))
        close_watchers_remove(store, session, INHERITED_DELAY_MS);
    for (size_t i = 0; i < count; i++) {
        uint64_t hash = hash_key(keys[i]);
        bool is_full = key_count(store->watches) >= CLOSE_WATCHERS_KEYS_MAX ||
                       session->watched_keys.len / sizeof hash >= CLOSE_WATCHERS_SESSION_KEYS_MAX;
        if (add_readable(store->watches, session, is_full && !session_has(session, hash) ? bytes_of("") : keys[i]) < 0)
            return -ENOMEM;
    }
    log_watcher(store, session->resumable, true);
    return 0;
}

void close_watchers_inherit(struct store *store, struct session *session)
{
    /* If memory runs out, closes are lost until the watcher returns. */
    if (store->watches && add_hash(store->watches, session, INHERITED_HASH) == 0)
        store->watches->inherited_end_ms = clock_mono_ms(store->options.clock) + SESSION_RETENTION_MS;
}

void close_watchers_review(struct store *store)
{
    struct session *session;
    int64_t end_ms = store->watches ? store->watches->inherited_end_ms : 0;
    if (!end_ms || clock_mono_ms(store->options.clock) < end_ms || !store_may_log(store))
        return;
    store->watches->inherited_end_ms = 0;
    TAILQ_FOREACH(session, &store->all_sessions, all) {
        if (!session_has(session, INHERITED_HASH))
            continue;
        close_watchers_remove(store, session, 0);
        log_watcher(store, session->resumable, false);
    }
}

int close_watchers_export(const struct store *store, int (*add)(struct buf *out, uint64_t hash, uint64_t left_ms),
                          struct buf *out)
{
    int rc = 0;
    for (size_t i = 0; rc == 0 && store->watches && i < key_count(store->watches); i++) {
        const struct watched_key *key = &keys_of(store->watches)[i];
        int64_t left_ms = key->sessions ? SESSION_RETENTION_MS : key->end_ms - clock_mono_ms(store->options.clock);
        rc = left_ms > 0 ? add(out, key->hash, (uint64_t)left_ms) : 0;
    }
    return rc;
}

int close_watchers_import(struct store *store, uint64_t hash, uint64_t left_ms)
{
    struct watches *watches = store->watches;
    if (!watches || slot_set_count(&store->state.ownership.owned))
        return 0;
    struct watched_key *key = find_or_add_key(watches, hash);
    if (!key)
        return -ENOMEM;
    int64_t now_ms = clock_mono_ms(store->options.clock);
    key->end_ms = MAX(key->end_ms, now_ms + (int64_t)MIN(left_ms, SESSION_RETENTION_MS));
    watches->purge_ms = now_ms;    /* the next purge finds the earliest end */
    watches->has_wildcards = true; /* a hash does not show it */
    return 0;
}

void close_watchers_remove(struct store *store, struct session *session, int64_t delay_ms)
{
    const uint64_t *hashes = (const void *)session->watched_keys.data;
    if (!hashes)
        return;
    int64_t end_ms = clock_mono_ms(store->options.clock) + delay_ms;
    for (size_t i = 0; i < session->watched_keys.len / sizeof *hashes; i++) {
        struct watched_key *key = find_key(store->watches, hashes[i]);
        key->sessions--;
        key->end_ms = MAX(key->end_ms, end_ms);
    }
    buf_close(&session->watched_keys);
    purge(store->watches);
}

/* --- replies --- */

static bool is_key_watched(const struct watches *watches, struct bytes key)
{
    uint64_t hash = ROOT_HASH;
    for (size_t at = 0;; hash = hash_byte(hash, key.data[at++])) {
        if (((at == 0 || at == key.len || key.data[at] == '/') && find_key(watches, hash)) ||
            (watches->has_wildcards && find_key(watches, hash_wildcard(hash))))
            return true;
        if (at == key.len)
            return find_key(watches, INHERITED_HASH);
    }
}

/* `inode` may be NULL. */
static bool is_watched(const struct exec *exec, const struct inode *inode)
{
    char key[KEY_BYTES_MAX];
    const struct dentry *name = inode && inode->id != ROOT_ID ? inode_first_dentry(inode) : NULL;
    for (int left = HISTORY_NAMES_MAX; name && left > 0; left--, name = inode_next_dentry(name)) {
        if (!name->dir)
            continue;
        const struct dir_path *path = dir_path_of(exec->tree, name->dir);
        size_t len = path->len + name->name_len;
        if (path->top != exec->tree->root || len > KEY_BYTES_MAX)
            continue;
        memcpy(mempcpy(key, path->key, path->len), dentry_name(name).data, name->name_len);
        if (is_key_watched(exec->store->watches, bytes_make(key, len)))
            return true;
    }
    return false;
}

/* Finds the inode of a reference in one of the two forms that mounts use. Returns NULL if there is none. */
static const struct inode *find_inode(const struct exec *exec, const struct kv_ref *ref)
{
    const struct inode *inode = ref->kind == KV_REF_KEY ? NULL : tree_find(exec->tree, ref->id);
    return inode && ref->kind == KV_REF_NAME ? inode_is_dir(inode) ? tree_lookup(inode, ref->name) : NULL : inode;
}

void close_watchers_mark_result(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct kv_reply *reply = exec->reply;
    enum kv_op op = request->op;

    /* Attributes carry the mark if they come from a write or from `stat` by id (docs/dev/protocol.md, "Watched
     * files"). */
    if (reply->kind == KV_REPLY_ATTR) {
        bool is_lookup = op == KV_OP_STAT && request->inode.kind != KV_REF_ID;
        reply->attr.watched =
            !is_lookup && S_ISREG(reply->attr.mode) && is_watched(exec, tree_find(exec->tree, reply->attr.id));
        return;
    }

    /* If the reply gets post-op attributes, close_watchers_mark_post_op marks those instead. */
    if (reply->has_post_op)
        return;
    if (op == KV_OP_WRITE || op == KV_OP_APPEND || op == KV_OP_FALLOCATE || op == KV_OP_COPY) {
        const struct kv_ref *written = op == KV_OP_COPY ? &request->target : &request->inode;
        reply->has_post_op = is_watched(exec, find_inode(exec, written));
    }
}

/* Returns whether a rename may have given watched keys to files. Hashes do not show which are below a directory. */
static bool moves_watched(const struct exec *exec, const struct inode *moved)
{
    return moved && (inode_is_dir(moved) || is_watched(exec, moved));
}

void close_watchers_mark_post_op(struct exec *exec)
{
    struct kv_reply *reply = exec->reply;
    const struct kv_request *request = exec->request;

    /* The rename has been applied, so the moved inode has the new name. After an exchange, the other has the old
     * name. */
    const struct inode *moved = request->op == KV_OP_RENAME ? find_inode(exec, &request->target) : NULL;
    const struct inode *other = moved && request->options & KV_OPT_EXCHANGE ? find_inode(exec, &request->inode) : NULL;
    if (!reply->has_post_op)
        reply->has_post_op = moves_watched(exec, moved) || moves_watched(exec, other);

    /* A directory is marked only if it has moved, which means that the files below it may now be watched. */
    for (size_t i = 0; reply->post_op_attrs && i < reply->post_op_count; i++) {
        struct kv_attr *attr = &exec->store->post_op_attrs.attrs[i];
        if (S_ISREG(attr->mode))
            attr->watched = is_watched(exec, tree_find(exec->tree, attr->id));
        else if (S_ISDIR(attr->mode))
            attr->watched = (moved && attr->id == moved->id) || (other && attr->id == other->id);
    }
}
