#include "kvcore/tree/id_map.h"

#include "kvcore/base/error.h"

static struct radix *map_of(struct tree *tree, uint64_t id) { return &tree->slots[id_slot(id)].inodes; }

int id_map_set(struct tree *tree, struct inode *inode)
{
    if (inode->id == ROOT_ID || id_sequence(inode->id) < tree->base_sequence)
        return -EEXIST;
    return radix_set(map_of(tree, inode->id), &tree->mem, id_sequence(inode->id) - tree->base_sequence, inode);
}

struct inode *id_map_remove(struct tree *tree, uint64_t id)
{
    return radix_remove(map_of(tree, id), &tree->mem, id_sequence(id) - tree->base_sequence);
}

void id_map_close(struct tree *tree)
{
    for (unsigned slot = 0; slot < SLOTS; slot++)
        radix_close(&tree->slots[slot].inodes, &tree->mem);
}

/* For an id below the base sequence, the subtraction wraps around to a number that is never a key. */
struct inode *tree_find(const struct tree *tree, uint64_t id)
{
    if (id == ROOT_ID)
        return tree->root;
    return radix_find(&tree->slots[id_slot(id)].inodes, id_sequence(id) - tree->base_sequence);
}

struct inode *tree_next(const struct tree *tree, unsigned slot, uint64_t from, uint64_t *ret_sequence)
{
    const struct radix *inodes = &tree->slots[slot].inodes;
    if (slot == id_slot(ROOT_ID) && from <= id_sequence(ROOT_ID)) {
        *ret_sequence = id_sequence(ROOT_ID);
        return tree->root;
    }
    struct inode *inode =
        inodes->count ? radix_next(inodes, from > tree->base_sequence ? from - tree->base_sequence : 0, ret_sequence)
                      : NULL;
    if (inode)
        *ret_sequence += tree->base_sequence;
    return inode;
}
