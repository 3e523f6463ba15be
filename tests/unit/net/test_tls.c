/* Tests TLS without sockets: certificate verification, the error messages on both sides, certificate renewal, and the
 * settings.
 */
#include "kvcore/base/error.h"
#include "tests/support/certificates.h"

#include <setjmp.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include <cmocka.h>

static struct errmsg errmsg;

#define assert_has(text, part)                                                                                         \
    do {                                                                                                               \
        if (!strstr(text, part))                                                                                       \
            fail_msg("'%s' lacks '%s'", text, part);                                                                   \
    } while (0)

struct handshake {
    struct tls_link *client, *server;
    int client_rc, server_rc;
};

static struct tls *tls_of(struct tls_settings settings, enum tls_side side)
{
    struct tls *tls = NULL;
    if (tls_new(&settings, side, &tls, &errmsg) < 0)
        fail_msg("%s", errmsg.text);
    return tls;
}

static struct handshake run_handshake(struct tls *client, struct tls *server, const char *host, size_t step)
{
    struct handshake handshake = {0};
    struct buf plain = {0};
    assert_int_equal(client->link_new(client, host, &handshake.client), 0);
    assert_int_equal(server->link_new(server, NULL, &handshake.server), 0);
    for (int i = 0; i < 4; i++) {
        if (!handshake.client_rc)
            handshake.client_rc = tls_links_transfer(handshake.server, handshake.client, step, &plain);
        if (!handshake.server_rc)
            handshake.server_rc = tls_links_transfer(handshake.client, handshake.server, step, &plain);
    }
    assert_int_equal(plain.len, 0);
    return handshake;
}

static struct handshake handshake_with(struct tls_settings client, struct tls_settings server, const char *host,
                                       size_t step)
{
    struct tls *client_tls = tls_of(client, TLS_CLIENT), *server_tls = tls_of(server, TLS_SERVER);
    struct handshake handshake = run_handshake(client_tls, server_tls, host, step);
    tls_free(client_tls);
    tls_free(server_tls);
    return handshake;
}

static struct handshake default_handshake(size_t step)
{
    return handshake_with(certificates_settings("client", "ca"), certificates_settings("server", "ca"), "localhost",
                          step);
}

static void handshake_close(struct handshake *handshake)
{
    handshake->client->ops->free(handshake->client);
    handshake->server->ops->free(handshake->server);
}

/* Checks each side's error message, and frees the links. Pass NULL for both messages if the handshake must succeed. */
static void expect_handshake(struct handshake handshake, const char *client_error, const char *server_error)
{
    assert_int_equal(handshake.client_rc, client_error ? KV_TLS : 0);
    assert_int_equal(handshake.server_rc, server_error ? KV_TLS : 0);
    assert_int_equal(handshake.server->established, !server_error);
    assert_has(handshake.client->error, client_error ? client_error : "");
    assert_has(handshake.server->error, server_error ? server_error : "");
    handshake_close(&handshake);
}

static void plaintext_arrives_intact_however_the_stream_is_split(void **state)
{
    (void)state;
    static char sent[40000];
    for (size_t i = 0; i < sizeof sent; i++)
        sent[i] = (char)('a' + i % 23);
    for (size_t step = 1; step < 100000; step = step * 7 + 1) {
        struct handshake handshake = default_handshake(step);
        struct buf plain = {0};
        assert_int_equal(handshake.client->ops->write(handshake.client, bytes_make(sent, sizeof sent)), 0);
        assert_null(memmem(handshake.client->wire.data, handshake.client->wire.len, sent, 8));
        handshake.client->ops->shutdown(handshake.client);
        assert_int_equal(tls_links_transfer(handshake.client, handshake.server, step, &plain), -EPIPE);
        assert_true(bytes_equal(buf_bytes(&plain), bytes_make(sent, sizeof sent)));
        buf_close(&plain);
        handshake_close(&handshake);
    }
}

