/* The codes are those of "Error responses" in the Amazon S3 API Reference, and of MinIO and Ceph for quotas. */
#include "kvcore/bucket/s3/s3_reply.h"

#include "kvcore/bucket/s3/s3_xml.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

enum { CODE_BYTES = 48, MESSAGE_BYTES = 1024, QUOTED_BYTES = 100, BACKOFF_DOUBLINGS_MAX = 5 };

/* The parts of an error document. They are safe to log. */
struct s3_error {
    int status;
    char code[CODE_BYTES], message[MESSAGE_BYTES], region[S3_REGION_BYTES];
    char label[CODE_BYTES + 16]; /* such as "503 SlowDown" */
};

__attribute__((format(printf, 3, 4))) static struct s3_result fail(int code, unsigned attempts_max, const char *format,
                                                                   ...)
{
    struct s3_result result = {.code = code, .attempts_max = attempts_max};
    va_list args;
    va_start(args, format);
    vsnprintf(result.message, sizeof result.message, format, args);
    va_end(args);
    return result;
}

static struct s3_result conclude(int code)
{
    return (struct s3_result){.code = code, .attempts_max = S3_ATTEMPTS_PERMANENT};
}

static struct bytes body_of(const struct s3_reply *reply) { return bytes_make(reply->body, reply->body_len); }

/* A server may echo the request's headers, and may send anything. */
static void sanitize(const struct s3_request *request, char *text)
{
    if (s3_credentials_appear_in(request->credentials, text))
        text[0] = '\0';
    for (; *text; text++)
        if ((unsigned char)*text < ' ' || (unsigned char)*text > '~')
            *text = '?';
}

/* --- without a whole reply --- */

static struct s3_result classify_transport(const struct s3_request *request, const struct s3_reply *reply)
{
    const char *endpoint = request->address->endpoint;
    char cause[sizeof reply->transport_error];
    strcpy(cause, reply->transport_error);
    sanitize(request, cause);

    switch (reply->transport) {
    case S3_UNREACHABLE:
        return fail(-ECOMM, S3_ATTEMPTS_UNREACHABLE, "cannot connect to %s: %.100s; check the server and s3-endpoint",
                    endpoint, cause);
    case S3_TIMED_OUT:
        return fail(-ETIMEDOUT, S3_ATTEMPTS_TRANSIENT, "%s does not respond; check the server and the network",
                    endpoint);
    case S3_UNTRUSTED:
        return fail(-EPROTO, S3_ATTEMPTS_PERMANENT, "cannot verify %s: %.120s; check s3-ca-file and s3-endpoint",
                    endpoint, cause);
    case S3_NO_TLS:
        return fail(-ECOMM, S3_ATTEMPTS_UNREACHABLE, "TLS with %s fails: %.100s; check that this port has HTTPS",
                    endpoint, cause);
    default:
        return fail(-ECOMM, S3_ATTEMPTS_TRANSIENT, "the connection to %s broke: %.100s; check the server's log",
                    endpoint, cause);
    }
}

/* --- errors --- */

static void parse_error(const struct s3_request *request, const struct s3_reply *reply, struct s3_error *ret_error)
{
    struct bytes xml = s3_xml_has_root(body_of(reply), "Error") ? body_of(reply) : bytes_of("");
    ret_error->status = reply->status;
    s3_xml_get(xml, "Code", ret_error->code, sizeof ret_error->code);
    s3_xml_get(xml, "Message", ret_error->message, sizeof ret_error->message);
    if (!s3_xml_get(xml, "Region", ret_error->region, sizeof ret_error->region) || reply->region[0])
        strcpy(ret_error->region, reply->region);

    /* The code must stay usable for decisions, even if a key such as "MinioAccessKey" shares a part with it. */
    char code[CODE_BYTES];
    strcpy(code, ret_error->code);
    sanitize(request, code);
    snprintf(ret_error->label, sizeof ret_error->label, "%d%s%s", reply->status, code[0] ? " " : "", code);
    sanitize(request, ret_error->message);
    sanitize(request, ret_error->region);
}

/* `codes` has a space before and after each code. */
static bool has_code(const struct s3_error *error, const char *codes)
{
    char word[CODE_BYTES + 2];
    snprintf(word, sizeof word, " %s ", error->code);
    return strstr(codes, word);
}

