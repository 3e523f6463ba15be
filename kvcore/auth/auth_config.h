/* The authentication and TLS settings that nodes, sentinels and proxies have in common. */
#ifndef KV_AUTH_AUTH_CONFIG_H
#define KV_AUTH_AUTH_CONFIG_H

#include "kvcore/tls/settings.h"
#include "kvcore/topology/address.h"

/* A zeroed struct means no authentication and no TLS. */
struct auth_config {
    char password[PASSWORD_BYTES]; /* "": none */
    char users_path[PATH_MAX];     /* "": there are no users */
    struct tls_settings tls;
};

extern const struct setting_table auth_proxy_table;
extern const struct setting_table auth_member_table; /* of nodes and sentinels */

/* -EINVAL: the settings are inconsistent. `is_client`: as for tls_settings_check. */
int auth_config_check(const struct auth_config *config, bool is_client, struct errmsg *errmsg);

/* The first of these addresses that would admit an unauthenticated client from another host; NULL: there is none. */
const struct address *auth_config_find_exposed(const struct auth_config *config, const struct address *listen,
                                               unsigned listen_count);

/* The scheme of the address that clients use for this server: "kv" or "kvs". */
static inline const char *auth_config_scheme(const struct auth_config *config)
{
    return config->tls.cert[0] ? "kvs" : "kv";
}

/* Builds the login with which a node or sentinel connects to its peers. The caller frees ret_login->tls (tls_free). */
int auth_config_login(const struct auth_config *config, struct login *ret_login, struct errmsg *errmsg);

#endif