static void corrupted_byte_fails_the_link(void **state)
{
    (void)state;
    struct handshake handshake = default_handshake(SIZE_MAX);
    struct buf plain = {0};
    assert_int_equal(handshake.client->ops->write(handshake.client, bytes_of("set a 1")), 0);
    handshake.client->wire.data[8] ^= 1;
    assert_int_equal(tls_links_transfer(handshake.client, handshake.server, SIZE_MAX, &plain), KV_TLS);
    assert_int_equal(plain.len, 0);
    assert_has(handshake.server->error, "TLS has failed: decryption failed");
    handshake_close(&handshake);
}

static void both_sides_report_why_the_server_certificate_is_rejected(void **state)
{
    (void)state;
    static const struct {
        struct certificate certificate;
        const char *host, *client_error, *server_error;
    } cases[] = {
        {{"a", "ca", .hosts = "DNS:a,IP:::1"}, "A.", NULL, NULL},
        {{"a", "ca", .hosts = "DNS:a,IP:::1"}, "::1%lo", NULL, NULL},
        {{"a", "ca", .hosts = "DNS:*.example.org"}, "a.example.org", NULL, NULL},
        {{"a", "ca", .hosts = "DNS:a,IP:10.0.0.1"},
         "b",
         "this client refuses the server's certificate 'a': wrong name: it is not for b, but for a, 10.0.0.1",
         "the client refuses this server's certificate 'a': wrong name"},
        {{"a", "ca", .hosts = NULL}, "a", "not for a, and has no subjectAltName", "wrong name"},
        {{"10.0.0.1", "ca", .hosts = NULL}, "10.0.0.1", "not for 10.0.0.1, and has no subjectAltName", "wrong name"},
        {{"a", "ca", "DNS:a", .from_day = -9, .to_day = -2}, "a", "'a': it expired on 20", "'a': it has expired"},
        {{"a", "ca", "DNS:a", .from_day = 2, .to_day = 9}, "a", "it is not valid before 20", "not valid yet"},
        {{"a", "other", .hosts = "DNS:a"}, "a", "'a': unknown authority 'other'", "'a': unknown authority"},
        {{"a\n\033[2J", NULL, .hosts = "DNS:a"}, "a", "'a??[2J': unknown authority", "unknown authority"},
        {{"a", "ca", "DNS:a", .purpose = "clientAuth"}, "a", "lacks serverAuth", "lacks serverAuth"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct certificate certificate = cases[i].certificate;
        certificate.file_name = "case";
        certificates_make(&certificate);
        expect_handshake(
            handshake_with(certificates_settings(NULL, "ca"), certificates_settings("case", NULL), cases[i].host, 999),
            cases[i].client_error, cases[i].server_error);
    }
}

static void client_certificates_follow_the_server_policy(void **state)
{
    (void)state;
    static const char missing[] = "refuses a client without a certificate";
    static const struct {
        enum tls_auth auth;
        const char *client_cert, *client_error, *server_error;
    } cases[] = {
        {TLS_AUTH_DEFAULT, NULL, missing, missing},
        {TLS_AUTH_REQUIRED, "client", NULL, NULL},
        {TLS_AUTH_OPTIONAL, NULL, NULL, NULL},
        {TLS_AUTH_NO, "foreign", NULL, NULL},
        {TLS_AUTH_OPTIONAL, "foreign", "the server refuses this client's certificate 'foreign': unknown authority",
         "this server refuses the client's certificate 'foreign': unknown authority 'other'"},
        {TLS_AUTH_REQUIRED, "old", "'old': it has expired", "'old': it expired on"},
        {TLS_AUTH_REQUIRED, "web", "lacks clientAuth", "lacks clientAuth"},
    };
    certificates_make(&(struct certificate){.name = "foreign", .signer = "other"});
    certificates_make(&(struct certificate){.name = "old", .signer = "ca", .from_day = -9, .to_day = -2});
    certificates_make(&(struct certificate){.name = "web", .signer = "ca", .purpose = "serverAuth"});
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct tls_settings server = certificates_settings("server", "ca");
        server.auth = cases[i].auth;
        expect_handshake(handshake_with(certificates_settings(cases[i].client_cert, "ca"), server, "localhost", 999),
                         cases[i].client_error, cases[i].server_error);
    }
    struct tls_settings both = certificates_settings("web", "ca");
    strcpy(both.client_cert, certificates_path("client"));
    expect_handshake(handshake_with(both, certificates_settings("server", "ca"), "localhost", 999), NULL, NULL);
}

