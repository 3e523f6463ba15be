#include "sentinel/core/settings.h"

#include "kvcore/base/error.h"
#include "kvcore/config/config_words.h"
#include "kvcore/text/duration.h"
#include "kvcore/topology/member_address.h"
#include "kvcore/topology/register_value.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

enum { ETCD_PORT_DEFAULT = 2379 };

void settings_init(struct settings *settings)
{
    memset(settings, 0, sizeof *settings);
    strcpy(settings->etcd_prefix, "/kvfs/");
    settings->log_level = LOG_LEVEL_INFO;
}

/* --- rules that hold for a value in a file, and for settings that a program has made ------------------------------ */

static int check_sentinel(const struct sentinel_list *list, uint32_t index, struct errmsg *errmsg)
{
    for (uint32_t i = 0; i < index; i++)
        if (strcasecmp(list->addresses[i], list->addresses[index]) == 0)
            return errmsg_set(errmsg, -EINVAL, "sentinels names %s twice; several on one host need a port each",
                              list->addresses[i]);
    return 0;
}

static int check_name(const char *name, struct errmsg *errmsg)
{
    if (register_name_is_valid(bytes_of(name)))
        return 0;
    return errmsg_set(
        errmsg, -EINVAL,
        "'%.80s' is no name for a monitor: write 1 to %d letters, digits, '-', '_' and '.', with a letter "
        "or digit first",
        name, REGISTER_NAME_BYTES - 1);
}

static int check_quorum(const struct settings *settings, const struct monitor_settings *monitor, struct errmsg *errmsg)
{
    if (!settings->sentinels.count || monitor->quorum <= settings->sentinels.count)
        return 0;
    return errmsg_set(
        errmsg, -EINVAL,
        "the quorum of monitor %s is %u, and sentinels names only %u: lower it, or leave it out for a majority",
        monitor->name, monitor->quorum, settings->sentinels.count);
}

/* --- the words ---------------------------------------------------------------------------------------------------- */

static int add_listen(struct settings *settings, const char *text, struct errmsg *errmsg)
{
    if (!text[0])
        return errmsg_set(errmsg, -EINVAL, "listen takes HOST:PORT, and is empty");
    if (!text[strspn(text, "0123456789")])
        return errmsg_set(errmsg, -EINVAL, "listen takes HOST:PORT, such as 0.0.0.0:%.16s", text);
    if (settings->listen_count == LISTEN_MAX)
        return errmsg_set(errmsg, -EINVAL, "more than %d addresses to listen on", LISTEN_MAX);
    int rc = address_parse_with_port(text, KV_SENTINEL_PORT_DEFAULT, &settings->listen[settings->listen_count], errmsg);
    settings->listen_count += rc == 0;
    return rc;
}

static int set_dir(struct settings *settings, const char *text, struct errmsg *errmsg)
{
    return config_words_path(settings->dir, sizeof settings->dir, "dir", text, errmsg);
}

static int read_password(struct settings *settings, const char *path, struct errmsg *errmsg)
{
    return auth_config_read_password(&settings->auth, path, errmsg);
}

static int set_users(struct settings *settings, const char *path, struct errmsg *errmsg)
{
    return auth_config_set_users(&settings->auth, path, errmsg);
}

static int set_password(struct settings *settings, const char *text, struct errmsg *errmsg)
{
    return config_words_text(settings->auth.password, sizeof settings->auth.password, "password", text, errmsg);
}

static int add_sentinel(struct settings *settings, const char *text, struct errmsg *errmsg)
{
    struct sentinel_list *list = &settings->sentinels;
    struct errmsg cause;
    if (list->count == SENTINELS_MAX)
        return errmsg_set(errmsg, -EINVAL, "sentinels names more than %d; three or five are usual", SENTINELS_MAX);
    if (member_address_with_port(text, KV_SENTINEL_PORT_DEFAULT, list->addresses[list->count], &cause) < 0)
        return errmsg_set(errmsg, -EINVAL, "sentinels: %s", cause.text);
    return check_sentinel(list, list->count++, errmsg);
}

