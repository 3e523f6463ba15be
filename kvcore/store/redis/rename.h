/* The target key of RENAME, RENAMENX, MOVE and COPY. Internal to the store. */
#ifndef KV_STORE_REDIS_RENAME_H
#define KV_STORE_REDIS_RENAME_H

#include "kvcore/store/redis/call.h"

struct redis_target {
    struct kv_ref path;
    bool replaces; /* COPY has the option REPLACE */
    char space[KEY_BYTES_MAX];
};

static inline bool redis_is_rename(const struct resp_spec *spec)
{
    return spec->id == RESP_CMD_RENAME || spec->id == RESP_CMD_RENAMENX || spec->id == RESP_CMD_MOVE;
}

/* Parses the command's options and determines the target's path, or fails the command. A target that
 * is the source is an error. */
int redis_parse_target(struct redis_call *call, struct redis_target *ret_target);

#endif
