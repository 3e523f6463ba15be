/* Lookups and attributes. The kernel caches neither, so each system call sends a LOOKUP for each component of its path.
 * These requests form a *walk*: they come from one thread, and each is for the inode that the previous one returned.
 * Recognizing a walk saves round trips:
 *
 *   cat a/b/c/f     LOOKUP a    1  the index's barrier, after which the index has every earlier change
 *                   LOOKUP b, c    from the index
 *                   LOOKUP f    2  the barrier, TYPE, STRLEN and PTTL together
 *                   OPEN        3  GET
 *                   GETATTR        from the open file
 *
 * A GETATTR that continues a walk is a stat(2), and gets the result of the LOOKUP. Any other is an fstat(2), and
 * describes the value that was read at open.
 */
#include "fsd/redis/ops.h"

#include "kvcore/os/clock.h"

#include <unistd.h>

enum {
    /* A system call can end after a LOOKUP, so the next one may seem to continue its walk. This limits the effect. */
    WALK_MS = 250,
    UNTRACKED_MTIME_NS = 1000 * 1000 * 1000,
};

bool redis_name_is_continued(const char *name) { return strlen(name) == NAME_BYTES_MAX && strncmp(name, "%+", 2) == 0; }

static bool has_digest(const struct mount_call *call) { return call->inode && call->inode->attr.digest; }

static int64_t changed_ns(const struct mount_call *call)
{
    return (int64_t)redis_index_peek(call->fs->index, buf_bytes(&call->at.path)).changed_ns;
}

/* --- finding the attributes of call->at --- */

static void on_field_value(struct mount_call *call, const struct redis_reply *reply)
{
    if (reply->error == -ESTALE || (!reply->error && reply->item.type == RESP_TYPE_NULL))
        call->attr.kind = REDIS_KIND_NONE;
    else if (!mount_call_expect(call, reply, RESP_TYPE_BULK))
        return;
    call->attr.size = reply->item.text.len;
    call->attr.digest = mount_call_digest(call, reply->item.text);
    if (!call->query)
        call->then(call);
}

static void on_field_size(struct mount_call *call, const struct redis_reply *replies)
{
    if (replies[0].error == -ESTALE || (!replies[0].error && replies[0].item.integer == 0))
        call->attr.kind = REDIS_KIND_NONE;
    else if (!mount_call_expect(call, &replies[0], RESP_TYPE_INT) ||
             !mount_call_expect(call, &replies[1], RESP_TYPE_INT))
        return;
    call->attr.size = replies[1].item.integer > 0 ? (uint64_t)replies[1].item.integer : 0;
    if (!call->query)
        call->then(call);
}

static void on_hash_found(struct mount_call *call, const struct redis_index_result *result)
{
    call->attr.changed_ns = (int64_t)result->info.changed_ns;
    if (!call->pending)
        call->then(call);
}

static void find_field(struct mount_call *call)
{
    struct bytes key = mount_call_key(call), field = mount_call_field(call);
    const struct redis_args commands[] = {COMMAND("HEXISTS", key, field), COMMAND("HSTRLEN", key, field)};
    call->attr = (struct redis_attr){.kind = REDIS_KIND_FIELD, .type = KEY_TYPE_HASH};
    if (has_digest(call) ? mount_call_send_with_ttl(call, &COMMAND("HGET", key, field), 1, on_field_value)
                         : mount_call_send_with_ttl(call, commands, 2, on_field_size))
        mount_call_lookup(call, &call->at, on_hash_found);
}

static void find_size(struct mount_call *call);

/* A key that may not be read, or that has just changed its type, has no known size. Opening it reports the error. */
static void on_string_size(struct mount_call *call, const struct redis_reply *reply)
{
    const struct resp_item *item = &reply->item;
    if (reply->error && reply->error != -EACCES && reply->error != -ESTALE) {
        mount_call_fail(call, reply->error, reply->message);
        return;
    }
    call->attr.size =
        item->type == RESP_TYPE_INT && item->integer >= 0 ? (uint64_t)item->integer : REDIS_FS_UNKNOWN_BYTES;
    if (item->type == RESP_TYPE_BULK) {
        call->attr.size = item->text.len;
        call->attr.digest = mount_call_digest(call, item->text);
    }
    call->has_size = !reply->error || !call->query;
    if (!call->query)
        find_size(call);
}

static bool request_string_size(struct mount_call *call)
{
    return mount_call_send_with_ttl(call, &COMMAND(has_digest(call) ? "GET" : "STRLEN", mount_call_key(call)), 1,
                                    on_string_size);
}

