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

/* Returns the index of the entry's setting in settings_list, or -EINVAL unless that setting can be saved. */
static int find_setting(const struct saved_entry *entry, struct errmsg *errmsg)
{
    struct setting_ref refs[SETTINGS_MAX];
    size_t index = 0, count = settings_list(config_schema.table, NULL, refs);
    while (index < count && !bytes_equal(entry->name, bytes_of(refs[index].setting->name)))
        index++;
    if (index == count) {
        char name[SETTING_VALUE_BYTES];
        snprintf(name, sizeof name, "%.*s", (int)entry->name.len, entry->name.data);
        return suggest_fail_unknown(config_schema.table, name, errmsg);
    }

    const struct setting *setting = refs[index].setting;
    if (!is_savable(setting) || setting->flags & (SETTING_SECRET | SETTING_READS_FILE))
        return errmsg_set(errmsg, -EINVAL, "%s cannot be saved, because it %s: change it in the configuration",
                          setting->name, setting->flags & SETTING_LIVE ? "is a secret" : "needs a restart");
    return (int)index;
}

/* Applies an entry of the kind "set" to `scratch`, without checking the other settings. Returns the setting's index, or
 * -EINVAL. */
static int assign(struct saved_settings *settings, const struct saved_entry *entry, struct errmsg *errmsg)
{
    struct setting_ref refs[SETTINGS_MAX];
    char value[SETTING_VALUE_BYTES];
    int index = find_setting(entry, errmsg);
    if (index < 0)
        return -EINVAL;

    settings_list(config_schema.table, &settings->scratch, refs);
    const char *name = refs[index].setting->name;
    if ((size_t)snprintf(value, sizeof value, "%.*s", (int)entry->value.len, entry->value.data) != entry->value.len ||
        entry->value.len >= sizeof value)
        return errmsg_set(errmsg, -EINVAL, "the value of %s is too long, or contains a NUL byte", name);

    setting_clear_list(&refs[index]);
    if (setting_set(&refs[index], value, errmsg) < 0)
        return -EINVAL;
    return strcmp(name, "http") == 0 && check_http(&settings->scratch.http, errmsg) < 0 ? -EINVAL : index;
}

int saved_settings_check(struct saved_settings *settings, const struct saved_entry *entry, struct errmsg *errmsg)
{
    settings->scratch = settings->expected;
    int index = saved_entry_is(entry, "set") ? assign(settings, entry, errmsg) : find_setting(entry, errmsg);
    return index < 0 ? -EINVAL : 0;
}

void saved_settings_preview(struct saved_settings *settings, const struct config *from, struct bytes changes,
                            bool is_running)
{
    struct setting_ref refs[SETTINGS_MAX], base[SETTINGS_MAX];
    settings_list(config_schema.table, &settings->scratch, refs);
    settings_list(config_schema.table, &settings->base, base);
    settings->scratch = *from;

    for (struct saved_entry entry; saved_state_next(&changes, &entry);) {
        struct errmsg errmsg;
        bool is_set = saved_entry_is(&entry, "set");
        int index = is_set || saved_entry_is(&entry, "-set") ? find_setting(&entry, &errmsg) : -EINVAL;
        if (index < 0)
            continue;
        if (is_running && (!(refs[index].setting->flags & SETTING_LIVE) || settings->base.is_on_command_line[index]))
            continue;

        if (is_set)
            (void)assign(settings, &entry, &errmsg);
        else if (!refs[index].setting->capacity) /* no other setting depends on a list */
            setting_copy(&refs[index], base[index].config);
    }
}

typedef int settings_check(const struct config *config, struct errmsg *errmsg);

/* Applies the saved values to `base`. Skips a value that fails `check` with those before it. `check` may be NULL. */
static void apply_all(struct saved_settings *settings, struct bytes state, settings_check *check, bool is_final)
{
    settings->expected = settings->base;
    memset(settings->is_saved, 0, sizeof settings->is_saved);

    for (struct saved_entry entry; saved_state_next(&state, &entry);) {
        struct errmsg errmsg;
        if (!saved_entry_is(&entry, "set"))
            continue;

        settings->scratch = settings->expected;
        int index = assign(settings, &entry, &errmsg);

        /* The file may name another server, which must not get the requests for the saved one. */
        bool may_skip = check && !bytes_equal(entry.name, bytes_of("s3-endpoint"));
        if (index >= 0 && may_skip && check(&settings->scratch, &errmsg) < 0)
            index = -EINVAL;

        if (index < 0 && is_final) {
            log_warning("ignoring a saved setting, which `kv config reset %.*s` removes: %s", (int)entry.name.len,
                        entry.name.data, errmsg.text);
        } else if (index >= 0 && !settings->base.is_on_command_line[index]) {
            settings->expected = settings->scratch;
            settings->is_saved[index] = true;
            settings->has_been_saved[index] |= is_final;
        }
    }
}

/* Returns the weakest check of each value that leads to valid settings. The bucket's settings are valid only together,
 * so config_check would skip them all. Returns NULL if no value conflicts, or if skipping values does not help. */
static settings_check *choose_check(struct saved_settings *settings, struct bytes state)
{
    static settings_check *const checks[] = {NULL, config_check_except_bucket, config_check};
    for (size_t i = 0; i < sizeof checks / sizeof *checks; i++) {
        struct errmsg errmsg;
        apply_all(settings, state, checks[i], false);
        if (config_check(&settings->expected, &errmsg) == 0)
            return checks[i];
    }
    return NULL;
}

void saved_settings_combine(struct saved_settings *settings, struct bytes state)
{
    config_init(&settings->defaults);
    apply_all(settings, state, choose_check(settings, state), true);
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
