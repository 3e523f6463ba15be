/* Fuzzes everything that an unauthenticated peer can send. The first byte selects the case:
 *
 *    0  arbitrary bytes to a server with TLS and a password: no client is authenticated without the password
 *    1  arbitrary bytes to a client that has started its handshake: the client gets no plaintext
 *    2  a real handshake and a message, tampered with in either direction: only the original message may arrive
 *    3  a real client with a mutated or arbitrary certificate: only the valid certificate is accepted
 *    4  like 0, but the bytes are encrypted after a real handshake
 */
#include "kvcore/auth/auth.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/tls/tls_internal.h"
#include "tests/support/certificates.h"

#include <openssl/err.h>
#include <stdlib.h>
#include <sys/socket.h>
#include <unistd.h>

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static const struct auth_config auth_config = {.password = "sesame"};
static struct tls *server, *client;
static SSL_CTX *forger; /* has the client's private key */
static X509 *genuine;
static uv_loop_t loop;
static struct conn_group group;

static void set_up(void)
{
    struct errmsg errmsg;
    log_open("fuzz", LOG_LEVEL_NONE);
    certificates_begin();
    atexit(certificates_end);
    struct tls_settings settings = certificates_settings("server", "ca");
    settings.allows_1_2 = true;
    CHECK(tls_new(&settings, TLS_SERVER, &server, &errmsg) == 0);
    settings = certificates_settings("client", "ca");
    CHECK(tls_new(&settings, TLS_CLIENT, &client, &errmsg) == 0);
    CHECK((forger = SSL_CTX_new(TLS_client_method())));
    CHECK(SSL_CTX_use_certificate_chain_file(forger, settings.cert) == 1);
    CHECK(SSL_CTX_use_PrivateKey_file(forger, settings.cert, SSL_FILETYPE_PEM) == 1);
    CHECK((genuine = X509_dup(SSL_CTX_get0_certificate(forger))));
    CHECK(uv_loop_init(&loop) == 0 && conn_group_init(&group, &loop) == 0);
}

static struct tls_link *link_of(struct tls *tls)
{
    struct tls_link *link;
    CHECK(tls->link_new(tls, tls == client ? "localhost" : NULL, &link) == 0);
    return link;
}

static void check_error(const struct tls_link *link, int rc)
{
    CHECK(rc == 0 || rc == -EPIPE || (rc == KV_TLS && link->error[0]));
    for (const char *at = link->error; *at; at++)
        CHECK(*at >= ' ' && *at <= '~');
}

/* --- the server --- */

struct client_conn {
    struct conn conn;
    struct auth_conn auth;
};

static void on_message(struct conn *conn, const struct message *message)
{
    struct client_conn *accepted = conn->owner;
    if (!message_has_request(message))
        conn_close(conn, -EPROTO);
    else
        CHECK(auth_filter(&accepted->auth, message) <= accepted->auth.is_authenticated);
}

static void on_close(struct conn *conn, int error)
{
    auth_conn_close(&((struct client_conn *)conn->owner)->auth, error);
}

static void send_all(int fd, struct bytes bytes, size_t step)
{
    for (size_t at = 0; at < bytes.len; at += step) {
        (void)send(fd, bytes.data + at, bytes.len - at < step ? bytes.len - at : step, MSG_NOSIGNAL);
        uv_run(&loop, UV_RUN_NOWAIT);
    }
}

static void handshake_and_send(int fd, struct bytes input, size_t step)
{
    struct tls_link *link = link_of(client);
    char wire[8192];
    for (ssize_t len = 0; !link->established; len = recv(fd, wire, sizeof wire, 0)) {
        CHECK(len >= 0);
        link->received = bytes_make(wire, (size_t)len);
        CHECK(link->ops->read(link, (char[1]){0}, 1) == 0);
        send_all(fd, buf_bytes(&link->wire), sizeof wire);
        link->wire.len = 0;
    }
    CHECK(!input.len || link->ops->write(link, input) == 0);
    send_all(fd, buf_bytes(&link->wire), step);
    link->ops->free(link);
}

static void fuzz_server(struct bytes input, size_t step, bool does_handshake)
{
    static const struct conn_handler handler = {.on_message = on_message, .on_close = on_close};
    static const struct auth_events events = {.server_kind = "fuzzer"};
    struct client_conn accepted = {0};
    struct auth *auth;
    int pair[2];
    CHECK(auth_new(&loop, &events, NULL, &auth) == 0 && auth_configure(auth, &auth_config, NULL) == 0);
    CHECK(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair) == 0);
    CHECK(conn_init(&accepted.conn, &group, true, &handler, &accepted) == 0 &&
          uv_pipe_open(&accepted.conn.pipe, pair[0]) == 0);
    auth_conn_init(auth, &accepted.auth, &accepted.conn);
    conn_offer_tls(&accepted.conn, server);
    CHECK(conn_start(&accepted.conn) == 0);
    if (does_handshake)
        handshake_and_send(pair[1], input, step);
    else
        send_all(pair[1], input, step);
    CHECK(!accepted.auth.is_authenticated || memmem(input.data, input.len, "sesame", 6));
    CHECK(accepted.auth.is_authenticated || group.input_bytes <= 4 * UNAUTH_BYTES_MAX);
    conn_close(&accepted.conn, -ECANCELED);
    uv_run(&loop, UV_RUN_NOWAIT);
    auth_free(auth);
    uv_run(&loop, UV_RUN_NOWAIT);
    close(pair[1]);
}

