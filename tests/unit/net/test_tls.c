/* Tests TLS without sockets: who is accepted, what each side says of a refusal, renewal, and the settings. */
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

struct meeting {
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

static struct meeting meet(struct tls *client, struct tls *server, const char *host, size_t step)
{
    struct meeting meeting = {0};
    struct buf plain = {0};
    assert_int_equal(client->link_new(client, host, &meeting.client), 0);
    assert_int_equal(server->link_new(server, NULL, &meeting.server), 0);
    for (int i = 0; i < 4; i++) {
        if (!meeting.client_rc)
            meeting.client_rc = links_pass(meeting.server, meeting.client, step, &plain);
        if (!meeting.server_rc)
            meeting.server_rc = links_pass(meeting.client, meeting.server, step, &plain);
    }
    assert_int_equal(plain.len, 0);
    return meeting;
}

static struct meeting meet_once(struct tls_settings client, struct tls_settings server, const char *host, size_t step)
{
    struct tls *caller = tls_of(client, TLS_CLIENT), *callee = tls_of(server, TLS_SERVER);
    struct meeting meeting = meet(caller, callee, host, step);
    tls_free(caller);
    tls_free(callee);
    return meeting;
}

static struct meeting meet_usual(size_t step)
{
    return meet_once(certificates_settings("client", "ca"), certificates_settings("server", "ca"), "localhost", step);
}

static void part(struct meeting *meeting)
{
    meeting->client->ops->free(meeting->client);
    meeting->server->ops->free(meeting->server);
}

/* NULL for both: they get together. */
static void expect(struct meeting meeting, const char *client_says, const char *server_says)
{
    assert_int_equal(meeting.client_rc, client_says ? KV_TLS : 0);
    assert_int_equal(meeting.server_rc, server_says ? KV_TLS : 0);
    assert_int_equal(meeting.server->established, !server_says);
    assert_has(meeting.client->error, client_says ? client_says : "");
    assert_has(meeting.server->error, server_says ? server_says : "");
    part(&meeting);
}

static void plaintext_arrives_whole_however_the_wire_is_cut(void **state)
{
    (void)state;
    static char sent[40000];
    for (size_t i = 0; i < sizeof sent; i++)
        sent[i] = (char)('a' + i % 23);
    for (size_t step = 1; step < 100000; step = step * 7 + 1) {
        struct meeting meeting = meet_usual(step);
        struct buf plain = {0};
        assert_int_equal(meeting.client->ops->write(meeting.client, bytes_make(sent, sizeof sent)), 0);
        assert_null(memmem(meeting.client->wire.data, meeting.client->wire.len, sent, 8));
        meeting.client->ops->shutdown(meeting.client);
        assert_int_equal(links_pass(meeting.client, meeting.server, step, &plain), -EPIPE);
        assert_true(bytes_equal(buf_bytes(&plain), bytes_make(sent, sizeof sent)));
        buf_close(&plain);
        part(&meeting);
    }
}

static void a_changed_byte_ends_the_link(void **state)
{
    (void)state;
    struct meeting meeting = meet_usual(SIZE_MAX);
    struct buf plain = {0};
    assert_int_equal(meeting.client->ops->write(meeting.client, bytes_of("set a 1")), 0);
    meeting.client->wire.data[8] ^= 1;
    assert_int_equal(links_pass(meeting.client, meeting.server, SIZE_MAX, &plain), KV_TLS);
    assert_int_equal(plain.len, 0);
    assert_has(meeting.server->error, "TLS has failed: decryption failed");
    part(&meeting);
}

static void both_sides_say_why_the_servers_certificate_is_refused(void **state)
{
    (void)state;
    static const struct {
        struct certificate certificate;
        const char *host, *client_says, *server_says;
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
        expect(meet_once(certificates_settings(NULL, "ca"), certificates_settings("case", NULL), cases[i].host, 999),
               cases[i].client_says, cases[i].server_says);
    }
}

static void clients_certificates_count_as_the_server_says(void **state)
{
    (void)state;
    static const char missing[] = "refuses a client without a certificate";
    static const struct {
        enum tls_auth auth;
        const char *own, *client_says, *server_says;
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
        expect(meet_once(certificates_settings(cases[i].own, "ca"), server, "localhost", 999), cases[i].client_says,
               cases[i].server_says);
    }
    struct tls_settings both = certificates_settings("web", "ca");
    strcpy(both.client_cert, certificates_path("client"));
    expect(meet_once(both, certificates_settings("server", "ca"), "localhost", 999), NULL, NULL);
}

static void version_1_2_needs_to_be_allowed(void **state)
{
    (void)state;
    struct tls_settings client = certificates_settings("client", "ca"), server = certificates_settings("server", "ca");
    assert_int_equal(settings_set(&tls_client_table, &client, "tls-protocols", "TLSv1.2", &errmsg), 0);
    expect(meet_once(client, server, "localhost", 999), "no version of TLS in common", "no version of TLS in common");
    assert_int_equal(settings_set(&tls_client_table, &server, "tls-protocols", "TLSv1.2 TLSv1.3", &errmsg), 0);
    expect(meet_once(client, server, "localhost", 999), NULL, NULL);
    assert_int_equal(settings_set(&tls_client_table, &server, "tls-protocols", "TLSv1.1+TLSv1.3", &errmsg), -EINVAL);
}

static void a_renewed_certificate_serves_new_links_and_a_broken_one_does_not(void **state)
{
    (void)state;
    struct buf plain = {0};
    certificates_make(&(struct certificate){.name = "renewed", .signer = "ca", .hosts = "DNS:first"});
    struct tls *client = tls_of(certificates_settings(NULL, "ca"), TLS_CLIENT);
    struct tls *server = tls_of(certificates_settings("renewed", NULL), TLS_SERVER);
    struct meeting before = meet(client, server, "first", 999);
    certificates_make(&(struct certificate){.name = "renewed", .signer = "ca", .hosts = "DNS:second"});
    expect(meet(client, server, "second", 999), NULL, NULL);
    expect(meet(client, server, "first", 999), "wrong name", "wrong name");
    certificates_make(&(struct certificate){"renewed", "ca", "DNS:second", .from_day = -9, .to_day = -2});
    expect(meet(client, server, "second", 999), NULL, NULL);
    assert_in_range(server->expires_s - time(NULL), 6 * 86400, 7 * 86400);
    assert_int_equal(truncate(certificates_path("renewed"), 100), 0);
    expect(meet(client, server, "second", 999), NULL, NULL);
    assert_int_equal(unlink(certificates_path("renewed")), 0);
    expect(meet(client, server, "second", 999), NULL, NULL);
    certificates_make(&(struct certificate){.name = "renewed", .signer = "ca", .hosts = "DNS:third"});
    expect(meet(client, server, "third", 999), NULL, NULL);
    tls_free(client);
    tls_free(server);
    assert_int_equal(before.server->ops->write(before.server, bytes_of("still")), 0);
    assert_int_equal(links_pass(before.server, before.client, 999, &plain), 0);
    assert_true(bytes_equal(buf_bytes(&plain), bytes_of("still")));
    buf_close(&plain);
    part(&before);
}

static void a_file_that_does_not_fit_is_named(void **state)
{
    (void)state;
    static const struct {
        const char *cert, *key, *ca, *says;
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
        assert_has(errmsg.text, cases[i].says);
        assert_null(tls);
    }
}

static void a_setting_that_would_do_nothing_is_refused(void **state)
{
    (void)state;
    static const struct {
        const char *word, *text;
        bool has_certificate, calls;
        const char *says; /* NULL: it is fine */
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
        assert_int_equal(settings_set(&tls_member_table, &settings, cases[i].word, cases[i].text, &errmsg), 0);
        assert_int_equal(tls_settings_check(&settings, cases[i].calls, &errmsg), cases[i].says ? -EINVAL : 0);
        assert_has(errmsg.text, cases[i].says ? cases[i].says : "");
    }
    assert_null(settings_find(&tls_client_table, "tls-auth-clients"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(plaintext_arrives_whole_however_the_wire_is_cut),
        cmocka_unit_test(a_changed_byte_ends_the_link),
        cmocka_unit_test(both_sides_say_why_the_servers_certificate_is_refused),
        cmocka_unit_test(clients_certificates_count_as_the_server_says),
        cmocka_unit_test(version_1_2_needs_to_be_allowed),
        cmocka_unit_test(a_renewed_certificate_serves_new_links_and_a_broken_one_does_not),
        cmocka_unit_test(a_file_that_does_not_fit_is_named),
        cmocka_unit_test(a_setting_that_would_do_nothing_is_refused),
    };
    certificates_begin();
    certificates_make(&(struct certificate){.name = "other"});
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    certificates_end();
    return failed;
}
