/* Keeps resident memory close to the memory limit when the sizes of values shift.
 *
 * The allocator keeps blocks of one size together in slabs, and a few hot values of an earlier size can occupy all
 * slabs of that size. When the free space in slabs exceeds a tolerance, the defragmenter makes a pass over the tree in
 * time slices (kvcore/tree/mutate/defrag.h). The slices are longer above twice the tolerance, which slows the
 * writes that cause it.
 *
 * Some blocks cannot move. If a pass has moved little, the lowest waste during it is added to the tolerance.
 */
#ifndef KV_ENGINE_DEFRAGMENTER_H
#define KV_ENGINE_DEFRAGMENTER_H

#include "kvcore/engine/heap.h"
#include "kvcore/tree/tree.h"

struct defragmenter {
    struct heap_mover mover;
    struct tree_cursor cursor;
    bool is_available, is_running;
    uint64_t moved_before_pass; /* mover.moved_bytes when the pass started */
    uint64_t least_bytes;       /* the lowest fragmentation during the pass */
    uint64_t unmovable_bytes;   /* fragmentation that the last pass could not reduce */
    uint64_t turnover_bytes;    /* allocated or freed since resident memory was last read */
    uint64_t resident_bytes;    /* after the last slice */
};

void defragmenter_init(struct defragmenter *defragmenter);

/* Counts memory that the tree has allocated or freed. Returns true if resident memory has grown so much that
 * defragmenter_run is due now. */
bool defragmenter_track(struct defragmenter *defragmenter, uint64_t bytes, uint64_t limit_bytes);

/* Checks the allocator, and works for one time slice if necessary. Call this periodically, between requests. Returns
 * whether the next slice should follow soon. */
bool defragmenter_run(struct defragmenter *defragmenter, struct tree *tree, uint64_t limit_bytes);

#endif
