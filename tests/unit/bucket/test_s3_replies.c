/* Tests the S3 client against a server on loopback that misbehaves as each test prescribes. */
#include "kvcore/bucket/bucket_job.h"
#include "kvcore/bucket/s3/bucket_s3.h"
#include "kvcore/bucket/s3/s3_http.h"

#include <arpa/inet.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>
#include <unistd.h>

#include <cmocka.h>

#define KEY_ID "AKIDFORTESTS"
#define SECRET "s3cr3t/0f+the/tests"
#define TOKEN  "T0kenOfThisSessi0n=="
#define PREFIX "p/kvfs-0000000000000abc/"
#define NAME   "01/0000000000000401"
#define ETAG   "ETag: \"1\"\r\n"

#define ERROR(code) "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>" code "</Code></Error>"
#define KEY(name)   "<Contents><Key>" PREFIX name "</Key></Contents>"
#define PAGE_START  "<ListBucketResult xmlns=\"x\"><Prefix>" PREFIX "01/</Prefix>"
#define PAGE(keys)  PAGE_START "<IsTruncated>false</IsTruncated>" keys "</ListBucketResult>"
#define PARTIAL_PAGE(token, keys)                                                                                      \
    PAGE_START "<IsTruncated>true</IsTruncated><NextContinuationToken>" token "</NextContinuationToken>" keys          \
               "</ListBucketResult>"

enum { STEPS_MAX = 4, REQUESTS_MAX = 16, HEADER_BYTES = 2048 };

enum fault {
    NO_FAULT,
    HANG,         /* sends nothing */
    HANG_IN_BODY, /* sends a byte less than Content-Length */
    CLOSE,
    CLOSE_IN_BODY,
    NO_LENGTH, /* ends the body by closing the connection */
};

struct step {
    int status;
    const char *body, *headers;
    enum fault fault;
};

/* The server replies with the steps in order, and then repeats the last. */
static struct {
    int fd;
    pthread_t thread;
    pthread_mutex_t mutex; /* for the fields below */
    struct step steps[STEPS_MAX];
    unsigned step_count, request_count, connection_count;
    char requests[REQUESTS_MAX][HEADER_BYTES];
} server = {.mutex = PTHREAD_MUTEX_INITIALIZER};

static const struct s3_timing without_waits = {.request_ms = 60000, .stall_ms = 60000};
static struct s3_settings settings;
static struct bucket *bucket;
static struct errmsg errmsg;
static char data[64 << 10];

/* --- the server --- */

static bool read_request(FILE *stream, char ret_header[HEADER_BYTES])
{
    size_t len = 0;
    do {
        if (!fgets(ret_header + len, (int)(HEADER_BYTES - len), stream))
            return false;
        len = strlen(ret_header);
    } while (!strstr(ret_header, "\r\n\r\n"));

    const char *length = strcasestr(ret_header, "content-length:");
    for (long left = length ? atol(strchr(length, ':') + 1) : 0; left > 0; left--)
        if (getc_unlocked(stream) == EOF)
            return false;
    return true;
}

static struct step take_step(const char *header)
{
    pthread_mutex_lock(&server.mutex);
    struct step step = server.steps[MIN(server.request_count, server.step_count - 1)];
    strcpy(server.requests[server.request_count++ % REQUESTS_MAX], header);
    pthread_mutex_unlock(&server.mutex);
    return step;
}

/* Returns whether the connection stays open. */
static bool reply(int fd, struct step step)
{
    if (step.fault == HANG || step.fault == CLOSE)
        return step.fault == HANG;

    char length[64] = "";
    const char *body = step.body ? step.body : "";
    if (step.fault != NO_LENGTH)
        snprintf(length, sizeof length, "Content-Length: %zu\r\n", strlen(body) + (step.fault != NO_FAULT));
    dprintf(fd, "HTTP/1.1 %d Reason\r\n%s%s\r\n%s", step.status, step.headers ? step.headers : "", length, body);
    return step.fault == NO_FAULT || step.fault == HANG_IN_BODY;
}

