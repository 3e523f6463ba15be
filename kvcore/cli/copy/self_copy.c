/* A kvfs mount is recognized by an xattr that only kvfs provides. It is a mount of this store if the store has an inode
 * with the directory's inode number and the same btime. FUSE reports no btime before Linux 6.6, so the mtime
 * is compared there.
 */
#include "kvcore/cli/copy/self_copy.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <sys/xattr.h>

uint64_t self_copy_inode_id(struct cli *cli, const char *path)
{
    struct statx existing;
    if (getxattr(path, "user.kv.version", NULL, 0) < 0 ||
        statx(AT_FDCWD, path, 0, STATX_INO | STATX_BTIME | STATX_MTIME, &existing) < 0)
        return 0;
    struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_id(existing.stx_ino)};
    const struct kv_reply *reply = cli_call(cli, &stat);
    bool has_btime = existing.stx_mask & STATX_BTIME;
    struct statx_timestamp local = has_btime ? existing.stx_btime : existing.stx_mtime;
    int64_t stored_ns = has_btime ? reply->attr.btime_ns : reply->attr.mtime_ns;
    return reply->error == 0 && stored_ns == local.tv_sec * 1000000000 + local.tv_nsec ? existing.stx_ino : 0;
}
