#include "kvcore/bucket/s3/bucket_s3.h"

#include "kvcore/bucket/s3/s3_http.h"
#include "kvcore/bucket/s3/s3_xml.h"
#include "kvcore/config/credential.h"
#include "kvcore/os/clock.h"
#include "kvcore/os/random.h"

#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>
#include <xxhash.h>

enum {
    ERROR_BODY_BYTES = 16 << 10,
    PAGE_BYTES_MAX = 4 << 20, /* for 1,000 keys */
    PAGES_MAX = 100000,       /* of one partition */
};

/* A request ends before TIER_FETCH_TIMEOUT_MS, so that a reader gets its cause. */
const struct s3_timing bucket_s3_timing = {.request_ms = 20000, .stall_ms = 5000, .backoff_ms = 50};

/* A provider charges for each request, and each takes tens of milliseconds. */
static const struct bucket_limits s3_limits = {.file_bytes_min = 32 << 10,
                                               .upload_bytes_max = 16 << 20,
                                               .connection_bytes = 16 << 20,
                                               .deletions_max = 16,
                                               .read_ahead_max = 32};

struct bucket_s3 {
    struct bucket bucket; /* must be first */
    struct s3_settings settings;
    struct s3_address address;
    struct s3_timing timing;
    char location[S3_NAME_BYTES + S3_PREFIX_BYTES + 64];

    /* A thread takes the connection that was used last, which the server is the least likely to have closed. */
    pthread_mutex_t mutex;
    SLIST_HEAD(, s3_connection) idle;
};

static struct bucket_s3 *s3_of(struct bucket *bucket) { return (struct bucket_s3 *)bucket; }

static int fail_memory(struct errmsg *errmsg) { return errmsg_set(errmsg, -ENOMEM, "out of memory"); }

/* --- requests --- */

static struct s3_connection *take_connection(struct bucket_s3 *s3)
{
    pthread_mutex_lock(&s3->mutex);
    struct s3_connection *connection = SLIST_FIRST(&s3->idle);
    if (connection)
        SLIST_REMOVE_HEAD(&s3->idle, link);
    pthread_mutex_unlock(&s3->mutex);
    return connection ? connection : s3_connection_new();
}

static void return_connection(struct bucket_s3 *s3, struct s3_connection *connection)
{
    pthread_mutex_lock(&s3->mutex);
    SLIST_INSERT_HEAD(&s3->idle, connection, link);
    pthread_mutex_unlock(&s3->mutex);
}

static struct s3_result fail_locally(int code, unsigned attempts_max, const struct errmsg *errmsg)
{
    struct s3_result result = {.code = code, .attempts_max = attempts_max};
    errmsg_copy(errmsg, result.message, sizeof result.message);
    return result;
}

static struct s3_result attempt(struct bucket_s3 *s3, struct s3_request request, int64_t timeout_ms, int64_t stall_ms,
                                struct s3_reply *reply)
{
    /* The operator may be rewriting the file just now. */
    struct s3_credentials credentials;
    struct errmsg errmsg;
    int rc = s3_credentials_read(s3->settings.credentials, &credentials, &errmsg);
    if (rc < 0)
        return fail_locally(rc, S3_ATTEMPTS_UNREACHABLE, &errmsg);

    struct s3_connection *connection = take_connection(s3);
    if (!connection)
        return fail_locally(fail_memory(&errmsg), S3_ATTEMPTS_PERMANENT, &errmsg);

    request.address = &s3->address;
    request.settings = &s3->settings;
    request.credentials = &credentials;
    *reply = (struct s3_reply){.body = reply->body, .body_capacity = reply->body_capacity};
    rc = s3_http_send(connection, &request, timeout_ms, stall_ms, reply, &errmsg);
    return_connection(s3, connection);
    return rc < 0 ? fail_locally(rc, S3_ATTEMPTS_PERMANENT, &errmsg) : s3_reply_classify(&request, reply);
}

static int send_with_retries(struct bucket_s3 *s3, const struct s3_request *request, struct s3_reply *reply,
                             struct errmsg *errmsg)
{
    int rc = s3_http_load(errmsg);
    if (rc < 0)
        return rc;

    const struct s3_timing *timing = &s3->timing;
    struct s3_result result;
    int64_t started_ms = clock_now_ms(), delay_ms = 0;
    for (unsigned attempts = 1; delay_ms >= 0; attempts++) {
        if (delay_ms > 0)
            poll(NULL, 0, (int)delay_ms);
        int64_t left_ms = started_ms + timing->request_ms - clock_now_ms();
        result = attempt(s3, *request, left_ms, attempts == 1 ? timing->stall_ms : 2 * timing->stall_ms, reply);
        delay_ms = s3_retry_delay_ms(timing, &result, attempts, clock_now_ms() - started_ms, random_jitter(UINT16_MAX));
    }

    /* The operator may have corrected the key already. */
    bool blames_key = result.code == -EKEYREJECTED || result.code == -EACCES || result.code == -ENOKEY;
    if (blames_key && credential_check_current(s3->settings.credentials, errmsg) < 0)
        return result.code;
    return result.message[0] ? errmsg_set(errmsg, result.code, "%s", result.message) : result.code;
}

/* --- objects --- */

/* `ret_data` is for a GET. A large object is received in place, but a small one has no room for an error document. */
static int send_for_object(struct bucket_s3 *s3, struct s3_request request, const char *name, char *ret_data,
                           struct errmsg *errmsg)
{
    char small[ERROR_BODY_BYTES];
    bool is_large = request.length > sizeof small;
    struct s3_reply reply = {.body = is_large ? ret_data : small,
                             .body_capacity = is_large ? request.length : sizeof small};