static void *serve(void *unused)
{
    for (int fd; (fd = accept(server.fd, NULL, NULL)) >= 0;) {
        pthread_mutex_lock(&server.mutex);
        server.connection_count++;
        pthread_mutex_unlock(&server.mutex);

        FILE *stream = fdopen(fd, "r");
        for (char header[HEADER_BYTES]; read_request(stream, header) && reply(fd, take_step(header));)
            continue;
        fclose(stream);
    }
    return unused;
}

static void set_steps(const struct step *steps, size_t count)
{
    pthread_mutex_lock(&server.mutex);
    memcpy(server.steps, steps, count * sizeof *steps);
    server.step_count = (unsigned)count;
    server.request_count = 0;
    pthread_mutex_unlock(&server.mutex);
}

#define REPLY_WITH(...)                                                                                                \
    set_steps((const struct step[]){__VA_ARGS__}, sizeof((const struct step[]){__VA_ARGS__}) / sizeof(struct step))

static unsigned count_requests(void)
{
    pthread_mutex_lock(&server.mutex);
    unsigned count = server.request_count;
    pthread_mutex_unlock(&server.mutex);
    return count;
}

/* Returns a socket that does not listen yet, and writes its URL. */
static int bind_loopback(char ret_url[S3_ENDPOINT_BYTES])
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof address;
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    assert_int_equal(bind(fd, (struct sockaddr *)&address, len), 0);
    assert_int_equal(getsockname(fd, (struct sockaddr *)&address, &len), 0);
    snprintf(ret_url, S3_ENDPOINT_BYTES, "http://127.0.0.1:%d", ntohs(address.sin_port));
    return fd;
}

/* --- the client --- */

static void write_credentials(const char *text)
{
    FILE *file = fopen(settings.credentials, "w");
    fputs(text, file);
    fclose(file);
}

static void reopen(const struct s3_timing *timing)
{
    if (bucket)
        bucket->ops->free(bucket);
    bucket = bucket_s3_new("s3://b/p", &settings, 0xabc, timing);
    assert_true(bucket->limits.read_ahead_max > 0);
}

static int setup(void **state)
{
    (void)state;
    settings = (struct s3_settings){.region = "us-east-1", .credentials = "/tmp/kvfs-test-s3-XXXXXX"};
    close(mkstemp(settings.credentials));
    write_credentials("aws_access_key_id=" KEY_ID "\naws_secret_access_key=" SECRET "\naws_session_token=" TOKEN);

    server.fd = bind_loopback(settings.endpoint);
    server.connection_count = 0;
    reopen(&without_waits);
    return listen(server.fd, 16) || pthread_create(&server.thread, NULL, serve, NULL);
}

static int teardown(void **state)
{
    (void)state;
    bucket->ops->free(bucket);
    bucket = NULL;
    shutdown(server.fd, SHUT_RDWR);
    pthread_join(server.thread, NULL);
    close(server.fd);
    return unlink(settings.credentials);
}

static struct errmsg *cleared(void)
{
    errmsg.text[0] = '\0';
    return &errmsg;
}

static int put(void) { return bucket->ops->put(bucket, NAME, bytes_of("hello"), 0, cleared()); }
static int get(size_t length) { return bucket->ops->get(bucket, NAME, data, length, cleared()); }
static int delete_object(void) { return bucket->ops->remove(bucket, NAME, cleared()); }

/* Returns the number of ids, or an error. */
static int list(void)
{
    struct buf ids = {0};
    int rc = bucket->ops->list(bucket, 1, &ids, cleared());
    int count = (int)(ids.len / sizeof(uint64_t));
    buf_close(&ids);
    return rc < 0 ? rc : count;
}

static void expect_text(const char *text, const char *part)
{
    if (!strstr(text, part))
        fail_msg("'%s' lacks '%s'", text, part);
}

/* --- tests --- */

