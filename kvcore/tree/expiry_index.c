/* Insertion splits full nodes on the way down, so every step leaves a valid tree and a failed allocation needs no
 * rollback. Removal merges neighbours, and allocates nothing.
 */
#include "kvcore/tree/expiry_index.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/prefetch.h"
#include "kvcore/tree/inode_alloc.h"

enum { MERGED_MAX = EXPIRY_NODE_MAX / 8 * 7, POINTERS_PER_LINE = 8 };

static struct expiry_key key_of(const struct inode *inode)
{
    return (struct expiry_key){inode_expires_ns(inode), inode->id};
}

static bool is_before(struct expiry_key a, struct expiry_key b)
{
    return a.expires_ns != b.expires_ns ? a.expires_ns < b.expires_ns : a.id < b.id;
}

static size_t item_bytes(const struct expiry_node *node)
{
    return node->level ? sizeof *node->children : sizeof *node->inodes;
}

static char *item_at(const struct expiry_node *node, size_t at) { return (char *)node->items + at * item_bytes(node); }

static int alloc_items(struct expiry_node *node, struct mem *mem)
{
    node->items = mem_alloc(mem, EXPIRY_NODE_MAX * item_bytes(node));
    return node->items ? 0 : -ENOMEM;
}

static void free_subtree(const struct expiry_node *node, struct mem *mem)
{
    for (size_t i = 0; node->level && i < node->count; i++)
        free_subtree(&node->children[i], mem);
    mem_free(mem, node->items);
}

void expiry_index_close(struct expiry_index *index, struct mem *mem)
{
    free_subtree(&index->root, mem);
    *index = (struct expiry_index){0};
}

/* --- searching --- */

/* Searches backwards, because most new keys expire last. A binary search is slower, since its loads cannot overlap. */
static size_t child_for(const struct expiry_node *node, struct expiry_key key)
{
    enum { STRIDE = 4 };
    size_t at = node->count - 1;
    while (at > STRIDE && is_before(key, node->children[at - STRIDE].low))
        at -= STRIDE + 1;
    while (at > 0 && is_before(key, node->children[at].low))
        at--;
    return at;
}

static const struct expiry_node *leaf_for(const struct expiry_index *index, struct expiry_key key)
{
    const struct expiry_node *node = &index->root;
    while (node->level)
        node = &node->children[child_for(node, key)];
    return node;
}

static size_t position_in(const struct expiry_node *leaf, const struct inode *inode)
{
    size_t at = 0;
    while (at < leaf->count && leaf->inodes[at] != inode)
        at++;
    CHECK(at < leaf->count);
    return at;
}

void expiry_index_prefetch(const struct expiry_index *index, const struct inode *inode)
{
    const struct expiry_node *leaf = leaf_for(index, key_of(inode));
    for (size_t at = 0; at < leaf->count; at += POINTERS_PER_LINE)
        prefetch_line(leaf->inodes + at);
}

struct inode *const *expiry_index_next_leaf(const struct expiry_index *index, struct expiry_key *position,
                                            size_t *ret_count)
{
    const struct expiry_node *node = &index->root;
    struct expiry_key next = {INT64_MAX, 0};
    while (node->level) {
        size_t at = child_for(node, *position);
        if (at + 1 < node->count)
            next = node->children[at + 1].low;
        node = &node->children[at];
    }
    *position = next;
    *ret_count = node->count;
    return node->inodes;
}

static void sort_leaf(struct expiry_node *leaf)
{
    struct expiry_key keys[EXPIRY_NODE_MAX];
    for (size_t i = 0; i < leaf->count; i++) /* a loop of its own lets the cache misses overlap */
        keys[i] = key_of(leaf->inodes[i]);
    for (size_t i = 1; i < leaf->count; i++) {
        struct inode *inode = leaf->inodes[i];
        struct expiry_key key = keys[i];
        size_t at = i;
        for (; at > 0 && is_before(key, keys[at - 1]); at--) {
            keys[at] = keys[at - 1];
            leaf->inodes[at] = leaf->inodes[at - 1];
        }
        keys[at] = key;
        leaf->inodes[at] = inode;
    }
    leaf->is_sorted = true;
}

static void update_first(struct expiry_index *index)
{
    struct expiry_node *leaf = &index->root;
    while (leaf->level)
        leaf = leaf->children;
    if (!leaf->is_sorted)
        sort_leaf(leaf);
    index->first = leaf->count ? leaf->inodes[0] : NULL;
}

/* --- inserting --- */

static struct expiry_key key_at(const struct expiry_node *node, size_t at)
{
    return node->level ? node->children[at].low : key_of(node->inodes[at]);
}

/* Moves the upper half of a full child to a new sibling. If `key` is later than all others in the parent, moves only
 * one item, so that ascending times leave full nodes. */
