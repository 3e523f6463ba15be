/* The kernel model's dentries: path resolution, and the calls that change names.
 *
 * A dentry belongs to its directory's inode. So it survives a new lookup of that directory while it is in use, as in
 * the kernel, where that lookup finds the directory's old dentry again.
 */
#include "tests/sim/mount/vfs_internal.h"

#include <sys/param.h>

enum {
    STALL_POLL_US = 10000,
    STALL_US_MAX = 60000000, /* a first lookup holds a lock for which the rest of the run may wait */
};

enum lookup_flag {
    LOOKUP_LOCKED = 1,     /* the caller holds the directory's lock */
    LOOKUP_REVALIDATE = 2, /* ignore the dentry's timeout */
};

/* The last component of a path. */
struct path_end {
    struct vfs_inode *dir;
    const char *name;
};

/* --- the cache --- */

static struct vfs_dentry *find_dentry(const struct vfs_inode *dir, const char *name)
{
    struct vfs_dentry *dentry = LIST_FIRST(&dir->vfs->dentries);
    while (dentry && (dentry->dir != dir || strcmp(dentry->name, name) != 0))
        dentry = LIST_NEXT(dentry, link);
    return dentry;
}

static void hash_dentry(struct vfs_dentry *dentry)
{
    if (dentry->is_hashed)
        return;
    dentry->is_hashed = true;
    dentry->refs++;
    LIST_INSERT_HEAD(&dentry->dir->vfs->dentries, dentry, link);
}

void vfs_put_dentry(struct vfs_dentry *dentry)
{
    if (!dentry || --dentry->refs)
        return;
    vfs_put_inode(dentry->inode);
    vfs_put_inode(dentry->dir);
    free(dentry);
}

static struct vfs_dentry *find_unused_child(const struct vfs_inode *dir)
{
    struct vfs_dentry *dentry = LIST_FIRST(&dir->vfs->dentries);
    while (dentry && (dentry->dir != dir || dentry->refs > 1))
        dentry = LIST_NEXT(dentry, link);
    return dentry;
}

/* d_invalidate */
static void unhash_dentry(struct vfs_dentry *dentry)
{
    if (!dentry->is_hashed)
        return;
    dentry->is_hashed = false;
    LIST_REMOVE(dentry, link);
    for (struct vfs_dentry *child; dentry->inode && (child = find_unused_child(dentry->inode));)
        unhash_dentry(child);
    vfs_put_dentry(dentry);
}

/* d_alloc_parallel. Returns a cached dentry, or a new one that the caller must complete with end_lookup. */
static struct vfs_dentry *claim_dentry(struct vfs_inode *dir, const char *name)
{
    struct vfs_dentry *dentry;
    while ((dentry = find_dentry(dir, name)) && dentry->is_in_lookup)
        fiber_wait(dentry, "another lookup of the name", FIBER_FOREVER);
    if (!dentry) {
        dentry = run_alloc(sizeof *dentry);
        *dentry = (struct vfs_dentry){.dir = vfs_get_inode(dir), .is_in_lookup = true};
        CHECK(snprintf(dentry->name, sizeof dentry->name, "%s", name) < VFS_NAME_BYTES);
        hash_dentry(dentry);
    }
    dentry->refs++;
    return dentry;
}

/* Applies a reply to a dentry that is negative or already has that inode. */
static void apply_entry(struct vfs_dentry *dentry, const struct fuse_entry_out *entry, struct vfs_versions sent)
{
    struct vfs *vfs = dentry->dir->vfs;
    struct vfs_inode *inode = entry->nodeid ? vfs_instantiate(vfs, entry, sent) : NULL;
    vfs_put_inode(dentry->inode);
    dentry->inode = inode;
    dentry->valid_until_us = vfs_deadline_us(entry->entry_valid, entry->entry_valid_nsec);
    vfs->has_changed = true;
}

static void end_lookup(struct vfs_dentry *dentry, uint64_t epoch)
{
    dentry->epoch = epoch;
    dentry->is_in_lookup = false;
    fiber_wake(dentry);
}

static bool is_valid(const struct vfs_dentry *dentry)
{
    return dentry->epoch == dentry->dir->vfs->epoch && fiber_now_us() < dentry->valid_until_us;
}

