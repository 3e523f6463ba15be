#include "tests/support/tree_model.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

static void value_set(struct model_value *value, const void *bytes, uint64_t len)
{
    char *copy = malloc(len + 1);
    CHECK(copy);
    if (len)
        memcpy(copy, bytes, len);
    free(value->bytes);
    *value = (struct model_value){copy, len};
}

static void value_resize(struct model_value *value, uint64_t len)
{
    value->bytes = realloc(value->bytes, len + 1);
    CHECK(value->bytes);
    if (len > value->len)
        memset(value->bytes + value->len, 0, len - value->len);
    value->len = len;
}

struct bytes model_xattr_name(unsigned i)
{
    static const char *const names[MODEL_XATTRS] = {"user.a", "user.ab", "user.b", "security.x", "trusted.t", "user.z"};
    return bytes_of(names[i]);
}

static struct model_value *find_xattr(struct model_inode *inode, struct bytes name)
{
    for (unsigned i = 0; i < MODEL_XATTRS; i++)
        if (bytes_equal(name, model_xattr_name(i)))
            return &inode->xattrs[i];
    return NULL;
}

static struct model_inode *find_inode(const struct model *model, uint64_t id)
{
    for (size_t i = 0; i < model->inode_count; i++)
        if (model->inodes[i].id == id)
            return &model->inodes[i];
    return NULL;
}

static struct model_name *find_path(const struct model *model, const char *path)
{
    for (size_t i = 0; i < model->name_count; i++)
        if (strcmp(model->names[i].path, path) == 0)
            return &model->names[i];
    return NULL;
}

static struct model_name *find_name_of(const struct model *model, uint64_t id, bool detached)
{
    for (size_t i = 0; i < model->name_count; i++)
        if (model->names[i].id == id && model->names[i].detached == detached)
            return &model->names[i];
    return NULL;
}

/* Returns whether `path` is `top` or a descendant of it. */
static bool is_inside(const char *path, const char *top)
{
    size_t len = strlen(top);
    return len == 0 || (strncmp(path, top, len) == 0 && (path[len] == '/' || path[len] == '\0'));
}

static size_t count_names(const struct model *model, uint64_t id)
{
    size_t count = 0;
    for (size_t i = 0; i < model->name_count; i++)
        count += model->names[i].id == id && !model->names[i].detached;
    return count;
}

static bool has_children(const struct model *model, const char *path)
{
    for (size_t i = 0; i < model->name_count; i++)
        if (is_inside(model->names[i].path, path) && strcmp(model->names[i].path, path) != 0)
            return true;
    return false;
}

static void add_name(struct model *model, char *path, uint64_t id)
{
    model->names = realloc(model->names, (model->name_count + 1) * sizeof *model->names);
    CHECK(model->names);
    model->names[model->name_count++] = (struct model_name){path, id, false};
}

static struct model_inode *add_inode(struct model *model, const struct model_inode *inode)
{
    model->inodes = realloc(model->inodes, (model->inode_count + 1) * sizeof *model->inodes);
    CHECK(model->inodes);
    model->inodes[model->inode_count] = *inode;
    model->highest_sequence[id_slot(inode->id)] = id_sequence(inode->id);
    return &model->inodes[model->inode_count++];
}

static void free_inode(struct model_inode *inode)
{
    free(inode->value.bytes);
    for (unsigned i = 0; i < MODEL_XATTRS; i++)
        free(inode->xattrs[i].bytes);
}

void model_init(struct model *model, const struct tree *tree)
{
    *model = (struct model){0};
    const struct inode *root = tree->root;
    struct model_inode inode = {
        .id = ROOT_ID, .mode = root->mode, .uid = inode_owner(root).uid, .gid = inode_owner(root).gid};
    inode.mtime_ns = inode.ctime_ns = inode.atime_ns = inode.btime_ns = inode_btime_ns(root);
    inode.expires_ns = INT64_MAX;
    add_inode(model, &inode);
    add_name(model, strdup(""), ROOT_ID);
}

