/* Parses the URL of a Redis or Valkey deployment.
 *
 *    redis://[LOGIN@]HOST[:PORT][,HOST[:PORT]...][/DB]     A single server, or any nodes of a cluster. Port 6379.
 *    redis+sentinel://[LOGIN@]HOST[:PORT][,...]/NAME[/DB]  Sentinels that monitor the primary as NAME. Port 26379.
 *    rediss://, rediss+sentinel://                         The same with TLS.
 *    redis+unix://[LOGIN@]/PATH                            A Unix socket.
 *
 * LOGIN is USER:PASSWORD or :PASSWORD, and is never sent to a sentinel. Without a colon it is the password, as in
 * redis-cli, unless the password comes from a file or the environment; it is then the user.
 *
 * A query (?NAME=VALUE&...) may set db, username, password, sentinel_username and sentinel_password. %XX encodes a
 * byte.
 */
#ifndef KV_REDIS_CLIENT_REDIS_URL_H
#define KV_REDIS_CLIENT_REDIS_URL_H

#include "kvcore/client/connect_options.h"

struct redis_credentials {
    char user[PASSWORD_BYTES];     /* "" for the default user */
    char password[PASSWORD_BYTES]; /* "" for no authentication */
};

struct redis_url {
    struct address_node nodes[ADDRESS_NODES_MAX]; /* the servers or sentinels */
    unsigned node_count;                          /* 0 for a Unix socket */
    char path[PATH_MAX];                          /* of a Unix socket, or "" */
    char monitor[256];                            /* the primary's name at the sentinels, or "" without sentinels */
    int db;
    bool is_secure;
    bool has_bare_login; /* LOGIN has no colon */
    struct redis_credentials login, sentinel_login;
    char text[4096]; /* the URL without users and passwords, for messages and the mount table */
};

/* Returns whether the text begins with "redis" or "valkey", an optional "s", an optional "+WORD", and ":/". One slash
 * suffices, so that this typo is rejected by redis_url_parse instead of being taken for a directory. */
bool redis_url_has_scheme(const char *text);

/* Returns 0, or -EINVAL and sets `errmsg`, which never quotes a password. */
int redis_url_parse(const char *text, struct redis_url *ret_url, struct errmsg *errmsg);

/* Adds what the URL lacks, from the options and then from the environment:
 *
 *    user                   options->user
 *    password               options->password_file, $REDISCLI_AUTH
 *    sentinels' password    $KV_SENTINEL_PASSWORD
 *    TLS                    as in connect_options.h; completes options->tls, by default also with TLS 1.2
 *
 * $KV_USER and $KV_PASSWORD belong to a kvfs store, and are not used. If url->is_secure is then set, create the context
 * with tls_new(&options->tls, TLS_CLIENT, ...). */
int redis_url_resolve(struct redis_url *url, struct connect_options *options, struct errmsg *errmsg);

/* Overwrites the login and the passwords of a URL with '*'. Apply it to argv after parsing, so that ps(1) does not show
 * them. */
void redis_url_hide_passwords(char *text);

#endif
