/* Creating, removing and renaming names.
 *
 * Redis has no empty directories, so they are local inodes. A directory becomes one by mkdir, or when this mount
 * removes its last entry: `rm -r` removes the directory next, and a script may create the next file in it.
 *
 * What a rename does depends on the source:
 *
 *   a key or a field     see key_rename.c
 *   a directory          renames each key below it, which is not atomic, and moves the inodes
 *   a field elsewhere    fails with EXDEV, so that mv(1) copies; so does a string that moves into a hash
 *
 * A copy is always a string without an expiry, so no other type gets EXDEV, and no string replaces another type.
 */
#include "fsd/redis/ops.h"

#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"

#include <stdio.h>
#include <unistd.h>

int redis_check_name(const struct redis_fs *fs, const struct redis_location *at, const char *name, bool is_dir)
{
    if (is_dir && at->is_field)
        return -EPERM;
    if (is_dir && strcmp(name, RESP_VALUE_NAME) == 0)
        return -EINVAL;
    if (at->is_field ? at->has_field : at->has_key || (is_dir && redis_name_is_continued(name)))
        return 0;
    return at->path.len + fs->view.prefix.len > RESP_PATH_BYTES_MAX ? -ENAMETOOLONG : -EINVAL;
}

void redis_op_mkdir(struct kernel_request *req, uint64_t parent, const char *name, mode_t mode)
{
    (void)mode;
    struct mount_call *call = mount_call_begin_name(req, parent, name, W_OK | X_OK);
    if (!call)
        return;
    int rc = redis_check_name(call->fs, &call->at, name, true);
    if (rc == 0 && call->fs->inodes.root.local_count >= REDIS_FS_LOCAL_MAX)
        rc = -ENOSPC;
    if (rc < 0) {
        mount_call_reply(call, rc);
    } else if (mount_call_get_inode(call, REDIS_KIND_DIR)) {
        call->inode->attr.changed_ns = clock_real_ns(clock_system());
        redis_inodes_set_local(&call->fs->inodes, call->inode, true);
        mount_call_send_entry(call, NULL);
        mount_call_end(call);
    }
}

/* --- keeping the directory from which a name was removed --- */

static bool has_entries(const struct redis_inode *dir, const struct name_info *info)
{
    return info->type != KEY_TYPE_NONE || (dir->attr.kind == REDIS_KIND_DIR && info->has_children);
}

static struct redis_inode *dir_to_keep(const struct mount_call *call)
{
    struct redis_inode *hash = redis_inode_hash(call->parent);
    return hash ? hash : call->parent;
}

static void on_parent_found(struct mount_call *call, const struct redis_index_result *result)
{
    struct redis_inode *dir = dir_to_keep(call);
    if (dir->attr.kind == REDIS_KIND_DIR ? result->info.has_children : has_entries(dir, &result->info))
        redis_inodes_set_local(&call->fs->inodes, dir, false);
    mount_call_succeed(call);
}

static void ignore_failure(struct mount_call *call, int error, const char *message)
{
    (void)error, (void)message;
    mount_call_succeed(call);
}

/* Makes the directory local before the name is removed, so that it never seems to be missing. Deletes must work when
 * mkdir no longer does, so they have a higher limit. */
static void keep_parent(struct mount_call *call)
{
    struct redis_inode *dir = dir_to_keep(call);
    if (dir->is_local || call->fs->inodes.root.local_count >= 2 * REDIS_FS_LOCAL_MAX)
        return;
    redis_inodes_set_local(&call->fs->inodes, dir, true);
    call->kept = dir;
}

/* Ends a call that has removed a name. The directory stays local only if no key is left in it. */
static void finish_removal(struct mount_call *call)
{
    struct redis_inode *dir = dir_to_keep(call);
    call->kept = NULL;
    call->on_failure = ignore_failure;
    if (dir->parent && redis_fs_locate(call->fs, dir, "", &call->at) == 0)
        mount_call_lookup(call, &call->at, on_parent_found);
    else
        mount_call_succeed(call);
}

static void remove_inode(struct mount_call *call)
{
    call->inode->is_unlinked = true;
    redis_inodes_detach(&call->fs->inodes, call->inode);
    finish_removal(call);
}

