/* A directory is on a mount of this store if the store has a node with its inode number as id and with the same btime.
 * The mount is recognized by an xattr that only kvfs has. */
#include "kvcore/cli/copy/self_copy.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/xattr.h>

uint64_t own_mount_id(struct tool *tool, const char *path)
{
    struct statx there;
    if (getxattr(path, "user.kv.version", NULL, 0) < 0 || statx(AT_FDCWD, path, 0, STATX_INO | STATX_BTIME, &there) < 0)
        return 0;
    struct kv_request stat = {.op = KV_OP_STAT, .node = kv_ref_id(there.stx_ino)};
    const struct kv_reply *reply = tool_call(tool, &stat);
    int64_t born_ns = there.stx_btime.tv_sec * 1000000000 + there.stx_btime.tv_nsec;
    return reply->error == 0 && reply->attr.btime_ns == born_ns ? there.stx_ino : 0;
}
