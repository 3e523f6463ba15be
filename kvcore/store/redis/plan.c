#include "kvcore/store/redis/plan.h"

#include "kvcore/containers/xattr.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/ops/authz.h"
#include "kvcore/store/ops/exec_key.h"
#include "kvcore/store/ops/integer.h"
#include "kvcore/store/ops/overwrite.h"
#include "kvcore/store/redis/rename.h"
#include "kvcore/store/redis/value.h"

#include <sys/param.h>

enum {
    COUNTED_XATTRS_MAX = 64, /* bounds the time for each rename; a larger count is estimated from the memory */
    XATTR_MEMORY_BYTES_MIN = 8,
};

struct redis_plan redis_plan_begin(struct redis_call *call)
{
    struct buf *new_keys = &call->exec->store->scratch[0];
    new_keys->len = 0;
    return (struct redis_plan){.call = call, .new_keys = new_keys};
}

/* `charge` is what the value adds below a limit (charges.h). */
static int add(struct redis_plan *plan, const struct redis_key *key, uint64_t bytes, uint64_t charge)
{
    struct exec *exec = plan->call->exec;
    int rc = key->inode ? authz_check_rewrite(plan->call->exec, key->path, key->inode)
                        : redis_key_check_create(plan->call, key);
    if (rc < 0)
        return rc;
    plan->bytes += bytes;
    if (exec_is_charging(exec) && key->inode)
        exec_charge_names(exec, key->inode, charge);
    else if (exec_is_charging(exec))
        exec_charge(exec, key->lookup.dir, NULL, charges_of_new_name(key->lookup.dir, S_IFREG) + charge);
    if (key->inode || !key->lookup.dir)
        return 0;
    struct planned_key planned = exec_plan_key(key->path->name, &key->lookup);
    return buf_append(plan->new_keys, &planned, sizeof planned);
}

static void track_renamed_xattrs(struct redis_plan *plan)
{
    struct redis_key source;
    if (!plan->call->exec->tree->has_set_setting || redis_key_find(plan->call, plan->call->paths, &source) < 0 ||
        !source.inode || !inode_ext(source.inode))
        return;
    const struct xattrs *xattrs = inode_ext(source.inode)->xattrs;
    uint64_t bytes = xattrs_memory_bytes(xattrs), count = 0;
    struct bytes name, value;
    for (size_t at = 0; count <= COUNTED_XATTRS_MAX && xattrs_next(xattrs, &at, &name, &value);)
        count++;
    if (count > COUNTED_XATTRS_MAX)
        count = bytes / XATTR_MEMORY_BYTES_MIN;
    plan->xattr_memory_bytes = MAX(plan->xattr_memory_bytes, bytes);
    plan->xattr_record_bytes = MAX(plan->xattr_record_bytes, bytes + count * EFFECT_BASE_BYTES);
}

static void add_renamed_xattrs(struct redis_plan *plan)
{
    plan->bytes += plan->xattr_memory_bytes;
    plan->call->exec->copied_xattr_bytes += plan->xattr_record_bytes;
}

int redis_plan_set(struct redis_plan *plan, const struct redis_key *key, uint64_t value_len)
{
    plan->longest_bytes = value_len > plan->longest_bytes ? value_len : plan->longest_bytes;
    add_renamed_xattrs(plan);
    if (!key->inode)
        return add(plan, key, redis_key_create_cost(plan->call, key, value_len), value_len);
    uint64_t bytes = 0;
    int rc = overwrite_plan(plan->call->exec, &key->lookup, value_len, &bytes);
    /* After a rename the file may have another name, and keep its memory. */
    uint64_t new_bytes = plan->has_renames ? inode_cost(S_IFREG, key->lookup.name.len, value_len, false) : 0;
    return rc < 0
               ? rc
               : add(plan, key, bytes > new_bytes ? bytes : new_bytes,
                     plan->has_renames ? NAME_CHARGE_BYTES + MIN(value_len, file_counts_value_bytes(key->inode)) : 0);
}

