#include "fsd/ops/setattr.h"

#include "fsd/fuse/abi.h"

#include <stdckdint.h>

/* Clamps a time before 1677 or after 2262 to the nearest representable one, as other file systems do (utimensat(2)). */
static int64_t to_ns(struct timespec time)
{
    int64_t ns;
    if (ckd_mul(&ns, (int64_t)time.tv_sec, 1000000000) || ckd_add(&ns, ns, time.tv_nsec))
        return time.tv_sec < 0 ? INT64_MIN : INT64_MAX;
    return ns;
}

struct kv_request setattr_request(uint64_t id, const struct stat *attr, int valid, bool drops_setid)
{
    struct kv_request request = {
        .op = KV_OP_SETATTR,
        .inode = kv_ref_id(id),
        .mode = attr->st_mode & 07777,
        .uid = attr->st_uid,
        .gid = attr->st_gid,
        .size = (uint64_t)attr->st_size,
        .atime_ns = to_ns(attr->st_atim),
        .mtime_ns = to_ns(attr->st_mtim),
    };
    if (valid & FATTR_MODE)
        request.options |= KV_OPT_MODE;
    if (valid & FATTR_UID)
        request.options |= KV_OPT_UID;
    if (valid & FATTR_GID)
        request.options |= KV_OPT_GID;
    if (valid & FATTR_SIZE)
        request.options |= KV_OPT_SIZE;
    if (valid & FATTR_ATIME_NOW)
        request.options |= KV_OPT_ATIME_NOW;
    else if (valid & FATTR_ATIME)
        request.options |= KV_OPT_ATIME;
    if (valid & FATTR_MTIME_NOW)
        request.options |= KV_OPT_MTIME_NOW;
    else if (valid & FATTR_MTIME)
        request.options |= KV_OPT_MTIME;
    if (!(valid & FATTR_MODE) && drops_setid) /* an explicit mode already determines the set-id bits */
        request.options |= KV_OPT_DROP_SETID;
    return request;
}

bool setattr_needs_owner(int valid)
{
    return valid & (FATTR_MODE | FATTR_UID | FATTR_GID) || (valid & FATTR_ATIME && !(valid & FATTR_ATIME_NOW)) ||
           (valid & FATTR_MTIME && !(valid & FATTR_MTIME_NOW));
}

bool setattr_needs_groups(const struct stat *attr, int valid)
{
    return valid & (FATTR_UID | FATTR_GID) || (valid & FATTR_MODE && attr->st_mode & S_ISGID);
}
