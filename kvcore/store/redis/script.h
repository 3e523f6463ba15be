/* Runs a Lua script in the sandbox, and converts between Lua's values and RESP as Redis does. Knows nothing of keys.
 * Internal to the store. */
#ifndef KV_STORE_REDIS_SCRIPT_H
#define KV_STORE_REDIS_SCRIPT_H

#include "kvcore/resp/writer.h"

enum { SCRIPT_REPLY_BYTES_MAX = 32 << 20 };

struct script_engine;

struct script_request {
    struct bytes source;
    bool only_compiles; /* the reply is then the digest */
    const struct bytes *keys, *args;
    size_t key_count, arg_count;
    uint64_t reply_bytes_max;
    /* Executes a command and appends its reply to `out`. A negative result ends the script; pcall cannot catch it. */
    int (*on_command)(void *user, const struct bytes *argv, size_t argc, struct resp_writer *out);
    void *user;
};

/* Returns NULL if out of memory. */
struct script_engine *script_engine_new(void);
/* Accepts NULL. */
void script_engine_free(struct script_engine *engine);

/* Appends one reply, which is an error if the script has failed, and returns 0. Or returns the negative result of
 * on_command. Sets *ret_cpu_us in both cases. */
int script_run(struct script_engine *engine, const struct script_request *request, struct resp_writer *out,
               int64_t *ret_cpu_us);

#endif