const struct vfs_dentry *vfs_peek_name(const struct vfs_inode *dir, const char *name)
{
    const struct vfs_dentry *dentry = vfs_peek_attrs(dir) & STATX_MODE ? find_dentry(dir, name) : NULL;
    return dentry && is_valid(dentry) ? dentry : NULL;
}

/* fuse_dir_changed. An older reply can still make the attributes valid again. */
static void mark_dir_changed(struct vfs_inode *dir)
{
    dir->invalid = STATX_BASIC_STATS;
    dir->dir_version++;
}

/* fuse_reverse_inval_entry */
int vfs_invalidate_name(struct vfs_inode *dir, const char *name, bool expires_only)
{
    fiber_lock(&dir->lock, "the directory's lock");
    struct vfs_dentry *dentry = find_dentry(dir, name);
    int rc = dentry ? 0 : -ENOENT;
    if (dentry) {
        mark_dir_changed(dir);
        dentry->valid_until_us = 0;
        if (!expires_only)
            unhash_dentry(dentry);
    }
    fiber_unlock(&dir->lock);
    return rc;
}

/* fuse_direntplus_link. Unlike a lookup, it takes the epoch from after the reply. */
void vfs_add_listed_name(struct vfs_inode *dir, const char *name, const struct fuse_entry_out *entry,
                         struct vfs_versions sent)
{
    uint64_t epoch = dir->vfs->epoch;
    struct vfs_dentry *dentry = claim_dentry(dir, name);
    while (!dentry->is_in_lookup && (!dentry->inode || dentry->inode->nodeid != entry->nodeid)) {
        unhash_dentry(dentry);
        vfs_put_dentry(dentry);
        dentry = claim_dentry(dir, name);
    }
    apply_entry(dentry, entry, sent);
    end_lookup(dentry, epoch);
    vfs_put_dentry(dentry);
}

void vfs_reclaim(struct vfs *vfs)
{
    TRACE("reclaims memory");
    for (struct vfs_inode *inode = LIST_FIRST(&vfs->inodes); inode; inode = LIST_NEXT(inode, link)) {
        inode->cache.has_page &= run_one_in(2);
        for (unsigned i = 0; i < FILE_PAGES; i++)
            if (inode->pages[i] && !inode->pages[i]->lock.has_writer && run_one_in(2))
                inode->pages[i] = NULL;
    }
    for (struct vfs_dentry *dentry = LIST_FIRST(&vfs->dentries), *next; dentry; dentry = next) {
        next = LIST_NEXT(dentry, link);
        bool has_children = dentry->inode && S_ISDIR(dentry->inode->attr.mode) && dentry->inode->refs > 1;
        if (dentry->refs == 1 && !has_children && run_one_in(2))
            unhash_dentry(dentry);
    }
}

void vfs_drop_caches(struct vfs *vfs)
{
    TRACE("drops the caches");
    for (struct vfs_dentry *dentry; (dentry = find_unused_child(vfs->root));)
        unhash_dentry(dentry);
}

/* --- lookups --- */

void vfs_lock_dirop(struct vfs_inode *dir)
{
    if (!(dir->vfs->flags & FUSE_PARALLEL_DIROPS))
        fiber_lock(&dir->dirop_lock, "another lookup or listing");
}

void vfs_unlock_dirop(struct vfs_inode *dir)
{
    if (!(dir->vfs->flags & FUSE_PARALLEL_DIROPS))
        fiber_unlock(&dir->dirop_lock);
}

/* A missing name yields a node id of 0. */
static int send_lookup(struct vfs *vfs, uint64_t dir, const char *name, struct fuse_entry_out *ret_entry)
{
    *ret_entry = (struct fuse_entry_out){0};
    int rc = vfs_call(
        vfs, &(struct vfs_args){FUSE_LOOKUP, dir, {vfs_name_bytes(name)}, ret_entry, .out_bytes = sizeof *ret_entry});
    while (fiber_self()->stalls_lookup && fiber_self()->stalled_us < STALL_US_MAX &&
           (S_ISREG(ret_entry->attr.mode) || strcmp(name, "later") == 0)) {
        fiber_self()->stalled_us += STALL_POLL_US;
        fiber_sleep(STALL_POLL_US);
    }
    return rc < 0 && rc != -ENOENT ? rc : 0;
}

