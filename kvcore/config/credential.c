#include "kvcore/config/credential.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

static bool is_readable(int path_len, const char *path) { return path_len < PATH_MAX && access(path, R_OK) == 0; }

const char *credential_path(const char *path, char ret_copy[PATH_MAX])
{
    const char *copies = getenv("KVFS_COPIES"), *credentials = getenv("CREDENTIALS_DIRECTORY");
    const char *name = strrchr(path, '/'), *parent = name;
    if ((!copies && !credentials) || !name || access(path, R_OK) == 0 || errno != EACCES)
        return path;
    if (copies && is_readable(snprintf(ret_copy, PATH_MAX, "%s/%s", copies, path), ret_copy))
        return ret_copy;
    if (!credentials)
        return path;
    while (parent > path && parent[-1] != '/')
        parent--;
    int len = snprintf(ret_copy, PATH_MAX, "%s/%.*s_%s", credentials, (int)(name - parent), parent, name + 1);
    return is_readable(len, ret_copy) ? ret_copy : path;
}

bool credential_is_outdated(const char *path)
{
    char copy[PATH_MAX];
    struct stat original, copied;
    if (credential_path(path, copy) == path || stat(path, &original) < 0 || stat(copy, &copied) < 0)
        return false;
    return original.st_ctim.tv_sec != copied.st_ctim.tv_sec ? original.st_ctim.tv_sec > copied.st_ctim.tv_sec
                                                            : original.st_ctim.tv_nsec > copied.st_ctim.tv_nsec;
}

int credential_check_current(const char *path, struct errmsg *errmsg)
{
    if (!credential_is_outdated(path))
        return 0;
    return errmsg_set(errmsg, -ESTALE, "%s has changed, but this service reads a copy of it: run `systemctl reload`",
                      path);
}