/* --- TLS links --- */

static void fuzz_client(struct bytes input, size_t step)
{
    struct tls_link *link = link_of(client), peer = {0};
    struct buf plain = {0};
    CHECK(tls_links_transfer(&peer, link, step, &plain) == 0 && buf_append(&peer.wire, input.data, input.len) == 0);
    check_error(link, tls_links_transfer(&peer, link, step, &plain));
    CHECK(!plain.len && !link->established);
    buf_close(&peer.wire);
    link->ops->free(link);
}

/* Every four bytes of `changes` are one mutation: the flight, the offset (two bytes), and the bits to flip. If no bit
 * is set, the flight is truncated at the offset. */
static void tamper(struct buf *wire, unsigned flight, struct bytes changes)
{
    for (const uint8_t *at = (const uint8_t *)changes.data; changes.len >= 4 && wire->len; at += 4, changes.len -= 4) {
        size_t where = (size_t)(at[1] << 8 | at[2]) % wire->len;
        if (at[0] % 8 == flight && at[3])
            wire->data[where] = (char)(wire->data[where] ^ at[3]);
        else if (at[0] % 8 == flight)
            wire->len = where;
    }
}

/* Takes ownership of the client's link. Returns whether the server has received the client's message. */
static bool exchange(struct tls_link *caller, struct bytes changes, size_t step)
{
    static const char secret[] = "what nobody else may read or change";
    struct tls_link *links[2] = {link_of(server), caller};
    struct buf plain[2] = {{0}};
    bool has_written[2] = {false, false};
    int rc[2] = {0, 0};
    for (unsigned flight = 0; flight < 8; flight++) {
        unsigned to = 1 - flight % 2;
        tamper(&links[1 - to]->wire, flight, changes);
        rc[to] = rc[to] ? rc[to] : tls_links_transfer(links[1 - to], links[to], step, &plain[to]);
        check_error(links[to], rc[to]);
        if (!rc[to] && links[to]->established && !has_written[to])
            has_written[to] = links[to]->ops->write(links[to], bytes_of(secret)) == 0;
    }
    bool has_arrived = plain[0].len;
    for (int i = 0; i < 2; i++) {
        CHECK(!plain[i].len || bytes_equal(buf_bytes(&plain[i]), bytes_of(secret)));
        buf_close(&plain[i]);
        links[i]->ops->free(links[i]);
    }
    return has_arrived;
}

static X509 *forge(struct bytes input)
{
    unsigned char *valid = NULL;
    struct buf der = {0};
    int len = i2d_X509(genuine, &valid);
    bool is_whole = input.len > 64;
    CHECK(buf_append(&der, is_whole ? input.data : (char *)valid, is_whole ? input.len : (size_t)len) == 0);
    for (unsigned flight = 0; !is_whole && flight < 8; flight++)
        tamper(&der, flight, input);
    const unsigned char *at = (unsigned char *)der.data;
    X509 *forged = d2i_X509(NULL, &at, (long)der.len);
    OPENSSL_free(valid);
    buf_close(&der);
    return forged;
}

static void present_forged(struct bytes input, size_t step)
{
    X509 *forged = forge(input);
    SSL_CTX *context = forged ? SSL_CTX_new(TLS_client_method()) : NULL;
    struct tls_link *link;
    bool can_sign = context && SSL_CTX_use_cert_and_key(context, forged, SSL_CTX_get0_privatekey(forger), NULL, 1) == 1;
    ERR_clear_error();
    if (can_sign && tls_link_new(context, "localhost", &link) == 0 && exchange(link, (struct bytes){0}, step))
        CHECK(X509_NAME_cmp(X509_get_subject_name(forged), X509_get_subject_name(genuine)) == 0 &&
              ASN1_TIME_compare(X509_get0_notAfter(forged), X509_get0_notAfter(genuine)) == 0);
    SSL_CTX_free(context);
    X509_free(forged);
    ERR_clear_error();
}

/* The second byte sets the size of the chunks in which the input arrives. */
int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (!server)
        set_up();
    if (size < 2)
        return 0;
    struct bytes input = bytes_make((const char *)data + 2, size - 2);
    size_t step = 7 + 16 * (size_t)data[1];
    if (data[0] % 5 == 0 || data[0] % 5 == 4)
        fuzz_server(input, step, data[0] % 5);
    else if (data[0] % 5 == 1)
        fuzz_client(input, step);
    else if (data[0] % 5 == 2)
        CHECK(exchange(link_of(client), input, step) || input.len >= 4);
    else
        present_forged(input, step);
    return 0;
}
