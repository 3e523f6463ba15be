/* The Redis commands that concern a server and not its keys: INFO, ROLE, CONFIG, CLIENT, SLOWLOG, CLUSTER and a few
 * others. They are translated into native operations such as `info` and `clients`, which the host executes on its
 * ordinary path. A user's permissions therefore apply unchanged, and all hosts share the translation.
 */
#ifndef KV_REDIS_ADMIN_H
#define KV_REDIS_ADMIN_H

#include "kvcore/redis/redis_conn.h"
#include "kvcore/resp/spec.h"

struct kv_fields;

/* Executes a command by writing its reply or starting a task. Returns false if it is not one of these commands. */
bool redis_admin_execute(struct redis_conn *redis, const struct resp_spec *spec, const struct bytes *args, size_t count,
                         struct resp_writer *writer);

/* Adds the fields that a Redis client has in its row of the operation `clients`. */
void redis_add_client_fields(const struct redis_conn *redis, struct kv_fields *fields);

#endif
