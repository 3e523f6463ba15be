/* The commands on byte ranges of a value. */
#include "kvcore/store/redis/handlers.h"
#include "kvcore/store/redis/value.h"

static uint64_t size_of(const struct redis_key *key) { return key->inode ? inode_size(key->inode) : 0; }

int redis_STRLEN(struct redis_call *call)
{
    struct redis_key key;
    int rc = redis_value_find(call, 0, &key);
    if (rc == 0)
        resp_write_int(&call->out, (int64_t)size_of(&key));
    return rc;
}

/* A negative index counts from the end. One that is before the start means the first byte, even as the last index. */
static uint64_t offset_of(int64_t index, uint64_t size)
{
    index += index < 0 ? (int64_t)size : 0;
    return index < 0 ? 0 : (uint64_t)index;
}

int redis_GETRANGE(struct redis_call *call)
{
    struct redis_key key;
    int64_t first, last;
    int rc = redis_parse_integer(call, call->argv[2], &first);
    if (rc == 0)
        rc = redis_parse_integer(call, call->argv[3], &last);
    if (rc == 0)
        rc = redis_value_find(call, 0, &key);
    if (rc < 0)
        return rc;
    uint64_t from = offset_of(first, size_of(&key)), to = offset_of(last, size_of(&key));
    if (key.inode && from <= to && !(first < 0 && first > last))
        return redis_reply_range(call, key.inode, from, to - from + 1);
    resp_write_text(&call->out, "");
    return 0;
}

/* Replies with the new size. */
static int write_range(struct redis_call *call, struct redis_key *key, uint64_t offset, struct bytes value)
{
    if (offset + value.len > REDIS_STRING_BYTES_MAX)
        return redis_fail(call, "ERR string exceeds maximum allowed size (proto-max-bulk-len)");
    int rc = key->inode && value.len == 0 ? 0 : redis_value_write(call, key, offset, value);
    if (rc == 0)
        resp_write_int(&call->out, (int64_t)size_of(key));
    return rc;
}

int redis_APPEND(struct redis_call *call)
{
    struct redis_key key;
    int rc = redis_key_find(call, call->paths, &key);
    return rc < 0 ? rc : write_range(call, &key, size_of(&key), call->argv[2]);
}

int redis_SETRANGE(struct redis_call *call)
{
    struct redis_key key;
    int64_t offset;
    int rc = redis_parse_integer(call, call->argv[2], &offset);
    if (rc == 0)
        rc = offset < 0 ? redis_fail(call, "ERR offset is out of range") : redis_key_find(call, call->paths, &key);
    if (rc < 0)
        return rc;
    if (call->argv[3].len)
        return write_range(call, &key, (uint64_t)offset, call->argv[3]);
    resp_write_int(&call->out, (int64_t)size_of(&key));
    return 0;
}
