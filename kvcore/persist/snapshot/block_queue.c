#include "kvcore/persist/snapshot/block_queue.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"

enum { EMPTY_KEPT = 4 };

static struct block *list_take(struct block_list *blocks)
{
    struct block *block = STAILQ_FIRST(blocks);
    if (block)
        STAILQ_REMOVE_HEAD(blocks, list);
    return block;
}

void block_queue_init(struct block_queue *blocks, struct mem *mem)
{
    *blocks = (struct block_queue){.mem = mem};
    pthread_mutex_init(&blocks->lock, NULL);
    STAILQ_INIT(&blocks->ready);
    STAILQ_INIT(&blocks->used);
    STAILQ_INIT(&blocks->deferred);
    STAILQ_INIT(&blocks->empty);
}

static void release_chunks(struct block_queue *blocks, struct block *block)
{
    for (size_t i = 0; i < block->ref_count; i++)
        chunk_release(block->refs[i].chunk, blocks->mem);
    block->ref_count = 0;
}

static void free_block(struct block_queue *blocks, struct block *block)
{
    if (!block)
        return;
    release_chunks(blocks, block);
    mem_free(blocks->mem, block->refs);
    mem_free(blocks->mem, block->bytes);
    mem_free(blocks->mem, block);
}

void block_queue_close(struct block_queue *blocks)
{
    if (!blocks->mem)
        return;
    struct block *block;
    while ((block = list_take(&blocks->ready)) || (block = list_take(&blocks->used)) ||
           (block = list_take(&blocks->deferred)) || (block = list_take(&blocks->empty)))
        free_block(blocks, block);
    free_block(blocks, blocks->open);
    pthread_mutex_destroy(&blocks->lock);
    *blocks = (struct block_queue){0};
}

/* --- the store's thread --- */

static void recycle(struct block_queue *blocks)
{
    for (unsigned left = RECYCLE_BATCH; left; left--) {
        pthread_mutex_lock(&blocks->lock);
        struct block *block = list_take(&blocks->used);
        pthread_mutex_unlock(&blocks->lock);
        if (!block)
            return;
        release_chunks(blocks, block);
        if (blocks->empty_count == EMPTY_KEPT || block->capacity > 2 * BLOCK_BYTES) {
            free_block(blocks, block);
            continue;
        }
        STAILQ_INSERT_HEAD(&blocks->empty, block, list);
        blocks->empty_count++;
    }
}

static struct block *new_block(struct block_queue *blocks)
{
    struct block *block = list_take(&blocks->empty);
    if (block)
        blocks->empty_count--;
    else
        block = mem_calloc(blocks->mem, sizeof *block);
    if (!block)
        return NULL;
    block->kind = BLOCK_INODES;
    block->len = 0;
    block->length = BLOCK_HEADER_BYTES;
    return block;
}

static void make_ready(struct block_queue *blocks, struct block *block)
{
    pthread_mutex_lock(&blocks->lock);
    STAILQ_INSERT_TAIL(&blocks->ready, block, list);
    blocks->ready_bytes += block->length;
    pthread_mutex_unlock(&blocks->lock);
}

static void close_open(struct block_queue *blocks)
{
    struct block *block = blocks->open;
    if (!block)
        return;
    CHECK(block->length <= BLOCK_BYTES_MAX);
    blocks->open = NULL;
    blocks->bytes += block->length;
    if (blocks->in_metadata && block->kind == BLOCK_INODES)
        STAILQ_INSERT_TAIL(&blocks->deferred, block, list);
    else
        make_ready(blocks, block);
}

/* Reserves `bytes` in the open block, opening a new one if necessary. Returns NULL if the snapshot has failed. */
static char *reserve(struct block_queue *blocks, size_t bytes)
{
    if (blocks->open && blocks->open->length >= BLOCK_BYTES)
        close_open(blocks);
    if (!blocks->open) {
        blocks->open = blocks->error ? NULL : new_block(blocks);
        blocks->base = (struct inode_codec_base){0};
    }
    struct block *block = blocks->open;
    if (!block)
        goto err_memory;
    if (block->capacity - block->len < bytes) {
        size_t capacity = block->capacity ? 2 * block->capacity : BLOCK_BYTES + BLOCK_BYTES / 16;
        capacity = capacity < block->len + bytes ? block->len + bytes : capacity;
        char *grown = mem_realloc(blocks->mem, block->bytes, capacity);
        if (!grown)
            goto err_memory;
        block->bytes = grown;
        block->capacity = capacity;
    }
    return block->bytes + block->len;

err_memory:
    block_queue_abort(blocks, -ENOMEM);
    return NULL;
}

