#include "fsd/request/cached_twins.h"

#include "fsd/coherence/attr_barrier.h"
#include "kvcore/rpc/range_hash.h"

static bool read_block(void *cache, uint64_t id, uint64_t offset, char *ret_block)
{
    memset(ret_block, 0, HASH_BLOCK_BYTES);
    return meta_cache_copy_blocks(cache, id, offset, HASH_BLOCK_BYTES, ret_block);
}

static struct twins_source source_of(struct fs *fs) { return (struct twins_source){read_block, &fs->meta_cache}; }

void cached_twins_on_direct_write(struct fs *fs, uint64_t id, uint64_t offset, uint64_t size)
{
    twins_recover_range(&fs->twins, id, offset, offset + size, source_of(fs));
}

void cached_twins_on_recall(struct fs *fs, uint64_t id)
{
    if (twins_has_file(&fs->twins, id))
        twins_recover_file(&fs->twins, id, attr_barrier_state(fs->barrier, id)->bytes, source_of(fs));
}
