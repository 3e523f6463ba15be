/* limit: a minimal FUSE file system, which `make bench` uses as the upper bound for kvfs's speed.
 *
 * It is single-threaded, uses plain libfuse and keeps everything in memory. The kernel caches its replies forever, and
 * sends no open, opendir or flush requests. It checks no permissions, keeps no link counts, and frees only an inode's
 * data, never the inode. No correct file system can be faster through the same kernel interface, so the gap to kvfs is
 * kvfs's own work. Like kvfs, it lets the kernel choose between readdir and readdirplus: always using readdirplus would
 * slow down listings and would prefetch the first stat of each file.
 *
 *   limit MOUNTPOINT      stays in the foreground until unmounted
 */
#define FUSE_USE_VERSION 312
#include <errno.h>
#include <fcntl.h>
#include <fuse_lowlevel.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <time.h>

enum { TABLE = 1 << 18, NAME_MAX_BYTES = 40 };

/* An inode and its only name. A directory is listed by following `sibling`. A removed inode keeps that pointer, so a
 * listing in progress can continue from it. */
struct inode {
    struct stat st;
    char *bytes;
    size_t capacity;
    struct inode *dir, *chain, *child, *sibling, *previous;
    char name[NAME_MAX_BYTES];
};

static struct inode *table[TABLE], root;

static struct inode *inode_of(fuse_ino_t ino) { return ino == FUSE_ROOT_ID ? &root : (struct inode *)ino; }

static struct inode **bucket_of(const struct inode *dir, const char *name)
{
    size_t hash = (size_t)dir;
    for (; *name; name++)
        hash = hash * 131 + (unsigned char)*name;
    return &table[(hash * 0x9e3779b97f4a7c15u) >> 46];
}

static struct inode *find_child(const struct inode *dir, const char *name)
{
    struct inode *inode = *bucket_of(dir, name);
    while (inode && (inode->dir != dir || strcmp(inode->name, name)))
        inode = inode->chain;
    return inode;
}

static void link_inode(struct inode *inode, struct inode *dir, const char *name)
{
    strncpy(inode->name, name, sizeof inode->name - 1);
    struct inode **first = bucket_of(dir, inode->name);
    inode->dir = dir;
    inode->chain = *first;
    *first = inode;
    inode->previous = NULL;
    inode->sibling = dir->child;
    if (dir->child)
        dir->child->previous = inode;
    dir->child = inode;
}

static void unlink_inode(struct inode *inode)
{
    struct inode **link = bucket_of(inode->dir, inode->name);
    while (*link != inode)
        link = &(*link)->chain;
    *link = inode->chain;
    *(inode->previous ? &inode->previous->sibling : &inode->dir->child) = inode->sibling;
    if (inode->sibling)
        inode->sibling->previous = inode->previous;
    inode->dir = NULL;
}

static struct fuse_entry_param entry(const struct inode *inode)
{
    return (struct fuse_entry_param){(fuse_ino_t)inode, 0, inode->st, 1e9, 1e9};
}

static struct inode *create_inode(fuse_ino_t dir, const char *name, mode_t mode)
{
    struct inode *inode = calloc(1, sizeof *inode);
    inode->st = (struct stat){.st_ino = (ino_t)inode, .st_mode = mode, .st_nlink = 1};
    clock_gettime(CLOCK_REALTIME, &inode->st.st_mtim);
    link_inode(inode, inode_of(dir), name);
    return inode;
}

static void on_init(void *user, struct fuse_conn_info *conn)
{
    (void)user;
    conn->want |= conn->capable & (FUSE_CAP_READDIRPLUS | FUSE_CAP_READDIRPLUS_AUTO | FUSE_CAP_PARALLEL_DIROPS);
    conn->max_write = 1 << 20;
}

static void on_lookup(fuse_req_t req, fuse_ino_t dir, const char *name)
{
    struct inode *inode = find_child(inode_of(dir), name);
    struct fuse_entry_param found = inode ? entry(inode) : (struct fuse_entry_param){.entry_timeout = 1e9};
    fuse_reply_entry(req, &found);
}

static void on_getattr(fuse_req_t req, fuse_ino_t ino, struct fuse_file_info *file)
{
    (void)file;
    fuse_reply_attr(req, &inode_of(ino)->st, 1e9);
}

static void on_setattr(fuse_req_t req, fuse_ino_t ino, struct stat *st, int set, struct fuse_file_info *file)
{
    if (set & FUSE_SET_ATTR_SIZE)
        inode_of(ino)->st.st_size = st->st_size;
    on_getattr(req, ino, file);
}

static void on_create(fuse_req_t req, fuse_ino_t dir, const char *name, mode_t mode, struct fuse_file_info *file)
{
    struct fuse_entry_param made = entry(create_inode(dir, name, S_IFREG | mode));
    file->keep_cache = file->noflush = 1;
    fuse_reply_create(req, &made, file);
}

static void on_mkdir(fuse_req_t req, fuse_ino_t dir, const char *name, mode_t mode)
{
    struct fuse_entry_param made = entry(create_inode(dir, name, S_IFDIR | mode));
    fuse_reply_entry(req, &made);
}

static void on_enosys(fuse_req_t req, fuse_ino_t ino, struct fuse_file_info *file)
{
    (void)ino, (void)file;
    fuse_reply_err(req, ENOSYS);
}

