#include "kvcore/tree/inode_alloc.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/containers/size_class.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/tree/cold.h"

#include <malloc.h>
#include <sys/param.h>

static_assert(INLINE_BYTES_MAX < INODE_OWN_BLOCK, "the length of an inline value fits in two bytes");

/* Constants for memory estimates: an inode's share of its parent's hash index and of the id map, and of the expiry
 * index. */
enum { INDEX_COST_BYTES = 24, EXPIRY_COST_BYTES = 16 };

/* Returns the size of a non-directory, without the value if that has its own block. */
static size_t file_bytes(size_t name_len, unsigned flags, size_t inline_len, bool has_block)
{
    size_t bytes = offsetof(struct inode, dentry.name) + name_len + inode_fields_bytes(flags) +
                   (inline_len >= INODE_LONG_INLINE ? sizeof(uint16_t) : 0) + (has_block ? sizeof(char *) : inline_len);
    return MAX(bytes, sizeof(struct inode)); /* the struct ends in padding */
}

static size_t file_cost(size_t name_len, unsigned flags, size_t inline_len, bool has_block)
{
    return size_class_ceil(file_bytes(name_len, flags, inline_len, has_block)) +
           (has_block ? size_class_ceil(inline_len) : 0);
}

static bool is_block_cheaper(size_t name_len, unsigned flags, size_t inline_len)
{
    return inline_len >= INODE_LONG_INLINE &&
           file_cost(name_len, flags, inline_len, true) < file_cost(name_len, flags, inline_len, false);
}

static size_t dir_bytes(size_t name_len) { return inode_dir_part_offset(name_len) + sizeof(struct dir_part); }

static size_t link_bytes(size_t name_len)
{
    return offsetof(struct inode_link, dentry.name) + name_len + sizeof(struct inode_link **);
}

static unsigned with_ext(unsigned flags) { return (flags & (~INODE_FIELDS | INODE_EXPIRES)) | INODE_EXT; }

/* The contents of an inode after its name. */
struct layout {
    unsigned flags;
    struct inode_ext *ext;
    struct inode_attrs attrs;
    struct bytes value; /* the bytes to keep, which may be in the inode itself */
    size_t inline_len;
    char *block; /* the value's own block, or NULL */
};

static struct layout layout_of(const struct inode *inode)
{
    size_t len = inode_inline_len(inode);
    return (struct layout){inode->flags, inode_ext(inode),        inode_attrs(inode), {inode_inline(inode), len},
                           len,          inode_value_block(inode)};
}

static void write_layout(struct inode *inode, const struct layout *layout)
{
    uint16_t header = (uint16_t)(layout->inline_len | (layout->block ? INODE_OWN_BLOCK : 0));
    bool is_long = layout->inline_len >= INODE_LONG_INLINE;
    inode->flags = (uint8_t)layout->flags;
    inode->short_len = is_long ? INODE_LONG_INLINE : (uint8_t)header;
    char *tail = inode_tail(inode), *value = layout->block ? layout->block : tail + (is_long ? sizeof header : 0);
    if (layout->value.len && layout->value.data != value)
        memmove(value, layout->value.data, layout->value.len);
    if (is_long)
        memcpy(tail, &header, sizeof header);
    if (layout->block)
        memcpy(tail + sizeof header, &layout->block, sizeof layout->block);
    if (layout->ext)
        memcpy(inode_fields(inode), &layout->ext, sizeof layout->ext);
    inode_set_attrs(inode, &layout->attrs);
}

static void set_name(struct dentry *dentry, struct inode *dir, struct bytes name)
{
    CHECK(name.len <= NAME_BYTES_MAX);
    dentry->dir = dir;
    dentry->name_len = (uint8_t)name.len;
    if (name.len)
        memcpy(dentry->name, name.data, name.len);
}

static unsigned initial_flags(const struct inode_spec *spec)
{
    bool is_dir = S_ISDIR(spec->mode);
    struct inode_owner owner = is_dir || !spec->dir ? spec->attrs.owner : inode_dir_part(spec->dir)->owner;
    unsigned flags = inode_needed_fields(&spec->attrs, spec->mtime_ns, owner);
    bool fits = is_dir ? flags == INODE_BTIME : inode_mode_has_value(spec->mode);
    return fits && spec->dir && !spec->needs_ext ? flags : with_ext(flags);
}

