/* Converts the store's replies to FUSE replies. */
#include "fsd/request/fs.h"

#include "fsd/request/writeback.h"
#include "kvcore/base/error.h"
#include "kvcore/os/clock.h"

int fs_errno(const struct fs_call *call, int error)
{
    return error == -ENOENT && call->id ? ESTALE : error_to_errno(error);
}

bool fs_may_cache(const struct fs_call *call, bool leased)
{
    const struct fs *fs = call->fs;
    return !fs->backend->shared ||
           (leased && fs_has_leases(fs) && !fs->has_stale_pages && call->recall_count == fs->recall_count);
}

/* Returns whether a later change would cause a recall. Only the reply to a write can be older than a recall that
 * arrived before it. */
static bool is_leased(const struct fs_call *call, const struct kv_attr *attr)
{
    return attr->leased && fs_has_leases(call->fs) &&
           (!call->sent.is_write || call->recall_count == call->fs->recall_count);
}

static double timeout_of(const struct fs_call *call, const struct kv_attr *attr)
{
    const double replica_s = FS_REPLICA_CACHE_MS / 1000.0;
    bool from_replica = call->fs->from_replica;
    double timeout_s = attr_timeout(attr, from_replica || fs_may_cache(call, attr->leased),
                                    attr->expires_ns ? clock_real_ns(clock_system()) : 0);
    return from_replica && timeout_s > replica_s ? replica_s : timeout_s;
}

/* Returns the inode's attribute state, or NULL if it is not tracked, as with an embedded store. */
static struct attr_state *attr_state_of(struct fs *fs, uint64_t id)
{
    return fs->backend->shared ? lookup_counts_attr(&fs->inodes, id) : NULL;
}

/* Returns whether the kernel applies this reply unchecked. For a getattr or lookup, the kernel checks whether something
 * newer, such as a recall, has arrived since the request. It does not check the attributes in the reply to a write,
 * which may be older than attributes that it has already invalidated. They therefore get a timeout of 0. The kernel
 * sends a getattr at the next use, and the mount's cache serves it. */
static bool is_unchecked(const struct fs_call *call) { return call->fs->backend->shared && call->sent.is_write; }

/* The reply to the write cannot wait for the notification, which may need a page that the write has locked. So the
 * attributes are invalidated too: the next read then sends a getattr, which waits until the pages are gone
 * (attr_barrier.h). */
void fs_drop_unwritten(struct fs *fs, uint64_t id, uint64_t offset, uint64_t size)
{
    struct attr_state *state = attr_state_of(fs, id);
    if (state)
        attr_state_on_wrong_pages(state);
    /* attributes only, so this cannot block */
    kernel_notify_attrs(fs->conn, ino_of_id(id));
    if (fs->notifier && lookup_counts_paged(&fs->inodes, id))
        notifier_range(fs->notifier, id, offset, size);
}

void fs_record_write(const struct fs_call *call, const struct kv_reply *reply)
{
    struct attr_state *state = reply->error ? NULL : attr_state_of(call->fs, call->id);
    if (!state)
        return;
    if (!reply->has_post_op || !reply->post_op_attrs)
        attr_state_on_data_write(state, 0);
    for (size_t i = 0; reply->has_post_op && reply->post_op_attrs && i < reply->post_op_count; i++)
        if (reply->post_op_attrs[i].id == call->id)
            attr_state_on_data_write(state, reply->post_op_attrs[i].version);
}

/* While the kernel has valid attributes, it serves read(2) from its pages without a getattr. */
static bool has_stale_pages(struct fs *fs, uint64_t id)
{
    const struct attr_state *state = attr_state_of(fs, id);
    return state && attr_barrier_has_stale_pages(&fs->barrier, id, state);
}

static void record_dir_fetch(struct kernel_request *req, const struct kv_attr *attr)
{
    struct attr_state *state = S_ISDIR(attr->mode) ? lookup_counts_attr(&fs_of(req)->inodes, attr->id) : NULL;
    if (state)
        attr_state_on_dir_fetch(state, (uint32_t)req->caller.pid);
}

