/* Combines a node's settings with the saved ones (saved_state.h). No I/O.
 *
 * The precedence rises from the file, through the saved value and the command line, to a temporary `kv config set`.
 * A temporary value is not recorded: it is any running value that differs from `expected`.
 */
#ifndef KV_KVCORED_SAVED_SETTINGS_H
#define KV_KVCORED_SAVED_SETTINGS_H

#include "kvcore/kvcored/config.h"
#include "kvcore/topology/saved_state.h"

struct saved_settings {
    struct config base;     /* from the files and the command line; set by the owner */
    struct config expected; /* `base` with the saved values */
    struct config scratch;  /* the result of saved_settings_check or saved_settings_preview */
    /* The fields below are private. */
    struct config defaults;
    bool is_saved[SETTINGS_MAX];
    bool has_been_saved[SETTINGS_MAX]; /* at any time since the node started */
};

/* Computes `expected`. Logs and skips a saved value that this node cannot use. */
void saved_settings_combine(struct saved_settings *settings, struct bytes state);

/* Returns -EINVAL unless the entry names a setting that can be saved, and for the kind "set" a valid value. Does not
 * check that the value agrees with the other settings. */
int saved_settings_check(struct saved_settings *settings, const struct saved_entry *entry, struct errmsg *errmsg);

/* Applies the entries "set" and "-set" of `changes` to a copy of `from` in `scratch`. With `is_running`, skips those
 * that would not take effect on a running node. */
void saved_settings_preview(struct saved_settings *settings, const struct config *from, struct bytes changes,
                            bool is_running);

/* Returns whether this setting is not live, and its next start would give the node another value. */
bool saved_settings_needs_restart(struct saved_settings *settings, struct config *running, struct bytes name);

/* Returns "temporary", "pending", "command-line", "saved", "file" or "default" for the row `index` of settings_list. */
const char *saved_settings_source(struct saved_settings *settings, struct config *running, size_t index);

#endif
