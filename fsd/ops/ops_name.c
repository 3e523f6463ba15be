/* Operations that find, make, move and remove names. */
#include "fsd/ops/ops.h"

#include "fsd/request/recalls.h"
#include "kvcore/base/error.h"

#include <fcntl.h>
#include <stdio.h>

/* Refuses a name that is longer than the store takes: the kernel lets 1024 bytes through. */
static bool reject_long_name(fuse_req_t req, const char *name)
{
    if (strnlen(name, NAME_BYTES_MAX + 1) <= NAME_BYTES_MAX)
        return false;
    fuse_reply_err(req, ENAMETOOLONG);
    return true;
}

static struct kv_ref name_ref(fuse_ino_t parent, const char *name)
{
    return kv_ref_name(id_of_ino(parent), bytes_of(name));
}

/* A request for a new node that belongs to the user who asks. */
static struct kv_request new_inode_request(fuse_req_t req, enum kv_op op, fuse_ino_t parent, const char *name,
                                           mode_t mode)
{
    const struct fuse_ctx *context = fuse_req_ctx(req);
    return (struct kv_request){
        .op = op,
        .options = KV_OPT_MODE | KV_OPT_UMASK | KV_OPT_UID | KV_OPT_GID,
        .node = name_ref(parent, name),
        .mode = mode,
        .umask = context->umask,
        .uid = context->uid,
        .gid = context->gid,
    };
}

/* lookup: entry, or err. "There is no such name" is also an entry, which the kernel may keep if it learns when somebody
 * else makes the name. By id the kernel looks up only nodes that no program here has open. So a node without a name
 * counts as gone, even if the server has yet to hear that we released it. */
static const struct kv_request *finish_lookup(struct fs_call *call, const struct kv_reply *reply)
{
    static const struct kv_reply not_found = {.error = -ENOENT};
    if (call->id && !reply->error && !reply->attr.nlink)
        reply = &not_found;
    if (reply->error == -ENOENT)
        fs_record_dentry(call->fs, &call->dentry, 0);
    if (reply->error != -ENOENT || call->id || !fs_may_cache(call, reply->leased) ||
        (call->fs->backend->shared && !call->fs->caches_entries) || call->fs->no_negative_dentries)
        return finish_entry(call, reply);
    struct fuse_entry_param none = {.entry_timeout = fs_cache_negative(call->fs, &call->dentry)};
    fuse_reply_entry(call->req, &none);
    return NULL;
}

void op_lookup(fuse_req_t req, fuse_ino_t parent, const char *name)
{
    if (reject_long_name(req, name) || control_files_lookup(req, parent, name))
        return;
    /* the kernel has forgotten the node: nobody waits for it */
    if (attr_barrier_find_worker(&fs_of(req)->barrier, req)) {
        fuse_reply_err(req, ESTALE);
        return;
    }
    /* open_by_handle_at(2) looks up "." to reach an inode that the kernel has dropped, and ".." to find the way up from
     * a directory. */
    bool up = strcmp(name, "..") == 0, by_id = up || strcmp(name, ".") == 0;
    if (!by_id && fs_has_leases(fs_of(req)) &&
        meta_cache_is_absent(&fs_of(req)->meta_cache, id_of_ino(parent), bytes_of(name))) {
        fs_record_name(fs_of(req), id_of_ino(parent), bytes_of(name), 0);
        fuse_reply_err(req, ENOENT);
        return;
    }
    struct kv_request request = {.op = KV_OP_STAT,
                                 .options = up ? KV_OPT_PARENT : 0,
                                 .node = by_id ? kv_ref_id(id_of_ino(parent)) : name_ref(parent, name)};
    fs_run(req, finish_lookup, by_id ? id_of_ino(parent) : 0, &request);
}

static void forget(fuse_req_t req, fuse_ino_t ino, uint64_t lookups)
{
    if (!control_files_forget(req, ino, lookups))
        fs_forget(fs_of(req), id_of_ino(ino), lookups);
}

void op_forget(fuse_req_t req, fuse_ino_t ino, uint64_t lookups)
{
    forget(req, ino, lookups);
    fuse_reply_none(req);
}

void op_forget_multi(fuse_req_t req, size_t count, struct fuse_forget_data *forgets)
{
    for (size_t i = 0; i < count; i++)
        forget(req, forgets[i].ino, forgets[i].nlookup);
    fuse_reply_none(req);
}

