/* Remembers under which path each node with several names was met first. */
#ifndef KV_CLI_COPY_ID_PATHS_H
#define KV_CLI_COPY_ID_PATHS_H

#include <stdint.h>

struct id_paths {
    void *root; /* tsearch(3) */
};

/* Returns the path under which this node (of this device) was met first. NULL: it is new, and a copy of `path` is
 * remembered. Without memory for that, the node's names become separate files. */
const char *id_paths_meet(struct id_paths *paths, uint64_t device, uint64_t id, const char *path);
void id_paths_close(struct id_paths *paths);

#endif