static void requests_are_signed_and_share_a_connection(void **state)
{
    (void)state;
    REPLY_WITH({.status = 200}, {200, "hello", ETAG, NO_FAULT}, {.status = 204});
    assert_int_equal(put(), 0);
    assert_int_equal(get(5), 0);
    assert_memory_equal(data, "hello", 5);
    assert_int_equal(delete_object(), 0);

    assert_int_equal(count_requests(), 3);
    assert_int_equal(server.connection_count, 1);
    expect_text(server.requests[0], "PUT /b/" PREFIX NAME " HTTP/1.1");
    expect_text(server.requests[1], "GET /b/" PREFIX NAME " HTTP/1.1");
    expect_text(server.requests[2], "DELETE /b/" PREFIX NAME " HTTP/1.1");
    for (unsigned i = 0; i < 3; i++) {
        expect_text(server.requests[i], "Credential=" KEY_ID "/");
        expect_text(server.requests[i], "/us-east-1/s3/aws4_request");
        expect_text(server.requests[i], "host;x-amz-content-sha256;x-amz-date;x-amz-security-token,");
        expect_text(server.requests[i], "x-amz-security-token: " TOKEN);
        assert_null(strstr(server.requests[i], SECRET));
    }
}

/* libcurl resolves every name below localhost to loopback by itself. */
static void host_style_puts_the_bucket_into_the_host(void **state)
{
    (void)state;
    int port = atoi(strrchr(settings.endpoint, ':') + 1);
    snprintf(settings.endpoint, sizeof settings.endpoint, "http://localhost:%d", port);
    settings.addressing = S3_ADDRESSING_HOST;
    reopen(&without_waits);

    REPLY_WITH({.status = 200});
    assert_int_equal(put(), 0);
    expect_text(server.requests[0], "PUT /" PREFIX NAME " HTTP/1.1\r\nHost: b.localhost:");
}

static void temporary_failures_are_retried_up_to_a_limit(void **state)
{
    (void)state;
    static const struct step failures[] = {
        {503, ERROR("SlowDown"), NULL, NO_FAULT},
        {500, ERROR("InternalError"), NULL, NO_FAULT},
        {502, "<html>Bad Gateway</html>", NULL, NO_FAULT},
        {429, "", NULL, NO_FAULT},
        {400, ERROR("RequestTimeout"), NULL, NO_FAULT},
        {409, ERROR("OperationAborted"), NULL, NO_FAULT},
        {200, ERROR("InternalError"), NULL, NO_FAULT},
        {200, ERROR("SlowDown"), ETAG, NO_FAULT},
        {200, "hell", ETAG, CLOSE_IN_BODY},
        {.fault = CLOSE},
    };
    for (size_t i = 0; i < sizeof failures / sizeof failures[0]; i++) {
        REPLY_WITH(failures[i], failures[i], {200, "hello", ETAG, NO_FAULT});
        assert_int_equal(get(5), 0);
        assert_memory_equal(data, "hello", 5);
        assert_string_equal(errmsg.text, "");

        REPLY_WITH(failures[i]);
        assert_int_equal(put(), -ECOMM);
        assert_in_range(count_requests(), S3_ATTEMPTS_TRANSIENT, S3_ATTEMPTS_TRANSIENT + 1); /* libcurl adds one */
        assert_int_equal(get(5), -ECOMM);
        assert_int_equal(get(sizeof data), -ECOMM);
        assert_int_equal(delete_object(), -ECOMM);
        assert_int_equal(list(), -ECOMM);
    }
}

