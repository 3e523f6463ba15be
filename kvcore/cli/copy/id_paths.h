/* Detects hard links during a copy, by recording the first path under which each inode with several links was seen. */
#ifndef KV_CLI_COPY_ID_PATHS_H
#define KV_CLI_COPY_ID_PATHS_H

#include <stdint.h>

struct id_paths {
    void *root; /* tsearch(3) */
};

/* Returns the first path recorded for this device and inode id. If there is none, records a copy of `path` and returns
 * NULL. If memory runs out, nothing is recorded, and the inode's links become separate files. */
const char *id_paths_find_or_add(struct id_paths *paths, uint64_t device, uint64_t id, const char *path);
void id_paths_remove(struct id_paths *paths, uint64_t device, uint64_t id);
void id_paths_close(struct id_paths *paths);

#endif
