/* THE THREADS
 *
 *   store's thread                                            writer's thread
 *   walk (snapshot_walk.h) ──> blocks (block_queue.h) ──> file (snapshot_file.h)
 *
 * FAILURE. The first failure on either side (no memory for a block, a failed write, a full disk) is the snapshot's
 * verdict, and both sides end with it. Requests go on: if a node could not be saved, the snapshot fails, not the change
 * of the node. The writer also removes the unfinished file, since it waits for the disk anyway.
 */
#include "kvcore/persist/snapshot/snapshot.h"

#include "kvcore/base/error.h"
#include "kvcore/persist/snapshot/snapshot_file.h"
#include "kvcore/persist/snapshot/snapshot_walk.h"

struct snapshot {
    struct tree *tree;
    struct snapshot_info info;
    struct mem mem; /* for all memory of the snapshot; its parent is the tree's */
    struct blocks blocks;
    struct snapshot_file file;
    bool walked;
    bool written;     /* set by the writer: the snapshot is on disk, or has failed */
    struct walk walk; /* last, since it is large */
};

int snapshot_start(struct tree *tree, struct disk *disk, const struct snapshot_info *info,
                   struct snapshot **ret_snapshot)
{
    if (tree->cow_hook)
        return -EBUSY;
    uint64_t bytes_max = snapshot_bytes_max(tree);
    struct mem mem = {.parent = &tree->mem};
    struct snapshot *snapshot = mem_alloc(&mem, sizeof *snapshot);
    if (!snapshot)
        return -ENOMEM;
    memset(snapshot, 0, sizeof *snapshot); /* calloc would return zeroed pages by page faults, which take 1 ms */
    snapshot->tree = tree;
    snapshot->mem = mem;
    snapshot->info = *info;
    snapshot->info.nodes = tree->inode_count;
    snapshot->info.bytes = 0;
    const struct snapshot_header header = {info->epoch, info->index, info->time_ns, tree->hash_seed, tree->inode_count};
    blocks_init(&snapshot->blocks, &snapshot->mem);
    int rc = snapshot_file_init(&snapshot->file, disk, &snapshot->mem, &header, bytes_max);
    if (rc == 0)
        rc = walk_start(&snapshot->walk, tree, &snapshot->blocks);
    if (rc < 0) {
        snapshot_end(snapshot);
        return rc;
    }
    *ret_snapshot = snapshot;
    return 0;
}

void snapshot_begin_notes(struct snapshot *snapshot) { blocks_begin_notes(&snapshot->blocks); }
void snapshot_end_notes(struct snapshot *snapshot) { blocks_end_notes(&snapshot->blocks); }

int snapshot_put_notes(struct snapshot *snapshot, struct bytes notes)
{
    struct blocks *blocks = &snapshot->blocks;
    int rc = blocks_verdict(blocks);
    if (rc == 0)
        rc = blocks_put_notes(blocks, notes);
    if (rc < 0)
        return blocks_break(blocks, rc);
    return blocks_are_full(blocks) ? SNAPSHOT_WAITING : SNAPSHOT_WALKING;
}

int snapshot_slice(struct snapshot *snapshot, uint64_t bytes)
{
    struct blocks *blocks = &snapshot->blocks;
    int rc = blocks_verdict(blocks);
    if (snapshot->walked || rc < 0) {
        blocks_are_full(blocks); /* frees the blocks that the writer has used */
        return rc < 0 ? blocks_break(blocks, rc) : SNAPSHOT_WALKED;
    }
    rc = walk_slice(&snapshot->walk, bytes);
    if (rc == 1)
        rc = blocks_finish(blocks);
    else if (rc == 0)
        return blocks_are_full(blocks) ? SNAPSHOT_WAITING : SNAPSHOT_WALKING;
    if (rc < 0)
        return rc;
    walk_stop(&snapshot->walk);
    snapshot->walked = true;
    return SNAPSHOT_WALKED;
}

static int put_ready(struct snapshot *snapshot, bool *ret_complete)
{
    struct block *block;
    int rc = blocks_verdict(&snapshot->blocks);
    while (rc == 0 && (block = blocks_take(&snapshot->blocks, ret_complete))) {
        rc = snapshot_file_put(&snapshot->file, block);
        blocks_give_back(&snapshot->blocks, block);
        if (rc == 0)
            rc = blocks_verdict(&snapshot->blocks);
    }
    return rc;
}

int snapshot_write(struct snapshot *snapshot)
{
    bool complete = false;
    if (snapshot->written) {
        int verdict = blocks_verdict(&snapshot->blocks);
        return verdict < 0 ? verdict : 1;
    }
    int rc = put_ready(snapshot, &complete);
    if (rc == 0 && !complete)
        return 0;
    if (rc == 0) {
        snapshot->info.bytes = snapshot->file.offset + snapshot->file.filled;
        rc = snapshot_file_finish(&snapshot->file);
    }
    snapshot->written = true;
    if (rc == 0)
        return 1;
    blocks_fail(&snapshot->blocks, rc);
    snapshot_file_abandon(&snapshot->file);
    return blocks_verdict(&snapshot->blocks);
}

void snapshot_abort(struct snapshot *snapshot) { blocks_fail(&snapshot->blocks, -ECANCELED); }

void snapshot_progress(const struct snapshot *snapshot, uint64_t *ret_done, uint64_t *ret_total)
{
    *ret_done = snapshot->blocks.counts.nodes;
    *ret_total = snapshot->info.nodes;
}

uint64_t snapshot_waiting_bytes(struct snapshot *snapshot) { return blocks_waiting(&snapshot->blocks); }

/* The data that wait for the writer cost nothing as long as files still use them, and the snapshot's fixed buffers are
 * no reason to wait. */
uint64_t snapshot_cost_bytes(struct snapshot *snapshot)
{
    uint64_t retained = snapshot->tree->mem.retained;
    uint64_t waiting = blocks_waiting(&snapshot->blocks) + snapshot->walk.kept_bytes;
    return waiting < retained ? waiting : retained;
}

uint64_t snapshot_bytes_max(const struct tree *tree)
{
    enum { FIXED_BYTES = 384 << 10 }; /* slots, header and end, the last block */
    uint64_t bytes = tree->mem.used - tree->mem.retained + tree->mem.shared;
    return bytes + bytes / 32 + FIXED_BYTES;
}

uint64_t snapshot_encoded_bytes(const struct snapshot *snapshot) { return blocks_bytes(&snapshot->blocks); }

uint64_t snapshot_taken_bytes(const struct snapshot *snapshot) { return atomic_load(&snapshot->file.allocated); }

const struct snapshot_info *snapshot_result(const struct snapshot *snapshot) { return &snapshot->info; }

void snapshot_end(struct snapshot *snapshot)
{
    if (!snapshot)
        return;
    struct mem mem = snapshot->mem;
    walk_stop(&snapshot->walk);
    blocks_close(&snapshot->blocks);
    snapshot_file_abandon(&snapshot->file);
    snapshot_file_close(&snapshot->file, &mem);
    mem_free(&mem, snapshot);
}