int fs_entry(struct fs_call *call, const struct kv_attr *stored, struct kernel_entry *ret_entry)
{
    struct fs *fs = call->fs;
    struct kv_attr current = *stored, *attr = &current;
    bool is_dirty = writeback_apply(fs, attr);
    int rc = lookup_counts_add(&fs->inodes, attr->id);
    if (rc < 0)
        return rc;
    record_dir_fetch(call->req, attr);
    double timeout = timeout_of(call, attr);
    struct attr_state *state = attr_state_of(fs, attr->id);
    if (state && state->perm_hash && is_unchecked(call)) /* a new link to an existing kernel inode */
        attr_state_on_write_reply(state);
    if (state)
        attr_state_on_reply(state, attr, is_leased(call, attr));
    *ret_entry = (struct kernel_entry){
        .ino = ino_of_id(attr->id),
        .attr = attr_to_stat(attr, &fs->view),
        .attr_timeout_s =
            is_dirty || is_unchecked(call) || has_stale_pages(fs, attr->id) || fence_forbids_caching(fs, attr->id)
                ? 0
                : timeout,
        .entry_timeout_s = fs->caches_entries || fs->from_replica || !fs->backend->shared ? timeout : 0,
    };
    return 0;
}

void fs_forget(struct fs *fs, uint64_t id, uint64_t lookups)
{
    if (lookup_counts_forget(&fs->inodes, id, lookups))
        releases_add(&fs->releases, id);
    if (fs->writeback && !fs_kernel_has_inode(fs, id))
        writeback_forget(fs, id);
    if (fs->dentries.count && !fs_kernel_has_inode(fs, id))
        dentries_forget(&fs->dentries, id);
}

static void invalidate_dentry(void *user, uint64_t dir, struct bytes name)
{
    struct fs *fs = user;
    if (fs->notifier)
        notifier_entry(fs->notifier, dir, name);
}

/* The kernel has dropped the name that it removed, and the dentries below it. It may still have a name that another
 * host removed earlier. */
void fs_hold(struct fs *fs, uint64_t id)
{
    if (lookup_counts_hold(&fs->inodes, id))
        dentries_visit_aliases(&fs->dentries, id, invalidate_dentry, fs);
    else
        releases_add(&fs->releases, id);
}

bool fs_unpin(struct fs *fs, uint64_t id)
{
    size_t children = dentries_visit_children(&fs->dentries, id, invalidate_dentry, fs);
    return dentries_visit_aliases(&fs->dentries, id, invalidate_dentry, fs) + children > 0;
}

/* An inode may be pinned again after fs_unpin, by a delayed reply or by a lookup in a removed directory. */
void fs_record_name(struct fs *fs, uint64_t dir, struct bytes name, uint64_t id)
{
    if (!dir || !fs_records_names(fs))
        return;
    dentries_set(&fs->dentries, dir, name, id);
    if (lookup_counts_is_held(&fs->inodes, dir) || (id && lookup_counts_is_held(&fs->inodes, id)))
        invalidate_dentry(fs, dir, name);
}

void fs_record_dentry(struct fs *fs, const struct fs_dentry *dentry, uint64_t id)
{
    fs_record_name(fs, dentry->dir, bytes_make(dentry->name, dentry->name_len), id);
}

double fs_cache_negative(struct fs *fs, const struct fs_dentry *dentry)
{
    static const struct kv_attr no_expiry;
    enum { MARGIN_MS = 100 }; /* the timeout starts when the caller has read the reply */
    if (!dentry->dir || dentries_retain(&fs->dentries, dentry->dir, bytes_make(dentry->name, dentry->name_len)))
        return attr_timeout(&no_expiry, true, 0);
    fs->negatives_expire_ms = clock_now_ms() + FS_NEGATIVE_CACHE_MS + MARGIN_MS;
    return FS_NEGATIVE_CACHE_MS / 1000.0;
}

void fs_reply_entry(struct fs_call *call, const struct kv_attr *attr)
{
    struct kernel_entry entry;
    int rc = fs_entry(call, attr, &entry);
    if (rc < 0)
        kernel_reply_error(call->req, -rc);
    else if (kernel_reply_entry(call->req, &entry) < 0)
        fs_forget(call->fs, attr->id, 1); /* the kernel has aborted the request */
    else
        fs_record_dentry(call->fs, call->target.dir ? &call->target : &call->dentry, attr->id);
}

/* Replies to a getattr, or defers the reply until the kernel's inode is current. */
static void reply_getattr(struct kernel_request *req, const struct kv_attr *stored,
                          const struct fs_getattr_args *getattr, bool leased, double timeout_s)
{
    struct fs *fs = fs_of(req);
    struct kv_attr current = *stored, *attr = &current;
    if (writeback_apply(fs, attr))
        timeout_s = 0;
    struct attr_worker *worker = attr_barrier_find_worker(&fs->barrier, req);
    struct attr_state *state = attr_state_of(fs, attr->id);
    if (state)
        attr_state_on_reply(state, attr, leased);
    if (worker) { /* the worker has dropped the pages that were stale at its start */
        attr_barrier_on_reply(worker, attr, leased);
        fs_reply_stat(req, attr, state && state->stale_pages ? 0 : timeout_s);
    } else if (!state || !attr_barrier_defer(&fs->barrier, req, attr, getattr)) {
        fs_reply_stat(req, attr, has_stale_pages(fs, attr->id) ? 0 : timeout_s);
    }
}

