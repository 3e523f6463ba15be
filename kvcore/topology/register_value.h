/* What a register holds (sentinel/core/registers.h), and how a node asks a sentinel for it: the argument and the answer
 * of the operation `register`, as bytes (peer_codec.h). Pure. */
#ifndef KV_TOPOLOGY_REGISTER_VALUE_H
#define KV_TOPOLOGY_REGISTER_VALUE_H

#include "kvcore/base/buf.h"
#include "kvcore/base/limits.h"
#include "kvcore/topology/member_address.h"

struct register_value {
    uint64_t version;   /* rises with each change; 0: the register is empty */
    uint64_t request;   /* a random number of whoever has made this value, by which it knows its own */
    struct bytes bytes; /* at most REGISTER_VALUE_BYTES_MAX; borrowed */
};

/* A get, or with value.version > 0 a compare-and-swap. */
struct register_request {
    uint64_t registers_id; /* the sentinel refuses if its registers have another id; 0: any */
    char name[REGISTER_NAME_BYTES];
    uint64_t expected;
    struct register_value value;
    /* A member of the shard of that name says where it is, in case that it has moved. 0: somebody else asks. */
    uint64_t node;
    char address[MEMBER_ADDRESS_BYTES]; /* HOST:PORT, or ":PORT" at the host that the request comes from */
};

/* A name has 1 to 63 letters, digits, '-', '_' and '.', and begins with a letter or a digit. */
bool register_name_is_valid(struct bytes name);

/* Each appends to `out`. -ENOMEM. */
int register_value_encode(struct buf *out, const struct register_value *value);
int register_request_encode(struct buf *out, const struct register_request *request);

/* Each returns 0 or -EPROTO; also for a name that is not valid, a value that is too long, and a swap whose version does
 * not rise. The value borrows from `bytes`. */
int register_value_decode(struct bytes bytes, struct register_value *ret_value);
int register_request_decode(struct bytes bytes, struct register_request *ret_request);

#endif
