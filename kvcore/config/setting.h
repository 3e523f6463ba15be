/* Declares settings as rows of a table: name, type, field, bounds, default and help text. The configuration file
 * (config_file.h), the command line and --help (command_line.h) are all driven by these tables.
 *
 * To add a setting, add a field to the program's configuration struct and a row to its table:
 *
 *     {"lease", SETTING_DURATION, SETTING_FIELD(struct config, lease_ms), .min = 100, .max = 3600000,
 *      .initial = 10000, .help = "how long an unresponsive mount can delay other clients"},
 *
 * Settings that several programs share have a struct and a table of their own, which a SETTING_INCLUDE row embeds.
 */
#ifndef KV_CONFIG_SETTING_H
#define KV_CONFIG_SETTING_H

#include "kvcore/base/buf.h"
#include "kvcore/base/errmsg.h"

#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

enum { SETTINGS_MAX = 80 }; /* in one table, counting the included tables */

enum setting_type {
    SETTING_BOOL,     /* yes or no, into a bool */
    SETTING_TRISTATE, /* yes or no, into an enum tristate: for a default that depends on other settings */
    SETTING_NUMBER,   /* a decimal integer, into 32 or 64 bits */
    SETTING_SIZE,     /* bytes, in the syntax of size.h */
    SETTING_DURATION, /* milliseconds, in the syntax of duration.h; a bare number means seconds */
    SETTING_ENUM,     /* one of `choices`; stores its index */
    SETTING_STRING,   /* into a char array */
    SETTING_PATH,     /* a string that is not empty and does not start with an unexpanded "~" */
    SETTING_CUSTOM,   /* only `parse` knows the syntax */
    SETTING_INCLUDE,  /* not a setting: the field is a struct that `table` describes */
    SETTING_SECTION,  /* a list of structs that `table` describes, each written as NAME TITLE { ... } in a file */
};

enum setting_flag {
    SETTING_FILE_ONLY = 1 << 0,  /* has no command-line option */
    SETTING_POSITIONAL = 1 << 1, /* is the argument of the command line, not an option */
    SETTING_SWITCH = 1 << 2,     /* the option takes no value, and means yes */
    SETTING_READS_FILE = 1 << 3, /* the value names a file that is read immediately; a failure is not a usage error */
    SETTING_NEEDS_UNIT = 1 << 4, /* a duration that rejects a bare number */
    SETTING_LIVE = 1 << 5,       /* can change at run time: the daemon applies it after `kv config set` or a reload */
    SETTING_SECRET = 1 << 6,     /* the value may contain a password, so it is never shown or logged */
    SETTING_ALIAS = 1 << 7,      /* sets the field of another row, under whose name a reload reports a change */
    SETTING_COMMA_LIST = 1 << 8, /* has a single field, but a file may write a list: `parse` gets it as "a,b" */
    SETTING_SAVABLE = 1 << 9,    /* is not live, but suits all nodes of a store, so `kv config set --save` takes it */
};

enum tristate { TRISTATE_UNSET, TRISTATE_NO, TRISTATE_YES };

/* One value to parse. */
struct setting_input {
    const struct setting *setting;
    void *config; /* the struct that the setting's table describes */
    void *field;  /* where the value goes; for a list, the first unused element */
    const char *text;
};

struct setting {
    const char *name;
    enum setting_type type;
    size_t offset, bytes;          /* location of the field; for a list, `bytes` is the size of one element */
    size_t count_offset, capacity; /* for a list; capacity is 0 if the setting has a single value */
    uint64_t min, max;             /* range of a number, size or duration; max 0 means an unbounded 64-bit field */
    uint64_t initial;              /* the default of a number, size, duration or enum */
    const char *initial_text;      /* the default of other types; if NULL, the field stays zeroed */
    const char *const *choices;    /* NULL-terminated; the choice "" cannot be written, and means "not set" */
    int default_port;              /* for an address without a port */
    const struct setting_table *table;
    /* Replaces the type's parser, and may call it (setting_parse). For a section, parses the title. */
    int (*parse)(const struct setting_input *input, struct errmsg *errmsg);
    /* For SETTING_CUSTOM and a section's title: appends the value, or one list element, in the syntax of `parse`. */
    int (*format)(const void *field, struct buf *out);
    /* For a number whose default follows other settings: returns the value in effect, which setting_format_value
     * shows. The field stays below `min` until it is set, so setting_equal tells the default from an explicit value. */
    uint64_t (*effective)(const void *config);
    unsigned flags;
    char letter;             /* the short option, or 0 */
    const char *placeholder; /* names the value in --help; NULL selects the type's default */
    const char *help;        /* --help appends the choices and the default */
};

