/* The name index of a large directory (dir.h), which is built in steps while the directory keeps changing.
 *
 * The top bits of the cookie divide the entries into runs. Each step sorts one run into a B+tree (dir_order.h), which
 * is then kept up to date. A listing merges the runs.
 *
 * Rejected: one tree that receives the names one by one. Each insertion takes several cache misses, so the first
 * listing would wait many times as long.
 */
#ifndef KV_CONTAINERS_DIR_RUNS_H
#define KV_CONTAINERS_DIR_RUNS_H

#include "kvcore/containers/dir_hash.h"

struct dir_runs;

/* Allocates an index with runs of at most about `run_entries` entries, none of which is sorted yet. Borrows `hash` and
 * `mem` until dir_runs_free. Returns NULL if out of memory. */
struct dir_runs *dir_runs_new(const struct dir_hash *hash, struct mem *mem, size_t run_entries);
/* Accepts NULL. */
void dir_runs_free(struct dir_runs *runs);

bool dir_runs_are_sorted(const struct dir_runs *runs);
/* Sorts the next run, if any. Returns 0 if all are sorted, -EINPROGRESS if more remain, or -ENOMEM. */
int dir_runs_sort_next(struct dir_runs *runs);

/* See the corresponding functions in dir.h. dir_runs_list requires that all runs are sorted. */
int dir_runs_insert(struct dir_runs *runs, struct dentry *dentry);
void dir_runs_remove(struct dir_runs *runs, struct dentry *dentry);
void dir_runs_replace(struct dir_runs *runs, const struct dentry *old, struct dentry *replacement);
size_t dir_runs_list(const struct dir_runs *runs, struct bytes after, struct dentry **found, size_t max);

#endif
