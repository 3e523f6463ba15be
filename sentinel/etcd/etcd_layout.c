#include "sentinel/etcd/etcd_layout.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

void etcd_layout_init(struct etcd_layout *layout, const char *prefix)
{
    size_t len = strlen(prefix);
    snprintf(layout->prefix, sizeof layout->prefix, "%s%s", prefix, len && prefix[len - 1] == '/' ? "" : "/");
    snprintf(layout->id_key, sizeof layout->id_key, "%sid", layout->prefix);
    snprintf(layout->sentinels_key, sizeof layout->sentinels_key, "%ssentinels", layout->prefix);
}

void etcd_layout_register_key(const struct etcd_layout *layout, uint64_t id, const char *name,
                              char ret_key[ETCD_KEY_BYTES])
{
    snprintf(ret_key, ETCD_KEY_BYTES, "%sregisters/%016" PRIx64 "/%s", layout->prefix, id, name);
}

void etcd_layout_encode_id(uint64_t id, char ret_text[ETCD_ID_BYTES])
{
    snprintf(ret_text, ETCD_ID_BYTES, "%016" PRIx64, id);
}

uint64_t etcd_layout_decode_id(struct bytes bytes)
{
    char text[ETCD_ID_BYTES] = "";
    if (bytes.len != ETCD_ID_BYTES - 1)
        return 0;
    memcpy(text, bytes.data, bytes.len);
    return strspn(text, "0123456789abcdef") == bytes.len ? strtoull(text, NULL, 16) : 0;
}

bool etcd_layout_is_address(struct bytes address)
{
    for (size_t i = 0; i < address.len; i++)
        if (address.data[i] <= ' ' || address.data[i] > '~' || address.data[i] == ',')
            return false;
    return address.len && address.len < MEMBER_ADDRESS_BYTES && memchr(address.data, ':', address.len);
}

int etcd_layout_encode_sentinels(struct buf *out, const struct sentinel_list *list)
{
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < list->count; i++)
        rc = buf_printf(out, "%s%s", i ? "," : "", list->addresses[i]);
    return rc;
}

int etcd_layout_decode_sentinels(struct bytes bytes, struct sentinel_list *ret_list)
{
    struct sentinel_list list = {0};
    for (size_t at = 0; at < bytes.len;) {
        const char *comma = memchr(bytes.data + at, ',', bytes.len - at);
        struct bytes address = bytes_make(bytes.data + at, (comma ? (size_t)(comma - bytes.data) : bytes.len) - at);
        if (list.count == SENTINELS_MAX || !etcd_layout_is_address(address))
            return -EPROTO;
        memcpy(list.addresses[list.count++], address.data, address.len);
        at += address.len + 1;
    }
    if (!list.count)
        return -EPROTO;
    *ret_list = list;
    return 0;
}