void model_close(struct model *model)
{
    for (size_t i = 0; i < model->inode_count; i++)
        free_inode(&model->inodes[i]);
    for (size_t i = 0; i < model->name_count; i++)
        free(model->names[i].path);
    free(model->inodes);
    free(model->names);
    *model = (struct model){0};
}

/* Finds a directory by id. With `detached`, also finds detached directories. */
static int find_dir(const struct model *model, uint64_t id, bool detached, struct model_inode **ret_dir,
                    const char **ret_path)
{
    struct model_inode *dir = find_inode(model, id);
    if (!dir)
        return -ENOENT;
    if (!S_ISDIR(dir->mode))
        return -ENOTDIR;
    struct model_name *name = find_name_of(model, id, false);
    if (!name && detached)
        name = find_name_of(model, id, true);
    if (!name)
        return -ENOENT;
    *ret_dir = dir;
    *ret_path = name->path;
    return 0;
}

static char *join(const char *dir, struct bytes name)
{
    char *path;
    CHECK(asprintf(&path, "%s%s%.*s", dir, dir[0] ? "/" : "", (int)name.len, name.data) >= 0);
    return path;
}

static void touch(struct model_inode *inode, const struct effect *effect, bool contents)
{
    inode->ctime_ns = effect->time_ns;
    inode->version = effect->version;
    if (contents)
        inode->mtime_ns = effect->time_ns;
}

/* Returns the inode that a CREATE effect describes. */
static struct model_inode new_inode(const struct effect *effect)
{
    struct model_inode inode = {.id = effect->id, .version = effect->version};
    inode.mtime_ns = inode.ctime_ns = inode.atime_ns = inode.btime_ns = effect->time_ns;
    inode.expires_ns = INT64_MAX;
    inode.mode = effect->mode;
    inode.uid = effect->uid;
    inode.gid = effect->gid;
    if (S_ISREG(effect->mode) || S_ISLNK(effect->mode))
        value_set(&inode.value, effect->value.data, effect->value.len);
    else if (!S_ISDIR(effect->mode))
        inode.rdev = effect->rdev;
    return inode;
}

static int create_tmpfile(struct model *model, const struct effect *effect, uint64_t *ret_id, uint64_t *ret_held)
{
    const struct model_inode *dir = find_inode(model, effect->dir);
    if (!dir)
        return -ENOENT;
    if (!S_ISDIR(dir->mode))
        return -ENOTDIR;
    if (S_ISDIR(effect->mode))
        return -EPERM;
    struct model_inode inode = new_inode(effect);
    inode.is_tmpfile = true;
    inode.holds = 1;
    add_inode(model, &inode);
    *ret_id = *ret_held = effect->id;
    return 0;
}

static int create(struct model *model, const struct effect *effect, uint64_t *ret_id, uint64_t *ret_held)
{
    struct model_inode *dir;
    const char *dir_path;
    if (effect->flags & EFFECT_HOLD)
        return create_tmpfile(model, effect, ret_id, ret_held);
    int rc = find_dir(model, effect->dir, false, &dir, &dir_path);
    if (rc < 0)
        return rc;
    char *path = join(dir_path, effect->name);
    if (find_path(model, path)) {
        free(path);
        return -EEXIST;
    }
    touch(dir, effect, true);
    struct model_inode inode = new_inode(effect);
    add_inode(model, &inode);
    add_name(model, path, effect->id);
    *ret_id = effect->id;
    return 0;
}

static int link_name(struct model *model, const struct effect *effect, uint64_t *ret_id)
{
    struct model_inode *dir, *inode = find_inode(model, effect->id);
    const char *dir_path;
    if (!inode || (!find_name_of(model, effect->id, false) && !inode->is_tmpfile))
        return -ENOENT;
    if (S_ISDIR(inode->mode))
        return -EPERM;
    int rc = find_dir(model, effect->dir, false, &dir, &dir_path);
    if (rc < 0)
        return rc;
    char *path = join(dir_path, effect->name);
    if (find_path(model, path)) {
        free(path);
        return -EEXIST;
    }
    add_name(model, path, effect->id);
    inode->is_tmpfile = false;
    touch(dir, effect, true);
    touch(inode, effect, false);
    *ret_id = effect->id;
    return 0;
}

