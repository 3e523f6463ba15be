#include "kvcore/config/live_config.h"

#include "kvcore/base/log.h"
#include "kvcore/config/suggest.h"

#include <errno.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>

enum { ASSIGNMENT_BYTES = PATH_MAX + 64 };

/* The running settings, paired row by row with the settings that may replace them. */
struct config_change {
    struct live_config *live;
    void *next;
    struct setting_ref running[SETTINGS_MAX], proposed[SETTINGS_MAX];
    bool is_assigned[SETTINGS_MAX];
    size_t count;
};

/* Starts with a copy of the running settings. The caller frees ret_change->next, also after a failure. */
static int change_begin(struct live_config *live, struct config_change *ret_change, struct errmsg *errmsg)
{
    *ret_change = (struct config_change){.live = live, .next = malloc(live->config_bytes)};
    if (!ret_change->next)
        return errmsg_set(errmsg, -ENOMEM, "out of memory");
    memcpy(ret_change->next, live->config, live->config_bytes);
    ret_change->count = settings_list(live->table, live->config, ret_change->running);
    settings_list(live->table, ret_change->next, ret_change->proposed);
    return 0;
}

static int check(const struct live_config *live, const void *config, struct errmsg *errmsg)
{
    return live->check ? live->check(live->user, config, errmsg) : 0;
}

static void report(const struct setting_ref *running, const struct setting_ref *proposed,
                   const struct config_listener *listener)
{
    const struct setting *setting = running->setting;
    char before[SETTING_VALUE_BYTES], after[SETTING_VALUE_BYTES];
    bool is_live = setting->flags & SETTING_LIVE, differs = !setting_equal(running, proposed);
    setting_format_value(running, before);
    setting_format_value(proposed, after);
    if (differs && is_live && setting->flags & SETTING_SECRET && before[0] && after[0])
        log_info("%s changed", setting->name);
    else if (differs && is_live)
        log_info("%s changed from '%s' to '%s'", setting->name, before, after);
    else if (differs)
        log_warning("%s needs a restart to change from '%s' to '%s'", setting->name, before, after);
    if (listener)
        listener->on_change(listener->user, setting->name, before, after, is_live);
}

static void commit(struct config_change *change)
{
    memcpy(change->live->config, change->next, change->live->config_bytes);
    change->live->apply(change->live->user);
}

/* --- single settings --- */

static int assign(struct config_change *change, struct bytes line, struct errmsg *errmsg)
{
    char name[ASSIGNMENT_BYTES], *value;
    if (line.len >= sizeof name || memchr(line.data, '\0', line.len))
        return errmsg_set(errmsg, -EINVAL, "a value is longer than %d bytes, or contains a NUL byte", PATH_MAX);
    snprintf(name, sizeof name, "%.*s", (int)line.len, line.data);
    if (!(value = strchr(name, '=')))
        return errmsg_set(errmsg, -EINVAL, "each line must be NAME=VALUE");
    *value++ = '\0';
    size_t i = 0;
    while (i < change->count && strcmp(change->proposed[i].setting->name, name) != 0)
        i++;
    if (i == change->count)
        return suggest_fail_unknown(change->live->table, name, errmsg);
    unsigned flags = change->proposed[i].setting->flags;
    if (flags & SETTING_SAVABLE && change->live->extension)
        return errmsg_set(errmsg, -EINVAL, "%s cannot change temporarily: use `kv config set --save`", name);
    if (!(flags & SETTING_LIVE))
        return errmsg_set(errmsg, -EINVAL, "%s needs a restart: change it in the configuration, then restart", name);
    if (flags & SETTING_FILE_ONLY)
        return errmsg_set(errmsg, -EINVAL,
                          "%s can be set only in the configuration file, because other users can read a command "
                          "line: write it there, then run `kv config reload`",
                          name);
    if (flags & SETTING_READS_FILE && setting_names_pipe(value))
        return errmsg_set(errmsg, -EINVAL, "%s: '%s' is not a regular file", name, value);
    change->proposed[i].running = change->running[i].config;
    change->is_assigned[i] = true;
    return setting_set(&change->proposed[i], value, errmsg);
}

