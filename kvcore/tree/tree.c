#include "kvcore/tree/tree.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/key.h"
#include "kvcore/tree/id_map.h"
#include "kvcore/tree/walk_cache.h"

#include <stdlib.h>

struct tree *tree_new(uint64_t hash_seed, uint32_t root_uid, uint32_t root_gid, uint32_t root_mode, int64_t time_ns)
{
    struct tree *tree = calloc(1, sizeof *tree);
    if (!tree)
        return NULL;
    tree->path = calloc(1, sizeof *tree->path);
    if (!tree->path)
        goto err_tree;
    tree->hash_seed = hash_seed;
    tree->cold.mem = &tree->mem;
    for (unsigned slot = 0; slot < SLOTS; slot++)
        tree->slots[slot].next_sequence = 1;
    tree->root = inode_new(&tree->mem, &(struct inode_spec){.id = ROOT_ID,
                                                            .mtime_ns = time_ns,
                                                            .mode = S_IFDIR | (root_mode & 07777),
                                                            .attrs = inode_initial_attrs(time_ns, root_uid, root_gid),
                                                            .hash_seed = hash_seed});
    if (!tree->root)
        goto err_tree;
    tree->slots[0].next_sequence = ROOT_ID + 1;
    tree->inode_count = 1;
    return tree;

err_tree:
    free(tree->path);
    free(tree);
    return NULL;
}

/* Frees an inode and its links, without removing them from their directories. */
static void free_with_links(struct tree *tree, struct inode *inode)
{
    struct inode_ext *ext = inode_ext(inode);
    while (ext && ext->links) {
        struct inode_link *link = ext->links;
        ext->links = link->next;
        mem_free(&tree->mem, link);
    }
    inode_free(inode, &tree->mem);
}

void tree_free(struct tree *tree)
{
    if (!tree)
        return;
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        uint64_t sequence;
        struct inode *inode;
        for (uint64_t from = 0; (inode = tree_next(tree, slot, from, &sequence)); from = sequence + 1)
            free_with_links(tree, inode);
    }
    id_map_close(tree);
    for (uint64_t id = 0; radix_next(&tree->limits, id, &id); id++)
        mem_free(&tree->mem, radix_find(&tree->limits, id));
    radix_close(&tree->limits, &tree->mem);
    radix_close(&tree->deferred_bytes, &tree->mem);
    radix_close(&tree->emptied, &tree->mem);
    radix_close(&tree->empty_transient, &tree->mem);
    radix_close(&tree->cold.objects, &tree->mem);
    buf_close(&tree->cold.released);
    expiry_index_close(&tree->expiry.files, &tree->mem);
    expiry_index_close(&tree->expiry.dirs, &tree->mem);
    CHECK(tree->mem.used == 0 && tree->order_mem.used == 0);
    free(tree->path);
    free(tree);
}

void tree_set_base_sequence(struct tree *tree, uint64_t sequence)
{
    CHECK(tree->inode_count == 1);
    tree->base_sequence = sequence;
    tree_skip_ids(tree, sequence);
}

void tree_skip_ids(struct tree *tree, uint64_t sequence)
{
    tree->first_sequence = sequence > tree->first_sequence ? sequence : tree->first_sequence;
}

struct inode *tree_lookup(const struct inode *dir, struct bytes name)
{
    struct dentry *dentry = dir_find(inode_dir(dir), name);
    return dentry ? dentry_inode(dentry) : NULL;
}

const struct spread_dir *tree_spread_of(const struct tree *tree, const struct inode *inode)
{
    if (inode == tree->root)
        return &spread_root;
    const struct spread_dir *spread =
        tree->spreads && inode_is_dir(inode) ? spread_by_id(tree->spreads, inode->id) : NULL;
    if (!spread)
        return NULL;
    struct bytes key = spread->key, name;
    for (const struct dentry *dentry; key.len && (dentry = inode_dir_dentry(inode)); inode = dentry->dir) {
        key = key_parent(key, &name);
        if (!bytes_equal(name, dentry_name(dentry)))
            return NULL;
    }
    return !key.len && inode == tree->root ? spread : NULL;
}

bool tree_is_outside(const struct tree *tree, const struct slot_set *slots, const struct inode *dir, struct bytes name)
{
    const struct spread_dir *spread = tree_spread_of(tree, dir);
    return spread && !slot_set_has(slots, spread_name_slot(spread, name));
}

const struct dentry *tree_next_in_subtree(const struct inode *top, const struct dentry *name)
{
    const struct dentry *next = inode_is_dir(dentry_inode(name)) ? dir_next(inode_dir(dentry_inode(name)), NULL) : NULL;
    for (; !next && dentry_inode(name) != top; name = inode_dir_dentry(name->dir))
        next = dir_next(inode_dir(name->dir), name);
    return next;
}

