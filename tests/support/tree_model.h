/* A naive reference model of the tree. It has a flat array of names, each a full path with an inode id, and a flat
 * array of inodes, each with its value in one allocation. Every rule is reimplemented in the simplest way: a rename
 * rewrites the paths of all descendants, and link counts are computed by counting names.
 */
#ifndef KV_TESTS_SUPPORT_TREE_MODEL_H
#define KV_TESTS_SUPPORT_TREE_MODEL_H

#include "kvcore/tree/tree.h"
#include "tests/support/rng.h"

enum { MODEL_XATTRS = 6 };

struct model_value {
    char *bytes; /* NULL for an absent xattr */
    uint64_t len;
};

struct model_inode {
    uint64_t id, version, rdev;
    int64_t mtime_ns, ctime_ns, atime_ns, btime_ns, expires_ns;
    uint32_t mode, uid, gid, holds;
    bool is_tmpfile; /* created without a name and never linked */
    struct model_value value;
    struct model_value xattrs[MODEL_XATTRS]; /* indexed like model_xattr_name */
};

struct model_name {
    char *path; /* "" for the root */
    uint64_t id;
    bool detached; /* not a real name: `path` is the path prefix of a detached directory's descendants */
};

struct model {
    struct model_inode *inodes;
    struct model_name *names;
    size_t inode_count, name_count;
    uint64_t highest_sequence[SLOTS]; /* highest sequence ever assigned in each slot */
};

/* Initializes the model to match a new tree, copying the root's attributes. */
void model_init(struct model *model, const struct tree *tree);
void model_close(struct model *model);

struct bytes model_xattr_name(unsigned i);

/* Like tree_apply, but returns ids: the expected effect->ret_inode (0 for NULL) and effect->ret_held. */
int model_apply(struct model *model, const struct effect *effect, uint64_t *ret_id, uint64_t *ret_held);

/* Controls the size of the tree and of the values that random effects produce. */
struct model_params {
    size_t names_max;           /* above this many names, removals dominate */
    unsigned long_value_period; /* one in N values has a length at a storage boundary, such as the chunk size */
};

/* Generates a random effect of any kind, usually a valid one. Its byte strings are valid until the next call. */
void model_random_effect(const struct model *model, const struct tree *tree, struct rng *rng,
                         const struct model_params *params, struct effect *ret_effect);

/* Applies an effect for which tree_apply returned `rc` to the model, and asserts that the results match. */
void model_check_effect(struct model *model, const struct tree *tree, const struct effect *effect, int rc);

/* Runs tree_verify, and asserts that the tree matches the model in inodes, values, attributes, names, listings and
 * keys. */
void model_expect_equal(const struct model *model, const struct tree *tree);

#endif
