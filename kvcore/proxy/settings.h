/* The settings of kvproxy: first from a configuration file, then from the command line, which takes precedence. Both
 * know the same words. */
#ifndef KV_PROXY_SETTINGS_H
#define KV_PROXY_SETTINGS_H

#include "kvcore/auth/auth_config.h"
#include "kvcore/base/log.h"
#include "kvcore/topology/address.h"

#include <stdint.h>

#define PROXY_PORT_DEFAULT 7500

struct proxy_settings {
    struct address store; /* with the store's password; main adds its TLS */
    struct address listen[LISTEN_MAX];
    unsigned listen_count;
    char unix_path[4096];    /* "": none */
    struct auth_config auth; /* towards clients; its authority and certificate also serve towards a kvs:// store */
    uint32_t connections_max;
    uint32_t timeout_ms;
    bool ejects;
    enum log_level log_level;
};

/* Exits after --help and --version, and with a message if the proxy cannot run so: status 2 for a mistake on the
 * command line, else 1. */
void proxy_settings_read(int argc, char **argv, struct proxy_settings *ret_settings);

#endif
