#include "kvcore/os/file_stamp.h"

#include <string.h>
#include <sys/stat.h>

bool file_stamp_update(struct file_stamp *stamp, const char *path)
{
    struct stat found;
    struct file_stamp before = *stamp;
    *stamp = (struct file_stamp){0};
    if (stat(path, &found) == 0)
        *stamp = (struct file_stamp){found.st_dev, found.st_ino, (uint64_t)found.st_size,
                                     found.st_ctim.tv_sec * 1000000000ll + found.st_ctim.tv_nsec};
    return memcmp(&before, stamp, sizeof before) != 0;
}