/* create: create, or err */
static const struct kv_request *reply_created(struct fs_call *call, const struct kv_reply *reply)
{
    struct fs *fs = call->fs;
    struct fuse_entry_param entry;
    int rc = reply->error ? reply->error : fs_entry(call, &reply->attr, &entry);
    if (rc < 0) {
        fuse_reply_err(call->req, error_to_errno(rc));
        return NULL;
    }
    struct fuse_file_info file = {.flags = call->flags, .keep_cache = 1, .noflush = 1};
    if (fuse_reply_create(call->req, &entry, &file) < 0)
        fs_forget(fs, reply->attr.id, 1);
    else
        fs_record_dentry(fs, &call->dentry, reply->attr.id);
    return NULL;
}

/* The file may have existed already, made elsewhere after the kernel had looked. The kernel believes that the file is
 * new, and does not check whether the user may open it. Unless the user owns the file, we answer ESTALE, upon which the
 * kernel looks again. */
static const struct kv_request *finish_create(struct fs_call *call, const struct kv_reply *reply)
{
    static const struct kv_reply stale = {.error = -ESTALE};
    if (reply->error)
        return reply_created(call, reply->error == -EEXIST && !(call->flags & O_EXCL) ? &stale : reply);
    if (reply->attr.uid != fuse_req_ctx(call->req)->uid)
        return reply_created(call, &stale);
    if (!reply->attr.size || !(call->flags & O_TRUNC))
        return reply_created(call, reply);
    call->finish = reply_created;
    call->second = (struct kv_request){.op = KV_OP_SETATTR, .options = KV_OPT_SIZE, .node = kv_ref_id(reply->attr.id)};
    return &call->second;
}

/* create of a file without a name. The store holds it for us like a file that has lost its last name: it goes when the
 * kernel has forgotten it. */
static const struct kv_request *finish_tmpfile(struct fs_call *call, const struct kv_reply *reply)
{
    if (reply->error)
        return reply_created(call, reply);
    struct fs *fs = call->fs;
    uint64_t id = reply->attr.id;
    /* a lookup of our own, so that the inode is in the table before the answer */
    int rc = lookup_counts_add(&fs->inodes, id);
    if (rc < 0) {
        releases_add(&fs->releases, id);
        fuse_reply_err(call->req, -rc);
        return NULL;
    }
    lookup_counts_hold(&fs->inodes, id);
    reply_created(call, reply);
    fs_forget(fs, id, 1);
    return NULL;
}

static bool create_tmpfile(fuse_req_t req, fuse_ino_t parent, mode_t mode, int flags)
{
    if (!fs_of(req)->is_tmpfile)
        return false;
    struct fs_call *call = fs_call(req, finish_tmpfile);
    if (!call)
        return true;
    call->flags = flags;
    struct kv_request request = new_inode_request(req, KV_OP_TMPFILE, parent, "", mode);
    request.node = kv_ref_id(id_of_ino(parent));
    fs_submit(call, &request);
    return true;
}

void op_create(fuse_req_t req, fuse_ino_t parent, const char *name, mode_t mode, struct fuse_file_info *file)
{
    if (create_tmpfile(req, parent, mode, file->flags) || reject_long_name(req, name))
        return;
    struct fs_call *call = fs_call(req, finish_create);
    if (!call)
        return;
    call->flags = file->flags;
    struct kv_request request = new_inode_request(req, KV_OP_CREATE, parent, name, mode);
    if (file->flags & O_EXCL)
        request.options |= KV_OPT_NX;
    fs_submit(call, &request);
}

/* mknod, mkdir, symlink, link: entry, or err */
void op_mknod(fuse_req_t req, fuse_ino_t parent, const char *name, mode_t mode, dev_t rdev)
{
    if (reject_long_name(req, name))
        return;
    struct kv_request request = new_inode_request(req, KV_OP_MKNOD, parent, name, mode);
    request.options |= KV_OPT_RDEV;
    request.rdev = rdev;
    fs_run(req, finish_entry, 0, &request);
}

void op_mkdir(fuse_req_t req, fuse_ino_t parent, const char *name, mode_t mode)
{
    if (reject_long_name(req, name))
        return;
    struct kv_request request = new_inode_request(req, KV_OP_MKDIR, parent, name, mode);
    fs_run(req, finish_entry, 0, &request);
}

void op_symlink(fuse_req_t req, const char *target, fuse_ino_t parent, const char *name)
{
    if (reject_long_name(req, name))
        return;
    struct kv_request request = new_inode_request(req, KV_OP_SYMLINK, parent, name, 0);
    request.options &= ~(KV_OPT_MODE | KV_OPT_UMASK);
    request.value = bytes_of(target);
    fs_run(req, finish_entry, 0, &request);
}

