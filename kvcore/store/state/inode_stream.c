#include "kvcore/store/state/inode_stream.h"

#include "kvcore/containers/chunk.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/tree/mutate/effect_codec.h"

static const struct effect_base base = {0, 0};

int parcel_put(struct buf *out, const struct effect *effect) { return effect_encode(out, &base, effect); }

int parcel_next(struct bytes bytes, size_t *at, struct effect *ret_effect)
{
    return effect_decode(bytes, at, &base, ret_effect);
}

static struct effect quiet(enum effect_kind kind, const struct node *node)
{
    return (struct effect){.kind = kind, .flags = EFFECT_QUIET, .id = node->id};
}

int parcel_put_stamp(struct buf *out, const struct node *node)
{
    return parcel_put(out, &(struct effect){.kind = EFFECT_RESTORE_TIMES,
                                            .id = node->id,
                                            .version = node->version,
                                            .time_ns = node_ctime_ns(node),
                                            .mtime_ns = node->mtime_ns,
                                            .atime_ns = node_atime_ns(node),
                                            .btime_ns = node->btime_ns});
}

int parcel_put_name(struct buf *out, const struct node *node, const struct dentry *name)
{
    struct effect link = quiet(EFFECT_LINK, node);
    link.dir = name->dir->id;
    link.name = dentry_name(name);
    return parcel_put(out, &link);
}

int parcel_put_xattrs(struct buf *out, const struct node *node)
{
    struct effect xattr = quiet(EFFECT_SET_XATTR, node);
    int rc = 0;
    for (size_t at = 0;
         rc == 0 && node_ext(node) && xattrs_next(node_ext(node)->xattrs, &at, &xattr.name, &xattr.value);)
        rc = parcel_put(out, &xattr);
    return rc;
}

/* Is the value one piece of data, without holes? */
static bool has_short_value(const struct node *node, struct bytes *ret_value)
{
    uint64_t size = node_size(node), bytes = 0;
    if (size == 0)
        return true;
    return size <= CHUNK_BYTES && node_stored_bytes(node) >= size &&
           tree_value(node, 0, size, ret_value, 1, &bytes) == 1 && bytes == size;
}

int parcel_put_node(struct buf *out, const struct node *node, const struct dentry *name)
{
    struct effect create = quiet(EFFECT_CREATE, node), more = quiet(EFFECT_TRUNCATE, node);
    bool has_value = node_is_file(node) || S_ISLNK(node->mode);
    bool is_long = has_value && !has_short_value(node, &create.value);
    create.flags |= name ? 0 : EFFECT_HOLD;
    create.dir = name ? name->dir->id : ROOT_ID;
    create.name = name ? dentry_name(name) : (struct bytes){0};
    create.value.len = is_long ? 0 : create.value.len;
    create.version = node->version;
    create.time_ns = node->btime_ns;
    create.mode = node->mode;
    create.uid = node->uid;
    create.gid = node->gid;
    create.rdev = has_value || node_is_dir(node) ? 0 : node_ext(node)->rdev;
    more.offset = node_size(node);
    int rc = parcel_put(out, &create);
    if (rc == 0 && is_long)
        rc = parcel_put(out, &more);
    if (rc == 0)
        rc = parcel_put_xattrs(out, node);
    more.kind = EFFECT_EXPIRE;
    more.expires_ns = node_expires_ns(node);
    if (rc == 0 && name && more.expires_ns != INT64_MAX)
        rc = parcel_put(out, &more);
    if (rc == 0 && (node->flags & NODE_EXT || node->mtime_ns != node->btime_ns))
        rc = parcel_put_stamp(out, node);
    return rc < 0 ? rc : is_long;
}

/* The rest of a chunk that is not full reads as zeros, but takes no memory. If it were sent, it would at the target. */
static uint64_t behind_filling(const struct node *node, uint64_t offset)
{
    uint64_t number = offset / CHUNK_BYTES, found;
    const struct chunk *chunk = node->flags & NODE_ROPE ? rope_next_chunk(&node_ext(node)->rope, number, &found) : NULL;
    return chunk && found == number && offset % CHUNK_BYTES >= chunk->length ? (number + 1) * CHUNK_BYTES : offset;
}

int parcel_put_bytes(struct buf *out, const struct node *node, uint64_t *offset, uint64_t end)
{
    struct effect write = quiet(EFFECT_WRITE, node);
    uint64_t bytes;
    if (*offset >= end || tree_seek(node, behind_filling(node, *offset), false, &write.offset) < 0 ||
        write.offset >= end)
        return 1;
    if (tree_value(node, write.offset, end - write.offset, &write.value, 1, &bytes) == 0)
        return 1;
    int rc = parcel_put(out, &write);
    if (rc == 0)
        *offset = write.offset + bytes;
    return rc;
}
