#include "kvcore/kvcored/saved_settings.h"

#include "kvcore/config/suggest.h"

#include <arpa/inet.h>
#include <errno.h>

static bool is_savable(const struct setting *setting) { return setting->flags & (SETTING_LIVE | SETTING_SAVABLE); }

static bool is_ip_address(const char *host)
{
    struct in6_addr parsed;
    return inet_pton(AF_INET, host, &parsed) == 1 || inet_pton(AF_INET6, host, &parsed) == 1;
}

/* A running node opens these listeners, and a DNS query would block it for long enough to cause a failover. */
static int check_http(const struct http_settings *http, struct errmsg *errmsg)
{
    for (unsigned i = 0; i < http->listen_count; i++)
        if (!is_ip_address(http->listen[i].host))
            return errmsg_set(errmsg, -EINVAL,
                              "a saved http takes an IP address, such as 0.0.0.0 or 127.0.0.1, not '%s'",
                              http->listen[i].host);
    return 0;
}

/* Applies the entry to a copy of `expected` in `scratch`. Returns the setting's index, or -EINVAL. */
static int try_entry(struct saved_settings *settings, const struct saved_entry *entry, struct errmsg *errmsg)
{
    struct setting_ref refs[SETTINGS_MAX];
    char value[SETTING_VALUE_BYTES];
    size_t index = 0, count = settings_list(config_schema.table, &settings->scratch, refs);
    while (index < count && !bytes_equal(entry->name, bytes_of(refs[index].setting->name)))
        index++;
    if (index == count) {
        snprintf(value, sizeof value, "%.*s", (int)entry->name.len, entry->name.data);
        return suggest_fail_unknown(config_schema.table, value, errmsg);
    }
    const struct setting *setting = refs[index].setting;
    if (!is_savable(setting) || setting->flags & (SETTING_SECRET | SETTING_READS_FILE))
        return errmsg_set(errmsg, -EINVAL, "%s cannot be saved, because it %s: change it in the configuration",
                          setting->name, setting->flags & SETTING_LIVE ? "is a secret" : "needs a restart");
    if (!saved_entry_is(entry, "set"))
        return (int)index;
    if ((size_t)snprintf(value, sizeof value, "%.*s", (int)entry->value.len, entry->value.data) != entry->value.len ||
        entry->value.len >= sizeof value)
        return errmsg_set(errmsg, -EINVAL, "the value of %s is too long, or contains a NUL byte", setting->name);
    settings->scratch = settings->expected;
    setting_clear_list(&refs[index]);
    if (setting_set(&refs[index], value, errmsg) < 0 || config_check(&settings->scratch, errmsg) < 0)
        return -EINVAL;
    if (strcmp(setting->name, "http") == 0 && check_http(&settings->scratch.http, errmsg) < 0)
        return -EINVAL;
    return (int)index;
}

int saved_settings_check(struct saved_settings *settings, const struct saved_entry *entry, struct errmsg *errmsg)
{
    return try_entry(settings, entry, errmsg) < 0 ? -EINVAL : 0;
}

void saved_settings_combine(struct saved_settings *settings, struct bytes state)
{
    config_init(&settings->defaults);
    settings->expected = settings->base;
    memset(settings->is_saved, 0, sizeof settings->is_saved);
    for (struct saved_entry entry; saved_state_next(&state, &entry);) {
        struct errmsg errmsg;
        if (!saved_entry_is(&entry, "set"))
            continue;
        int index = try_entry(settings, &entry, &errmsg);
        if (index < 0) {
            log_warning("ignoring a saved setting, which `kv config reset %.*s` removes: %s", (int)entry.name.len,
                        entry.name.data, errmsg.text);
        } else if (!settings->base.is_on_command_line[index]) {
            settings->expected = settings->scratch;
            settings->is_saved[index] = true;
            settings->has_been_saved[index] = true;
        }
    }
}

static bool is_equal(struct config *a, struct config *b, size_t index)
{
    struct setting_ref first[SETTINGS_MAX], second[SETTINGS_MAX];
    settings_list(config_schema.table, a, first);
    settings_list(config_schema.table, b, second);
    return setting_equal(&first[index], &second[index]);
}

bool saved_settings_needs_restart(struct saved_settings *settings, struct config *running, struct bytes name)
{
    struct setting_ref refs[SETTINGS_MAX];
    size_t count = settings_list(config_schema.table, NULL, refs);
    for (size_t i = 0; i < count; i++)
        if (refs[i].setting->flags & SETTING_SAVABLE && bytes_equal(name, bytes_of(refs[i].setting->name)))
            return !is_equal(running, &settings->expected, i);
    return false;
}

const char *saved_settings_source(struct saved_settings *settings, struct config *running, size_t index)
{
    struct setting_ref refs[SETTINGS_MAX];
    settings_list(config_schema.table, running, refs);
    bool differs = !is_equal(running, &settings->expected, index);
    if (differs && refs[index].setting->flags & SETTING_LIVE)
        return "temporary";
    if (differs && settings->has_been_saved[index])
        return "pending"; /* unlike a temporary value, it outlasts a reload */
    if (settings->base.is_on_command_line[index])
        return "command-line";
    if (settings->is_saved[index])
        return "saved";
    store_config_set_default_save(&settings->defaults.store, running->store.persistence);
    return is_equal(running, &settings->defaults, index) ? "default" : "file";
}
