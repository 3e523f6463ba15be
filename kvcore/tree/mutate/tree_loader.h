/* Builds a tree directly from the inode records of a snapshot, which may arrive in any order.
 *
 *   begin ─> [ add_inode ─> add_name..., add_xattr... | add_chunk ]... ─> end
 *
 * add_name and add_xattr apply to the most recently added inode. If a directory's entries precede its own record, an
 * empty placeholder directory is created until the record arrives.
 *
 * Records are untrusted input. The functions return -EBADMSG, with the reason in `error`, if the records do not form a
 * valid tree, and -ENOMEM if out of memory. After an error the caller must close the loader and free the tree.
 */
#ifndef KV_TREE_MUTATE_TREE_LOADER_H
#define KV_TREE_MUTATE_TREE_LOADER_H

#include "kvcore/tree/mutate/inode_record.h"
#include "kvcore/tree/tree.h"

enum { TREE_LOADER_QUEUE_MAX = 16 };

struct tree_loader {
    struct tree *tree;
    const char *error;          /* the reason for -EBADMSG; a static string */
    struct inode *inode;        /* the most recently added inode, which will not be reallocated */
    struct inode_owner owner;   /* of the most recent record; the default for the entries of a new placeholder */
    struct inode *dir;          /* the directory of the most recently added name */
    struct inode_link **tail;   /* where to append the inode's next link */
    uint64_t names_left;        /* names that the inode has yet to receive */
    uint64_t placeholder_count; /* directories that have entries but no record yet */
    struct inode **dirs;
    size_t dir_count, dir_capacity;
    struct dentry *queue[TREE_LOADER_QUEUE_MAX]; /* dentries waiting to be inserted */
    size_t queued;
};

/* Starts loading into `tree`, which must be new (tree_new). The root takes its attributes from its record. The caller
 * must set each slot's next_sequence before adding the first inode. */
int tree_loader_begin(struct tree_loader *loader, struct tree *tree);

/* Adds an inode. If it has exactly one name, the record includes that name; otherwise all its names must follow, in
 * order, through tree_loader_add_name. */
int tree_loader_add_inode(struct tree_loader *loader, const struct inode_record *record);
int tree_loader_add_name(struct tree_loader *loader, uint64_t dir, struct bytes name);
int tree_loader_add_xattr(struct tree_loader *loader, struct bytes name, struct bytes value);

/* Adds one chunk to the rope of a previously added inode. */
int tree_loader_add_chunk(struct tree_loader *loader, uint64_t id, uint64_t number, struct bytes data);
/* Likewise adds an encoded extent (cold.h). */
int tree_loader_add_extent(struct tree_loader *loader, uint64_t id, struct bytes encoded);

/* Finishes the load after the last record: runs the checks that need the whole tree. */
int tree_loader_end(struct tree_loader *loader);

/* Frees the loader's own memory, but not the tree. May be called without tree_loader_end. */
void tree_loader_close(struct tree_loader *loader);

#endif
