#include "kvcore/store/migrate/attr_handoff.h"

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

/* Returns the copy that the attributes are for, or NULL if they are invalid. Sets `ret_attr` to their first effect. */
static const struct inode *check_attrs(const struct store *store, struct bytes attrs, struct effect *ret_attr)
{
    struct effect xattr;
    size_t at = 0;
    if (!attrs.len || inode_stream_next(attrs, &at, ret_attr) < 0 || ret_attr->kind != EFFECT_ATTR)
        return NULL;
    while (at < attrs.len)
        if (inode_stream_next(attrs, &at, &xattr) < 0 || xattr.kind != EFFECT_SET_XATTR)
            return NULL;
    return migrating_copy(store, ret_attr->id);
}

/* Iterates over the xattrs in valid attributes, which are sorted by name. */
static bool next_xattr(struct bytes attrs, size_t *at, struct effect *ret_xattr)
{
    while (*at < attrs.len && inode_stream_next(attrs, at, ret_xattr) == 0)
        if (ret_xattr->kind == EFFECT_SET_XATTR)
            return true;
    return false;
}

/* Sets or removes each xattr of `attrs` that `others` lacks, or has with another value. */
static int apply_differences(struct exec *exec, enum effect_kind kind, uint64_t id, struct bytes attrs,
                             struct bytes others)
{
    struct effect xattr, other;
    size_t other_at = 0;
    bool has_other = next_xattr(others, &other_at, &other);
    int rc = 0;
    for (size_t at = 0; rc == 0 && next_xattr(attrs, &at, &xattr);) {
        while (has_other && bytes_compare(other.name, xattr.name) < 0)
            has_other = next_xattr(others, &other_at, &other);
        if (has_other && bytes_equal(other.name, xattr.name) && bytes_equal(other.value, xattr.value))
            continue;
        struct effect effect = exec_effect(exec, kind);
        effect.id = id;
        effect.name = xattr.name;
        effect.value = kind == EFFECT_SET_XATTR ? xattr.value : (struct bytes){0};
        rc = exec_apply(exec, &effect);
    }
    return rc;
}

static int apply_mode_and_owner(struct exec *exec, const struct effect *sent)
{
    struct effect effect = exec_effect(exec, EFFECT_ATTR);
    effect.id = sent->id;
    effect.mask = EFFECT_MODE | EFFECT_UID | EFFECT_GID;
    effect.mode = sent->mode;
    effect.uid = sent->uid;
    effect.gid = sent->gid;
    return exec_apply(exec, &effect);
}

/* Removes xattrs before it sets others, so that their total size stays within the limit. */
static int receive_dir(struct exec *exec, struct bytes attrs)
{
    struct effect sent;
    struct buf own = {0};
    const struct inode *copy = check_attrs(exec->store, attrs, &sent);
    int rc = copy ? inode_stream_put_attrs(&own, copy) : -EPROTO;
    if (rc == 0 && !bytes_equal(buf_bytes(&own), attrs)) {
        rc = apply_differences(exec, EFFECT_REMOVE_XATTR, sent.id, buf_bytes(&own), attrs);
        if (rc == 0)
            rc = apply_differences(exec, EFFECT_SET_XATTR, sent.id, attrs, buf_bytes(&own));
        if (rc == 0)
            rc = apply_mode_and_owner(exec, &sent);
    }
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