/* Like mount_call_begin_name, for a name that the kernel has just looked up. */
static struct mount_call *begin_removal(struct kernel_request *req, uint64_t parent, const char *name)
{
    struct mount_call *call = mount_call_begin_name(req, parent, name, W_OK | X_OK);
    if (!call || call->inode)
        return call;
    mount_call_reply(call, -ESTALE);
    return NULL;
}

/* --- UNLINK and RMDIR --- */

static void on_unlinked(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_INT))
        return;
    redis_index_note_write(call->fs->index, mount_call_key(call));
    if (reply->item.integer == 0 && !redis_inode_draft(call->inode)) {
        mount_call_reply(call, -ENOENT);
        return;
    }
    mount_call_note_removal(call);
    remove_inode(call);
}

static void unlink_file(struct mount_call *call)
{
    call->on_failure = NULL;
    keep_parent(call);
    if (call->at.is_field)
        mount_call_send(call, COMMAND("HDEL", mount_call_key(call), mount_call_field(call)), REDIS_SEND_ONCE,
                        on_unlinked);
    else
        mount_call_send(call, COMMAND("UNLINK", mount_call_key(call)), REDIS_SEND_ONCE, on_unlinked);
}

static void check_unlink(struct mount_call *call) { mount_call_check_removal(call, unlink_file); }

void redis_op_unlink(struct kernel_request *req, uint64_t parent, const char *name)
{
    struct mount_call *call = begin_removal(req, parent, name);
    if (call && !redis_kind_is_file(call->inode->attr.kind))
        mount_call_reply(call, -EISDIR);
    else if (call)
        mount_call_lock(call, call->inode, check_unlink);
}

static bool has_local_entries(const struct redis_inode *dir) { return dir->local_count > dir->is_local; }

static void on_dir_found(struct mount_call *call, const struct redis_index_result *result)
{
    if (has_local_entries(call->inode) || has_entries(call->inode, &result->info)) {
        mount_call_reply(call, -ENOTEMPTY);
        return;
    }
    keep_parent(call);
    remove_inode(call);
}

void redis_op_rmdir(struct kernel_request *req, uint64_t parent, const char *name)
{
    struct mount_call *call = begin_removal(req, parent, name);
    if (!call)
        return;
    if (redis_kind_is_file(call->inode->attr.kind))
        mount_call_reply(call, -ENOTDIR);
    else if (call->inode->attr.kind == REDIS_KIND_FIELD_DIR) /* it is listed as long as it has a field */
        mount_call_succeed(call);
    else
        mount_call_lookup(call, &call->at, on_dir_found);
}

/* --- RENAME --- */

static struct bytes target_key(const struct mount_call *call) { return buf_bytes(&call->to.key); }

static int move_inode(struct mount_call *call)
{
    return redis_inodes_move(&call->fs->inodes, call->inode, call->target_parent, bytes_of(call->name));
}

static void finish_rename(struct mount_call *call)
{
    if (call->inode->attr.kind != REDIS_KIND_DIR && call->at.has_key)
        mount_call_note_removal(call);
    if (!call->inode->expiry.ttl_ms)
        call->inode->expiry = call->inherited;
    int rc = move_inode(call);
    if (call->at.has_key) {
        redis_index_note_write(call->fs->index, target_key(call));
        mount_call_note_store(call);
    }
    if (rc < 0)
        mount_call_reply(call, rc);
    else
        finish_removal(call);
}

/* The target's directory may have been renamed while the call waited for a lock. */
static int begin_rename(struct mount_call *call)
{
    keep_parent(call);
    int rc = redis_fs_locate(call->fs, call->target_parent, call->name, &call->to);
    return rc < 0 ? rc : redis_check_name(call->fs, &call->to, call->name, call->inode->attr.kind == REDIS_KIND_DIR);
}

static bool has_target(const struct mount_call *call)
{
    return call->target && (!call->target->is_missing || redis_inode_draft(call->target));
}

static void rename_checked(struct mount_call *call)
{
    call->on_failure = mount_call_fail_write;
    call->rename.may_be_undone = mount_call_is_backup(call);
    mount_call_rename_key(call, finish_rename);
}

static void rename_stored(struct mount_call *call)
{
    int rc = begin_rename(call);
    if (has_target(call))
        call->inherited = call->target->expiry;
    if (rc < 0)
        mount_call_reply(call, rc);
    else if (!has_target(call) && redis_attr_is_string(&call->inode->attr))
        mount_call_check_creation(call, rename_checked);
    else
        rename_checked(call);
}

