/* Sends one signed request with libcurl, and blocks until its reply. It contacts only the URL's host: it uses no proxy,
 * and follows no redirect.
 *
 * libcurl needs some thirty other libraries, which would slow down the start of every node. It is therefore loaded at
 * the first request.
 */
#ifndef KV_BUCKET_S3_HTTP_H
#define KV_BUCKET_S3_HTTP_H

#include "kvcore/bucket/s3/s3_reply.h"

#include <sys/queue.h>

/* Stays open between requests. Only one thread may use it at a time. */
struct s3_connection {
    void *easy;
    SLIST_ENTRY(s3_connection) link; /* for the owner */
};

/* Loads libcurl unless that has been done. Returns -ELIBACC if it is missing or too old. Any thread may call this. */
int s3_http_load(struct errmsg *errmsg);

/* Needs s3_http_load. Does not connect yet. Returns NULL if out of memory. */
struct s3_connection *s3_connection_new(void);
void s3_connection_free(struct s3_connection *connection);

/* Fills the reply, which must be zeroed except for its buffer. Ends after `timeout_ms`, or after `stall_ms` without
 * progress. Returns an error only if libcurl does not accept the request. */
int s3_http_send(struct s3_connection *connection, const struct s3_request *request, int64_t timeout_ms,
                 int64_t stall_ms, struct s3_reply *reply, struct errmsg *errmsg);

#endif
