#include "fsd/cache/attr.h"

#include <unistd.h>

enum { STAT_BLOCK_BYTES = 512, NS_PER_S = 1000000000 };

/* st_blksize of a directory. readdir(3) uses it as its buffer size, with a minimum of 32 KiB, just as stdio and cp(1)
 * do for files. A larger buffer would be slower: the kernel requests attributes for all entries that fit in the first
 * buffer, and creating an inode takes ten times as long as listing an entry. */
enum { DIR_BLOCK_BYTES = 4096 };

/* st_blksize of an empty file, so that cp(1) and cat(1) fill it with the largest writes. Other files report less,
 * because Python allocates a buffer of that size for each file that it reads. */
enum { EMPTY_BLOCK_BYTES = 1 << 20 };

/* The kernel clamps this value to its limit. */
static const double forever_s = 1e9;

struct timespec attr_to_timespec(int64_t ns)
{
    int64_t s = ns / NS_PER_S, rest = ns % NS_PER_S;
    return (struct timespec){.tv_sec = rest < 0 ? s - 1 : s, .tv_nsec = rest < 0 ? rest + NS_PER_S : rest};
}

struct stat attr_to_stat(const struct kv_attr *attr, const struct attr_view *view)
{
    struct stat stat = {
        .st_ino = attr->id,
        .st_mode = attr->mode,
        .st_nlink = attr->nlink,
        .st_uid = view->has_uid ? view->uid : attr->uid,
        .st_gid = view->has_gid ? view->gid : attr->gid,
        .st_rdev = attr->rdev,
        .st_size = (off_t)attr->size,
        .st_blksize = S_ISDIR(attr->mode) ? DIR_BLOCK_BYTES : CHUNK_BYTES,
        .st_blocks = (blkcnt_t)((attr->stored + STAT_BLOCK_BYTES - 1) / STAT_BLOCK_BYTES),
        .st_atim = attr_to_timespec(attr->atime_ns),
        .st_mtim = attr_to_timespec(attr->mtime_ns),
        .st_ctim = attr_to_timespec(attr->ctime_ns),
    };
    if (S_ISREG(attr->mode) && !attr->size)
        stat.st_blksize = EMPTY_BLOCK_BYTES;
    if (view->has_umask)
        stat.st_mode = (attr->mode & S_IFMT) | (0777 & ~view->umask);
    return stat;
}

double attr_timeout(const struct kv_attr *attr, bool may_cache, int64_t now_ns)
{
    if (!may_cache)
        return 0;
    if (!attr->expires_ns)
        return forever_s;
    return attr->expires_ns > now_ns ? (double)(attr->expires_ns - now_ns) / NS_PER_S : 0;
}

struct kv_attr attr_placeholder_root(int64_t now_ns)
{
    return (struct kv_attr){
        .id = 1,
        .mode = S_IFDIR | 0755,
        .uid = getuid(),
        .gid = getgid(),
        .nlink = 2,
        .atime_ns = now_ns,
        .mtime_ns = now_ns,
        .ctime_ns = now_ns,
        .btime_ns = now_ns,
    };
}
