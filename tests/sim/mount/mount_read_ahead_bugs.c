/* Omits one rule of the read-ahead within a file at a time; see mount_bugs.c. */
#include "fsd/cache/meta_cache_internal.h"
#include "tests/sim/mount/mount_run.h"

WRAP(meta_cache_fill_ahead);
WRAP(meta_cache_find_file);

/* The last piece that arrived while its file had no lease. */
static struct {
    struct meta_cache *cache;
    uint64_t id, offset;
    struct buf data;
} recalled;

static void fill_unchecked(struct meta_cache *cache, uint64_t id, uint64_t offset, struct bytes data)
{
    struct meta_cache_writes *writes = meta_cache_writes_of(cache, id), saved = *writes;
    *writes = (struct meta_cache_writes){0};
    __real_meta_cache_fill_ahead(cache, id, &(struct meta_cache_request){.number = UINT64_MAX, .offset = offset}, data);
    *writes = saved;
}

void __wrap_meta_cache_fill_ahead(struct meta_cache *cache, uint64_t id, const struct meta_cache_request *sent,
                                  struct bytes data)
{
    if (run_has_bug(BUG_RECALLED_PIECE) && !meta_cache_has_inode(cache, id)) {
        recalled.cache = cache;
        recalled.id = id;
        recalled.offset = sent->offset;
        recalled.data.len = 0;
        CHECK(buf_append(&recalled.data, data.data, data.len) == 0);
    }
    if (run_has_bug(BUG_OVERWRITTEN_PIECE) && meta_cache_overlaps_write(cache, id, sent))
        fill_unchecked(cache, id, sent->offset, data);
    else
        __real_meta_cache_fill_ahead(cache, id, sent, data);
}

/* Each read begins with this call. */
bool __wrap_meta_cache_find_file(struct meta_cache *cache, uint64_t id, uint64_t *ret_bytes, uint64_t *ret_lease)
{
    bool is_leased = __real_meta_cache_find_file(cache, id, ret_bytes, ret_lease);
    if (is_leased && recalled.cache == cache && recalled.id == id) {
        fill_unchecked(cache, id, recalled.offset, buf_bytes(&recalled.data));
        recalled.id = 0;
    }
    return is_leased;
}
