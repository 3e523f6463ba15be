/* The commands that remove or describe keys, whatever their values. */
#include "kvcore/store/ops/integer.h"
#include "kvcore/store/redis/handlers.h"
#include "kvcore/store/redis/value.h"

enum { EMBSTR_BYTES_MAX = 44 }; /* the longest value for which Redis reports the encoding "embstr" */

/* A path that cannot be resolved, such as a loop of symlinks, counts as missing, so that DEL does not stop halfway. */
int redis_DEL(struct redis_call *call)
{
    struct redis_key key;
    int64_t count = 0;
    for (size_t i = 0; i < call->path_count; i++) {
        if (redis_key_find(call, &call->paths[i], &key) < 0 || !key.inode) {
            call->exec->reply->error = 0;
            continue;
        }
        int rc = redis_key_remove(call, &key);
        if (rc < 0)
            return rc;
        count++;
    }
    resp_write_int(&call->out, count);
    return 0;
}

/* Also TOUCH: unlike EXISTS, it counts as a use for eviction. */
int redis_EXISTS(struct redis_call *call)
{
    struct redis_key key;
    int64_t count = 0;
    for (size_t i = 0; i < call->path_count; i++) {
        int rc = redis_value_find(call, i, &key);
        if (rc < 0)
            return rc;
        count += key.inode != NULL;
    }
    resp_write_int(&call->out, count);
    return 0;
}

int redis_TYPE(struct redis_call *call)
{
    struct redis_key key;
    int rc = redis_value_find(call, 0, &key);
    if (rc == 0)
        resp_write_simple(&call->out, key.inode ? "string" : "none");
    return rc;
}

static void write_encoding(struct resp_writer *out, const struct inode *file)
{
    char text[INTEGER_BYTES];
    int64_t number;
    uint64_t size = inode_size(file);
    if (size <= sizeof text)
        redis_copy_range(file, 0, size, text);
    bool is_integer = size <= sizeof text && resp_parse_int(bytes_make(text, size), &number);
    resp_write_text(out, is_integer ? "int" : size <= EMBSTR_BYTES_MAX ? "embstr" : "raw");
}

/* OBJECT ENCODING, OBJECT REFCOUNT, and the reply to MEMORY USAGE. */
int redis_OBJECT(struct redis_call *call)
{
    struct redis_key key;
    int rc = redis_key_find(call, call->paths, &key);
    if (rc < 0 || !key.inode)
        resp_write_null(&call->out);
    else if (call->spec->id == RESP_CMD_OBJECT_ENCODING)
        write_encoding(&call->out, key.inode);
    else if (call->spec->id == RESP_CMD_OBJECT_REFCOUNT)
        resp_write_int(&call->out, 1);
    else
        resp_write_int(&call->out, (int64_t)inode_memory_bytes(key.inode));
    return rc;
}

/* As in Redis, SAMPLES does not matter for a string. */
int redis_MEMORY_USAGE(struct redis_call *call)
{
    for (size_t at = 3; at < call->argc; at += 2) {
        int64_t samples;
        if (!resp_arg_is(call->argv[at], "samples") || at + 1 == call->argc)
            return redis_fail_syntax(call);
        int rc = redis_parse_integer(call, call->argv[at + 1], &samples);
        if (rc < 0 || samples < 0)
            return rc < 0 ? rc : redis_fail_syntax(call);
    }
    return redis_OBJECT(call);
}

/* Reaches the store only in a transaction, whose later commands it affects. */
int redis_SELECT(struct redis_call *call)
{
    int64_t database;
    int rc = redis_parse_integer(call, call->argv[1], &database);
    if (rc < 0)
        return rc;
    if (database < 0 || database >= RESP_DATABASES)
        return redis_fail(call, "ERR DB index is out of range");
    call->database = (uint64_t)database;
    resp_write_ok(&call->out);
    return 0;
}
