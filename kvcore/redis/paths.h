/* A list of the paths of Redis keys, and the `resp` request that carries them. Does no I/O. */
#ifndef KV_REDIS_PATHS_H
#define KV_REDIS_PATHS_H

#include "kvcore/base/zero.h"
#include "kvcore/resp/spec.h"
#include "kvcore/rpc/request.h"

/* A zeroed struct is an empty list. */
struct redis_paths {
    struct buf refs; /* array of struct kv_ref; only the lengths are valid until redis_paths_refs */
    struct buf text; /* the paths, back to back */
};

void redis_paths_close(struct redis_paths *paths);

static inline size_t redis_paths_count(const struct redis_paths *paths)
{
    return paths->refs.len / sizeof(struct kv_ref);
}

/* Appends the paths of a command's keys. `other_bytes` is the size of the rest of the request that will carry the list.
 * If a key is too long or the request would exceed a limit, writes an error reply and returns false, with the list
 * unchanged. */
bool redis_paths_add(struct redis_paths *paths, const struct resp_spec *spec, const struct bytes *args, size_t count,
                     uint32_t database, size_t other_bytes, struct resp_writer *errors);

/* Keeps only the first `count` paths. */
void redis_paths_truncate(struct redis_paths *paths, size_t count);

/* Returns the paths, which are valid until the list changes. */
const struct kv_ref *redis_paths_refs(struct redis_paths *paths);

/* Like redis_paths_refs, but returns only the paths from index `first` on, in time proportional to their number. */
const struct kv_ref *redis_paths_refs_from(struct redis_paths *paths, size_t first);

/* Returns the first path, or empty bytes if there is none. */
struct bytes redis_paths_first(const struct redis_paths *paths);

/* Initializes a request for encoded commands, without its paths. */
static inline void redis_request_init(struct kv_request *request, bool may_write, struct bytes commands,
                                      uint32_t database, bool is_resp3)
{
    zero_struct(request, sizeof *request);
    request->op = may_write ? KV_OP_RESP : KV_OP_RESP_READ;
    request->value = commands;
    request->database = database;
    request->resp_flags = is_resp3 ? KV_RESP_3 : 0;
}

#endif
