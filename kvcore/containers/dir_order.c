/* A B+tree of dentry pointers:
 *
 *   leaf    header | lowest dentry, next, ...                            8 + 8 n bytes, n <= 63
 *   inner   header | lowest dentry of each child | pointer to child      8 + 16 n bytes, n <= 31
 *
 * Names are never copied. An inner node points to the lowest dentry in each child's subtree, and these pointers are
 * always exact, because a removed dentry must not leave a dangling pointer. Both kinds of node start with a sorted
 * array of dentries, so they share one binary search.
 *
 * Insertion grows nodes by size class and splits full nodes on the way down. A parent therefore always has space for
 * the new sibling, every step leaves a valid tree, and a failed allocation needs no rollback. If the new name sorts
 * last in a full node, the node keeps all but one of its entries, so that sequential insertion leaves full leaves.
 *
 * Removal frees empty nodes, merges a node with a sibling if the two together are at most half full, and shrinks an
 * underused node. Merging and shrinking are skipped if an allocation fails.
 */
#include "kvcore/containers/dir_order.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/dentry.h"
#include "kvcore/containers/size_class.h"

struct order_node {
    uint16_t count;
    uint16_t capacity;
    uint8_t level;                                      /* 0 for a leaf */
    struct dentry *names[] __attribute__((aligned(8))); /* in an inner node, the child pointers follow these */
};

enum { LEAF_MAX = 63, INNER_MAX = 31 };

static size_t max_entries(const struct order_node *node) { return node->level ? INNER_MAX : LEAF_MAX; }

static size_t entry_bytes(unsigned level) { return (level ? 2 : 1) * sizeof(void *); }

static size_t node_bytes(unsigned level, size_t capacity)
{
    return sizeof(struct order_node) + capacity * entry_bytes(level);
}

/* Returns how many entries fit in the size class needed for `count` entries. */
static size_t capacity_for(unsigned level, size_t count)
{
    return (size_class_ceil(node_bytes(level, count)) - sizeof(struct order_node)) / entry_bytes(level);
}

static struct order_node **children_of(const struct order_node *node)
{
    return (struct order_node **)(node->names + node->capacity);
}

static struct order_node *order_node_new(struct mem *mem, unsigned level, size_t count)
{
    size_t capacity = capacity_for(level, count);
    struct order_node *node = mem_alloc(mem, node_bytes(level, capacity));
    if (node)
        *node = (struct order_node){.capacity = (uint16_t)capacity, .level = (uint8_t)level};
    return node;
}

/* Changes the capacity of the node at *where. Returns -ENOMEM if the node keeps its old allocation, which matters only
 * when growing. */
static int resize_node(struct order_node **where, struct mem *mem, size_t capacity)
{
    struct order_node *node = *where;
    CHECK(capacity >= node->count && capacity <= UINT16_MAX);
    size_t before = node->capacity, children_bytes = node->level ? node->count * sizeof(void *) : 0;
    if (capacity < before) {
        memmove(node->names + capacity, node->names + before, children_bytes);
        node->capacity = (uint16_t)capacity;
    }
    struct order_node *moved = mem_realloc(mem, node, node_bytes(node->level, capacity));
    if (!moved)
        return -ENOMEM;
    if (capacity > before) {
        memmove(moved->names + capacity, moved->names + before, children_bytes);
        moved->capacity = (uint16_t)capacity;
    }
    *where = moved;
    return 0;
}

static int reserve_entry(struct order_node **where, struct mem *mem)
{
    struct order_node *node = *where;
    return node->count < node->capacity ? 0 : resize_node(where, mem, capacity_for(node->level, node->count + 1));
}

static void trim_node(struct order_node **where, struct mem *mem)
{
    struct order_node *node = *where;
    if (node->count < node->capacity / 4 * 3)
        resize_node(where, mem, capacity_for(node->level, node->count + 1));
}

