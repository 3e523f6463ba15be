#include "kvcore/persist/recovery/temp_files.h"

#include "kvcore/persist/aof/corruption.h"
#include "kvcore/persist/aof/nodeconf.h"

#include <string.h>

enum { BATCH_NAMES = 16 };

struct temp_names {
    const char *prefix;
    char names[BATCH_NAMES][LOG_NAME_BYTES];
    size_t count;
};

/* Returns whether kvfs creates temporary files of this name. The directory may contain unrelated files. */
static bool is_ours(const char *name)
{
    static const char *const prefixes[] = {"snapshot-", "log-", "copy-", "cutting-", NODECONF_NAME};
    for (size_t i = 0; i < sizeof prefixes / sizeof prefixes[0]; i++)
        if (strncmp(name, prefixes[i], strlen(prefixes[i])) == 0)
            return true;
    return false;
}

static void on_name(const char *name, void *user)
{
    struct temp_names *found = user;
    size_t len = strlen(name);
    if (found->count == BATCH_NAMES || len >= LOG_NAME_BYTES || len < 4 || strcmp(name + len - 4, ".tmp") != 0 ||
        strncmp(name, found->prefix, strlen(found->prefix)) != 0 || !is_ours(name))
        return;
    memcpy(found->names[found->count++], name, len + 1);
}

void temp_files_remove(struct disk *disk, const char *prefix)
{
    struct temp_names found;
    bool more;
    do {
        found = (struct temp_names){.prefix = prefix};
        more = disk_list(disk, on_name, &found) == 0 && found.count == BATCH_NAMES;
        for (size_t i = 0; i < found.count; i++)
            more = disk_remove(disk, found.names[i]) == 0 && more;
    } while (more);
}