uint64_t tree_next_sequence(const struct tree *tree)
{
    uint64_t next = tree->first_sequence;
    for (unsigned slot = 0; slot < SLOTS; slot++)
        next = tree->slots[slot].next_sequence > next ? tree->slots[slot].next_sequence : next;
    return next;
}

/* Sets result->path to the symlink's target followed by `rest`, which may already point into result->path. A target
 * "x/" is treated as "x/.", so it must be a directory. With a cache, advances *dir over the target's leading
 * directories. */
static int expand_symlink(const struct tree *tree, struct walk_cache *cache, struct lookup_result *result,
                          const struct inode *link, struct inode **dir, struct bytes *rest)
{
    struct bytes target;
    uint64_t len;
    size_t count = tree_value(link, 0, SYMLINK_BYTES_MAX, &target, 1, &len);
    CHECK(count == 1 && len == inode_size(link));
    if (target.data[0] == '/')
        return -EXDEV;
    if (rest->len == 0 && target.data[len - 1] == '/')
        *rest = bytes_of(".");
    if (len + 1 + rest->len > sizeof result->path)
        return -ENAMETOOLONG;
    if (cache)
        walk_cache_skip_target(cache, tree, link, dir, &target);
    len = target.len;
    if (rest->len) {
        memmove(result->path + len + 1, rest->data, rest->len);
        result->path[len] = '/';
        rest->len += len + 1;
    } else {
        rest->len = len;
    }
    memcpy(result->path, target.data, len);
    rest->data = result->path;
    return 0;
}

static inline int call_hook(struct tree_walk_hook *hook, enum tree_step step, struct bytes name)
{
    return hook ? hook->on_step(hook, step, name) : 0;
}

/* Consumes *rest up to and including the next ordinary name. Returns 1, or 0 at the end. Handles the empty, "." and
 * ".." components that a symlink's target may contain. Returns -EXDEV for ".." in the root, which on a mount would lead
 * to the underlying file system. */
static int next_name(const struct tree *tree, struct tree_walk_hook *hook, struct inode **dir, struct bytes *rest,
                     struct bytes *ret_name)
{
    struct bytes name;
    while (key_next(rest, &name)) {
        if (name.len == 0 || bytes_equal(name, bytes_of(".")))
            continue;
        if (!bytes_equal(name, bytes_of(".."))) {
            *ret_name = name;
            return 1;
        }
        if (*dir == tree->root)
            return -EXDEV;
        int rc = call_hook(hook, TREE_STEP_UP, name);
        if (rc < 0)
            return rc;
        *dir = inode_dir_dentry(*dir)->dir;
    }
    return 0;
}

/* Fills the result for a directory that was not reached by its name: the root, or "x/.." in a symlink. */
static void set_dir_result(const struct tree *tree, struct inode *dir, struct lookup_result *result)
{
    const struct dentry *dentry = dir == tree->root ? NULL : inode_dir_dentry(dir);
    result->inode = dir;
    result->expired = NULL;
    result->dir = dentry ? dentry->dir : NULL;
    result->name = dentry ? dentry_name(dentry) : (struct bytes){0};
    result->rest = (struct bytes){0};
}

/* Checks that the path after a missing directory could be created. This requires ordinary names, whereas a symlink's
 * target may be "missing/../x". */
static int check_missing(struct bytes rest)
{
    int rc = key_check(rest, NULL);
    return rc == -EINVAL ? -ENOENT : rc;
}

int tree_walk(const struct tree *tree, struct bytes key, bool follow, int64_t now_ns, struct lookup_result *ret_result)
{
    return tree_walk_hooked(tree, NULL, NULL, key, follow, now_ns, ret_result);
}

int tree_walk_within(const struct tree *tree, const struct slot_set *slots, struct bytes key, bool follow,
                     int64_t now_ns, struct lookup_result *ret_result)
{
    return tree_walk_hooked(tree, slots, NULL, key, follow, now_ns, ret_result);
}

/* Implements tree_walk and its variants; `slots`, `hook` and `cache` may be NULL. A hook must be called for every step,
 * so it cannot be combined with a cache. */
static int walk(const struct tree *tree, const struct slot_set *slots, struct tree_walk_hook *hook,
                struct walk_cache *cache, struct bytes key, bool follow, int64_t now_ns,
                struct lookup_result *ret_result)
{
    struct inode *dir = tree->root;
    struct bytes rest = key, name;
    unsigned followed = 0;
    size_t key_left = key.len; /* trailing bytes of `rest` that come from the key, as of the last symlink */
    int rc;

    if (cache)
        walk_cache_skip_key(cache, tree, key, &dir, &rest);

