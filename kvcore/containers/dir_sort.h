/* Sorts many dentries by name. */
#ifndef KV_CONTAINERS_DIR_SORT_H
#define KV_CONTAINERS_DIR_SORT_H

#include "kvcore/base/mem.h"

struct dentry;

/* Sorts by bytes_compare. No two names may be equal. -ENOMEM: the list is unchanged. */
int dir_sort(struct mem *mem, struct dentry **list, size_t count);

#endif
