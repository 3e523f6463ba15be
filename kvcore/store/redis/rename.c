/* The Redis commands with a source key and a target key: RENAME, RENAMENX, MOVE and COPY.
 *
 * A rename moves the file itself, as rename(2) does, and never the keys below it. A copy shares the source's chunks.
 */
#include "kvcore/store/redis/rename.h"

#include "kvcore/containers/dir.h"
#include "kvcore/containers/key.h"
#include "kvcore/resp/keymap.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/exec/temporary_name.h"
#include "kvcore/store/exec/transient_dirs.h"
#include "kvcore/store/ops/authz.h"
#include "kvcore/store/ops/exec_key.h"
#include "kvcore/store/ops/overwrite.h"
#include "kvcore/store/redis/handlers.h"
#include "kvcore/store/redis/value.h"

struct key_pair {
    struct redis_key from, to;
};

static int find_pair(struct redis_call *call, const struct kv_ref *target, struct key_pair *ret_pair)
{
    int rc = redis_key_find(call, &call->paths[0], &ret_pair->from);
    return rc < 0 ? rc : redis_key_find(call, target, &ret_pair->to);
}

static int reply_integer(struct redis_call *call, int rc, int64_t number)
{
    if (rc == 0)
        resp_write_int(&call->out, number);
    return rc;
}

/* --- the target --- */

static int parse_database(struct redis_call *call, struct bytes text, unsigned *ret_database)
{
    int64_t number;
    int rc = redis_parse_integer(call, text, &number);
    if (rc < 0)
        return rc;
    if (number < INT32_MIN || number > INT32_MAX)
        return redis_fail(call, "ERR value is out of range, value must between -2147483648 and 2147483647");
    if (number < 0 || number >= RESP_DATABASES)
        return redis_fail(call, "ERR DB index is out of range");
    *ret_database = (unsigned)number;
    return 0;
}

/* Maps a key of another database. Its path is not among those of the request, so its permission and its slot have not
 * been checked yet. */
static int map_target(struct redis_call *call, struct bytes key, unsigned database, struct redis_target *ret_target)
{
    struct exec *exec = call->exec;
    const struct slot_ownership *ownership = &exec->store->state.ownership;
    ret_target->path = (struct kv_ref){.kind = KV_REF_KEY};
    if (resp_key_to_path(key, database, ret_target->space, &ret_target->path.name) < 0)
        return redis_fail(call, "ERR key too long");
    int rc = exec->user ? authz_check_redis_key(exec, &ret_target->path, PERM_WRITE) : 0;
    if (rc < 0 || !ownership->map)
        return rc;
    unsigned slot = spread_value_slot(&ownership->map->spreads, ret_target->path.name);
    if (!slot_set_has(&ownership->owned, slot))
        return redis_fail(call, "CROSSSLOT the key's place in database %u is on another shard", database);
    if (!slot_set_has(&ownership->open, slot) || ownership->intent_count)
        return redis_fail(call, "TRYAGAIN some keys are migrating to another shard");
    return 0;
}

static int parse_copy_options(struct redis_call *call, unsigned *database, bool *replaces)
{
    int rc = 0;
    for (size_t i = 3; rc == 0 && i < call->argc; i++) {
        if (resp_arg_is(call->argv[i], "replace"))
            *replaces = true;
        else if (resp_arg_is(call->argv[i], "db") && ++i < call->argc)
            rc = parse_database(call, call->argv[i], database);
        else
            rc = redis_fail_syntax(call);
    }
    return rc;
}

int redis_parse_target(struct redis_call *call, struct redis_target *ret_target)
{
    size_t last = call->path_count - 1; /* MOVE has only one key */
    unsigned database = (unsigned)call->database;
    ret_target->path = call->paths[last];
    ret_target->replaces = false;
    int rc = call->spec->id == RESP_CMD_MOVE ? parse_database(call, call->argv[2], &database)
                                             : parse_copy_options(call, &database, &ret_target->replaces);
    if (rc == 0 && database != call->database)
        rc = map_target(call, call->argv[1 + last], database, ret_target);
    if (rc == 0 && bytes_equal(ret_target->path.name, call->paths[0].name))
        return redis_fail(call, "ERR source and destination objects are the same");
    return rc;
}

