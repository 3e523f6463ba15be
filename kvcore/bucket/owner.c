#include "kvcore/bucket/owner.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

void owner_encode(const struct bucket_owner *owner, char ret_text[OWNER_BYTES + 1])
{
    snprintf(ret_text, OWNER_BYTES + 1, "%016" PRIx64 " %016" PRIx64 " %016" PRIx64 "\n", owner->node, owner->shard,
             owner->epoch);
}

struct bucket_owner owner_decode(const char text[OWNER_BYTES])
{
    char copy[OWNER_BYTES + 1] = "", *at = copy;
    struct bucket_owner owner;
    memcpy(copy, text, OWNER_BYTES);
    owner.node = strtoull(at, &at, 16);
    owner.shard = strtoull(at, &at, 16);
    owner.epoch = strtoull(at, &at, 16);

    owner_encode(&owner, copy);
    return memcmp(copy, text, OWNER_BYTES) == 0 ? owner : (struct bucket_owner){0};
}

bool owner_equal(const struct bucket_owner *a, const struct bucket_owner *b)
{
    return a->node == b->node && a->shard == b->shard && a->epoch == b->epoch;
}

bool owner_yields_to(const struct bucket_owner *owner, const struct bucket_owner *self)
{
    if (owner->shard && owner->shard == self->shard)
        return owner->epoch <= self->epoch;

    /* The owner keeps the bucket when it gets its first replica, or leaves its shard. */
    return owner->node == 0 || owner->node == self->node;
}
