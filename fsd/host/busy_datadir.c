#include "fsd/host/busy_datadir.h"

#include "fsd/host/mountinfo.h"

#include <limits.h>
#include <stdio.h>
#include <string.h>

static void read_process_name(pid_t process, char *ret_name, size_t name_bytes)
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

void busy_datadir_explain(const char *store, struct errmsg *errmsg)
{
    char path[PATH_MAX], name[64];
    if (mountinfo_current_store(store, path, sizeof path)) {
        errmsg_append(errmsg, "; it is mounted at %s", path);
        return;
    }
    pid_t process = mountinfo_find_namespace(store, path, sizeof path);
    if (!process)
        return;
    read_process_name(process, name, sizeof name);
    errmsg_append(errmsg,
                  "; it is no longer mounted here, but process %d (%s) has a copy of the mount in another mount "
                  "namespace: stop that process, or run: nsenter -t %d -m umount %s",
                  (int)process, name, (int)process, path);
}
