#include "kvcore/config/credential.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

const char *credential_path(const char *path, char ret_copy[PATH_MAX])
{
    const char *directory = getenv("CREDENTIALS_DIRECTORY"), *name = strrchr(path, '/');
    if (!directory || !name || access(path, R_OK) == 0 || errno != EACCES)
        return path;
    const char *parent = name;
    while (parent > path && parent[-1] != '/')
        parent--;
    int len = snprintf(ret_copy, PATH_MAX, "%s/%.*s_%s", directory, (int)(name - parent), parent, name + 1);
    return len < PATH_MAX && access(ret_copy, R_OK) == 0 ? ret_copy : path;
}
