/* Builds a tree from the images of its nodes, in any order and without effects. Snapshots are loaded in this way.
 *
 *   build_begin ─> [ build_node ─> build_name..., build_xattr... | build_chunk ]... ─> build_end
 *
 * build_name and build_xattr belong to the last build_node. If a directory's entries come before the directory, an
 * empty directory is made, and its image is awaited.
 *
 * Images are not trusted, since they may come from anywhere. -EBADMSG: they do not make a valid tree, and `wrong` says
 * why. -ENOMEM. After an error the caller must close the build and free the tree.
 */
#ifndef KV_TREE_MUTATE_TREE_LOADER_H
#define KV_TREE_MUTATE_TREE_LOADER_H

#include "kvcore/tree/mutate/inode_record.h"
#include "kvcore/tree/tree.h"

enum { BUILD_AHEAD = 16 };

struct build {
    struct tree *tree;
    const char *wrong;  /* with -EBADMSG: what is wrong; static */
    struct node *node;  /* of the last build_node; no longer moves */
    struct node *dir;   /* the directory of the last name */
    struct link **tail; /* where the node's next name is linked */
    uint64_t names;     /* how many names the node still lacks */
    uint64_t awaited;   /* directories that have entries, but no image yet */
    struct node **dirs;
    size_t dir_count, dir_capacity;
    struct dentry *entering[BUILD_AHEAD]; /* a ring of names that are not in their directory yet */
    uint64_t entered, arrived;
};

/* `tree` must be new (tree_new); its root gets the attributes of its image. Set next_sequence of each slot before the
 * first node. -ENOMEM. */
int build_begin(struct build *build, struct tree *tree);

/* Adds a node. The image includes the name if there is exactly one; otherwise all names follow by build_name, in
 * order. */
int build_node(struct build *build, const struct image *image);
int build_name(struct build *build, uint64_t dir, struct bytes name);
int build_xattr(struct build *build, struct bytes name, struct bytes value);

/* Adds the bytes of one chunk to the rope of a node that was added before. */
int build_chunk(struct build *build, uint64_t id, uint64_t number, struct bytes data);

/* Call it after the last image: sorts the directories, and checks what only the whole tree can show. */
int build_end(struct build *build);

/* Frees all memory but the tree's, whether or not build_end was called. */
void build_close(struct build *build);

#endif
