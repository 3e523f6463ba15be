#include "kvcore/tree/dir_growth.h"

#include "kvcore/tree/file_counts.h"

enum { STEP_SHARE = 5 };

static void measure(struct dir_growth *growth, const struct tree *tree, const struct inode *dir, int64_t now_ns)
{
    growth->measured_ns = now_ns;
    growth->files = inode_dir_part(dir)->below.files;
    growth->bytes = file_counts_bytes(tree, dir);
}

void dir_growth_start(struct tree *tree, const struct inode *dir, int64_t now_ns)
{
    dir_growth_stop(tree, dir);
    struct dir_growth *growth = mem_calloc(&tree->mem, sizeof *growth);
    if (!growth)
        return;
    measure(growth, tree, dir, now_ns);
    growth->first_bytes = growth->bytes;
    if (radix_set(&tree->growth, &tree->mem, dir->id, growth) < 0)
        mem_free(&tree->mem, growth);
}

void dir_growth_stop(struct tree *tree, const struct inode *dir)
{
    if (tree->growth.count)
        mem_free(&tree->mem, radix_remove(&tree->growth, &tree->mem, dir->id));
}

static bool is_step(uint64_t before, uint64_t after)
{
    return after > before && (after - before) * STEP_SHARE >= before;
}

void dir_growth_update(struct tree *tree, const struct inode *dir, int64_t interval_ns, int64_t now_ns)
{
    struct dir_growth *growth = dir_growth_of(tree, dir);
    if (!growth) {
        /* Most directories are complete within their first interval, and need no state. */
        if (inode_btime_ns(dir) < interval_ns)
            dir_growth_start(tree, dir, now_ns);
        return;
    }
    growth->additions++;
    growth->added_ns = now_ns;
    if (growth->measured_ns >= interval_ns)
        return;
    if (!is_step(growth->files, inode_dir_part(dir)->below.files) ||
        !is_step(growth->bytes, file_counts_bytes(tree, dir)))
        return;
    growth->steps++;
    measure(growth, tree, dir, now_ns);
}
