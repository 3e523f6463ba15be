/* Counts the Redis commands that a host rejects as unknown, by name. Some client libraries hide that error from the
 * application, so the operator has to learn of it from the server. No I/O.
 */
#ifndef KV_REDIS_UNKNOWN_COMMANDS_H
#define KV_REDIS_UNKNOWN_COMMANDS_H

#include "kvcore/base/bytes.h"

enum {
    UNKNOWN_COMMANDS_MAX = 64,
    UNKNOWN_COMMAND_NAME_BYTES = 48,
    UNKNOWN_COMMAND_RECENT_MS = 600000,
};

struct kv_fields;

struct unknown_command {
    char name[UNKNOWN_COMMAND_NAME_BYTES]; /* in lower case, such as "hset", "client|tracking" or "json_get" */
    uint64_t count;
    int64_t last_ms;
};

/* A zeroed struct is empty. */
struct unknown_commands {
    struct unknown_command named[UNKNOWN_COMMANDS_MAX];
    size_t named_count;
    struct unknown_command other; /* has a name that no command could have, or found the table full */
};

/* Counts a command that resp_spec_resolve has rejected, unless only its number of arguments is wrong. Returns the
 * command's name if this is its first use, for the caller to log, and otherwise NULL. */
const char *unknown_commands_add(struct unknown_commands *table, const struct bytes *args, size_t count,
                                 int64_t now_ms);

/* Libraries try subcommands of CLIENT when they connect, and work without them, so those cause no warning. */
bool unknown_command_is_optional(const char *name);

void unknown_commands_add_info(const struct unknown_commands *table, int64_t now_ms, struct kv_fields *fields);

#endif
