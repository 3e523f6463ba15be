#include "kvcore/proxy/settings.h"

#include "kvcore/base/check.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/config/config_words.h"
#include "kvcore/config/credential.h"
#include "kvcore/text/duration.h"
#include "kvcore/tls/options.h"
#include "kvcore/topology/password.h"

#include <argp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum {
    KEY_UNIX = 256,
    KEY_PASSWORD,
    KEY_STORE_PASSWORD,
    KEY_USERS,
    KEY_EJECT,
    KEY_TIMEOUT,
    KEY_CONNECTIONS,
    KEY_LOG_LEVEL
};

/* All but the last two are words of the file, too. */
static const struct argp_option options[] = {
    {"listen", 'l', "HOST:PORT", 0,
     "listen there (may be repeated; port 0: the system chooses; default 127.0.0.1:7500)", 0},
    {"unix", KEY_UNIX, "PATH", 0, "listen on a Unix socket; alone, no TCP port is opened", 0},
    {"password-file", KEY_PASSWORD, "FILE", 0, "clients must give the password in FILE's first line", 0},
    {"store-password-file", KEY_STORE_PASSWORD, "FILE", 0, "the store's password, if it is another one", 0},
    {"users-file", KEY_USERS, "FILE", 0, "the store's users, who then have their own rights through the proxy", 0},
    {"eject", KEY_EJECT, NULL, 0, "for caches at kv+hash://: leave out a node while it is down; refuses mounts", 0},
    {"timeout", KEY_TIMEOUT, "TIME", 0, "how long a request waits for the store (2s, 500ms; default 30s)", 0},
    {"max-connections", KEY_CONNECTIONS, "N", 0, "how many clients at once (default 16384)", 0},
    {"log-level", KEY_LOG_LEVEL, "LEVEL", 0, "error, warning, info (default) or debug", 0},
    {"config", 'c', "FILE", 0, "read FILE first; what the command line says wins", 0},
    {NULL, 'h', NULL, OPTION_HIDDEN, NULL, 0},
    {0},
};

struct reading {
    struct proxy_settings *settings;
    char store_password[PASSWORD_BYTES];
    bool has_store;
    bool in_file; /* the first pass over the command line, in which only --config counts */
    bool listen_given;
};

static int set_store(struct reading *reading, const char *text, struct errmsg *errmsg)
{
    struct address *store = &reading->settings->store;
    int rc = address_parse(text, store, errmsg);
    if (rc < 0)
        return rc;
    if (store->kind == ADDRESS_DIRECTORY)
        return errmsg_set(errmsg, -EINVAL, "'%s' is no address of a server; write kv://HOST:PORT or kv+unix://PATH",
                          text);
    if (store->kind == ADDRESS_TCP && store->path[0])
        return errmsg_set(errmsg, -EINVAL, "%s: a proxy serves a whole store; let its clients name the directory",
                          store->text);
    reading->has_store = true;
    return 0;
}

static int add_listen(struct proxy_settings *settings, const char *text, struct errmsg *errmsg)
{
    if (!text[0])
        return errmsg_set(errmsg, -EINVAL, "listen takes HOST:PORT, and is empty");
    if (settings->listen_count == LISTEN_MAX)
        return errmsg_set(errmsg, -EINVAL, "more than %d addresses to listen on", LISTEN_MAX);
    struct address *address = &settings->listen[settings->listen_count];
    int rc = address_parse_with_port(text, PROXY_PORT_DEFAULT, address, errmsg);
    settings->listen_count += rc == 0;
    return rc;
}

static int set_timeout(struct proxy_settings *settings, const char *text, struct errmsg *errmsg)
{
    int64_t ms;
    if (duration_parse(text, &ms) < 0 || ms < 1 || ms > SESSION_KEPT_MS)
        return errmsg_set(errmsg, -EINVAL, "timeout takes a time from 1ms to 1h, such as 5s, not '%s'", text);
    settings->timeout_ms = (uint32_t)ms;
    return 0;
}

static int set_connections(struct proxy_settings *settings, const char *text, struct errmsg *errmsg)
{
    char *end;
    long number = strtol(text, &end, 10);
    if (end == text || *end || number < 1 || number > 1000000)
        return errmsg_set(errmsg, -EINVAL, "max-connections takes a number from 1 to 1000000, not '%s'", text);
    settings->connections_max = (uint32_t)number;
    return 0;
}

static int set_eject(struct proxy_settings *settings, const char *text, struct errmsg *errmsg)
{
    settings->ejects = strcmp(text, "yes") == 0;
    if (!settings->ejects && strcmp(text, "no") != 0)
        return errmsg_set(errmsg, -EINVAL, "eject takes yes or no, not '%s'", text);
    return 0;
}

static int set(struct reading *reading, int key, const char *text, struct errmsg *errmsg)
{
    struct proxy_settings *settings = reading->settings;
    char passed[PATH_MAX];
    switch (key) {
    case ARGP_KEY_ARG:
        return set_store(reading, text, errmsg);
    case 'l':
        return add_listen(settings, text, errmsg);
    case KEY_UNIX:
        return config_words_path(settings->unix_path, sizeof settings->unix_path, "unix", text, errmsg);
    case KEY_PASSWORD:
        return auth_config_read_password(&settings->auth, text, errmsg);
    case KEY_USERS:
        return auth_config_set_users(&settings->auth, text, errmsg);
    case KEY_STORE_PASSWORD:
        return password_read(credential_path(text, passed), reading->store_password, sizeof reading->store_password,
                             errmsg);
    case KEY_EJECT:
        return set_eject(settings, text, errmsg);
    case KEY_TIMEOUT:
        return set_timeout(settings, text, errmsg);
    case KEY_CONNECTIONS:
        return set_connections(settings, text, errmsg);
    default:
        CHECK(key == KEY_LOG_LEVEL);
        return config_words_log_level(&settings->log_level, text, errmsg);
    }
}