/* fuse_dentry_revalidate. It takes no lock, so a notification does not wait for it. Returns 1 if the dentry is valid, 0
 * if it has been dropped, or -ENOMEM. */
static int revalidate(struct vfs_dentry *dentry, unsigned flags)
{
    struct vfs *vfs = dentry->dir->vfs;
    struct vfs_versions sent = vfs_versions(vfs);
    struct fuse_entry_out entry = {0};
    char name[VFS_NAME_BYTES];
    if (is_valid(dentry) && !(flags & LOOKUP_REVALIDATE))
        return 1;
    if (dentry->inode && dentry->epoch == vfs->epoch &&
        send_lookup(vfs, dentry->dir->nodeid, strcpy(name, dentry->name), &entry) == -ENOMEM)
        return -ENOMEM;
    if (entry.nodeid && entry.nodeid == dentry->inode->nodeid) {
        apply_entry(dentry, &entry, sent);
        return 1;
    }
    if (entry.nodeid)
        vfs_forget(vfs, entry.nodeid, 1);
    vfs->has_detached_dir |= dentry->inode && dentry->inode->is_entered;
    unhash_dentry(dentry);
    return 0;
}

/* fuse_lookup */
static int complete_lookup(struct vfs_dentry *dentry)
{
    struct vfs_inode *dir = dentry->dir;
    struct fuse_entry_out entry;
    uint64_t epoch = dir->vfs->epoch;
    vfs_lock_dirop(dir);
    struct vfs_versions sent = vfs_versions(dir->vfs);
    int rc = send_lookup(dir->vfs, dir->nodeid, dentry->name, &entry);
    apply_entry(dentry, &entry, sent);
    vfs_unlock_dirop(dir);
    dir->wants_readdirplus |= entry.nodeid != 0;
    end_lookup(dentry, epoch);
    if (rc < 0)
        unhash_dentry(dentry);
    return rc;
}

/* Sets *ret_dentry even on failure. The dentry may be negative. */
static int look_up(struct path_end end, unsigned flags, struct vfs_dentry **ret_dentry)
{
    struct vfs_dentry *dentry = *ret_dentry = find_dentry(end.dir, end.name);
    int rc = 0;
    if (dentry && !dentry->is_in_lookup) {
        dentry->refs++;
        if ((rc = revalidate(dentry, flags)))
            return MIN(rc, 0);
        vfs_put_dentry(dentry);
    }
    if (!(flags & LOOKUP_LOCKED))
        fiber_lock_shared(&end.dir->lock, "the directory's lock");
    while (!(dentry = claim_dentry(end.dir, end.name))->is_in_lookup && !(rc = revalidate(dentry, flags)))
        vfs_put_dentry(dentry);
    rc = dentry->is_in_lookup ? complete_lookup(dentry) : MIN(rc, 0);
    if (!(flags & LOOKUP_LOCKED))
        fiber_unlock(&end.dir->lock);
    *ret_dentry = dentry;
    return rc;
}

static int look_up_positive(struct path_end end, unsigned flags, struct vfs_dentry **ret_dentry)
{
    int rc = look_up(end, flags, ret_dentry);
    return rc == 0 && !(*ret_dentry)->inode ? -ENOENT : rc;
}

/* Resolves all but the last component. ret_end->dir is a reference, even on failure. */
static int walk(struct vfs *vfs, const char *path, unsigned flags, struct path_end *ret_end)
{
    *ret_end = (struct path_end){vfs_get_inode(vfs->root), path};
    int rc = vfs_access(vfs->root, S_IXUSR);
    for (const char *slash; rc == 0 && (slash = strchr(ret_end->name, '/')); ret_end->name = slash + 1) {
        struct vfs_dentry *dentry;
        char name[VFS_NAME_BYTES];
        snprintf(name, sizeof name, "%.*s", (int)(slash - ret_end->name), ret_end->name);
        if (strcmp(name, ".") == 0)
            continue;
        rc = look_up_positive((struct path_end){ret_end->dir, name}, flags, &dentry);
        if (rc == 0) {
            vfs_put_inode(ret_end->dir);
            ret_end->dir = vfs_get_inode(dentry->inode);
            rc = vfs_access(ret_end->dir, S_IXUSR);
            ret_end->dir->is_entered |= rc == 0 && fiber_self()->is_program;
        }
        vfs_put_dentry(dentry);
    }
    return rc;
}