/* Inserts an entry at index `at`. `child` is ignored in a leaf. */
static void insert_entry(struct order_node *node, size_t at, struct dentry *name, struct order_node *child)
{
    CHECK(node->count < node->capacity);
    size_t bytes = (node->count - at) * sizeof(void *);
    memmove(node->names + at + 1, node->names + at, bytes);
    node->names[at] = name;
    if (node->level) {
        struct order_node **children = children_of(node);
        memmove(children + at + 1, children + at, bytes);
        children[at] = child;
    }
    node->count++;
}

static void remove_entry(struct order_node *node, size_t at)
{
    node->count--;
    size_t bytes = (node->count - at) * sizeof(void *);
    memmove(node->names + at, node->names + at + 1, bytes);
    if (node->level) {
        struct order_node **children = children_of(node);
        memmove(children + at, children + at + 1, bytes);
    }
}

/* Appends the entries of `from`, starting at index `at`. */
static void append_entries(struct order_node *node, const struct order_node *from, size_t at)
{
    size_t count = from->count - at;
    CHECK(node->count + count <= node->capacity);
    memcpy(node->names + node->count, from->names + at, count * sizeof(void *));
    if (node->level)
        memcpy(children_of(node) + node->count, children_of(from) + at, count * sizeof(void *));
    node->count = (uint16_t)(node->count + count);
}

/* Returns the index of the first name greater than `name`. `same`, if not NULL, is a dentry with exactly this name; it
 * is not dereferenced, because it may already be freed. */
static size_t upper_bound(const struct order_node *node, struct bytes name, const struct dentry *same)
{
    size_t low = 0, high = node->count;
    while (low < high) {
        size_t half = (high - low) / 2, middle = low + half;
        /* One of these two names is compared next. Prefetching both during the current cache miss halves the stall
         * time. */
        __builtin_prefetch(node->names[low + half / 2]);
        __builtin_prefetch(node->names[middle + half / 2]);
        const struct dentry *dentry = node->names[middle];
        if (dentry != same && bytes_compare(dentry_name(dentry), name) > 0)
            high = middle;
        else
            low = middle + 1;
    }
    return low;
}

/* Returns the index of the child in whose subtree `name` belongs. */
static size_t child_for(const struct order_node *node, struct bytes name, const struct dentry *same)
{
    size_t above = upper_bound(node, name, same);
    return above ? above - 1 : 0;
}

/* Returns the index of the dentry in a leaf, or of the child that contains it in an inner node. A leaf is searched by
 * pointer, because reading a name costs a cache miss. */
static size_t index_of(const struct order_node *node, struct bytes name, const struct dentry *dentry)
{
    if (node->level)
        return child_for(node, name, dentry);
    size_t at = 0;
    while (at < node->count && node->names[at] != dentry)
        at++;
    CHECK(at < node->count);
    return at;
}

static void free_subtree(struct order_node *node, struct mem *mem)
{
    for (size_t i = 0; node->level && i < node->count; i++)
        free_subtree(children_of(node)[i], mem);
    mem_free(mem, node);
}

void dir_order_close(struct dir_order *order, struct mem *mem)
{
    if (order->root)
        free_subtree(order->root, mem);
    order->root = NULL;
}

/* Builds a leaf from `count` dentries or, if `below` is set, an inner node from `count` children. */
static struct order_node *build_node(struct mem *mem, struct dentry *const *sorted, struct order_node *const *below,
                                     size_t count)
{
    unsigned level = below ? below[0]->level + 1u : 0;
    struct order_node *node = order_node_new(mem, level, count);
    if (!node)
        return NULL;
    for (size_t i = 0; i < count; i++)
        node->names[i] = below ? below[i]->names[0] : sorted[i];
    if (below)
        memcpy(children_of(node), below, count * sizeof(*below));
    node->count = (uint16_t)count;
    return node;
}

