/* A link is an SSL object whose BIO reads from link->received and writes to link->wire. OpenSSL's own memory BIOs would
 * copy each byte once more, and keep the largest buffer that they ever needed. */
#include "kvcore/tls/tls_internal.h"

#include "kvcore/base/error.h"

#include <arpa/inet.h>
#include <limits.h>
#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <pthread.h>
#include <stdlib.h>

struct link {
    struct tls_link link; /* first, so that it points to the whole */
    SSL *ssl;
    char host[]; /* "": this is the server's end */
};

/* --- the BIO --- */

static int bio_read(BIO *bio, char *into, size_t room, size_t *ret_len)
{
    struct bytes *received = &((struct tls_link *)BIO_get_data(bio))->received;
    BIO_clear_retry_flags(bio);
    *ret_len = room < received->len ? room : received->len;
    if (!*ret_len) {
        BIO_set_retry_read(bio);
        return 0;
    }
    memcpy(into, received->data, *ret_len);
    *received = bytes_make(received->data + *ret_len, received->len - *ret_len);
    return 1;
}

static int bio_write(BIO *bio, const char *data, size_t len, size_t *ret_len)
{
    struct tls_link *link = BIO_get_data(bio);
    *ret_len = buf_append(&link->wire, data, len) == 0 ? len : 0;
    return *ret_len > 0;
}

static long bio_control(BIO *bio, int command, long number, void *pointer)
{
    (void)bio, (void)number, (void)pointer;
    return command == BIO_CTRL_FLUSH;
}

static BIO_METHOD *bio_method; /* constant once it is made; OpenSSL has only 127 numbers for such methods */

static void make_bio_method(void)
{
    BIO_METHOD *method = BIO_meth_new(BIO_get_new_index() | BIO_TYPE_SOURCE_SINK, "kvfs");
    if (method && BIO_meth_set_read_ex(method, bio_read) && BIO_meth_set_write_ex(method, bio_write) &&
        BIO_meth_set_ctrl(method, bio_control))
        bio_method = method;
}

/* --- the link --- */

int tls_link_on_verify(int is_good, X509_STORE_CTX *chain)
{
    struct link *link = SSL_get_app_data(X509_STORE_CTX_get_ex_data(chain, SSL_get_ex_data_X509_STORE_CTX_idx()));
    if (!is_good) {
        struct errmsg errmsg;
        reasons_we_refuse(chain, link->host[0] ? link->host : NULL, &errmsg);
        errmsg_copy(&errmsg, link->link.why, sizeof link->link.why);
    }
    return is_good;
}

static int fail(struct link *link)
{
    if (!link->link.why[0]) {
        struct errmsg errmsg;
        reasons_failure(link->ssl, ERR_peek_error(), &errmsg);
        errmsg_copy(&errmsg, link->link.why, sizeof link->link.why);
    }
    ERR_clear_error();
    return KV_TLS;
}

static int link_read(struct tls_link *tls_link, char *into, size_t room)
{
    struct link *link = (struct link *)tls_link;
    if (tls_link->established && !tls_link->received.len && !SSL_pending(link->ssl))
        return 0;
    if (ERR_peek_error()) /* libcurl shares the thread's queue of errors */
        ERR_clear_error();
    int len = SSL_read(link->ssl, into, room < INT_MAX ? (int)room : INT_MAX);
    tls_link->established = tls_link->established || SSL_is_init_finished(link->ssl);
    if (len > 0)
        return len;
    if (ERR_peek_error())
        return fail(link);
    if (SSL_get_shutdown(link->ssl) & SSL_RECEIVED_SHUTDOWN)
        return -EPIPE;
    return SSL_want_read(link->ssl) && !tls_link->received.len ? 0 : fail(link);
}

static int link_write(struct tls_link *tls_link, struct bytes plain)
{
    struct link *link = (struct link *)tls_link;
    size_t written;
    return SSL_write_ex(link->ssl, plain.data, plain.len, &written) ? 0 : fail(link);
}

static void link_end(struct tls_link *tls_link)
{
    if (tls_link->established && !tls_link->why[0] && SSL_shutdown(((struct link *)tls_link)->ssl) < 0)
        ERR_clear_error();
}

static void link_free(struct tls_link *tls_link)
{
    SSL_free(((struct link *)tls_link)->ssl);
    buf_close(&tls_link->wire);
    free(tls_link);
}

/* An address is checked against the certificate's addresses, and not sent as the server's name (RFC 6066, 3).
 * The common name never counts: that of a client's certificate may well be a host's. */
static bool expect_host(SSL *ssl, char *host)
{
    struct in6_addr address;
    size_t len = strcspn(host, "%"); /* without the zone of an IPv6 address, or the root's dot */
    host[len - (len > 1 && host[len - 1] == '.')] = '\0';
    if (inet_pton(AF_INET6, host, &address) == 1 && IN6_IS_ADDR_V4MAPPED(&address)) /* the connection uses IPv4 */
        return X509_VERIFY_PARAM_set1_ip(SSL_get0_param(ssl), &address.s6_addr[12], sizeof(struct in_addr));
    if (inet_pton(AF_INET, host, &address) == 1 || inet_pton(AF_INET6, host, &address) == 1)
        return X509_VERIFY_PARAM_set1_ip_asc(SSL_get0_param(ssl), host);
    SSL_set_hostflags(ssl, X509_CHECK_FLAG_NO_PARTIAL_WILDCARDS | X509_CHECK_FLAG_NEVER_CHECK_SUBJECT);
    /* To OpenSSL an empty name means any, and one that begins with a dot any in that domain. */
    return host[0] && host[0] != '.' && SSL_set1_host(ssl, host) && SSL_set_tlsext_host_name(ssl, host);
}

int tls_link_new(SSL_CTX *context, const char *host, struct tls_link **ret_link)
{
    static const struct tls_link_ops ops = {link_read, link_write, link_end, link_free};
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    pthread_once(&once, make_bio_method);
    struct link *link = bio_method ? calloc(1, sizeof *link + (host ? strlen(host) : 0) + 1) : NULL;
    if (!link)
        return -ENOMEM;
    link->link.ops = &ops;
    link->ssl = SSL_new(context);
    BIO *bio = link->ssl ? BIO_new(bio_method) : NULL;
    if (bio) {
        BIO_set_data(bio, link);
        SSL_set_bio(link->ssl, bio, bio);
    }
    if (!bio || !SSL_set_app_data(link->ssl, link) || (host && !expect_host(link->ssl, strcpy(link->host, host)))) {
        ERR_clear_error();
        link_free(&link->link);
        return bio ? -EINVAL : -ENOMEM;
    }
    if (host)
        SSL_set_connect_state(link->ssl);
    else
        SSL_set_accept_state(link->ssl);
    *ret_link = &link->link;
    return 0;
}
