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
    char unix_path[4096];    /* empty if none */
    struct auth_config auth; /* for clients; the CA and certificate are also used to connect to a kvs:// store */
    struct http_settings http;
    uint32_t connections_max;
    uint32_t timeout_ms;
    bool ejects;
    enum log_level log_level;
};

extern const struct config_schema proxy_settings_schema;

/* Sets the defaults, then applies the configuration file and the command line. Exits after --help and --version. If the
 * proxy cannot run with these settings, prints why and exits: with status 2 for a usage error, otherwise 1. */
void proxy_settings_read(int argc, char **argv, struct proxy_settings *ret_settings);

#endif