static void remove_name(struct model *model, struct model_name *name)
{
    free(name->path);
    *name = model->names[--model->name_count];
}

static void remove_inode(struct model *model, struct model_inode *inode)
{
    struct model_name *detached = find_name_of(model, inode->id, true);
    if (detached)
        remove_name(model, detached);
    free_inode(inode);
    *inode = model->inodes[--model->inode_count];
}

/* Removes one name of an inode. Returns the inode's id if the inode survives, else 0. */
static uint64_t drop_name(struct model *model, struct model_name *name, const struct effect *effect, uint64_t *ret_held)
{
    struct model_inode *inode = find_inode(model, name->id);
    remove_name(model, name);
    bool hold = effect->flags & EFFECT_HOLD || effect->kind == EFFECT_DETACH;
    if (count_names(model, inode->id) == 0) {
        if (inode->holds == 0 && !hold) {
            remove_inode(model, inode);
            return 0;
        }
        inode->holds += hold;
        inode->expires_ns = INT64_MAX;
        *ret_held = inode->id;
    }
    touch(inode, effect, false);
    return inode->id;
}

/* Renames `from` and all its descendants to `to`. */
static void move_paths(struct model *model, const char *from, const char *to)
{
    for (size_t i = 0; i < model->name_count; i++) {
        char *path = model->names[i].path, *moved;
        if (!is_inside(path, from))
            continue;
        CHECK(asprintf(&moved, "%s%s", to, path + strlen(from)) >= 0);
        free(path);
        model->names[i].path = moved;
    }
}

/* Moves a directory and its descendants to a path prefix that no key can reach. */
static void detach(struct model *model, const struct model_name *name)
{
    char *path, *from = strdup(name->path);
    uint64_t id = name->id;
    CHECK(from && asprintf(&path, "\2%llu", (unsigned long long)id) >= 0);
    move_paths(model, from, path);
    add_name(model, path, id);
    model->names[model->name_count - 1].detached = true;
    free(from);
}

static int unlink_name(struct model *model, const struct effect *effect, uint64_t *ret_id, uint64_t *ret_held)
{
    struct model_inode *dir;
    const char *dir_path;
    int rc = find_dir(model, effect->dir, true, &dir, &dir_path);
    if (rc < 0)
        return rc;
    char *path = join(dir_path, effect->name);
    struct model_name *name = find_path(model, path);
    bool is_dir = name && S_ISDIR(find_inode(model, name->id)->mode);
    if (!name)
        rc = -ENOENT;
    else if (is_dir && effect->kind == EFFECT_UNLINK)
        rc = -EISDIR;
    else if (!is_dir && effect->kind != EFFECT_UNLINK)
        rc = -ENOTDIR;
    else if (effect->kind == EFFECT_RMDIR && has_children(model, path))
        rc = -ENOTEMPTY;
    free(path);
    if (rc < 0)
        return rc;
    touch(dir, effect, true);
    size_t at = (size_t)(name - model->names);
    if (effect->kind == EFFECT_DETACH)
        detach(model, name);
    *ret_id = drop_name(model, &model->names[at], effect, ret_held);
    return 0;
}

/* Applies the checks of rename(2). Returns 1 if the rename is a no-op. */
static int check_rename(const struct model *model, uint32_t flags, const char *from_dir, const char *from,
                        const char *to_dir, const char *to)
{
    struct model_name *source = find_path(model, from), *target = find_path(model, to);
    if (!source || (!target && flags & EFFECT_EXCHANGE))
        return -ENOENT;
    if (target && flags & EFFECT_NOREPLACE)
        return -EEXIST;
    if (target && target->id == source->id)
        return 1;
    bool source_is_dir = S_ISDIR(find_inode(model, source->id)->mode);
    bool target_is_dir = target && S_ISDIR(find_inode(model, target->id)->mode);
    if (source_is_dir && is_inside(to_dir, from))
        return -EINVAL;
    if (flags & EFFECT_EXCHANGE)
        return target_is_dir && is_inside(from_dir, to) ? -EINVAL : 0;
    if (target && target_is_dir && !source_is_dir)
        return -EISDIR;
    if (target && !target_is_dir && source_is_dir)
        return -ENOTDIR;
    return target_is_dir && has_children(model, to) ? -ENOTEMPTY : 0;
}

