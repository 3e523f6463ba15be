#include "kvcore/tls/settings.h"

#include <errno.h>
#include <string.h>
#include <strings.h>
#include <unistd.h>

/* Stores an absolute path, because the file is read again later, when the working directory may have changed. Symlinks
 * are not resolved, because certificate renewal often repoints them. */
static int parse_absolute_path(const struct setting_input *input, struct errmsg *errmsg)
{
    char given[PATH_MAX], cwd[PATH_MAX] = "", path[2 * PATH_MAX];
    int rc = setting_parse(&(struct setting_input){input->setting, input->config, given, input->text}, errmsg);
    if (rc < 0)
        return rc;
    if (given[0] != '/' && !getcwd(cwd, sizeof cwd))
        return errmsg_set(errmsg, -EINVAL, "%s: cannot determine the working directory: %s", input->setting->name,
                          strerror(errno));
    snprintf(path, sizeof path, "%s%s%s", cwd, cwd[0] && cwd[1] ? "/" : "", given);
    return setting_parse(&(struct setting_input){input->setting, input->config, input->field, path}, errmsg);
}

/* Also accepts "yes", which is Redis's name for "required". */
static int parse_auth_clients(const struct setting_input *input, struct errmsg *errmsg)
{
    struct setting_input canonical = *input;
    enum tristate value = setting_parse_yes_no(input->text);
    if (value != TRISTATE_UNSET)
        canonical.text = value == TRISTATE_YES ? "required" : "no";
    return setting_parse(&canonical, errmsg);
}

static int parse_protocols(const struct setting_input *input, struct errmsg *errmsg)
{
    static const char separators[] = " ,+";
    struct tls_settings *settings = input->config;
    bool has_1_2 = false, has_1_3 = false, has_other = false;
    for (const char *at = input->text; *(at += strspn(at, separators));) {
        size_t len = strcspn(at, separators);
        bool is_1_2 = len == 7 && strncasecmp(at, "TLSv1.2", len) == 0;
        bool is_1_3 = len == 7 && strncasecmp(at, "TLSv1.3", len) == 0;
        has_1_2 |= is_1_2;
        has_1_3 |= is_1_3;
        has_other |= !is_1_2 && !is_1_3;
        at += len;
    }
    if (has_other || (!has_1_2 && !has_1_3))
        return errmsg_set(errmsg, -EINVAL, "%s takes TLSv1.3, TLSv1.2 or TLSv1.2+TLSv1.3, not '%s'",
                          input->setting->name, input->text);
    settings->has_protocols = true;
    settings->allows_1_2 = has_1_2;
    settings->disables_1_3 = !has_1_3;
    return 0;
}

static int format_protocols(const void *field, struct buf *out)
{
    const struct tls_settings *settings = field;
    return setting_format_string(settings->disables_1_3 ? "TLSv1.2"
                                 : settings->allows_1_2 ? "TLSv1.2+TLSv1.3"
                                                        : "TLSv1.3",
                                 out);
}

static void on_set(void *config, const struct setting *setting)
{
    struct tls_settings *settings = config;
    if (!settings->first_set)
        settings->first_set = setting->name;
}

#define FIELD(field) SETTING_FIELD(struct tls_settings, field)

static const struct setting client_rows[] = {
    {"tls-cert-file", SETTING_PATH, FIELD(cert), .parse = parse_absolute_path,
     .help = "enable TLS, and present this certificate (PEM)"},
    {"tls-key-file", SETTING_PATH, FIELD(key), .parse = parse_absolute_path,
     .help = "the certificate's private key, if it is in a separate file"},
    {"tls-ca-cert-file", SETTING_PATH, FIELD(ca), .parse = parse_absolute_path,
     .help = "the CAs that verify the certificates of peers"},
    {"tls-protocols", SETTING_CUSTOM, .parse = parse_protocols, .format = format_protocols, .placeholder = "VERSIONS",
     .flags = SETTING_COMMA_LIST, .help = "TLSv1.3 (default) or TLSv1.2+TLSv1.3"},
    {0},
};

static const char *const auth_names[] = {"", "no", "optional", "required", NULL};
static const char *const plaintext_names[] = {"loopback", "nowhere", "anywhere", NULL};

static const struct setting server_rows[] = {
    {"tls", SETTING_INCLUDE, .table = &tls_client_table},
    {"tls-auth-clients", SETTING_ENUM, FIELD(auth), .choices = auth_names, .parse = parse_auth_clients,
     .placeholder = "WHEN", .help = "client certificates, by default required if tls-ca-cert-file is set"},
    {"tls-plaintext", SETTING_ENUM, FIELD(plaintext), .choices = plaintext_names, .placeholder = "FROM",
     .help = "accept connections without TLS from"},
    {"tls-client-cert-file", SETTING_PATH, FIELD(client_cert), .parse = parse_absolute_path,
     .help = "a separate certificate for connections to other servers"},
    {"tls-client-key-file", SETTING_PATH, FIELD(client_key), .parse = parse_absolute_path,
     .help = "the private key of tls-client-cert-file"},
    {0},
};

static const struct setting member_rows[] = {
    {"tls", SETTING_INCLUDE, .table = &tls_server_table},
    {"tls-replication", SETTING_TRISTATE, FIELD(replication),
     .help = "connect to nodes and sentinels with TLS (default: yes if tls-cert-file is set)"},
    {0},
};

const struct setting_table tls_client_table = {client_rows, on_set};
const struct setting_table tls_server_table = {server_rows, on_set};
const struct setting_table tls_member_table = {member_rows, on_set};

/* Returns the name of a given setting that has no effect without a certificate, or NULL. */
static const char *find_needing_certificate(const struct tls_settings *settings, bool is_client)
{
    if (settings->key[0])
        return "tls-key-file";
    if (settings->auth > TLS_AUTH_NO)
        return "tls-auth-clients";
    if (settings->plaintext == TLS_PLAINTEXT_NOWHERE)
        return "tls-plaintext";
    return is_client ? NULL : settings->first_set;
}

int tls_settings_check(const struct tls_settings *settings, bool is_client, struct errmsg *errmsg)
{
    const char *name = settings->cert[0] ? NULL : find_needing_certificate(settings, is_client);
    if (name)
        return errmsg_set(errmsg, -EINVAL, "%s needs a certificate: set tls-cert-file", name);
    if (settings->client_key[0] && !settings->client_cert[0])
        return errmsg_set(errmsg, -EINVAL, "tls-client-key-file needs its certificate: set tls-client-cert-file");
    if (settings->auth > TLS_AUTH_NO && !settings->ca[0])
        return errmsg_set(errmsg, -EINVAL,
                          "tls-auth-clients needs the CA that signs client certificates: set tls-ca-cert-file");
    return 0;
}