static bool is_transient(const struct s3_error *error)
{
    if (has_code(error, " SlowDown InternalError ServiceUnavailable RequestTimeout OperationAborted IncompleteBody "
                        "ConditionalRequestConflict "))
        return true;
    return error->status == 408 || error->status == 429 || (error->status >= 500 && error->status != 501);
}

/* A redirect is never followed, because the node must contact only its endpoint. */
static bool classify_address_error(const struct s3_request *request, const struct s3_error *error,
                                   struct s3_result *ret_result)
{
    bool is_redirect = error->status / 100 == 3;
    bool blames_region = is_redirect || error->status == 400;
    if (blames_region && error->region[0] && strcmp(error->region, request->settings->region) != 0)
        *ret_result = fail(-EREMOTE, S3_ATTEMPTS_PERMANENT, "it is in the region %s, not %s (%s); set s3-region%s",
                           error->region, request->settings->region, error->label,
                           request->settings->endpoint[0] ? ", and check s3-endpoint" : "");
    else if (is_redirect)
        *ret_result = fail(-EREMOTE, S3_ATTEMPTS_PERMANENT,
                           "%s redirects the request (%s), and the node follows no redirect; check s3-endpoint and "
                           "s3-region",
                           request->address->endpoint, error->label);
    else if (has_code(error, " AuthorizationHeaderMalformed IllegalLocationConstraintException InvalidRegion "))
        *ret_result = fail(-EREMOTE, S3_ATTEMPTS_PERMANENT, "%s rejects the region %s (%s); check s3-region",
                           request->address->endpoint, request->settings->region, error->label);
    else if (has_code(error, " NoSuchBucket "))
        *ret_result = fail(-ENODEV, S3_ATTEMPTS_PERMANENT,
                           "%s has no bucket '%s' (%s); create it, or check the settings bucket and s3-endpoint",
                           request->address->endpoint, request->address->name, error->label);
    else
        return false;
    return true;
}

static bool classify_access_error(const struct s3_request *request, const struct s3_reply *reply,
                                  const struct s3_error *error, struct s3_result *ret_result)
{
    /* Without s3:ListBucket, Amazon denies the read of a missing object, such as the first `owner`. */
    static const char *const permissions[] = {[S3_PUT] = "s3:PutObject",
                                              [S3_GET] = "s3:GetObject and s3:ListBucket",
                                              [S3_DELETE] = "s3:DeleteObject",
                                              [S3_LIST] = "s3:ListBucket"};
    if (has_code(error, " RequestTimeTooSkewed ") && reply->skew_s)
        *ret_result = fail(-ETIME, S3_ATTEMPTS_PERMANENT,
                           "this host's clock is %" PRId64 " s %s the server's (%s); synchronize both clocks",
                           imaxabs(reply->skew_s), reply->skew_s > 0 ? "ahead of" : "behind", error->label);
    else if (has_code(error, " RequestTimeTooSkewed "))
        *ret_result = fail(-ETIME, S3_ATTEMPTS_PERMANENT,
                           "this host's clock differs from the server's (%s); synchronize both clocks", error->label);
    else if (has_code(error, " ExpiredToken InvalidToken InvalidTokenId TokenRefreshRequired "))
        *ret_result =
            fail(-EKEYREJECTED, S3_ATTEMPTS_KEY, "the session token has expired or is invalid (%s); renew it in '%s'",
                 error->label, request->settings->credentials);
    else if (has_code(error, " InvalidAccessKeyId SignatureDoesNotMatch ") || error->status == 401)
        *ret_result = fail(-EKEYREJECTED, S3_ATTEMPTS_KEY, "%s rejects the key (%s); correct it in '%s'",
                           request->address->endpoint, error->label, request->settings->credentials);
    else if (error->status == 403 || has_code(error, " AccessDenied "))
        *ret_result = fail(-EACCES, S3_ATTEMPTS_KEY, "access is denied (%s); give the key in '%s' the permission %s",
                           error->label, request->settings->credentials, permissions[request->verb]);
    else
        return false;
    return true;
}

static struct s3_result classify_error(const struct s3_request *request, const struct s3_reply *reply)
{
    struct s3_error error;
    parse_error(request, reply, &error);

    bool is_missing = error.status == 404 && has_code(&error, " NoSuchKey ");
    if (is_missing && request->verb == S3_GET)
        return conclude(-ENOENT);
    if (is_missing && request->verb == S3_DELETE)
        return conclude(0);

