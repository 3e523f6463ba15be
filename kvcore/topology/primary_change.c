#include "kvcore/topology/primary_change.h"

#include <stdlib.h>
#include <string.h>

#define BEFORE_EPOCH " epoch "

const char *primary_change_kind(const char *event)
{
    static const char *const kinds[] = {"failover", "loss", "hand-over", "new-primary"};
    for (size_t i = 0; i < sizeof kinds / sizeof kinds[0]; i++)
        if (strcmp(event, kinds[i]) == 0)
            return kinds[i];
    return NULL;
}

static unsigned long long epoch_of(const char *text)
{
    const char *found = strstr(text, BEFORE_EPOCH);
    return found ? strtoull(found + strlen(BEFORE_EPOCH), NULL, 10) : 0;
}

bool primary_change_equal(struct primary_change a, struct primary_change b)
{
    if (strcmp(a.event, b.event) != 0 || !primary_change_kind(a.event))
        return false;
    return strcmp(a.shard, b.shard) == 0 && epoch_of(a.text) == epoch_of(b.text);
}
