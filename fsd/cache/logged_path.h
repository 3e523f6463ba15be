/* Finds the path of an inode for a log message, from the recorded dentries. */
#ifndef KV_FSD_CACHE_LOGGED_PATH_H
#define KV_FSD_CACHE_LOGGED_PATH_H

#include "fsd/cache/dentries.h"

enum { LOGGED_PATH_BYTES = 400 };

/* A path that is built from its end. */
struct logged_path {
    char text[LOGGED_PATH_BYTES];
    size_t start;
    uint64_t dir; /* the parent directory of the first name, or 0 if this step added no name */
};

/* Returns the last known path below the mount point. It starts with "..." if a name is unknown or does not fit. */
const char *logged_path_find(const struct dentries *dentries, uint64_t id, struct logged_path *path);

/* Like logged_path_find, but with the names unchanged and a '/' before each. Returns NULL if no name is known. */
char *logged_path_find_raw(const struct dentries *dentries, uint64_t id, struct logged_path *path);

/* Writes the whole path for use in a system call, such as "./dir/name". Writes "" if a name is unknown or too long. */
void logged_path_find_relative(const struct dentries *dentries, uint64_t id, char *out, size_t out_bytes);

#endif