    struct buf url = {0};
    int rc = s3_address_format_object(&s3->address, name, &url);
    request.url = url.data;
    rc = rc < 0 ? fail_memory(errmsg) : send_with_retries(s3, &request, &reply, errmsg);
    if (rc == 0 && ret_data && !is_large)
        memcpy(ret_data, reply.body, request.length);

    buf_close(&url);
    return rc;
}

static int s3_put(struct bucket *bucket, const char *name, struct bytes data, uint64_t log_bytes, struct errmsg *errmsg)
{
    (void)log_bytes;
    return send_for_object(s3_of(bucket), (struct s3_request){.verb = S3_PUT, .data = data}, name, NULL, errmsg);
}

static int s3_get(struct bucket *bucket, const char *name, char *ret_data, size_t length, struct errmsg *errmsg)
{
    return send_for_object(s3_of(bucket), (struct s3_request){.verb = S3_GET, .length = length}, name, ret_data,
                           errmsg);
}

static int s3_remove(struct bucket *bucket, const char *name, struct errmsg *errmsg)
{
    return send_for_object(s3_of(bucket), (struct s3_request){.verb = S3_DELETE}, name, NULL, errmsg);
}

/* --- listings --- */

struct listing {
    unsigned partition;
    char prefix[sizeof((struct s3_address *)0)->prefix + 16];
    char token[S3_CONTINUATION_BYTES]; /* of the next page */
    char page[PAGE_BYTES_MAX];
};

static int list_page(struct bucket_s3 *s3, struct listing *listing, struct buf *ids, struct errmsg *errmsg)
{
    struct buf url = {0};
    int rc = s3_address_format_listing(&s3->address, listing->prefix, listing->token, &url);
    const struct s3_request request = {.verb = S3_LIST, .url = url.data, .prefix = listing->prefix};
    struct s3_reply reply = {.body = listing->page, .body_capacity = sizeof listing->page};
    rc = rc < 0 ? fail_memory(errmsg) : send_with_retries(s3, &request, &reply, errmsg);
    buf_close(&url);
    if (rc < 0)
        return rc;

    char token[S3_CONTINUATION_BYTES];
    struct bytes page = bytes_make(reply.body, reply.body_len);
    if (!s3_xml_check_page(page, listing->prefix, token) || (token[0] && strcmp(token, listing->token) == 0))
        return errmsg_set(errmsg, -EPROTO, "the server repeats a page; check that it supports ListObjectsV2");
    strcpy(listing->token, token);
    return s3_xml_add_keys(page, listing->prefix, listing->partition, ids) < 0 ? fail_memory(errmsg) : 0;
}

/* Each page has the time of a whole request. A page may be empty without being the last. */
static int s3_list(struct bucket *bucket, unsigned partition, struct buf *ids, struct errmsg *errmsg)
{
    struct listing *listing = malloc(sizeof *listing);
    if (!listing)
        return fail_memory(errmsg);
    listing->partition = partition;
    listing->token[0] = '\0';
    snprintf(listing->prefix, sizeof listing->prefix, "%s%02x/", s3_of(bucket)->address.prefix, partition);

    int rc = list_page(s3_of(bucket), listing, ids, errmsg);
    for (unsigned pages = 1; rc == 0 && listing->token[0]; pages++)
        rc = pages < PAGES_MAX ? list_page(s3_of(bucket), listing, ids, errmsg)
                               : errmsg_set(errmsg, -EPROTO, "the listing does not end; check the server");
    free(listing);
    return rc;
}

/* --- lifecycle --- */

static void s3_free(struct bucket *bucket)
{
    struct bucket_s3 *s3 = s3_of(bucket);
    while (!SLIST_EMPTY(&s3->idle))
        s3_connection_free(take_connection(s3));
    pthread_mutex_destroy(&s3->mutex);
    free(s3);
}

/* A prefix exists as soon as it has an object. */
static int s3_create(struct bucket *bucket, uint64_t *ret_hash)
{
    const char *endpoint = ((struct bucket_s3 *)bucket)->settings.endpoint;
    uint64_t seed = XXH3_64bits(endpoint, strlen(endpoint));
    *ret_hash = XXH3_64bits_withSeed(bucket->location, strlen(bucket->location), seed);
    return 0;
}

static const struct bucket_ops s3_ops = {
    .create = s3_create, .put = s3_put, .get = s3_get, .remove = s3_remove, .list = s3_list, .free = s3_free};

struct bucket *bucket_s3_new(const char *url, const struct s3_settings *settings, uint64_t store_id,
                             const struct s3_timing *timing)
{
    struct s3_address address;
    struct bucket_s3 *s3 = s3_address_init(&address, url, settings, store_id, NULL) == 0 ? malloc(sizeof *s3) : NULL;
    if (!s3)
        return NULL;

    *s3 = (struct bucket_s3){.bucket = {.ops = &s3_ops, .location = s3->location, .limits = s3_limits},
                             .settings = *settings,
                             .address = address,
                             .timing = *timing};
    snprintf(s3->location, sizeof s3->location, "s3://%s/%.*s", address.name, (int)strlen(address.prefix) - 1,
             address.prefix);
    pthread_mutex_init(&s3->mutex, NULL);
    return &s3->bucket;
}

int bucket_s3_check_files(const struct s3_settings *settings, struct errmsg *errmsg)
{
    char copy[PATH_MAX];
    if (settings->ca_file[0] && access(credential_path(settings->ca_file, copy), R_OK) < 0)
        return errmsg_set(errmsg, -EINVAL, "cannot read s3-ca-file '%s': %s", settings->ca_file, error_text(-errno));

    struct s3_credentials credentials;
    return s3_credentials_read(settings->credentials, &credentials, errmsg) < 0 ? -EINVAL : 0;
}
