#include "kvcore/tree/inode.h"

#include "kvcore/base/check.h"
#include "kvcore/base/limits.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/size_class.h"
#include "kvcore/containers/xattr.h"

#include <malloc.h>

static_assert(offsetof(struct node, dentry) == 44,
              "docs/internals/overview.md states the size of a small file's fixed part");
static_assert(offsetof(struct dentry, name) == 10, "a dentry's fixed part");

/* The st_size of a directory: one block, as on most file systems. */
enum { DIR_SIZE_BYTES = 4096 };

enum { MOVABLE_LINKS_MAX = 16 };

/* Constants for memory estimates: an inode's share of its parent's indexes and of the id map; an entry in the expiry
 * heap, which grows by doubling; and a one-entry directory index plus the directory's flags (dir_policy.h). */
enum { INDEX_COST_BYTES = 32, EXPIRY_COST_BYTES = 32, DIR_COST_BYTES = 160 };

uint64_t node_size(const struct node *inode)
{
    if (node_is_dir(inode))
        return DIR_SIZE_BYTES;
    return inode->flags & NODE_ROPE ? node_ext(inode)->rope.size : inode->inline_len;
}

uint64_t node_stored_bytes(const struct node *inode)
{
    if (node_is_dir(inode))
        return DIR_SIZE_BYTES;
    return inode->flags & NODE_ROPE ? rope_stored_bytes(&node_ext(inode)->rope) : inode->inline_len;
}

int64_t node_ctime_ns(const struct node *inode)
{
    return inode->flags & NODE_EXT ? node_ext(inode)->ctime_ns : inode->mtime_ns;
}

int64_t node_atime_ns(const struct node *inode)
{
    return inode->flags & NODE_EXT ? node_ext(inode)->atime_ns : inode->btime_ns;
}

uint32_t node_nlink(const struct node *inode) { return inode->flags & NODE_EXT ? node_ext(inode)->nlink : 1; }

int64_t node_expires_ns(const struct node *inode)
{
    return inode->flags & NODE_EXPIRES ? node_ext(inode)->expires_ns : INT64_MAX;
}

const struct dentry *node_first_dentry(const struct node *inode)
{
    if (!(inode->flags & NODE_LINKED))
        return &inode->dentry;
    const struct link *links = node_ext(inode)->links;
    return links ? &links->dentry : NULL;
}

struct dentry *node_dir_dentry(const struct node *inode)
{
    CHECK(node_is_dir(inode));
    struct link *link = node_ext(inode)->links;
    return link ? &link->dentry : NULL;
}

static size_t node_bytes(size_t name_len, bool ext, size_t inline_len)
{
    size_t bytes = offsetof(struct node, dentry) + offsetof(struct dentry, name) + name_len +
                   (ext ? sizeof(struct node_ext *) : 0) + inline_len;
    return bytes > sizeof(struct node) ? bytes : sizeof(struct node); /* the struct may end in padding */
}

static uint64_t dir_link_cost(size_t name_len)
{
    return size_class_ceil(offsetof(struct link, dentry) + offsetof(struct dentry, name) + name_len) + INDEX_COST_BYTES;
}

uint64_t node_link_cost(size_t name_len) { return dir_link_cost(name_len + sizeof(struct link **)); }

uint64_t node_ext_cost(const struct node *inode)
{
    return inode && inode->flags & NODE_EXT ? 0 : size_class_ceil(sizeof(struct node_ext)) + sizeof(struct node_ext *);
}

uint64_t node_cost(uint32_t mode, size_t name_len, uint64_t value_len, bool expires)
{
    if (S_ISDIR(mode))
        return size_class_ceil(node_bytes(0, true, 0)) + node_ext_cost(NULL) + dir_link_cost(name_len) + DIR_COST_BYTES;
    bool is_inline = value_len <= INLINE_BYTES_MAX,
         has_ext = !is_inline || expires || !(S_ISREG(mode) || S_ISLNK(mode));
    return size_class_ceil(node_bytes(name_len, has_ext, is_inline ? value_len : 0)) + INDEX_COST_BYTES +
           (has_ext ? size_class_ceil(sizeof(struct node_ext)) : 0) + (is_inline ? 0 : rope_cost(value_len)) +
           (expires ? EXPIRY_COST_BYTES : 0);
}

uint64_t node_memory_bytes(const struct node *inode)
{
    const struct dentry *name = node_first_dentry(inode);
    if (node_is_dir(inode))
        return node_cost(inode->mode, name ? name->name_len : 0, 0, false);
    return size_class_ceil(node_bytes(inode->dentry.name_len, inode->flags & NODE_EXT, inode->inline_len)) +
           INDEX_COST_BYTES + (inode->flags & NODE_EXT ? size_class_ceil(sizeof(struct node_ext)) : 0) +
           (inode->flags & NODE_ROPE ? rope_memory_bytes(&node_ext(inode)->rope, true) : 0);
}

struct node *node_new(struct mem *mem, uint64_t id, uint16_t mode, struct bytes name, size_t inline_len)
{
    CHECK(name.len <= NAME_BYTES_MAX && inline_len <= INLINE_BYTES_MAX);
    struct node *inode = mem_alloc(mem, node_bytes(name.len, false, inline_len));
    if (!inode)
        return NULL;
    *inode = (struct node){.id = id, .mode = mode, .inline_len = (uint8_t)inline_len};
    inode->dentry.name_len = (uint8_t)name.len;
    inode->dentry.kind = DENTRY_EMBEDDED;
    if (name.len)
        memcpy(inode->dentry.name, name.data, name.len);
    return inode;
}