/* --- changes --- */

/* Sends a CREATE, LINK, MKNOD or MKDIR, whose reply starts with an entry. Its attributes are applied unchecked. */
static int add_name(struct vfs_dentry *dentry, const struct vfs_args *args)
{
    struct vfs *vfs = dentry->dir->vfs;
    uint64_t epoch = vfs->epoch;
    int rc = vfs_call(vfs, args);
    if (rc == -EEXIST)
        unhash_dentry(dentry);
    if (rc < 0)
        return rc;
    apply_entry(dentry, args->out, (struct vfs_versions){0});
    dentry->epoch = epoch;
    if (args->opcode != FUSE_CREATE)
        hash_dentry(dentry);
    mark_dir_changed(dentry->dir);
    return 0;
}

struct create_out {
    struct fuse_entry_out entry;
    struct fuse_open_out opened;
};

/* lookup_open */
static int look_up_or_create(struct path_end end, int open_flags, unsigned flags, struct vfs_dentry **ret_dentry,
                             struct create_out *ret_out)
{
    struct fuse_create_in in = {.flags = (uint32_t)open_flags, .mode = S_IFREG | 0600};
    struct vfs_args args = {
        FUSE_CREATE, end.dir->nodeid, {BYTES_OF(in), vfs_name_bytes(end.name)}, ret_out, .out_bytes = sizeof *ret_out};
    fiber_lock(&end.dir->lock, "the directory's lock");
    int rc = look_up(end, flags | LOOKUP_LOCKED, ret_dentry);
    if (rc == 0 && !(*ret_dentry)->inode && (rc = vfs_access(end.dir, S_IWUSR)) == 0)
        rc = add_name(*ret_dentry, &args);
    if (ret_out->entry.nodeid && !(ret_out->opened.open_flags & FOPEN_KEEP_CACHE))
        vfs_invalidate_pages((*ret_dentry)->inode, 0, 0);
    fiber_unlock(&end.dir->lock);
    return rc;
}

static int open_once(struct vfs *vfs, const char *path, int open_flags, unsigned flags, struct vfs_file **ret_file)
{
    struct path_end end;
    struct vfs_dentry *dentry = NULL;
    struct create_out out = {0};
    int rc = walk(vfs, path, flags, &end);
    if (rc == 0 && open_flags & O_CREAT)
        rc = look_up_or_create(end, open_flags, flags, &dentry, &out);
    else if (rc == 0 && strcmp(end.name, ".") != 0)
        rc = look_up_positive(end, flags, &dentry);
    struct vfs_inode *inode = rc == 0 && dentry ? dentry->inode : end.dir;
    struct vfs_file *file = vfs_new_file(vfs_get_inode(inode), dentry, open_flags);
    vfs_put_inode(end.dir);
    if (rc == 0 && !(open_flags & O_PATH))
        rc = vfs_open_file(file, out.entry.nodeid ? &out.opened : NULL);
    if (rc < 0)
        vfs_close(file);
    else
        *ret_file = file;
    return rc;
}

int vfs_open_path_at(struct vfs_inode *dir, const char *name, struct vfs_file **ret_file)
{
    struct vfs_dentry *dentry = NULL;
    int rc = vfs_access(dir, S_IXUSR);
    if (rc == 0 && (rc = look_up_positive((struct path_end){dir, name}, 0, &dentry)) == 0)
        *ret_file = vfs_new_file(vfs_get_inode(dentry->inode), dentry, O_PATH);
    else
        vfs_put_dentry(dentry);
    return rc;
}

int vfs_open(struct vfs *vfs, const char *path, int flags, struct vfs_file **ret_file)
{
    int rc = open_once(vfs, path, flags, 0, ret_file);
    return rc == -ESTALE ? open_once(vfs, path, flags, LOOKUP_REVALIDATE, ret_file) : rc;
}