static void find_size(struct mount_call *call)
{
    if (call->attr.type == KEY_TYPE_STRING && call->attr.kind == REDIS_KIND_KEY) {
        if (call->has_size)
            call->then(call);
        else
            request_string_size(call);
        return;
    }
    call->attr.size = call->attr.kind == REDIS_KIND_KEY ? REDIS_FS_UNKNOWN_BYTES : 0;
    if (call->attr.kind == REDIS_KIND_KEY && redis_type_is_collection(call->attr.type))
        mount_call_read_collection(call, true, call->then);
    else
        call->then(call);
}

static bool is_value_name(const struct mount_call *call) { return strcmp(call->name, RESP_VALUE_NAME) == 0; }

static void on_key_found(struct mount_call *call, const struct redis_index_result *result)
{
    call->attr.kind = redis_kind_of(call->inode, &result->info, is_value_name(call));
    call->attr.type = result->info.type;
    call->attr.changed_ns = (int64_t)result->info.changed_ns;
    if (!call->pending)
        find_size(call);
}

static void find_key(struct mount_call *call)
{
    struct name_info hint = redis_index_peek(call->fs->index, buf_bytes(&call->at.path));
    bool may_be_string = call->at.has_key && (!hint.has_children || is_value_name(call)) &&
                         (hint.type == KEY_TYPE_STRING || hint.type == KEY_TYPE_UNKNOWN || hint.type == KEY_TYPE_NONE);
    if (!may_be_string || request_string_size(call))
        mount_call_lookup(call, &call->at, on_key_found);
}

/* Sets call->attr for call->name. call->inode is the inode that had this name so far, or NULL. */
static void find_attr(struct mount_call *call, redis_step *then)
{
    call->then = then;
    if (call->at.is_field && !call->at.has_field) {
        call->attr = (struct redis_attr){.kind = redis_name_is_continued(call->name) ? REDIS_KIND_FIELD_DIR : 0,
                                         .type = KEY_TYPE_HASH,
                                         .changed_ns = changed_ns(call)};
        then(call);
    } else if (call->at.is_field) {
        find_field(call);
    } else {
        find_key(call);
    }
}

/* An editor calls stat(2) just before it opens the file, and expects that mtime later. */
static int64_t untracked_changed_ns(struct mount_call *call)
{
    const struct redis_attr *attr = &call->inode->attr;
    int64_t now_ns = clock_real_ns(clock_system());
    if (!attr->digest && now_ns - attr->changed_ns < UNTRACKED_MTIME_NS)
        return attr->changed_ns;
    redis_fs_retain(call->fs, call->inode);
    return now_ns;
}

static void update_attr(struct mount_call *call)
{
    struct redis_attr *attr = &call->inode->attr;
    if (call->attr.digest && call->attr.digest == attr->digest)
        call->attr.changed_ns = attr->changed_ns;
    else if (redis_kind_is_file(attr->kind) && !redis_index_is_tracking(call->fs->index))
        call->attr.changed_ns = untracked_changed_ns(call);
    *attr = call->attr;
    call->inode->is_missing = false;
    if (redis_attr_is_string(attr))
        redis_expiry_update(&call->inode->expiry, call->expiry.ttl_ms, uv_now(call->fs->loop));
}

/* --- replies --- */

static struct stat stat_of(const struct mount_call *call, const struct redis_file *file)
{
    struct redis_attr attr = call->inode->attr;
    if (!file || !file->value)
        file = redis_inode_draft(call->inode);
    if (file) {
        attr.size = file->value->buf.len;
        attr.changed_ns = file->changed_ns;
    }
    return redis_fs_stat(call->fs, call->inode, &attr);
}

/* The kernel keeps the size for the descriptors of this alias. */
void mount_call_reply_attr(struct mount_call *call)
{
    struct stat stat = stat_of(call, call->file);
    struct redis_file *file = call->file ? call->file : redis_alias_file(call->inode, call->ino, call->thread);
    if (file && file->value && S_ISREG(stat.st_mode)) {
        stat.st_size = (off_t)file->value->buf.len;
        file->hidden.is_inspected = true;
    }
    kernel_reply_attr(call->req, &stat, 0);
    mount_call_end(call);
}

bool mount_call_get_inode(struct mount_call *call, enum redis_kind kind)
{
    struct redis_inode *inode = redis_inodes_get(&call->fs->inodes, call->parent, bytes_of(call->name), kind);
    if (!inode) {
        mount_call_fail(call, -ENOMEM, NULL);
        return false;
    }
    redis_inodes_unref(&call->fs->inodes, call->inode, 1);
    call->inode = inode;
    return true;
}

