/* The settings of kvproxy. kvproxy(8) describes each. */
#ifndef KV_PROXY_SETTINGS_H
#define KV_PROXY_SETTINGS_H

#include "kvcore/auth/auth_config.h"
#include "kvcore/base/log.h"
#include "kvcore/config/config_file.h"
#include "kvcore/http/settings.h"
#include "kvcore/topology/address.h"

#include <stdint.h>

#define PROXY_PORT_DEFAULT 7500

struct proxy_settings {
    struct address store;                /* includes the store's password; main adds the TLS context */
    char store_password[PASSWORD_BYTES]; /* empty to use the proxy's password */
    struct address listen[LISTEN_MAX];
    unsigned listen_count;
    char unix_path[4096]; /* empty if none */
    bool unix_allows_any_user;
    struct auth_config auth; /* for clients; the CA and certificate are also used to connect to a kvs:// store */
    struct http_settings http;
    uint32_t connections_max;
    uint32_t timeout_ms;
    bool ejects;
    bool splits_transactions, splits_pipelines; /* of Redis clients, by shard */
    enum log_level log_level;
};

extern const struct config_schema proxy_settings_schema;

/* Sets the defaults, then applies the configuration file and the command line. Exits after --help and --version. If the
 * proxy cannot run with these settings, prints why and exits: with status 2 for a usage error, otherwise 1.
 * Returns whether --check-config is given. */
bool proxy_settings_read(int argc, char **argv, struct proxy_settings *ret_settings);

/* Reads the settings again into a zeroed struct, for a proxy that runs with `running`. Neither exits nor checks. */
int proxy_settings_reread(int argc, char **argv, const struct proxy_settings *running,
                          struct proxy_settings *ret_settings, struct errmsg *errmsg);

/* Checks across settings. Returns 0, or the exit status, which is positive. */
int proxy_settings_check(const struct proxy_settings *settings, struct errmsg *errmsg);

/* Checks the files and addresses that the settings name, without listening or connecting. */
int proxy_settings_check_files(const struct proxy_settings *settings, struct errmsg *errmsg);

static inline const char *proxy_settings_store_password(const struct proxy_settings *settings)
{
    return settings->store_password[0] ? settings->store_password : settings->auth.password;
}

#endif
