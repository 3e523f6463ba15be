/* Who may come in, and how: the settings that nodes, sentinels and proxies have in common. */
#ifndef KV_AUTH_AUTH_CONFIG_H
#define KV_AUTH_AUTH_CONFIG_H

#include "kvcore/base/errmsg.h"
#include "kvcore/tls/settings.h"
#include "kvcore/topology/address.h"

/* Zeroed: everybody may do everything, in plaintext. */
struct auth_config {
    char password[PASSWORD_BYTES]; /* "": none */
    char users_path[PATH_MAX];     /* "": there are no users */
    struct tls_settings tls;
};

/* Each takes a value. Negative with a sentence in `errmsg`. */
int auth_config_read_password(struct auth_config *settings, const char *path, struct errmsg *errmsg);
int auth_config_set_users(struct auth_config *settings, const char *path, struct errmsg *errmsg);

/* Do the settings fit together? `calls`: as for tls_settings_check. -EINVAL with a sentence in `errmsg`. */
int auth_config_check(const struct auth_config *settings, bool calls, struct errmsg *errmsg);

/* The first of these addresses at which a stranger on another host would be let in; NULL: there is none. */
const struct address *auth_config_find_exposed(const struct auth_config *settings, const struct address *listen,
                                               unsigned listen_count);

/* How clients are to write the server's address: "kv" or "kvs". */
static inline const char *auth_config_scheme(const struct auth_config *settings)
{
    return settings->tls.cert[0] ? "kvs" : "kv";
}

/* How a node or a sentinel with these settings calls the others. The caller frees ret_login->tls (tls_free). Negative
 * with a sentence in `errmsg`. */
int auth_config_login(const struct auth_config *settings, struct login *ret_login, struct errmsg *errmsg);

#endif