static int split_child(struct expiry_node *parent, struct mem *mem, size_t at, struct expiry_key key)
{
    struct expiry_node *child = &parent->children[at], right = {.level = child->level};
    if (alloc_items(&right, mem) < 0)
        return -ENOMEM;
    if (!child->level)
        sort_leaf(child);
    bool is_last = at + 1 == parent->count && is_before(key_at(child, EXPIRY_NODE_MAX - 1), key);
    right.count = is_last ? 1 : EXPIRY_NODE_MAX / 2;
    child->count -= right.count;
    right.low = key_at(child, child->count);
    memcpy(right.items, item_at(child, child->count), right.count * item_bytes(child));
    memmove(child + 2, child + 1, (parent->count++ - at - 1) * sizeof *child);
    child[1] = right;
    return 0;
}

/* Ensures that the root exists and has space for one more item. */
static int reserve_root(struct expiry_node *root, struct mem *mem)
{
    if (root->count < EXPIRY_NODE_MAX)
        return root->items ? 0 : alloc_items(root, mem);
    struct expiry_node above = {.level = root->level + 1, .count = 1};
    if (alloc_items(&above, mem) < 0)
        return -ENOMEM;
    above.children[0] = *root;
    *root = above;
    return 0;
}

static int insert_at(struct expiry_index *index, struct mem *mem, struct expiry_key key, struct inode *inode)
{
    struct expiry_node *node = &index->root;
    if (reserve_root(node, mem) < 0)
        return -ENOMEM;
    while (node->level) {
        size_t at = child_for(node, key);
        if (node->children[at].count < EXPIRY_NODE_MAX)
            node = &node->children[at];
        else if (split_child(node, mem, at, key) < 0)
            return -ENOMEM;
    }
    node->inodes[node->count++] = inode;
    node->is_sorted = false;
    index->count++;
    return 0;
}

int expiry_index_insert(struct expiry_index *index, struct mem *mem, struct inode *inode)
{
    int rc = insert_at(index, mem, key_of(inode), inode);
    update_first(index);
    return rc;
}

/* --- removing --- */

static void remove_item(struct expiry_node *node, size_t at)
{
    memmove(item_at(node, at), item_at(node, at + 1), (node->count - at - 1) * item_bytes(node));
    node->count--;
}

static void remove_child(struct expiry_node *parent, struct mem *mem, size_t at)
{
    mem_free(mem, parent->children[at].items);
    remove_item(parent, at);
}

/* Merges the child at `at` with the next one, if there is one and both fit. Returns whether they were merged. */
static bool merge_children(struct expiry_node *parent, struct mem *mem, size_t at)
{
    struct expiry_node *left = &parent->children[at], *right = left + 1;
    if (at + 1 == parent->count || left->count + right->count > MERGED_MAX)
        return false;
    if (right->level)
        right->children[0].low = right->low;
    memcpy(item_at(left, left->count), right->items, right->count * item_bytes(right));
    left->count += right->count;
    left->is_sorted = false;
    remove_child(parent, mem, at + 1);
    return true;
}

static void subtree_remove(struct expiry_node *node, struct mem *mem, struct expiry_key key, const struct inode *inode)
{
    if (!node->level) {
        remove_item(node, position_in(node, inode));
        return;
    }
    size_t at = child_for(node, key), count = node->children[at].count;
    subtree_remove(&node->children[at], mem, key, inode);
    if (node->children[at].count == 0)
        remove_child(node, mem, at);
    else if (node->children[at].count < count && !merge_children(node, mem, at) && at > 0)
        merge_children(node, mem, at - 1);
}

static void remove_at(struct expiry_index *index, struct mem *mem, struct expiry_key key, const struct inode *inode)
{
    subtree_remove(&index->root, mem, key, inode);
    while (index->root.level && index->root.count == 1) {
        struct expiry_node *only = index->root.children;
        index->root = *only;
        mem_free(mem, only);
    }
    if (--index->count == 0)
        expiry_index_close(index, mem);
    update_first(index);
}

void expiry_index_remove(struct expiry_index *index, struct mem *mem, const struct inode *inode)
{
    remove_at(index, mem, key_of(inode), inode);
}

/* Inserts first, because only that can fail. A split sorts the old entry by the time in the inode, so the time changes
 * afterwards. */
int expiry_index_update(struct expiry_index *index, struct mem *mem, struct inode *inode, int64_t expires_ns)
{
    struct expiry_key old = key_of(inode);
    int rc = insert_at(index, mem, (struct expiry_key){expires_ns, inode->id}, inode);
    if (rc < 0)
        return rc;
    inode_set_expires(inode, expires_ns);
    remove_at(index, mem, old, inode);
    return 0;
}

void expiry_index_replace(struct expiry_index *index, const struct inode *old, struct inode *moved)
{
    const struct expiry_node *leaf = leaf_for(index, key_of(moved));
    leaf->inodes[position_in(leaf, old)] = moved;
    if (index->first == old)
        index->first = moved;
}

void expiry_index_move(struct expiry_index *index, const struct inode *inode, struct mem_mover *mover)
{
    struct expiry_node *leaf = (struct expiry_node *)leaf_for(index, key_of(inode));
    if (leaf->inodes[0] == inode)
        leaf->items = mover->move(mover, leaf->items);
}
