/* Passes the blocks of a snapshot from the store's thread, which fills them, to the thread that writes the file.
 *
 *   open ──full──> ready ──taken──> (being written) ──> used ──> empty again
 *   store's thread   | lock |       writer's thread     | lock |  store's thread
 *
 * A chunk of a long value is not copied into its block. The block holds a reference, and the writer reads the bytes,
 * which nobody changes while they are shared. The store's thread releases the references, since only that thread may
 * change their counts.
 */
#ifndef KV_PERSIST_SNAPSHOT_BLOCK_QUEUE_H
#define KV_PERSIST_SNAPSHOT_BLOCK_QUEUE_H

#include "kvcore/containers/chunk.h"
#include "kvcore/persist/snapshot/inode_codec.h"
#include "kvcore/persist/snapshot/snapshot_format.h"

#include <pthread.h>

enum {
    REFERENCE_BYTES = 4096,      /* a chunk of at least this size is not copied */
    WAITING_BYTES_MAX = 4 << 20, /* size of waiting blocks beyond which the walk waits for the writer */
    BLOCKS_A_RECYCLE = 2,        /* number of blocks emptied at a time, so that freeing causes no pause */
};

/* A chunk whose bytes belong before the offset `at` of the block's own bytes. */
struct piece {
    size_t at;
    struct chunk *chunk;
};

struct block {
    struct block *next;
    enum block_kind kind;
    char *bytes; /* the bytes behind the block's head, without the chunks */
    size_t len, capacity;
    struct piece *pieces;
    size_t piece_count, piece_capacity;
    uint64_t length; /* length on disk, with head and chunks */
};

struct block_list {
    struct block *first, **end;
};

struct blocks {
    struct mem *mem;
    /* used by the store's thread */
    struct block *open;
    struct image_base base; /* of the open block */
    struct block *empty;
    unsigned empty_count;
    bool noting;            /* notes are still being added, ... */
    struct block_list held; /* ... and the blocks of nodes wait here until the notes are complete */
    struct snapshot_counts counts;
    uint64_t bytes; /* size on disk of everything added so far */
    int error;      /* the snapshot has failed, and nothing more is added */
    /* shared, guarded by the lock */
    pthread_mutex_t lock;
    struct block_list ready, used;
    uint64_t waiting_bytes; /* size of the blocks in `ready` */
    bool complete;          /* no block will follow those in `ready` */
    int verdict;            /* the first error of either thread; 0: none */
};

void blocks_init(struct blocks *blocks, struct mem *mem);
/* Frees everything. The writer must not be using it. */
void blocks_close(struct blocks *blocks);

/* The functions below are for the store's thread. They return -ENOMEM or an earlier error, which stays
 * (blocks->error). */
int blocks_put_slots(struct blocks *blocks, const uint64_t next_sequence[SLOTS], uint64_t origin,
                     uint64_t first_sequence);
/* Notes come before all nodes in the file, and may be added little by little. The blocks of nodes that are added
 * between begin and end are held back until the end. */
void blocks_begin_notes(struct blocks *blocks);
int blocks_put_notes(struct blocks *blocks, struct bytes notes);
void blocks_end_notes(struct blocks *blocks);
/* Adds a node with its names. The caller adds the chunks of a rope. */
int blocks_put_node(struct blocks *blocks, const struct inode *node);
/* Adds a chunk, with a reference of its own. */
int blocks_put_chunk(struct blocks *blocks, uint64_t id, uint64_t number, struct chunk *chunk);
/* Closes the last block and adds the final one. */
int blocks_finish(struct blocks *blocks);
/* Is so much waiting that the walk should wait too? Also empties some used blocks. */
bool blocks_are_full(struct blocks *blocks);

/* Size on disk of everything added so far. */
uint64_t blocks_bytes(const struct blocks *blocks);
/* blocks_fail for the store's thread. Returns the error that counts. */
int blocks_break(struct blocks *blocks, int rc);

/* For either thread. blocks_fail reports an error to both threads; only the first one counts. blocks_verdict returns
 * it; 0: none. */
void blocks_fail(struct blocks *blocks, int rc);
int blocks_verdict(struct blocks *blocks);
uint64_t blocks_waiting(struct blocks *blocks);

/* For the writer's thread. The next block. NULL: none is ready, and *ret_complete says whether all blocks have been
 * taken. */
struct block *blocks_take(struct blocks *blocks, bool *ret_complete);
/* Writes the block's bytes for the disk, block->length of them, without the head that block_seal writes. */
void block_copy(const struct block *block, char *out);
void blocks_give_back(struct blocks *blocks, struct block *block);

#endif