/* [http:// or https://]HOST[:PORT][/] */
static int add_etcd(struct settings *settings, const char *text, struct errmsg *errmsg)
{
    char given[SETTINGS_URL_BYTES], address[MEMBER_ADDRESS_BYTES];
    struct errmsg cause;
    if (settings->etcd_count == SETTINGS_ETCD_MAX)
        return errmsg_set(errmsg, -EINVAL, "etcd names more than %d members", SETTINGS_ETCD_MAX);
    const char *scheme = strncasecmp(text, "https://", 8) == 0 ? "https://" : "http://";
    text += strncasecmp(text, scheme, strlen(scheme)) == 0 ? strlen(scheme) : 0;
    if (strstr(text, "://"))
        return errmsg_set(errmsg, -EINVAL, "etcd is reached by HTTP: write http://HOST:PORT or https://HOST:PORT");
    size_t len = strlen(text);
    snprintf(given, sizeof given, "%.*s", (int)(len - (len && text[len - 1] == '/')), text);
    if (member_address_with_port(given, ETCD_PORT_DEFAULT, address, &cause) < 0)
        return errmsg_set(errmsg, -EINVAL, "etcd: %s", cause.text);
    snprintf(settings->etcd[settings->etcd_count++], SETTINGS_URL_BYTES, "%s%s", scheme, address);
    return 0;
}

static int set_etcd_prefix(struct settings *settings, const char *text, struct errmsg *errmsg)
{
    if (!text[0])
        return errmsg_set(errmsg, -EINVAL, "etcd-prefix takes the beginning of keys, such as /kvfs/, and is empty");
    return config_words_text(settings->etcd_prefix, sizeof settings->etcd_prefix, "etcd-prefix", text, errmsg);
}

static int set_log_level(struct settings *settings, const char *text, struct errmsg *errmsg)
{
    return config_words_log_level(&settings->log_level, text, errmsg);
}

static int add_monitor(struct settings *settings, const char *name, struct errmsg *errmsg)
{
    int rc = check_name(name, errmsg);
    if (rc < 0)
        return rc;
    if (settings->monitor_count == MONITORS_MAX)
        return errmsg_set(errmsg, -EINVAL, "a sentinel watches at most %d shards", MONITORS_MAX);
    struct monitor_settings *monitor = &settings->monitors[settings->monitor_count++];
    *monitor = (struct monitor_settings){.down_after_ms = DOWN_AFTER_MS_DEFAULT};
    strcpy(monitor->name, name);
    return 0;
}

static struct monitor_settings *last_monitor(struct settings *settings)
{
    return &settings->monitors[settings->monitor_count - 1];
}

static int add_node(struct settings *settings, const char *text, struct errmsg *errmsg)
{
    struct monitor_settings *monitor = last_monitor(settings);
    struct errmsg cause;
    if (monitor->node_count == SHARD_MEMBERS_MAX)
        return errmsg_set(errmsg, -EINVAL, "nodes names more than the %d members that a shard can have",
                          SHARD_MEMBERS_MAX);
    if (member_address_parse(text, monitor->nodes[monitor->node_count], &cause) < 0)
        return errmsg_set(errmsg, -EINVAL, "nodes: %s", cause.text);
    monitor->node_count++;
    return 0;
}

static int set_quorum(struct settings *settings, const char *text, struct errmsg *errmsg)
{
    char *end;
    long number = strtol(text, &end, 10);
    if (end == text || *end || number < 1 || number > SENTINELS_MAX)
        return errmsg_set(errmsg, -EINVAL, "quorum takes a number of sentinels from 1 to %d, not '%s'", SENTINELS_MAX,
                          text);
    last_monitor(settings)->quorum = (uint32_t)number;
    return check_quorum(settings, last_monitor(settings), errmsg);
}

/* A bare number is refused: it means seconds elsewhere here, and milliseconds to users of Redis Sentinel. */
static int set_down_after(struct settings *settings, const char *text, struct errmsg *errmsg)
{
    int64_t ms;
    if (text[0] && !text[strspn(text, "0123456789.")])
        return errmsg_set(errmsg, -EINVAL, "down-after needs a unit: %.16sms or %.16ss", text, text);
    if (duration_parse(text, &ms) < 0 || ms < DOWN_AFTER_MS_MIN || ms > DOWN_AFTER_MS_MAX)
        return errmsg_set(errmsg, -EINVAL, "down-after takes a time from %dms to 1h, such as 500ms or 2s, not '%s'",
                          DOWN_AFTER_MS_MIN, text);
    last_monitor(settings)->down_after_ms = (uint32_t)ms;
    return 0;
}

/* In the order in which they are taken: password wins over password-file. */
static const struct {
    struct config_word word;
    int (*set)(struct settings *settings, const char *text, struct errmsg *errmsg);
} words[] = {
    {{.word = "listen", .is_list = true}, add_listen},
    {{.word = "dir"}, set_dir},
    {{.word = "password-file"}, read_password},
    {{.word = "password"}, set_password},
    {{.word = "users-file"}, set_users},
    {{.word = "sentinels", .is_list = true}, add_sentinel},
    {{.word = "etcd", .is_list = true}, add_etcd},
    {{.word = "etcd-prefix"}, set_etcd_prefix},
    {{.word = "log-level"}, set_log_level},
    {{.word = "nodes", .is_list = true, .in_section = true}, add_node},
    {{.word = "quorum", .in_section = true}, set_quorum},
    {{.word = "down-after", .in_section = true}, set_down_after},
};

