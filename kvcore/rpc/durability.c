#include "kvcore/rpc/durability.h"

#include <stddef.h>

const char *const durability_names[] = {"memory", "written", "replicated", "synced", NULL};

bool durability_parse(struct bytes name, enum durability *ret_level)
{
    for (int level = 0; durability_names[level]; level++)
        if (bytes_equal(name, bytes_of(durability_names[level]))) {
            *ret_level = (enum durability)level;
            return true;
        }
    return false;
}
