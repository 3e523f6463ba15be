/* Handlers of the operations on many keys. */
#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/key.h"
#include "kvcore/store/exec/charges.h"
#include "kvcore/store/ops/exec_key.h"
#include "kvcore/store/ops/handlers.h"
#include "kvcore/store/ops/overwrite.h"

#include <stdlib.h>

static int del_one(struct exec *exec, const struct kv_ref *ref, uint64_t *count)
{
    struct lookup_result lookup;
    int rc = exec_lookup(exec, ref, false, &lookup);
    if (rc < 0)
        /* The key is below a file, or in an inode that no longer exists, so there is nothing to delete. */
        return rc == -ENOTDIR || rc == -ESTALE ? 0 : rc;
    if (!lookup.inode)
        return 0;
    if (inode_is_dir(lookup.inode))
        return kv_reply_fail(exec->reply, -EISDIR, "del: '%.*s' is a directory; use rmdir", (int)ref->name.len,
                             ref->name.data ? ref->name.data : "");
    if (!lookup.dir)
        return kv_reply_fail(exec->reply, -EINVAL, "del: takes a name, not an id");
    rc = exec_check_version(exec, lookup.inode);
    if (rc < 0)
        return rc;
    if (S_ISLNK(lookup.inode->mode))
        exec->last_parent = (struct last_parent){0};
    struct effect effect = exec_effect(exec, EFFECT_UNLINK);
    effect.dir = lookup.dir->id;
    effect.name = lookup.name;
    rc = exec_remove(exec, &effect);
    *count += rc == 0;
    return rc;
}

int exec_DEL(struct exec *exec)
{
    uint64_t count = 0;
    if (exec->request->options & KV_OPT_IF_VERSION && exec->request->inode_count > 1)
        return kv_reply_fail(exec->reply, -EINVAL, "del: if_version requires a single key");
    for (size_t i = 0; i < exec->request->inode_count; i++) {
        int rc = del_one(exec, &exec->request->inodes[i], &count);
        if (rc < 0)
            return rc;
    }
    exec_reply_uint(exec, count);
    return 0;
}

int exec_EXISTS(struct exec *exec)
{
    uint64_t count = 0;
    for (size_t i = 0; i < exec->request->inode_count; i++) {
        struct inode *inode;
        int rc = exec_find_inode(exec, &exec->request->inodes[i], &inode);
        if (rc < 0 && rc != -ENOENT && rc != -ENOTDIR && rc != -ESTALE)
            return rc;
        count += rc == 0;
    }
    exec_reply_uint(exec, count);
    return 0;
}

/* Finds the file for a key. Sets *ret_inode to NULL, for which `mget` replies nil, if there is no inode or it has no
 * value. Fails only for an invalid key, a symlink to another shard, or a lack of memory. */
static int find_value(struct exec *exec, const struct kv_ref *ref, struct inode **ret_inode)
{
    struct lookup_result lookup;
    int rc = exec_lookup(exec, ref, true, &lookup);
    *ret_inode = NULL;
    if (rc == -EINVAL || rc == -ENAMETOOLONG || rc == -ENOMEM || rc == KV_DETOUR)
        return rc;
    exec->reply->error = 0; /* `mget` does not report why a value is missing */
    if (rc == 0 && lookup.inode && inode_is_file(lookup.inode))
        *ret_inode = lookup.inode;
    return 0;
}

static int copy_value(struct buf *text, const struct inode *inode)
{
    struct bytes pieces[64];
    uint64_t bytes;
    int rc = buf_reserve(text, inode_size(inode));
    for (uint64_t at = 0; rc == 0 && at < inode_size(inode); at += bytes) {
        size_t count = tree_value(inode, at, UINT64_MAX, pieces, 64, &bytes);
        for (size_t i = 0; rc == 0 && i < count; i++)
            rc = buf_append(text, pieces[i].data, pieces[i].len);
    }
    return rc;
}

/* Replies with the value of each key, in order, or nil if the key does not lead to a regular file. Fails with -EFBIG
 * if the values do not fit in one message. Copies all values into one buffer, because each may have many pieces. */
