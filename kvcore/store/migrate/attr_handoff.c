#include "kvcore/store/migrate/attr_handoff.h"

#include "kvcore/containers/xattr.h"
#include "kvcore/store/state/inode_stream.h"
#include "kvcore/topology/peer_codec.h"

/* Returns the shard's copy of a spread directory whose name is migrating, or NULL. */
static const struct inode *migrating_copy(const struct store *store, uint64_t id)
{
    const struct slot_ownership *ownership = &store->state.ownership;
    const struct spread_dir *dir = id == ROOT_ID ? NULL : spread_by_id(&ownership->map->spreads, id);
    return dir && slot_ownership_migrates_name(ownership, dir) ? tree_find(store->state.tree, id) : NULL;
}

int attr_handoff_encode(struct buf *out, const struct store *store)
{
    const struct spread_table *table = &store->state.ownership.map->spreads;
    struct buf attrs = {0};
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < table->count; i++) {
        const struct inode *copy = migrating_copy(store, table->dirs[i].id);
        attrs.len = 0;
        if (copy && (rc = inode_stream_put_attrs(&attrs, copy)) == 0)
            rc = peer_codec_put_bytes(out, buf_bytes(&attrs));
    }
    buf_close(&attrs);
    return rc;
}

static bool get_first_xattr(const struct inode *inode, struct bytes *ret_name)
{
    struct bytes value;
    return inode_ext(inode) && xattrs_next(inode_ext(inode)->xattrs, &(size_t){0}, ret_name, &value);
}

static int remove_xattrs(struct exec *exec, uint64_t id)
{
    char name[XATTR_NAME_BYTES_MAX]; /* the removal frees the stored name */
    struct bytes first;
    int rc = 0;
    while (rc == 0 && get_first_xattr(tree_find(exec->tree, id), &first)) {
        struct effect remove = exec_effect(exec, EFFECT_REMOVE_XATTR);
        remove.id = id;
        remove.name = bytes_make(memcpy(name, first.data, first.len), first.len);
        rc = exec_apply(exec, &remove);
    }
    return rc;
}

static int replace_attrs(struct exec *exec, uint64_t id, struct bytes attrs)
{
    int rc = remove_xattrs(exec, id);
    for (size_t at = 0; rc == 0 && at < attrs.len;) {
        struct effect sent;
        if (inode_stream_next(attrs, &at, &sent) < 0 || (sent.kind != EFFECT_ATTR && sent.kind != EFFECT_SET_XATTR))
            return -EPROTO;
        struct effect effect = exec_effect(exec, sent.kind);
        effect.id = id;
        effect.mask = sent.mask;
        effect.mode = sent.mode;
        effect.uid = sent.uid;
        effect.gid = sent.gid;
        effect.name = sent.name;
        effect.value = sent.value;
        rc = exec_apply(exec, &effect);
    }
    return rc;
}

static int receive_dir(struct exec *exec, struct bytes attrs)
{
    struct effect first;
    struct buf own = {0};
    if (!attrs.len || inode_stream_next(attrs, &(size_t){0}, &first) < 0)
        return -EPROTO;
    const struct inode *copy = migrating_copy(exec->store, first.id);
    int rc = copy ? inode_stream_put_attrs(&own, copy) : -EPROTO;
    if (rc == 0 && !bytes_equal(buf_bytes(&own), attrs))
        rc = replace_attrs(exec, first.id, attrs);
    buf_close(&own);
    return rc;
}

int attr_handoff_receive(struct exec *exec, struct bytes handoff)
{
    if (!handoff.len)
        return 0;
    struct decode decode = {handoff.data, handoff.data + handoff.len, false};
    int rc = 0;
    while (rc == 0 && peer_codec_has_more(&decode))
        rc = receive_dir(exec, decode_bytes(&decode));
    return rc;
}
