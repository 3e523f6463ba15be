/* Detects the inodes that a copy of the live tree misses or repeats because they are renamed meanwhile.
 *
 * The inventory lists the ids in the tree before the copy starts. A rename preserves the id, also between shards, so a
 * listed inode that was not copied but still exists has been missed. A rename can also hide an inode from the listing,
 * so changed directories are listed again a few times. A missed inode goes unnoticed only if it was renamed during each
 * of these passes too.
 *
 * Rejected: `watch`, whose history overflows under load and shows a cross-shard rename as a creation and a removal; and
 * comparing birth times with the start of the copy, which needs synchronized clocks.
 */
#ifndef KV_CLI_COPY_INVENTORY_H
#define KV_CLI_COPY_INVENTORY_H

#include "kvcore/cli/common/batch.h"
#include "kvcore/persist/snapshot/id_set.h"

struct inventory {
    struct cli *cli;
    struct batch batch;
    struct buf ids;  /* array of uint64_t: the members of `listed` */
    struct buf dirs; /* array of struct listed_dir */
    struct mem mem;
    struct id_set listed, copied;
    struct id_set copied_single; /* inodes that had only one name when they were copied */
    uint64_t repeated;
};

/* Lists the tree below the directory `top`. Returns a negative error after printing a message. The inventory must be
 * closed in any case. */
int inventory_init(struct inventory *inventory, struct cli *cli, const struct kv_attr *top);
/* Accepts a zeroed struct. */
void inventory_close(struct inventory *inventory);

void inventory_mark_copied(struct inventory *inventory, const struct kv_attr *attr);
/* Returns how many inodes were missed or repeated, or a negative error after printing a message. */
int64_t inventory_check(struct inventory *inventory);

#endif
