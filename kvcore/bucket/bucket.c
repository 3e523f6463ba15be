#include "kvcore/bucket/bucket.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

enum { ID_DIGITS = 16 };

void bucket_format_name(uint64_t id, char ret_name[BUCKET_NAME_BYTES])
{
    snprintf(ret_name, BUCKET_NAME_BYTES, "%02x/%016" PRIx64, bucket_partition_of(id), id);
}

int bucket_add_listed(struct buf *ids, unsigned partition, struct bytes name)
{
    char digits[ID_DIGITS + 1] = "";
    if (name.len == ID_DIGITS)
        memcpy(digits, name.data, ID_DIGITS);
    if (strspn(digits, "0123456789abcdef") != ID_DIGITS)
        return 0;

    uint64_t id = strtoull(digits, NULL, 16);
    return bucket_partition_of(id) == partition ? buf_append(ids, &id, sizeof id) : 0;
}