/* Records that the reserved space is filled up to `end`. */
static void commit(struct block_queue *blocks, const char *end)
{
    struct block *block = blocks->open;
    size_t len = (size_t)(end - block->bytes);
    CHECK(len <= block->capacity);
    block->length += len - block->len;
    block->len = len;
}

int block_queue_put_slots(struct block_queue *blocks, const uint64_t next_sequence[SLOTS], uint64_t base_sequence,
                          uint64_t first_sequence)
{
    char *at = reserve(blocks, SLOTS_BYTES_MAX);
    if (!at)
        return blocks->error;
    blocks->open->kind = BLOCK_SLOTS;
    commit(blocks, at + slots_encode(next_sequence, base_sequence, first_sequence, at));
    close_open(blocks);
    return 0;
}

static void put_inline_as_chunk(struct block_queue *blocks, char *at, const struct inode_record *record)
{
    at = inode_codec_put_chunk_header(at, record->id, 0, record->value.len);
    commit(blocks, mempcpy(at, record->value.data, record->value.len));
    blocks->counts.chunks++;
}

static int put_extents(struct block_queue *blocks, uint64_t id, const struct cold *cold)
{
    for (size_t i = 0; i < cold->count; i++) {
        char *at = reserve(blocks, CODEC_CHUNK_HEADER_MAX + EXTENT_ENCODED_BYTES_MAX);
        if (!at)
            return blocks->error;
        commit(blocks, inode_codec_put_extent(at, id, &cold->extents[i]));
        blocks->counts.chunks++;
    }
    return 0;
}

int block_queue_put_inode(struct block_queue *blocks, const struct inode *inode)
{
    struct inode_record record;
    const struct inode_link *more;
    /* The loader restores an inline value only from the same block. */
    size_t chunk_bytes = CODEC_CHUNK_HEADER_MAX + inode_inline_len(inode);
    char *at = reserve(blocks, inode_codec_bytes_max(inode) + chunk_bytes);
    if (!at)
        return blocks->error;
    inode_record_fill(inode, &record);
    bool needs_chunk = record.value.len > CODEC_VALUE_BYTES_MAX;
    if (needs_chunk) {
        record.is_rope = true;
        record.size = record.value.len;
    }
    at = inode_codec_put(at, &blocks->base, inode, &record, &more);
    commit(blocks, at);
    blocks->counts.inodes++;
    blocks->counts.names += record.name_count;
    while (more) {
        at = reserve(blocks, VARINT_BYTES_MAX + CODEC_NAMES_MAX * CODEC_NAME_BYTES_MAX + chunk_bytes);
        if (!at)
            return blocks->error;
        at = inode_codec_put_names(at, &more);
        commit(blocks, at);
    }
    if (needs_chunk)
        put_inline_as_chunk(blocks, at, &record);
    return inode_cold(inode) ? put_extents(blocks, inode->id, inode_cold(inode)) : 0;
}

/* Adds a reference to a chunk at the end of the open block. Returns -ENOMEM on failure. */
static int add_ref(struct block_queue *blocks, struct chunk *chunk)
{
    struct block *block = blocks->open;
    if (block->ref_count == block->ref_capacity) {
        size_t capacity = block->ref_capacity ? 2 * block->ref_capacity : 4;
        struct chunk_ref *refs = mem_realloc(blocks->mem, block->refs, capacity * sizeof *refs);
        if (!refs)
            return -ENOMEM;
        block->refs = refs;
        block->ref_capacity = capacity;
    }
    block->refs[block->ref_count++] = (struct chunk_ref){block->len, chunk_share(chunk, blocks->mem)};
    block->length += chunk->length;
    return 0;
}

