/* Converts the store's inode attributes to the struct stat and cache timeout that the kernel gets. */
#ifndef KV_FSD_CACHE_ATTR_H
#define KV_FSD_CACHE_ATTR_H

#include "kvcore/rpc/request.h"

#include <sys/stat.h>

/* Overrides for the owner, group and permissions that the mount shows (-o uid=, gid=, umask=). */
struct attr_view {
    bool has_uid, has_gid, has_umask;
    uid_t uid;
    gid_t gid;
    mode_t umask;
};

/* Converts nanoseconds since 1970. tv_nsec is never negative, even for earlier times. */
struct timespec attr_to_timespec(int64_t ns);
struct stat attr_to_stat(const struct kv_attr *attr, const struct attr_view *view);

/* Returns how many seconds the kernel may cache an inode's attributes and dentry: 0 unless `may_cache`, otherwise until
 * the inode expires, or indefinitely. */
double attr_timeout(const struct kv_attr *attr, bool may_cache, int64_t now_ns);

/* Returns the attributes to show for the root until a server has replied for the first time. */
struct kv_attr attr_placeholder_root(int64_t now_ns);

#endif
