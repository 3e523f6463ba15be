/* Shared by the files that implement admin.h. */
#ifndef KV_REDIS_ADMIN_INTERNAL_H
#define KV_REDIS_ADMIN_INTERNAL_H

#include "kvcore/redis/admin.h"
#include "kvcore/rpc/reply_copy.h"

enum { ADMIN_REQUESTS_MAX = 6 };

/* A command that is being executed. */
struct admin_call {
    struct redis_conn *redis;
    enum resp_id id;
    const struct bytes *args;
    size_t count;
    struct resp_writer *writer;
    const struct reply_copy *replies; /* for an admin_formatter: one for each request sent, even if it failed */
    size_t reply_count;
};

typedef void admin_formatter(const struct admin_call *call);

/* Sends up to ADMIN_REQUESTS_MAX requests, one at a time, and then calls `format` to write the command's reply. A
 * request that times out is the last. The strings in the requests must be static. */
void admin_query(const struct admin_call *call, const struct kv_request *requests, size_t count,
                 admin_formatter *format);

/* Returns the field with this name from the first reply that has it, or NULL. */
const struct kv_field *admin_field(const struct admin_call *call, const char *name);

/* If the request has failed, writes its error as the command's reply and returns true. */
bool admin_forward_error(struct resp_writer *writer, const struct kv_reply *reply);

/* Sets *ret_row to a view of the row that starts at field *at, and advances *at. Returns false after the last row. */
bool admin_next_row(const struct kv_reply *rows, size_t *at, struct kv_reply *ret_row);

static inline struct kv_request admin_info_request(const char *section)
{
    return (struct kv_request){.op = KV_OP_INFO, .name = bytes_of(section)};
}

/* Appends to a text that will become part of the reply. Fails the reply if memory runs out. */
#define ADMIN_PRINT(call, text, ...) ((call)->writer->failed |= buf_printf(text, __VA_ARGS__) < 0)

void admin_info(const struct admin_call *call);
void admin_role(const struct admin_call *call);
void admin_client(const struct admin_call *call);
void admin_cluster(const struct admin_call *call);

#endif
