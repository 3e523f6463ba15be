/* The request and reply of the operation `register`, with which a node reads or updates a compare-and-swap record that
 * the sentinels keep, such as a shard's membership (sentinel/core/registers.h), and their encoding (peer_codec.h).
 */
#ifndef KV_TOPOLOGY_REGISTER_VALUE_H
#define KV_TOPOLOGY_REGISTER_VALUE_H

#include "kvcore/base/buf.h"
#include "kvcore/base/limits.h"
#include "kvcore/topology/member_address.h"

struct register_value {
    uint64_t version;   /* increases with each write; 0 if the register is empty */
    uint64_t request;   /* a random number by which the writer recognizes its own value */
    struct bytes bytes; /* at most REGISTER_VALUE_BYTES_MAX; borrowed */
};

/* A read, or a compare-and-swap if value.version > 0. */
struct register_request {
    uint64_t registers_id; /* the sentinel rejects the request if its registers have another id; 0 matches any */
    char name[REGISTER_NAME_BYTES];
    uint64_t expected;
    struct register_value value;
    /* If the sender is a member of the shard `name`: its id, sent with its address in case it has moved. Otherwise
     * 0. */
    uint64_t node;
    char address[MEMBER_ADDRESS_BYTES]; /* HOST:PORT, or ":PORT" for the request's source host */
};

/* Returns whether the name has 1 to 63 letters, digits, '-', '_' and '.', and begins with a letter or a digit. */
bool register_name_is_valid(struct bytes name);

/* Each function appends to `out`, and returns -ENOMEM on failure. */
int register_value_encode(struct buf *out, const struct register_value *value);
int register_request_encode(struct buf *out, const struct register_request *request);

/* Each function returns 0, or -EPROTO for malformed bytes, an invalid name, a value that is too long, or a
 * compare-and-swap that does not increase the version. The decoded value borrows from `bytes`. */
int register_value_decode(struct bytes bytes, struct register_value *ret_value);
int register_request_decode(struct bytes bytes, struct register_request *ret_request);

/* How long a change of a register may wait for slow disks. */
enum { REGISTER_SLOW_DISK_MS = 15000 };

#endif
