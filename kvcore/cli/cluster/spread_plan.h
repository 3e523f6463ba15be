/* Decides the next step of `kv cluster spread` from the slot map alone. No I/O.
 *
 *   spread   [GATHER the range] -> DECLARE -> DISTRIBUTE
 *   --undo   GATHER the range -> REMOVE -> the same for each ancestor that is no longer needed -> DONE
 *
 * A WAIT precedes DECLARE and REMOVE while the shard is in a migration. The caller carries out one step and asks again
 * with the newest map, whether or not the step has succeeded. docs/dev/clusters.md explains why that is safe.
 */
#ifndef KV_CLI_CLUSTER_SPREAD_PLAN_H
#define KV_CLI_CLUSTER_SPREAD_PLAN_H

#include "kvcore/topology/slot_map.h"

/* The length of a range. All SPREAD_DIRS_MAX ranges fit side by side, so each can be evened out by itself. */
enum { SPREAD_RANGE_SLOTS = (SLOTS + SPREAD_DIRS_MAX - 1) / SPREAD_DIRS_MAX };

struct spread_step {
    enum {
        SPREAD_GATHER,     /* migrate `slots` to `shard` (plan_move) */
        SPREAD_WAIT,       /* wait until the migration of `shard` has ended */
        SPREAD_DECLARE,    /* give `shard` the map, pin `pins` there in order, and swap in spread_plan_apply's map */
        SPREAD_DISTRIBUTE, /* the directory is spread; even out its range (plan_distribute), which is the last step */
        SPREAD_REMOVE,     /* swap in spread_plan_apply's map, and give it to `shard` */
        SPREAD_DONE,       /* nothing is left to undo */
    } kind;
    struct bytes key; /* the directory that the step is about: the caller's key, or a prefix of it */
    uint32_t shard;   /* the owner of that directory's name */
    struct slot_set slots;
    uint32_t first; /* the start of the range that SPREAD_DECLARE assigns */
    uint32_t pin_count;
    struct spread_dir pins[SPREAD_DIRS_MAX]; /* the keys are prefixes of the caller's; the caller fills in the ids */
};

/* Decides how to continue spreading a directory. `key` is valid and not the root, and the step borrows it. Returns
 * -ENOSPC if the map has no room for the directory and its ancestors. A new range starts at the slot `first`,
 * unless that is negative. */
int spread_plan_next_at(const struct slot_map *map, struct bytes key, int first, struct spread_step *ret_step);
/* The same for --undo. */
void spread_plan_next_undo(const struct slot_map *map, struct bytes key, struct spread_step *ret_step);

/* Makes the change of SPREAD_DECLARE or SPREAD_REMOVE in `next`, the successor of the map for which the step was
 * decided. Returns the errors of slot_map_spread. */
int spread_plan_apply(struct slot_map *next, const struct spread_step *step);

#endif
