/* A model of the Linux VFS and FUSE driver for one mount: inodes, dentries, pages, listings, and their locks.
 *
 * The model exchanges real FUSE messages with kvfs, and follows the flags and timeouts in the replies. Sending a
 * request, receiving its reply, applying it and using the inode are separate steps. Comments name the kernel function
 * whose behaviour a function models.
 *
 * File contents are strings of cells. A cell stands for CELL_BYTES equal bytes, and sizes and offsets count cells.
 *
 * Not modelled: signals, ACL checks, symlinks, renames of directories, POSIX locks, O_DIRECT and writable mappings.
 * A reader is not preempted between finding a page and copying it, because no daemon could close that window.
 */
#ifndef KV_TESTS_SIM_MOUNT_VFS_H
#define KV_TESTS_SIM_MOUNT_VFS_H

#include "fsd/fuse/abi.h"
#include "kvcore/base/bytes.h"
#include "tests/sim/mount/fiber.h"
#include "tests/sim/mount/mount_sim.h"

#include <fcntl.h>
#include <sys/queue.h>
#include <sys/stat.h>
#include <sys/uio.h>

enum {
    CELL_BYTES = 1024,
    PAGE_CELLS = 4,
    VFS_PAGE_BYTES = PAGE_CELLS * CELL_BYTES,
    FILE_PAGES = 8,
    FILE_CELLS = FILE_PAGES * PAGE_CELLS,
    VFS_NAME_BYTES = 64,
    LISTING_ENTRIES = 16,
    SHORT_READDIR_BYTES = 480, /* three entries with attributes, so that a small directory takes several requests */
};

/* The result of a read. */
struct cells {
    unsigned offset, wanted, count;
    char data[FILE_CELLS];
};

struct vfs_listing {
    unsigned count;
    struct vfs_dirent {
        uint64_t id, cookie;
        char name[8];
    } entries[LISTING_ENTRIES];
};

struct vfs_page {
    struct fiber_lock lock;
    bool is_uptodate;
    char data[PAGE_CELLS];
};

/* A directory's cached listing, which fits into one page. */
struct vfs_dir_cache {
    struct vfs_listing listing;
    bool is_complete, has_page;
    uint64_t generation;
    int64_t mtime_ns;     /* of the directory when the listing started */
    uint64_t dir_version; /* likewise */
};

struct vfs_inode {
    struct vfs *vfs;
    uint64_t nodeid, lookups;
    unsigned refs;
    struct fuse_attr attr;
    uint64_t attr_version, valid_until_us;
    unsigned invalid; /* a mask of STATX_* */
    bool is_size_unstable;
    bool has_no_privileges; /* S_NOSEC */
    struct fiber_lock lock; /* i_rwsem */
    struct vfs_page *pages[FILE_PAGES];
    /* for a directory: */
    struct fiber_lock dirop_lock; /* serializes lookups and listings, without FUSE_PARALLEL_DIROPS */
    uint64_t dir_version;         /* i_version */
    bool wants_readdirplus;
    bool is_entered; /* a program has searched it, and so may have it as its working directory */
    struct vfs_dir_cache cache;
    LIST_ENTRY(vfs_inode) link;
};

struct vfs_dentry {
    struct vfs_inode *dir, *inode; /* `inode` is NULL in a negative dentry */
    char name[VFS_NAME_BYTES];
    unsigned refs;
    uint64_t epoch, valid_until_us;
    bool is_hashed, is_in_lookup;
    LIST_ENTRY(vfs_dentry) link;
};

struct vfs_file {
    struct vfs_inode *inode;
    struct vfs_dentry *dentry; /* NULL for the root, and if opened by handle */
    unsigned refs;
    int flags;
    bool is_created;
    struct fuse_open_out opened;
    uint64_t flock_owner; /* 0 until the first flock(2) */
};

struct vfs_request;

struct vfs {
    enum mount_kernel kernel;
    uint64_t flags;          /* from the reply to FUSE_INIT */
    bool has_short_readdirs; /* requests SHORT_READDIR_BYTES instead of a page */
    bool skips_open, skips_opendir, skips_flush;
    uint64_t unique, lock_owners, attr_version, epoch, evictions;
    struct vfs_inode *root;
    LIST_HEAD(, vfs_inode) inodes;
    LIST_HEAD(, vfs_dentry) dentries; /* the hashed ones */
    TAILQ_HEAD(, vfs_request) unread, unreplied;
    const void *reader;    /* fiber_wake gets this when there is a request */
    bool has_detached_dir; /* the dentry of an entered directory has failed its revalidation */
    bool has_changed;      /* set when the caches gain contents */
};

static inline int64_t vfs_mtime_ns(const struct fuse_attr *attr)
{
    return (int64_t)attr->mtime * 1000000000 + attr->mtimensec;
}

