#include "fsd/host/busy_datadir.h"

#include "fsd/host/mountinfo.h"
#include "fsd/host/proc.h"

#include <limits.h>
#include <string.h>

void busy_datadir_explain(const char *store, struct errmsg *errmsg)
{
    char path[PATH_MAX], name[64];
    if (mountinfo_search(mountinfo_find_store, store, path, sizeof path)) {
        errmsg_append(errmsg, "; it is mounted at %s", path);
        return;
    }
    pid_t process = mountinfo_find_namespace(store, path, sizeof path);
    if (!process)
        return;
    proc_read(name, sizeof name, "/proc/%d/comm", (int)process);
    name[strcspn(name, "\n")] = '\0';
    errmsg_append(errmsg,
                  "; it is no longer mounted here, but process %d (%s) has a copy of the mount in another mount "
                  "namespace: stop that process, or run: nsenter -t %d -m umount %s",
                  (int)process, name, (int)process, path);
}
