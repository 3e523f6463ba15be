/* Replies to the requests that replication handles, and queues those that must wait. */
#include "kvcore/base/error.h"
#include "replica/host/replication_internal.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

enum { DEFERRED_REQUESTS_MAX = 4 * SHARD_MEMBERS_MAX };

/* A `follow` or `member` request whose reply waits for a save, or for the end of an empty node's hold. */
struct deferred_request {
    LIST_ENTRY(deferred_request) list;
    struct conn *conn;
    uint32_t id;
    enum kv_op op;
    int64_t received_ms;
    replication_handler *handler;
    size_t len;
    char value[];
};

void replication_reject(struct conn *conn, uint32_t id, int error, const char *format, ...)
{
    struct kv_reply reply = {0};
    char text[ERROR_TEXT_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    kv_reply_fail(&reply, error, "%s", text);
    service_reply(conn, id, &reply);
}

bool replication_defer(struct replication *replication, struct conn *conn, const struct message *message,
                       int64_t received_ms, replication_handler *handler)
{
    struct bytes value = message->request.value;
    struct deferred_request *request;
    unsigned count = 0;
    LIST_FOREACH(request, &replication->deferred, list)
        count++;
    if (count == DEFERRED_REQUESTS_MAX || !(request = malloc(sizeof *request + value.len)))
        return false;
    *request = (struct deferred_request){.conn = conn,
                                         .id = message->id,
                                         .op = message->request.op,
                                         .received_ms = received_ms,
                                         .handler = handler,
                                         .len = value.len};
    memcpy(request->value, value.data, value.len);
    LIST_INSERT_HEAD(&replication->deferred, request, list);
    return true;
}

/* A request that is deferred again goes to the head of the list, which the loop has passed. */
void replication_retry_deferred(struct replication *replication)
{
    for (struct deferred_request *request = LIST_FIRST(&replication->deferred), *next; request; request = next) {
        const struct message message = {
            .type = MESSAGE_REQUEST,
            .id = request->id,
            .request = {.op = request->op, .value = bytes_make(request->value, request->len)}};
        next = LIST_NEXT(request, list);
        LIST_REMOVE(request, list);
        if (request->conn && !request->conn->closing)
            request->handler(replication, request->conn, &message, request->received_ms);
        free(request);
    }
}

void replication_reject_deferred(struct replication *replication, int error)
{
    for (struct deferred_request *request; (request = LIST_FIRST(&replication->deferred)); free(request)) {
        LIST_REMOVE(request, list);
        if (request->conn)
            replication_reject(request->conn, request->id, error, "cannot accept the replica: %s", error_text(error));
    }
}

void replication_drop_deferred(struct replication *replication, const struct conn *conn)
{
    for (struct deferred_request *request = LIST_FIRST(&replication->deferred); request;
         request = LIST_NEXT(request, list))
        if (request->conn == conn)
            request->conn = NULL;
}
