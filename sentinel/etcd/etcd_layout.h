/* The etcd keys and values that store the sentinels' registers: the compare-and-swap records that hold the shard
 * memberships and the slot map. PREFIX is the setting etcd-prefix with a trailing '/'.
 *
 *    PREFIXid                   the registers' id, as 16 hexadecimal digits
 *    PREFIXsentinels            comma-separated HOST:PORT of each sentinel
 *    PREFIXregisters/ID/NAME    a register: version, request and bytes (register_value_encode)
 *
 * The id is part of every register's key, so the registers are empty under a new id even if old keys have survived.
 */
#ifndef KV_SENTINEL_ETCD_ETCD_LAYOUT_H
#define KV_SENTINEL_ETCD_ETCD_LAYOUT_H

#include "kvcore/topology/membership.h"

enum {
    ETCD_PREFIX_BYTES = 257,
    ETCD_ID_BYTES = 17,
    ETCD_KEY_BYTES = ETCD_PREFIX_BYTES + 16 + ETCD_ID_BYTES + REGISTER_NAME_BYTES,
};

struct etcd_layout {
    char prefix[ETCD_PREFIX_BYTES];
    char id_key[ETCD_KEY_BYTES], sentinels_key[ETCD_KEY_BYTES];
};

void etcd_layout_init(struct etcd_layout *layout, const char *prefix);
void etcd_layout_register_key(const struct etcd_layout *layout, uint64_t id, const char *name,
                              char ret_key[ETCD_KEY_BYTES]);

void etcd_layout_encode_id(uint64_t id, char ret_text[ETCD_ID_BYTES]);
/* Returns 0 if the bytes are not a valid id. */
uint64_t etcd_layout_decode_id(struct bytes bytes);

/* Returns whether the address can be stored in the sentinel list. */
bool etcd_layout_is_address(struct bytes address);
/* Appends the list to `out`. Returns -ENOMEM on failure. */
int etcd_layout_encode_sentinels(struct buf *out, const struct sentinel_list *list);
/* Returns -EPROTO if the list is empty or malformed. */
int etcd_layout_decode_sentinels(struct bytes bytes, struct sentinel_list *ret_list);

#endif
