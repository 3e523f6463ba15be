#include "kvcore/store/state/effective_perm.h"

#include "kvcore/base/id.h"
#include "kvcore/containers/xattr.h"

/* A file may have any number of names. A search stops when their keys add up to SEARCH_BYTES_MAX, which takes a few
 * milliseconds. The remaining names grant no permission. */
enum { SEARCH_BYTES_MAX = 4 << 20, NAME_COST_BYTES = 64 };

/* --- building keys --- */

void key_builder_push(struct key_builder *path, struct bytes name)
{
    if (path->len > KEY_BYTES_MAX) {
        path->omitted++;
        return;
    }
    if (path->len)
        path->key[path->len++] = '/';
    memcpy(path->key + path->len, name.data, name.len);
    path->len += name.len;
}

void key_builder_pop(struct key_builder *path)
{
    if (path->omitted) {
        path->omitted--;
        return;
    }
    const char *slash = memrchr(path->key, '/', path->len);
    path->len = slash ? (size_t)(slash - path->key) : 0;
}

/* `ret_creator->data` is NULL except for a file from `tmpfile`. */
static bool find_last_key(const struct inode *inode, struct bytes *ret_key, struct bytes *ret_creator)
{
    struct bytes value;
    if (!inode_ext(inode) || !xattrs_get(inode_ext(inode)->xattrs, bytes_of(XATTR_LAST_KEY), &value))
        return false;
    const char *end = value.len ? memchr(value.data, '\0', value.len) : NULL;
    *ret_key = bytes_make(value.data, end ? (size_t)(end - value.data) : value.len);
    *ret_creator = end ? bytes_make(end + 1, value.len - ret_key->len - 1) : (struct bytes){0};
    return ret_key->len <= sizeof((struct key_builder *)0)->key;
}

/* The components are visited from last to first, so a first pass sums their lengths. */
bool key_builder_init_at(struct key_builder *path, const struct inode *dir)
{
    const struct inode *top = dir;
    const struct dentry *dentry;
    struct bytes base = {0}, creator;
    size_t end = 0;
    for (; (dentry = inode_dir_dentry(top)); top = dentry->dir)
        end += dentry->name_len + 1u;
    if (top->id != ROOT_ID && !find_last_key(top, &base, &creator)) {
        path->len = 0;
        path->omitted = end;
        return false;
    }
    end = base.len ? end + base.len : end - (end > 0);
    path->omitted = 0;
    for (; (dentry = inode_dir_dentry(dir)) && end > KEY_BYTES_MAX + 1u + dentry->name_len; dir = dentry->dir) {
        end -= dentry->name_len + 1u;
        path->omitted++;
    }
    path->len = end;
    for (; (dentry = inode_dir_dentry(dir)); dir = dentry->dir) {
        end -= dentry->name_len;
        memcpy(path->key + end, dentry->name, dentry->name_len);
        if (end)
            path->key[--end] = '/';
    }
    if (base.len)
        memcpy(path->key, base.data, base.len);
    return true;
}

/* --- permissions --- */

static enum permission perm_of_name(const struct user *user, const struct inode *dir, struct bytes name,
                                    struct key_builder *path)
{
    if (!key_builder_init_at(path, dir))
        return PERM_NONE;
    key_builder_push(path, name);
    return permissions_for_key(&user->permissions, key_builder_key(path));
}

enum permission effective_perm_of_name(const struct user *user, const struct inode *dir, struct bytes name)
{
    struct key_builder path;
    return perm_of_name(user, dir, name, &path);
}

/* An iterator over the names of an inode. */
struct name_search {
    const struct user *user;
    const struct dentry *next; /* NULL after the last name */
    size_t cost_bytes;
    struct key_builder *path; /* receives the key of each name */
};

/* Gets the permission for the next name. Returns false after the last name or at the cost limit. */
static bool search_step(struct name_search *search, enum permission *ret_perm)
{
    const struct dentry *name = search->next;
    if (!name || search->cost_bytes > SEARCH_BYTES_MAX)
        return false;
    *ret_perm = perm_of_name(search->user, name->dir, dentry_name(name), search->path);
    search->cost_bytes += NAME_COST_BYTES + search->path->len + search->path->omitted;
    search->next = inode_next_dentry(name);
    return true;
}

static enum permission perm_of_unlinked(const struct user *user, const struct inode *inode)
{
    struct bytes key = {0}, creator = {0};
    if (inode->id != ROOT_ID && !find_last_key(inode, &key, &creator))
        return PERM_NONE;
    if (creator.data && !bytes_equal(creator, bytes_of(user->name)))
        return PERM_NONE;
    enum permission perm = permissions_for_key(&user->permissions, key);
    return creator.data && perm < PERM_WRITE && permissions_can_write_below(&user->permissions, key) ? PERM_WRITE
                                                                                                     : perm;
}

enum permission effective_perm_of_inode(const struct user *user, const struct inode *inode, enum permission enough)
{
    struct key_builder path;
    struct name_search search = {.user = user, .next = inode_first_dentry(inode), .path = &path};
    enum permission perm,
        best = search.next ? PERM_NONE : effective_perm_for_type(perm_of_unlinked(user, inode), inode);
    while (best < enough && search_step(&search, &perm))
        best = effective_perm_for_type(perm, inode) > best ? perm : best;
    return best;
}

bool effective_perm_on_all_names(const struct user *user, const struct inode *inode, enum permission perm)
{
    struct key_builder path;
    struct name_search search = {.user = user, .next = inode_first_dentry(inode), .path = &path};
    for (enum permission found; search_step(&search, &found);)
        if (found < perm)
            return false;
    return !search.next;
}

bool effective_perm_find_key(const struct user *user, const struct inode *inode, enum permission perm,
                             struct key_builder *ret_path)
{
    struct name_search search = {.user = user, .next = inode_first_dentry(inode), .path = ret_path};
    for (enum permission found; search_step(&search, &found);)
        if (found >= perm)
            return true;
    return false;
}
