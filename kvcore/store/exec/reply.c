/* Fills the replies of operation handlers. exec.h declares these functions. */
#include "kvcore/base/error.h"
#include "kvcore/containers/key.h"
#include "kvcore/store/exec/dir_filter.h"
#include "kvcore/store/exec/shown_xattrs.h"
#include "kvcore/topology/address.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"

#include <sys/param.h>

const char *exec_show_key(const struct inode *inode, char out[EXEC_SHOWN_KEY_BYTES])
{
    char key[KEY_BYTES_MAX];
    int len = tree_key_of(inode, key), max = EXEC_SHOWN_KEY_BYTES - (int)sizeof "...";
    int shown = len < 0 ? 0 : len < max ? len : max;
    for (int i = 0; i < shown; i++) /* a name must not start a new line in the log */
        out[i] = (unsigned char)key[i] < ' ' ? '?' : key[i];
    strcpy(out + shown, shown == len ? "" : "...");
    return out;
}

void exec_warn(struct exec *exec, char warning[ERROR_TEXT_BYTES], int64_t *next_ms, int64_t interval_ms)
{
    int64_t now_ms = clock_mono_ms(exec->store->options.clock);
    if (warning[0] || now_ms < *next_ms)
        return;
    *next_ms = now_ms + interval_ms;
    memcpy(warning, exec->reply->text, ERROR_TEXT_BYTES);
}

int exec_defer(struct exec *exec, struct deferred *deferred, const struct deferred_kind *kind)
{
    int rc = deferred_begin(&exec->store->deferred, &exec->session->deferred, deferred, kind);
    if (rc < 0)
        return kv_reply_fail(exec->reply, rc, "%s: this session already has %u blocked requests",
                             kv_op_info(exec->request->op)->name, DEFERRED_MAX);
    exec->outcome->deferred = deferred;
    return 0;
}

void exec_reply_uint(struct exec *exec, uint64_t number)
{
    exec->reply->kind = KV_REPLY_UINT;
    exec->reply->uint = number;
}

void exec_reply_bool(struct exec *exec, bool yes)
{
    exec->reply->kind = KV_REPLY_BOOL;
    exec->reply->uint = yes;
}

void exec_reply_int(struct exec *exec, int64_t number)
{
    exec->reply->kind = KV_REPLY_INT;
    exec->reply->integer = number;
}

/* Returns the link count, excluding expired names. */
static uint32_t nlink_of(const struct exec *exec, const struct inode *inode)
{
    if (inode_nlink(inode) == 0 || inode_has_expired(inode, exec->expiry_now_ns))
        return 0; /* a detached directory may still have subdirectories */
    uint32_t hidden =
        inode_is_dir(inode) ? expiry_due_subdirs(exec->tree, inode, exec->expiry_now_ns, &exec->store->nlink_steps) : 0;
    return inode_nlink(inode) - hidden;
}

/* Leaves out the copies of nested spread directories whose names other shards own, so that the link counts add up. */
static void subtract_foreign_copies(const struct exec *exec, const struct inode *dir, struct kv_attr *attr)
{
    const struct spread_table *table = exec->tree->spreads;
    for (const struct spread_dir *nested = table->dirs; nested < table->dirs + table->count; nested++) {
        const struct inode *copy = tree_find(exec->tree, nested->id);
        if (copy && tree_spread_of(exec->tree, copy) && inode_dir_dentry(copy)->dir == dir &&
            !slot_ownership_has_name(&exec->store->state.ownership, nested))
            attr->nlink--;
    }
}

/* A mount prefetches only the directories that have a size. */
static bool shows_tree_size(const struct exec *exec, const struct inode *dir)
{
    const struct coherence *coherence = exec->store->coherence;
    if (!coherence || !exec->session || !exec->session->lease_client.supports_trees)
        return false;
    if (coherence->leases.count >= coherence->leases.max / 2)
        return false; /* the rest of the table is for what programs use */
    const struct slot_map *map = exec->store->state.ownership.map;
    if (dir->id == ROOT_ID && map && map->shard_count > 1)
        return false; /* other shards have the rest */
    return !exec->tree->spreads || !tree_spread_of(exec->tree, dir);
}

static void add_tree_size(const struct exec *exec, const struct inode *dir, struct kv_attr *attr)
{
    uint64_t kib = file_counts_bytes(exec->tree, dir) >> 10;
    attr->has_tree_size = true;
    attr->tree_size = (struct kv_tree_size){.entries = (uint32_t)MIN(dir_count(inode_dir(dir)), UINT32_MAX),
                                            .files = (uint32_t)MIN(inode_dir_part(dir)->below.files, UINT32_MAX),
                                            .kib = (uint32_t)MIN(kib, UINT32_MAX)};
}

/* Fills the attributes as the request's session may see them. An expired inode looks like a removed one: it has no
 * links and no expiry time. */
