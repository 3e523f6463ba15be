/* The node ids that the kernel has for an inode.
 *
 * Each descriptor has its own value, but sendfile(2), splice(2) and private mappings use the size and the pages of the
 * kernel's inode, even with direct I/O. Descriptors whose values may differ therefore get different kernel inodes, each
 * with an *alias* of the inode as its node id. All aliases have the same st_ino.
 *
 *   LOOKUP   returns the current alias, unless a descriptor of that alias has another size
 *   OPEN     fails with ESTALE if it conflicts with a descriptor of its alias, and the kernel repeats the lookup
 *
 * The kernel repeats it only once. So for some time after a conflict, each lookup gets an alias that no other gets.
 * Rejected: doing that always. It doubles the lookups, and /proc/PID/fd would show every open file as deleted.
 */
#include "fsd/redis/ops.h"

#include "fsd/fuse/kernel_notify.h"

#include <stdlib.h>

enum { CONTENDED_MS = 10000 };

struct redis_file *redis_alias_file(const struct redis_inode *inode, uint64_t ino, pid_t thread)
{
    struct redis_file *found = NULL;
    for (struct redis_file *file = inode->files; file; file = file->next) {
        if (file->ino != ino || !file->value)
            continue;
        if (file->thread == thread)
            return file;
        found = found ? found : file;
    }
    return found;
}

/* An OPEN by a thread without a pid cannot be matched with its LOOKUP, so it must never have to fail. */
static bool needs_private_alias(const struct mount_call *call)
{
    return redis_kind_is_file(call->inode->attr.kind) &&
           (!call->thread || uv_now(call->fs->loop) < call->inode->contended_until_ms);
}

uint64_t mount_call_get_alias(struct mount_call *call, uint64_t size)
{
    struct redis_inode *inode = call->inode;
    bool is_private = needs_private_alias(call);
    if (inode->alias && redis_kind_is_file(inode->attr.kind)) {
        const struct redis_file *file = redis_alias_file(inode, (uintptr_t)inode->alias, call->thread);
        if (call->file || (file && file->value->buf.len != size))
            inode->alias = NULL;
    }
    struct redis_alias *alias = is_private ? NULL : inode->alias;
    if (!alias) {
        if (!(alias = calloc(1, sizeof *alias)))
            return 0;
        alias->inode = redis_inode_ref(inode);
        LIST_INSERT_HEAD(&call->fs->aliases, alias, link);
    }
    if (!is_private)
        inode->alias = alias;
    alias->lookups++;
    return (uintptr_t)alias;
}

void redis_alias_forget(struct redis_fs *fs, uint64_t ino, uint64_t count)
{
    struct redis_alias *alias = (struct redis_alias *)(uintptr_t)ino;
    if (ino == FUSE_ROOT_ID || (alias->lookups -= count) > 0)
        return;
    if (alias->inode->alias == alias)
        alias->inode->alias = NULL;
    redis_inodes_unref(&fs->inodes, alias->inode, 1);
    LIST_REMOVE(alias, link);
    free(alias);
}

static bool conflicts(const struct redis_file *file, int flags, const struct contents *value)
{
    if ((file->flags & O_ACCMODE) == O_WRONLY && (flags & O_ACCMODE) == O_WRONLY)
        return false;
    return redis_flags_write(file->flags) || redis_flags_write(flags) ||
           !bytes_equal(buf_bytes(&file->value->buf), buf_bytes(&value->buf));
}

/* Without a lookup, as through /proc/PID/fd, the kernel would repeat the request with the same alias. */
bool mount_call_check_alias(struct mount_call *call, int flags)
{
    struct redis_walk *walk = redis_fs_walk(call->fs, call->thread);
    if (!call->thread || call->walk.unopened_ino != call->ino)
        return true;
    if (walk->thread == call->thread)
        walk->unopened_ino = 0;
    for (const struct redis_file *file = call->inode->files; file; file = file->next) {
        if (file->ino == call->ino && conflicts(file, flags, call->value)) {
            call->inode->alias = NULL;
            call->inode->contended_until_ms = uv_now(call->fs->loop) + CONTENDED_MS;
            mount_call_reply(call, -ESTALE);
            return false;
        }
    }
    return true;
}

/* The first notification makes the kernel ignore the replies with older sizes that it has yet to process. Storing the
 * last byte raises the size, and the first short read lowers it. Both are sent only for the first descriptor: a later
 * one would cancel the effect of that read, and could block on its page. */
void mount_call_set_kernel_size(struct mount_call *call)
{
    if (!call->value || redis_alias_file(call->inode, call->ino, call->thread))
        return;
    const struct buf *value = &call->value->buf;
    kernel_notify_attrs(call->req->conn, call->ino);
    if (value->len)
        kernel_notify_store(call->req->conn, call->ino, value->len - 1, bytes_make(value->data + value->len - 1, 1));
}
