#include "kvcore/config/suggest.h"

#include <errno.h>

void suggest_consider_table(struct nearest *nearest, const struct setting_table *table)
{
    struct setting_ref refs[SETTINGS_MAX];
    size_t count = settings_list(table, NULL, refs);
    for (size_t i = 0; i < count; i++)
        nearest_consider(nearest, refs[i].setting->name);
}

int suggest_fail_unknown(const struct setting_table *table, const char *name, struct errmsg *errmsg)
{
    struct nearest nearest = {.word = name};
    suggest_consider_table(&nearest, table);
    if (nearest.name)
        return errmsg_set(errmsg, -EINVAL, "unknown setting '%s'; did you mean %s?", name, nearest.name);
    return errmsg_set(errmsg, -EINVAL, "unknown setting '%.80s'; `kv config get` lists the settings", name);
}
