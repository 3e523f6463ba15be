#include "kvcore/tree/inode.h"

#include "kvcore/base/check.h"
#include "kvcore/base/limits.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/size_class.h"
#include "kvcore/containers/xattr.h"

#include <malloc.h>

static_assert(offsetof(struct inode, dentry) == 44,
              "docs/internals/overview.md states the size of a small file's fixed part");
static_assert(offsetof(struct dentry, name) == 10, "a dentry's fixed part");

/* The st_size of a directory: one block, as on most file systems. */
enum { DIR_SIZE_BYTES = 4096 };

enum { MOVABLE_LINKS_MAX = 16 };

/* Constants for memory estimates: an inode's share of its parent's indexes and of the id map; an entry in the expiry
 * heap, which grows by doubling; and a one-entry directory index plus the directory's flags (dir_policy.h). */
enum { INDEX_COST_BYTES = 32, EXPIRY_COST_BYTES = 32, DIR_COST_BYTES = 160 };

uint64_t inode_size(const struct inode *inode)
{
    if (inode_is_dir(inode))
        return DIR_SIZE_BYTES;
    return inode->flags & INODE_ROPE ? inode_ext(inode)->rope.size : inode->inline_len;
}

uint64_t inode_stored_bytes(const struct inode *inode)
{
    if (inode_is_dir(inode))
        return DIR_SIZE_BYTES;
    return inode->flags & INODE_ROPE ? rope_stored_bytes(&inode_ext(inode)->rope) : inode->inline_len;
}

bool inode_is_within(const struct inode *inode, const struct inode *top)
{
    while (inode && inode != top) {
        const struct dentry *name = inode_first_dentry(inode);
        inode = name ? name->dir : NULL;
    }
    return inode;
}

int64_t inode_ctime_ns(const struct inode *inode)
{
    return inode->flags & INODE_EXT ? inode_ext(inode)->ctime_ns : inode->mtime_ns;
}

int64_t inode_atime_ns(const struct inode *inode)
{
    return inode->flags & INODE_EXT ? inode_ext(inode)->atime_ns : inode->btime_ns;
}

uint32_t inode_nlink(const struct inode *inode) { return inode->flags & INODE_EXT ? inode_ext(inode)->nlink : 1; }

int64_t inode_expires_ns(const struct inode *inode)
{
    return inode->flags & INODE_EXPIRES ? inode_ext(inode)->expires_ns : INT64_MAX;
}

const struct dentry *inode_first_dentry(const struct inode *inode)
{
    if (!(inode->flags & INODE_LINKED))
        return &inode->dentry;
    const struct inode_link *links = inode_ext(inode)->links;
    return links ? &links->dentry : NULL;
}

struct dentry *inode_dir_dentry(const struct inode *inode)
{
    CHECK(inode_is_dir(inode));
    struct inode_link *link = inode_ext(inode)->links;
    return link ? &link->dentry : NULL;
}

static size_t inode_bytes(size_t name_len, bool ext, size_t inline_len)
{
    size_t bytes = offsetof(struct inode, dentry) + offsetof(struct dentry, name) + name_len +
                   (ext ? sizeof(struct inode_ext *) : 0) + inline_len;
    return bytes > sizeof(struct inode) ? bytes : sizeof(struct inode); /* the struct may end in padding */
}

static uint64_t dir_link_cost(size_t name_len)
{
    return size_class_ceil(offsetof(struct inode_link, dentry) + offsetof(struct dentry, name) + name_len) +
           INDEX_COST_BYTES;
}

uint64_t inode_link_cost(size_t name_len) { return dir_link_cost(name_len + sizeof(struct inode_link **)); }

uint64_t inode_ext_cost(const struct inode *inode)
{
    return inode && inode->flags & INODE_EXT ? 0
                                             : size_class_ceil(sizeof(struct inode_ext)) + sizeof(struct inode_ext *);
}

