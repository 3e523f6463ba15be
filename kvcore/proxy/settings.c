#include "kvcore/proxy/settings.h"

#include "kvcore/base/check.h"
#include "kvcore/config/command_line.h"
#include "kvcore/net/listeners.h"
#include "kvcore/tls/tls.h"
#include "kvcore/topology/daemon_settings.h"

#include <errno.h>
#include <stdlib.h>
#include <string.h>

static int parse_store(const struct setting_input *input, struct errmsg *errmsg)
{
    struct address store;
    int rc = address_parse(input->text, &store, errmsg);
    if (rc < 0)
        return rc;
    if (store.kind == ADDRESS_DIRECTORY)
        return errmsg_set(errmsg, -EINVAL, "'%s' is not a server address; write kv://HOST:PORT or kv+unix://PATH",
                          address_without_login(input->text));
    if (store.kind == ADDRESS_TCP && store.path[0])
        return errmsg_set(errmsg, -EINVAL, "%s: a proxy serves a whole store; let its clients name the directory",
                          store.text);
    *(struct address *)input->field = store;
    return 0;
}

/* The address's text has no password. */
static int format_store(const void *field, struct buf *out)
{
    const struct address *store = field;
    return setting_format_string(store->text, out);
}

#define FIELD(field) SETTING_FIELD(struct proxy_settings, field)

static const struct setting rows[] = {
    {"store", SETTING_CUSTOM, FIELD(store), .parse = parse_store, .format = format_store, .flags = SETTING_POSITIONAL,
     .placeholder = "STORE"},
    {"listen", SETTING_CUSTOM, SETTING_LIST(struct proxy_settings, listen, listen_count), .letter = 'l',
     .parse = daemon_settings_parse_listen, .format = daemon_settings_format_listen, .default_port = PROXY_PORT_DEFAULT,
     .placeholder = "HOST:PORT",
     .help = "listen on this address; may be repeated; port 0: any free port (default: 127.0.0.1:7500)"},
    {DAEMON_SETTING_UNIX(struct proxy_settings)},
    {"unix-any-user", SETTING_BOOL, FIELD(unix_allows_any_user), .flags = SETTING_SWITCH,
     .help = "let every local user connect to the Unix socket; requires a password"},
    {"http", SETTING_INCLUDE, FIELD(http), .table = &http_settings_table},
    {"auth", SETTING_INCLUDE, FIELD(auth), .table = &auth_proxy_table},
    {"store-password-file", DAEMON_SETTING_PASSWORD_FILE, FIELD(store_password), .parse = daemon_settings_read_password,
     .help = "the store's password, if it differs from the proxy's"},
    {"eject", SETTING_BOOL, FIELD(ejects), .flags = SETTING_SWITCH,
     .help = "for caches at kv+hash://: take a node out of the ring while it is down; mounts are then rejected"},
    {"split-transactions", SETTING_BOOL, FIELD(splits_transactions), .flags = SETTING_SWITCH | SETTING_LIVE,
     .help = "run a Redis transaction with keys on several shards as one transaction per shard"},
    {"split-pipelines", SETTING_BOOL, FIELD(splits_pipelines), .flags = SETTING_SWITCH | SETTING_LIVE,
     .help = "send a Redis client's pipelined commands to all shards at once; keeps the order for each key only"},
    {"timeout", SETTING_DURATION, FIELD(timeout_ms), .min = 1, .max = SESSION_RETENTION_MS,
     .initial = PROXY_TIMEOUT_MS_DEFAULT, .help = "how long a request waits for the store"},
    {DAEMON_SETTING_MAX_CONNECTIONS(struct proxy_settings)},
    {DAEMON_SETTING_LOG_LEVEL(struct proxy_settings)},
    {0},
};

static const struct setting_table table = {.rows = rows};

const struct config_schema proxy_settings_schema = {.table = &table, .manual = "kvproxy(8)"};

int proxy_settings_check(const struct proxy_settings *settings, struct errmsg *errmsg)
{
    if (!settings->store.text[0])
        return errmsg_set(errmsg, 2,
                          "no store given: name one, as in `kvproxy kv://a.example.org`, or set `store` in the "
                          "configuration file");
    if (settings->ejects && !settings->store.by_hash)
        return errmsg_set(errmsg, 2,
                          "--eject is for independent nodes, kv+hash://a,b,c; in %s no node can replace another",
                          settings->store.text);
    if (settings->unix_allows_any_user && (!settings->unix_path[0] || !settings->auth.password[0]))
        return errmsg_set(errmsg, 2, "--unix-any-user needs both --unix and --password-file");
    if (auth_config_check(&settings->auth, settings->store.is_secure, errmsg) < 0 ||
        http_settings_check(&settings->http, &settings->auth, errmsg) < 0 ||
        auth_config_check_listen(&settings->auth, settings->listen, settings->listen_count, errmsg) < 0)
        return 1;
    return 0;
}

