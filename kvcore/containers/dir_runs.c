#include "kvcore/containers/dir_runs.h"

#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/base/prefetch.h"
#include "kvcore/containers/dentry.h"
#include "kvcore/containers/dir_order.h"
#include "kvcore/containers/dir_sort.h"

enum {
    BITS_MAX = 8, /* each page of a listing searches every run, so beyond this the runs get longer instead */
    READ_AHEAD = 32,
};

struct dir_runs {
    const struct dir_hash *hash;
    struct mem *mem;
    unsigned bits; /* there are 2^bits runs */
    size_t sorted; /* the runs from this number on have no tree yet */
    struct dir_order trees[];
};

/* The position of a listing in one run. */
struct reader {
    struct bytes name; /* of entries[at] */
    const struct dir_order *tree;
    size_t at, count;
    struct dentry *entries[READ_AHEAD];
};

struct dir_runs *dir_runs_new(const struct dir_hash *hash, struct mem *mem, size_t run_entries)
{
    unsigned bits = 0;
    while (bits < BITS_MAX && hash->count >> bits > run_entries)
        bits++;
    struct dir_runs *runs = mem_calloc(mem, sizeof *runs + (sizeof *runs->trees << bits));
    if (runs)
        *runs = (struct dir_runs){.hash = hash, .mem = mem, .bits = bits};
    return runs;
}

void dir_runs_free(struct dir_runs *runs)
{
    if (!runs)
        return;
    for (size_t i = 0; i < runs->sorted; i++)
        dir_order_close(&runs->trees[i], runs->mem);
    mem_free(runs->mem, runs);
}

bool dir_runs_are_sorted(const struct dir_runs *runs) { return runs->sorted == (size_t)1 << runs->bits; }

int dir_runs_sort_next(struct dir_runs *runs)
{
    if (dir_runs_are_sorted(runs))
        return 0;
    size_t count = dir_hash_collect(runs->hash, runs->bits, runs->sorted, NULL);
    struct dentry **list = mem_alloc(runs->mem, (count + 1) * sizeof *list);
    if (!list)
        return -ENOMEM;
    dir_hash_collect(runs->hash, runs->bits, runs->sorted, list);
    int rc = dir_sort(runs->mem, list, count);
    if (rc == 0)
        rc = dir_order_build(&runs->trees[runs->sorted], runs->mem, list, count);
    mem_free(runs->mem, list);
    if (rc < 0)
        return rc;
    liveness_report(count * LIVENESS_ITEM_BYTES);
    runs->sorted++;
    return dir_runs_are_sorted(runs) ? 0 : -EINPROGRESS;
}

/* Returns the tree of the dentry's run, or NULL if that run is not sorted yet. */
static struct dir_order *tree_of(struct dir_runs *runs, const struct dentry *dentry)
{
    size_t number = dir_hash_prefix(runs->hash, dentry, runs->bits);
    return number < runs->sorted ? &runs->trees[number] : NULL;
}

int dir_runs_insert(struct dir_runs *runs, struct dentry *dentry)
{
    struct dir_order *tree = tree_of(runs, dentry);
    return tree ? dir_order_insert(tree, runs->mem, dentry) : 0;
}

void dir_runs_remove(struct dir_runs *runs, struct dentry *dentry)
{
    struct dir_order *tree = tree_of(runs, dentry);
    if (tree)
        dir_order_remove(tree, runs->mem, dentry);
}

void dir_runs_replace(struct dir_runs *runs, const struct dentry *old, struct dentry *replacement)
{
    struct dir_order *tree = tree_of(runs, replacement);
    if (tree)
        dir_order_replace(tree, old, replacement);
}

/* Moves to the entry after reader->name. Returns false at the end of the run. */
static bool advance(struct reader *reader)
{
    if (++reader->at >= reader->count) {
        reader->at = 0;
        reader->count = dir_order_list(reader->tree, reader->name, reader->entries, READ_AHEAD);
        if (reader->count == 0)
            return false;
    }
    if (reader->at + 1 < reader->count)
        prefetch_line(reader->entries[reader->at + 1]->name);
    reader->name = dentry_name(reader->entries[reader->at]);
    return true;
}

/* Restores the order of a binary min-heap in which only heap[at] may be too large. */
static void sift_down(struct reader **heap, size_t count, size_t at)
{
    struct reader *reader = heap[at];
    for (size_t child; (child = 2 * at + 1) < count; at = child) {
        child += child + 1 < count && bytes_compare(heap[child + 1]->name, heap[child]->name) < 0;
        if (bytes_compare(reader->name, heap[child]->name) < 0)
            break;
        heap[at] = heap[child];
    }
    heap[at] = reader;
}

size_t dir_runs_list(const struct dir_runs *runs, struct bytes after, struct dentry **found, size_t max)
{
    if (runs->bits == 0)
        return dir_order_list(runs->trees, after, found, max);
    struct reader readers[1 << BITS_MAX], *heap[1 << BITS_MAX];
    size_t active = 0, count = 0;
    for (size_t i = 0; i < runs->sorted; i++) {
        readers[i] = (struct reader){.name = after, .tree = &runs->trees[i]};
        if (advance(&readers[i]))
            heap[active++] = &readers[i];
    }
    for (size_t at = active / 2; at-- > 0;)
        sift_down(heap, active, at);
    while (active && count < max) {
        found[count++] = heap[0]->entries[heap[0]->at];
        if (!advance(heap[0]))
            heap[0] = heap[--active];
        sift_down(heap, active, 0);
    }
    return count;
}
