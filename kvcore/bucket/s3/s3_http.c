#include "kvcore/bucket/s3/s3_http.h"

#include "kvcore/config/credential.h"
#include "kvcore/os/clock.h"

#include <curl/curl.h>
#include <dlfcn.h>
#include <glob.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <strings.h>
#include <sys/param.h>

#define LIBRARY "libcurl.so.4"

/* Earlier versions do not sign x-amz-content-sha256 as S3 requires. */
enum { VERSION_MIN = 0x075700 };
enum { HEADER_BYTES = 128 };

/* The build may have older headers than the library that is loaded. */
#if LIBCURL_VERSION_NUM < 0x074b00
#define CURLOPT_AWS_SIGV4 ((CURLoption)10305)
#endif
#if LIBCURL_VERSION_NUM < 0x075700
#define CURLOPT_CA_CACHE_TIMEOUT ((CURLoption)321)
#define CURLOPT_QUICK_EXIT       ((CURLoption)322)
#endif

/* --- loading --- */

static struct {
    curl_version_info_data *(*version_info)(CURLversion age);
    CURLcode (*global_init)(long flags);
    time_t (*getdate)(const char *text, const time_t *unused);
    CURL *(*easy_init)(void);
    void (*easy_cleanup)(CURL *easy);
    void (*easy_reset)(CURL *easy);
    CURLcode (*easy_setopt)(CURL *easy, CURLoption option, ...);
    CURLcode (*easy_perform)(CURL *easy);
    CURLcode (*easy_getinfo)(CURL *easy, CURLINFO info, ...);
    const char *(*easy_strerror)(CURLcode code);
    bool has_ca_directory; /* the system's CAs are also in a directory, under the hashes of their names */
} curl;

#define FIND(library, name) (curl.name = (typeof(curl.name))dlsym(library, "curl_" #name))

static bool has_hashed_names(const char *directory)
{
    char pattern[PATH_MAX];
    glob_t found;
    snprintf(pattern, sizeof pattern, "%s/????????.0", directory);
    bool has_any = glob(pattern, GLOB_NOSORT, NULL, &found) == 0;
    globfree(&found);
    return has_any;
}

static int load_library(struct errmsg *errmsg)
{
    void *library = dlopen(LIBRARY, RTLD_NOW | RTLD_LOCAL);
    bool is_complete = library && FIND(library, version_info) && FIND(library, global_init) && FIND(library, getdate) &&
                       FIND(library, easy_init) && FIND(library, easy_cleanup) && FIND(library, easy_reset) &&
                       FIND(library, easy_setopt) && FIND(library, easy_perform) && FIND(library, easy_getinfo) &&
                       FIND(library, easy_strerror);
    if (!is_complete)
        return errmsg_set(errmsg, -ELIBACC, "S3 needs libcurl, which cannot be loaded (%.100s); install libcurl4",
                          dlerror());

    const curl_version_info_data *version = curl.version_info(CURLVERSION_NOW);
    if (version->version_num < VERSION_MIN)
        return errmsg_set(errmsg, -ELIBACC, "S3 needs libcurl 7.87 or later, not %s; upgrade it, and restart the node",
                          version->version);

    curl.has_ca_directory = version->capath && has_hashed_names(version->capath);
    CURLcode code = curl.global_init(CURL_GLOBAL_DEFAULT);
    return code ? errmsg_set(errmsg, -ELIBACC, "cannot initialize libcurl: %s", curl.easy_strerror(code)) : 0;
}

int s3_http_load(struct errmsg *errmsg)
{
    static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
    static bool is_loaded;
    pthread_mutex_lock(&mutex);
    int rc = is_loaded ? 0 : load_library(errmsg);
    is_loaded = rc == 0;
    pthread_mutex_unlock(&mutex);
    return rc;
}

struct s3_connection *s3_connection_new(void)
{
    struct s3_connection *connection = malloc(sizeof *connection);
    if (connection && (connection->easy = curl.easy_init()))
        return connection;
    free(connection);
    return NULL;
}

void s3_connection_free(struct s3_connection *connection)
{
    curl.easy_cleanup(connection->easy);
    free(connection);
}

/* --- receiving --- */