uint64_t inode_cost(uint32_t mode, size_t name_len, uint64_t value_len, bool expires)
{
    if (S_ISDIR(mode))
        return size_class_ceil(inode_bytes(0, true, 0)) + inode_ext_cost(NULL) + dir_link_cost(name_len) +
               DIR_COST_BYTES;
    bool is_inline = value_len <= INLINE_BYTES_MAX,
         has_ext = !is_inline || expires || !(S_ISREG(mode) || S_ISLNK(mode));
    return size_class_ceil(inode_bytes(name_len, has_ext, is_inline ? value_len : 0)) + INDEX_COST_BYTES +
           (has_ext ? size_class_ceil(sizeof(struct inode_ext)) : 0) + (is_inline ? 0 : rope_cost(value_len)) +
           (expires ? EXPIRY_COST_BYTES : 0);
}

uint64_t inode_memory_bytes(const struct inode *inode)
{
    const struct dentry *name = inode_first_dentry(inode);
    if (inode_is_dir(inode))
        return inode_cost(inode->mode, name ? name->name_len : 0, 0, false);
    return size_class_ceil(inode_bytes(inode->dentry.name_len, inode->flags & INODE_EXT, inode->inline_len)) +
           INDEX_COST_BYTES + (inode->flags & INODE_EXT ? size_class_ceil(sizeof(struct inode_ext)) : 0) +
           (inode->flags & INODE_ROPE ? rope_memory_bytes(&inode_ext(inode)->rope, true) : 0);
}

struct inode *inode_new(struct mem *mem, uint64_t id, uint16_t mode, struct bytes name, size_t inline_len)
{
    CHECK(name.len <= NAME_BYTES_MAX && inline_len <= INLINE_BYTES_MAX);
    struct inode *inode = mem_alloc(mem, inode_bytes(name.len, false, inline_len));
    if (!inode)
        return NULL;
    *inode = (struct inode){.id = id, .mode = mode, .inline_len = (uint8_t)inline_len};
    inode->dentry.name_len = (uint8_t)name.len;
    inode->dentry.kind = DENTRY_EMBEDDED;
    if (name.len)
        memcpy(inode->dentry.name, name.data, name.len);
    return inode;
}

void inode_free(struct inode *inode, struct mem *mem)
{
    struct inode_ext *ext = inode_ext(inode);
    if (ext) {
        CHECK(!ext->links);
        if (inode_is_dir(inode))
            dir_free(ext->dir, mem);
        else if (inode->flags & INODE_ROPE)
            rope_close(&ext->rope, mem);
        xattrs_free(ext->xattrs, mem);
        mem_free(mem, ext);
    }
    mem_free(mem, inode);
}

/* Returns whether the existing allocation can store `bytes` without wasting half of its size. */
static bool fits(const struct inode *inode, size_t bytes)
{
    size_t usable = malloc_usable_size((void *)inode);
    return bytes <= usable && bytes > usable / 2;
}

/* Copies `inode` to `into`, which may be the same address, with a new name, extension or inline length. */
static void write_layout(struct inode *into, const struct inode *inode, struct bytes name, struct inode_ext *ext,
                         size_t inline_len)
{
    char value[INLINE_BYTES_MAX];
    size_t keep = inline_len < inode->inline_len ? inline_len : inode->inline_len;
    memcpy(value, inode_inline(inode), keep);
    if (into != inode)
        memcpy(into, inode, offsetof(struct inode, dentry) + offsetof(struct dentry, name));
    if (name.len)
        memmove(into->dentry.name, name.data, name.len);
    into->dentry.name_len = (uint8_t)name.len;
    into->inline_len = (uint8_t)inline_len;
    if (ext) {
        into->flags |= INODE_EXT;
        memcpy(into->dentry.name + name.len, &ext, sizeof ext);
    }
    memcpy(inode_inline(into), value, keep);
}