struct inode *inode_new(struct mem *mem, const struct inode_spec *spec)
{
    CHECK(spec->value.len <= (inode_mode_has_value(spec->mode) ? INLINE_BYTES_MAX : 0));
    struct layout layout = {initial_flags(spec), NULL, spec->attrs, spec->value, spec->value.len, NULL};
    if (layout.flags & INODE_EXT) {
        layout.ext = mem_calloc(mem, sizeof *layout.ext);
        if (!layout.ext)
            return NULL;
        layout.ext->nlink = spec->dir != NULL;
    }
    unsigned reserved = layout.flags | (spec->will_expire ? INODE_EXPIRES : 0);
    if (is_block_cheaper(spec->name.len, reserved, spec->value.len) &&
        !(layout.block = mem_alloc(mem, spec->value.len)))
        goto err_ext;
    size_t bytes = S_ISDIR(spec->mode) ? dir_bytes(spec->name.len)
                                       : file_bytes(spec->name.len, reserved, spec->value.len, layout.block);
    struct inode *inode = mem_alloc(mem, bytes);
    if (!inode)
        goto err_block;
    *inode = (struct inode){
        .id = spec->id, .version = spec->version, .mtime_ns = spec->mtime_ns, .mode = (uint16_t)spec->mode};
    set_name(&inode->dentry, spec->dir, spec->name);
    write_layout(inode, &layout);
    if (inode_is_dir(inode)) {
        *inode_dir_part(inode) = (struct dir_part){.owner = spec->attrs.owner, .nlink = 2};
        dir_init(inode_dir(inode), spec->hash_seed);
    }
    return inode;

err_block:
    mem_free(mem, layout.block);
err_ext:
    mem_free(mem, layout.ext);
    return NULL;
}

void inode_free(struct inode *inode, struct mem *mem)
{
    struct inode_ext *ext = inode_ext(inode);
    if (inode_is_dir(inode))
        dir_close(inode_dir(inode), mem);
    if (ext) {
        CHECK(!ext->links);
        if (inode->flags & INODE_ROPE)
            rope_close(&ext->rope, mem);
        cold_release(inode);
        xattrs_free(ext->xattrs, mem);
        mem_free(mem, ext);
    }
    mem_free(mem, inode_value_block(inode));
    mem_free(mem, inode);
}

/* --- reshaping --- */

static struct inode *copy_as(const struct inode *inode, struct mem *mem, size_t bytes, struct bytes name,
                             const struct layout *layout)
{
    struct inode *copy = mem_alloc(mem, bytes);
    if (!copy)
        return NULL;
    memcpy(copy, inode, offsetof(struct inode, dentry.name));
    set_name(&copy->dentry, inode->dentry.dir, name);
    write_layout(copy, layout);
    return copy;
}

static bool fits_closely(size_t bytes, size_t usable)
{
    return bytes <= usable && size_class_ceil(bytes) >= usable / 4 * 3;
}

/* Writes the layout in place if that wastes little memory, and otherwise moves the inode. A pinned inode moves at most
 * once more, to an allocation with space for any layout. */
static struct inode *place(struct inode *inode, struct mem *mem, const struct layout *layout, bool is_pinned)
{
    struct bytes name = dentry_name(&inode->dentry);
    size_t bytes = file_bytes(name.len, layout->flags, layout->inline_len, layout->block);
    size_t usable = malloc_usable_size(inode);
    if (is_pinned ? bytes > usable : !fits_closely(bytes, usable)) {
        size_t capacity = is_pinned ? file_bytes(name.len, layout->flags, INODE_LONG_INLINE, false) : bytes;
        struct inode *copy = copy_as(inode, mem, capacity, name, layout);
        if (copy)
            mem_free(mem, inode);
        if (copy || bytes > usable)
            return copy;
    }
    write_layout(inode, layout);
    return inode;
}

/* Gives a non-directory a new layout, for which it chooses the value's block. */
static struct inode *reshape(struct inode *inode, struct mem *mem, struct layout *layout)
{
    char *old_block = layout->block;
    size_t len = layout->inline_len, name_len = inode->dentry.name_len;
    bool is_pinned = inode_nlink(inode) > INODE_MOVABLE_LINKS_MAX;
    if (is_pinned
            ? len < INODE_LONG_INLINE || file_bytes(name_len, layout->flags, len, false) <= malloc_usable_size(inode)
            : !is_block_cheaper(name_len, layout->flags, len))
        layout->block = NULL;
    else if (!fits_closely(len, malloc_usable_size(old_block)) && !(layout->block = mem_alloc(mem, len)))
        return NULL;
    struct inode *moved = place(inode, mem, layout, is_pinned);
    if (layout->block != old_block)
        mem_free(mem, moved ? old_block : layout->block);
    return moved;
}

