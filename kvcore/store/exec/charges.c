#include "kvcore/store/exec/charges.h"

#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/containers/key.h"

#include <sys/param.h>

enum {
    CHARGED_NAMES_MAX = 64, /* hard links of a file whose limits a write checks; the others shrink in the background */
    OVERDRAFT_SHARE = 8,
    WARNING_INTERVAL_MS = 60000,
};

/* --- naming the targets --- */

void exec_charge(struct exec *exec, const struct inode *dir, const struct inode *from, uint64_t bytes)
{
    if (!exec_is_charging(exec) || !dir || dir == from || !bytes)
        return;

    /* All requests share the buffer, so the first charge discards those of an earlier write. */
    struct buf *charges = &exec->store->eviction.charges;
    const struct charge charge = {dir->id, from ? from->id : 0, bytes};
    if (!exec->has_charges)
        charges->len = 0;
    exec->has_charges = true;

    /* Consecutive keys in one directory share a charge, so that sum_by_limit finds their limits only once. */
    struct charge *last = charges->len ? (struct charge *)(charges->data + charges->len) - 1 : NULL;
    if (last && last->dir_id == charge.dir_id && last->from_id == charge.from_id)
        last->bytes += bytes;
    else if (buf_append(charges, &charge, sizeof charge) < 0)
        exec->has_lost_charge = true; /* exec_admit then fails with -ENOMEM */
}

void exec_charge_names(struct exec *exec, const struct inode *inode, uint64_t bytes)
{
    const struct dentry *name = exec_is_charging(exec) ? inode_first_dentry(inode) : NULL;
    for (unsigned left = CHARGED_NAMES_MAX; name && left > 0; name = inode_next_dentry(name), left--)
        exec_charge(exec, name->dir, NULL, bytes);
}

void exec_charge_value(struct exec *exec, const struct inode *file, uint64_t size, uint64_t added)
{
    if (!exec_is_charging(exec))
        return;
    /* An inline value has no holes, and may become a chunk with spare capacity. */
    uint64_t stored = file->flags & INODE_ROPE ? inode_stored_bytes(file) : 2 * INLINE_BYTES_MAX;
    uint64_t before = file_counts_value_bytes(file), after = MIN(size, stored + added);
    exec_charge_names(exec, file, after > before ? after - before : 0);
}

void exec_charge_create(struct exec *exec, const struct lookup_result *lookup, uint32_t type, uint64_t value_bytes)
{
    if (!exec_is_charging(exec) || !lookup->dir)
        return;
    uint64_t bytes = charges_of_new_name(lookup->dir, type) + value_bytes;
    for (struct bytes rest = lookup->rest, name; rest.len; key_next(&rest, &name))
        bytes += charges_of_new_name(lookup->dir, S_IFDIR);
    exec_charge(exec, lookup->dir, NULL, bytes);
}

void exec_charge_move(struct exec *exec, const struct inode *inode, const struct inode *from, const struct inode *dir,
                      const struct inode *old)
{
    if (!exec_is_charging(exec))
        return;
    if (exec->tree->deferred_bytes.count && dir_limit_above(exec->tree, dir))
        file_counts_apply_deferred(exec->tree);
    uint64_t bytes = file_counts_subtree_bytes(exec->tree, inode);
    exec_charge(exec, dir, from, bytes - MIN(bytes, old ? file_counts_subtree_bytes(exec->tree, old) : 0));
}

uint64_t charges_of_first_write(uint64_t offset, uint64_t length)
{
    return offset < CHUNK_BYTES ? offset + length : MIN(offset + length, length + 2 * CHUNK_BYTES);
}

/* --- checking the limits --- */

static int add_to_limit(struct buf *sums, struct dir_limit *limit, uint64_t bytes)
{
    struct limit_charge *all = (struct limit_charge *)sums->data;
    size_t count = sums->len / sizeof *all;
    if (limit->charge_index < count && all[limit->charge_index].limit_id == limit->id) {
        all[limit->charge_index].bytes += bytes;
        return 0;
    }
    limit->charge_index = count;
    return buf_append(sums, &(struct limit_charge){limit->id, bytes}, sizeof *all);
}

