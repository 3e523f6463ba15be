/* Declares each mount option as one row. The parser and .kvfs/config (options.h), the warnings and the check of a
 * remount (unapplied.h), and --help=all are all driven by the rows. The bash completion reads that help. */
#ifndef KV_FSD_OPTION_TABLE_H
#define KV_FSD_OPTION_TABLE_H

#include "kvcore/config/setting.h"

enum option_type {
    OPTION_IGNORED,
    OPTION_BOOL,          /* stores `value` */
    OPTION_FEATURE,       /* stores true, which .kvfs/config shows as "yes" */
    OPTION_SIZE,          /* 64 bits, in the syntax of size.h; `value` is the default */
    OPTION_DECIMAL,       /* 32 bits, up to `value`; also sets the bool at `given_offset` */
    OPTION_OCTAL,         /* likewise */
    OPTION_TEXT,          /* into a char array */
    OPTION_PATH,          /* likewise, made absolute */
    OPTION_SET_FLAG,      /* is passed to libfuse, and sets `value` (MS_* of mount(2), or 0) in the mount flags */
    OPTION_CLEAR_FLAG,    /* likewise, but clears it */
    OPTION_SETTING,       /* the row stands for all settings of `table` */
    OPTION_STORE_SETTING, /* likewise for an embedded store, whose table only main.c may name */
    /* With a syntax or an effect of their own: */
    OPTION_AT,
    OPTION_CONTEXT,
    OPTION_NOTIFY,
    OPTION_PASSWORD_FILE,
    OPTION_TIMEO,
    OPTION_TLS, /* `value` says whether to skip the name check */
    OPTION_USER,
};

/* mount(8) repeats all options from fstab in a remount, so an option that cannot change fails only if it differs from
 * the mount's. If the two cannot be compared, the remount prints a warning. */
enum remount_rule {
    REMOUNT_ACCEPT,       /* a remount applies the option, or there is nothing to apply */
    REMOUNT_FIXED,        /* compare the line of .kvfs/config that `key` names, or that the option produces */
    REMOUNT_FIXED_SOFT,   /* likewise, but only a soft mount has the line */
    REMOUNT_FIXED_FUSE,   /* the option must be among those that the mount has passed to libfuse */
    REMOUNT_FIXED_KERNEL, /* compare whether /proc/mounts has `key` */
    REMOUNT_WARN,         /* like REMOUNT_FIXED, but a difference is only a warning, because 1g may be 1024m */
};

/* Several kinds can apply to one mount. Only ON_ANY applies to a remount. */
enum mount_kind {
    ON_ANY,
    ON_EMBEDDED,
    ON_SERVER,
    ON_REDIS,
    ON_PAST,       /* with the option at */
    ON_DIRECTORY,  /* kvfs itself mounts */
    ON_PASSED_FD,  /* the mount point is /dev/fd/N */
    ON_NO_SELINUX, /* the host does not use SELinux */
    MOUNT_KINDS
};

struct mount_option {
    const char *syntax; /* NAME, NAME=PLACEHOLDER, or a prefix that ends in '-'; "" for settings */
    enum option_type type;
    enum remount_rule remount;
    size_t offset, bytes, given_offset; /* in struct options */
    uint64_t value;                     /* for OPTION_IGNORED, a number that causes no warning */
    const char *key;
    const struct setting_table *table;
    const char *help;                 /* NULL omits the option from --help; for settings, a heading or NULL */
    const char *error[MOUNT_KINDS];   /* why that kind of mount rejects the option */
    const char *warning[MOUNT_KINDS]; /* why that kind of mount accepts the option without applying it */
};

#define OPTION_FIELD(field) SETTING_FIELD(struct options, field)

extern const struct mount_option option_table[]; /* ends with a row without a syntax */

/* Returns the row for NAME or NAME=VALUE, or NULL. */
const struct mount_option *option_table_find(const struct mount_option *rows, const struct setting_table *store_table,
                                             const char *option);
void option_table_print_help(FILE *file, const struct setting_table *store_table);

#endif
