/* Who may come in, and how: the settings that nodes, sentinels and proxies have in common. */
#ifndef KV_AUTH_DOOR_SETTINGS_H
#define KV_AUTH_DOOR_SETTINGS_H

#include "kvcore/base/errmsg.h"
#include "kvcore/tls/settings.h"
#include "kvcore/topology/address.h"

/* Zeroed: everybody may do everything, in plaintext. */
struct door_settings {
    char password[PASSWORD_BYTES]; /* "": none */
    char users_path[PATH_MAX];     /* "": there are no users */
    struct tls_settings tls;
};

/* Each takes a value. Negative with a sentence in `errmsg`. */
int door_settings_read_password(struct door_settings *settings, const char *path, struct errmsg *errmsg);
int door_settings_set_users(struct door_settings *settings, const char *path, struct errmsg *errmsg);

/* Do the settings fit together? `calls`: as for tls_settings_check. -EINVAL with a sentence in `errmsg`. */
int door_settings_check(const struct door_settings *settings, bool calls, struct errmsg *errmsg);

/* The first of these addresses at which a stranger on another host would be let in; NULL: there is none. */
const struct address *door_settings_exposed(const struct door_settings *settings, const struct address *listen,
                                            unsigned listen_count);

/* How clients are to write the server's address: "kv" or "kvs". */
static inline const char *door_settings_scheme(const struct door_settings *settings)
{
    return settings->tls.cert[0] ? "kvs" : "kv";
}

/* How a node or a sentinel with these settings calls the others. The caller frees ret_login->tls (tls_free). Negative
 * with a sentence in `errmsg`. */
int door_settings_login(const struct door_settings *settings, struct login *ret_login, struct errmsg *errmsg);

#endif