static struct inode *resize(struct inode *inode, struct mem *mem, struct bytes name, struct inode_ext *ext,
                            size_t inline_len)
{
    size_t bytes = inode_bytes(name.len, ext, inline_len);
    /* Reallocation has to update every link. A file with many links is therefore reallocated at most once more, with
     * space for the largest inline value. */
    bool is_pinned = ext && !inode_is_dir(inode) && ext->nlink > MOVABLE_LINKS_MAX;
    bool stays = is_pinned ? bytes <= malloc_usable_size(inode) : fits(inode, bytes);
    struct inode *into =
        stays ? inode : mem_alloc(mem, is_pinned ? inode_bytes(name.len, ext, INLINE_BYTES_MAX) : bytes);
    if (!into)
        return NULL;
    write_layout(into, inode, name, ext, inline_len);
    if (into != inode)
        mem_free(mem, inode);
    return into;
}

struct inode *inode_reshape(struct inode *inode, struct mem *mem, struct bytes name, size_t inline_len)
{
    CHECK(name.len <= NAME_BYTES_MAX && inline_len <= INLINE_BYTES_MAX);
    if (name.len == inode->dentry.name_len && inline_len == inode->inline_len) {
        if (name.len)
            memmove(inode->dentry.name, name.data, name.len);
        return inode;
    }
    return resize(inode, mem, name, inode_ext(inode), inline_len);
}

struct inode *inode_extend(struct inode *inode, struct mem *mem)
{
    if (inode->flags & INODE_EXT)
        return inode;
    struct inode_ext *ext = mem_calloc(mem, sizeof *ext);
    if (!ext)
        return NULL;
    ext->ctime_ns = inode_ctime_ns(inode);
    ext->atime_ns = inode_atime_ns(inode);
    ext->nlink = inode_nlink(inode);
    struct inode *moved = resize(inode, mem, dentry_name(&inode->dentry), ext, inode->inline_len);
    if (!moved)
        mem_free(mem, ext);
    return moved;
}

struct inode *inode_copy(const struct inode *inode, struct mem *mem, struct inode *dir, struct bytes name)
{
    struct inode_ext *ext = inode_ext(inode);
    struct inode *copy = mem_alloc(mem, inode_bytes(name.len, ext, inode->inline_len));
    if (!copy)
        return NULL;
    write_layout(copy, inode, name, ext, inode->inline_len);
    copy->dentry.dir = dir;
    return copy;
}

struct inode_link *inode_link_new(struct mem *mem, struct inode *inode, struct inode *dir, struct bytes name)
{
    CHECK(name.len <= NAME_BYTES_MAX);
    size_t bytes = offsetof(struct inode_link, dentry) + offsetof(struct dentry, name) + name.len +
                   (inode_is_dir(inode) ? 0 : sizeof(struct inode_link **));
    struct inode_link *link = mem_alloc(mem, bytes > sizeof *link ? bytes : sizeof *link);
    if (!link)
        return NULL;
    *link = (struct inode_link){.inode = inode};
    link->dentry.dir = dir;
    link->dentry.name_len = (uint8_t)name.len;
    link->dentry.kind = DENTRY_LINK;
    memcpy(link->dentry.name, name.data, name.len);
    return link;
}

static void set_back_pointer(struct inode_link *link, struct inode_link **at)
{
    if (link && !inode_is_dir(link->inode))
        memcpy(link->dentry.name + link->dentry.name_len, &at, sizeof at);
}

void inode_link_insert(struct inode_link **at, struct inode_link *link)
{
    link->next = *at;
    *at = link;
    set_back_pointer(link, at);
    set_back_pointer(link->next, &link->next);
}

void inode_link_free(struct inode_link *link, struct mem *mem)
{
    struct inode_link **at = &inode_ext(link->inode)->links;
    if (!inode_is_dir(link->inode))
        memcpy(&at, link->dentry.name + link->dentry.name_len, sizeof at);
    CHECK(*at == link);
    *at = link->next;
    set_back_pointer(link->next, at);
    mem_free(mem, link);
}