int live_config_set(struct live_config *live, struct bytes lines, bool is_dry_run,
                    const struct config_listener *listener, struct errmsg *errmsg)
{
    struct config_change change;
    int rc = change_begin(live, &change, errmsg);
    if (rc == 0 && !lines.len)
        rc = errmsg_set(errmsg, -EINVAL, "no setting is given");
    for (size_t at = 0, count = 0; rc == 0 && at < lines.len; count++) {
        const char *line = lines.data + at, *end = memchr(line, '\n', lines.len - at);
        size_t len = end ? (size_t)(end - line) : lines.len - at;
        rc = count < SETTINGS_MAX ? assign(&change, bytes_make(line, len), errmsg)
                                  : errmsg_set(errmsg, -EINVAL, "more than %d settings are given", SETTINGS_MAX);
        at += len + 1;
    }
    if (rc == 0)
        rc = check(live, change.next, errmsg);
    for (size_t i = 0; rc == 0 && !is_dry_run && i < change.count; i++)
        if (change.is_assigned[i])
            report(&change.running[i], &change.proposed[i], listener);
    if (rc == 0 && !is_dry_run)
        commit(&change);
    free(change.next);
    return rc;
}

int live_config_take(struct live_config *live, void *from, const bool *is_selected, struct errmsg *errmsg)
{
    struct config_change change;
    struct setting_ref refs[SETTINGS_MAX];
    int rc = change_begin(live, &change, errmsg);
    settings_list(live->table, from, refs);
    for (size_t i = 0; i < change.count; i++)
        if (is_selected[i] && refs[i].setting->flags & SETTING_LIVE)
            setting_copy(&change.proposed[i], refs[i].config);
    for (size_t i = 0; i < change.count; i++) /* a row's field may contain those of other rows */
        if (!is_selected[i] && !setting_equal(&change.running[i], &change.proposed[i]))
            setting_copy(&change.proposed[i], change.running[i].config);
    if (rc == 0)
        rc = check(live, change.next, errmsg);
    for (size_t i = 0; rc == 0 && i < change.count; i++)
        if (is_selected[i])
            report(&change.running[i], &change.proposed[i], NULL);
    if (rc == 0)
        commit(&change);
    free(change.next);
    return rc;
}

/* --- reloading --- */

/* Takes the live settings from `loaded`. They must be valid together with the other running settings. */
static int merge(struct config_change *change, void *loaded, const struct config_listener *listener,
                 struct errmsg *errmsg)
{
    struct setting_ref refs[SETTINGS_MAX];
    unsigned changed = 0, pending = 0;
    settings_list(change->live->table, loaded, refs);
    for (size_t i = 0; i < change->count; i++)
        if (refs[i].setting->flags & SETTING_LIVE)
            setting_copy(&change->proposed[i], refs[i].config);
    int rc = check(change->live, change->next, errmsg);
    if (rc < 0)
        return rc;
    for (size_t i = 0; i < change->count; i++)
        if (!(refs[i].setting->flags & SETTING_ALIAS) && !setting_equal(&change->running[i], &refs[i])) {
            report(&change->running[i], &refs[i], listener);
            ++*(refs[i].setting->flags & SETTING_LIVE ? &changed : &pending);
        }
    log_info("reloaded the configuration: %u changed, %u need a restart", changed, pending);
    commit(change);
    return 0;
}

int live_config_reload(struct live_config *live, const struct config_listener *listener, struct errmsg *errmsg)
{
    if (!live->load)
        return errmsg_set(errmsg, -ENOTSUP,
                          "an embedded store has no configuration file: use `kv config set`, or mount it again with "
                          "other options");
    struct config_change change;
    void *loaded = calloc(1, live->config_bytes);
    int rc = change_begin(live, &change, errmsg);
    if (rc == 0)
        rc = loaded ? live->load(live->user, loaded, errmsg) : errmsg_set(errmsg, -ENOMEM, "out of memory");
    if (rc == 0)
        rc = check(live, loaded, errmsg); /* the next start must succeed with these files */
    if (rc == 0)
        rc = merge(&change, loaded, listener, errmsg);
    if (rc < 0)
        log_error("cannot reload the configuration, so nothing has changed: %s", errmsg->text);
    if (live->extension)
        live->extension->on_reloaded(live->extension, rc == 0);
    free(loaded);
    free(change.next);
    return rc;
}

void live_config_on_signal(void *live)
{
    struct errmsg errmsg;
    (void)live_config_reload(live, NULL, &errmsg);
}