/* A file that is being written may have no key yet. */
static void store_source(struct mount_call *call)
{
    mount_call_store(call, redis_inode_draft(call->inode), rename_stored);
}

static void lock_target(struct mount_call *call) { mount_call_lock(call, call->target, store_source); }

/* --- RENAME of a directory ---
 *
 * The names below it are collected first, so nothing moves if one of them does not fit at the target. The keys then
 * move one by one, and never replace a key. The directory's lock delays stores below it until it has moved.
 *
 * call->value has a record for each name: a letter, the path relative to the directory, and a NUL. */

enum { RECORD_DIR = 'd', RECORD_KEY = 'k' };

static int locate_record(struct mount_call *call, const struct buf *dir, const char *record, struct redis_location *at)
{
    char space[KEY_BYTES_MAX];
    struct bytes key;
    at->path.len = at->key.len = 0;
    if (buf_printf(&at->path, "%.*s%s", (int)dir->len, dir->data, record + 1) < 0)
        return -ENOMEM;
    at->has_key = record[0] == RECORD_KEY;
    if (!at->has_key)
        return 0;
    if (!key_view_to_key(&call->fs->view, buf_bytes(&at->path), space, &key))
        return at->path.len + call->fs->view.prefix.len > RESP_PATH_BYTES_MAX ? -ENAMETOOLONG : -EINVAL;
    return buf_append(&at->key, key.data, key.len);
}

/* Sets call->at and call->to for the next record of this kind. Returns 1, 0 after the last, or a negative error. */
static int next_record(struct mount_call *call, char kind)
{
    while (call->move.next < call->value->buf.len) {
        const char *record = call->value->buf.data + call->move.next;
        call->move.next += strlen(record) + 1;
        if (record[0] != kind)
            continue;
        int rc = locate_record(call, &call->move.from, record, &call->at);
        if (rc == 0)
            rc = locate_record(call, &call->move.to, record, &call->to);
        return rc < 0 ? rc : 1;
    }
    call->move.next = 0;
    return 0;
}

/* Adds a record for a name in call->at, or for call->at itself if the name is empty. */
static int add_record(struct mount_call *call, char kind, struct bytes name)
{
    struct buf record = {0};
    size_t skip = call->move.from.len;
    int rc = buf_printf(&record, "%c%.*s%s%.*s%c", kind, (int)(call->at.path.len - skip), call->at.path.data + skip,
                        name.len ? "/" : "", (int)name.len, name.data, '\0');
    if (rc == 0)
        rc = locate_record(call, &call->move.to, record.data, &call->to);
    if (rc == 0)
        rc = contents_append(&call->value, buf_bytes(&record));
    buf_close(&record);
    return rc;
}

static void move_next_key(struct mount_call *call)
{
    if (call->at.has_key) {
        redis_index_note_write(call->fs->index, mount_call_key(call));
        redis_index_note_write(call->fs->index, target_key(call));
    }
    int rc = call->req ? next_record(call, RECORD_KEY) : -EINTR;
    if (rc < 0)
        mount_call_reply(call, rc);
    else if (rc > 0)
        mount_call_rename_key(call, move_next_key);
    else
        finish_rename(call);
}

static void on_move_failure(struct mount_call *call, int error, const char *message)
{
    if (error == -ENOENT) { /* the key has expired or was deleted */
        move_next_key(call);
        return;
    }
    log_warning("the rename of a directory has stopped, and its keys may be under both names: %s", message);
    mount_call_reply(call, error);
}

static void list_next_dir(struct mount_call *call);

/* call->offset is the cookie after which the page starts. */
static void on_names_to_move(struct mount_call *call, const struct redis_index_result *result)
{
    int rc = !call->offset && result->info.type != KEY_TYPE_NONE ? add_record(call, RECORD_KEY, bytes_of("")) : 0;
    for (size_t i = 0; i < result->count && rc == 0; i++) {
        const struct name_entry *entry = &result->entries[i];
        rc = add_record(call, entry->info.has_children ? RECORD_DIR : RECORD_KEY, entry->name);
        call->offset = entry->cookie;
    }
    if (rc < 0)
        mount_call_reply(call, rc);
    else if (result->count)
        mount_call_list(call, call->offset, NAME_PAGE_MAX, on_names_to_move);
    else
        list_next_dir(call);
}

