#include "fsd/host/kernel.h"

#include "fsd/host/proc.h"

#include <stdio.h>
#include <string.h>

/* Returns 6001 for Linux 6.1, and 0 if the release cannot be parsed. */
static unsigned parse_version(const char *release)
{
    unsigned major, minor;
    return sscanf(release, "%u.%u", &major, &minor) == 2 ? major * 1000 + minor : 0;
}

bool kernel_invalidates_negative(const char *release)
{
    unsigned version = parse_version(release);
    return version && (version < 6019 || version > 7001);
}

bool kernel_limits_read_to_first_size(const char *release)
{
    unsigned version = parse_version(release);
    return !version || version > 6018;
}

/* Returns 0 if the setting does not exist. */
static unsigned read_setting(const char *dir, const char *name)
{
    char text[32];
    unsigned value;
    proc_read(text, sizeof text, "%s/%s", dir, name);
    return sscanf(text, "%u", &value) == 1 ? value : 0;
}

unsigned kernel_request_timeout(const char *setting) { return read_setting("/proc/sys/fs/fuse", setting); }

unsigned kernel_background_max(unsigned wanted)
{
    unsigned allowed = read_setting("/sys/module/fuse/parameters", "max_user_bgreq");
    return allowed && allowed < wanted ? allowed : wanted;
}

bool kernel_has_disabled(const char *path)
{
    char text[32];
    return proc_read(text, sizeof text, "%s", path) > 0 && strcmp(text, "0\n") == 0;
}

/* Until a policy is loaded, the context of every process is "kernel". A container has no /sys/fs/selinux to check. */
bool kernel_has_selinux(void)
{
    char types[4096], context[256];
    proc_read(types, sizeof types, "/proc/filesystems");
    proc_read(context, sizeof context, "/proc/self/attr/current");
    context[strcspn(context, "\n")] = '\0';
    return strstr(types, "\tselinuxfs\n") && strcmp(context, "kernel") != 0;
}
