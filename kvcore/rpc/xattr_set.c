#include "kvcore/rpc/xattr_set.h"

#include "kvcore/base/varint.h"
#include "kvcore/tls/digest.h"

enum { HEADER_BYTES = 1 + sizeof(uint32_t) };

static_assert(XATTR_NAME_BYTES_MAX <= UINT8_MAX, "a name's length fits in one byte");

int xattr_set_append(struct buf *set, struct bytes name, struct bytes value)
{
    int rc = buf_reserve(set, HEADER_BYTES + name.len + value.len);
    if (rc < 0)
        return rc;

    char *at = set->data + set->len;
    at[0] = (char)name.len;
    put_u32(at + 1, (uint32_t)value.len);
    memcpy(at + HEADER_BYTES, name.data, name.len);
    if (value.len)
        memcpy(at + HEADER_BYTES + name.len, value.data, value.len);
    set->len += HEADER_BYTES + name.len + value.len;
    return 0;
}

bool xattr_set_next(struct bytes *rest, struct bytes *ret_name, struct bytes *ret_value)
{
    if (rest->len < HEADER_BYTES)
        return false;
    size_t name_len = (uint8_t)rest->data[0];
    size_t value_len = get_u32(rest->data + 1);
    uint64_t len = (uint64_t)HEADER_BYTES + name_len + value_len;
    if (len > rest->len)
        return false;

    *ret_name = bytes_make(rest->data + HEADER_BYTES, name_len);
    *ret_value = bytes_make(rest->data + HEADER_BYTES + name_len, value_len);
    *rest = bytes_make(rest->data + len, rest->len - (size_t)len);
    return true;
}

struct kv_xattr_digest xattr_set_digest(struct bytes set)
{
    struct kv_xattr_digest digest = {0};
    unsigned char whole[DIGEST_SHA256_BYTES];
    if (digest_sha256(set, whole))
        memcpy(digest.words, whole, sizeof digest.words);
    return digest;
}