static void do_rename(struct model *model, const struct effect *effect, const char *from, const char *to,
                      uint64_t *ret_held)
{
    struct model_name *target = find_path(model, to);
    touch(find_inode(model, find_path(model, from)->id), effect, false);
    if (effect->flags & EFFECT_EXCHANGE) {
        touch(find_inode(model, target->id), effect, false);
        move_paths(model, from, "\1");
        move_paths(model, to, from);
        move_paths(model, "\1", to);
        return;
    }
    if (target)
        drop_name(model, target, effect, ret_held);
    move_paths(model, from, to);
}

static int rename_name(struct model *model, const struct effect *effect, uint64_t *ret_id, uint64_t *ret_held)
{
    struct model_inode *from_dir, *to_dir;
    const char *from_path, *to_path;
    int rc = find_dir(model, effect->dir, true, &from_dir, &from_path);
    if (rc < 0)
        return rc;
    char *from = join(from_path, effect->name);
    rc = find_path(model, from) ? find_dir(model, effect->to_dir, false, &to_dir, &to_path) : -ENOENT;
    if (rc < 0) {
        free(from);
        return rc;
    }
    char *to = join(to_path, effect->to_name);
    rc = check_rename(model, effect->flags, from_path, from, to_path, to);
    if (rc >= 0)
        *ret_id = find_path(model, from)->id;
    if (rc == 0) {
        touch(from_dir, effect, true);
        touch(to_dir, effect, true);
        do_rename(model, effect, from, to, ret_held);
    }
    free(from);
    free(to);
    return rc < 0 ? rc : 0;
}

static int check_file(const struct model_inode *inode)
{
    if (!inode)
        return -ENOENT;
    if (S_ISDIR(inode->mode))
        return -EISDIR;
    return S_ISREG(inode->mode) ? 0 : -EINVAL;
}

/* Zeroes a range, or copies into it from the effect's source. */
static int change_range(const struct model *model, struct model_inode *inode, const struct effect *effect)
{
    const struct model_inode *source = find_inode(model, effect->source);
    uint64_t offset = effect->offset, from = effect->source_offset, length = effect->length;
    bool copies = effect->kind == EFFECT_COPY;
    int rc = check_file(inode);
    if (rc == 0 && copies)
        rc = check_file(source);
    if (rc < 0)
        return rc;
    if (offset > VALUE_BYTES_MAX || length > VALUE_BYTES_MAX - offset)
        return -EFBIG;
    if (copies && (from > source->value.len || length > source->value.len - from))
        return -EINVAL;
    if (copies && source == inode && length && offset < from + length && from < offset + length)
        return -EINVAL;
    bool grows = copies ? length > 0 : effect->flags & EFFECT_EXTEND;
    if (grows && offset + length > inode->value.len)
        value_resize(&inode->value, offset + length);
    if (copies && length)
        memcpy(inode->value.bytes + offset, source->value.bytes + from, length);
    for (uint64_t at = offset; !copies && at < inode->value.len && at < offset + length; at++)
        inode->value.bytes[at] = 0;
    touch(inode, effect, true);
    return 0;
}

static int change_value(struct model_inode *inode, const struct effect *effect)
{
    uint64_t end = effect->offset + effect->value.len;
    int rc = check_file(inode);
    if (rc < 0)
        return rc;
    if (effect->kind != EFFECT_SET && (effect->offset > VALUE_BYTES_MAX || end > VALUE_BYTES_MAX))
        return -EFBIG;
    if (effect->kind == EFFECT_SET) {
        value_set(&inode->value, effect->value.data, effect->value.len);
    } else if (effect->kind == EFFECT_TRUNCATE) {
        value_resize(&inode->value, effect->offset);
    } else if (effect->value.len) {
        if (end > inode->value.len)
            value_resize(&inode->value, end);
        memcpy(inode->value.bytes + effect->offset, effect->value.data, effect->value.len);
    }
    touch(inode, effect, true);
    return 0;
}