static int sum_by_limit(struct exec *exec)
{
    const struct tree *tree = exec->tree;
    struct eviction *eviction = &exec->store->eviction;
    const struct charge *charges = (const struct charge *)eviction->charges.data;
    int rc = exec->has_lost_charge ? -ENOMEM : 0;
    eviction->limit_charges.len = 0;
    for (size_t i = 0; rc == 0 && tree->limits.count && i < eviction->charges.len / sizeof *charges; i++) {
        const struct inode *from = charges[i].from_id ? tree_find(tree, charges[i].from_id) : NULL;
        struct dir_limit *limit = dir_limit_above(tree, tree_find(tree, charges[i].dir_id));
        for (; rc == 0 && limit && !(from && inode_is_within(from, tree_find(tree, limit->id)));
             limit = dir_limit_outer(tree, limit))
            rc = add_to_limit(&eviction->limit_charges, limit, charges[i].bytes);
        liveness_report(LIVENESS_ITEM_BYTES);
    }
    return rc;
}

/* A script cannot evict after its first write. It may exceed the limit a little instead, so that it does not stop
 * halfway in a directory that is always full. */
static bool may_overdraw(const struct exec *exec, const struct dir_limit *limit, uint64_t excess)
{
    uint64_t allowed = exec->request->value.len + MIN(exec->overdraft_bytes, limit->max_bytes / OVERDRAFT_SHARE);
    return exec->overdraft_bytes && excess <= MIN(allowed, limit->max_bytes / 2);
}

int charges_check(struct exec *exec)
{
    struct eviction *eviction = &exec->store->eviction;
    int rc = sum_by_limit(exec);
    exec->has_charges = exec->has_lost_charge = false;
    const struct limit_charge *sums = (const struct limit_charge *)eviction->limit_charges.data;
    for (size_t i = 0; rc == 0 && i < eviction->limit_charges.len / sizeof *sums; i++) {
        struct dir_limit *limit = radix_find(&exec->tree->limits, sums[i].limit_id);
        uint64_t used = dir_limit_used(exec->tree, limit) + sums[i].bytes;
        uint64_t reserved = exec->overdraft_bytes ? 0 : eviction_reserved_below(eviction, limit->id, exec->session->id);
        if (used + reserved <= limit->max_bytes || sums[i].bytes <= exec->granted_charge_bytes)
            continue;
        if (dir_limit_is_removed(exec->tree, limit))
            continue;
        if (may_overdraw(exec, limit, used - limit->max_bytes)) {
            if (!limit->is_overdrawn)
                limit->is_overdrawn = buf_append(&eviction->overdrawn, &limit->id, sizeof limit->id) == 0;
            continue;
        }
        exec->need.bytes = sums[i].bytes;
        exec->need.limit_id = limit->id;
        rc = -ENOSPC;
    }
    return rc;
}

static const char *advice(const struct store *store, int cause)
{
    if (cause == -EDQUOT)
        return "the log has no space to record evictions; free space on the disk";
    if (cause == -EAGAIN)
        return "a script cannot evict after its first write; write less at a time";
    if (store->evict.policy == EVICT_NONE)
        return "delete files there, or raise the limit with `kv policy --limit`";
    if (cause == -EFBIG)
        return "that would displace too much of it; raise the limit with `kv policy --limit`";
    return "nothing there can be evicted now; delete files, or raise the limit with `kv policy --limit`";
}

int charges_reject(struct exec *exec, int cause)
{
    struct store *store = exec->store;
    struct dir_limit *limit = radix_find(&exec->tree->limits, exec->need.limit_id);
    bool is_redis = kv_op_is_resp(exec->request->op);
    char key[EXEC_SHOWN_KEY_BYTES];
    int rc = kv_reply_fail(
        exec->reply, is_redis ? -ENOSPC : -EDQUOT,
        "%s: the directory '%s' has reached its limit: it uses %llu of %llu bytes, and this needs %llu more; %s",
        kv_op_info(exec->request->op)->name, exec_show_key(tree_find(exec->tree, limit->id), key),
        (unsigned long long)dir_limit_used(exec->tree, limit), (unsigned long long)limit->max_bytes,
        (unsigned long long)exec->need.bytes, advice(store, cause));
    if (is_redis)
        exec->reply->cause = ERROR_CAUSE_MAXMEMORY;
    limit->rejected++;
    exec_warn(exec, store->eviction.warnings[WARNING_LIMIT], &limit->next_warning_ms, WARNING_INTERVAL_MS);
    return rc;
}
