#include "kvcore/tree/walk_batch.h"

#include "kvcore/base/check.h"
#include "kvcore/base/prefetch.h"
#include "kvcore/containers/dir.h"
#include "kvcore/tree/tree.h"

/* A batch runs before permissions are checked and outside any time slice, so its work is bounded. */
enum { COMPONENTS_MAX = 16 };

/* The walk of one key. */
struct walker {
    struct walk_batch_entry *entry;
    const char *at;  /* the next component */
    bool may_expire; /* a directory on the path has an expiry time */
};

/* Looks up the next component of each key. */
static void find_components(struct walker *walkers, struct dir_lookup *lookups, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        struct walker *walker = &walkers[i];
        const struct walk_batch_entry *entry = walker->entry;
        lookups[i].dir = inode_dir(entry->dir);
        prefetch_line(lookups[i].dir);
        size_t left = (size_t)(entry->key.data + entry->key.len - walker->at);
        const char *slash = memchr(walker->at, '/', left);
        lookups[i].name = bytes_make(walker->at, slash ? (size_t)(slash - walker->at) : left);
        walker->at = slash ? slash + 1 : NULL;
        walker->may_expire |= entry->dir->flags & INODE_EXPIRES;
    }
    dir_find_many(lookups, count);
    for (size_t i = 0; i < count; i++)
        if (lookups[i].dentry)
            prefetch_line(dentry_inode(lookups[i].dentry));
}

/* Moves each walker to the inode that it has found, and drops those that have finished. Returns how many remain. */
static size_t advance(struct walker *walkers, const struct dir_lookup *lookups, size_t count)
{
    size_t remaining = 0;
    for (size_t i = 0; i < count; i++) {
        if (!lookups[i].dentry)
            continue;
        struct inode *inode = dentry_inode(lookups[i].dentry);
        struct walk_batch_entry *entry = walkers[i].entry;
        if (!walkers[i].at) {
            prefetch_line(inode_tail(inode) + inode->short_len - 1);
            prefetch_line(inode->flags & INODE_EXT ? (void *)inode_ext(inode) : inode_fields(inode));
            entry->name = lookups[i].name;
            entry->inode = walkers[i].may_expire || S_ISLNK(inode->mode) ? NULL : inode;
        } else if (inode_is_dir(inode)) {
            entry->dir = inode;
            walkers[remaining++] = walkers[i];
        }
    }
    return remaining;
}

/* Prefetches the start of each value that is outside its inode. Prefetching the whole value is slower. */
static void prefetch_values(const struct walk_batch *batch)
{
    for (size_t i = 0; i < batch->count; i++) {
        const struct inode *inode = batch->entries[i].inode;
        if (inode && inode->flags & INODE_ROPE && !inode_ext(inode)->rope.chunked)
            prefetch_line(inode_ext(inode)->rope.block);
        else if (inode && inode->short_len == INODE_LONG_INLINE)
            prefetch_line(inode_inline(inode));
    }
}

void walk_batch_run(struct tree *tree, const struct bytes *keys, size_t count)
{
    struct walk_batch *batch = &tree->batch;
    struct walker walkers[WALK_BATCH_MAX];
    struct dir_lookup lookups[WALK_BATCH_MAX];
    CHECK(count <= WALK_BATCH_MAX);
    walk_batch_clear(batch);
    for (size_t i = 0; i < count; i++) {
        if (keys[i].len == 0 || keys[i].len > KEY_BYTES_MAX)
            continue;
        struct walk_batch_entry *entry = &batch->entries[batch->count];
        *entry = (struct walk_batch_entry){.key = keys[i], .dir = tree->root};
        walkers[batch->count++] = (struct walker){.entry = entry, .at = keys[i].data};
    }
    count = batch->count;
    for (int depth = 0; count && depth < COMPONENTS_MAX; depth++) {
        find_components(walkers, lookups, count);
        count = advance(walkers, lookups, count);
    }
    prefetch_values(batch);
}

/* Each component of a key that was found is the name of a dentry, and therefore valid. */
bool walk_batch_find(struct walk_batch *batch, struct bytes key, int64_t now_ns, struct lookup_result *ret_result)
{
    size_t at = batch->next;
    while (at < batch->count && (batch->entries[at].key.data != key.data || batch->entries[at].key.len != key.len))
        at++;
    if (at == batch->count)
        return false;
    batch->next = at;
    const struct walk_batch_entry *entry = &batch->entries[at];
    if (!entry->inode || inode_has_expired(entry->inode, now_ns))
        return false;
    ret_result->inode = entry->inode;
    ret_result->expired = NULL;
    ret_result->dir = entry->dir;
    ret_result->name = entry->name;
    ret_result->rest = bytes_make(key.data + key.len, 0);
    return true;
}

void walk_batch_replace(struct walk_batch *batch, const struct inode *old, struct inode *moved)
{
    if (inode_is_dir(moved))
        walk_batch_clear(batch);
    for (size_t i = 0; i < batch->count; i++)
        if (batch->entries[i].inode == old)
            batch->entries[i].inode = moved;
}

void walk_batch_prefetch_writes(const struct tree *tree)
{
    const struct tree_slot *slots[WALK_BATCH_MAX];
    struct radix_lookup lookups[WALK_BATCH_MAX];
    size_t count = 0;
    for (size_t i = 0; i < tree->batch.count; i++) {
        const struct walk_batch_entry *entry = &tree->batch.entries[i];
        if (entry->inode || entry->dir != tree->root || entry->key.len > NAME_BYTES_MAX)
            continue;
        slots[count] = &tree->slots[key_slot(entry->key)];
        prefetch_line(&slots[count++]->inodes);
    }
    for (size_t i = 0; i < count; i++)
        lookups[i] =
            (struct radix_lookup){.radix = &slots[i]->inodes, .key = slots[i]->next_sequence - 1 - tree->base_sequence};
    if (count)
        radix_find_many(lookups, count);
}

void walk_batch_prefetch_ids(const struct tree *tree, const uint64_t *ids, size_t count)
{
    enum { TAIL_OFFSET = sizeof(struct inode) + 32 }; /* just after a typical name, where the inline value starts */
    struct radix_lookup lookups[WALK_BATCH_MAX];
    CHECK(count <= WALK_BATCH_MAX);
    for (size_t i = 0; i < count; i++)
        lookups[i] = (struct radix_lookup){.radix = &tree->slots[id_slot(ids[i])].inodes,
                                           .key = id_sequence(ids[i]) - tree->base_sequence};
    radix_find_many(lookups, count);
    for (size_t i = 0; i < count; i++) {
        prefetch_line(lookups[i].value);
        prefetch_line((void *)((uintptr_t)lookups[i].value + TAIL_OFFSET));
    }
    for (size_t i = 0; i < count; i++) {
        const struct inode *inode = lookups[i].value;
        if (inode && inode_embeds_name(inode))
            prefetch_line(&inode->dentry.dir->dentry);
    }
}