#define MONITOR_FORM "monitor NAME { nodes = {HOST:PORT} quorum = 2 down-after = 500ms }"

static const char hint_monitor[] = "a shard is watched by " MONITOR_FORM;
static const char hint_listen[] = "write listen = HOST:PORT";
static const char hint_password[] = "sentinels and nodes share one password: write password-file = FILE";
static const char hint_priority[] = "priority is each node's own setting: write priority = N in its kvcored.conf";
static const char hint_top[] = "it is written WORD = VALUE, outside the braces of a monitor";

/* Most are for those who know Redis Sentinel. */
static const struct config_hint hints[] = {
    {"sentinel", "in place of Redis Sentinel's lines write sentinels = {HOST, HOST, HOST} and " MONITOR_FORM},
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

static int take(void *settings, const char *word, const char *text, struct errmsg *errmsg)
{
    const struct tls_word *tls_word = tls_word_find(word, TLS_FOR_MEMBERS);
    if (tls_word)
        return tls_settings_set(&((struct settings *)settings)->auth.tls, tls_word, text, errmsg);
    for (size_t i = 0; i < sizeof words / sizeof words[0]; i++)
        if (strcmp(words[i].word.word, word) == 0)
            return words[i].set(settings, text, errmsg);
    return add_monitor(settings, text, errmsg);
}

int settings_read(struct settings *settings, const char *path, struct errmsg *errmsg)
{
    struct config_syntax syntax = {.manual = "kvsentinel.conf(5)", .section = "monitor", .hints = hints, .take = take};
    for (; syntax.word_count < sizeof words / sizeof words[0]; syntax.word_count++)
        syntax.words[syntax.word_count] = words[syntax.word_count].word;
    tls_words_add(&syntax, TLS_FOR_MEMBERS);
    int rc = config_words_read(&syntax, path, settings, errmsg);
    if (rc == 0 && !settings->listen_count)
        rc = add_listen(settings, "127.0.0.1:27400", errmsg);
    return rc;
}

/* --- the whole ---------------------------------------------------------------------------------------------------- */

static bool calls_by_https(const struct settings *settings)
{
    for (unsigned i = 0; i < settings->etcd_count; i++)
        if (strncmp(settings->etcd[i], "https:", 6) == 0)
            return true;
    return false;
}

static int check_password(const struct settings *settings, struct errmsg *errmsg)
{
    const struct address *exposed = auth_config_find_exposed(&settings->auth, settings->listen, settings->listen_count);
    if (!exposed)
        return auth_config_check(&settings->auth, calls_by_https(settings), errmsg);
    errmsg_set(errmsg, -EINVAL,
               "refuses to listen on %s:%d without a password: whoever reaches that address could choose the primary; "
               "write password-file = FILE, with the password of the nodes",
               exposed->host, exposed->port);
    return -EACCES;
}

static int check_monitor(const struct settings *settings, unsigned index, struct errmsg *errmsg)
{
    const struct monitor_settings *monitor = &settings->monitors[index];
    for (unsigned i = 0; i < index; i++)
        if (strcmp(settings->monitors[i].name, monitor->name) == 0)
            return errmsg_set(errmsg, -EINVAL, "two monitors have the name %s", monitor->name);
    if (!monitor->node_count)
        return errmsg_set(errmsg, -EINVAL, "monitor %s names no node: write nodes = {HOST:PORT} inside its braces",
                          monitor->name);
    int rc = check_name(monitor->name, errmsg);
    return rc < 0 ? rc : check_quorum(settings, monitor, errmsg);
}

int settings_check(const struct settings *settings, struct errmsg *errmsg)
{
    if (!settings->sentinels.count)
        return errmsg_set(errmsg, -EINVAL,
                          "no sentinels are named: write sentinels = {HOST, HOST, HOST}, with this one among them");
    if (!settings->dir[0] && !settings->etcd_count)
        return errmsg_set(errmsg, -EINVAL,
                          "the sentinel has no place for its registers: write dir = PATH, or etcd = {HOST:PORT}");
    int rc = check_password(settings, errmsg);
    for (uint32_t i = 0; rc == 0 && i < settings->sentinels.count; i++)
        rc = check_sentinel(&settings->sentinels, i, errmsg);
    for (unsigned i = 0; rc == 0 && i < settings->monitor_count; i++)
        rc = check_monitor(settings, i, errmsg);
    return rc;
}