int block_queue_put_chunk(struct block_queue *blocks, uint64_t id, uint64_t number, struct chunk *chunk)
{
    bool copied = chunk->length < REFERENCE_BYTES;
    char *at = reserve(blocks, CODEC_CHUNK_HEADER_MAX + (copied ? chunk->length : 0));
    if (!at)
        return blocks->error;
    at = inode_codec_put_chunk_header(at, id, number, chunk->length);
    if (copied) {
        memcpy(at, chunk->bytes, chunk->length);
        at += chunk->length;
    }
    commit(blocks, at);
    if (!copied && add_ref(blocks, chunk) < 0)
        return block_queue_abort(blocks, -ENOMEM);
    blocks->counts.chunks++;
    return 0;
}

void block_queue_begin_metadata(struct block_queue *blocks) { blocks->in_metadata = true; }

int block_queue_put_metadata(struct block_queue *blocks, struct bytes metadata)
{
    while (metadata.len) {
        size_t len = metadata.len < BLOCK_BYTES ? metadata.len : BLOCK_BYTES;
        close_open(blocks);
        char *at = reserve(blocks, len);
        if (!at)
            return blocks->error;
        blocks->open->kind = BLOCK_METADATA;
        memcpy(at, metadata.data, len);
        commit(blocks, at + len);
        metadata = bytes_make(metadata.data + len, metadata.len - len);
    }
    close_open(blocks);
    return 0;
}

void block_queue_end_metadata(struct block_queue *blocks)
{
    struct block *block;
    while ((block = list_take(&blocks->deferred)))
        make_ready(blocks, block);
    blocks->in_metadata = false;
}

int block_queue_finish(struct block_queue *blocks)
{
    CHECK(!blocks->in_metadata);
    close_open(blocks);
    char *at = reserve(blocks, COUNTS_BYTES);
    if (!at)
        return blocks->error;
    blocks->open->kind = BLOCK_END;
    counts_encode(&blocks->counts, at);
    commit(blocks, at + COUNTS_BYTES);
    close_open(blocks);
    pthread_mutex_lock(&blocks->lock);
    blocks->complete = true;
    pthread_mutex_unlock(&blocks->lock);
    return 0;
}

uint64_t block_queue_bytes(const struct block_queue *blocks)
{
    return blocks->bytes + (blocks->open ? blocks->open->length : 0);
}

int block_queue_abort(struct block_queue *blocks, int rc)
{
    block_queue_fail(blocks, rc);
    return blocks->error = block_queue_error(blocks);
}

bool block_queue_is_full(struct block_queue *blocks)
{
    recycle(blocks);
    return block_queue_ready_bytes(blocks) > READY_BYTES_MAX;
}

/* --- either thread --- */

void block_queue_fail(struct block_queue *blocks, int rc)
{
    pthread_mutex_lock(&blocks->lock);
    if (!blocks->shared_error)
        blocks->shared_error = rc;
    pthread_mutex_unlock(&blocks->lock);
}

int block_queue_error(struct block_queue *blocks)
{
    pthread_mutex_lock(&blocks->lock);
    int error = blocks->shared_error;
    pthread_mutex_unlock(&blocks->lock);
    return error;
}

uint64_t block_queue_ready_bytes(struct block_queue *blocks)
{
    pthread_mutex_lock(&blocks->lock);
    uint64_t waiting = blocks->ready_bytes;
    pthread_mutex_unlock(&blocks->lock);
    return waiting;
}

/* --- the writer thread --- */

struct block *block_queue_take(struct block_queue *blocks, bool *ret_complete)
{
    pthread_mutex_lock(&blocks->lock);
    struct block *block = list_take(&blocks->ready);
    *ret_complete = !block && blocks->complete;
    if (block)
        blocks->ready_bytes -= block->length;
    pthread_mutex_unlock(&blocks->lock);
    return block;
}

void block_copy(const struct block *block, char *out)
{
    size_t from = 0;
    out += BLOCK_HEADER_BYTES;
    for (size_t i = 0; i < block->ref_count; i++) {
        const struct chunk_ref *ref = &block->refs[i];
        memcpy(out, block->bytes + from, ref->at - from);
        out += ref->at - from;
        from = ref->at;
        memcpy(out, ref->chunk->bytes, ref->chunk->length);
        out += ref->chunk->length;
    }
    memcpy(out, block->bytes + from, block->len - from);
}

void block_queue_release(struct block_queue *blocks, struct block *block)
{
    pthread_mutex_lock(&blocks->lock);
    STAILQ_INSERT_TAIL(&blocks->used, block, list);
    pthread_mutex_unlock(&blocks->lock);
}
