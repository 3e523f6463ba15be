#include "kvcore/tree/expiry.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/tree/tree.h"

static struct expiry_heap *heap_of(struct tree *tree, const struct inode *inode)
{
    return inode_is_dir(inode) ? &tree->expiry.dirs : &tree->expiry.files;
}

/* Stores an entry at heap index `at`, and records the index in its inode. */
static void store_entry(struct tree *tree, struct expiry_heap *heap, size_t at, struct expiry_entry entry)
{
    heap->entries[at] = entry;
    struct inode *inode = tree_find(tree, entry.id);
    CHECK(inode && inode->flags & INODE_EXT);
    inode_ext(inode)->expiry_index = (uint32_t)at;
}

static void sift_up(struct tree *tree, struct expiry_heap *heap, size_t at, struct expiry_entry entry)
{
    while (at > 0 && heap->entries[(at - 1) / 2].expires_ns > entry.expires_ns) {
        store_entry(tree, heap, at, heap->entries[(at - 1) / 2]);
        at = (at - 1) / 2;
    }
    store_entry(tree, heap, at, entry);
}

static void sift_down(struct tree *tree, struct expiry_heap *heap, size_t at, struct expiry_entry entry)
{
    for (;;) {
        size_t child = 2 * at + 1;
        if (child >= heap->count)
            break;
        if (child + 1 < heap->count && heap->entries[child + 1].expires_ns < heap->entries[child].expires_ns)
            child++;
        if (heap->entries[child].expires_ns >= entry.expires_ns)
            break;
        store_entry(tree, heap, at, heap->entries[child]);
        at = child;
    }
    store_entry(tree, heap, at, entry);
}

static void sift(struct tree *tree, struct expiry_heap *heap, size_t at, struct expiry_entry entry)
{
    if (at > 0 && heap->entries[(at - 1) / 2].expires_ns > entry.expires_ns)
        sift_up(tree, heap, at, entry);
    else
        sift_down(tree, heap, at, entry);
}

static int reserve(struct tree *tree, struct expiry_heap *heap)
{
    if (heap->count < heap->capacity)
        return 0;
    size_t capacity = heap->capacity ? heap->capacity * 2 : 16;
    struct expiry_entry *entries = mem_realloc(&tree->mem, heap->entries, capacity * sizeof *entries);
    if (!entries)
        return -ENOMEM;
    heap->entries = entries;
    heap->capacity = capacity;
    return 0;
}

static void heap_remove(struct tree *tree, struct expiry_heap *heap, struct inode *inode)
{
    size_t at = inode_ext(inode)->expiry_index;
    CHECK(at < heap->count && heap->entries[at].id == inode->id);
    inode->flags &= (uint8_t)~INODE_EXPIRES;
    struct expiry_entry last = heap->entries[--heap->count];
    if (at < heap->count)
        sift(tree, heap, at, last);
}

int expiry_set(struct tree *tree, struct inode *inode, int64_t expires_ns)
{
    struct expiry_heap *heap = heap_of(tree, inode);
    if (expires_ns == INT64_MAX) {
        if (inode->flags & INODE_EXPIRES)
            heap_remove(tree, heap, inode);
        return 0;
    }
    CHECK(inode->flags & INODE_EXT);
    struct expiry_entry entry = {expires_ns, inode->id};
    if (inode->flags & INODE_EXPIRES) {
        inode_ext(inode)->expires_ns = expires_ns;
        sift(tree, heap, inode_ext(inode)->expiry_index, entry);
        return 0;
    }
    int rc = reserve(tree, heap);
    if (rc < 0)
        return rc;
    inode->flags |= INODE_EXPIRES;
    inode_ext(inode)->expires_ns = expires_ns;
    sift_up(tree, heap, heap->count++, entry);
    return 0;
}

static int64_t next_ns(const struct expiry_heap *heap) { return heap->count ? heap->entries[0].expires_ns : INT64_MAX; }

int64_t expiry_next_ns(const struct expiry *expiry)
{
    int64_t file_ns = next_ns(&expiry->files), dir_ns = next_ns(&expiry->dirs);
    return file_ns < dir_ns ? file_ns : dir_ns;
}

uint64_t expiry_due(const struct tree *tree, int64_t now_ns)
{
    const struct expiry *expiry = &tree->expiry;
    bool dir_first = next_ns(&expiry->dirs) < next_ns(&expiry->files);
    const struct expiry_heap *heap = dir_first ? &expiry->dirs : &expiry->files;
    return heap->count && next_ns(heap) <= now_ns ? heap->entries[0].id : 0;
}

struct expiry_search {
    int64_t now_ns;
    bool (*can_remove)(const void *user, uint64_t id);
    const void *user;
    size_t left;
};

static uint64_t search_subtree(const struct expiry_heap *heap, struct expiry_search *search, size_t at)
{
    if (at >= heap->count || heap->entries[at].expires_ns > search->now_ns || search->left == 0)
        return 0;
    search->left--;
    if (search->can_remove(search->user, heap->entries[at].id))
        return heap->entries[at].id;
    uint64_t id = search_subtree(heap, search, 2 * at + 1);
    return id ? id : search_subtree(heap, search, 2 * at + 2);
}

uint64_t expiry_due_matching(const struct tree *tree, int64_t now_ns, bool (*can_remove)(const void *user, uint64_t id),
                             const void *user, size_t max)
{
    struct expiry_search search = {now_ns, can_remove, user, max};
    uint64_t id = expiry_due(tree, now_ns);
    if (!id || can_remove(user, id))
        return id;
    id = search_subtree(&tree->expiry.dirs, &search, 0);
    return id ? id : search_subtree(&tree->expiry.files, &search, 0);
}

uint64_t expiry_next_file(const struct tree *tree)
{
    const struct expiry_heap *files = &tree->expiry.files;
    return files->count ? files->entries[0].id : 0;
}

/* Counts the expired children of `dir` in the subheap rooted at `at`. The heap order ends the search at the first entry
 * that has not expired. */
static uint32_t due_subdirs(const struct tree *tree, const struct inode *dir, int64_t now_ns, size_t at, size_t *steps)
{
    const struct expiry_heap *dirs = &tree->expiry.dirs;
    if (at >= dirs->count || dirs->entries[at].expires_ns > now_ns || *steps == 0)
        return 0;
    (*steps)--;
    const struct dentry *dentry = inode_dir_dentry(tree_find(tree, dirs->entries[at].id));
    return (dentry && dentry->dir == dir) + due_subdirs(tree, dir, now_ns, 2 * at + 1, steps) +
           due_subdirs(tree, dir, now_ns, 2 * at + 2, steps);
}

uint32_t expiry_due_subdirs(const struct tree *tree, const struct inode *dir, int64_t now_ns, size_t *steps)
{
    enum { SMALL_DIR_ENTRIES = 16 };
    if (next_ns(&tree->expiry.dirs) > now_ns || inode_nlink(dir) == 2)
        return 0;
    if (dir_count(inode_dir(dir)) > SMALL_DIR_ENTRIES)
        return due_subdirs(tree, dir, now_ns, 0, steps);
    uint32_t due = 0;
    for (const struct dentry *name = NULL; (name = dir_next(inode_dir(dir), name));)
        due += inode_is_dir(dentry_inode(name)) && inode_has_expired(dentry_inode(name), now_ns);
    return due;
}
