#include "kvcore/persist/snapshot/snapshot_load.h"

#include "kvcore/base/error.h"
#include "kvcore/persist/snapshot/inode_codec.h"
#include "kvcore/persist/snapshot/snapshot.h"
#include "kvcore/persist/snapshot/snapshot_reader.h"

#include <stdlib.h>

static int fail_invalid(struct snapshot_loader *loader, const char *reason)
{
    loader->reason = reason;
    return -EBADMSG;
}

static int forward_error(struct snapshot_loader *loader, int rc)
{
    return rc == -EBADMSG ? fail_invalid(loader, loader->build->error) : rc;
}

static int load_names(struct snapshot_loader *loader, struct decode *decode, uint64_t count)
{
    uint64_t dir;
    struct bytes name;
    int rc = 0;
    for (; count && rc == 0 && !decode->bad; count--) {
        inode_codec_get_name(decode, &dir, &name);
        loader->counts.names++;
        if (loader->build && !decode->bad)
            rc = tree_loader_add_name(loader->build, dir, name);
    }
    return forward_error(loader, rc);
}

static int load_xattrs(struct snapshot_loader *loader, struct decode *decode)
{
    struct bytes name, value;
    int rc = 0;
    uint64_t count = inode_codec_get_count(decode, XATTR_TOTAL_BYTES_MAX);
    for (; count && rc == 0 && !decode->bad; count--) {
        inode_codec_get_xattr(decode, &name, &value);
        if (loader->build && !decode->bad)
            rc = tree_loader_add_xattr(loader->build, name, value);
    }
    return forward_error(loader, rc);
}

static int load_inode(struct snapshot_loader *loader, struct decode *decode, struct inode_codec_base *base)
{
    struct inode_record record;
    inode_codec_get(decode, base, &record);
    if (decode->bad)
        return 0;
    loader->counts.inodes++;
    loader->counts.chunks += inode_codec_get_inline(decode, &record);
    int rc = loader->build ? forward_error(loader, tree_loader_add_inode(loader->build, &record)) : 0;
    if (record.name_count == 1)
        loader->counts.names++;
    else if (rc == 0)
        rc = load_names(loader, decode, record.name_count < CODEC_NAMES_MAX ? record.name_count : CODEC_NAMES_MAX);
    return rc == 0 && record.has_xattrs ? load_xattrs(loader, decode) : rc;
}

static int load_chunk(struct snapshot_loader *loader, struct decode *decode, enum codec_kind kind)
{
    struct chunk_record chunk;
    inode_codec_get_chunk(decode, &chunk);
    loader->counts.chunks++;
    if (!loader->build || decode->bad)
        return 0;
    if (kind == CODEC_EXTENT)
        return forward_error(loader, tree_loader_add_extent(loader->build, chunk.id, chunk.data));
    return forward_error(loader, tree_loader_add_chunk(loader->build, chunk.id, chunk.number, chunk.data));
}

int snapshot_load_inodes(struct snapshot_loader *loader, struct bytes payload)
{
    struct decode decode = {payload.data, payload.data + payload.len, false};
    struct inode_codec_base base = {0};
    unsigned kind;
    int rc = 0;
    while (rc == 0 && (kind = inode_codec_get_kind(&decode))) {
        if (kind == CODEC_INODE)
            rc = load_inode(loader, &decode, &base);
        else if (kind == CODEC_NAMES)
            rc = load_names(loader, &decode, inode_codec_get_count(&decode, CODEC_NAMES_MAX));
        else
            rc = load_chunk(loader, &decode, kind);
    }
    return rc == 0 && decode.bad ? fail_invalid(loader, "the block contains an invalid inode record") : rc;
}

int snapshot_load_counts(struct snapshot_loader *loader, struct bytes payload)
{
    struct snapshot_counts counts;
    if (payload.len != COUNTS_BYTES)
        return fail_invalid(loader, "the end block has an invalid length");
    counts_decode(payload.data, &counts);
    if (counts.inodes != loader->counts.inodes || counts.names != loader->counts.names ||
        counts.chunks != loader->counts.chunks)
        return fail_invalid(loader, "the number of inodes, names or chunks does not match the end block");
    return loader->build ? forward_error(loader, tree_loader_end(loader->build)) : 0;
}

static int load_block(struct snapshot_loader *loader, struct tree *tree, enum block_kind kind, struct bytes payload)
{
    switch (kind) {
    case BLOCK_SLOTS:
        return slots_decode(payload, tree) < 0 ? fail_invalid(loader, "the id counters of the slots are invalid") : 0;
    case BLOCK_INODES:
        return snapshot_load_inodes(loader, payload);
    case BLOCK_END:
        return snapshot_load_counts(loader, payload);
    case BLOCK_METADATA:
        return 0; /* read by snapshot_read_metadata */
    }
    return -EBADMSG;
}

