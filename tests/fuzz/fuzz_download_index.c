/* Fuzzes the index of downloaded snapshots. The blocks must be rejected, or each name and chunk must be found again, in
 * order. No name may have expired, or be in a slot of the root that its shard does not own.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/id.h"
#include "kvcore/cli/copy/download_index.h"

enum { SHARDS = 2 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_inode(const struct download_index *index, const struct indexed_name *name)
{
    struct inode_record record = {0};
    struct bytes xattr, value;
    struct decode decode = download_index_inode(index, name, &record);
    for (uint64_t left = record.has_xattrs ? inode_codec_get_count(&decode, XATTR_TOTAL_BYTES_MAX) : 0; left; left--)
        inode_codec_get_xattr(&decode, &xattr, &value);
    CHECK(!decode.bad);
    if (name == &index->root)
        CHECK(record.id == ROOT_ID && name->shard == 0);
    else
        CHECK(record.expires_ns > index->download->shards[name->shard].expiry_now_ns);
}

static void check_names(const struct download_index *index)
{
    for (size_t at = 0; at < index->names.len / sizeof(struct indexed_name);) {
        const struct indexed_name *first = download_index_name(index, at);
        struct index_range range = download_index_entries(index, first->shard, first->dir);
        CHECK(range.next == at && range.end > at);
        for (; at < range.end; at++) {
            const struct indexed_name *name = download_index_name(index, at);
            CHECK(name->dir == first->dir && name->name.len);
            CHECK(name == first || bytes_compare(name[-1].name, name->name) <= 0);
            if (name->dir == ROOT_ID)
                CHECK(spread_name_slot(&spread_root, name->name) % SHARDS == name->shard);
            else
                CHECK(name->shard == first->shard);
            check_inode(index, name);
        }
    }
}

static void check_chunks(const struct download_index *index)
{
    const struct indexed_chunk *chunks = (const void *)index->chunks.data;
    for (size_t at = 0; at < index->chunks.len / sizeof *chunks;) {
        const struct indexed_chunk *first = &chunks[at];
        struct index_range range = download_index_chunks(index, first->shard, first->record.id);
        CHECK(range.next == at && range.end > at);
        for (; at < range.end; at++) {
            const struct chunk_record *chunk = download_index_chunk(index, at);
            CHECK(chunks[at].shard == first->shard && chunk->id == first->record.id && chunk->data.len);
            CHECK(chunk->data.data + chunk->data.len <= index->download->data + index->download->size);
            CHECK(at == range.next || chunks[at - 1].record.number <= chunk->number);
        }
    }
}

/* Each block of the input is the number of its shard and its length, as varints, and then its payload. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    static struct download_shard shards[SHARDS] = {{.expiry_now_ns = 1000}, {.expiry_now_ns = INT64_MAX - 1}};
    if (!slot_set_has(&shards[0].owned, 0))
        for (unsigned slot = 0; slot < SLOTS; slot++)
            slot_set_add(&shards[slot % SHARDS].owned, slot);
    struct download download = {.shards = shards, .shard_count = SHARDS, .data = (char *)data, .size = size};
    for (struct decode decode = {download.data, download.data + size, false};;) {
        uint32_t shard = decode_varint(&decode) % SHARDS;
        struct bytes payload = decode_bytes(&decode);
        if (decode.bad)
            break;
        struct download_block block = {(uint64_t)(payload.data - download.data), (uint32_t)payload.len, shard};
        CHECK(buf_append(&download.blocks, &block, sizeof block) == 0);
    }
    struct download_index index;
    int rc = download_index_init(&index, &download);
    CHECK(rc == 0 || rc == -EPROTO);
    if (rc == 0) {
        check_inode(&index, &index.root);
        check_names(&index);
        check_chunks(&index);
    }
    download_index_close(&index);
    buf_close(&download.blocks);
    return 0;
}
