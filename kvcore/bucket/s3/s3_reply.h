/* Decides what the reply to a request means, and whether to send the request again. No I/O.
 *
 * The store evicts a file whose object is missing or damaged, so both need proof. An object is missing only after a 404
 * with the code NoSuchKey. It is damaged only if a whole reply with an ETag has another length. Whatever else a server
 * or a proxy sends is a failure of the bucket, which removes nothing.
 *
 * Every request is idempotent, so it can be repeated even if it may have been executed.
 */
#ifndef KV_BUCKET_S3_REPLY_H
#define KV_BUCKET_S3_REPLY_H

#include "kvcore/base/limits.h"
#include "kvcore/bucket/s3/s3_address.h"
#include "kvcore/bucket/s3/s3_credentials.h"

enum s3_verb { S3_PUT, S3_GET, S3_DELETE, S3_LIST };

struct s3_request {
    enum s3_verb verb;
    const struct s3_address *address;
    const struct s3_settings *settings;
    const struct s3_credentials *credentials;
    const char *url;
    struct bytes data;  /* PUT */
    size_t length;      /* GET: of the object */
    const char *prefix; /* LIST */
};

enum s3_transport {
    S3_COMPLETE,
    S3_TOO_LONG, /* the body has filled its buffer */
    S3_UNREACHABLE,
    S3_TIMED_OUT,
    S3_BROKEN,    /* the connection has ended early, or the reply is not HTTP */
    S3_UNTRUSTED, /* the certificate or the CA file is invalid */
    S3_NO_TLS,    /* the handshake has failed for another reason */
};

struct s3_reply {
    enum s3_transport transport;
    char transport_error[256];
    int status; /* 0 without a reply */
    bool has_etag;
    bool has_length; /* by Content-Length or chunks, so a truncation would have been noticed */
    bool is_encoded; /* by Content-Encoding */
    char region[S3_REGION_BYTES];
    int64_t skew_s; /* how far this host's clock is ahead of the header Date; 0 without it */
    char *body;     /* the caller's buffer */
    size_t body_len, body_capacity;
};

/* How often a request is sent at most, by the kind of its failure. */
enum {
    S3_ATTEMPTS_PERMANENT = 1,
    S3_ATTEMPTS_KEY = 2,         /* the key may have been rotated during the request */
    S3_ATTEMPTS_UNREACHABLE = 4, /* a reader should soon learn that the server is down */
    S3_ATTEMPTS_TRANSIENT = 8,
};

struct s3_result {
    int code; /* as in bucket.h */
    unsigned attempts_max;
    char message[ERROR_TEXT_BYTES]; /* "" for 0, -ENOENT and -EBADMSG; never has a part of the credentials */
};

struct s3_timing {
    int64_t request_ms; /* for a request with all its attempts */
    int64_t stall_ms;   /* the first attempt ends after this long without progress, and later ones after twice that */
    int64_t backoff_ms; /* the longest wait before the second attempt; doubles with each further one */
};

struct s3_result s3_reply_classify(const struct s3_request *request, const struct s3_reply *reply);

/* Returns how long to wait after the failure of attempt number `attempts`, or -1 if that was the last. */
int64_t s3_retry_delay_ms(const struct s3_timing *timing, const struct s3_result *result, unsigned attempts,
                          int64_t elapsed_ms, uint64_t random);

#endif