struct inode *inode_resize(struct inode *inode, struct mem *mem, size_t inline_len)
{
    CHECK(inline_len <= INLINE_BYTES_MAX);
    struct layout layout = layout_of(inode);
    layout.inline_len = inline_len;
    layout.value.len = MIN(layout.value.len, inline_len);
    return reshape(inode, mem, &layout);
}

static struct inode *extend_dir(struct inode *dir, struct mem *mem, const struct layout *layout)
{
    struct bytes name = bytes_of(XATTR_DIR_FLAGS), value;
    if (inode_get_xattr(dir, name, &value) && xattrs_set(&layout->ext->xattrs, mem, name, value) < 0)
        return NULL;
    write_layout(dir, layout);
    return dir;
}

struct inode *inode_add_fields(struct inode *inode, struct mem *mem, unsigned fields)
{
    if (inode->flags & INODE_EXT || !(fields & ~inode->flags))
        return inode;
    struct layout layout = layout_of(inode);
    if (!(fields & INODE_EXT) && !inode_is_dir(inode)) {
        layout.flags |= fields;
        return reshape(inode, mem, &layout);
    }
    layout.flags = with_ext(layout.flags);
    layout.ext = mem_calloc(mem, sizeof *layout.ext);
    if (!layout.ext)
        return NULL;
    layout.ext->nlink = 1;
    struct inode *moved = inode_is_dir(inode) ? extend_dir(inode, mem, &layout) : reshape(inode, mem, &layout);
    if (!moved)
        mem_free(mem, layout.ext);
    return moved;
}

void inode_set_expires(struct inode *inode, int64_t expires_ns)
{
    unsigned flags = expires_ns == INT64_MAX ? inode->flags & ~INODE_EXPIRES : inode->flags | INODE_EXPIRES;
    if (inode->flags & INODE_EXT) {
        inode->flags = (uint8_t)flags;
        inode_ext(inode)->attrs.expires_ns = expires_ns;
    } else if (expires_ns != INT64_MAX) {
        CHECK(inode->flags & INODE_EXPIRES);
        memcpy(inode_fields(inode), &expires_ns, sizeof expires_ns);
    } else {
        struct layout layout = layout_of(inode);
        layout.flags = flags;
        write_layout(inode, &layout);
    }
}

struct inode *inode_copy(const struct inode *inode, struct mem *mem, struct inode *dir, struct bytes name,
                         unsigned fields)
{
    struct layout layout = layout_of(inode);
    if (!layout.ext)
        layout.flags |= fields | inode_needed_fields(&layout.attrs, inode->mtime_ns, inode_dir_part(dir)->owner);
    struct inode *copy =
        copy_as(inode, mem, file_bytes(name.len, layout.flags, layout.inline_len, layout.block), name, &layout);
    if (copy)
        copy->dentry.dir = dir;
    return copy;
}

bool inode_xattr_needs_ext(uint32_t mode, struct bytes name, struct bytes value)
{
    return !S_ISDIR(mode) || !bytes_equal(name, bytes_of(XATTR_DIR_FLAGS)) || value.len != 1 || !value.data[0];
}

int inode_set_xattr(struct inode *inode, struct mem *mem, struct bytes name, struct bytes value)
{
    if (inode->flags & INODE_EXT)
        return xattrs_set(&inode_ext(inode)->xattrs, mem, name, value);
    CHECK(!inode_xattr_needs_ext(inode->mode, name, value));
    inode_dir_part(inode)->flags = value.data[0];
    return 0;
}

/* --- links --- */

struct inode_link *inode_link_new(struct mem *mem, struct inode *inode, struct inode *dir, struct bytes name)
{
    struct inode_link *link = mem_alloc(mem, link_bytes(name.len));
    if (!link)
        return NULL;
    *link = (struct inode_link){.inode = inode};
    link->dentry.kind = DENTRY_LINK;
    set_name(&link->dentry, dir, name);
    return link;
}

static void set_back_pointer(struct inode_link *link, struct inode_link **at)
{
    if (link)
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
    struct inode_link **at;
    memcpy(&at, link->dentry.name + link->dentry.name_len, sizeof at);
    CHECK(*at == link);
    *at = link->next;
    set_back_pointer(link->next, at);
    mem_free(mem, link);
}

