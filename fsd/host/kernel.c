#include "fsd/host/kernel.h"

#include <stdio.h>
#include <string.h>

bool kernel_invalidates_negative(const char *release)
{
    unsigned major, minor;
    if (sscanf(release, "%u.%u", &major, &minor) != 2)
        return false;
    unsigned version = major * 1000 + minor;
    return version < 6019 || version > 7001;
}

/* Returns 0 if the setting does not exist. */
static unsigned read_setting(const char *path)
{
    unsigned value = 0;
    FILE *file = fopen(path, "re");
    if (file && fscanf(file, "%u", &value) != 1)
        value = 0;
    if (file)
        fclose(file);
    return value;
}

unsigned kernel_request_timeout(const char *setting)
{
    char path[64];
    snprintf(path, sizeof path, "/proc/sys/fs/fuse/%s", setting);
    return read_setting(path);
}

unsigned kernel_background_max(unsigned wanted)
{
    unsigned allowed = read_setting("/sys/module/fuse/parameters/max_user_bgreq");
    return allowed && allowed < wanted ? allowed : wanted;
}

static bool has_word(const char *path, const char *wanted)
{
    char word[256];
    bool is_found = false;
    FILE *file = fopen(path, "re");
    while (file && !is_found && fscanf(file, "%255s", word) == 1)
        is_found = strcmp(word, wanted) == 0;
    if (file)
        fclose(file);
    return is_found;
}

bool kernel_has_disabled(const char *path) { return has_word(path, "0"); }

/* Until a policy is loaded, the context of every process is "kernel". A container has no /sys/fs/selinux to check. */
bool kernel_has_selinux(void)
{
    return has_word("/proc/filesystems", "selinuxfs") && !has_word("/proc/self/attr/current", "kernel");
}
