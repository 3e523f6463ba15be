/* The commands that set and report expiry times. A key also expires with any directory above it. TTL and its variants
 * report that, but the other commands see and change only the key's own expiry. */
#include "kvcore/store/redis/expiry.h"

#include "kvcore/store/redis/handlers.h"
#include "kvcore/store/redis/value.h"

#include <stdckdint.h>

enum { NS_PER_MS = 1000000 };

static const int64_t last_unix_ms = 8835955200000; /* 2250-01-01 */

static int64_t unix_ms_of(const struct exec *exec, int64_t expiry_ns)
{
    return (expiry_ns + exec->store->expiry_clock.wall_offset_ns) / NS_PER_MS;
}

int redis_parse_expiry(struct redis_call *call, struct bytes text, unsigned flags, int64_t *ret_expires_ns)
{
    const struct exec *exec = call->exec;
    int64_t ms, now_ms = unix_ms_of(exec, exec->expiry_now_ns);
    int rc = redis_parse_integer(call, text, &ms);
    if (rc < 0)
        return rc;
    if ((flags & REDIS_TIME_POSITIVE && ms <= 0) || ckd_mul(&ms, ms, flags & REDIS_TIME_MS ? 1 : 1000) ||
        ckd_add(&ms, ms, flags & REDIS_TIME_UNIX ? 0 : now_ms))
        return redis_fail(call, "ERR invalid expire time in '%s' command", call->spec->name);
    ms = ms < now_ms ? now_ms : ms < last_unix_ms ? ms : last_unix_ms;
    *ret_expires_ns = exec->expiry_now_ns + (ms - now_ms) * NS_PER_MS;
    return 0;
}

/* The other commands count in seconds from now. */
static const uint8_t time_flags[RESP_CMD_COUNT] = {
    [RESP_CMD_PEXPIRE] = REDIS_TIME_MS,
    [RESP_CMD_PTTL] = REDIS_TIME_MS,
    [RESP_CMD_EXPIREAT] = REDIS_TIME_UNIX,
    [RESP_CMD_EXPIRETIME] = REDIS_TIME_UNIX,
    [RESP_CMD_PEXPIREAT] = REDIS_TIME_MS | REDIS_TIME_UNIX,
    [RESP_CMD_PEXPIRETIME] = REDIS_TIME_MS | REDIS_TIME_UNIX,
};

struct expire_conditions {
    bool nx, xx, gt, lt;
};

/* Parses the options NX, XX, GT and LT. Returns 0, or fails the command if they conflict. For an unknown option it
 * appends the error itself and returns 1, because redis_fail would escape the bytes that Redis echoes. */
static int parse_conditions(struct redis_call *call, struct expire_conditions *conditions)
{
    for (const struct bytes *arg = call->argv + 3; arg < call->argv + call->argc; arg++) {
        bool *condition = resp_arg_is(*arg, "nx")   ? &conditions->nx
                          : resp_arg_is(*arg, "xx") ? &conditions->xx
                          : resp_arg_is(*arg, "gt") ? &conditions->gt
                          : resp_arg_is(*arg, "lt") ? &conditions->lt
                                                    : NULL;
        if (!condition) {
            resp_write_error(&call->out, "ERR Unsupported option %.*s", (int)arg->len, arg->data);
            return 1;
        }
        *condition = true;
    }

    if (conditions->nx && (conditions->xx || conditions->gt || conditions->lt))
        return redis_fail(call, "ERR NX and XX, GT or LT options at the same time are not compatible");
    if (conditions->gt && conditions->lt)
        return redis_fail(call, "ERR GT and LT options at the same time are not compatible");
    return 0;
}

static bool conditions_hold(const struct exec *exec, const struct expire_conditions *conditions, int64_t old_ns,
                            int64_t new_ns)
{
    if (old_ns == REDIS_NO_EXPIRY)
        return !conditions->xx && !conditions->gt;
    int64_t old_ms = unix_ms_of(exec, old_ns), new_ms = unix_ms_of(exec, new_ns);
    return !conditions->nx && (!conditions->gt || new_ms > old_ms) &&
           (!conditions->lt || new_ms < old_ms || new_ns == exec->expiry_now_ns);
}

int redis_EXPIRE(struct redis_call *call)
{
    struct expire_conditions conditions = {0};
    struct redis_key key;
    int64_t expires_ns = 0;
    int rc = parse_conditions(call, &conditions);
    if (rc > 0)
        return 0;
    if (rc == 0)
        rc = redis_parse_expiry(call, call->argv[2], time_flags[call->spec->id], &expires_ns);
    if (rc == 0)
        rc = redis_key_find(call, call->paths, &key);
    if (rc < 0)
        return rc;
    bool applies = key.inode && conditions_hold(call->exec, &conditions, inode_expires_ns(key.inode), expires_ns);
    resp_write_int(&call->out, applies);
    return applies ? redis_value_expire(call, &key, expires_ns) : 0;
}

int redis_PERSIST(struct redis_call *call)
{
    struct redis_key key;
    int rc = redis_key_find(call, call->paths, &key);
    if (rc < 0)
        return rc;
    resp_write_int(&call->out, key.inode && key.inode->flags & INODE_EXPIRES);
    return key.inode ? redis_value_expire(call, &key, REDIS_NO_EXPIRY) : 0;
}

int redis_TTL(struct redis_call *call)
{
    const struct exec *exec = call->exec;
    unsigned flags = time_flags[call->spec->id];
    struct redis_key key;
    int rc = redis_value_find(call, 0, &key);
    if (rc < 0)
        return rc;
    int64_t expires_ns = key.inode ? exec_expires_ns(exec, key.inode) : REDIS_NO_EXPIRY;
    if (expires_ns == REDIS_NO_EXPIRY) {
        resp_write_int(&call->out, key.inode ? -1 : -2);
        return 0;
    }
    int64_t ms =
        flags & REDIS_TIME_UNIX ? unix_ms_of(exec, expires_ns) : (expires_ns - exec->expiry_now_ns) / NS_PER_MS;
    resp_write_int(&call->out, flags & REDIS_TIME_MS ? ms : (ms + 500) / 1000);
    return 0;
}
