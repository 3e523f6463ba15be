/* A node's attributes as the kernel is shown them. */
#ifndef KV_FSD_CACHE_ATTR_H
#define KV_FSD_CACHE_ATTR_H

#include "kvcore/rpc/request.h"

#include <sys/stat.h>

/* The owner, group and umask that the user wants shown instead of the store's (-o uid=, gid=, umask=). */
struct attr_view {
    bool has_uid, has_gid, has_umask;
    uid_t uid;
    gid_t gid;
    mode_t umask;
};

/* Rounds down, also before 1970. */
struct timespec attr_to_timespec(int64_t ns);
struct stat attr_to_stat(const struct kv_attr *attr, const struct attr_view *view);

/* For how many seconds the kernel may keep a node's attributes and entry. 0 unless `may_keep`; else until the node
 * expires, or without end. */
double attr_timeout(const struct kv_attr *attr, bool may_cache, int64_t now_ns);

/* A directory to show as the root while no server has ever answered. */
struct kv_attr attr_placeholder_root(int64_t now_ns);

#endif