    while ((rc = next_name(tree, hook, &dir, &rest, &name)) > 0) {
        if (name.len > NAME_BYTES_MAX) /* possible in a symlink's target */
            return -ENAMETOOLONG;
        if ((rc = call_hook(hook, TREE_STEP_DOWN, name)) < 0)
            return rc;
        struct inode *inode = tree_lookup(dir, name), *expired = NULL;

        /* The key was routed to this shard, but a symlink may lead to a name that another shard owns. The slot of a
         * spread directory's name does not matter for the keys below it. */
        if (followed && slots && tree_is_outside(tree, slots, dir, name) &&
            !(inode && rest.len && tree_spread_of(tree, inode))) {
            ret_result->dir = dir;
            ret_result->name = name;
            ret_result->rest = rest;
            return KV_DETOUR;
        }

        /* An expired inode counts as missing. It is reported, because the caller must remove it to reuse the name. */
        if (inode && inode_has_expired(inode, now_ns)) {
            expired = inode;
            inode = NULL;
        }

        /* The target is put in front of the remaining path, and the walk continues with it. */
        if (inode && S_ISLNK(inode->mode) && (rest.len || follow)) {
            if (++followed > SYMLINK_DEPTH_MAX)
                return -ELOOP;
            key_left = rest.len < key_left ? rest.len : key_left;
            rc = expand_symlink(tree, cache, ret_result, inode, &dir, &rest);
            if (rc == 0)
                rc = call_hook(hook, TREE_STEP_LINK, (struct bytes){0});
            if (rc < 0)
                return rc;
            continue;
        }

        /* A missing directory is no error, because a write by key creates it. */
        if (!inode || rest.len == 0) {
            rc = inode ? 0 : check_missing(rest);
            if (rc < 0)
                return rc;
            ret_result->inode = inode;
            ret_result->expired = expired;
            ret_result->dir = dir;
            ret_result->name = name;
            ret_result->rest = rest;
            return 0;
        }

        if (!inode_is_dir(inode))
            return -ENOTDIR;
        dir = inode;

        /* The cache stores chunks of the key, so it applies again once the symlinks' targets are consumed. */
        if (cache && followed && rest.len == key_left)
            walk_cache_skip_key(cache, tree, key, &dir, &rest);
    }
    if (rc < 0)
        return rc;

    /* The path has ended without a name: the key is empty, or a target ends in "." or "..". */
    set_dir_result(tree, dir, ret_result);
    if (followed && slots && ret_result->dir && tree_is_outside(tree, slots, ret_result->dir, ret_result->name))
        return KV_DETOUR;
    return 0;
}

int tree_walk_hooked(const struct tree *tree, const struct slot_set *slots, struct tree_walk_hook *hook,
                     struct bytes key, bool follow, int64_t now_ns, struct lookup_result *ret_result)
{
    return walk(tree, slots, hook, NULL, key, follow, now_ns, ret_result);
}

int tree_walk_cached(const struct tree *tree, struct walk_cache *cache, struct bytes key, bool follow,
                     struct lookup_result *ret_result)
{
    return walk(tree, cache->slots, NULL, cache, key, follow, cache->now_ns, ret_result);
}

/* Returns the hash slot of `name` in path->dir, which must be reachable from the root. An empty name stands for the
 * directory itself. */
static unsigned slot_of_path(const struct tree *tree, const struct dir_path *path, struct bytes name)
{
    struct bytes key = bytes_make(path->key, path->len < sizeof path->key ? path->len : sizeof path->key);
    if (!tree->spreads)
        return key_slot(key.len ? key : name);
    key.len -= key.len && !name.len; /* the trailing '/' */
    const struct spread_dir *dir = spread_above(tree->spreads, key, &key);
    return spread_name_slot(dir, key.len ? key : name);
}

static unsigned slot_of_entry(const struct tree *tree, const struct inode *dir, struct bytes name)
{
    const struct dir_path *path = dir_path_of(tree, dir);
    return path->top == tree->root ? slot_of_path(tree, path, name) : id_slot(path->top->id);
}

uint64_t tree_next_id(const struct tree *tree, const struct inode *dir, struct bytes name)
{
    unsigned slot = slot_of_entry(tree, dir, name);
    uint64_t next = tree->slots[slot].next_sequence;
    return id_make(slot, next > tree->first_sequence ? next : tree->first_sequence);
}

bool tree_key_fits(const struct tree *tree, const struct inode *dir, struct bytes name)
{
    return dir_path_of(tree, dir)->len + name.len <= KEY_BYTES_MAX;
}

unsigned tree_slot_of(const struct tree *tree, const struct inode *inode)
{
    const struct dentry *dentry = inode_first_dentry(inode);
    return dentry ? slot_of_entry(tree, dentry->dir, dentry_name(dentry)) : id_slot(inode->id);
}