static void on_getxattr(fuse_req_t req, fuse_ino_t ino, const char *name, size_t size)
{
    (void)ino, (void)name, (void)size;
    fuse_reply_err(req, ENOSYS);
}

static void on_write(fuse_req_t req, fuse_ino_t ino, const char *data, size_t len, off_t offset,
                     struct fuse_file_info *file)
{
    (void)file;
    struct inode *inode = inode_of(ino);
    size_t end = (size_t)offset + len;
    if (end > inode->capacity) {
        inode->capacity = end > 2 * inode->capacity ? end : 2 * inode->capacity;
        inode->bytes = realloc(inode->bytes, inode->capacity);
    }
    memcpy(inode->bytes + offset, data, len);
    if ((off_t)end > inode->st.st_size)
        inode->st.st_size = (off_t)end;
    fuse_reply_write(req, len);
}

static void on_read(fuse_req_t req, fuse_ino_t ino, size_t len, off_t offset, struct fuse_file_info *file)
{
    (void)file;
    const struct inode *inode = inode_of(ino);
    off_t left = offset < inode->st.st_size ? inode->st.st_size - offset : 0;
    fuse_reply_buf(req, inode->bytes + offset, (off_t)len < left ? len : (size_t)left);
}

static void on_unlink(fuse_req_t req, fuse_ino_t dir, const char *name)
{
    struct inode *inode = find_child(inode_of(dir), name);
    fuse_reply_err(req, inode ? 0 : ENOENT);
    if (!inode)
        return;
    unlink_inode(inode);
    free(inode->bytes);
    inode->bytes = NULL;
    inode->capacity = 0;
    inode->st.st_size = 0;
}

static void on_rename(fuse_req_t req, fuse_ino_t from, const char *name, fuse_ino_t to, const char *new_name,
                      unsigned flags)
{
    (void)flags;
    struct inode *inode = find_child(inode_of(from), name);
    if (inode) {
        unlink_inode(inode);
        link_inode(inode, inode_of(to), new_name);
    }
    fuse_reply_err(req, inode ? 0 : ENOENT);
}

/* A directory offset is the address of the last entry returned. */
static void list(fuse_req_t req, fuse_ino_t ino, size_t size, off_t offset, int plus)
{
    char *page = malloc(size);
    size_t used = 0;
    for (struct inode *inode = offset ? ((struct inode *)offset)->sibling : inode_of(ino)->child; inode;
         inode = inode->sibling) {
        struct fuse_entry_param found = entry(inode);
        char *end = page + used;
        size_t left = size - used;
        size_t need = plus ? fuse_add_direntry_plus(req, end, left, inode->name, &found, (off_t)inode)
                           : fuse_add_direntry(req, end, left, inode->name, &found.attr, (off_t)inode);
        if (need > left)
            break;
        used += need;
    }
    fuse_reply_buf(req, page, used);
    free(page);
}

static void on_readdir(fuse_req_t req, fuse_ino_t ino, size_t size, off_t offset, struct fuse_file_info *file)
{
    (void)file;
    list(req, ino, size, offset, 0);
}

static void on_readdirplus(fuse_req_t req, fuse_ino_t ino, size_t size, off_t offset, struct fuse_file_info *file)
{
    (void)file;
    list(req, ino, size, offset, 1);
}

static const struct fuse_lowlevel_ops operations = {
    .init = on_init,
    .lookup = on_lookup,
    .getattr = on_getattr,
    .setattr = on_setattr,
    .create = on_create,
    .mkdir = on_mkdir,
    .open = on_enosys,
    .opendir = on_enosys,
    .flush = on_enosys,
    .getxattr = on_getxattr,
    .write = on_write,
    .read = on_read,
    .unlink = on_unlink,
    .rmdir = on_unlink,
    .rename = on_rename,
    .readdir = on_readdir,
    .readdirplus = on_readdirplus,
};

int main(int argc, char **argv)
{
    struct fuse_args args = FUSE_ARGS_INIT(0, NULL);
    if (argc != 2)
        return fprintf(stderr, "usage: limit MOUNTPOINT\n"), 2;
    fuse_opt_add_arg(&args, argv[0]);
    fuse_opt_add_arg(&args, "-odefault_permissions");
    root.st = (struct stat){.st_ino = FUSE_ROOT_ID, .st_mode = S_IFDIR | 0755, .st_nlink = 2};
    struct fuse_session *session = fuse_session_new(&args, &operations, sizeof operations, NULL);
    if (!session || fuse_session_mount(session, argv[1]))
        return 1;
    fuse_set_signal_handlers(session);
    int fd = fuse_session_fd(session);
    fcntl(fd, F_SETFL, fcntl(fd, F_GETFL) | O_NONBLOCK);
    for (struct fuse_buf request = {0}; !fuse_session_exited(session);) {
        int len = fuse_session_receive_buf(session, &request);
        if (len > 0)
            fuse_session_process_buf(session, &request);
        else if (len == -EAGAIN)
            poll(&(struct pollfd){.fd = fd, .events = POLLIN}, 1, -1);
        else if (len != -EINTR)
            break;
    }
    fuse_session_unmount(session);
    return 0;
}
