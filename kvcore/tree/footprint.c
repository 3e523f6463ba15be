#include "kvcore/tree/footprint.h"

#include "kvcore/containers/dir.h"
#include "kvcore/containers/xattr.h"

#include <malloc.h>

/* A pointer in a leaf of the slot's radix map, with the slack of the size classes, and the branches above the leaf. */
enum { ID_ENTRY_BYTES = 9, ID_SLOT_BYTES = 16 };
/* A pointer in a partly filled leaf of the expiry index, and the nodes above the leaf. */
enum { EXPIRY_ENTRY_BYTES = 13 };

static uint64_t block_bytes(const void *block) { return malloc_usable_size((void *)(uintptr_t)block); }

static uint64_t id_map_share(const struct tree *tree, const struct inode *inode)
{
    size_t count = tree->slots[id_slot(inode->id) % SLOTS].inodes.count;
    return inode->id == ROOT_ID ? 0 : ID_ENTRY_BYTES + ID_SLOT_BYTES / count;
}

uint64_t footprint_of_inode(const struct tree *tree, const struct inode *inode)
{
    const struct inode_ext *ext = inode_ext(inode);
    uint64_t bytes = block_bytes(inode) + block_bytes(inode_value_block(inode)) + id_map_share(tree, inode) +
                     (inode->flags & INODE_EXPIRES ? EXPIRY_ENTRY_BYTES : 0);
    if (ext)
        bytes += block_bytes(ext) + xattrs_memory_bytes(ext->xattrs);
    return bytes + (inode_is_dir(inode) ? dir_memory_bytes(inode_dir(inode)) : 0);
}

uint64_t footprint_of_name(const struct dentry *name)
{
    return name && name->kind == DENTRY_LINK ? block_bytes(inode_link_of(name)) : 0;
}