/* What libcurl borrows during a request. */
struct transfer {
    struct s3_reply *reply;
    int64_t stall_ms, progress_ms;
    curl_off_t progress_bytes;
    struct curl_slist headers[3];
    char token_header[S3_TOKEN_BYTES + 32];
    char error[CURL_ERROR_SIZE];
};

static size_t on_header(char *data, size_t size, size_t count, void *user)
{
    struct s3_reply *reply = user;
    char name[HEADER_BYTES];
    snprintf(name, sizeof name, "%.*s", (int)MIN(size * count, sizeof name), data);
    name[strcspn(name, "\r\n")] = '\0';
    char *value = strchr(name, ':');
    if (!value)
        return size * count;
    *value++ = '\0';
    value += strspn(value, " \t");

    /* Some tools store aws-chunked with an object, where it no longer means anything. */
    if (strcasecmp(name, "content-encoding") == 0)
        reply->is_encoded = value[0] && strcasecmp(value, "identity") != 0 && strcasecmp(value, "aws-chunked") != 0;
    else if (strcasecmp(name, "content-length") == 0 || strcasecmp(name, "transfer-encoding") == 0)
        reply->has_length = true;
    else if (strcasecmp(name, "etag") == 0)
        reply->has_etag = true;
    else if (strcasecmp(name, "x-amz-bucket-region") == 0)
        snprintf(reply->region, sizeof reply->region, "%.*s", S3_REGION_BYTES - 1, value);
    else if (strcasecmp(name, "date") == 0 && curl.getdate(value, NULL) > 0)
        reply->skew_s = time(NULL) - curl.getdate(value, NULL);
    return size * count;
}

static size_t on_body(char *data, size_t size, size_t count, void *user)
{
    struct s3_reply *reply = user;
    size_t len = MIN(size * count, reply->body_capacity - reply->body_len);
    memcpy(reply->body + reply->body_len, data, len);
    reply->body_len += len;
    if (len < size * count)
        reply->transport = S3_TOO_LONG;
    return len;
}

/* libcurl calls this at least once a second. A nonzero result aborts the request. */
static int on_progress(void *user, curl_off_t to_receive, curl_off_t received, curl_off_t to_send, curl_off_t sent)
{
    struct transfer *transfer = user;
    (void)to_receive, (void)to_send;
    if (received + sent != transfer->progress_bytes) {
        transfer->progress_bytes = received + sent;
        transfer->progress_ms = clock_now_ms();
    }
    return clock_now_ms() - transfer->progress_ms >= transfer->stall_ms;
}

static enum s3_transport transport_of(CURLcode code)
{
    switch (code) {
    case CURLE_OK:
        return S3_COMPLETE;
    case CURLE_COULDNT_RESOLVE_HOST:
    case CURLE_COULDNT_CONNECT:
        return S3_UNREACHABLE;
    case CURLE_OPERATION_TIMEDOUT:
    case CURLE_ABORTED_BY_CALLBACK:
        return S3_TIMED_OUT;
    case CURLE_PEER_FAILED_VERIFICATION:
    case CURLE_SSL_CACERT_BADFILE:
        return S3_UNTRUSTED;
    case CURLE_SSL_CONNECT_ERROR:
        return S3_NO_TLS;
    default:
        return S3_BROKEN;
    }
}

/* --- sending --- */

#define SET(option, value) (curl.easy_setopt(easy, CURLOPT_##option, value) == CURLE_OK)

static bool set_connection(CURL *easy, const struct s3_settings *settings)
{
    /* QUICK_EXIT lets a request time out while its DNS query hangs. */
    if (!SET(PROXY, "") || !SET(NOSIGNAL, 1L) || !SET(QUICK_EXIT, 1L) ||
        !SET(HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1) || !SET(MAXCONNECTS, 1L) || !SET(BUFFERSIZE, 128L << 10))
        return false;

    /* The system's bundle costs each connection about 1 MB and 40 ms. From the directory, OpenSSL loads only one CA. */
    if (!settings->ca_file[0])
        return !curl.has_ca_directory || SET(CAINFO, NULL);

    /* The file replaces the system's CAs, and is read for each new connection. Not every TLS library has these two. */
    char copy[PATH_MAX];
    (void)SET(CAPATH, NULL);
    (void)SET(CA_CACHE_TIMEOUT, 0L);
    return SET(CAINFO, credential_path(settings->ca_file, copy));
}

