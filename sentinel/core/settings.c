#include "sentinel/core/settings.h"

#include "kvcore/net/listeners.h"
#include "kvcore/os/daemon.h"
#include "kvcore/topology/daemon_settings.h"
#include "kvcore/topology/member_address.h"
#include "kvcore/topology/register_value.h"

#include <errno.h>
#include <string.h>
#include <strings.h>

enum { ETCD_PORT_DEFAULT = 2379 };

/* --- checks that apply both to a file and to settings that a program has built ------------------------------------ */

static int check_sentinel(const struct sentinel_list *list, uint32_t index, struct errmsg *errmsg)
{
    for (uint32_t i = 0; i < index; i++)
        if (strcasecmp(list->addresses[i], list->addresses[index]) == 0)
            return errmsg_set(errmsg, -EINVAL, "sentinels names %s twice; sentinels on one host need different ports",
                              list->addresses[i]);
    return 0;
}

/* Checks the name of the monitor at `index` against the syntax and the monitors before it. */
static int check_name(const struct settings *settings, unsigned index, const char *name, struct errmsg *errmsg)
{
    if (!register_name_is_valid(bytes_of(name)))
        return errmsg_set(errmsg, -EINVAL,
                          "'%.80s' is not a valid monitor name: use 1 to %d letters, digits, '-', '_' and '.', "
                          "starting with a letter or digit",
                          name, REGISTER_NAME_BYTES - 1);
    for (unsigned i = 0; i < index; i++)
        if (strcmp(settings->monitors[i].name, name) == 0)
            return errmsg_set(errmsg, -EINVAL, "duplicate monitor name '%s'", name);
    return 0;
}

static int check_quorum(const struct monitor_settings *monitor, uint32_t sentinel_count, struct errmsg *errmsg)
{
    if (!sentinel_count || monitor->quorum <= sentinel_count)
        return 0;
    return errmsg_set(errmsg, -EINVAL,
                      "the quorum of monitor %s is %u, but sentinels names only %u: lower it, or omit it to use a "
                      "majority",
                      monitor->name, monitor->quorum, sentinel_count);
}

/* --- the settings ------------------------------------------------------------------------------------------------- */

/* Unlike the other daemons, a sentinel does not accept 0 for 0.0.0.0. */
static int parse_listen(const struct setting_input *input, struct errmsg *errmsg)
{
    bool is_zero = input->text[0] && !input->text[strspn(input->text, "0")];
    return is_zero ? daemon_settings_reject_port(input, errmsg) : daemon_settings_parse_listen(input, errmsg);
}

static int parse_address(const struct setting *setting, const char *text, char *ret_address, struct errmsg *errmsg)
{
    struct errmsg reason;
    if (member_address_with_port(text, setting->default_port, ret_address, &reason) < 0)
        return errmsg_set(errmsg, -EINVAL, "%s: %s", setting->name, reason.text);
    return 0;
}

static int parse_sentinel(const struct setting_input *input, struct errmsg *errmsg)
{
    const struct settings *settings = input->config;
    int rc = parse_address(input->setting, input->text, input->field, errmsg);
    return rc < 0 ? rc : check_sentinel(&settings->sentinels, settings->sentinels.count, errmsg);
}

/* [http:// or https://]HOST[:PORT][/] */
static int parse_etcd(const struct setting_input *input, struct errmsg *errmsg)
{
    char given[SETTINGS_URL_BYTES], address[MEMBER_ADDRESS_BYTES];
    const char *text = input->text, *scheme = strncasecmp(text, "https://", 8) == 0 ? "https://" : "http://";
    text += strncasecmp(text, scheme, strlen(scheme)) == 0 ? strlen(scheme) : 0;
    if (strchr(text, '@'))
        return errmsg_set(errmsg, -EINVAL, "an address of etcd takes no login: set etcd-user and etcd-password-file");
    if (strstr(text, "://"))
        return errmsg_set(errmsg, -EINVAL, "etcd is reached over HTTP: write http://HOST:PORT or https://HOST:PORT");
    size_t len = strlen(text);
    snprintf(given, sizeof given, "%.*s", (int)(len - (len && text[len - 1] == '/')), text);
    int rc = parse_address(input->setting, given, address, errmsg);
    if (rc == 0)
        snprintf(input->field, SETTINGS_URL_BYTES, "%s%s", scheme, address);
    return rc;
}

static int parse_etcd_prefix(const struct setting_input *input, struct errmsg *errmsg)
{
    if (!input->text[0])
        return errmsg_set(errmsg, -EINVAL, "etcd-prefix takes a key prefix, such as /kvfs/, but is empty");
    return setting_parse(input, errmsg);
}

