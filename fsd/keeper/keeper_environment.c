#include "fsd/keeper/keeper_environment.h"

#include <limits.h>
#include <stdio.h>
#include <string.h>

static bool has_prefix(const char *text, const char *prefix) { return strncmp(text, prefix, strlen(prefix)) == 0; }

/* ld.so(8) has the two special cases. */
static const char *find_separators(const char *variable)
{
    if (has_prefix(variable, "LD_LIBRARY_PATH="))
        return ":;";
    if (has_prefix(variable, "LD_PRELOAD="))
        return ": ";
    return ":";
}

static bool is_inside(const struct mountpoint_set *mounts, const char *text, size_t len)
{
    char path[PATH_MAX];
    if (len >= sizeof path)
        return false; /* the kernel would reject it */
    snprintf(path, sizeof path, "%.*s", (int)len, text);
    return mountpoint_set_contains(mounts, path);
}

static void filter_list(char *list, const char *separators, const struct mountpoint_set *mounts)
{
    for (char *element = list; *element;) {
        size_t len = strcspn(element, separators);
        char *next = element[len] ? element + len + 1 : element + len;
        if (!is_inside(mounts, element, len)) {
            element = next;
            continue;
        }
        if (!element[len] && element > list)
            element--; /* a trailing separator would stand for the working directory */
        memmove(element, next, strlen(next) + 1);
    }
}

void keeper_environment_filter(char **environment, const struct mountpoint_set *mounts)
{
    for (char **variable = environment; *variable; variable++) {
        char *equals = strchr(*variable, '=');
        if (!equals)
            continue;
        if (has_prefix(*variable, "KV_"))
            continue; /* kvfs checks its own paths, and kv://HOST must survive a mount at /kv */
        filter_list(equals + 1, find_separators(*variable), mounts);
        filter_list(equals + 1, "", mounts); /* a single path may contain a colon */
    }
}
