#include "kvcore/auth/auth_config.h"

#include "kvcore/auth/users_file.h"
#include "kvcore/tls/tls.h"
#include "kvcore/topology/daemon_settings.h"

#include <errno.h>

/* An empty value removes the second password. */
static int parse_second_password(const struct setting_input *input, struct errmsg *errmsg)
{
    if (input->text[0])
        return daemon_settings_read_password(input, errmsg);
    memset(input->field, 0, input->setting->bytes);
    return 0;
}

#define FIELD(field) SETTING_FIELD(struct auth_config, field)

static const struct setting common_rows[] = {
    {"password-file", DAEMON_SETTING_PASSWORD_FILE, FIELD(password), .parse = daemon_settings_read_password,
     .help = "require the password in the first line of FILE"},
    {"second-password-file", DAEMON_SETTING_PASSWORD_FILE, FIELD(second_password), .parse = parse_second_password,
     .help = "also accept the password in FILE, while the password is being changed"},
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
    {"password", SETTING_STRING, FIELD(password),
     .flags = SETTING_FILE_ONLY | SETTING_LIVE | SETTING_SECRET | SETTING_ALIAS},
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
    if (config->second_password[0] && !config->password[0])
        return errmsg_set(errmsg, -EINVAL, "second-password-file needs a first password: set password-file");
    return tls_settings_check(&config->tls, is_client, errmsg);
}

/* Open connections were admitted without a login, and a removed line must not open a store to everybody. */
int auth_config_check_change(const struct auth_config *running, const struct auth_config *next, struct errmsg *errmsg)
{
    if (!running->password[0] == !next->password[0])
        return 0;
    return errmsg_set(errmsg, -EINVAL, "%s the password needs a restart; only a different password does not",
                      next->password[0] ? "adding" : "removing");
}

static int check_users_file(const char *path, struct errmsg *errmsg)
{
    uv_loop_t loop;
    struct users_file *file = NULL;
    int rc = uv_loop_init(&loop);
    if (rc < 0)
        return errmsg_set(errmsg, rc, "cannot check the users file: %s", uv_strerror(rc));
    rc = users_file_new(&loop, path, NULL, NULL, &file, errmsg);
    users_file_free(file);
    uv_run(&loop, UV_RUN_DEFAULT);
    uv_loop_close(&loop);
    return rc;
}

int auth_config_check_files(const struct auth_config *config, struct errmsg *errmsg)
{
    struct tls *server = NULL;
    struct login login = {0};
    int rc = config->tls.cert[0] ? tls_new(&config->tls, TLS_SERVER, &server, errmsg) : 0;
    if (rc == 0)
        rc = auth_config_login(config, &login, errmsg);
    tls_free(server);
    tls_free(login.tls);
    return rc == 0 && config->users_path[0] ? check_users_file(config->users_path, errmsg) : rc;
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

int auth_config_check_listen(const struct auth_config *config, const struct address *listen, unsigned listen_count,
                             struct errmsg *errmsg)
{
    const struct address *exposed = auth_config_find_exposed(config, listen, listen_count);
    if (!exposed)
        return 0;
    return errmsg_set(errmsg, -EACCES,
                      "refuses to listen on %s:%d without a password: anyone who can reach that address could read and "
                      "modify all data; set --password-file, require client certificates, or listen on 127.0.0.1",
                      exposed->host, exposed->port);
}

int auth_config_login(const struct auth_config *config, struct login *ret_login, struct errmsg *errmsg)
{
    struct login login = {.passwords = config->passwords};
    bool is_secure = config->tls.cert[0] && config->tls.replication != TRISTATE_NO;
    int rc = is_secure ? tls_new(&config->tls, TLS_CLIENT, &login.tls, errmsg) : 0;
    memcpy(login.password, config->password, sizeof login.password);
    if (rc == 0)
        *ret_login = login;
    return rc;
}
