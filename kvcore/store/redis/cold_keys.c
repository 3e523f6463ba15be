#include "kvcore/store/redis/cold_keys.h"

#include "kvcore/base/error.h"
#include "kvcore/store/exec/store_tier.h"
#include "kvcore/store/redis/key.h"

#include <sys/param.h>

enum { FETCHED_BYTES_MAX = 32 << 20 }; /* for one request */

static bool may_read_value(const struct redis_call *call)
{
    static const bool reads_value[RESP_CMD_COUNT] = {
        [RESP_CMD_GET] = true,     [RESP_CMD_GETSET] = true,     [RESP_CMD_GETDEL] = true,   [RESP_CMD_GETEX] = true,
        [RESP_CMD_DELIFEQ] = true, [RESP_CMD_MGET] = true,       [RESP_CMD_GETRANGE] = true, [RESP_CMD_SUBSTR] = true,
        [RESP_CMD_LCS] = true,     [RESP_CMD_INCR] = true,       [RESP_CMD_DECR] = true,     [RESP_CMD_INCRBY] = true,
        [RESP_CMD_DECRBY] = true,  [RESP_CMD_INCRBYFLOAT] = true};
    for (size_t i = 3; call->spec->id == RESP_CMD_SET && i < call->argc; i++)
        if (resp_arg_is(call->argv[i], "get") || resp_arg_is(call->argv[i], "ifeq"))
            return true;
    return reads_value[call->spec->id] || call->spec->flags & RESP_SCRIPT;
}

static void read_extents(const struct inode *file)
{
    const struct cold *cold = inode_cold(file);
    struct bytes piece;
    uint64_t bytes;
    for (size_t i = 0; i < cold->count; i++)
        tree_value(file, cold->extents[i].offset, 1, &piece, 1, &bytes);
}

int redis_fetch_cold_keys(struct redis_call *call)
{
    struct exec *exec = call->exec;
    struct cold_table *table = &exec->tree->cold;
    if (!table->objects.count || !may_read_value(call))
        return 0;

    uint64_t bytes_max = MIN(store_tier_reserve_bytes(exec->store), FETCHED_BYTES_MAX);
    for (size_t i = 0; i < call->path_count; i++) {
        struct redis_key key;
        int rc = redis_key_find(call, &call->paths[i], &key);
        exec->reply->error = 0; /* the command reports a bad key when it runs */
        uint64_t bytes = rc == 0 && key.inode ? inode_cold_bytes(key.inode) : 0;
        if (bytes == 0 || bytes > bytes_max - call->fetched_bytes)
            continue;

        int before = table->read_error;
        read_extents(key.inode);
        if (table->read_error == -EIO)
            table->read_error = before;
        call->fetched_bytes += bytes;
    }
    return table->read_error;
}

int redis_fail_cold_read(struct redis_call *call)
{
    struct exec *exec = call->exec;
    int rc = exec->tree->cold.read_error;
    if (!exec->changed)
        return rc; /* the error stays set, so the whole request waits or fails */

    exec->tree->cold.read_error = 0;
    exec->reply->error = 0;
    if (rc == -EIO)
        return redis_fail(call, "ERR the value is in the bucket, and cannot be read; see `kv info bucket`");
    return redis_fail(call, "ERR the value is in the bucket, and a request cannot wait for it after its first write; "
                            "declare its key, or read it first");
}