/* --- renaming --- */

/* Admits the missing parents of the target, and the file if it enters a limit. */
static int admit_rename(struct redis_call *call, struct key_pair *pair)
{
    struct exec *exec = call->exec;
    const struct lookup_result *to = &pair->to.lookup;
    int rc = exec_is_charging(exec) ? redis_key_find_name(call, &pair->from) : 0;
    if (rc < 0)
        return rc;
    exec_charge_move(exec, pair->from.lookup.inode, pair->from.lookup.dir, to->dir, to->inode);
    for (struct bytes rest = to->rest, name; rest.len && exec_is_charging(exec); key_next(&rest, &name))
        exec_charge(exec, to->dir, NULL, charges_of_new_name(to->dir, S_IFDIR));
    if (to->rest.len)
        return exec_admit(exec, redis_key_create_cost(call, &pair->to, 0));
    return exec->has_charges ? exec_admit(exec, 0) : 0;
}

/* Prepares the name that the source will get. */
static int prepare_target(struct redis_call *call, struct key_pair *pair)
{
    struct redis_key *to = &pair->to;
    bool may_move_source = to->is_blocked || to->lookup.expired;
    int rc = to->inode ? redis_key_find_name(call, to) : redis_key_check_create(call, to);
    if (rc == 0)
        rc = admit_rename(call, pair);
    if (rc < 0 || to->inode)
        return rc;
    rc = redis_key_make_parents(call, to);
    return rc == 0 && may_move_source ? redis_key_find(call, pair->from.path, &pair->from) : rc;
}

/* Gives the source's file the target's name, and replaces any key there. The source must exist. If its path names a
 * symlink, the symlink is renamed. Returns 0 or a negative error, and appends no reply. */
static int rename_key(struct redis_call *call, struct key_pair *pair)
{
    struct exec *exec = call->exec;
    const struct lookup_result *from = &pair->from.lookup, *to = &pair->to.lookup;

    /* Creating the target's parents may move the source, so the source's name is looked up afterwards. If both keys
     * lead to the same name, there is nothing to do. */
    int rc = prepare_target(call, pair);
    if (rc == 0)
        rc = pair->from.inode ? redis_key_find_name(call, &pair->from) : -ENOENT;
    if (rc < 0 || (from->dir == to->dir && bytes_equal(from->name, to->name)))
        return rc;

    if (from->inode == to->inode) /* for two hard links of one file, rename(2) would keep both */
        return redis_key_remove(call, &pair->from);
    /* All names of a file must end up on one shard. */
    if (inode_nlink(from->inode) > 1 && exec_crosses_migration(exec, from->dir, from->name, to->dir, to->name))
        return redis_fail(call,
                          "TRYAGAIN the key has hard links, and one of the two names is migrating to another shard");

    struct effect effect = exec_effect(exec, EFFECT_RENAME);
    effect.dir = from->dir->id;
    effect.name = from->name;
    effect.to_dir = to->dir->id;
    effect.to_name = to->name;
    exec_forget_lookups(exec);
    if ((rc = exec_remove(exec, &effect)) < 0)
        return rc;

    exec_inherit_ttl(exec, &effect.ret_inode, to->inode ? NULL : from->dir);
    transient_dirs_prune(exec, from->dir);
    return 0;
}

int redis_RENAME(struct redis_call *call)
{
    struct key_pair pair;
    int rc = find_pair(call, &call->paths[1], &pair);
    if (rc < 0)
        return rc;
    if (!pair.from.inode)
        return redis_fail(call, "ERR no such key");
    if (call->spec->id == RESP_CMD_RENAMENX)
        return pair.to.inode ? reply_integer(call, 0, 0) : reply_integer(call, rename_key(call, &pair), 1);
    rc = rename_key(call, &pair);
    if (rc == 0)
        resp_write_ok(&call->out);
    return rc;
}

