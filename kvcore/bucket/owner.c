#include "kvcore/bucket/owner.h"

#include "kvcore/bucket/bucket.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum field { FIELD_NODE, FIELD_SHARD, FIELD_EPOCH, FIELD_SERIES, FIELDS };

void owner_encode(const struct bucket_owner *owner, unsigned series, char ret_text[OWNER_BYTES + 1])
{
    snprintf(ret_text, OWNER_BYTES + 1, "%016" PRIx64 " %016" PRIx64 " %016" PRIx64 " %016x\n", owner->node,
             owner->shard, owner->epoch, series);
}

static uint64_t decode_field(const char text[OWNER_BYTES], enum field field)
{
    char digits[OWNER_BYTES / FIELDS] = "";
    memcpy(digits, text + field * sizeof digits, sizeof digits - 1);
    return strtoull(digits, NULL, 16);
}

struct bucket_owner owner_decode(const char text[OWNER_BYTES])
{
    const struct bucket_owner owner = {.node = decode_field(text, FIELD_NODE),
                                       .shard = decode_field(text, FIELD_SHARD),
                                       .epoch = decode_field(text, FIELD_EPOCH)};

    char copy[OWNER_BYTES + 1];
    owner_encode(&owner, owner_decode_series(text), copy);
    return memcmp(copy, text, OWNER_BYTES) == 0 ? owner : (struct bucket_owner){0};
}

unsigned owner_decode_series(const char text[OWNER_BYTES])
{
    return (unsigned)(decode_field(text, FIELD_SERIES) % BUCKET_SERIES_COUNT);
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