static void list_next_dir(struct mount_call *call)
{
    int rc = next_record(call, RECORD_DIR);
    call->offset = 0;
    if (rc < 0) {
        mount_call_reply(call, rc);
    } else if (rc > 0) {
        mount_call_list(call, 0, NAME_PAGE_MAX, on_names_to_move);
    } else {
        call->flags = RENAME_NOREPLACE;
        call->on_failure = on_move_failure;
        move_next_key(call);
    }
}

static void rename_dir(struct mount_call *call)
{
    int rc = begin_rename(call);
    if (rc == 0)
        rc = buf_append(&call->move.from, call->at.path.data, call->at.path.len);
    if (rc == 0)
        rc = buf_append(&call->move.to, call->to.path.data, call->to.path.len);
    if (rc == 0)
        rc = (call->value = contents_new(&call->fs->budget)) ? add_record(call, RECORD_DIR, bytes_of("")) : -ENOMEM;
    if (rc < 0)
        mount_call_reply(call, rc);
    else
        list_next_dir(call);
}

/* A hash without a key is a local inode. */
static void on_hash_found(struct mount_call *call, const struct redis_index_result *result)
{
    call->at.has_key = result->info.type != KEY_TYPE_NONE;
    keep_parent(call);
    if (call->at.has_key)
        rename_stored(call);
    else
        finish_rename(call);
}

static void rename_hash(struct mount_call *call) { mount_call_lookup(call, &call->at, on_hash_found); }

static void on_target_dir_found(struct mount_call *call, const struct redis_index_result *result)
{
    bool is_value_name = strcmp(call->name, RESP_VALUE_NAME) == 0;
    if (result->info.type != KEY_TYPE_NONE || (result->info.has_children && !is_value_name) ||
        (call->target && has_local_entries(call->target)))
        mount_call_reply(call, -ENOTEMPTY);
    else
        mount_call_lock(call, call->inode, call->inode->attr.kind == REDIS_KIND_DIR ? rename_dir : rename_hash);
}

static int check_rename(struct mount_call *call)
{
    enum redis_kind kind = call->inode->attr.kind;
    if (call->flags & ~(unsigned)RENAME_NOREPLACE)
        return -EINVAL;
    if (!mount_call_may_access(call, call->target_parent, W_OK | X_OK))
        return -EACCES;
    int rc = redis_fs_locate(call->fs, call->target_parent, call->name, &call->to);
    if (rc < 0)
        return rc;
    bool is_string = call->at.is_field || redis_attr_is_string(&call->inode->attr);
    const struct redis_attr *target = has_target(call) ? &call->target->attr : NULL;
    if (is_string ? target && target->kind == REDIS_KIND_KEY && target->type > KEY_TYPE_STRING : call->to.is_field)
        return -EPERM;
    if (kind == REDIS_KIND_FIELD_DIR || call->at.is_field != call->to.is_field ||
        (call->at.is_field && !bytes_equal(mount_call_key(call), target_key(call))))
        return -EXDEV;
    /* A hash can have two paths, and a field that is renamed to itself must not be deleted. */
    if (call->at.is_field && bytes_equal(mount_call_field(call), buf_bytes(&call->to.field)))
        return -EINVAL;
    return redis_check_name(call->fs, &call->to, call->name, kind == REDIS_KIND_DIR);
}

void redis_op_rename(struct kernel_request *req, uint64_t parent, const char *name, uint64_t new_parent,
                     const char *new_name, unsigned flags)
{
    struct mount_call *call = begin_removal(req, parent, name);
    if (!call)
        return;
    call->flags = flags;
    snprintf(call->name, sizeof call->name, "%s", new_name); /* its lookup has checked the length */
    call->target_parent = redis_inode_ref(redis_fs_inode(call->fs, new_parent));
    call->target = redis_inodes_find(&call->fs->inodes, call->target_parent, bytes_of(new_name));
    if (call->target)
        redis_inode_ref(call->target);
    int rc = check_rename(call);
    if (rc < 0)
        mount_call_reply(call, rc);
    else if (redis_kind_is_file(call->inode->attr.kind))
        mount_call_lock(call, call->inode, lock_target);
    else
        mount_call_lookup(call, &call->to, on_target_dir_found);
}
