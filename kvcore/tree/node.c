#include "kvcore/tree/node.h"

#include "kvcore/base/check.h"
#include "kvcore/base/limits.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/size_class.h"
#include "kvcore/containers/xattr.h"

#include <malloc.h>

static_assert(offsetof(struct node, dentry) == 44,
              "a small file's fixed part: docs/internals/overview.md counts on it");
static_assert(offsetof(struct dentry, name) == 10, "a dentry's fixed part");

/* The size of a directory as ls shows it: one block, as on most file systems. */
enum { DIR_SIZE_BYTES = 4096 };

enum { MOVABLE_LINKS_MAX = 16 };

/* For estimates: an inode's share of its directory's indexes and of the id map; an entry of the expiry heap, which
 * grows by doubling; the index of a directory with one entry, and the directory's marks (dir_policy.h). */
enum { INDEX_COST_BYTES = 32, EXPIRY_COST_BYTES = 32, DIR_COST_BYTES = 160 };

uint64_t node_size(const struct node *node)
{
    if (node_is_dir(node))
        return DIR_SIZE_BYTES;
    return node->flags & NODE_ROPE ? node_ext(node)->rope.size : node->inline_len;
}

uint64_t node_stored_bytes(const struct node *node)
{
    if (node_is_dir(node))
        return DIR_SIZE_BYTES;
    return node->flags & NODE_ROPE ? rope_stored_bytes(&node_ext(node)->rope) : node->inline_len;
}

int64_t node_ctime_ns(const struct node *node)
{
    return node->flags & NODE_EXT ? node_ext(node)->ctime_ns : node->mtime_ns;
}

int64_t node_atime_ns(const struct node *node)
{
    return node->flags & NODE_EXT ? node_ext(node)->atime_ns : node->btime_ns;
}

uint32_t node_nlink(const struct node *node) { return node->flags & NODE_EXT ? node_ext(node)->nlink : 1; }

int64_t node_expires_ns(const struct node *node)
{
    return node->flags & NODE_EXPIRES ? node_ext(node)->expires_ns : INT64_MAX;
}

const struct dentry *node_first_dentry(const struct node *node)
{
    if (!(node->flags & NODE_LINKED))
        return &node->dentry;
    const struct link *links = node_ext(node)->links;
    return links ? &links->dentry : NULL;
}