int inode_resize_ext(struct inode *inode, struct mem *mem, size_t bytes)
{
    struct inode_ext *ext = mem_realloc(mem, inode_ext(inode), bytes);
    if (!ext)
        return -ENOMEM;
    memcpy(inode_fields(inode), &ext, sizeof ext);
    set_back_pointer(ext->links, &ext->links);
    return 0;
}

void inode_move_parts(struct inode *inode, struct mem *mem, struct mem_mover *mover)
{
    char *block = mover->move(mover, inode_value_block(inode));
    if (block)
        memcpy(inode_tail(inode) + sizeof(uint16_t), &block, sizeof block);
    struct inode_ext *ext = mover->move(mover, inode_ext(inode));
    if (!ext)
        return;
    memcpy(inode_fields(inode), &ext, sizeof ext);
    ext->xattrs = mover->move(mover, ext->xattrs);
    if (inode->flags & INODE_ROPE)
        rope_move(&ext->rope, mem, mover);
    struct inode_link **at = &ext->links;
    for (int left = INODE_MOVABLE_LINKS_MAX; *at && left > 0; left--, at = &(*at)->next) {
        const struct dentry *old = &(*at)->dentry;
        *at = mover->move(mover, *at);
        set_back_pointer(*at, at);
        if (&(*at)->dentry != old)
            dir_replace(inode_dir((*at)->dentry.dir), old, &(*at)->dentry);
    }
    set_back_pointer(*at, at);
}

/* --- estimates --- */

/* Returns the memory of the extension and of the index entries. */
static uint64_t outside_cost(unsigned flags)
{
    return INDEX_COST_BYTES + (flags & INODE_EXT ? size_class_ceil(sizeof(struct inode_ext)) : 0) +
           (flags & INODE_EXPIRES ? EXPIRY_COST_BYTES : 0);
}

static uint64_t shape_cost(size_t name_len, unsigned flags, size_t inline_len)
{
    return file_cost(name_len, flags, inline_len, is_block_cheaper(name_len, flags, inline_len)) + outside_cost(flags);
}

uint64_t inode_memory_bytes(const struct inode *inode)
{
    size_t name_len = inode->dentry.name_len;
    return (inode_is_dir(inode)
                ? size_class_ceil(dir_bytes(name_len))
                : file_cost(name_len, inode->flags, inode_inline_len(inode), inode_value_block(inode))) +
           outside_cost(inode->flags) +
           (inode->flags & INODE_ROPE ? rope_memory_bytes(&inode_ext(inode)->rope, true) : 0);
}

uint64_t inode_total_bytes(const struct inode *inode) { return inode_memory_bytes(inode) + inode_cold_bytes(inode); }

uint64_t inode_cost(uint32_t mode, size_t name_len, uint64_t value_len, bool expires)
{
    unsigned flags = INODE_BTIME | (expires ? INODE_EXPIRES : 0);
    if (S_ISDIR(mode))
        return size_class_ceil(dir_bytes(name_len)) + outside_cost(0);
    if (inode_mode_has_value(mode) && value_len <= INLINE_BYTES_MAX)
        return shape_cost(name_len, flags, value_len);
    return shape_cost(name_len, flags | INODE_EXT, 0) + rope_cost(value_len);
}

uint64_t inode_resize_cost(const struct inode *inode, size_t inline_len)
{
    size_t before = inode_inline_len(inode), name_len = inode->dentry.name_len;
    if (inline_len <= before)
        return 0;
    uint64_t old_cost = shape_cost(name_len, inode->flags, before);
    return MAX(shape_cost(name_len, inode->flags, inline_len), old_cost + inline_len - before) - old_cost;
}

uint64_t inode_expiry_cost(size_t name_len, uint64_t value_len)
{
    size_t inline_len = value_len <= INLINE_BYTES_MAX ? value_len : 0;
    return shape_cost(name_len, INODE_FIELDS, inline_len) - shape_cost(name_len, INODE_BTIME, inline_len);
}

uint64_t inode_link_cost(size_t name_len) { return size_class_ceil(link_bytes(name_len)) + INDEX_COST_BYTES; }

uint64_t inode_ext_cost(const struct inode *inode)
{
    return inode && inode->flags & INODE_EXT ? 0 : size_class_ceil(sizeof(struct inode_ext)) + INODE_FIELD_BYTES;
}