/* Builds one level: groups `count` entries (the dentries in `sorted`, or else `nodes`) into new nodes of up to `max`
 * entries, which overwrite the start of `nodes`. Returns the number of new nodes. If out of memory, frees all nodes and
 * returns 0. */
static size_t build_level(struct mem *mem, struct dentry *const *sorted, struct order_node **nodes, size_t count,
                          size_t max)
{
    size_t made = 0, at = 0;
    while (at < count) {
        size_t here = count - at < max ? count - at : max;
        struct order_node *node = build_node(mem, sorted ? sorted + at : NULL, sorted ? NULL : nodes + at, here);
        if (!node)
            break;
        nodes[made++] = node;
        at += here;
    }
    if (at == count)
        return made;
    for (size_t i = 0; i < made; i++)
        free_subtree(nodes[i], mem);
    for (size_t i = at; !sorted && i < count; i++)
        free_subtree(nodes[i], mem);
    return 0;
}

int dir_order_build(struct dir_order *order, struct mem *mem, struct dentry *const *sorted, size_t count)
{
    CHECK(!order->root);
    if (count == 0)
        return 0;
    struct order_node **nodes = mem_alloc(mem, (count / LEAF_MAX + 1) * sizeof(*nodes));
    if (!nodes)
        return -ENOMEM;
    size_t made = build_level(mem, sorted, nodes, count, LEAF_MAX);
    while (made > 1)
        made = build_level(mem, NULL, nodes, made, INNER_MAX);
    order->root = made ? nodes[0] : NULL;
    mem_free(mem, nodes);
    return made ? 0 : -ENOMEM;
}

/* Moves the upper part of the full child at index `at` to a new right sibling. Returns -ENOMEM on failure. */
static int split_child(struct order_node **where, struct mem *mem, size_t at, struct bytes name)
{
    int rc = reserve_entry(where, mem);
    if (rc < 0)
        return rc;
    struct order_node **child = &children_of(*where)[at];
    size_t count = (*child)->count;
    bool is_last = upper_bound(*child, name, NULL) == count;
    size_t left = is_last ? count - 1 : count / 2;
    struct order_node *right = order_node_new(mem, (*child)->level, count - left + 1);
    if (!right)
        return -ENOMEM;
    append_entries(right, *child, left);
    (*child)->count = (uint16_t)left;
    trim_node(child, mem);
    insert_entry(*where, at + 1, right->names[0], right);
    return 0;
}

/* Adds a new root with the old root as its only child. Returns -ENOMEM on failure. */
static int raise_root(struct dir_order *order, struct mem *mem)
{
    struct order_node *root = order_node_new(mem, order->root->level + 1u, 2);
    if (!root)
        return -ENOMEM;
    insert_entry(root, 0, order->root->names[0], order->root);
    order->root = root;
    return 0;
}

/* Descends to the leaf in which `name` belongs, splitting full nodes on the way. Returns -ENOMEM on failure. */
static int leaf_for(struct dir_order *order, struct mem *mem, struct bytes name, struct order_node ***ret_where)
{
    if (order->root->count == max_entries(order->root)) {
        int rc = raise_root(order, mem);
        if (rc < 0)
            return rc;
    }
    struct order_node **where = &order->root;
    while ((*where)->level) {
        size_t at = child_for(*where, name, NULL);
        struct order_node *child = children_of(*where)[at];
        if (child->count == max_entries(child)) {
            int rc = split_child(where, mem, at, name);
            if (rc < 0)
                return rc;
            at = child_for(*where, name, NULL);
        }
        where = &children_of(*where)[at];
    }
    *ret_where = where;
    return 0;
}