/* The body is not signed, which would cost both sides a SHA-256 of it. The store verifies its own checksum. */
static bool set_signature(CURL *easy, const struct s3_request *request, struct transfer *transfer)
{
    const struct s3_credentials *credentials = request->credentials;
    struct curl_slist *first = transfer->headers, *last = first;
    last->data = "x-amz-content-sha256: UNSIGNED-PAYLOAD";
    if (request->verb == S3_PUT) {
        last->next = last + 1;
        (++last)->data = "content-type: application/octet-stream";
    }
    if (credentials->token[0]) {
        snprintf(transfer->token_header, sizeof transfer->token_header, "x-amz-security-token: %s", credentials->token);
        last->next = last + 1;
        (++last)->data = transfer->token_header;
    }

    char provider[S3_REGION_BYTES + 16];
    snprintf(provider, sizeof provider, "aws:amz:%s:s3", request->settings->region);
    return SET(HTTPHEADER, first) && SET(AWS_SIGV4, provider) && SET(USERNAME, credentials->key_id) &&
           SET(PASSWORD, credentials->secret);
}

static bool set_method(CURL *easy, const struct s3_request *request)
{
    if (request->verb == S3_DELETE)
        return SET(CUSTOMREQUEST, "DELETE");
    if (request->verb != S3_PUT)
        return SET(ACCEPT_ENCODING, "identity") && SET(HTTP_CONTENT_DECODING, 0L);

    /* Waiting for "100 Continue" would cost a round trip. The usual remedy is an empty header Expect, but libcurl 7.88
     * would sign that without sending it. */
    return SET(CUSTOMREQUEST, "PUT") && SET(EXPECT_100_TIMEOUT_MS, 0L) &&
           SET(POSTFIELDSIZE_LARGE, (curl_off_t)request->data.len) &&
           SET(POSTFIELDS, request->data.len ? request->data.data : "");
}

static bool set_callbacks(CURL *easy, struct transfer *transfer)
{
    return SET(HEADERFUNCTION, on_header) && SET(HEADERDATA, transfer->reply) && SET(WRITEFUNCTION, on_body) &&
           SET(WRITEDATA, transfer->reply) && SET(XFERINFOFUNCTION, on_progress) && SET(XFERINFODATA, transfer) &&
           SET(NOPROGRESS, 0L) && SET(ERRORBUFFER, transfer->error);
}

static void perform(CURL *easy, struct transfer *transfer)
{
    struct s3_reply *reply = transfer->reply;
    long status = 0, os_error = 0;
    CURLcode code = curl.easy_perform(easy);
    curl.easy_getinfo(easy, CURLINFO_RESPONSE_CODE, &status);
    curl.easy_getinfo(easy, CURLINFO_OS_ERRNO, &os_error);

    reply->status = (int)status;
    if (reply->transport != S3_TOO_LONG)
        reply->transport = transport_of(code);

    const char *cause = transfer->error[0] ? transfer->error : curl.easy_strerror(code);
    if (code == CURLE_COULDNT_CONNECT && os_error)
        cause = error_text(-(int)os_error);
    snprintf(reply->transport_error, sizeof reply->transport_error, "%s", cause);
}

int s3_http_send(struct s3_connection *connection, const struct s3_request *request, int64_t timeout_ms,
                 int64_t stall_ms, struct s3_reply *reply, struct errmsg *errmsg)
{
    CURL *easy = connection->easy;
    struct transfer transfer = {.reply = reply, .stall_ms = stall_ms, .progress_ms = clock_now_ms()};
    bool is_set = SET(URL, request->url) && SET(TIMEOUT_MS, (long)MAX(timeout_ms, 1)) &&
                  set_connection(easy, request->settings) && set_signature(easy, request, &transfer) &&
                  set_method(easy, request) && set_callbacks(easy, &transfer);
    if (is_set)
        perform(easy, &transfer);

    curl.easy_reset(easy); /* keeps the connection */
    return is_set ? 0 : errmsg_set(errmsg, -ELIBACC, "libcurl lacks memory or Signature Version 4; check its build");
}