static void tls_1_2_must_be_enabled_explicitly(void **state)
{
    (void)state;
    struct tls_settings client = certificates_settings("client", "ca"), server = certificates_settings("server", "ca");
    assert_int_equal(settings_set(&tls_client_table, &client, "tls-protocols", "TLSv1.2", &errmsg), 0);
    expect_handshake(handshake_with(client, server, "localhost", 999), "no version of TLS in common",
                     "no version of TLS in common");
    assert_int_equal(settings_set(&tls_client_table, &server, "tls-protocols", "TLSv1.2 TLSv1.3", &errmsg), 0);
    expect_handshake(handshake_with(client, server, "localhost", 999), NULL, NULL);
    assert_int_equal(settings_set(&tls_client_table, &server, "tls-protocols", "TLSv1.1+TLSv1.3", &errmsg), -EINVAL);
}

static void renewed_certificate_is_used_for_new_links_unless_it_is_invalid(void **state)
{
    (void)state;
    struct buf plain = {0};
    certificates_make(&(struct certificate){.name = "renewed", .signer = "ca", .hosts = "DNS:first"});
    struct tls *client = tls_of(certificates_settings(NULL, "ca"), TLS_CLIENT);
    struct tls *server = tls_of(certificates_settings("renewed", NULL), TLS_SERVER);
    struct handshake before = run_handshake(client, server, "first", 999);
    certificates_make(&(struct certificate){.name = "renewed", .signer = "ca", .hosts = "DNS:second"});
    expect_handshake(run_handshake(client, server, "second", 999), NULL, NULL);
    expect_handshake(run_handshake(client, server, "first", 999), "wrong name", "wrong name");
    certificates_make(&(struct certificate){"renewed", "ca", "DNS:second", .from_day = -9, .to_day = -2});
    expect_handshake(run_handshake(client, server, "second", 999), NULL, NULL);
    assert_in_range(tls_expiry_of(server).at_s - time(NULL), 6 * 86400, 7 * 86400);
    assert_int_equal(truncate(certificates_path("renewed"), 100), 0);
    expect_handshake(run_handshake(client, server, "second", 999), NULL, NULL);
    assert_int_equal(unlink(certificates_path("renewed")), 0);
    expect_handshake(run_handshake(client, server, "second", 999), NULL, NULL);
    certificates_make(&(struct certificate){.name = "renewed", .signer = "ca", .hosts = "DNS:third"});
    expect_handshake(run_handshake(client, server, "third", 999), NULL, NULL);
    tls_free(client);
    tls_free(server);
    assert_int_equal(before.server->ops->write(before.server, bytes_of("still")), 0);
    assert_int_equal(tls_links_transfer(before.server, before.client, 999, &plain), 0);
    assert_true(bytes_equal(buf_bytes(&plain), bytes_of("still")));
    buf_close(&plain);
    handshake_close(&before);
}

static void unusable_file_is_named_in_the_error(void **state)
{
    (void)state;
    static const struct {
        const char *cert, *key, *ca, *message;
    } cases[] = {
        {"none", NULL, NULL, "none.pem: No such file"},
        {"server", "none", NULL, "none.pem: No such file"},
        {"server", NULL, "none", "none.pem: No such file"},
        {"text", NULL, NULL, "text.pem: there is no certificate in PEM format"},
        {"server", "text", NULL, "text.pem: there is no private key in PEM format"},
        {"server", NULL, "text", "text.pem: there is no certificate in PEM format"},
        {"server", "client", NULL, "client.pem does not belong to the certificate in"},
    };
    FILE *text = fopen(certificates_path("text"), "we");
    assert_true(text && fputs("some text\n", text) >= 0 && fclose(text) == 0);
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct tls_settings settings = certificates_settings(cases[i].cert, cases[i].ca);
        struct tls *tls = NULL;
        strcpy(settings.key, cases[i].key ? certificates_path(cases[i].key) : "");
        assert_int_equal(tls_new(&settings, TLS_SERVER, &tls, &errmsg), -EINVAL);
        assert_has(errmsg.text, cases[i].message);
        assert_null(tls);
    }
}

