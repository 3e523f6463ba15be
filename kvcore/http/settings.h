/* The `http` setting, which kvcored, kvsentinel, kvproxy and kvfs share. Parsing it does not need libmicrohttpd. */
#ifndef KV_HTTP_SETTINGS_H
#define KV_HTTP_SETTINGS_H

#include "kvcore/base/limits.h"
#include "kvcore/config/setting.h"
#include "kvcore/topology/address.h"

/* A zeroed struct disables HTTP. */
struct http_settings {
    struct address listen[HTTP_LISTEN_MAX];
    unsigned listen_count;
};

extern const struct setting_table http_settings_table;

struct auth_config;

/* Returns -EACCES if other hosts could use the listener without a password or a client certificate. */
int http_settings_check(const struct http_settings *settings, const struct auth_config *auth, struct errmsg *errmsg);

#endif
