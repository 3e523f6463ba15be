/* Tells whether a file has changed or was replaced, without reading it. */
#ifndef KV_OS_FILE_STAMP_H
#define KV_OS_FILE_STAMP_H

#include <stdbool.h>
#include <stdint.h>

/* Zeroed: there is no such file. */
struct file_stamp {
    uint64_t device, inode, bytes;
    int64_t changed_ns; /* its ctime, which unlike mtime no program can set back */
};

/* Makes the stamp that of the file as it is now. True: it was another. Symlinks are followed. */
bool file_stamp_renew(struct file_stamp *stamp, const char *path);

#endif