/* fuse_get_dentry */
int vfs_open_handle(struct vfs *vfs, uint64_t nodeid, struct vfs_file **ret_file)
{
    struct vfs_inode *inode = vfs_find_inode(vfs, nodeid);
    struct vfs_versions sent = vfs_versions(vfs);
    struct fuse_entry_out entry;
    if (!inode && vfs->flags & FUSE_EXPORT_SUPPORT && send_lookup(vfs, nodeid, ".", &entry) == 0 && entry.nodeid)
        inode = vfs_instantiate(vfs, &entry, sent);
    if (!inode)
        return -ESTALE;
    *ret_file = vfs_new_file(inode, NULL, O_PATH);
    return 0;
}

static int link_once(struct vfs_inode *inode, const char *path, unsigned flags)
{
    struct path_end end;
    struct vfs_dentry *dentry = NULL;
    struct fuse_link_in in = {inode->nodeid};
    struct fuse_entry_out out;
    int rc = walk(inode->vfs, path, flags, &end);
    struct vfs_args args = {
        FUSE_LINK, end.dir->nodeid, {BYTES_OF(in), vfs_name_bytes(end.name)}, &out, .out_bytes = sizeof out};
    fiber_lock(&end.dir->lock, "the directory's lock");
    if (rc == 0 && (rc = look_up(end, LOOKUP_LOCKED | LOOKUP_REVALIDATE, &dentry)) == 0)
        rc = dentry->inode ? -EEXIST : vfs_access(end.dir, S_IWUSR);
    if (rc == 0) {
        fiber_lock(&inode->lock, "the inode's lock");
        rc = inode->attr.nlink ? add_name(dentry, &args) : -ENOENT;
        fiber_unlock(&inode->lock);
    }
    fiber_unlock(&end.dir->lock);
    vfs_put_dentry(dentry);
    vfs_put_inode(end.dir);
    return rc;
}

int vfs_link(struct vfs_inode *inode, const char *path)
{
    int rc = link_once(inode, path, 0);
    return rc == -ESTALE ? link_once(inode, path, LOOKUP_REVALIDATE) : rc;
}

int vfs_mknod_at(struct vfs_inode *dir, const char *name, bool is_dir)
{
    struct vfs_dentry *dentry;
    struct fuse_mknod_in file = {.mode = S_IFREG | 0600};
    struct fuse_mkdir_in subdir = {.mode = 0700};
    struct fuse_entry_out out;
    struct vfs_args args = {is_dir ? FUSE_MKDIR : FUSE_MKNOD,
                            dir->nodeid,
                            {is_dir ? BYTES_OF(subdir) : BYTES_OF(file), vfs_name_bytes(name)},
                            &out,
                            .out_bytes = sizeof out};
    fiber_lock(&dir->lock, "the directory's lock");
    int rc = look_up((struct path_end){dir, name}, LOOKUP_LOCKED | LOOKUP_REVALIDATE, &dentry);
    if (rc == 0 && (rc = dentry->inode ? -EEXIST : vfs_access(dir, S_IWUSR)) == 0)
        rc = add_name(dentry, &args);
    fiber_unlock(&dir->lock);
    vfs_put_dentry(dentry);
    return rc;
}

/* fuse_entry_unlinked. The inode is the cached one, which need not be the one that the store has unlinked. */
static void remove_name(struct vfs_dentry *dentry)
{
    if (dentry->inode) {
        dentry->inode->attr.nlink -= dentry->inode->attr.nlink > 0;
        vfs_supersede_attrs(dentry->inode, STATX_CTIME);
    }
    mark_dir_changed(dentry->dir);
    unhash_dentry(dentry);
}

/* `rc` is the result of the path walk. */
static int unlink_end(struct path_end end, int rc)
{
    struct vfs *vfs = end.dir->vfs;
    struct vfs_dentry *dentry = NULL;
    fiber_lock(&end.dir->lock, "the directory's lock");
    if (rc == 0 && (rc = look_up_positive(end, LOOKUP_LOCKED, &dentry)) == 0 &&
        (rc = vfs_access(end.dir, S_IWUSR)) == 0) {
        fiber_lock(&dentry->inode->lock, "the inode's lock");
        rc = vfs_call(vfs, &(struct vfs_args){FUSE_UNLINK, end.dir->nodeid, .in = {vfs_name_bytes(end.name)}});
        fiber_unlock(&dentry->inode->lock);
        if (rc == 0)
            remove_name(dentry);
        else if (rc == -ENOENT)
            unhash_dentry(dentry);
    }
    fiber_unlock(&end.dir->lock);
    vfs_put_dentry(dentry);
    return rc;
}