void fs_reply_setattr(struct kernel_request *req, const struct kv_attr *stored, bool leased)
{
    struct fs *fs = fs_of(req);
    struct kv_attr current = *stored, *attr = &current;
    writeback_apply(fs, attr);
    struct attr_state *state = lookup_counts_attr(&fs->inodes, attr->id);
    if (state) {
        attr_state_on_reply(state, attr, leased);
        attr_state_on_write_reply(state);
    }
    /* The kernel validates its cached pages against the mtime in every reply except that to a setattr. Pages from
     * before another mount's write would thus appear current forever. So this reply has a wrong mtime on purpose: the
     * next getattr returns a different one, and the kernel drops the pages. */
    attr->mtime_ns ^= 1;
    fs_reply_stat(req, attr, 0);
}

static void reply_setattr(struct fs_call *call, const struct kv_attr *attr)
{
    fs_reply_setattr(call->req, attr, is_leased(call, attr));
}

void fs_reply_attr(struct fs_call *call, const struct kv_attr *attr)
{
    if (attr->id == FUSE_ROOT_ID)
        call->fs->root = *attr;
    if (is_unchecked(call))
        reply_setattr(call, attr);
    else
        reply_getattr(call->req, attr, &call->getattr, is_leased(call, attr), timeout_of(call, attr));
}

void fs_reply_cached(struct kernel_request *req, const struct fs_getattr_args *getattr, const struct kv_attr *attr)
{
    struct fs *fs = fs_of(req);
    if (attr->id == FUSE_ROOT_ID)
        fs->root = *attr;
    double timeout_s = attr_timeout(attr, !fs->has_stale_pages, attr->expires_ns ? clock_real_ns(clock_system()) : 0);
    reply_getattr(req, attr, getattr, true, timeout_s);
}

void fs_reply_stat(struct kernel_request *req, const struct kv_attr *attr, double timeout_s)
{
    struct stat stat = attr_to_stat(attr, &fs_of(req)->view);
    if (fence_forbids_caching(fs_of(req), attr->id))
        timeout_s = 0;
    record_dir_fetch(req, attr);
    if (req->opcode == FUSE_STATX)
        kernel_reply_statx(req, &stat, attr_to_timespec(attr->btime_ns), timeout_s);
    else
        kernel_reply_attr(req, &stat, timeout_s);
}

const struct kv_request *finish_none(struct fs_call *call, const struct kv_reply *reply)
{
    kernel_reply_error(call->req, reply->error ? fs_errno(call, reply->error) : 0);
    return NULL;
}

const struct kv_request *finish_entry(struct fs_call *call, const struct kv_reply *reply)
{
    if (reply->error)
        kernel_reply_error(call->req, fs_errno(call, reply->error));
    else
        fs_reply_entry(call, &reply->attr);
    return NULL;
}

/* The setattr has succeeded even if the stat fails, so an error falls back to the setattr's own attributes. */
static const struct kv_request *finish_refetch(struct fs_call *call, const struct kv_reply *reply)
{
    struct kv_attr original;
    memcpy(&original, call->second_bytes.data, sizeof original);
    original.leased = false;
    reply_setattr(call, reply->error ? &original : &reply->attr);
    return NULL;
}

/* While the reply to a setattr waited at the server, another host may have written to the file. The kernel would apply
 * the old size unchecked, even during a read(2) that has just fetched the new size. Returns a request that fetches the
 * attributes again, or NULL if that is unnecessary or memory runs out. */
static const struct kv_request *refetch_if_overtaken(struct fs_call *call, const struct kv_attr *attr)
{
    if (!is_unchecked(call) || !S_ISREG(attr->mode) || call->recall_count == call->fs->recall_count)
        return NULL;
    call->second_bytes.len = 0;
    if (buf_append(&call->second_bytes, attr, sizeof *attr) < 0)
        return NULL;
    call->finish = finish_refetch;
    call->second = (struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(attr->id)};
    return &call->second;
}

const struct kv_request *finish_attr(struct fs_call *call, const struct kv_reply *reply)
{
    const struct kv_request *refetch = reply->error ? NULL : refetch_if_overtaken(call, &reply->attr);
    if (refetch)
        return refetch;
    if (reply->error)
        kernel_reply_error(call->req, fs_errno(call, reply->error));
    else
        fs_reply_attr(call, &reply->attr);
    return NULL;
}

void fs_reply_last_known_root(struct kernel_request *req) { fs_reply_stat(req, &fs_of(req)->root, 0); }
