#include "kvcore/config/credential.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

const char *credential_path(const char *path, char ret_passed[PATH_MAX])
{
    const char *passed = getenv("CREDENTIALS_DIRECTORY"), *name = strrchr(path, '/');
    if (!passed || !name || access(path, R_OK) == 0 || errno != EACCES)
        return path;
    const char *folder = name;
    while (folder > path && folder[-1] != '/')
        folder--;
    int len = snprintf(ret_passed, PATH_MAX, "%s/%.*s_%s", passed, (int)(name - folder), folder, name + 1);
    return len < PATH_MAX && access(ret_passed, R_OK) == 0 ? ret_passed : path;
}
