/* Changes the settings of a running daemon: single settings (`kv config set`), or all from its files (a reload).
 *
 * A change is made on a copy, which is validated as a whole before it replaces the running settings. An error therefore
 * changes nothing. Only rows with SETTING_LIVE ever change. Each change is logged.
 */
#ifndef KV_CONFIG_LIVE_CONFIG_H
#define KV_CONFIG_LIVE_CONFIG_H

#include "kvcore/config/setting.h"

struct kv_fields;

/* What a node adds to the operation `config` for its saved settings and users. */
struct live_config_extension {
    /* Executes an action that begins with "saved-". */
    int (*execute)(struct live_config_extension *extension, struct bytes action, struct bytes value,
                   struct kv_fields *fields, struct errmsg *errmsg);
    /* Names the origin of the running value in the row `index` of settings_list. */
    const char *(*source_of)(struct live_config_extension *extension, size_t index);
    /* Called at the end of each reload. A rejected one must leave no trace of what `load` has read. */
    void (*on_reloaded)(struct live_config_extension *extension, bool is_accepted);
};

struct live_config {
    const struct setting_table *table;
    void *config; /* the running settings, which `table` describes */
    size_t config_bytes;
    /* Reads the settings into a zeroed struct, as at startup. NULL if there is nothing to read again. */
    int (*load)(void *user, void *ret_config, struct errmsg *errmsg);
    /* Validates settings as a whole. May be NULL. */
    int (*check)(void *user, const void *config, struct errmsg *errmsg);
    /* Puts the values in `config` into effect. Called after each change; cannot fail. */
    void (*apply)(void *user);
    void *user;
    struct live_config_extension *extension; /* may be NULL */
};

/* Receives each setting that was set, or that a reload found changed. The texts are borrowed for the call. If
 * `is_applied` is false, the setting needs a restart, and `before` stays in effect. */
struct config_listener {
    void (*on_change)(void *user, const char *name, const char *before, const char *after, bool is_applied);
    void *user;
};

/* Applies lines of the form NAME=VALUE, all or none. With `is_dry_run`, only validates them. Returns -EINVAL for an
 * unknown name, an invalid value or a setting that needs a restart, or the error of a file that a value names. */
int live_config_set(struct live_config *live, struct bytes lines, bool is_dry_run,
                    const struct config_listener *listener, struct errmsg *errmsg);

/* Copies the live settings among the selected rows of settings_list from another configuration, all or none. */
int live_config_take(struct live_config *live, void *from, const bool *is_selected, struct errmsg *errmsg);

/* Reads the settings again, which also reverts those of live_config_set. Logs the result, including an error.
 * `listener` may be NULL. */
int live_config_reload(struct live_config *live, const struct config_listener *listener, struct errmsg *errmsg);

/* Calls live_config_reload on a struct live_config: a callback for struct daemon_signals. */
void live_config_on_signal(void *live);

#endif
