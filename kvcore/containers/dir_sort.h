/* Sorts a large list of dentries by name, to build a directory's name index. */
#ifndef KV_CONTAINERS_DIR_SORT_H
#define KV_CONTAINERS_DIR_SORT_H

#include "kvcore/base/mem.h"

struct dentry;

/* Sorts the list by bytes_compare. The names must be unique. Returns -ENOMEM, with the list unchanged, on failure. */
int dir_sort(struct mem *mem, struct dentry **list, size_t count);

#endif
