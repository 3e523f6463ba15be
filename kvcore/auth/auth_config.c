#include "kvcore/auth/auth_config.h"

#include "kvcore/config/config_words.h"
#include "kvcore/config/credential.h"
#include "kvcore/tls/tls.h"
#include "kvcore/topology/password.h"

#include <errno.h>

int auth_config_read_password(struct auth_config *settings, const char *path, struct errmsg *errmsg)
{
    char passed[PATH_MAX];
    return password_read(credential_path(path, passed), settings->password, sizeof settings->password, errmsg);
}

/* Not by credential_path: changes of the file would not reach systemd's copy. */
int auth_config_set_users(struct auth_config *settings, const char *path, struct errmsg *errmsg)
{
    return config_words_path(settings->users_path, sizeof settings->users_path, "users-file", path, errmsg);
}

int auth_config_check(const struct auth_config *settings, bool calls, struct errmsg *errmsg)
{
    if (!settings->users_path[0] || settings->password[0])
        return tls_settings_check(&settings->tls, calls, errmsg);
    return errmsg_set(
        errmsg, -EINVAL,
        "users-file needs a password beside it, or whoever names no user could do everything: give password-file");
}

const struct address *auth_config_find_exposed(const struct auth_config *settings, const struct address *listen,
                                               unsigned listen_count)
{
    const struct tls_settings *tls = &settings->tls;
    bool asks_certificate =
        tls->cert[0] && tls_settings_auth(tls) == TLS_AUTH_REQUIRED && tls->plaintext != TLS_PLAINTEXT_ANYWHERE;
    for (unsigned i = 0; i < listen_count && !settings->password[0] && !asks_certificate; i++)
        if (!address_is_loopback(listen[i].host))
            return &listen[i];
    return NULL;
}

int auth_config_login(const struct auth_config *settings, struct login *ret_login, struct errmsg *errmsg)
{
    struct login login = {0};
    bool is_secure = settings->tls.cert[0] && !settings->tls.calls_in_plaintext;
    int rc = is_secure ? tls_new(&settings->tls, TLS_CLIENT, &login.tls, errmsg) : 0;
    memcpy(login.password, settings->password, sizeof login.password);
    if (rc == 0)
        *ret_login = login;
    return rc;
}