void exec_fill_attr(const struct exec *exec, const struct inode *inode, struct kv_attr *ret_attr)
{
    const struct inode_ext *ext = inode_ext(inode);
    const struct inode_attrs attrs = inode_attrs(inode);
    bool expires = inode->flags & INODE_EXPIRES && !inode_has_expired(inode, exec->expiry_now_ns);
    bool device = S_ISBLK(inode->mode) || S_ISCHR(inode->mode);

    /* The tree stores an expiry time on the expiry clock, but clients get it on the wall clock. */
    *ret_attr = (struct kv_attr){
        .id = inode->id,
        .version = inode->version,
        .mode = inode->mode,
        .uid = attrs.owner.uid,
        .gid = attrs.owner.gid,
        .nlink = nlink_of(exec, inode),
        .size = inode_size(inode),
        .stored = inode_stored_bytes(inode),
        .atime_ns = attrs.atime_ns,
        .mtime_ns = inode->mtime_ns,
        .ctime_ns = attrs.ctime_ns,
        .btime_ns = attrs.btime_ns,
        .rdev = device ? ext->rdev : 0,
        .expires_ns = expires ? attrs.expires_ns + exec->store->expiry_clock.wall_offset_ns : 0,
        .no_xattrs = !ext || !ext->xattrs || !dir_policy_has_other_xattrs(inode),
        .data_version = inode_data_version(inode) < inode->version ? inode_data_version(inode) : 0,
    };

    if (exec->tree->spreads && tree_spread_of(exec->tree, inode))
        subtract_foreign_copies(exec, inode, ret_attr);
    if (inode_is_dir(inode) && shows_tree_size(exec, inode))
        add_tree_size(exec, inode, ret_attr);

    /* Filter only now, because the link count and the subtree's size set above would reveal hidden entries. */
    bool is_traverse_only = exec->user && inode_is_dir(inode) && dir_filter_attr(exec, inode, ret_attr);
    if (!ret_attr->no_xattrs && exec->session && exec->session->lease_client.supports_xattr_digests)
        ret_attr->xattr_digest = shown_xattrs_digest(exec->store, inode, is_traverse_only);
}

void exec_reply_attr(struct exec *exec, const struct inode *inode)
{
    exec->reply->kind = KV_REPLY_ATTR;
    exec_fill_attr(exec, inode, &exec->reply->attr);
}

void exec_reply_post_op_attrs(struct exec *exec)
{
    struct kv_reply *reply = exec->reply;
    struct post_op_attrs *post_op = &exec->store->post_op_attrs;
    uint64_t result_id = !reply->error && reply->kind == KV_REPLY_ATTR ? reply->attr.id : 0;
    reply->post_op_attrs = post_op->count <= KV_POST_OP_MAX ? post_op->attrs : NULL;
    reply->post_op_count = 0;
    for (size_t i = 0; reply->post_op_attrs && i < post_op->count; i++) {
        const struct inode *inode = tree_find(exec->tree, post_op->ids[i]);
        struct kv_attr *attr = &post_op->attrs[reply->post_op_count];
        if (post_op->ids[i] == result_id)
            continue;
        if (inode && exec_is_visible(exec, inode))
            exec_fill_attr(exec, inode, attr);
        else
            *attr = (struct kv_attr){.id = post_op->ids[i]};
        reply->post_op_count++;
    }
}

struct kv_fields exec_fields(struct exec *exec, struct bytes section)
{
    struct kv_fields fields = {.rows = &exec->store->scratch[0], .text = &exec->store->scratch[1], .section = section};
    fields.rows->len = fields.text->len = 0;
    return fields;
}

/* Returns the first scratch buffer with space for `bytes`, or NULL if out of memory. */
static void *scratch(struct exec *exec, size_t bytes)
{
    struct buf *buf = &exec->store->scratch[0];
    buf->len = 0;
    return buf_reserve(buf, bytes) == 0 ? buf->data : NULL;
}

struct kv_entry *exec_entries(struct exec *exec, size_t count)
{
    return scratch(exec, (count ? count : 1) * sizeof(struct kv_entry));
}

int exec_reply_value(struct exec *exec, const struct inode *inode, uint64_t offset, uint64_t length)
{
    uint64_t size = inode_size(inode), left = offset < size ? size - offset : 0;
    length = length < left ? length : left;
    if (length > READ_BYTES_MAX)
        return kv_reply_fail(exec->reply, -EFBIG,
                             "%s: %llu bytes exceed the message limit of %u; read the value in pieces",
                             kv_op_info(exec->request->op)->name, (unsigned long long)length, READ_BYTES_MAX);
    size_t max = tree_value_pieces_max(inode, offset, length);
    struct bytes *pieces = scratch(exec, max * sizeof *pieces);
    if (!pieces)
        return -ENOMEM;
    exec->reply->kind = KV_REPLY_BYTES;
    exec->reply->count = tree_value(inode, offset, length, pieces, max, &exec->reply->bytes);
    exec->reply->pieces = pieces;
    return 0;
}

int exec_reply_bytes(struct exec *exec, struct bytes bytes)
{
    struct bytes *piece = scratch(exec, sizeof *piece);
    if (!piece)
        return -ENOMEM;
    *piece = bytes;
    exec->reply->kind = KV_REPLY_BYTES;
    exec->reply->pieces = piece;
    exec->reply->count = 1;
    exec->reply->bytes = bytes.len;
    return 0;
}

int exec_reject_sentinel_op(struct exec *exec)
{
    return kv_reply_fail(exec->reply, -ENOTSUP,
                         "%s: this is a store node, not a sentinel; sentinels listen on port %d by default",
                         kv_op_info(exec->request->op)->name, KV_SENTINEL_PORT_DEFAULT);
}
