/* Redis allows the keys `a` and `a/b` together, and a file system does not. So if a key's path is a directory, its
 * value is the file "@value" in it. Creating `a/b` below the file `a` moves that file there, in the same record:
 *
 *   rename a -> @moving-N      mkdir a      rename @moving-N -> a/@value
 *
 * The file keeps its id, version, time to live, locks and other names, and stays open wherever it is open. It moves
 * back after it has become the last entry of its directory (transient_dirs.h).
 */
#include "kvcore/store/redis/key.h"

#include "kvcore/containers/key.h"
#include "kvcore/resp/keymap.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/exec/temporary_name.h"
#include "kvcore/store/exec/transient_dirs.h"
#include "kvcore/store/state/effective_perm.h"

/* --- looking up --- */

/* After a lookup has failed with -ENOTDIR or -ENOENT, checks whether a regular file is in the way of the path. If so,
 * sets `is_blocked`, and describes the path as if that file were a missing directory. Otherwise leaves lookup.dir NULL,
 * which means that the key cannot be created. */
static void find_blocker(const struct exec *exec, struct redis_key *key)
{
    struct lookup_result *lookup = &key->lookup;
    struct inode *dir = exec->tree->root, *inode = dir;
    struct bytes path = key->path->name, rest = path, name = {0};
    bool is_link = false;

    /* The failed lookup does not say where it has stopped, so walk the path again, one name at a time. */
    key->is_direct = true;
    while (inode && inode_is_dir(inode) && key_next(&rest, &name)) {
        dir = inode;
        inode = tree_lookup(dir, name);
        struct bytes prefix = bytes_make(path.data, (size_t)(name.data + name.len - path.data));
        if ((is_link = inode && S_ISLNK(inode->mode)))
            inode = tree_walk(exec->tree, prefix, true, exec->expiry_now_ns, lookup) == 0 ? lookup->inode : NULL;
        key->is_direct &= !is_link;
    }

    /* A file in the way moves to "@value" when a key is created below it. One with the name of a database is no key,
     * so it must not move. */
    bool is_database = dir->id == ROOT_ID && resp_db_of_name(name);
    bool is_plain_file = inode && inode_is_file(inode) && !is_link;
    key->is_blocked = is_plain_file && !is_database && rest.len;
    lookup->inode = lookup->expired = NULL;
    lookup->dir = key->is_blocked ? dir : NULL;
    lookup->name = name;
    lookup->rest = rest;
}

/* Continues a lookup that has found a directory. A symlink may have led to the root, which has no value file, or to a
 * spread directory whose value file is on another shard. */
static int find_value_file(struct exec *exec, struct redis_key *key)
{
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    const struct inode *dir = key->lookup.inode;
    const struct kv_ref ref = {.kind = KV_REF_NAME, .id = dir->id, .name = bytes_of(RESP_VALUE_NAME)};
    if (dir->id == ROOT_ID || (ownership->map && tree_is_outside(exec->tree, &ownership->open, dir, ref.name)))
        return 0;
    return exec_lookup(exec, &ref, false, &key->lookup);
}

int redis_key_find(struct redis_call *call, const struct kv_ref *path, struct redis_key *ret_key)
{
    struct lookup_result *lookup = &ret_key->lookup;
    int rc = exec_lookup(call->exec, path, true, lookup);
    ret_key->path = path;
    ret_key->inode = NULL;
    ret_key->is_blocked = false;
    if (rc == -ENOTDIR || rc == -ENOENT) {
        find_blocker(call->exec, ret_key);
        return 0;
    }
    if (rc < 0)
        return rc;
    ret_key->is_direct = lookup_is_direct(lookup, path->name);
    if (lookup->inode && inode_is_dir(lookup->inode) && (rc = find_value_file(call->exec, ret_key)) < 0)
        return rc;
    if (lookup->inode && inode_is_file(lookup->inode))
        ret_key->inode = lookup->inode;
    return 0;
}