static int parse_monitor_name(const struct setting_input *input, struct errmsg *errmsg)
{
    const struct settings *settings = input->config;
    struct monitor_settings *monitor = input->field;
    int rc = check_name(settings, settings->monitor_count, input->text, errmsg);
    if (rc < 0)
        return rc;
    *monitor = (struct monitor_settings){.quorum_max = settings->sentinels.count};
    settings_set_defaults(input->setting->table, monitor);
    strcpy(monitor->name, input->text);
    return 0;
}

/* settings_check would detect too large a quorum as well, but without the line number. */
static int parse_quorum(const struct setting_input *input, struct errmsg *errmsg)
{
    const struct monitor_settings *monitor = input->config;
    int rc = setting_parse(input, errmsg);
    return rc < 0 ? rc : check_quorum(monitor, monitor->quorum_max, errmsg);
}

static_assert(offsetof(struct monitor_settings, name) == 0, "the title of a section is formatted as a string");

static const struct setting monitor_rows[] = {
    {"nodes", SETTING_CUSTOM, SETTING_LIST(struct monitor_settings, nodes, node_count),
     .parse = daemon_settings_parse_node, .format = setting_format_string, .placeholder = "HOST:PORT",
     .help = "some members of the shard, used to discover the others"},
    {"quorum", SETTING_NUMBER, SETTING_FIELD(struct monitor_settings, quorum), .min = 1, .max = SENTINELS_MAX,
     .parse = parse_quorum, .help = "how many sentinels must consider the primary down"},
    /* A bare number is ambiguous: it means seconds in other settings, but milliseconds in Redis Sentinel. */
    {"down-after", SETTING_DURATION, SETTING_FIELD(struct monitor_settings, down_after_ms), .min = DOWN_AFTER_MS_MIN,
     .max = DOWN_AFTER_MS_MAX, .initial = DOWN_AFTER_MS_DEFAULT, .flags = SETTING_NEEDS_UNIT,
     .help = "how long the primary must be unresponsive before a sentinel considers it down"},
    {0},
};

static const struct setting_table monitor_table = {.rows = monitor_rows};

#define FIELD(field)       SETTING_FIELD(struct settings, field)
#define LIST(array, count) SETTING_LIST(struct settings, array, count)

static const struct setting rows[] = {
    {"listen", SETTING_CUSTOM, LIST(listen, listen_count), .parse = parse_listen,
     .format = daemon_settings_format_listen, .default_port = KV_SENTINEL_PORT_DEFAULT, .placeholder = "HOST:PORT",
     .help = "the addresses to listen on (default: 127.0.0.1:27400)"},
    {"dir", SETTING_PATH, FIELD(dir), .placeholder = "DIR", .help = "the directory of the built-in registers"},
    {"http", SETTING_INCLUDE, FIELD(http), .table = &http_settings_table},
    {"auth", SETTING_INCLUDE, FIELD(auth), .table = &auth_member_table},
    {"sentinels", SETTING_CUSTOM, LIST(sentinels.addresses, sentinels.count), .parse = parse_sentinel,
     .format = setting_format_string, .default_port = KV_SENTINEL_PORT_DEFAULT, .placeholder = "HOST:PORT",
     .help = "all sentinels, including this one; three or five are usual"},
    {"etcd", SETTING_CUSTOM, LIST(etcd, etcd_count), .parse = parse_etcd, .format = setting_format_string,
     .default_port = ETCD_PORT_DEFAULT, .placeholder = "URL",
     .help = "the members of the etcd cluster that stores the registers"},
    {"etcd-prefix", SETTING_STRING, FIELD(etcd_prefix), .parse = parse_etcd_prefix, .initial_text = "/kvfs/",
     .help = "the prefix of the registers' keys in etcd"},
    {"etcd-user", SETTING_STRING, FIELD(etcd_user), .flags = SETTING_LIVE,
     .help = "the user as which the sentinel logs in to etcd"},
    {"etcd-password-file", DAEMON_SETTING_PASSWORD_FILE, FIELD(etcd_password), .parse = daemon_settings_read_password,
     .help = "the file with that user's password in its first line"},
    {"etcd-password", SETTING_STRING, FIELD(etcd_password),
     .flags = SETTING_FILE_ONLY | SETTING_LIVE | SETTING_SECRET | SETTING_ALIAS,
     .help = "that user's password; overrides etcd-password-file"},
    {DAEMON_SETTING_LOG_LEVEL(struct settings)},
    {"monitor", SETTING_SECTION, LIST(monitors, monitor_count), .table = &monitor_table, .parse = parse_monitor_name,
     .format = setting_format_string, .help = "the shards that one sentinel monitors"},
    {0},
};

static const struct setting_table table = {.rows = rows};

#define MONITOR_EXAMPLE "monitor NAME { nodes = {HOST:PORT} quorum = 2 down-after = 500ms }"