int exec_MGET(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct buf *text = &exec->store->scratch[1];
    struct kv_entry *entries = exec_entries(exec, request->inode_count);
    int rc = entries ? 0 : -ENOMEM;
    text->len = 0;

    for (size_t i = 0; rc == 0 && i < request->inode_count; i++) {
        struct inode *inode;
        entries[i] = (struct kv_entry){0};
        rc = find_value(exec, &request->inodes[i], &inode);
        if (rc < 0 || !inode)
            continue;

        if (inode_size(inode) > READ_BYTES_MAX - text->len)
            return kv_reply_fail(exec->reply, -EFBIG,
                                 "mget: the values are too long for one message (at most %u bytes)", READ_BYTES_MAX);
        entries[i] = (struct kv_entry){.present = true, .cookie = text->len, .name.len = inode_size(inode)};
        if ((rc = exec_check_reply_size(exec, text->len + inode_size(inode))) == 0)
            rc = copy_value(text, inode);
    }
    if (rc < 0)
        return rc;

    /* The buffer may have moved while it grew, so each entry has kept only its offset, in `cookie`. */
    for (size_t i = 0; i < request->inode_count; i++)
        if (entries[i].present)
            entries[i].name.data = text->data ? text->data + entries[i].cookie : "";

    exec->reply->kind = KV_REPLY_VALUES;
    exec->reply->entries = entries;
    exec->reply->count = request->inode_count;
    return 0;
}

struct planned_key exec_plan_key(struct bytes key, const struct lookup_result *lookup)
{
    struct planned_key planned = {.key = key, .dir = lookup->dir, .missing_from = key.len};
    for (struct bytes rest = lookup->rest, name; rest.len; key_next(&rest, &name))
        planned.parent_count++;
    if (lookup->rest.len && lookup->name.data >= key.data && lookup->name.data < key.data + key.len) { /* no symlink */
        planned.missing_from = (size_t)(lookup->name.data - key.data);
        planned.parent_cost = exec_parent_cost(lookup, 0);
    }
    return planned;
}

/* The missing parents of the last key that had any. */
struct missing_parents {
    struct bytes key;  /* key of the deepest missing parent; empty if there is none yet */
    struct inode *dir; /* the directory in which the topmost missing parent would be created */
    uint64_t bytes;
    struct planned_key planned;
};

/* Returns the memory for a new file below the missing parents, excluding those parents. */
static uint64_t file_cost(const struct exec *exec, struct inode *dir, struct bytes name, size_t value_len)
{
    struct lookup_result lookup; /* no initializer, which would clear 16 KiB */
    lookup.dir = dir;
    lookup.name = name;
    lookup.rest = (struct bytes){0};
    return exec_create_cost(exec, &lookup, S_IFREG, value_len);
}

static void charge_file(struct exec *exec, const struct inode *dir, size_t value_len)
{
    if (exec_is_charging(exec))
        exec_charge(exec, dir, NULL, charges_of_new_name(dir, S_IFREG) + value_len);
}

/* Returns 0 if a `set` of this key would succeed in the current tree, or else its error. Adds its memory to *bytes, and
 * changes nothing in the tree. `missing` carries the missing parents from one key of the request to the next. */
static int plan_set(struct exec *exec, const struct kv_ref *ref, struct bytes value, struct missing_parents *missing,
                    uint64_t *bytes, struct planned_key *ret_planned)
{
    struct bytes key = ref->kind == KV_REF_KEY ? ref->name : (struct bytes){0}, name, parent = key_parent(key, &name);

    /* A key with the same missing parents as an earlier one cannot exist, and needs no lookup. */
    if (parent.len && bytes_equal(parent, missing->key) && key.len <= KEY_BYTES_MAX && name_check(name, NULL) == 0) {
        liveness_report(LIVENESS_ITEM_BYTES); /* as exec_lookup does */
        *bytes += missing->bytes + file_cost(exec, missing->dir, name, value.len);
        charge_file(exec, missing->dir, value.len);
        *ret_planned = missing->planned;
        ret_planned->key = key;
        return 0;
    }

    struct lookup_result lookup;
    int rc = exec_lookup(exec, ref, true, &lookup);
    if (rc < 0)
        return rc;
    if (lookup.inode && !inode_is_file(lookup.inode))
        return inode_is_dir(lookup.inode) ? -EISDIR : -EINVAL;

    *ret_planned = exec_plan_key(key, &lookup);
    if (lookup.inode)
        return overwrite_plan(exec, &lookup, value.len, bytes);

    /* Each key counts all its missing parents. admit_sorted subtracts those that keys share. */
    uint64_t cost = exec_create_cost(exec, &lookup, S_IFREG, value.len);
    *bytes += cost;
    charge_file(exec, lookup.dir, value.len);
    if (ret_planned->parent_cost)
        *missing = (struct missing_parents){parent, lookup.dir, cost - file_cost(exec, lookup.dir, name, value.len),
                                            *ret_planned};
    return 0;
}