int tree_entry_slot(const struct tree *tree, const struct inode *dir, struct bytes name)
{
    const struct dir_path *path = dir_path_of(tree, dir);
    return path->top == tree->root ? (int)slot_of_path(tree, path, name) : -1;
}

int tree_inode_slot(const struct tree *tree, const struct inode *inode)
{
    int slot = -1;
    for (const struct dentry *name = inode_first_dentry(inode); name && slot < 0; name = inode_next_dentry(name))
        slot = tree_entry_slot(tree, name->dir, dentry_name(name));
    return slot;
}

int tree_key_of(const struct inode *inode, char *out)
{
    char reversed[KEY_BYTES_MAX + 1]; /* filled from the end */
    size_t at = sizeof reversed;
    const struct dentry *dentry = inode_first_dentry(inode);
    for (; dentry; inode = dentry->dir, dentry = inode_dir_dentry(inode)) {
        if (at < (size_t)dentry->name_len + 1)
            return -ENAMETOOLONG;
        liveness_report(LIVENESS_COMPONENT_BYTES);
        reversed[--at] = '/';
        at -= dentry->name_len;
        memcpy(reversed + at, dentry->name, dentry->name_len);
    }
    if (inode->id != ROOT_ID)
        return -ENOENT;
    if (at == sizeof reversed) /* the root */
        return 0;
    size_t len = sizeof reversed - at - 1; /* without the trailing '/' */
    memcpy(out, reversed + at, len);
    return (int)len;
}

size_t tree_value(const struct inode *inode, uint64_t offset, uint64_t length, struct bytes *pieces, size_t max,
                  uint64_t *ret_bytes)
{
    if (inode_cold(inode))
        return cold_pieces(inode, offset, length, pieces, max, ret_bytes);
    if (inode->flags & INODE_ROPE)
        return rope_pieces(&inode_ext(inode)->rope, offset, length, pieces, max, ret_bytes);
    *ret_bytes = 0;
    if (offset >= inode_inline_len(inode) || length == 0)
        return 0;
    CHECK(max > 0);
    uint64_t left = inode_inline_len(inode) - offset;
    *ret_bytes = length < left ? length : left;
    pieces[0] = (struct bytes){inode_inline(inode) + offset, *ret_bytes};
    return 1;
}

int tree_seek(const struct inode *inode, uint64_t offset, bool hole, uint64_t *ret_offset)
{
    if (inode_cold(inode))
        return cold_seek(inode, offset, hole, ret_offset);
    if (inode->flags & INODE_ROPE)
        return rope_seek(&inode_ext(inode)->rope, offset, hole, ret_offset);
    if (offset >= inode_inline_len(inode))
        return -ENXIO;
    *ret_offset = hole ? inode_inline_len(inode) : offset;
    return 0;
}

size_t tree_value_pieces_max(const struct inode *inode, uint64_t offset, uint64_t length)
{
    /* A chunk has data and zero padding. An extent has its own piece, and may split both of those. */
    return 2 * ((size_t)(length / CHUNK_BYTES) + 2) + 3 * cold_count(inode_cold(inode), offset, length);
}

uint64_t tree_set_cost(const struct inode *inode, uint64_t length)
{
    if (length <= INLINE_BYTES_MAX && !(inode->flags & INODE_ROPE))
        return inode_resize_cost(inode, length);
    uint64_t before =
        inode->flags & INODE_ROPE ? rope_memory_bytes(&inode_ext(inode)->rope, false) : inode_inline_len(inode);
    uint64_t after = length > INLINE_BYTES_MAX            ? rope_cost(length) + inode_ext_cost(inode)
                     : length > inode_stored_bytes(inode) ? inode_resize_cost(inode, length)
                                                          : length;
    return after > before ? after - before : 0;
}

uint64_t tree_write_cost(const struct inode *inode, uint64_t offset, uint64_t length)
{
    if (length == 0 || offset > VALUE_BYTES_MAX || length > VALUE_BYTES_MAX - offset)
        return 0; /* nothing will be written */
    if (inode->flags & INODE_ROPE)
        return rope_write_cost(&inode_ext(inode)->rope, offset, length);
    uint64_t end = offset + length;
    if (end > INLINE_BYTES_MAX)
        return rope_write_cost(&(struct rope){0}, offset, length) + inode_ext_cost(inode);
    return inode_resize_cost(inode, end);
}

uint64_t tree_truncate_cost(const struct inode *inode, uint64_t offset)
{
    return inode->flags & INODE_ROPE ? rope_truncate_cost(&inode_ext(inode)->rope, offset) : 0;
}
