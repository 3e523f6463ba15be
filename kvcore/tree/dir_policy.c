#include "kvcore/tree/dir_policy.h"

#include "kvcore/containers/dir.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/text/duration.h"
#include "kvcore/text/size.h"

enum { SETTING_TEXT_BYTES = 64, SHORT_PATH_DEPTH = 8 };

static bool get(const struct inode *dir, const char *name, struct bytes *ret_value)
{
    return inode_get_xattr(dir, bytes_of(name), ret_value);
}

static bool get_evict(const struct inode *dir, struct bytes *ret_value)
{
    return get(dir, XATTR_EVICT, ret_value) || get(dir, XATTR_EVICT_ENTRIES, ret_value);
}

struct bytes dir_policy_stored_name(const struct inode *inode, struct bytes name)
{
    struct bytes value;
    bool is_entries = bytes_equal(name, bytes_of(XATTR_EVICT)) && !get(inode, XATTR_EVICT, &value) &&
                      get(inode, XATTR_EVICT_ENTRIES, &value);
    return is_entries ? bytes_of(XATTR_EVICT_ENTRIES) : name;
}

static bool copy_text(struct bytes value, char text[SETTING_TEXT_BYTES])
{
    if (value.len == 0 || value.len >= SETTING_TEXT_BYTES || memchr(value.data, '\0', value.len))
        return false;
    memcpy(text, value.data, value.len);
    text[value.len] = '\0';
    return true;
}

static bool parse_ttl(struct bytes value, int64_t *ret_ms)
{
    char text[SETTING_TEXT_BYTES];
    return copy_text(value, text) && duration_parse(text, ret_ms) == 0 && *ret_ms > 0 && *ret_ms <= DEFAULT_TTL_MS_MAX;
}

/* Returns 0 if the value is invalid. The maximum lets callers add to a limit without an overflow. */
static uint64_t parse_limit(struct bytes value)
{
    char text[SETTING_TEXT_BYTES];
    uint64_t bytes;
    return copy_text(value, text) && size_parse(text, &bytes) && bytes <= INT64_MAX ? bytes : 0;
}

uint64_t dir_policy_limit_bytes(const struct inode *dir)
{
    struct bytes value;
    return get(dir, XATTR_LIMIT, &value) ? parse_limit(value) : 0;
}

bool dir_policy_is_setting(struct bytes name)
{
    return bytes_equal(name, bytes_of(XATTR_EVICT)) || bytes_equal(name, bytes_of(XATTR_DEFAULT_TTL)) ||
           bytes_equal(name, bytes_of(XATTR_SET)) || bytes_equal(name, bytes_of(XATTR_LIMIT));
}

bool dir_policy_is_valid(struct bytes name, struct bytes value)
{
    int64_t ms;
    if (bytes_equal(name, bytes_of(XATTR_DEFAULT_TTL)))
        return parse_ttl(value, &ms);
    if (bytes_equal(name, bytes_of(XATTR_SET)))
        return bytes_equal(value, bytes_of("replace")) || bytes_equal(value, bytes_of("in-place"));
    if (bytes_equal(name, bytes_of(XATTR_LIMIT)))
        return parse_limit(value) > 0;
    return bytes_equal(value, bytes_of("never")) || bytes_equal(value, bytes_of("unit")) ||
           bytes_equal(value, bytes_of("entries"));
}

bool dir_policy_has_setting(const struct inode *dir)
{
    const struct inode_ext *ext = inode_ext(dir);
    struct bytes name, value;
    for (size_t at = 0; ext && ext->xattrs && xattrs_next(ext->xattrs, &at, &name, &value);)
        if (dir_policy_is_setting(dir_policy_client_name(name)))
            return true;
    return false;
}

unsigned dir_policy_flags(const struct inode *dir)
{
    struct bytes value;
    if (inode_is_dir(dir) && !(dir->flags & INODE_EXT))
        return inode_dir_part(dir)->flags ? (unsigned char)inode_dir_part(dir)->flags : DIR_NEW_ENTRY;
    return get(dir, XATTR_DIR_FLAGS, &value) && value.len ? (unsigned char)value.data[0] : DIR_NEW_ENTRY;
}

bool dir_policy_may_be_entry(const struct inode *inode)
{
    return inode_is_dir(inode) && dir_policy_flags(inode) & DIR_ENTRY;
}

bool dir_policy_is_below_top_level(const struct tree *tree, const struct inode *dir)
{
    return inode_dir_parent(dir) && inode_dir_parent(dir) != tree->root;
}

bool dir_policy_is_entry(const struct tree *tree, const struct inode *inode)
{
    return dir_policy_is_package(inode) && dir_policy_is_below_top_level(tree, inode) &&
           !(tree->has_settings && dir_policy_has_setting(inode)) && !tree_spread_of(tree, inode);
}

bool dir_policy_has_other_xattrs(const struct inode *inode)
{
    const struct inode_ext *ext = inode_ext(inode);
    struct bytes name, value;
    for (size_t at = 0; ext && ext->xattrs && xattrs_next(ext->xattrs, &at, &name, &value);)
        if (!bytes_equal(name, bytes_of(XATTR_DIR_FLAGS)))
            return true;
    return false;
}

void dir_policy_index(struct tree *tree, const struct inode *inode)
{
    if (!inode_is_dir(inode))
        return;
    struct bytes value;
    tree->has_set_setting |= get(inode, XATTR_SET, &value);
    tree->has_settings |= dir_policy_has_setting(inode);
    dir_policy_index_entry(tree, inode);
    if (dir_policy_flags(inode) & DIR_EMPTIED)
        (void)radix_set(&tree->emptied, &tree->mem, inode->id, tree);
    dir_policy_index_transient(tree, inode);
}