static const char hint_monitor[] = "to monitor a shard, write " MONITOR_EXAMPLE;
static const char hint_listen[] = "write listen = HOST:PORT";
static const char hint_password[] = "sentinels and nodes share one password: write password-file = FILE";
static const char hint_priority[] = "priority is a setting of each node: write priority = N in its kvcored.conf";
static const char hint_top[] = "write it as NAME = VALUE, outside the braces of a monitor";

/* Most are for users who know Redis Sentinel. */
static const struct config_hint hints[] = {
    {"sentinel", "instead of Redis Sentinel's lines, write sentinels = {HOST, HOST, HOST} and " MONITOR_EXAMPLE},
    {"monitor", hint_monitor},
    {"nodes", hint_monitor},
    {"quorum", hint_monitor},
    {"down-after", hint_monitor},
    {"down-after-milliseconds", "write down-after = 500ms inside the braces of monitor NAME { ... }"},
    {"port", hint_listen},
    {"bind", hint_listen},
    {"requirepass", hint_password},
    {"auth-pass", hint_password},
    {"priority", hint_priority},
    {"replica-priority", hint_priority},
    {"loglevel", "write log-level = info"},
    {"listen", hint_top},
    {"dir", hint_top},
    {"password", hint_top},
    {"password-file", hint_top},
    {"sentinels", hint_top},
    {0},
};

const struct config_schema sentinel_settings_schema = {&table, "kvsentinel.conf(5)", hints};

void settings_init(struct settings *settings)
{
    memset(settings, 0, sizeof *settings);
    settings_set_defaults(&table, settings);
    settings->discovered_down_after_ms = DOWN_AFTER_MS_DEFAULT;
}

int settings_read(struct settings *settings, const char *path, const struct settings *running, struct errmsg *errmsg)
{
    settings_init(settings);
    int rc = config_file_read(&sentinel_settings_schema, path, settings, running, errmsg);
    if (rc == 0 && !settings->listen_count)
        rc = settings_set(&table, settings, "listen", "127.0.0.1", errmsg);
    return rc;
}

/* --- checks across settings --------------------------------------------------------------------------------------- */

static bool uses_https(const struct settings *settings)
{
    for (unsigned i = 0; i < settings->etcd_count; i++)
        if (strncmp(settings->etcd[i], "https:", 6) == 0)
            return true;
    return false;
}

static int check_auth(const struct settings *settings, struct errmsg *errmsg)
{
    const struct address *exposed = auth_config_find_exposed(&settings->auth, settings->listen, settings->listen_count);
    if (!exposed)
        return auth_config_check(&settings->auth, uses_https(settings), errmsg);
    return errmsg_set(errmsg, -EACCES,
                      "refuses to listen on %s:%d without a password: anyone who can reach that address could choose "
                      "the primary; write password-file = FILE, with the password of the nodes",
                      exposed->host, exposed->port);
}

static int check_monitor(const struct settings *settings, unsigned index, struct errmsg *errmsg)
{
    const struct monitor_settings *monitor = &settings->monitors[index];
    if (!monitor->node_count)
        return errmsg_set(errmsg, -EINVAL, "monitor %s names no node: write nodes = {HOST:PORT} inside its braces",
                          monitor->name);
    int rc = check_name(settings, index, monitor->name, errmsg);
    return rc < 0 ? rc : check_quorum(monitor, settings->sentinels.count, errmsg);
}

int settings_check(const struct settings *settings, struct errmsg *errmsg)
{
    if (!settings->sentinels.count)
        return errmsg_set(errmsg, -EINVAL,
                          "no sentinels are configured: write sentinels = {HOST, HOST, HOST}, including this one");
    if (!settings->dir[0] && !settings->etcd_count)
        return errmsg_set(errmsg, -EINVAL,
                          "the sentinel has nowhere to store its registers: write dir = PATH, or etcd = {HOST:PORT}");
    if (!settings->etcd_user[0] != !settings->etcd_password[0])
        return errmsg_set(errmsg, -EINVAL,
                          "a login to etcd needs both etcd-user and etcd-password-file (or etcd-password)");
    int rc = check_auth(settings, errmsg);
    if (rc == 0)
        rc = http_settings_check(&settings->http, &settings->auth, errmsg);
    for (uint32_t i = 0; rc == 0 && i < settings->sentinels.count; i++)
        rc = check_sentinel(&settings->sentinels, i, errmsg);
    for (unsigned i = 0; rc == 0 && i < settings->monitor_count; i++)
        rc = check_monitor(settings, i, errmsg);
    return rc;
}

int settings_check_files(const struct settings *settings, struct errmsg *errmsg)
{
    int rc = auth_config_check_files(&settings->auth, errmsg);
    if (rc == 0)
        rc = listeners_check(settings->listen, settings->listen_count, "", errmsg);
    if (rc == 0)
        rc = listeners_check(settings->http.listen, settings->http.listen_count, "", errmsg);
    return rc < 0 || settings->etcd_count ? rc : daemon_check_directory(settings->dir, errmsg);
}