struct dentry *node_dir_dentry(const struct node *node)
{
    CHECK(node_is_dir(node));
    struct link *link = node_ext(node)->links;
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

uint64_t node_ext_cost(const struct node *node)
{
    return node && node->flags & NODE_EXT ? 0 : size_class_ceil(sizeof(struct node_ext)) + sizeof(struct node_ext *);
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

uint64_t node_memory_bytes(const struct node *node)
{
    const struct dentry *name = node_first_dentry(node);
    if (node_is_dir(node))
        return node_cost(node->mode, name ? name->name_len : 0, 0, false);
    return size_class_ceil(node_bytes(node->dentry.name_len, node->flags & NODE_EXT, node->inline_len)) +
           INDEX_COST_BYTES + (node->flags & NODE_EXT ? size_class_ceil(sizeof(struct node_ext)) : 0) +
           (node->flags & NODE_ROPE ? rope_memory_bytes(&node_ext(node)->rope, true) : 0);
}

struct node *node_new(struct mem *mem, uint64_t id, uint16_t mode, struct bytes name, size_t inline_len)
{
    CHECK(name.len <= NAME_BYTES_MAX && inline_len <= INLINE_BYTES_MAX);
    struct node *node = mem_alloc(mem, node_bytes(name.len, false, inline_len));
    if (!node)
        return NULL;
    *node = (struct node){.id = id, .mode = mode, .inline_len = (uint8_t)inline_len};
    node->dentry.name_len = (uint8_t)name.len;
    node->dentry.kind = DENTRY_EMBEDDED;
    if (name.len)
        memcpy(node->dentry.name, name.data, name.len);
    return node;
}

void node_free(struct node *node, struct mem *mem)
{
    struct node_ext *ext = node_ext(node);
    if (ext) {
        CHECK(!ext->links);
        if (node_is_dir(node))
            dir_free(ext->dir, mem);
        else if (node->flags & NODE_ROPE)
            rope_close(&ext->rope, mem);
        xattrs_free(ext->xattrs, mem);
        mem_free(mem, ext);
    }
    mem_free(mem, node);
}

/* Can the old block hold `bytes` without wasting memory? */
static bool fits(const struct node *node, size_t bytes)
{
    size_t usable = malloc_usable_size((void *)node);
    return bytes <= usable && bytes > usable / 2;
}

/* Writes `node` to the block `into`, which may be the same, with another name, ext or inline length. */
static void lay_out(struct node *into, const struct node *node, struct bytes name, struct node_ext *ext,
                    size_t inline_len)
{
    char value[INLINE_BYTES_MAX];
    size_t keep = inline_len < node->inline_len ? inline_len : node->inline_len;
    memcpy(value, node_inline(node), keep);
    if (into != node)
        memcpy(into, node, offsetof(struct node, dentry) + offsetof(struct dentry, name));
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

static struct node *relay(struct node *node, struct mem *mem, struct bytes name, struct node_ext *ext,
                          size_t inline_len)
{
    size_t bytes = node_bytes(name.len, ext, inline_len);
    /* A move updates every link. So a file with many links moves once more at most, into a block for any value. */
    bool is_pinned = ext && !node_is_dir(node) && ext->nlink > MOVABLE_LINKS_MAX;
    bool stays = is_pinned ? bytes <= malloc_usable_size(node) : fits(node, bytes);
    struct node *into = stays ? node : mem_alloc(mem, is_pinned ? node_bytes(name.len, ext, INLINE_BYTES_MAX) : bytes);
    if (!into)
        return NULL;
    lay_out(into, node, name, ext, inline_len);
    if (into != node)
        mem_free(mem, node);
    return into;
}

struct node *node_reshape(struct node *node, struct mem *mem, struct bytes name, size_t inline_len)
{
    CHECK(name.len <= NAME_BYTES_MAX && inline_len <= INLINE_BYTES_MAX);
    if (name.len == node->dentry.name_len && inline_len == node->inline_len) {
        if (name.len)
            memmove(node->dentry.name, name.data, name.len);
        return node;
    }
    return relay(node, mem, name, node_ext(node), inline_len);
}

struct node *node_extend(struct node *node, struct mem *mem)
{
    if (node->flags & NODE_EXT)
        return node;
    struct node_ext *ext = mem_calloc(mem, sizeof *ext);
    if (!ext)
        return NULL;
    ext->ctime_ns = node_ctime_ns(node);
    ext->atime_ns = node_atime_ns(node);
    ext->nlink = node_nlink(node);
    struct node *moved = relay(node, mem, dentry_name(&node->dentry), ext, node->inline_len);
    if (!moved)
        mem_free(mem, ext);
    return moved;
}

struct node *node_copy(const struct node *node, struct mem *mem, struct node *dir, struct bytes name)
{
    struct node_ext *ext = node_ext(node);
    struct node *copy = mem_alloc(mem, node_bytes(name.len, ext, node->inline_len));
    if (!copy)
        return NULL;
    lay_out(copy, node, name, ext, node->inline_len);
    copy->dentry.dir = dir;
    return copy;
}

struct link *link_new(struct mem *mem, struct node *node, struct node *dir, struct bytes name)
{
    CHECK(name.len <= NAME_BYTES_MAX);
    size_t bytes = offsetof(struct link, dentry) + offsetof(struct dentry, name) + name.len +
                   (node_is_dir(node) ? 0 : sizeof(struct link **));
    struct link *link = mem_alloc(mem, bytes > sizeof *link ? bytes : sizeof *link);
    if (!link)
        return NULL;
    *link = (struct link){.node = node};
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