    if (error.status == 507 || strstr(error.code, "QuotaExceeded"))
        return fail(-ENOSPC, S3_ATTEMPTS_PERMANENT,
                    "its quota or its disk is full (%s); provide more space, or lower max-size", error.label);
    if (is_transient(&error))
        return fail(-ECOMM, S3_ATTEMPTS_TRANSIENT, "%s is overloaded or failing (%s); check the server",
                    request->address->endpoint, error.label);

    struct s3_result result;
    if (classify_address_error(request, &error, &result) || classify_access_error(request, reply, &error, &result))
        return result;
    if (!error.code[0])
        return fail(-EPROTO, S3_ATTEMPTS_PERMANENT,
                    "the reply of %s (%s) is not from S3; check the scheme and the port in s3-endpoint",
                    request->address->endpoint, error.label);
    return fail(-EPROTO, error.status == 200 ? S3_ATTEMPTS_TRANSIENT : S3_ATTEMPTS_PERMANENT,
                "the server rejects the request (%s%s%.*s); check the bucket's settings there", error.label,
                error.message[0] ? ": " : "", QUOTED_BYTES, error.message);
}

/* --- replies of 200 --- */

static struct s3_result classify_object(const struct s3_request *request, const struct s3_reply *reply)
{
    /* A file may itself contain an error document. */
    bool has_right_length = reply->transport == S3_COMPLETE && reply->body_len == request->length;
    if (has_right_length && reply->has_etag)
        return conclude(0);
    if (!reply->has_etag || s3_xml_has_root(body_of(reply), "Error"))
        return classify_error(request, reply);

    if (reply->transport == S3_COMPLETE && !reply->has_length)
        return fail(-ECOMM, S3_ATTEMPTS_TRANSIENT, "the reply of %s is incomplete; check the server and any proxy",
                    request->address->endpoint);
    return conclude(-EBADMSG);
}

static struct s3_result classify_page(const struct s3_request *request, const struct s3_reply *reply)
{
    char token[S3_CONTINUATION_BYTES];
    if (reply->transport == S3_COMPLETE && s3_xml_check_page(body_of(reply), request->prefix, token))
        return conclude(0);
    return fail(-EPROTO, S3_ATTEMPTS_TRANSIENT,
                "the listing of %s is incomplete or invalid; check that the server supports ListObjectsV2",
                request->address->endpoint);
}

struct s3_result s3_reply_classify(const struct s3_request *request, const struct s3_reply *reply)
{
    /* A server may reject an upload and close the connection before it has read the body. */
    bool has_reply = reply->transport == S3_COMPLETE || reply->transport == S3_TOO_LONG;
    if (!has_reply && !(reply->status >= 300 && s3_xml_has_root(body_of(reply), "Error")))
        return classify_transport(request, reply);

    bool is_write = request->verb == S3_PUT || request->verb == S3_DELETE;
    if (reply->status != 200 && !(is_write && reply->status == 204))
        return classify_error(request, reply);
    if (is_write)
        return reply->body_len ? classify_error(request, reply) : conclude(0);

    if (reply->is_encoded)
        return fail(-EPROTO, S3_ATTEMPTS_PERMANENT,
                    "%s compresses its replies unasked (Content-Encoding); disable that in the server or proxy",
                    request->address->endpoint);
    if (request->verb == S3_GET)
        return classify_object(request, reply);
    return s3_xml_has_root(body_of(reply), "Error") ? classify_error(request, reply) : classify_page(request, reply);
}

/* --- retries --- */

int64_t s3_retry_delay_ms(const struct s3_timing *timing, const struct s3_result *result, unsigned attempts,
                          int64_t elapsed_ms, uint64_t random)
{
    if (attempts >= result->attempts_max)
        return -1;

    /* The random half keeps the threads that were throttled together from returning together. */
    int64_t longest_ms = timing->backoff_ms << MIN(attempts - 1, BACKOFF_DOUBLINGS_MAX);
    int64_t delay_ms = longest_ms - (int64_t)(random % (uint64_t)(longest_ms / 2 + 1));

    /* An attempt with hardly any time would only replace the cause with a timeout. */
    return elapsed_ms + delay_ms + timing->stall_ms / 4 < timing->request_ms ? delay_ms : -1;
}
