#include "kvcore/tree/dir_path.h"

#include "kvcore/base/liveness.h"
#include "kvcore/containers/dir.h"
#include "kvcore/tree/dir_policy.h"

static bool has_setting(const struct tree *tree, const struct inode *dir)
{
    return tree->has_settings && dir_policy_has_setting(dir);
}

static void put_component(struct dir_path *path, size_t at, const struct dentry *name)
{
    if (at + name->name_len >= sizeof path->key)
        return;
    memcpy(path->key + at, name->name, name->name_len);
    path->key[at + name->name_len] = '/';
}

static void rebuild(const struct tree *tree, struct dir_path *path, const struct inode *dir)
{
    const struct dentry *name;
    path->dir = dir;
    path->setting_dir = path->setting_child = path->entry = NULL;
    path->len = 0;
    for (const struct inode *child = NULL, *step = dir; step; child = step, step = name ? name->dir : NULL) {
        name = inode_dir_dentry(step);
        path->len += name ? name->name_len + 1u : 0;
        path->top = step;
        path->steps++;
        if (!path->setting_dir && has_setting(tree, step)) {
            path->setting_dir = step;
            path->setting_child = child;
        }
        if (!path->setting_dir && dir_policy_is_entry(tree, step))
            path->entry = step;
    }
    for (size_t at = path->len; (name = inode_dir_dentry(dir)); dir = name->dir) {
        at -= name->name_len + 1u;
        put_component(path, at, name);
        liveness_report(LIVENESS_COMPONENT_BYTES);
    }
}

static void descend(const struct tree *tree, struct dir_path *path, const struct inode *child)
{
    const struct dentry *name = inode_dir_dentry(child);
    put_component(path, path->len, name);
    path->len += name->name_len + 1u;
    path->dir = child;
    path->steps++;
    if (has_setting(tree, child)) {
        path->setting_dir = child;
        path->setting_child = path->entry = NULL;
    } else if (path->setting_dir && !path->setting_child) {
        path->setting_child = child;
    }
    if (!path->entry && dir_policy_is_entry(tree, child))
        path->entry = child;
}

/* Moves the cache to the parent. Empties it if the directory has a setting, because the next setting up is unknown. */
static void ascend(struct dir_path *path)
{
    const struct dentry *name = inode_dir_dentry(path->dir);
    if (path->setting_child == path->dir)
        path->setting_child = NULL;
    if (path->entry == path->dir)
        path->entry = NULL;
    path->len -= name->name_len + 1u;
    path->dir = path->setting_dir == path->dir ? NULL : name->dir;
    path->steps++;
}

const struct dir_path *dir_path_of(const struct tree *tree, const struct inode *dir)
{
    struct dir_path *path = tree->path;
    if (path->dir == dir)
        return path;
    const struct inode *parent = inode_dir_parent(dir), *cached_parent = path->dir ? inode_dir_parent(path->dir) : NULL;
    if (cached_parent && (cached_parent == dir || cached_parent == parent))
        ascend(path);
    if (parent && path->dir == parent)
        descend(tree, path, dir);
    if (path->dir != dir)
        rebuild(tree, path, dir);
    return path;
}

void dir_path_invalidate(struct tree *tree) { tree->path->dir = NULL; }

void dir_path_forget(struct tree *tree, const struct inode *dir)
{
    if (dir_count(inode_dir(dir)))
        dir_path_invalidate(tree);
    else if (tree->path->dir == dir)
        ascend(tree->path);
}
