#include "kvcore/tree/expiry.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/tree/tree.h"

static struct expiry_heap *heap_of(struct tree *tree, const struct node *node)
{
    return node_is_dir(node) ? &tree->expiry.dirs : &tree->expiry.files;
}

/* Puts an entry at a place and tells its node. */
static void place(struct tree *tree, struct expiry_heap *heap, size_t at, struct expiry_entry entry)
{
    heap->entries[at] = entry;
    struct node *node = tree_find(tree, entry.id);
    CHECK(node && node->flags & NODE_EXT);
    node_ext(node)->expiry_at = (uint32_t)at;
}

static void sift_up(struct tree *tree, struct expiry_heap *heap, size_t at, struct expiry_entry entry)
{
    while (at > 0 && heap->entries[(at - 1) / 2].expires_ns > entry.expires_ns) {
        place(tree, heap, at, heap->entries[(at - 1) / 2]);
        at = (at - 1) / 2;
    }
    place(tree, heap, at, entry);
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
        place(tree, heap, at, heap->entries[child]);
        at = child;
    }
    place(tree, heap, at, entry);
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

static void take_out(struct tree *tree, struct expiry_heap *heap, struct node *node)
{
    size_t at = node_ext(node)->expiry_at;
    CHECK(at < heap->count && heap->entries[at].id == node->id);
    node->flags &= (uint8_t)~NODE_EXPIRES;
    struct expiry_entry last = heap->entries[--heap->count];
    if (at < heap->count)
        sift(tree, heap, at, last);
}

int expiry_set(struct tree *tree, struct node *node, int64_t expires_ns)
{
    struct expiry_heap *heap = heap_of(tree, node);
    if (expires_ns == INT64_MAX) {
        if (node->flags & NODE_EXPIRES)
            take_out(tree, heap, node);
        return 0;
    }
    CHECK(node->flags & NODE_EXT);
    struct expiry_entry entry = {expires_ns, node->id};
    if (node->flags & NODE_EXPIRES) {
        node_ext(node)->expires_ns = expires_ns;
        sift(tree, heap, node_ext(node)->expiry_at, entry);
        return 0;
    }
    int rc = reserve(tree, heap);
    if (rc < 0)
        return rc;
    node->flags |= NODE_EXPIRES;
    node_ext(node)->expires_ns = expires_ns;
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

struct search {
    int64_t now_ns;
    bool (*may_go)(const void *user, uint64_t id);
    const void *user;
    size_t left;
};

static uint64_t search_below(const struct expiry_heap *heap, struct search *search, size_t at)
{
    if (at >= heap->count || heap->entries[at].expires_ns > search->now_ns || search->left == 0)
        return 0;
    search->left--;
    if (search->may_go(search->user, heap->entries[at].id))
        return heap->entries[at].id;
    uint64_t id = search_below(heap, search, 2 * at + 1);
    return id ? id : search_below(heap, search, 2 * at + 2);
}

uint64_t expiry_due_among(const struct tree *tree, int64_t now_ns, bool (*may_go)(const void *user, uint64_t id),
                          const void *user, size_t max)
{
    struct search search = {now_ns, may_go, user, max};
    uint64_t id = expiry_due(tree, now_ns);
    if (!id || may_go(user, id))
        return id;
    id = search_below(&tree->expiry.dirs, &search, 0);
    return id ? id : search_below(&tree->expiry.files, &search, 0);
}

uint64_t expiry_next_file(const struct tree *tree)
{
    const struct expiry_heap *files = &tree->expiry.files;
    return files->count ? files->entries[0].id : 0;
}

/* Counts the expired directories in `dir` at `at` and below it in the heap. Below an entry that is not due, none is. */
static uint32_t due_subdirs(const struct tree *tree, const struct node *dir, int64_t now_ns, size_t at, size_t *steps)
{
    const struct expiry_heap *dirs = &tree->expiry.dirs;
    if (at >= dirs->count || dirs->entries[at].expires_ns > now_ns || *steps == 0)
        return 0;
    (*steps)--;
    const struct dentry *dentry = node_dir_dentry(tree_find(tree, dirs->entries[at].id));
    return (dentry && dentry->dir == dir) + due_subdirs(tree, dir, now_ns, 2 * at + 1, steps) +
           due_subdirs(tree, dir, now_ns, 2 * at + 2, steps);
}

uint32_t expiry_due_subdirs(const struct tree *tree, const struct node *dir, int64_t now_ns, size_t *steps)
{
    enum { SMALL_DIR_ENTRIES = 16 };
    struct dentry *entries[SMALL_DIR_ENTRIES];
    if (next_ns(&tree->expiry.dirs) > now_ns || node_nlink(dir) == 2)
        return 0;
    if (dir_count(node_dir(dir)) > SMALL_DIR_ENTRIES)
        return due_subdirs(tree, dir, now_ns, 0, steps);
    uint32_t due = 0;
    for (size_t i = dir_list(node_dir(dir), (struct bytes){0}, entries, SMALL_DIR_ENTRIES); i-- > 0;)
        due += node_is_dir(dentry_node(entries[i])) && node_has_expired(dentry_node(entries[i]), now_ns);
    return due;
}
