/* The `tls-*` settings, which all programs share. They have the same names as in Redis. Parsing them does not need
 * OpenSSL. */
#ifndef KV_TLS_SETTINGS_H
#define KV_TLS_SETTINGS_H

#include "kvcore/config/setting.h"

#include <limits.h>

enum tls_auth { TLS_AUTH_DEFAULT, TLS_AUTH_NO, TLS_AUTH_OPTIONAL, TLS_AUTH_REQUIRED };

/* The peers from which a server with a certificate also accepts plaintext TCP connections. */
enum tls_plaintext { TLS_PLAINTEXT_LOOPBACK, TLS_PLAINTEXT_NOWHERE, TLS_PLAINTEXT_ANYWHERE };

enum { TLS_FILES = 3 }; /* the certificate, the key and the CAs */

/* A zeroed struct holds the defaults, with TLS disabled. Paths are absolute, or "" if not set. */
struct tls_settings {
    char cert[PATH_MAX], key[PATH_MAX];               /* the identity of this server or client */
    char client_cert[PATH_MAX], client_key[PATH_MAX]; /* for a server's outgoing connections, if they differ */
    char ca[PATH_MAX];                                /* if not set, a client trusts the system's CAs */
    enum tls_auth auth;
    enum tls_plaintext plaintext;
    bool allows_1_2, disables_1_3;
    bool skips_name_check;     /* a client accepts any certificate from `ca`; only for Redis, so it has no setting */
    bool has_protocols;        /* tls-protocols was given */
    enum tristate replication; /* TRISTATE_NO: connections to nodes and sentinels use plaintext */
    const char *first_set;     /* name of the first setting that was given, or NULL */
    /* Memory files for tls_save_backups, or 0. Several processes may share them. */
    int backup_fds[TLS_FILES];
    bool may_use_backups; /* if tls_new cannot load the files, the backups serve until a reload succeeds */
};

/* Each table includes the one before it. */
extern const struct setting_table tls_client_table; /* kv and kvfs */
extern const struct setting_table tls_server_table; /* kvproxy */
extern const struct setting_table tls_member_table; /* kvcored and kvsentinel */

/* Returns -EINVAL if a setting would have no effect without another one. `is_client` means that the program opens TLS
 * connections, whether or not it accepts any. */
int tls_settings_check(const struct tls_settings *settings, bool is_client, struct errmsg *errmsg);

/* By default, a server that has a CA requires a certificate from every client, as Redis does. */
static inline enum tls_auth tls_settings_auth(const struct tls_settings *settings)
{
    return settings->auth ? settings->auth : settings->ca[0] ? TLS_AUTH_REQUIRED : TLS_AUTH_NO;
}

#endif