static int take_word(void *reading, const char *word, const char *text, struct errmsg *errmsg)
{
    const struct tls_word *tls_word = tls_word_find(word, TLS_FOR_SERVERS);
    const struct argp_option *option = options;
    if (tls_word)
        return tls_settings_set(&((struct reading *)reading)->settings->auth.tls, tls_word, text, errmsg);
    while (option->key != 'c' && strcmp(option->name, word) != 0)
        option++;
    return set(reading, option->key == 'c' ? ARGP_KEY_ARG : option->key, text, errmsg);
}

static int read_file(struct reading *reading, const char *path, struct errmsg *errmsg)
{
    struct config_syntax syntax = {
        .manual = "kvproxy(8)", .take = take_word, .words = {{.word = "store"}}, .word_count = 1};
    for (const struct argp_option *option = options; option->key != 'c'; option++)
        syntax.words[syntax.word_count++] = (struct config_word){.word = option->name, .is_list = option->key == 'l'};
    tls_words_add(&syntax, TLS_FOR_SERVERS);
    return config_words_read(&syntax, path, reading, errmsg);
}

static bool is_setting(int key)
{
    return key == ARGP_KEY_ARG || key == 'l' || (key >= KEY_UNIX && key <= KEY_LOG_LEVEL);
}

static error_t parse_option(int key, char *arg, struct argp_state *state)
{
    struct reading *reading = state->input;
    struct errmsg errmsg;
    int rc = 0;
    if (key == ARGP_KEY_INIT)
        state->child_inputs[0] = reading->in_file ? NULL : &reading->settings->auth.tls;
    if (key == 'h')
        argp_state_help(state, stdout, ARGP_HELP_STD_HELP); /* and exits */
    if (key != 'c' && !is_setting(key))
        return ARGP_ERR_UNKNOWN;
    if (key == ARGP_KEY_ARG && state->arg_num > 0)
        argp_error(state, "takes one STORE; write several nodes as kv://a,b or kv+hash://a,b");
    if (key == 'l' && !reading->in_file && !reading->listen_given) { /* the first replaces those in the file */
        reading->settings->listen_count = 0;
        reading->listen_given = true;
    }
    if (reading->in_file && key == 'c')
        rc = read_file(reading, arg, &errmsg);
    else if (!reading->in_file && key != 'c')
        rc = set(reading, key, key == KEY_EJECT ? "yes" : arg, &errmsg);
    if (rc < 0) {
        fprintf(stderr, "kvproxy: %s\n", errmsg.text);
        exit(key == 'c' || key == KEY_PASSWORD || key == KEY_STORE_PASSWORD ? 1 : 2);
    }
    return 0;
}

/* Exits if the settings do not fit together. */
static void check(const struct reading *reading)
{
    const struct proxy_settings *settings = reading->settings;
    struct errmsg errmsg;
    if (!reading->has_store) {
        fprintf(stderr, "kvproxy: which store? Name it, as in `kvproxy kv://a.example.org`, or by `store` in the "
                        "configuration file\n");
        exit(2);
    }
    if (settings->ejects && !settings->store.by_hash) {
        fprintf(stderr,
                "kvproxy: --eject is for independent nodes, kv+hash://a,b,c; in %s no node can stand in for "
                "another\n",
                settings->store.text);
        exit(2);
    }
    if (auth_config_check(&settings->auth, settings->store.is_secure, &errmsg) < 0) {
        fprintf(stderr, "kvproxy: %s\n", errmsg.text);
        exit(1);
    }
    const struct address *exposed = auth_config_find_exposed(&settings->auth, settings->listen, settings->listen_count);
    if (exposed) {
        fprintf(stderr,
                "kvproxy: refuses to listen on %s:%d without a password: whoever reaches that address could read and "
                "change everything; give --password-file, require clients' certificates, or listen on 127.0.0.1\n",
                exposed->host, exposed->port);
        exit(1);
    }
}

void proxy_settings_read(int argc, char **argv, struct proxy_settings *ret_settings)
{
    struct tls_options tls;
    const struct argp argp = {
        .options = options,
        .children = tls_options_init(&tls, TLS_FOR_SERVERS),
        .parser = parse_option,
        .args_doc = "STORE",
        .doc = "Lets clients use a kvfs store of many nodes as if it were one.\v"
               "STORE is kv://HOST[:PORT][,...] for a shard or a cluster, kv+sentinel://HOST[,...]/NAME, "
               "kv+hash://HOST[:PORT][,...] for independent nodes, or kv+unix://PATH; with TLS kvs:// and so on. "
               "The proxy stays in the foreground and stops on SIGTERM. See kvproxy(8)."};
    struct reading reading = {.settings = ret_settings, .in_file = true};
    struct errmsg errmsg;
    memset(ret_settings, 0, sizeof *ret_settings);
    ret_settings->connections_max = CONNECTIONS_DEFAULT;
    ret_settings->timeout_ms = PROXY_TIMEOUT_MS_DEFAULT;
    ret_settings->log_level = LOG_LEVEL_INFO;
    argp_err_exit_status = 2;
    argp_parse(&argp, argc, argv, 0, NULL, &reading);
    reading.in_file = false;
    argp_parse(&argp, argc, argv, 0, NULL, &reading);
    if (ret_settings->listen_count == 0 && !ret_settings->unix_path[0])
        CHECK(add_listen(ret_settings, "127.0.0.1", &errmsg) == 0);
    check(&reading);
    const char *password = reading.store_password[0] ? reading.store_password : ret_settings->auth.password;
    CHECK(address_set_password(&ret_settings->store, password) == 0);
}