static int load_blocks(struct snapshot_loader *loader, struct tree *tree, struct snapshot_reader *reader,
                       struct log_progress *progress)
{
    struct block_header header;
    struct bytes payload;
    size_t prefaulted = 0; /* the tree's memory has been requested in advance up to this size */
    int rc;
    while ((rc = snapshot_reader_next(reader, &header, &payload)) > 0) {
        if (tree && tree->mem.used >= prefaulted) {
            mem_prefault_heap();
            prefaulted = tree->mem.used + MEM_PREFAULT_BYTES;
        }
        rc = load_block(loader, tree, header.kind, payload);
        if (rc == -EBADMSG)
            return snapshot_reader_reject(reader, loader->reason);
        if (rc < 0)
            return rc;
        if (progress)
            progress->on_progress(progress, reader->offset + reader->at, reader->size);
    }
    return rc;
}

static struct snapshot_info info_of(const struct snapshot_reader *reader, const struct snapshot_loader *loader)
{
    const struct snapshot_header *header = &reader->header;
    return (struct snapshot_info){header->epoch, header->index, header->time_ns, loader->counts.inodes, reader->size};
}

int snapshot_load(struct disk *disk, const char *name, struct log_progress *progress, struct tree **ret_tree,
                  struct snapshot_info *ret_info, struct log_corruption *ret_corruption)
{
    struct snapshot_reader reader;
    struct tree_loader build = {0};
    struct snapshot_loader loader = {.build = &build};
    int rc = snapshot_reader_open(&reader, disk, name, ret_corruption);
    if (rc < 0)
        return rc;
    struct tree *tree = tree_new(reader.header.hash_seed, 0, 0, 0, 0);
    rc = tree ? tree_loader_begin(&build, tree) : -ENOMEM;
    if (rc == 0)
        rc = load_blocks(&loader, tree, &reader, progress);
    tree_loader_close(&build);
    if (rc == 0) {
        *ret_info = info_of(&reader, &loader);
        *ret_tree = tree;
    } else {
        tree_free(tree);
    }
    snapshot_reader_close(&reader);
    return rc;
}

int snapshot_read_metadata(struct disk *disk, const char *name, struct buf *out, struct log_corruption *ret_corruption)
{
    struct snapshot_reader reader;
    struct block_header header = {.kind = BLOCK_SLOTS};
    struct bytes payload;
    int rc = snapshot_reader_open(&reader, disk, name, ret_corruption);
    if (rc < 0)
        return rc;
    while ((rc = snapshot_reader_next(&reader, &header, &payload)) > 0) {
        if (header.kind != BLOCK_SLOTS && header.kind != BLOCK_METADATA)
            break;
        rc = header.kind == BLOCK_METADATA ? buf_append(out, payload.data, payload.len) : 0;
        if (rc < 0)
            break;
    }
    snapshot_reader_close(&reader);
    return rc < 0 ? rc : 0;
}

int snapshot_check(struct disk *disk, const char *name, struct log_progress *progress, struct snapshot_info *ret_info,
                   struct log_corruption *ret_corruption)
{
    struct snapshot_reader reader;
    struct snapshot_loader loader = {0};
    int rc = snapshot_reader_open(&reader, disk, name, ret_corruption);
    if (rc < 0)
        return rc;
    rc = load_blocks(&loader, NULL, &reader, progress);
    if (rc == 0)
        *ret_info = info_of(&reader, &loader);
    snapshot_reader_close(&reader);
    return rc;
}

struct snapshot_checker {
    struct snapshot_reader reader;
    struct snapshot_loader loader;
    struct log_corruption corruption;
};

struct snapshot_checker *snapshot_checker_new(void)
{
    struct snapshot_checker *checker = calloc(1, sizeof *checker);
    if (checker && snapshot_reader_begin(&checker->reader, &checker->corruption) == 0)
        return checker;
    free(checker);
    return NULL;
}

void snapshot_checker_free(struct snapshot_checker *checker)
{
    if (!checker)
        return;
    snapshot_reader_close(&checker->reader);
    free(checker);
}

int snapshot_checker_put(struct snapshot_checker *checker, struct bytes bytes)
{
    struct block_header header;
    struct bytes payload;
    int rc = 0;
    while (rc >= 0 && bytes.len) {
        size_t len = snapshot_reader_put(&checker->reader, bytes);
        bytes = bytes_make(bytes.data + len, bytes.len - len);
        while ((rc = snapshot_reader_poll(&checker->reader)) > 0) {
            rc = snapshot_reader_next(&checker->reader, &header, &payload);
            if (rc > 0)
                rc = load_block(&checker->loader, NULL, header.kind, payload);
            if (rc < 0)
                break;
        }
    }
    return rc;
}

int snapshot_checker_end(struct snapshot_checker *checker, struct snapshot_info *ret_info)
{
    if (!checker->reader.ended)
        return -EBADMSG;
    *ret_info = info_of(&checker->reader, &checker->loader);
    return 0;
}
