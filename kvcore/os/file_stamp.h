/* Detects that a file was modified or replaced, without reading it. */
#ifndef KV_OS_FILE_STAMP_H
#define KV_OS_FILE_STAMP_H

#include <stdint.h>

/* All fields are zero if the file does not exist. */
struct file_stamp {
    uint64_t device, inode, bytes;
    int64_t changed_ns; /* ctime, which unlike mtime cannot be set back */
};

/* Updates the stamp from the file, following symlinks. Returns whether the stamp has changed. */
bool file_stamp_update(struct file_stamp *stamp, const char *path);

#endif