/* A file that was made without a name was held for us; now that it has one, the hold ends. */
static const struct kv_request *finish_link(struct fs_call *call, const struct kv_reply *reply)
{
    struct fs *fs = call->fs;
    if (!reply->error && lookup_counts_unhold(&fs->inodes, reply->attr.id))
        releases_add(&fs->releases, reply->attr.id);
    return finish_entry(call, reply);
}

void op_link(fuse_req_t req, fuse_ino_t ino, fuse_ino_t parent, const char *name)
{
    if (reject_long_name(req, name))
        return;
    struct kv_request request = {.op = KV_OP_LINK, .node = kv_ref_id(id_of_ino(ino)), .target = name_ref(parent, name)};
    fs_run(req, finish_link, 0, &request);
}

/* readlink: readlink, or err. The reply needs a terminator, which the store's bytes do not have. */
static const struct kv_request *finish_readlink(struct fs_call *call, const struct kv_reply *reply)
{
    if (reply->error) {
        fuse_reply_err(call->req, fs_errno(call, reply->error));
        return NULL;
    }
    char target[SYMLINK_BYTES_MAX + 1];
    size_t len = 0;
    for (size_t i = 0; i < reply->count; i++) {
        size_t space = SYMLINK_BYTES_MAX - len, more = reply->pieces[i].len;
        memcpy(target + len, reply->pieces[i].data, more < space ? more : space);
        len += more < space ? more : space;
    }
    target[len] = '\0';
    fuse_reply_readlink(call->req, target);
    return NULL;
}

void op_readlink(fuse_req_t req, fuse_ino_t ino)
{
    struct kv_request request = {.op = KV_OP_READLINK, .node = kv_ref_id(id_of_ino(ino))};
    fs_run(req, finish_readlink, id_of_ino(ino), &request);
}

/* unlink, rmdir, rename: err. reply->uint is the id of the node that has thereby lost its last name; 0: none has. */
static const struct kv_request *finish_removal(struct fs_call *call, const struct kv_reply *reply)
{
    if (!reply->error) /* only an exchange leaves an inode under the old name */
        fs_record_dentry(call->fs, &call->dentry, call->flags & RENAME_EXCHANGE ? call->target.id : 0);
    if (!reply->error && reply->uint)
        fs_hold(call->fs, reply->uint);
    return finish_none(call, reply);
}

static const struct kv_request *finish_rename(struct fs_call *call, const struct kv_reply *reply)
{
    if (!reply->error && call->fs->recalls)
        recalls_on_rename(call->fs->recalls, call);
    if (!reply->error)
        fs_record_dentry(call->fs, &call->target, call->dentry.id);
    return finish_removal(call, reply);
}

static void run_removal(fuse_req_t req, enum kv_op op, fuse_ino_t parent, const char *name)
{
    if (reject_long_name(req, name))
        return;
    struct kv_request request = {.op = op, .options = KV_OPT_HOLD, .node = name_ref(parent, name)};
    fs_run(req, finish_removal, 0, &request);
}

void op_unlink(fuse_req_t req, fuse_ino_t parent, const char *name) { run_removal(req, KV_OP_UNLINK, parent, name); }

void op_rmdir(fuse_req_t req, fuse_ino_t parent, const char *name) { run_removal(req, KV_OP_RMDIR, parent, name); }

/* RENAME_WHITEOUT is refused. It is what an overlay file system would need to use a mount as its upper layer, but
 * overlays fail on top of FUSE in other ways: of two hard links that were looked up, one is ESTALE as soon as the other
 * is removed (as of Linux 6.18), and ACLs are not enforced. */
void op_rename(fuse_req_t req, fuse_ino_t parent, const char *name, fuse_ino_t new_parent, const char *new_name,
               unsigned flags)
{
    if (reject_long_name(req, name) || reject_long_name(req, new_name))
        return;
    if (flags & ~(unsigned)(RENAME_NOREPLACE | RENAME_EXCHANGE)) {
        fuse_reply_err(req, EINVAL);
        return;
    }
    struct kv_request request = {
        .op = KV_OP_RENAME,
        .options = KV_OPT_HOLD | (flags & RENAME_NOREPLACE ? KV_OPT_NOREPLACE : 0) |
                   (flags & RENAME_EXCHANGE ? KV_OPT_EXCHANGE : 0),
        .node = name_ref(parent, name),
        .target = name_ref(new_parent, new_name),
    };
    struct fs_call *call = fs_call(req, finish_rename);
    if (!call)
        return;
    call->flags = (int)flags;
    fs_submit(call, &request);
}