static int compare_keys(const void *a, const void *b)
{
    liveness_report(((const struct bytes *)a)->len);
    return bytes_compare(*(const struct bytes *)a, *(const struct bytes *)b);
}

/* Fails if one of the sorted keys is an ancestor of another. Either could be set, but not both. */
static int check_no_nesting(struct exec *exec, struct planned_key *keys, size_t count)
{
    for (size_t i = 1; i < count; i++) {
        struct bytes key = keys[i].key;
        const struct planned_key *prefix = &keys[i - 1];
        while (prefix &&
               !(prefix->key.len < key.len && bytes_equal(prefix->key, bytes_make(key.data, prefix->key.len))))
            prefix = prefix->prefix;
        keys[i].prefix = prefix;
        /* Shorter prefixes are followed by the same byte in `prefix`, which has been checked. */
        if (prefix && key.data[prefix->key.len] == '/')
            return kv_reply_fail(exec->reply, -EISDIR, "mset: '%.*s' cannot be a value and a directory",
                                 (int)prefix->key.len, prefix->key.data);
    }
    return 0;
}

/* Returns how many of the key's missing parents it shares with `before`, which precedes it in sorted order. */
static size_t count_shared_parents(const struct planned_key *planned, struct bytes before)
{
    struct bytes key = planned->key;
    size_t count = 0;
    liveness_report(key.len);
    for (size_t at = 0; planned->parent_cost && at < key.len && at < before.len && key.data[at] == before.data[at];
         at++)
        count += key.data[at] == '/' && at > planned->missing_from;
    return count;
}

/* A parent takes two bytes of a key but as long to create as a file, so the size of the request does not limit the time
 * for which it stalls other clients. The operation mset has no such limit, because existing clients may exceed it. */
static int admit_sorted(struct exec *exec, struct planned_key *keys, size_t count, uint64_t sum_bytes)
{
    size_t parents = 0;
    for (size_t i = 0; i < count; i++) {
        size_t shared = i ? count_shared_parents(&keys[i], keys[i - 1].key) : 0;
        parents += keys[i].parent_count - shared;
        if (keys[i].parent_count > shared && exec_is_charging(exec))
            exec_charge(exec, keys[i].dir, NULL,
                        (keys[i].parent_count - shared) * charges_of_new_name(keys[i].dir, S_IFDIR));
        sum_bytes -= shared * keys[i].parent_cost;
    }
    if (parents > NEW_PARENTS_MAX && exec->request->op != KV_OP_MSET)
        return kv_reply_fail(exec->reply, -E2BIG,
                             "the keys need more than %d new directories; set fewer keys at a time", NEW_PARENTS_MAX);
    return exec_admit(exec, sum_bytes);
}

int exec_admit_planned(struct exec *exec, struct planned_key *keys, size_t count, uint64_t sum_bytes)
{
    if (count == 0)
        return exec_admit(exec, sum_bytes);
    qsort(keys, count, sizeof *keys, compare_keys);
    return admit_sorted(exec, keys, count, sum_bytes);
}

static int admit_mset(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    struct buf *rows = &exec->store->scratch[0];
    struct missing_parents missing = {0};
    uint64_t bytes = 0;
    rows->len = 0;
    int rc = buf_reserve(rows, request->inode_count * sizeof(struct planned_key));
    struct planned_key *keys = (struct planned_key *)rows->data;
    for (size_t i = 0; rc == 0 && i < request->inode_count; i++)
        rc = plan_set(exec, &request->inodes[i], request->values[i], &missing, &bytes, &keys[i]);
    if (rc < 0)
        return rc;
    qsort(keys, request->inode_count, sizeof *keys, compare_keys);
    rc = check_no_nesting(exec, keys, request->inode_count);
    return rc < 0 ? rc : admit_sorted(exec, keys, request->inode_count, bytes);
}

/* Checks everything in advance, so that either all keys change or none. One conflict is found only while setting: two
 * references that reach an inode and its descendant by different names. */
int exec_MSET(struct exec *exec)
{
    const struct kv_request *request = exec->request;
    int rc = admit_mset(exec);
    for (size_t i = 0; rc == 0 && i < request->inode_count; i++) {
        struct lookup_result lookup;
        struct inode *inode;
        rc = exec_lookup(exec, &request->inodes[i], true, &lookup);
        if (rc == 0)
            rc = exec_set_at(exec, &lookup, request->values[i], &inode);
        if (rc == 0)
            rc = exec_replace_expiry(exec, &inode, INT64_MAX);
    }
    return rc;
}