bool mount_call_send_entry(struct mount_call *call, const struct kernel_file *info)
{
    struct kernel_entry entry = {.attr = stat_of(call, call->file)};
    call->ino = entry.ino = mount_call_get_alias(call, (uint64_t)entry.attr.st_size);
    if (!entry.ino) {
        kernel_reply_error(call->req, ENOMEM);
        return false;
    }
    if ((info ? kernel_reply_create(call->req, &entry, info) : kernel_reply_entry(call->req, &entry)) == 0)
        return true;
    redis_alias_forget(call->fs, entry.ino, 1);
    return false;
}

/* --- LOOKUP --- */

static void reply_entry(struct mount_call *call, uint64_t checked_ms)
{
    if (mount_call_send_entry(call, NULL))
        *redis_fs_walk(call->fs, call->thread) = (struct redis_walk){
            .thread = call->thread, .inode = call->inode, .checked_ms = checked_ms, .unopened_ino = call->ino};
    mount_call_end(call);
}

static void finish_lookup(struct mount_call *call)
{
    if (call->attr.kind == REDIS_KIND_NONE) {
        if (call->inode)
            call->inode->is_missing = true;
        mount_call_reply(call, -ENOENT);
    } else if (mount_call_get_inode(call, call->attr.kind)) {
        update_attr(call);
        bool has_queried = call->on_result != NULL;
        reply_entry(call, has_queried ? uv_now(call->fs->loop) : call->walk.checked_ms);
    }
}

/* Returns whether the name is a directory according to an index that this walk has already brought up to date. */
static bool find_in_walk(struct mount_call *call)
{
    struct redis_fs *fs = call->fs;
    struct bytes path = buf_bytes(&call->at.path);
    if (!call->thread || call->walk.inode != call->parent || uv_now(fs->loop) - call->walk.checked_ms > WALK_MS ||
        call->at.is_field)
        return false;
    struct name_info info = redis_index_peek(fs->index, path);
    enum redis_kind kind = redis_kind_of(call->inode, &info, is_value_name(call));
    call->attr = (struct redis_attr){.kind = kind, .type = info.type, .changed_ns = (int64_t)info.changed_ns};
    if (kind == REDIS_KIND_DIR)
        return !info.has_children || redis_index_surely_has_children(fs->index, path);
    return kind == REDIS_KIND_HASH && info.type == KEY_TYPE_HASH;
}

void redis_op_lookup(struct kernel_request *req, uint64_t parent, const char *name)
{
    struct mount_call *call = mount_call_begin_name(req, parent, name, X_OK);
    if (!call)
        return;
    if (call->inode && redis_inode_draft(call->inode))
        reply_entry(call, 0);
    else if (is_value_name(call) && !call->at.has_key)
        mount_call_reply(call, -ENOENT);
    else if (find_in_walk(call))
        finish_lookup(call);
    else
        find_attr(call, finish_lookup);
}

void redis_op_forget(struct kernel_request *req, uint64_t ino, uint64_t count)
{
    redis_alias_forget(redis_fs_of(req), ino, count);
}

/* --- GETATTR --- */

/* An open file outlives its key, with the attributes that it had last. */
static void finish_getattr(struct mount_call *call)
{
    if (call->attr.kind == call->inode->attr.kind)
        update_attr(call);
    mount_call_reply_attr(call);
}

/* A directory needs no round trip, so stat(2) of the mount point and umount(8) never wait for the server. */
void redis_op_getattr(struct kernel_request *req, uint64_t ino, struct kernel_file *info)
{
    struct mount_call *call = mount_call_begin(req, ino, 0);
    if (!call)
        return;
    struct redis_inode *inode = call->inode;
    if (call->walk.inode == inode) {
        /* To check permissions, the kernel asks for each component in the middle of a walk. */
        if (call->fs->is_checked_by_kernel && !redis_kind_is_file(inode->attr.kind))
            *redis_fs_walk(call->fs, call->thread) = call->walk;
        mount_call_reply_attr(call);
        return;
    }
    int rc = redis_fs_locate(call->fs, inode, "", &call->at);
    if (rc < 0) {
        mount_call_reply(call, rc);
    } else if (!redis_kind_is_file(inode->attr.kind)) {
        inode->attr.changed_ns = changed_ns(call);
        mount_call_reply_attr(call);
    } else {
        /* The kernel does not say which descriptor an fstat(2) is for. */
        call->file = info ? redis_file_of(info) : redis_alias_file(inode, ino, call->thread);
        if ((call->file && call->file->value) || inode->is_unlinked) {
            mount_call_reply_attr(call);
            return;
        }
        call->file = NULL; /* it may be closed while the call waits */
        memcpy(call->name, inode->name.data, inode->name.len);
        find_attr(call, finish_getattr);
    }
}

void redis_op_access(struct kernel_request *req, uint64_t ino, int access)
{
    struct mount_call *call = mount_call_begin(req, ino, access);
    if (call)
        mount_call_succeed(call);
}
