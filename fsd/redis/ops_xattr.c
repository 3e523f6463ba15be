/* The extended attributes of a key. A field shows those of its hash, but cannot set them. They are not listed, so that
 * cp -a and rsync -X do not try to copy them.
 *
 *   user.kv.ttl    the time to live in seconds; can be set and removed
 *   user.kv.type   as TYPE returns it
 *   user.kv.key    the key, with its prefix and without escapes
 */
#include "fsd/redis/ops.h"

#include <stdlib.h>
#include <unistd.h>

#define XATTR_TTL  "user.kv.ttl"
#define XATTR_TYPE "user.kv.type"
#define XATTR_KEY  "user.kv.key"

static bool is_known(const char *name)
{
    return strcmp(name, XATTR_TTL) == 0 || strcmp(name, XATTR_TYPE) == 0 || strcmp(name, XATTR_KEY) == 0;
}

static bool has_key(const struct redis_inode *inode)
{
    return inode->attr.kind != REDIS_KIND_DIR && !inode->is_unlinked;
}

static void reply_value(struct mount_call *call, struct bytes value)
{
    kernel_reply_xattr(call->req, call->size, value);
    mount_call_end(call);
}

static void on_ttl(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_INT))
        return;
    int64_t ms = reply->item.integer;
    struct redis_number seconds = redis_number(ms / 1000 + (ms % 1000 > 0));
    if (ms < 0)
        mount_call_reply(call, -ENODATA);
    else
        reply_value(call, bytes_of(seconds.text));
}

static void on_type(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_SIMPLE))
        return;
    if (key_type_parse(reply->item.text) == KEY_TYPE_NONE)
        mount_call_reply(call, -ENODATA);
    else
        reply_value(call, reply->item.text);
}

void redis_op_getxattr(struct kernel_request *req, uint64_t ino, const char *name, size_t size)
{
    struct mount_call *call = mount_call_begin(req, ino, is_known(name) ? R_OK : 0);
    if (!call)
        return;
    call->size = size;
    int rc = is_known(name) && has_key(call->inode) ? redis_fs_locate(call->fs, call->inode, "", &call->at) : -ENODATA;
    if (rc < 0)
        mount_call_reply(call, rc);
    else if (strcmp(name, XATTR_KEY) == 0)
        reply_value(call, mount_call_key(call));
    else if (strcmp(name, XATTR_TYPE) == 0)
        mount_call_send(call, COMMAND("TYPE", mount_call_key(call)), 0, on_type);
    else
        mount_call_send(call, COMMAND("PTTL", mount_call_key(call)), 0, on_ttl);
}

void redis_op_listxattr(struct kernel_request *req, uint64_t ino, size_t size)
{
    struct mount_call *call = mount_call_begin(req, ino, 0);
    if (!call)
        return;
    call->size = size;
    reply_value(call, bytes_of(""));
}

/* Starts a call that modifies an attribute, or replies with the reason why it cannot be modified. */
static struct mount_call *begin_change(struct kernel_request *req, uint64_t ino, const char *name)
{
    struct mount_call *call = mount_call_begin(req, ino, 0);
    if (!call)
        return NULL;
    enum redis_kind kind = call->inode->attr.kind;
    if (!is_known(name))
        mount_call_reply(call, -EOPNOTSUPP);
    else if (strcmp(name, XATTR_TTL) != 0 || (kind != REDIS_KIND_KEY && kind != REDIS_KIND_HASH))
        mount_call_reply(call, -EPERM);
    else if (!mount_call_may_access(call, call->inode->parent, W_OK)) /* an expiry deletes the key */
        mount_call_reply(call, -EACCES);
    else
        return call;
    return NULL;
}

static void on_expiry_set(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_INT))
        return;
    redis_index_note_write(call->fs->index, mount_call_key(call));
    if (call->ttl_ms)
        redis_expiry_update(&call->inode->expiry, call->ttl_ms, uv_now(call->fs->loop));
    mount_call_reply(call, reply->item.integer ? 0 : -ENOENT);
}

static void set_expiry(struct mount_call *call)
{
    struct redis_number ttl = redis_number(call->ttl_ms);
    if (call->inode->is_unlinked)
        mount_call_reply(call, -ENOENT);
    else
        mount_call_send(call, COMMAND("PEXPIRE", mount_call_key(call), bytes_of(ttl.text)), REDIS_SEND_ONCE,
                        on_expiry_set);
}

/* A file that is being written may have no key yet. */
static void store_draft(struct mount_call *call) { mount_call_store(call, redis_inode_draft(call->inode), set_expiry); }

/* Accepts one final newline. */
static bool parse_seconds(struct bytes value, int64_t *ret_ms)
{
    char text[24], *end;
    value.len -= value.len && value.data[value.len - 1] == '\n';
    if (value.len == 0 || value.len >= sizeof text)
        return false;
    memcpy(text, value.data, value.len);
    text[value.len] = '\0';
    long long seconds = strtoll(text, &end, 10);
    if (end != text + value.len || seconds > INT64_MAX / 2000)
        return false;
    *ret_ms = seconds > 0 ? seconds * 1000 : 0;
    return true;
}

void redis_op_setxattr(struct kernel_request *req, uint64_t ino, const char *name, const char *value, size_t size,
                       int flags)
{
    (void)flags;
    struct mount_call *call = begin_change(req, ino, name);
    if (call && !parse_seconds(bytes_make(value, size), &call->ttl_ms))
        mount_call_reply(call, -EINVAL);
    else if (call)
        mount_call_lock(call, call->inode, store_draft);
}

static void on_persisted(struct mount_call *call, const struct redis_reply *reply)
{
    if (!mount_call_expect(call, reply, RESP_TYPE_INT))
        return;
    redis_expiry_update(&call->inode->expiry, REDIS_TTL_PERMANENT, uv_now(call->fs->loop));
    mount_call_note_persist(call);
    mount_call_reply(call, reply->item.integer ? 0 : -ENODATA);
}

static void persist(struct mount_call *call)
{
    if (call->inode->is_unlinked)
        mount_call_reply(call, -ENODATA);
    else
        mount_call_send(call, COMMAND("PERSIST", mount_call_key(call)), REDIS_SEND_ONCE, on_persisted);
}

void redis_op_removexattr(struct kernel_request *req, uint64_t ino, const char *name)
{
    struct mount_call *call = begin_change(req, ino, name);
    if (call)
        mount_call_lock(call, call->inode, persist);
}
