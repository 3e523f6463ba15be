/* A set of node ids: one bit for each. A page has the bits of ID_SET_PAGE neighbouring ids and exists while any of them
 * is in the set. */
#ifndef KV_PERSIST_SNAPSHOT_ID_SET_H
#define KV_PERSIST_SNAPSHOT_ID_SET_H

#include "kvcore/containers/radix.h"

enum { ID_SET_PAGE = 512 };

/* A zeroed struct is an empty set. */
struct id_set {
    struct radix pages;
};

void id_set_close(struct id_set *set, struct mem *mem);
bool id_set_has(const struct id_set *set, uint64_t id);
/* -ENOMEM. */
int id_set_add(struct id_set *set, struct mem *mem, uint64_t id);
/* Frees the page of this id, about whose ids nobody will ask any more. */
void id_set_drop_page(struct id_set *set, struct mem *mem, uint64_t id);

#endif
