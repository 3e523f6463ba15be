#include "kvcore/store/state/inode_stream.h"

#include "kvcore/containers/chunk.h"
#include "kvcore/tree/mutate/effect_codec.h"

static const struct effect_base base = {0, 0};

int inode_stream_put(struct buf *out, const struct effect *effect) { return effect_encode(out, &base, effect); }

int inode_stream_next(struct bytes bytes, size_t *at, struct effect *ret_effect)
{
    return effect_decode(bytes, at, &base, ret_effect);
}

static struct effect quiet_effect(enum effect_kind kind, const struct inode *inode)
{
    return (struct effect){.kind = kind, .flags = EFFECT_QUIET, .id = inode->id};
}

int inode_stream_put_stamp(struct buf *out, const struct inode *inode)
{
    return inode_stream_put(out, &(struct effect){.kind = EFFECT_RESTORE_TIMES,
                                                  .id = inode->id,
                                                  .version = inode->version,
                                                  .time_ns = inode_ctime_ns(inode),
                                                  .mtime_ns = inode->mtime_ns,
                                                  .atime_ns = inode_atime_ns(inode),
                                                  .btime_ns = inode_btime_ns(inode)});
}

int inode_stream_put_name(struct buf *out, const struct inode *inode, const struct dentry *name)
{
    struct effect link = quiet_effect(EFFECT_LINK, inode);
    link.dir = name->dir->id;
    link.name = dentry_name(name);
    return inode_stream_put(out, &link);
}

static int put_xattrs(struct buf *out, const struct inode *inode)
{
    struct effect xattr = quiet_effect(EFFECT_SET_XATTR, inode);
    int rc = 0;
    for (size_t at = 0; rc == 0 && inode_next_xattr(inode, &at, &xattr.name, &xattr.value);)
        rc = inode_stream_put(out, &xattr);
    return rc;
}

int inode_stream_put_attrs(struct buf *out, const struct inode *inode)
{
    int rc = inode_stream_put(out, &(struct effect){.kind = EFFECT_ATTR,
                                                    .id = inode->id,
                                                    .mask = EFFECT_MODE | EFFECT_UID | EFFECT_GID,
                                                    .mode = inode->mode,
                                                    .uid = inode_owner(inode).uid,
                                                    .gid = inode_owner(inode).gid});
    return rc < 0 ? rc : put_xattrs(out, inode);
}

/* Returns whether the value is a single piece of data without holes. */
static bool has_short_value(const struct inode *inode, struct bytes *ret_value)
{
    uint64_t size = inode_size(inode), bytes = 0;
    if (size == 0)
        return true;
    return size <= CHUNK_BYTES && inode_stored_bytes(inode) >= size &&
           tree_value(inode, 0, size, ret_value, 1, &bytes) == 1 && bytes == size;
}

int inode_stream_put_inode(struct buf *out, const struct inode *inode, const struct dentry *name)
{
    struct effect create = quiet_effect(EFFECT_CREATE, inode), more = quiet_effect(EFFECT_TRUNCATE, inode);
    bool has_value = inode_is_file(inode) || S_ISLNK(inode->mode);
    bool is_long = has_value && !has_short_value(inode, &create.value);

    create.flags |= name ? 0 : EFFECT_HOLD;
    create.dir = name ? name->dir->id : ROOT_ID;
    create.name = name ? dentry_name(name) : (struct bytes){0};
    create.value.len = is_long ? 0 : create.value.len;
    create.version = inode->version;
    create.time_ns = inode_btime_ns(inode);
    create.mode = inode->mode;
    create.uid = inode_owner(inode).uid;
    create.gid = inode_owner(inode).gid;
    create.rdev = has_value || inode_is_dir(inode) ? 0 : inode_ext(inode)->rdev;
    int rc = inode_stream_put(out, &create);

    /* The data follows later and omits the holes, so the size needs an effect of its own. */
    more.offset = inode_size(inode);
    if (rc == 0 && is_long)
        rc = inode_stream_put(out, &more);
    if (rc == 0)
        rc = put_xattrs(out, inode);

    /* EFFECT_EXPIRE fails for an unlinked inode. A cross-shard rename sends that expiry time in its message. */
    more.kind = EFFECT_EXPIRE;
    more.expires_ns = inode_expires_ns(inode);
    if (rc == 0 && name && more.expires_ns != INT64_MAX)
        rc = inode_stream_put(out, &more);

    /* EFFECT_CREATE sets all times to the birth time, which saves this effect for a file that has never changed. */
    bool has_other_times = inode->mtime_ns != create.time_ns || inode->flags & (INODE_EXT | INODE_CTIME | INODE_ATIME);
    if (rc == 0 && (has_other_times || inode_is_dir(inode)))
        rc = inode_stream_put_stamp(out, inode);
    return rc < 0 ? rc : is_long;
}

/* The unused tail of a chunk reads as zeros but takes no memory. If it were sent, it would take memory at the
 * target. */
static uint64_t skip_chunk_padding(const struct inode *inode, uint64_t offset)
{
    uint64_t number = offset / CHUNK_BYTES, found;
    const struct chunk *chunk =
        inode->flags & INODE_ROPE ? rope_next_chunk(&inode_ext(inode)->rope, number, &found) : NULL;
    return chunk && found == number && offset % CHUNK_BYTES >= chunk->length ? (number + 1) * CHUNK_BYTES : offset;
}

int inode_stream_put_bytes(struct buf *out, const struct inode *inode, uint64_t *offset, uint64_t end)
{
    struct effect write = quiet_effect(EFFECT_WRITE, inode);
    uint64_t bytes;
    if (*offset >= end || tree_seek(inode, skip_chunk_padding(inode, *offset), false, &write.offset) < 0 ||
        write.offset >= end)
        return 1;
    if (tree_value(inode, write.offset, end - write.offset, &write.value, 1, &bytes) == 0)
        return 1;
    int rc = inode_stream_put(out, &write);
    if (rc == 0)
        *offset = write.offset + bytes;
    return rc;
}