int vfs_unlink(struct vfs *vfs, const char *path)
{
    struct path_end end;
    int rc = walk(vfs, path, 0, &end);
    rc = unlink_end(end, rc);
    vfs_put_inode(end.dir);
    return rc;
}

int vfs_unlink_at(struct vfs_inode *dir, const char *name) { return unlink_end((struct path_end){dir, name}, 0); }

/* `b` may be NULL, or equal to `a`. */
static void lock_pair(struct vfs_inode *a, struct vfs_inode *b)
{
    if (b && b->nodeid < a->nodeid)
        fiber_lock(&b->lock, "an inode's lock, to rename");
    fiber_lock(&a->lock, "an inode's lock, to rename");
    if (b && b->nodeid > a->nodeid)
        fiber_lock(&b->lock, "an inode's lock, to rename");
}

static void unlock_pair(struct vfs_inode *a, struct vfs_inode *b)
{
    fiber_unlock(&a->lock);
    if (b && b != a)
        fiber_unlock(&b->lock);
}

/* fuse_rename_common and d_move. The dentry keeps its inode, timeout and epoch under the new name. */
static int move_name(struct vfs_dentry *from, struct vfs_dentry *to)
{
    struct fuse_rename_in in = {to->dir->nodeid};
    struct vfs_args args = {FUSE_RENAME, from->dir->nodeid,
                            .in = {BYTES_OF(in), vfs_name_bytes(from->name), vfs_name_bytes(to->name)}};
    lock_pair(from->inode, to->inode);
    int rc = vfs_call(from->dir->vfs, &args);
    while (fiber_self()->stalls_rename)
        fiber_sleep(STALL_POLL_US);
    unlock_pair(from->inode, to->inode);
    if (rc == 0) {
        from->inode->invalid |= STATX_CTIME;
        mark_dir_changed(from->dir);
        remove_name(to);
        vfs_put_inode(from->dir);
        from->dir = vfs_get_inode(to->dir);
        strcpy(from->name, to->name);
        hash_dentry(from);
    } else if (rc == -ENOENT) {
        unhash_dentry(from);
        if (to->inode)
            unhash_dentry(to);
    }
    return rc;
}

/* `rc` is the result of the path walks. */
static int rename_ends(struct path_end source, struct path_end target, unsigned flags, int rc)
{
    struct vfs_dentry *old = NULL, *new = NULL;
    lock_pair(source.dir, target.dir);
    if (rc == 0 && (rc = look_up_positive(source, LOOKUP_LOCKED | flags, &old)) == 0)
        rc = look_up(target, LOOKUP_LOCKED | LOOKUP_REVALIDATE, &new);
    if (rc == 0 && old->inode != new->inode && (rc = vfs_access(source.dir, S_IWUSR)) == 0 &&
        (rc = vfs_access(target.dir, S_IWUSR)) == 0)
        rc = move_name(old, new);
    unlock_pair(source.dir, target.dir);
    vfs_put_dentry(old);
    vfs_put_dentry(new);
    return rc;
}

static int rename_once(struct vfs *vfs, const char *from, const char *to, unsigned flags)
{
    struct path_end source, target = {0};
    int rc = walk(vfs, from, flags, &source);
    if (rc == 0)
        rc = walk(vfs, to, flags, &target);
    rc = rename_ends(source, target, flags, rc);
    vfs_put_inode(source.dir);
    vfs_put_inode(target.dir);
    return rc;
}

int vfs_rename_at(struct vfs_inode *from_dir, const char *from, struct vfs_inode *to_dir, const char *to)
{
    return rename_ends((struct path_end){from_dir, from}, (struct path_end){to_dir, to}, 0, 0);
}

int vfs_rename(struct vfs *vfs, const char *from, const char *to)
{
    int rc = rename_once(vfs, from, to, 0);
    return rc == -ESTALE ? rename_once(vfs, from, to, LOOKUP_REVALIDATE) : rc;
}
