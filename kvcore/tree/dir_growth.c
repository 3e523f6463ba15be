#include "kvcore/tree/dir_growth.h"

#include "kvcore/tree/file_counts.h"

enum { STEP_SHARE = 5 };

static struct dir_growth measure(const struct tree *tree, const struct inode *dir, int64_t now_ns, unsigned steps)
{
    return (struct dir_growth){now_ns, inode_dir_part(dir)->below.files, file_counts_bytes(tree, dir), steps};
}

void dir_growth_start(struct tree *tree, const struct inode *dir, int64_t now_ns)
{
    dir_growth_stop(tree, dir);
    struct dir_growth *growth = mem_calloc(&tree->mem, sizeof *growth);
    if (!growth)
        return;
    *growth = measure(tree, dir, now_ns, 0);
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
    if (growth->measured_ns >= interval_ns || growth->steps == DIR_GROWTH_STEPS)
        return;
    struct dir_growth next = measure(tree, dir, now_ns, growth->steps + 1);
    if (is_step(growth->files, next.files) && is_step(growth->bytes, next.bytes))
        *growth = next;
}
