#include "fsd/redis/inodes.h"

#include "kvcore/base/check.h"
#include "kvcore/resp/keymap.h"

#include <errno.h>
#include <search.h>
#include <stdlib.h>

static int compare_addresses(const void *a, const void *b)
{
    return ((uintptr_t)a > (uintptr_t)b) - ((uintptr_t)a < (uintptr_t)b);
}

static int compare_names(const void *a, const void *b)
{
    const struct redis_inode *one = a, *other = b;
    int order = compare_addresses(one->parent, other->parent);
    return order ? order : bytes_compare(one->name, other->name);
}

static void free_inode(void *item)
{
    struct redis_inode *inode = item;
    free((void *)inode->name.data);
    free(inode);
}

static void keep_inode(void *item) { (void)item; }

void redis_inodes_init(struct redis_inodes *inodes)
{
    *inodes = (struct redis_inodes){.root = {.attr.kind = REDIS_KIND_DIR, .is_attached = true}};
}

void redis_inodes_close(struct redis_inodes *inodes)
{
    tdestroy(inodes->by_name, keep_inode);
    tdestroy(inodes->by_address, free_inode);
    redis_inodes_init(inodes);
}

struct redis_inode *redis_inodes_find(struct redis_inodes *inodes, struct redis_inode *parent, struct bytes name)
{
    struct redis_inode **found =
        tfind(&(struct redis_inode){.parent = parent, .name = name}, &inodes->by_name, compare_names);
    return found ? *found : NULL;
}

static void count_local(struct redis_inode *inode, ptrdiff_t change)
{
    for (; inode && change; inode = inode->is_attached ? inode->parent : NULL)
        inode->local_count += (size_t)change;
}

static int attach(struct redis_inodes *inodes, struct redis_inode *inode)
{
    if (!tsearch(inode, &inodes->by_name, compare_names))
        return -ENOMEM;
    inode->is_attached = true;
    inode->previous = NULL;
    inode->next = inode->parent->children;
    if (inode->next)
        inode->next->previous = inode;
    inode->parent->children = inode;
    count_local(inode->parent, (ptrdiff_t)inode->local_count);
    return 0;
}

static void remove_name(struct redis_inodes *inodes, struct redis_inode *inode)
{
    if (!inode->is_attached)
        return;
    count_local(inode->parent, -(ptrdiff_t)inode->local_count);
    tdelete(inode, &inodes->by_name, compare_names);
    *(inode->previous ? &inode->previous->next : &inode->parent->children) = inode->next;
    if (inode->next)
        inode->next->previous = inode->previous;
    inode->is_attached = false;
}

struct redis_inode *redis_inode_ref(struct redis_inode *inode)
{
    inode->refs++;
    return inode;
}

void redis_inodes_unref(struct redis_inodes *inodes, struct redis_inode *inode, uint64_t count)
{
    for (; inode && inode->parent; count = 1) {
        CHECK(inode->refs >= count);
        inode->refs -= count;
        if (inode->refs || inode->is_local)
            return;
        struct redis_inode *parent = inode->parent;
        remove_name(inodes, inode);
        tdelete(inode, &inodes->by_address, compare_addresses);
        free_inode(inode);
        inode = parent;
    }
}

struct redis_inode *redis_inodes_get(struct redis_inodes *inodes, struct redis_inode *parent, struct bytes name,
                                     enum redis_kind kind)
{
    struct redis_inode *inode = redis_inodes_find(inodes, parent, name);
    if (inode && inode->attr.kind == kind)
        return redis_inode_ref(inode);
    if (inode)
        redis_inodes_detach(inodes, inode);
    inode = malloc(sizeof *inode);
    if (!inode)
        return NULL;
    *inode = (struct redis_inode){.parent = redis_inode_ref(parent),
                                  .name = {strndup(name.data, name.len), name.len},
                                  .attr.kind = kind,
                                  .refs = 1};
    if (inode->name.data && tsearch(inode, &inodes->by_address, compare_addresses) && attach(inodes, inode) == 0)
        return inode;
    redis_inodes_unref(inodes, inode, 1);
    return NULL;
}