int redis_MOVE(struct redis_call *call)
{
    struct key_pair pair;
    struct redis_target target;
    int rc = redis_parse_target(call, &target);
    if (rc != 0)
        return rc;
    rc = find_pair(call, &target.path, &pair);
    if (rc < 0 || !pair.from.inode || pair.to.inode)
        return reply_integer(call, rc, 0);
    return reply_integer(call, rename_key(call, &pair), 1);
}

/* --- copying --- */

/* Checks that there is memory for the copy, and disk space for it in a snapshot, which shares no chunks. */
static int admit_copy(struct redis_call *call, const struct key_pair *pair)
{
    uint64_t size = inode_size(pair->from.inode);
    if (size > COPY_BYTES_MAX)
        return redis_fail(call, "ERR the value is too large to copy in one command; use cp on a mount");

    /* The copy shares whole chunks, so it needs memory only for the pointers to them and for the partial ones. */
    uint64_t bytes = (size < CHUNK_BYTES ? size : 2 * CHUNK_BYTES) + size / CHUNK_BYTES * 2 * sizeof(void *);
    bytes += cold_copy_cost(inode_cold(pair->from.inode), 0, size);
    int rc = redis_charge(call, size / CHUNK_BYTES);
    if (rc == 0)
        rc = pair->to.inode ? overwrite_plan(call->exec, &pair->to.lookup, 0, &bytes)
                            : redis_key_check_create(call, &pair->to);

    /* A transaction has admitted the disk space for all its copies (redis_plan.copied_bytes). A script has not, so
     * eval.c rejects its COPY. */
    if (rc == 0 && !call->in_transaction)
        rc = exec_admit_record(call->exec, (struct storage_need){.data_bytes = inode_stored_bytes(pair->from.inode)});
    if (rc < 0)
        return rc;

    /* A directory's limit counts the whole value, although the chunks are shared. */
    uint64_t charge = file_counts_value_bytes(pair->from.inode);
    if (pair->to.inode) {
        exec_charge_value(call->exec, pair->to.inode, charge, charge);
        return exec_admit(call->exec, bytes + inode_ext_cost(pair->to.inode));
    }
    exec_charge_create(call->exec, &pair->to.lookup, S_IFREG, charge);
    return exec_admit(call->exec, bytes + redis_key_create_cost(call, &pair->to, 0));
}

static int replace_target(struct exec *exec, struct key_pair *pair, int64_t expires_ns)
{
    struct redis_key *to = &pair->to;
    int rc = authz_check_rewrite(exec, to->path, to->inode);
    if (rc == 0 && expires_ns != REDIS_NO_EXPIRY)
        rc = authz_check_expiry(exec, to->inode);
    if (rc == 0)
        rc = overwrite_with_copy(exec, &to->lookup, pair->from.inode, &to->inode);
    return rc < 0 ? rc : exec_replace_expiry(exec, &to->inode, expires_ns);
}

/* Overwrites an existing target as SET does. */
static int copy_key(struct redis_call *call, struct key_pair *pair)
{
    struct exec *exec = call->exec;
    int64_t expires_ns = exec_expires_ns(exec, pair->from.inode);
    struct effect effect = exec_effect(exec, EFFECT_COPY);
    effect.source = pair->from.inode->id;
    effect.length = inode_size(pair->from.inode);
    int rc = admit_copy(call, pair);
    if (rc == 0 && pair->to.inode && overwrite_replaces_inode(exec, &pair->to.lookup))
        return replace_target(exec, pair, expires_ns);
    if (rc == 0)
        rc = redis_value_set(call, &pair->to, bytes_of(""), expires_ns);
    if (rc < 0 || !effect.length || !pair->to.inode)
        return rc;
    effect.id = pair->to.inode->id;
    return exec_apply(exec, &effect);
}

int redis_COPY(struct redis_call *call)
{
    struct key_pair pair;
    struct redis_target target;
    int rc = redis_parse_target(call, &target);
    if (rc != 0)
        return rc;
    rc = find_pair(call, &target.path, &pair);
    if (rc < 0 || !pair.from.inode || (pair.to.inode && !target.replaces))
        return reply_integer(call, rc, 0);
    return reply_integer(call, pair.from.inode == pair.to.inode ? 0 : copy_key(call, &pair), 1);
}