static void each_permanent_failure_says_what_to_do(void **state)
{
    (void)state;
    static const struct {
        struct step step;
        int code;
        unsigned attempts;
        const char *message;
    } cases[] = {
        {{404, ERROR("NoSuchBucket"), NULL, NO_FAULT}, -ENODEV, 1, "has no bucket 'b'"},
        {{404, "<html>Not Found</html>", NULL, NO_FAULT}, -EPROTO, 1, "is not from S3"},
        {{200, "<html>Log in</html>", NULL, NO_FAULT}, -EPROTO, 1, "is not from S3"},
        {{403, ERROR("AccessDenied"), NULL, NO_FAULT}, -EACCES, 2, "the permission s3:"},
        {{403, ERROR("NoSuchKey"), NULL, NO_FAULT}, -EACCES, 2, "the permission s3:"},
        {{403, ERROR("InvalidAccessKeyId"), NULL, NO_FAULT}, -EKEYREJECTED, 2, "rejects the key"},
        {{403, ERROR("SignatureDoesNotMatch"), NULL, NO_FAULT}, -EKEYREJECTED, 2, "rejects the key"},
        {{400, ERROR("ExpiredToken"), NULL, NO_FAULT}, -EKEYREJECTED, 2, "renew it in '/tmp/"},
        {{403, ERROR("RequestTimeTooSkewed"), NULL, NO_FAULT}, -ETIME, 1, "clock differs"},
        {{403, ERROR("RequestTimeTooSkewed"), "Date: Sat, 01 Jan 2000 00:00:00 GMT\r\n", NO_FAULT},
         -ETIME,
         1,
         " s ahead of the server's"},
        {{301, ERROR("PermanentRedirect"), "x-amz-bucket-region: eu-west-3\r\nLocation: /b/x\r\n", NO_FAULT},
         -EREMOTE,
         1,
         "in the region eu-west-3, not us-east-1"},
        {{400, "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-3</Region></Error>", NULL, NO_FAULT},
         -EREMOTE,
         1,
         "in the region eu-west-3"},
        {{400, ERROR("AuthorizationHeaderMalformed"), NULL, NO_FAULT}, -EREMOTE, 1, "check s3-region"},
        {{307, ERROR("TemporaryRedirect"), "Location: /b/x\r\n", NO_FAULT}, -EREMOTE, 1, "follows no redirect"},
        {{403, ERROR("QuotaExceeded"), NULL, NO_FAULT}, -ENOSPC, 1, "lower max-size"},
        {{400, ERROR("XMinioAdminBucketQuotaExceeded"), NULL, NO_FAULT}, -ENOSPC, 1, "lower max-size"},
        {{507, ERROR("XMinioStorageFull"), NULL, CLOSE_IN_BODY}, -ENOSPC, 1, "lower max-size"},
        {{400, "<Error><Code>Odd</Code><Message>a &lt;b&gt;\n</Message></Error>", NULL, NO_FAULT},
         -EPROTO,
         1,
         "(400 Odd: a <b>?)"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        REPLY_WITH(cases[i].step);
        assert_int_equal(get(5), cases[i].code);
        assert_int_equal(count_requests(), cases[i].attempts);
        expect_text(errmsg.text, cases[i].message);
        assert_in_range(strlen(errmsg.text), 1, 200);

        assert_int_equal(put(), cases[i].code);
        assert_int_equal(delete_object(), cases[i].code);
        assert_int_equal(list(), cases[i].code);
    }
}

static void only_no_such_key_is_a_missing_object(void **state)
{
    (void)state;
    REPLY_WITH({503, ERROR("SlowDown"), NULL, NO_FAULT}, {404, ERROR("NoSuchKey"), NULL, NO_FAULT});
    assert_int_equal(get(5), -ENOENT);
    assert_string_equal(errmsg.text, "");
    assert_int_equal(delete_object(), 0);
    assert_int_equal(put(), -EPROTO);
    assert_int_equal(list(), -EPROTO);

    REPLY_WITH({200, ERROR("NoSuchKey"), NULL, NO_FAULT});
    assert_int_equal(get(5), -EPROTO);

    REPLY_WITH({403, ERROR("AccessDenied"), NULL, NO_FAULT});
    assert_int_equal(get(5), -EACCES);
    expect_text(errmsg.text, "s3:ListBucket");
}

static void only_a_whole_object_of_another_length_is_damaged(void **state)
{
    (void)state;
    static char large[sizeof data];
    memset(large, 'x', sizeof large - 1);
    REPLY_WITH({200, large, ETAG, NO_FAULT});
    assert_int_equal(get(sizeof large - 1), 0);
    assert_memory_equal(data, large, sizeof large - 1);
    assert_int_equal(get(sizeof large), -EBADMSG);
    assert_int_equal(get(sizeof large - 2), -EBADMSG);
    assert_int_equal(get(5), -EBADMSG);

    REPLY_WITH({200, "", ETAG "Content-Encoding: aws-chunked\r\n", NO_FAULT});
    assert_int_equal(get(5), -EBADMSG);
    REPLY_WITH({200, "hel", ETAG, NO_LENGTH});
    assert_int_equal(get(5), -ECOMM);
    REPLY_WITH({206, "hel", ETAG, NO_FAULT});
    assert_int_equal(get(5), -EPROTO);
    REPLY_WITH({200, "hel", ETAG "Content-Encoding: gzip\r\n", NO_FAULT});
    assert_int_equal(get(5), -EPROTO);
    expect_text(errmsg.text, "Content-Encoding");
}

static void file_may_contain_an_error_document(void **state)
{
    (void)state;
    REPLY_WITH({200, ERROR("SlowDown"), ETAG, NO_FAULT});
    assert_int_equal(get(strlen(ERROR("SlowDown"))), 0);
    REPLY_WITH({200, ERROR("SlowDown"), NULL, NO_FAULT});
    assert_int_equal(get(strlen(ERROR("SlowDown"))), -ECOMM);
}

static void listing_follows_its_pages_and_skips_foreign_keys(void **state)
{
    (void)state;
    REPLY_WITH({200, PARTIAL_PAGE("a+/&amp;=", KEY(NAME) KEY("01/notes") KEY("01/x/0000000000000402")), NULL, NO_FAULT},
               {503, ERROR("SlowDown"), NULL, NO_FAULT}, {200, PARTIAL_PAGE("b", ""), NULL, NO_FAULT},
               {200, PAGE(KEY("01/0000000000000403") KEY("02/0000000000000404")), NULL, NO_FAULT});
    assert_int_equal(list(), 2);

    assert_int_equal(count_requests(), 4);
    expect_text(server.requests[0], "GET /b?list-type=2&prefix=p%2Fkvfs-0000000000000abc%2F01%2F HTTP");
    expect_text(server.requests[2], "GET /b?continuation-token=a%2B%2F%26%3D&list-type=2&");
    expect_text(server.requests[3], "GET /b?continuation-token=b&list-type=2&");
}

static void incomplete_listing_fails(void **state)
{
    (void)state;
    static const char *const pages[] = {
        "",
        PAGE_START "<IsTruncated>false</IsTruncated>" KEY(NAME),
        PAGE_START KEY(NAME) "</ListBucketResult>",
        PAGE_START "<IsTruncated>true</IsTruncated>" KEY(NAME) "</ListBucketResult>",
        PARTIAL_PAGE("", KEY(NAME)),
        PARTIAL_PAGE("first", KEY(NAME)),
        "<ListBucketResult><Prefix>other/</Prefix><IsTruncated>false</IsTruncated></ListBucketResult>",
        "<ListAllMyBucketsResult></ListAllMyBucketsResult>",
    };
    for (size_t i = 0; i < sizeof pages / sizeof pages[0]; i++) {
        REPLY_WITH({200, PARTIAL_PAGE("first", KEY(NAME)), NULL, NO_FAULT}, {200, pages[i], NULL, NO_FAULT});
        assert_int_equal(list(), -EPROTO);
    }
}

static void request_that_hangs_times_out(void **state)
{
    (void)state;
    reopen(&(struct s3_timing){.request_ms = 50, .stall_ms = 60000});
    REPLY_WITH({200, "hell", ETAG, HANG_IN_BODY});
    assert_int_equal(get(5), -ETIMEDOUT);
    expect_text(errmsg.text, "does not respond");
}

static void stalled_attempt_is_repeated_on_a_new_connection(void **state)
{
    (void)state;
    reopen(&(struct s3_timing){.request_ms = 60000, .stall_ms = 500});
    REPLY_WITH({.fault = HANG}, {200, "hello", ETAG, NO_FAULT});
    assert_int_equal(get(5), 0);
    assert_in_range(count_requests(), 2, S3_ATTEMPTS_TRANSIENT);
}

static void refused_connection_names_the_endpoint(void **state)
{
    (void)state;
    int fd = bind_loopback(settings.endpoint);
    reopen(&without_waits);
    assert_int_equal(get(5), -ECOMM);
    expect_text(errmsg.text, settings.endpoint);
    expect_text(errmsg.text, "Connection refused");
    close(fd);
}

static void deletion_job_stops_when_the_server_is_unavailable(void **state)
{
    (void)state;
    struct bucket_job *job = bucket_job_new(BUCKET_DELETE, 0, 3 * sizeof(uint64_t));
    memset(job->data.data, 1, job->data.len);
    job->self.node = 1;
    REPLY_WITH({200, "", ETAG, NO_FAULT}, {503, ERROR("SlowDown"), NULL, NO_FAULT}); /* an empty `owner` first */
    bucket_job_run(job, bucket);
    assert_int_equal(job->rc, -ECOMM);
    assert_int_equal(count_requests(), 1 + S3_ATTEMPTS_TRANSIENT);
    bucket_job_free(job);
}

static void echoed_credentials_are_not_repeated(void **state)
{
    (void)state;
    static const struct step echoes[] = {
        {400, "<Error><Code>Odd</Code><Message>bad token " TOKEN "</Message></Error>", NULL, NO_FAULT},
        {400, "<Error><Code>Odd</Code><Message>bad token T0kenOfThis...</Message></Error>", NULL, NO_FAULT},
        {400, "<Error><Code>" KEY_ID "</Code><Message>" SECRET "</Message></Error>", NULL, NO_FAULT},
        {400, "<Error><Code>InvalidToken</Code><Token-0>" TOKEN "</Token-0></Error>", NULL, NO_FAULT},
        {301, "", "x-amz-bucket-region: " TOKEN "\r\n", NO_FAULT},
        {400, TOKEN, NULL, NO_FAULT},
    };
    for (size_t i = 0; i < sizeof echoes / sizeof echoes[0]; i++) {
        REPLY_WITH(echoes[i]);
        assert_true(put() < 0);
        assert_null(strstr(errmsg.text, "T0ken"));
        assert_null(strstr(errmsg.text, "s3cr3t"));
        assert_null(strstr(errmsg.text, KEY_ID));
    }
}

static void key_comes_only_from_the_current_file(void **state)
{
    (void)state;
    setenv("AWS_ACCESS_KEY_ID", "other", 1);
    setenv("AWS_SECRET_ACCESS_KEY", "other", 1);
    REPLY_WITH({.status = 200});
    assert_int_equal(put(), 0);

    write_credentials("");
    assert_int_equal(put(), -ENOKEY);
    expect_text(errmsg.text, "aws_access_key_id");

    write_credentials("aws_access_key_id = NEW\naws_secret_access_key = new\n");
    assert_int_equal(put(), 0);
    assert_int_equal(count_requests(), 2);
    expect_text(server.requests[1], "Credential=NEW/");
    assert_null(strstr(server.requests[1], "x-amz-security-token"));
}

static void proxy_of_the_environment_is_ignored(void **state)
{
    (void)state;
    char proxy[S3_ENDPOINT_BYTES];
    int fd = bind_loopback(proxy);
    setenv("http_proxy", proxy, 1);
    setenv("ALL_PROXY", proxy, 1);
    unsetenv("no_proxy");
    unsetenv("NO_PROXY");

    REPLY_WITH({.status = 200});
    assert_int_equal(put(), 0);
    close(fd);
}

static void libcurl_supports_s3(void **state)
{
    (void)state;
    printf("skipped: %s\n", errmsg.text);
    skip();
}

#define S3_TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    signal(SIGPIPE, SIG_IGN);
    const struct CMUnitTest tests[] = {
        S3_TEST(requests_are_signed_and_share_a_connection),
        S3_TEST(host_style_puts_the_bucket_into_the_host),
        S3_TEST(temporary_failures_are_retried_up_to_a_limit),
        S3_TEST(each_permanent_failure_says_what_to_do),
        S3_TEST(only_no_such_key_is_a_missing_object),
        S3_TEST(only_a_whole_object_of_another_length_is_damaged),
        S3_TEST(file_may_contain_an_error_document),
        S3_TEST(listing_follows_its_pages_and_skips_foreign_keys),
        S3_TEST(incomplete_listing_fails),
        S3_TEST(request_that_hangs_times_out),
        S3_TEST(stalled_attempt_is_repeated_on_a_new_connection),
        S3_TEST(refused_connection_names_the_endpoint),
        S3_TEST(deletion_job_stops_when_the_server_is_unavailable),
        S3_TEST(echoed_credentials_are_not_repeated),
        S3_TEST(key_comes_only_from_the_current_file),
        S3_TEST(proxy_of_the_environment_is_ignored),
    };
    const struct CMUnitTest skipped[] = {cmocka_unit_test(libcurl_supports_s3)};
    if (s3_http_load(&errmsg) < 0 && strstr(errmsg.text, "or later"))
        return cmocka_run_group_tests_name("s3_replies", skipped, NULL, NULL);
    return cmocka_run_group_tests_name("s3_replies", tests, NULL, NULL);
}
