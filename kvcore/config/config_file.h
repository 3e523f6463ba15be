/* Reads a configuration file into the struct that a table of settings describes.
 *
 *     name = value                     of several assignments to one name, only the last is parsed
 *     list = a, b      list += c       braces are optional: {a, b}
 *     section TITLE { name = value }
 *
 * An unknown name is an error, so that a typo does not silently leave a setting at its default.
 */
#ifndef KV_CONFIG_CONFIG_FILE_H
#define KV_CONFIG_CONFIG_FILE_H

#include "kvcore/config/setting.h"

/* Advice to append to a syntax error at this name, for example because it is a setting of Redis. */
struct config_hint {
    const char *name, *text;
};

struct config_schema {
    const struct setting_table *table; /* with at most one SETTING_SECTION row */
    const char *manual;                /* the manual page that syntax errors cite, such as "kvcored.conf(5)" */
    const struct config_hint *hints;   /* terminated by a row without a name; may be NULL */
};

/* Applies the top-level values in the order of the table, then the sections in the order of the file. Stops at the
 * first error, whose message names the file and the line; `config` may then be partly updated.
 *
 * `running` is NULL at startup. For a reload it is the daemon's settings (settings_set_running), and a pipe is then
 * rejected. */
int config_file_read(const struct config_schema *schema, const char *path, void *config, const void *running,
                     struct errmsg *errmsg);

#endif