/* An earlier command may have filled the space that the file has now, so a write costs at least its length. */
static int add_write(struct redis_plan *plan, const struct redis_key *key, uint64_t offset, uint64_t length)
{
    uint64_t bytes = redis_value_write_cost(plan->call, key, offset, length);
    plan->longest_bytes += length;
    uint64_t size = key->inode ? inode_size(key->inode) : 0, charge = charges_of_first_write(offset, length);
    if (plan->call->spec->id == RESP_CMD_APPEND)
        charge = length;
    else if (key->inode && !plan->has_renames && file_counts_value_bytes(key->inode) == size)
        charge = MIN(charge, offset + length - MIN(offset + length, size));
    plan->written_bytes += charge;
    return add(plan, key, bytes > length ? bytes : length, charge);
}

/* Adds the most memory that the current command can need for its key number `index`. Invalid arguments add nothing,
 * because the command will fail. Returns 0, -ENOMEM, or the error with which the command would fail in the current
 * tree. */
static int add_key(struct redis_plan *plan, size_t index, const struct redis_key *key)
{
    const struct bytes *argv = plan->call->argv;
    int64_t offset;

    switch (plan->call->spec->id) {
    case RESP_CMD_SET:
    case RESP_CMD_SETNX:
    case RESP_CMD_GETSET:
        /* The options are not parsed yet. One that sets a time takes two further arguments. */
        plan->bytes += plan->call->argc > 4 ? redis_value_expiry_cost(key, argv[2].len) : 0;
        return redis_plan_set(plan, key, argv[2].len);
    case RESP_CMD_SETEX:
    case RESP_CMD_PSETEX:
        plan->bytes += redis_value_expiry_cost(key, argv[3].len);
        return redis_plan_set(plan, key, argv[3].len);
    case RESP_CMD_MSET:
    case RESP_CMD_MSETNX:
        return plan->call->argc % 2 ? redis_plan_set(plan, key, argv[2 + 2 * index].len) : 0;

    case RESP_CMD_APPEND:
        return add_write(plan, key, key->inode ? inode_size(key->inode) : 0, argv[2].len);
    case RESP_CMD_SETRANGE:
        if (!resp_parse_int(argv[2], &offset) || offset < 0 || offset > REDIS_STRING_BYTES_MAX)
            return 0;
        return add_write(plan, key, (uint64_t)offset, argv[3].len);

    /* The result is not known yet, so assume the longest number. */
    case RESP_CMD_INCRBYFLOAT:
        return redis_plan_set(plan, key, REDIS_FLOAT_BYTES_MAX);
    default: /* INCR and its variants */
        return redis_plan_set(plan, key, INTEGER_BYTES);
    }
}

static int add_keys(struct redis_plan *plan)
{
    struct redis_call *call = plan->call;
    struct redis_key key;
    for (size_t i = 0; i < call->path_count; i++) {
        int rc = redis_key_find(call, &call->paths[i], &key);
        if (rc == 0)
            rc = add_key(plan, i, &key);
        if (rc == -ENOMEM)
            return rc;
    }
    return 0;
}

static void add_copied_value(struct redis_plan *plan)
{
    struct redis_key source;
    bool exists = redis_key_find(plan->call, plan->call->paths, &source) == 0 && source.inode;
    uint64_t bytes = exists ? inode_stored_bytes(source.inode) : 0;
    plan->longest_bytes = bytes > plan->longest_bytes ? bytes : plan->longest_bytes;
    plan->copied_bytes += plan->longest_bytes;
    plan->bytes += inode_cost(S_IFREG, NAME_BYTES_MAX, plan->longest_bytes, true);
}

