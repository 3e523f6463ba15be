/* How the registers lie in etcd. PREFIX is the setting etcd-prefix, with a '/' at its end. Pure.
 *
 *   PREFIXid                   the registers' id, in 16 hexadecimal digits
 *   PREFIXsentinels            HOST:PORT of each sentinel, with commas between them
 *   PREFIXregisters/ID/NAME    a register: version, request and bytes (register_value_encode)
 *
 * The id is part of a register's key, so registers with a new id are empty whatever else has survived.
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
/* 0: the bytes are no id. */
uint64_t etcd_layout_decode_id(struct bytes bytes);

/* Can this stand in the list of sentinels? */
bool etcd_layout_is_address(struct bytes address);
/* Appends to `out`. -ENOMEM. */
int etcd_layout_encode_sentinels(struct buf *out, const struct sentinel_list *list);
/* -EPROTO. */
int etcd_layout_decode_sentinels(struct bytes bytes, struct sentinel_list *ret_list);

#endif