static void malformed_file_is_rejected_with_its_cause(void **state)
{
    (void)state;
    static const struct {
        const char *command, *setting, *message; /* the command turns server.pem into the file for that setting */
    } cases[] = {
        {"openssl x509; openssl pkey -in server.pem -aes256 -passout pass:words", "tls-cert-file", "has a passphrase"},
        {"openssl pkey | head -c -1; openssl x509 <ca.pem", "tls-key-file", "are joined"},
        {"openssl x509 | head -c -1; cat ca.pem", "tls-cert-file", "are joined"},
        {"openssl x509 | head -c -1; cat ca.pem", "tls-ca-cert-file", "are joined"},
        {"openssl x509 -outform der", "tls-cert-file", "binary format"},
        {"iconv -t utf-16", "tls-ca-cert-file", "UTF-16"},
        {"sed 3d", "tls-cert-file", "a certificate in it is damaged"},
        {"sed '/BEGIN PRIVATE/{n;d}'", "tls-cert-file", "the private key in it is damaged"},
        {"openssl req -new -key server.pem -subj /CN=a", "tls-cert-file", "is a certificate request"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        char command[PATH_MAX + 200];
        snprintf(command, sizeof command, "cd \"$(dirname '%s')\" && { %s; } <server.pem >bad.pem",
                 certificates_path("bad"), cases[i].command);
        assert_int_equal(system(command), 0);
        struct tls_settings settings = certificates_settings("server", "ca");
        struct tls *tls = NULL;
        assert_int_equal(
            settings_set(&tls_member_table, &settings, cases[i].setting, certificates_path("bad"), &errmsg), 0);
        assert_int_equal(tls_new(&settings, TLS_SERVER, &tls, &errmsg), -EINVAL);
        assert_has(errmsg.text, cases[i].message);
    }
}

static void intermediate_authority_is_trusted_without_its_root(void **state)
{
    (void)state;
    certificates_make(&(struct certificate){.name = "team", .signer = "ca", .is_intermediate = true});
    certificates_make(&(struct certificate){.name = "member", .signer = "team", .hosts = "DNS:localhost"});
    struct tls_settings member = certificates_settings("member", "team");
    expect_handshake(handshake_with(member, member, "localhost", 999), NULL, NULL);
    expect_handshake(handshake_with(certificates_settings("client", "team"), member, "localhost", 999),
                     "unknown authority", "'client': unknown authority 'ca'");
}

/* tests/server/tls.bats covers the bundle's default path. */
static void system_bundle_is_used_if_the_directory_lacks_the_authority(void **state)
{
    (void)state;
    struct tls_settings client = certificates_settings(NULL, NULL), server = certificates_settings("server", NULL);
    expect_handshake(handshake_with(client, server, "localhost", 999), "unknown authority", "unknown authority");
    setenv("SSL_CERT_FILE", certificates_path("ca"), 1);
    expect_handshake(handshake_with(client, server, "localhost", 999), NULL, NULL);
    expect_handshake(handshake_with(client, server, "elsewhere", 999), "wrong name", "wrong name");
    unsetenv("SSL_CERT_FILE");
}

static void plaintext_reply_is_explained_whatever_its_bytes(void **state)
{
    (void)state;
    static const char *const replies[] = {"\x94\x01\x01\x93\xa6", "\x94\x03\x03\xff\xff", "HTTP/1.1 400", "-"};
    struct tls *tls = tls_of(certificates_settings(NULL, "ca"), TLS_CLIENT);
    for (size_t i = 0; i < sizeof replies / sizeof *replies; i++) {
        struct tls_link *link;
        char plain[16];
        assert_int_equal(tls->link_new(tls, "localhost", &link), 0);
        assert_int_equal(link->ops->read(link, plain, sizeof plain), 0);
        link->received = bytes_of(replies[i]);
        assert_int_equal(link->ops->read(link, plain, sizeof plain), KV_TLS);
        assert_has(link->error, "does not speak TLS");
        link->ops->free(link);
    }
    tls_free(tls);
}

/* Sends one byte, and returns the number of records that carried it. */
static size_t records_for_a_byte(struct tls_link *from, struct tls_link *to)
{
    struct buf plain = {0};
    size_t count = 0;
    assert_int_equal(from->ops->write(from, bytes_of("x")), 0);
    const unsigned char *wire = (const unsigned char *)from->wire.data;
    for (size_t at = 0; at < from->wire.len; at += 5 + wire[at + 3] * 256u + wire[at + 4])
        count++;
    assert_int_equal(tls_links_transfer(from, to, 3, &plain), 0);
    assert_true(bytes_equal(buf_bytes(&plain), bytes_of("x")));
    buf_close(&plain);
    return count;
}

static void both_sides_update_their_keys_at_either_limit(void **state)
{
    (void)state;
    struct handshake ends = default_handshake(999);
    ends.client->key_records = TLS_KEY_RECORDS_MAX - 1;
    assert_int_equal(records_for_a_byte(ends.client, ends.server), 1);
    assert_int_equal(records_for_a_byte(ends.client, ends.server), 2);
    assert_int_equal(records_for_a_byte(ends.server, ends.client), 2);
    assert_int_equal(records_for_a_byte(ends.client, ends.server), 1);
    assert_int_equal(records_for_a_byte(ends.server, ends.client), 1);
    ends.server->key_time_s -= TLS_KEY_AGE_MAX_S;
    assert_int_equal(records_for_a_byte(ends.server, ends.client), 2);
    ends.client->key_time_s -= TLS_KEY_AGE_MAX_S; /* due while it also owes the requested update */
    assert_int_equal(records_for_a_byte(ends.client, ends.server), 2);
    assert_int_equal(records_for_a_byte(ends.server, ends.client), 2);
    assert_int_equal(records_for_a_byte(ends.client, ends.server), 1);
    handshake_close(&ends);
}

static void ineffective_setting_is_rejected(void **state)
{
    (void)state;
    static const struct {
        const char *name, *text;
        bool has_certificate, is_client;
        const char *message; /* NULL if the setting is valid */
    } cases[] = {
        {"tls-ca-cert-file", "ca.pem", false, true, NULL},
        {"tls-ca-cert-file", "ca.pem", false, false, "tls-ca-cert-file needs a certificate"},
        {"tls-key-file", "key.pem", false, true, "tls-key-file needs a certificate"},
        {"tls-plaintext", "nowhere", false, true, "tls-plaintext needs a certificate"},
        {"tls-auth-clients", "yes", true, false, "set tls-ca-cert-file"},
        {"tls-auth-clients", "no", true, false, NULL},
        {"tls-client-key-file", "key.pem", true, false, "set tls-client-cert-file"},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct tls_settings settings = certificates_settings(cases[i].has_certificate ? "server" : NULL, NULL);
        assert_int_equal(settings_set(&tls_member_table, &settings, cases[i].name, cases[i].text, &errmsg), 0);
        assert_int_equal(tls_settings_check(&settings, cases[i].is_client, &errmsg), cases[i].message ? -EINVAL : 0);
        assert_has(errmsg.text, cases[i].message ? cases[i].message : "");
    }
    assert_null(settings_find(&tls_client_table, "tls-auth-clients"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(plaintext_arrives_intact_however_the_stream_is_split),
        cmocka_unit_test(corrupted_byte_fails_the_link),
        cmocka_unit_test(both_sides_report_why_the_server_certificate_is_rejected),
        cmocka_unit_test(client_certificates_follow_the_server_policy),
        cmocka_unit_test(tls_1_2_must_be_enabled_explicitly),
        cmocka_unit_test(renewed_certificate_is_used_for_new_links_unless_it_is_invalid),
        cmocka_unit_test(unusable_file_is_named_in_the_error),
        cmocka_unit_test(malformed_file_is_rejected_with_its_cause),
        cmocka_unit_test(intermediate_authority_is_trusted_without_its_root),
        cmocka_unit_test(system_bundle_is_used_if_the_directory_lacks_the_authority),
        cmocka_unit_test(plaintext_reply_is_explained_whatever_its_bytes),
        cmocka_unit_test(both_sides_update_their_keys_at_either_limit),
        cmocka_unit_test(ineffective_setting_is_rejected),
    };
    certificates_begin();
    certificates_make(&(struct certificate){.name = "other"});
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    certificates_end();
    return failed;
}