void redis_inodes_set_local(struct redis_inodes *inodes, struct redis_inode *inode, bool is_local)
{
    if (inode->is_local == is_local || !inode->is_attached || !inode->parent)
        return;
    inode->is_local = is_local;
    count_local(inode, is_local ? 1 : -1);
    redis_inodes_unref(inodes, inode, 0);
}

void redis_inodes_detach(struct redis_inodes *inodes, struct redis_inode *inode)
{
    redis_inode_ref(inode);
    while (inode->children)
        redis_inodes_detach(inodes, inode->children);
    redis_inodes_set_local(inodes, inode, false);
    remove_name(inodes, inode);
    redis_inodes_unref(inodes, inode, 1);
}

int redis_inodes_move(struct redis_inodes *inodes, struct redis_inode *inode, struct redis_inode *parent,
                      struct bytes name)
{
    struct redis_inode *old_parent = inode->parent, *replaced = redis_inodes_find(inodes, parent, name);
    if (replaced == inode)
        return 0;
    char *copy = strndup(name.data, name.len);
    if (!copy)
        return -ENOMEM;
    redis_inode_ref(parent);
    if (replaced) {
        replaced->is_unlinked = true;
        redis_inodes_detach(inodes, replaced);
    }
    remove_name(inodes, inode);
    free((void *)inode->name.data);
    inode->name = bytes_make(copy, name.len);
    inode->parent = parent;
    int rc = attach(inodes, inode);
    redis_inodes_unref(inodes, old_parent, 1);
    return rc;
}

int redis_inode_path(const struct redis_inode *top, const struct redis_inode *inode, struct bytes name,
                     struct buf *path)
{
    size_t end = name.len + (name.len > 0); /* each name is counted with a slash after it */
    for (const struct redis_inode *at = inode; at != top && at->parent; at = at->parent)
        end += at->name.len + 1;
    if (end > KEY_BYTES_MAX)
        return -ENAMETOOLONG;
    path->len = 0;
    if (buf_reserve(path, end + 1) < 0)
        return -ENOMEM;
    path->len = end - (end > 0);
    while (end > 0) {
        if (name.len) {
            path->data[--end] = '/';
            end -= name.len;
            memcpy(path->data + end, name.data, name.len);
        }
        name = inode->name;
        inode = inode->parent ? inode->parent : inode;
    }
    return 0;
}

/* FNV-1a, followed by the finalizer of SplitMix64. */
uint64_t redis_digest(uint64_t seed, struct bytes data)
{
    uint64_t hash = seed ^ 0xcbf29ce484222325;
    for (size_t i = 0; i < data.len; i++)
        hash = (hash ^ (unsigned char)data.data[i]) * 0x100000001b3;
    hash = (hash ^ hash >> 30) * 0xbf58476d1ce4e5b9;
    hash = (hash ^ hash >> 27) * 0x94d049bb133111eb;
    hash ^= hash >> 31;
    return hash ? hash : 1;
}

uint64_t redis_inode_number(const struct redis_inode *parent, struct bytes name)
{
    uint64_t number = parent->parent ? redis_inode_number(parent->parent, parent->name) : 1;
    return name.len ? redis_digest(number, name) : number;
}

enum redis_kind redis_kind_of(const struct redis_inode *inode, const struct name_info *info, bool is_value_name)
{
    enum redis_kind local = inode && inode->local_count ? inode->attr.kind : REDIS_KIND_NONE;
    if (local == REDIS_KIND_DIR || (info->has_children && !is_value_name))
        return REDIS_KIND_DIR;
    if (info->type == KEY_TYPE_NONE)
        return local == REDIS_KIND_HASH ? REDIS_KIND_HASH : REDIS_KIND_NONE;
    return info->type == KEY_TYPE_HASH ? REDIS_KIND_HASH : REDIS_KIND_KEY;
}

struct redis_inode *redis_inode_hash(struct redis_inode *inode)
{
    while (inode->attr.kind == REDIS_KIND_FIELD || inode->attr.kind == REDIS_KIND_FIELD_DIR)
        inode = inode->parent;
    return inode->attr.kind == REDIS_KIND_HASH ? inode : NULL;
}