static inline unsigned vfs_size(const struct vfs_inode *inode) { return (unsigned)(inode->attr.size / CELL_BYTES); }

/* --- the FUSE device --- */

/* Queues FUSE_INIT. */
void vfs_init(struct vfs *vfs, enum mount_kernel kernel, const void *reader);
/* Returns the next request, which the caller must free, or NULL. */
struct fuse_in_header *vfs_read_device(struct vfs *vfs);
/* Accepts a reply or a notification. A notification may block. */
int vfs_write_device(struct vfs *vfs, const struct iovec *parts, int count);

/* --- system calls, which return 0 or -errno --- */

/* Paths are relative to the mount point. */
int vfs_open(struct vfs *vfs, const char *path, int flags, struct vfs_file **ret_file);
int vfs_open_handle(struct vfs *vfs, uint64_t nodeid, struct vfs_file **ret_file);
/* Opens the same dentry for writing, as through /proc/self/fd, and closes it. */
int vfs_reopen_and_close(const struct vfs_file *path);
/* Accepts NULL. */
int vfs_close(struct vfs_file *file);
int vfs_fsync(struct vfs_file *file);
int vfs_unlink(struct vfs *vfs, const char *path);
int vfs_link(struct vfs_inode *inode, const char *path);
int vfs_rename(struct vfs *vfs, const char *from, const char *to);
/* These take one name in a directory that the caller has opened. */
int vfs_open_path_at(struct vfs_inode *dir, const char *name, struct vfs_file **ret_file);
int vfs_mknod_at(struct vfs_inode *dir, const char *name, bool is_dir);
int vfs_unlink_at(struct vfs_inode *dir, const char *name);
int vfs_rename_at(struct vfs_inode *from_dir, const char *from, struct vfs_inode *to_dir, const char *to);

int vfs_stat(struct vfs_inode *inode, bool forces_sync, struct fuse_attr *ret_attr);
/* Checks permission bits of the owner, such as S_IXUSR. */
int vfs_access(struct vfs_inode *inode, unsigned bits);
int vfs_setattr(struct vfs_file *file, struct fuse_setattr_in change);
/* Returns the value's length. The kernel has no cached copy, as after a lookup. */
int vfs_getxattr(struct vfs_inode *inode, const char *name, char *value, uint32_t size);
int vfs_setxattr(struct vfs_inode *inode, const char *name, struct bytes value);
int vfs_removexattr(struct vfs_inode *inode, const char *name);
int vfs_statfs(struct vfs *vfs);

/* The caller sets cells->offset and cells->wanted. A read of a mapping ends where the program would get SIGBUS. */
int vfs_read(struct vfs_file *file, struct cells *cells);
int vfs_read_mapping(struct vfs_file *file, struct cells *cells);
/* Writes `count` equal cells. O_APPEND overrides the offset. */
int vfs_write(struct vfs_file *file, unsigned offset, unsigned count, char value);
/* The new offset is the inode's size. */
int vfs_seek_end(struct vfs_file *file);
/* `type` is F_WRLCK or F_UNLCK. */
int vfs_flock(struct vfs_file *file, int type);
/* Lists a directory from its start, with at most `calls_max` calls of getdents(2). */
int vfs_list(struct vfs_file *file, unsigned calls_max, struct vfs_listing *ret_listing);
/* Likewise, from the end of `listing`. */
int vfs_continue_listing(struct vfs_file *file, unsigned calls_max, struct vfs_listing *listing);

/* Expires or drops a dentry, as a notification does. */
int vfs_invalidate_name(struct vfs_inode *dir, const char *name, bool expires_only);
/* Evicts some of the unused pages, dentries and inodes. */
void vfs_reclaim(struct vfs *vfs);
/* Drops the pages that overlap this range of bytes. A length of 0 extends to the end. */
void vfs_invalidate_pages(struct vfs_inode *inode, uint64_t offset, uint64_t length);
/* Evicts all unused dentries and inodes. */
void vfs_drop_caches(struct vfs *vfs);

/* --- what a call that started now would get without a request --- */

/* Returns the mask of the attributes that are valid. */
unsigned vfs_peek_attrs(const struct vfs_inode *inode);
/* Copies until the cached size or the end of the buffer, and returns true, or until a missing page. */
bool vfs_peek_cells(const struct vfs_inode *inode, struct cells *cells);
/* These return NULL if the call would send a request. */
const struct vfs_listing *vfs_peek_listing(const struct vfs_inode *dir);
const struct vfs_dentry *vfs_peek_name(const struct vfs_inode *dir, const char *name);

static inline bool vfs_is_direct(const struct vfs_file *file) { return file->opened.open_flags & FOPEN_DIRECT_IO; }

#endif
