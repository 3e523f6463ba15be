/* Tells a directory that was filled a few times, such as a Python environment, from one that keeps growing, such as a
 * directory of ccache. No I/O; kvcore/store/exec/entries.h acts on the result.
 *
 * Growth is counted in steps. A directory takes a step when it has a fifth more files and a fifth more bytes than at
 * its last one. It takes at most one step in an interval that the caller chooses. One large addition is therefore one
 * step, and many small ones are none.
 *
 * The state is neither stored nor replicated. After a restart or a failover, a directory starts again with no steps.
 */
#ifndef KV_TREE_DIR_GROWTH_H
#define KV_TREE_DIR_GROWTH_H

#include "kvcore/tree/tree.h"

struct dir_growth {
    int64_t measured_ns;   /* the time of the last step, or of the first measurement */
    uint64_t files, bytes; /* at that time (file_counts.h) */
    unsigned steps;
    uint64_t first_bytes; /* at the first measurement */
    uint64_t additions;   /* since the first measurement */
    int64_t added_ns;     /* the time of the last one */
};

/* Returns the directory's growth, or NULL if it is not measured. */
static inline struct dir_growth *dir_growth_of(const struct tree *tree, const struct inode *dir)
{
    return tree->growth.count ? radix_find(&tree->growth, dir->id) : NULL;
}

/* Measures the directory from its present size, with no steps. Does nothing if out of memory. */
void dir_growth_start(struct tree *tree, const struct inode *dir, int64_t now_ns);
/* Must be called before a directory is freed. */
void dir_growth_stop(struct tree *tree, const struct inode *dir);

/* Call this after the directory has gained a descendant. The current interval has started at `interval_ns`. */
void dir_growth_update(struct tree *tree, const struct inode *dir, int64_t interval_ns, int64_t now_ns);

#endif