int dir_order_insert(struct dir_order *order, struct mem *mem, struct dentry *dentry)
{
    if (!order->root) {
        order->root = order_node_new(mem, 0, 1);
        if (!order->root)
            return -ENOMEM;
    }
    struct order_node **where = NULL;
    int rc = leaf_for(order, mem, dentry_name(dentry), &where);
    if (rc == 0)
        rc = reserve_entry(where, mem);
    if (rc < 0)
        return rc;
    size_t at = upper_bound(*where, dentry_name(dentry), NULL);
    insert_entry(*where, at, dentry, NULL);
    if (at == 0) {
        /* Only a new overall minimum is inserted at index 0; any other name would belong in an earlier leaf. */
        for (struct order_node *node = order->root; node->level; node = children_of(node)[0])
            node->names[0] = dentry;
    }
    return 0;
}

/* Merges the child at `left` with its right sibling if the two together are at most half full. */
static bool merge_pair(struct order_node *node, struct mem *mem, size_t left)
{
    if (left + 1 >= node->count)
        return false;
    struct order_node **into = &children_of(node)[left], *from = into[1];
    size_t count = (size_t)(*into)->count + from->count;
    if (count > max_entries(from) / 2)
        return false;
    if (count > (*into)->capacity && resize_node(into, mem, capacity_for(from->level, count)) < 0)
        return false;
    append_entries(*into, from, 0);
    mem_free(mem, from);
    remove_entry(node, left + 1);
    return true;
}

static void merge_child(struct order_node *node, struct mem *mem, size_t at)
{
    const struct order_node *child = children_of(node)[at];
    if (child->count > max_entries(child) / 4)
        return;
    if (!merge_pair(node, mem, at) && at > 0)
        merge_pair(node, mem, at - 1);
}

/* Removes the dentry from the subtree at *where. Sets *where to NULL if the subtree becomes empty. */
static void subtree_remove(struct order_node **where, struct mem *mem, struct dentry *dentry)
{
    struct order_node *node = *where;
    size_t at = index_of(node, dentry_name(dentry), dentry);
    if (node->level == 0) {
        remove_entry(node, at);
    } else {
        struct order_node **child = &children_of(node)[at];
        subtree_remove(child, mem, dentry);
        if (*child) {
            node->names[at] = (*child)->names[0];
            merge_child(node, mem, at);
        } else {
            remove_entry(node, at);
        }
    }
    if (node->count == 0) {
        mem_free(mem, node);
        *where = NULL;
    } else {
        trim_node(where, mem);
    }
}

void dir_order_remove(struct dir_order *order, struct mem *mem, struct dentry *dentry)
{
    CHECK(order->root);
    subtree_remove(&order->root, mem, dentry);
    while (order->root && order->root->level && order->root->count == 1) {
        struct order_node *child = children_of(order->root)[0];
        mem_free(mem, order->root);
        order->root = child;
    }
}

void dir_order_replace(struct dir_order *order, const struct dentry *old, struct dentry *replacement)
{
    struct order_node *node = order->root;
    for (;;) {
        CHECK(node);
        size_t at = index_of(node, dentry_name(replacement), old);
        if (node->names[at] == old)
            node->names[at] = replacement;
        if (node->level == 0)
            return;
        node = children_of(node)[at];
    }
}

static size_t subtree_list(const struct order_node *node, struct bytes after, struct dentry **found, size_t max)
{
    size_t at = after.data ? upper_bound(node, after, NULL) : 0;
    size_t count = 0;
    if (node->level == 0) {
        count = node->count - at < max ? node->count - at : max;
        memcpy(found, node->names + at, count * sizeof(*found));
        return count;
    }
    /* Only the child that starts at or before `after` can have names on both sides of it. */
    if (at > 0)
        count = subtree_list(children_of(node)[at - 1], after, found, max);
    for (; at < node->count && count < max; at++)
        count += subtree_list(children_of(node)[at], (struct bytes){0}, found + count, max - count);
    return count;
}

size_t dir_order_list(const struct dir_order *order, struct bytes after, struct dentry **found, size_t max)
{
    return order->root && max ? subtree_list(order->root, after, found, max) : 0;
}
