/* The authentication and TLS settings that nodes, sentinels and proxies have in common. */
#ifndef KV_AUTH_AUTH_CONFIG_H
#define KV_AUTH_AUTH_CONFIG_H

#include "kvcore/tls/settings.h"
#include "kvcore/topology/address.h"

struct saved_users;

/* A zeroed struct means no authentication and no TLS. */
struct auth_config {
    char password[PASSWORD_BYTES];        /* "" if not set */
    char second_password[PASSWORD_BYTES]; /* also accepted, during a rotation; "" if not set */
    /* In a running daemon: the current values of the two passwords, which its other threads share. Borrowed; NULL if
     * they never change. */
    struct passwords *passwords;
    char users_path[PATH_MAX];       /* "" if not set */
    struct saved_users *saved_users; /* apply if there is a password and no users_path; borrowed; may be NULL */
    struct tls_settings tls;
};

extern const struct setting_table auth_proxy_table;
extern const struct setting_table auth_member_table; /* for nodes and sentinels */

/* Returns -EINVAL if the settings are inconsistent. See tls_settings_check for `is_client`. */
int auth_config_check(const struct auth_config *config, bool is_client, struct errmsg *errmsg);

/* Returns -EINVAL if a daemon that runs with the settings `running` cannot switch to `next`. */
int auth_config_check_change(const struct auth_config *running, const struct auth_config *next, struct errmsg *errmsg);

/* Loads the certificates and the users file as a server would, and discards them. For --check-config. */
int auth_config_check_files(const struct auth_config *config, struct errmsg *errmsg);

/* Returns the first address that would admit an unauthenticated client from another host, or NULL. */
const struct address *auth_config_find_exposed(const struct auth_config *config, const struct address *listen,
                                               unsigned listen_count);

/* For a node or a proxy: returns -EACCES if one of these addresses is exposed. */
int auth_config_check_listen(const struct auth_config *config, const struct address *listen, unsigned listen_count,
                             struct errmsg *errmsg);

/* Returns the URL scheme that clients use for this server: "kv" or "kvs". */
static inline const char *auth_config_scheme(const struct auth_config *config)
{
    return config->tls.cert[0] ? "kvs" : "kv";
}

/* Builds the login with which a node or sentinel connects to its peers. The caller frees ret_login->tls (tls_free). */
int auth_config_login(const struct auth_config *config, struct login *ret_login, struct errmsg *errmsg);

#endif