void dir_policy_index_entry(struct tree *tree, const struct inode *dir)
{
    tree->has_entries |= dir_policy_may_be_entry(dir) && dir_policy_is_below_top_level(tree, dir);
}

void dir_policy_index_transient(struct tree *tree, const struct inode *dir)
{
    size_t count = dir_count(inode_dir(dir));
    if (count > 1 || !(dir_policy_flags(dir) & DIR_TRANSIENT) ||
        (count == 1 && !dir_find(inode_dir(dir), bytes_of(RESP_VALUE_NAME))))
        return;
    dir_policy_flush_transient(tree);
    tree->pending_transient = dir->id;
}

void dir_policy_unindex_transient(struct tree *tree, const struct inode *dir)
{
    if (tree->pending_transient == dir->id)
        tree->pending_transient = 0;
    if (tree->empty_transient.count)
        radix_remove(&tree->empty_transient, &tree->mem, dir->id);
}

void dir_policy_flush_transient(struct tree *tree)
{
    if (tree->pending_transient)
        (void)radix_set(&tree->empty_transient, &tree->mem, tree->pending_transient, tree);
    tree->pending_transient = 0;
}

/* A spread directory cannot be evicted, so where it would be a unit, its entries are the units. */
static const struct inode *unit_below_spread(const struct tree *tree, const struct dentry *name)
{
    while (!tree_spread_of(tree, name->dir))
        name = inode_dir_dentry(name->dir);
    return dentry_inode(name);
}

enum evict_scope dir_policy_name_scope(const struct tree *tree, const struct dentry *name,
                                       const struct inode **ret_unit)
{
    if (!name->dir || !tree->has_settings)
        return SCOPE_DEFAULT;

    /* The nearest user.kv.evict applies. The search starts at the nearest setting, which may be of another kind. */
    const struct dir_path *path = dir_path_of(tree, name->dir);
    const struct inode *inode = dentry_inode(name), *child = path->setting_child ? path->setting_child : inode;
    struct bytes value;
    for (const struct inode *dir = path->setting_dir; dir; child = dir, dir = inode_dir_parent(dir)) {
        if (!get_evict(dir, &value))
            continue;

        /* "entries" restores the default, even below "never" or "unit". */
        if (bytes_equal(value, bytes_of("entries")))
            return SCOPE_DEFAULT;

        /* An unknown value counts as "never", as in 0.3.0 (dir_policy.h). */
        if (!bytes_equal(value, bytes_of("unit")))
            return SCOPE_NEVER;

        /* The unit is the child of `dir` on this path. A spread directory cannot be evicted, so it is in no unit. */
        if (tree_spread_of(tree, inode))
            return SCOPE_DEFAULT;
        *ret_unit = tree_spread_of(tree, child) ? unit_below_spread(tree, name) : child;
        return *ret_unit == inode ? SCOPE_UNIT : SCOPE_UNIT_MEMBER;
    }
    return SCOPE_DEFAULT;
}

enum evict_scope dir_policy_scope(const struct tree *tree, const struct inode *inode, const struct inode **ret_unit)
{
    enum evict_scope scope = SCOPE_DEFAULT;
    struct bytes value;
    *ret_unit = inode;
    if (!tree->has_settings)
        return SCOPE_DEFAULT;
    if (inode_is_dir(inode) && get_evict(inode, &value))
        return SCOPE_NEVER;
    for (const struct dentry *name = inode_first_dentry(inode); name; name = inode_next_dentry(name)) {
        const struct inode *unit = inode;
        enum evict_scope of_name = dir_policy_name_scope(tree, name, &unit);
        if (of_name > scope) {
            scope = of_name;
            *ret_unit = unit;
        }
    }
    return scope;
}

/* Returns false if `dir` is certainly in no entry. That spares a cache of single files the lookup of the path. */
static bool may_be_in_entry(const struct tree *tree, const struct inode *dir)
{
    for (int left = SHORT_PATH_DEPTH; left > 0; left--) {
        const struct dentry *name = inode_first_dentry(dir);
        if (!name || name->dir == tree->root)
            return false;
        if (dir_policy_is_package(dir))
            return true;
        dir = name->dir;
    }
    return true;
}

const struct inode *dir_policy_entry(const struct tree *tree, const struct dentry *name)
{
    if (!tree->has_entries || name->dir == tree->root)
        return NULL;
    const struct inode *entry = may_be_in_entry(tree, name->dir) ? dir_path_of(tree, name->dir)->entry : NULL;
    if (!entry && dir_policy_is_entry(tree, dentry_inode(name)))
        entry = dentry_inode(name);
    return entry && inode_dir_part(entry)->below.files ? entry : NULL;
}

bool dir_policy_is_below_evict(const struct tree *tree, const struct inode *dir)
{
    struct bytes value;
    for (dir = tree->has_settings ? dir_path_of(tree, dir)->setting_dir : NULL; dir; dir = inode_dir_parent(dir))
        if (get_evict(dir, &value))
            return true;
    return false;
}

const struct inode *dir_policy_default_ttl(const struct tree *tree, const struct inode *dir, int64_t *ret_ms)
{
    struct bytes value;
    for (dir = tree->has_settings && dir ? dir_path_of(tree, dir)->setting_dir : NULL; dir; dir = inode_dir_parent(dir))
        if (get(dir, XATTR_DEFAULT_TTL, &value) && parse_ttl(value, ret_ms))
            return dir;
    return NULL;
}

bool dir_policy_replaces(const struct tree *tree, const struct inode *dir)
{
    struct bytes value;
    for (dir = dir_path_of(tree, dir)->setting_dir; dir; dir = inode_dir_parent(dir))
        if (get(dir, XATTR_SET, &value))
            return bytes_equal(value, bytes_of("replace"));
    return false;
}
