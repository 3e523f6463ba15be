#include "kvcore/tree/id_map.h"

#include "kvcore/base/error.h"
#include "kvcore/base/prefetch.h"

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

void id_map_move(struct tree *tree, uint64_t id, struct mem_mover *mover)
{
    radix_move(map_of(tree, id), id_sequence(id) - tree->base_sequence, mover);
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

size_t tree_cursor_next(const struct tree *tree, struct tree_cursor *cursor, uint64_t max, struct inode **inodes)
{
    enum { SLOTS_AHEAD = 6 }; /* flat keys leave few inodes in each slot */
    void *found[TREE_CURSOR_BATCH];
    size_t count = 0;
    max = max < TREE_CURSOR_BATCH ? max : TREE_CURSOR_BATCH;
    for (; cursor->slot < SLOTS; *cursor = (struct tree_cursor){.slot = cursor->slot + 1}) {
        const struct tree_slot *slot = &tree->slots[cursor->slot];
        if (!slot->inodes.count)
            continue;
        if (!cursor->end) {
            cursor->end = slot->next_sequence - tree->base_sequence;
            radix_prefetch(&tree->slots[(cursor->slot + 2 * SLOTS_AHEAD) % SLOTS].inodes, false);
            radix_prefetch(&tree->slots[(cursor->slot + SLOTS_AHEAD) % SLOTS].inodes, true);
        }
        size_t end = count + radix_next_many(&slot->inodes, &cursor->key, cursor->end, found + count, max - count);
        for (; count < end; count++) {
            inodes[count] = found[count];
            prefetch_line(inodes[count]);
            prefetch_line(inodes[count]->dentry.name);
        }
        if (count == max)
            break;
    }
    if (count == 0)
        cursor->slot = 0;
    return count;
}
