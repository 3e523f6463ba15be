#include "kvcore/auth/auth_config.h"

#include "kvcore/tls/tls.h"
#include "kvcore/topology/daemon_settings.h"

#include <errno.h>

#define FIELD(field) SETTING_FIELD(struct auth_config, field)

static const struct setting common_rows[] = {
    {"password-file", SETTING_CUSTOM, FIELD(password), .parse = daemon_settings_read_password,
     .flags = SETTING_READS_FILE, .placeholder = "FILE", .help = "require the password in the first line of FILE"},
    /* Not resolved with credential_path: edits of the file would not reach systemd's copy. */
    {"users-file", SETTING_PATH, FIELD(users_path),
     .help = "the store's users, each with a password and permissions; see kv passwd"},
    {0},
};

static const struct setting_table common_table = {.rows = common_rows};

static const struct setting proxy_rows[] = {
    {"auth", SETTING_INCLUDE, .table = &common_table},
    {"tls", SETTING_INCLUDE, FIELD(tls), .table = &tls_server_table},
    {0},
};

static const struct setting member_rows[] = {
    {"auth", SETTING_INCLUDE, .table = &common_table},
    /* Comes after password-file, and so overrides it. Not an option, because other users can read a command line. */
    {"password", SETTING_STRING, FIELD(password), .flags = SETTING_FILE_ONLY},
    {"tls", SETTING_INCLUDE, FIELD(tls), .table = &tls_member_table},
    {0},
};

const struct setting_table auth_proxy_table = {.rows = proxy_rows};
const struct setting_table auth_member_table = {.rows = member_rows};

int auth_config_check(const struct auth_config *config, bool is_client, struct errmsg *errmsg)
{
    if (config->users_path[0] && !config->password[0])
        return errmsg_set(errmsg, -EINVAL,
                          "users-file needs a password, or a client that names no user would have full access: set "
                          "password-file");
    return tls_settings_check(&config->tls, is_client, errmsg);
}

const struct address *auth_config_find_exposed(const struct auth_config *config, const struct address *listen,
                                               unsigned listen_count)
{
    const struct tls_settings *tls = &config->tls;
    bool requires_certificate =
        tls->cert[0] && tls_settings_auth(tls) == TLS_AUTH_REQUIRED && tls->plaintext != TLS_PLAINTEXT_ANYWHERE;
    for (unsigned i = 0; i < listen_count && !config->password[0] && !requires_certificate; i++)
        if (!address_is_loopback(listen[i].host))
            return &listen[i];
    return NULL;
}

int auth_config_login(const struct auth_config *config, struct login *ret_login, struct errmsg *errmsg)
{
    struct login login = {0};
    bool is_secure = config->tls.cert[0] && config->tls.replication != TRISTATE_NO;
    int rc = is_secure ? tls_new(&config->tls, TLS_CLIENT, &login.tls, errmsg) : 0;
    memcpy(login.password, config->password, sizeof login.password);
    if (rc == 0)
        *ret_login = login;
    return rc;
}
