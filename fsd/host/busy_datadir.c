#include "fsd/host/busy_datadir.h"

#include "fsd/host/mountinfo.h"

#include <limits.h>
#include <stdio.h>
#include <string.h>

static void name_of(pid_t process, char *ret_name, size_t name_bytes)
{
    char path[32];
    ret_name[0] = '\0';
    snprintf(path, sizeof path, "/proc/%d/comm", (int)process);
    FILE *file = fopen(path, "re");
    if (file && fgets(ret_name, (int)name_bytes, file))
        ret_name[strcspn(ret_name, "\n")] = '\0';
    if (file)
        fclose(file);
}

void in_use_explain(const char *store, struct errmsg *errmsg)
{
    char path[PATH_MAX], name[64];
    if (mounted_store_now(store, path, sizeof path)) {
        errmsg_append(errmsg, "; it is mounted at %s", path);
        return;
    }
    pid_t keeper = mounted_elsewhere(store, path, sizeof path);
    if (!keeper)
        return;
    name_of(keeper, name, sizeof name);
    errmsg_append(
        errmsg,
        "; it is not mounted here any more, but process %d (%s) has a copy of the mount in a mount namespace of its "
        "own: end that process, or say: nsenter -t %d -m umount %s",
        (int)keeper, name, (int)keeper, path);
}