static void change_attributes(struct model_inode *inode, const struct effect *effect)
{
    if (effect->mask & EFFECT_MODE)
        inode->mode = (inode->mode & S_IFMT) | (effect->mode & 07777);
    if (effect->mask & EFFECT_UID)
        inode->uid = effect->uid;
    if (effect->mask & EFFECT_GID)
        inode->gid = effect->gid;
    if (effect->mask & EFFECT_ATIME)
        inode->atime_ns = effect->atime_ns;
    if (effect->mask & EFFECT_MTIME)
        inode->mtime_ns = effect->mtime_ns;
    touch(inode, effect, false);
}

static int change_xattr(struct model_inode *inode, const struct effect *effect)
{
    struct model_value *xattr = find_xattr(inode, effect->name);
    if (effect->kind == EFFECT_SET_XATTR) {
        uint64_t total = effect->name.len + effect->value.len;
        for (unsigned i = 0; i < MODEL_XATTRS; i++)
            if (inode->xattrs[i].bytes && xattr != &inode->xattrs[i])
                total += model_xattr_name(i).len + inode->xattrs[i].len;
        if (total > XATTR_TOTAL_BYTES_MAX)
            return -ENOSPC;
        value_set(xattr, effect->value.data, effect->value.len);
    } else {
        if (!xattr->bytes)
            return -ENODATA;
        free(xattr->bytes);
        *xattr = (struct model_value){0};
    }
    touch(inode, effect, false);
    return 0;
}

static int expire(const struct model *model, struct model_inode *inode, const struct effect *effect)
{
    if (inode->id == ROOT_ID)
        return -EBUSY;
    if (effect->expires_ns != INT64_MAX && !find_name_of(model, inode->id, false))
        return -ENOENT;
    inode->expires_ns = effect->expires_ns;
    inode->version = effect->version;
    return 0;
}

static int release(struct model *model, struct model_inode *inode)
{
    if (inode->holds == 0)
        return -ENOENT;
    const struct model_name *detached = find_name_of(model, inode->id, true);
    if (inode->holds == 1 && detached && has_children(model, detached->path))
        return -ENOTEMPTY;
    if (--inode->holds == 0 && count_names(model, inode->id) == 0)
        remove_inode(model, inode);
    return 0;
}

/* Applies an effect that addresses an inode by id. */
static int change_inode(struct model *model, const struct effect *effect, uint64_t *ret_id)
{
    struct model_inode *inode = find_inode(model, effect->id);
    if (!inode)
        return -ENOENT;
    int rc = 0;
    switch (effect->kind) {
    case EFFECT_SET:
    case EFFECT_WRITE:
    case EFFECT_TRUNCATE:
        rc = change_value(inode, effect);
        break;
    case EFFECT_PUNCH:
    case EFFECT_COPY:
        rc = change_range(model, inode, effect);
        break;
    case EFFECT_UPLOADED:
    case EFFECT_DOWNLOADED:
        rc = check_file(inode); /* the model does not know where bytes are stored */
        break;
    case EFFECT_ATTR:
        change_attributes(inode, effect);
        break;
    case EFFECT_SET_XATTR:
    case EFFECT_REMOVE_XATTR:
        rc = change_xattr(inode, effect);
        break;
    case EFFECT_EXPIRE:
        rc = expire(model, inode, effect);
        break;
    case EFFECT_RELEASE:
        return release(model, inode);
    default:
        return -EINVAL;
    }
    if (rc == 0)
        *ret_id = effect->id;
    return rc;
}

int model_apply(struct model *model, const struct effect *effect, uint64_t *ret_id, uint64_t *ret_held)
{
    *ret_id = *ret_held = 0;
    switch (effect->kind) {
    case EFFECT_CREATE:
        return create(model, effect, ret_id, ret_held);
    case EFFECT_LINK:
        return link_name(model, effect, ret_id);
    case EFFECT_UNLINK:
    case EFFECT_RMDIR:
    case EFFECT_DETACH:
        return unlink_name(model, effect, ret_id, ret_held);
    case EFFECT_RENAME:
        return rename_name(model, effect, ret_id, ret_held);
    default:
        return change_inode(model, effect, ret_id);
    }
}