void node_free(struct node *inode, struct mem *mem)
{
    struct node_ext *ext = node_ext(inode);
    if (ext) {
        CHECK(!ext->links);
        if (node_is_dir(inode))
            dir_free(ext->dir, mem);
        else if (inode->flags & NODE_ROPE)
            rope_close(&ext->rope, mem);
        xattrs_free(ext->xattrs, mem);
        mem_free(mem, ext);
    }
    mem_free(mem, inode);
}

/* Returns whether the existing allocation can store `bytes` without wasting half of its size. */
static bool fits(const struct node *inode, size_t bytes)
{
    size_t usable = malloc_usable_size((void *)inode);
    return bytes <= usable && bytes > usable / 2;
}

/* Copies `inode` to `into`, which may be the same address, with a new name, extension or inline length. */
static void write_layout(struct node *into, const struct node *inode, struct bytes name, struct node_ext *ext,
                         size_t inline_len)
{
    char value[INLINE_BYTES_MAX];
    size_t keep = inline_len < inode->inline_len ? inline_len : inode->inline_len;
    memcpy(value, node_inline(inode), keep);
    if (into != inode)
        memcpy(into, inode, offsetof(struct node, dentry) + offsetof(struct dentry, name));
    if (name.len)
        memmove(into->dentry.name, name.data, name.len);
    into->dentry.name_len = (uint8_t)name.len;
    into->inline_len = (uint8_t)inline_len;
    if (ext) {
        into->flags |= NODE_EXT;
        memcpy(into->dentry.name + name.len, &ext, sizeof ext);
    }
    memcpy(node_inline(into), value, keep);
}

static struct node *resize(struct node *inode, struct mem *mem, struct bytes name, struct node_ext *ext,
                           size_t inline_len)
{
    size_t bytes = node_bytes(name.len, ext, inline_len);
    /* Reallocation has to update every link. A file with many links is therefore reallocated at most once more, with
     * space for the largest inline value. */
    bool is_pinned = ext && !node_is_dir(inode) && ext->nlink > MOVABLE_LINKS_MAX;
    bool stays = is_pinned ? bytes <= malloc_usable_size(inode) : fits(inode, bytes);
    struct node *into = stays ? inode : mem_alloc(mem, is_pinned ? node_bytes(name.len, ext, INLINE_BYTES_MAX) : bytes);
    if (!into)
        return NULL;
    write_layout(into, inode, name, ext, inline_len);
    if (into != inode)
        mem_free(mem, inode);
    return into;
}

struct node *node_reshape(struct node *inode, struct mem *mem, struct bytes name, size_t inline_len)
{
    CHECK(name.len <= NAME_BYTES_MAX && inline_len <= INLINE_BYTES_MAX);
    if (name.len == inode->dentry.name_len && inline_len == inode->inline_len) {
        if (name.len)
            memmove(inode->dentry.name, name.data, name.len);
        return inode;
    }
    return resize(inode, mem, name, node_ext(inode), inline_len);
}

struct node *node_extend(struct node *inode, struct mem *mem)
{
    if (inode->flags & NODE_EXT)
        return inode;
    struct node_ext *ext = mem_calloc(mem, sizeof *ext);
    if (!ext)
        return NULL;
    ext->ctime_ns = node_ctime_ns(inode);
    ext->atime_ns = node_atime_ns(inode);
    ext->nlink = node_nlink(inode);
    struct node *moved = resize(inode, mem, dentry_name(&inode->dentry), ext, inode->inline_len);
    if (!moved)
        mem_free(mem, ext);
    return moved;
}

struct node *node_copy(const struct node *inode, struct mem *mem, struct node *dir, struct bytes name)
{
    struct node_ext *ext = node_ext(inode);
    struct node *copy = mem_alloc(mem, node_bytes(name.len, ext, inode->inline_len));
    if (!copy)
        return NULL;
    write_layout(copy, inode, name, ext, inode->inline_len);
    copy->dentry.dir = dir;
    return copy;
}

struct link *link_new(struct mem *mem, struct node *inode, struct node *dir, struct bytes name)
{
    CHECK(name.len <= NAME_BYTES_MAX);
    size_t bytes = offsetof(struct link, dentry) + offsetof(struct dentry, name) + name.len +
                   (node_is_dir(inode) ? 0 : sizeof(struct link **));
    struct link *link = mem_alloc(mem, bytes > sizeof *link ? bytes : sizeof *link);
    if (!link)
        return NULL;
    *link = (struct link){.node = inode};
    link->dentry.dir = dir;
    link->dentry.name_len = (uint8_t)name.len;
    link->dentry.kind = DENTRY_LINK;
    memcpy(link->dentry.name, name.data, name.len);
    return link;
}

static void set_back_pointer(struct link *link, struct link **at)
{
    if (link && !node_is_dir(link->node))
        memcpy(link->dentry.name + link->dentry.name_len, &at, sizeof at);
}

void link_insert(struct link **at, struct link *link)
{
    link->next = *at;
    *at = link;
    set_back_pointer(link, at);
    set_back_pointer(link->next, &link->next);
}

void link_free(struct link *link, struct mem *mem)
{
    struct link **at = &node_ext(link->node)->links;
    if (!node_is_dir(link->node))
        memcpy(&at, link->dentry.name + link->dentry.name_len, sizeof at);
    CHECK(*at == link);
    *at = link->next;
    set_back_pointer(link->next, at);
    mem_free(mem, link);
}