int redis_key_find_name(struct redis_call *call, struct redis_key *key)
{
    if (key->is_direct)
        return 0;
    int rc = exec_lookup(call->exec, key->path, false, &key->lookup);
    return rc == 0 && key->lookup.inode && inode_is_dir(key->lookup.inode) ? find_value_file(call->exec, key) : rc;
}

/* --- creating --- */

int redis_key_check_create(struct redis_call *call, const struct redis_key *key)
{
    const struct lookup_result *lookup = &key->lookup;
    const struct user *user = call->exec->user;
    if (lookup->inode || !lookup->dir)
        return redis_fail(call, "WRONGTYPE Operation against a key holding the wrong kind of value");
    if (key->is_blocked && user && effective_perm_of_name(user, lookup->dir, lookup->name) < PERM_WRITE)
        return redis_fail(call, "NOPERM the key is below another key, which user %s may not write", user->name);
    return exec_check_key(call->exec, lookup);
}

uint64_t redis_key_create_cost(const struct redis_call *call, const struct redis_key *key, uint64_t value_len)
{
    if (!key->lookup.dir)
        return 0;
    uint64_t move_bytes = key->is_blocked ? inode_ext_cost(NULL) + inode_link_cost(sizeof RESP_VALUE_NAME) : 0;
    return exec_create_cost(call->exec, &key->lookup, S_IFREG, value_len) + move_bytes;
}

/* Replaces the file in the way with a directory that has it as its value file, and advances the lookup into that
 * directory. Every user keeps access, because a path never has fewer permissions than its directory. */
static int move_blocker(struct exec *exec, struct lookup_result *lookup)
{
    char space[TEMPORARY_NAME_BYTES];
    struct inode *parent = lookup->dir;
    struct bytes name = lookup->name, temporary = temporary_name_choose(exec, parent, name, space);
    exec_forget_lookups(exec);
    int rc = temporary_name_move(exec, parent->id, name, parent->id, temporary);
    if (rc == 0) {
        rc = exec_make_parent(exec, lookup);
        int moved = lookup->dir == parent
                        ? temporary_name_move(exec, parent->id, temporary, parent->id, name)
                        : temporary_name_move(exec, parent->id, temporary, lookup->dir->id, bytes_of(RESP_VALUE_NAME));
        rc = rc < 0 ? rc : moved;
    }
    return rc;
}

int redis_key_make_parents(struct redis_call *call, struct redis_key *key)
{
    int rc = key->is_blocked ? move_blocker(call->exec, &key->lookup) : exec_remove_expired(call->exec, &key->lookup);
    key->is_blocked = false;
    while (rc == 0 && key->lookup.rest.len)
        rc = exec_make_parent(call->exec, &key->lookup);
    return rc;
}

int redis_key_create(struct redis_call *call, struct redis_key *key, struct bytes value)
{
    int rc = redis_key_check_create(call, key);
    if (rc == 0 && key->is_blocked)
        exec_charge_create(call->exec, &key->lookup, S_IFREG, value.len);
    if (rc == 0 && key->is_blocked && (rc = exec_admit(call->exec, redis_key_create_cost(call, key, value.len))) == 0)
        rc = redis_key_make_parents(call, key);
    return rc < 0 ? rc : exec_create(call->exec, &key->lookup, S_IFREG, 0644, value, 0, &key->inode);
}

/* --- removing --- */

int redis_key_remove(struct redis_call *call, struct redis_key *key)
{
    struct exec *exec = call->exec;
    int rc = redis_key_find_name(call, key);
    if (rc < 0)
        return rc;
    struct effect effect = exec_effect(exec, EFFECT_UNLINK);
    effect.dir = key->lookup.dir->id;
    effect.name = key->lookup.name;
    key->inode = NULL;
    if (!key->is_direct)
        exec->last_parent = (struct last_parent){0};
    rc = exec_remove(exec, &effect);
    if (rc == 0)
        transient_dirs_prune(exec, key->lookup.dir);
    return rc;
}