#define SETTING_FIELD(type, field) .offset = offsetof(type, field), .bytes = sizeof(((type *)0)->field)

/* An array, and the 32-bit field that counts its used elements. */
#define SETTING_LIST(type, array, count)                                                                               \
    .offset = offsetof(type, array), .bytes = sizeof(((type *)0)->array[0]), .count_offset = offsetof(type, count),    \
    .capacity = sizeof(((type *)0)->array) / sizeof(((type *)0)->array[0])

struct setting_table {
    const struct setting *rows; /* ends with a row without a name; a file's values are applied in this order */
    void (*on_set)(void *config, const struct setting *setting); /* called after a row was set; may be NULL */
};

/* A setting together with the struct that holds its value. */
struct setting_ref {
    const struct setting *setting;
    const struct setting_table *table; /* the innermost one */
    void *config;                      /* the struct that `table` describes */
    const void *running;               /* during a reload: the running daemon's copy of `config`; otherwise NULL */
};

/* Lists the settings of a table and of the tables that it includes, and returns their number. `config` may be NULL if
 * the caller only reads the rows. */
size_t settings_list(const struct setting_table *table, void *config, struct setting_ref ret_refs[SETTINGS_MAX]);

/* Prepares the result of settings_list for a reload into `config`. A setting that reads a pipe then keeps its value in
 * `running`, because a pipe can be read only once, and reading it could block. Does nothing if `running` is NULL. */
void settings_set_running(struct setting_ref *refs, size_t count, const void *config, const void *running);

/* Returns whether the path names a pipe, a device or a socket. */
bool setting_names_pipe(const char *path);

/* Returns the setting with this name, or NULL. */
const struct setting *settings_find(const struct setting_table *table, const char *name);

/* Applies the defaults to a zeroed struct. */
void settings_set_defaults(const struct setting_table *table, void *config);

/* Set a setting from text, or append to a list. Return -EINVAL for an invalid value or an unknown name; a setting that
 * reads a file can fail with other codes. On failure the setting keeps its value. */
int settings_set(const struct setting_table *table, void *config, const char *name, const char *text,
                 struct errmsg *errmsg);
int setting_set(const struct setting_ref *ref, const char *text, struct errmsg *errmsg);

/* Copies the setting's value from `from`, a struct of the same type as ref->config. Not for lists. */
void setting_copy(const struct setting_ref *ref, const void *from);

/* Writes the value as a file would give it, "" if it is not set, or "hidden" for a secret. Truncates a long list. */
enum { SETTING_VALUE_BYTES = 4096 };
void setting_format_value(const struct setting_ref *ref, char ret_text[SETTING_VALUE_BYTES]);

/* Compares the values of one setting in two structs. */
bool setting_equal(const struct setting_ref *a, const struct setting_ref *b);

/* A `format` for a char array. */
int setting_format_string(const void *field, struct buf *out);
int setting_format_duration(int64_t ms, struct buf *out);

/* Empties a list. Leaves other settings unchanged. */
void setting_clear_list(const struct setting_ref *ref);

/* Returns the last element of a non-empty list. */
void *setting_last_element(const struct setting_ref *ref);

/* Runs the default parser for the setting's type, for `parse` functions that only add a rule to it. */
int setting_parse(const struct setting_input *input, struct errmsg *errmsg);

/* Returns TRISTATE_YES for "yes" or "true", TRISTATE_NO for "no" or "false", and otherwise TRISTATE_UNSET. */
enum tristate setting_parse_yes_no(const char *text);

/* Returns the name of the setting's value in --help, such as "SIZE", or NULL for a switch. */
const char *setting_placeholder(const struct setting *setting);

/* Writes the help text, followed by the choices and the default. */
enum { SETTING_HELP_BYTES = 256 };
void setting_format_help(const struct setting *setting, char ret_help[SETTING_HELP_BYTES]);

/* Prints PREFIX NAME=VALUE for each setting, with its help text from `column` on: for programs that do not use argp. */
void settings_print_help(FILE *file, const struct setting_table *table, const char *prefix, int column);

#endif