static const char summary[] =
    "Usage: kvproxy [OPTION...] STORE\n"
    "Presents a kvfs store of many nodes as a single server, for example to Redis clients.\n"
    "\n"
    "Examples:\n"
    "  kvproxy kv://host1,host2,host3              # then: redis-cli -p 7500\n"
    "  kvproxy --listen 0.0.0.0:7500 --password-file ./password kv://host1,host2,host3\n"
    "  kvproxy --eject kv+hash://host1,host2       # a cache on independent nodes\n"
    "  kvproxy --config /etc/kvfs/kvproxy.conf --check-config\n"
    "\n"
    "Common options:\n"
    "  -l, --listen HOST:PORT      listen on this address (default: 127.0.0.1:7500)\n"
    "  --password-file FILE        require the password in the first line of FILE\n"
    "  --store-password-file FILE  the store's password, if it differs from the proxy's\n"
    "  --tls-ca-cert-file FILE     the CA of a store with TLS, whose address starts with kvs://\n"
    "  --timeout TIME              how long a request waits for the store\n"
    "  --http HOST:PORT            serve metrics, probes and a status page\n"
    "  -c, --config FILE           read settings from FILE; other options override them\n"
    "  --check-config              check the settings and the files that they name, and exit\n";

static const struct command_line command_line = {
    .program = "kvproxy",
    .summary = summary,
    .schema = &proxy_settings_schema,
    .extra_argument = "takes one STORE; write several nodes as kv://a,b or kv+hash://a,b",
    .doc = "Presents a kvfs store of many nodes to clients as a single server.\v"
           "STORE is kv://HOST[:PORT][,...] for a shard or a cluster, kv+sentinel://HOST[,...]/NAME, "
           "kv+hash://HOST[:PORT][,...] for independent nodes, or kv+unix://PATH; for TLS, write kvs instead of kv. "
           "kvproxy stays in the foreground, stops on SIGTERM, and reloads its settings on SIGUSR1. See kvproxy(8)."};

static void finalize(struct proxy_settings *settings)
{
    if (settings->listen_count == 0 && !settings->unix_path[0])
        CHECK(settings_set(&table, settings, "listen", "127.0.0.1", NULL) == 0);
    if (settings->store.login.password[0]) /* a password in the address wins, and can then change like the file's */
        memcpy(settings->store_password, settings->store.login.password, sizeof settings->store_password);
    CHECK(address_set_password(&settings->store, proxy_settings_store_password(settings)) == 0);
}

bool proxy_settings_read(int argc, char **argv, struct proxy_settings *ret_settings)
{
    struct errmsg errmsg;
    memset(ret_settings, 0, sizeof *ret_settings);
    settings_set_defaults(&table, ret_settings);
    bool checks_only = command_line_parse(&command_line, argc, argv, ret_settings);
    finalize(ret_settings);
    int status = proxy_settings_check(ret_settings, &errmsg);
    if (status) {
        fprintf(stderr, "kvproxy: %s\n", errmsg.text);
        exit(status);
    }
    return checks_only;
}

int proxy_settings_reread(int argc, char **argv, const struct proxy_settings *running,
                          struct proxy_settings *ret_settings, struct errmsg *errmsg)
{
    settings_set_defaults(&table, ret_settings);
    int rc = command_line_reparse(&command_line, argc, argv, ret_settings, running, errmsg);
    finalize(ret_settings);
    return rc;
}

int proxy_settings_check_files(const struct proxy_settings *settings, struct errmsg *errmsg)
{
    struct tls *tls = NULL;
    int rc = settings->store.is_secure ? tls_new(&settings->auth.tls, TLS_CLIENT, &tls, errmsg) : 0;
    tls_free(tls);
    if (rc == 0)
        rc = auth_config_check_files(&settings->auth, errmsg);
    if (rc == 0)
        rc = listeners_check(settings->http.listen, settings->http.listen_count, "", errmsg);
    return rc < 0 ? rc : listeners_check(settings->listen, settings->listen_count, settings->unix_path, errmsg);
}