/* Returns whether an earlier command may have named the source of the current one. */
static bool may_have_changed_source(const struct redis_call *call)
{
    enum { COMPARED_MAX = 64 };
    const struct kv_ref *first = call->exec->request->inodes;
    for (const struct kv_ref *path = first; path < call->paths; path++)
        if (path - first == COMPARED_MAX || bytes_equal(path->name, call->paths[0].name))
            return true;
    return false;
}

/* If an earlier command may have created or changed the source, this assumes the largest value so far. */
static void charge_target(struct redis_plan *plan, const struct redis_key *target)
{
    struct redis_call *call = plan->call;
    struct redis_key source;
    if (!exec_is_charging(call->exec) || redis_key_find(call, call->paths, &source) < 0)
        return;
    uint64_t bytes = source.inode ? file_counts_charge(source.inode) : NAME_CHARGE_BYTES;
    uint64_t xattr_bytes = source.inode ? file_counts_xattr_bytes(source.inode) : 0;
    plan->moved_bytes =
        MAX(plan->moved_bytes, MAX(bytes + plan->written_bytes, NAME_CHARGE_BYTES + xattr_bytes + plan->longest_bytes));
    exec_charge(call->exec, target->lookup.dir, redis_is_rename(call->spec) ? source.lookup.dir : NULL,
                source.inode && !may_have_changed_source(call) ? bytes : plan->moved_bytes);
}

/* Adds the target of a rename or a copy, if it has missing parents or the copy overwrites it. */
static int add_target(struct redis_plan *plan)
{
    struct redis_call *call = plan->call;
    struct redis_target target;
    struct redis_key key;
    int rc = redis_parse_target(call, &target);
    if (rc < 0 || (rc = redis_key_find(call, &target.path, &key)) < 0)
        return rc;
    charge_target(plan, &key);
    if (target.replaces)
        add_renamed_xattrs(plan);
    if (key.inode && target.replaces)
        return overwrite_plan(call->exec, &key.lookup, 0, &plan->bytes);
    if (key.inode || !key.lookup.rest.len)
        return 0;
    if (target.path.name.data != target.space)
        return redis_plan_set(plan, &key, 0);
    plan->bytes += redis_key_create_cost(call, &key, 0);
    if (!key.lookup.dir)
        return 0;
    struct planned_key planned = exec_plan_key(bytes_of(""), &key.lookup); /* plan->new_keys cannot borrow this path */
    return buf_append(plan->new_keys, &planned, sizeof planned);
}

int redis_plan_command(struct redis_plan *plan)
{
    struct redis_call *call = plan->call;
    int64_t database;
    int rc = 0;

    if (call->spec->id == RESP_CMD_SELECT) {
        /* The target of a later MOVE or COPY depends on the selected database. */
        if (resp_parse_int(call->argv[1], &database) && database >= 0 && database < RESP_DATABASES)
            call->database = (uint64_t)database;
    } else if (redis_is_rename(call->spec)) {
        rc = add_target(plan);
        track_renamed_xattrs(plan);
        plan->has_renames = true;
    } else if (call->spec->id == RESP_CMD_COPY) {
        add_copied_value(plan);
        rc = add_target(plan);
    } else if (call->spec->id == RESP_CMD_EVAL && redis_script_must_evict(call->exec)) {
        for (size_t i = 0; i < call->argc; i++) /* a guess, since its writes are not known */
            plan->bytes += call->argv[i].len;
    } else if (call->spec->flags & RESP_GROWS) {
        rc = add_keys(plan);
    }

    /* A command's own error must not fail the transaction. The command reports it when it runs. */
    call->exec->reply->error = 0;
    return rc == -ENOMEM ? rc : 0;
}

int redis_plan_admit(struct redis_plan *plan)
{
    struct exec *exec = plan->call->exec;
    struct planned_key *keys = (struct planned_key *)plan->new_keys->data;
    size_t count = plan->new_keys->len / sizeof *keys;
    return exec->is_admitted ? exec_admit(exec, 0) : exec_admit_planned(exec, keys, count, plan->bytes);
}
