/* kv setup client -o and --unset: changes the options of a mount in fstab, and mounts it again.
 *
 * The mount is unmounted before fstab changes. A busy mount therefore keeps its line, and after an interruption the
 * line never has options that the running mount lacks.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include <fnmatch.h>

/* Patterns for FNM_EXTMATCH. */
#define OWN_OPTIONS        "@(_netdev|user|password|password-file|tls-ca-cert-file|gid|umask)"
#define UNSUITABLE_OPTIONS "@(remount|bind|rbind|move|debug|keeper)"
#define BOOT_OPTIONS       "@(noauto|nofail|x-systemd.*)"
#define REPEATABLE_OPTIONS "@(notify|x-systemd.@(after|before|requires*|wants*|*-by))"

enum { OPTIONS_BYTES_MAX = 2048 };

/* Returns the next option of a list, or NULL. An SELinux context can have commas within double quotes. */
static const char *next_option(struct setup *setup, const char **list)
{
    const char *start = *list + strspn(*list, ","), *end = start;
    for (bool is_quoted = false; *end && (is_quoted || *end != ','); end++)
        is_quoted ^= *end == '"';
    *list = end;
    return end > start ? setup_format(setup, "%.*s", (int)(end - start), start) : NULL;
}

static const char *name_of(struct setup *setup, const char *option)
{
    return setup_format(setup, "%.*s", (int)strcspn(option, "="), option);
}

/* Options with the same key replace each other, such as exec and noexec. */
static const char *key_of(struct setup *setup, const char *option)
{
    static const char *const opposites[][2] = {{"soft", "hard"}, {"ro", "rw"}, {"sync", "async"}};
    const char *name = name_of(setup, option);
    if (fnmatch(REPEATABLE_OPTIONS, name, FNM_EXTMATCH) == 0)
        return option;
    for (size_t i = 0; i < sizeof opposites / sizeof opposites[0]; i++)
        if (strcmp(name, opposites[i][0]) == 0)
            return opposites[i][1];
    return strncmp(name, "no", 2) == 0 ? name + 2 : name;
}

static const char *append_option(struct setup *setup, const char *list, const char *option)
{
    return setup_format(setup, "%s%s%s", list, *list ? "," : "", option);
}

/* Keeps the order of the list, so that a repeated command changes nothing. */
static const char *set_option(struct setup *setup, const char *list, const char *option)
{
    const char *result = "", *key = key_of(setup, option);
    bool is_set = false;
    for (const char *old; (old = next_option(setup, &list));) {
        bool is_replaced = strcmp(key_of(setup, old), key) == 0;
        result = append_option(setup, result, is_replaced ? option : old);
        is_set |= is_replaced;
    }
    return is_set ? result : append_option(setup, result, option);
}

static const char *unset_options(struct setup *setup, const char *list, const char *unset)
{
    const char *result = "";
    for (const char *old; (old = next_option(setup, &list));)
        if (!setup_list_has(unset, old) && !setup_list_has(unset, name_of(setup, old)))
            result = append_option(setup, result, old);
    return result;
}

const char *setup_merge_options(struct setup *setup, const char *list)
{
    const char *added = setup->options;
    list = unset_options(setup, list, setup->unset);
    for (const char *option; (option = next_option(setup, &added));)
        list = set_option(setup, list, option);
    return *list ? list : "defaults";
}

bool setup_has_same_options(struct setup *setup, const char *a, const char *b)
{
    return !*unset_options(setup, a, append_option(setup, b, "nonempty")) &&
           !*unset_options(setup, b, append_option(setup, a, "nonempty"));
}

const char *setup_find_boot_options(struct setup *setup, const char *list)
{
    const char *result = "";
    for (const char *option; (option = next_option(setup, &list));)
        if (fnmatch(BOOT_OPTIONS, option, FNM_EXTMATCH) == 0)
            result = setup_format(setup, "%s,%s", result, option);
    return result;
}

int setup_check_option_names(struct setup *setup)
{
    const char *list = append_option(setup, setup->options, setup->unset);
    if (strlen(list) > OPTIONS_BYTES_MAX)
        return errmsg_set(&setup->errmsg, -EINVAL, "the options are longer than %d bytes", OPTIONS_BYTES_MAX);
    for (const char *option; (option = next_option(setup, &list));) {
        const char *name = name_of(setup, option);
        if (fnmatch(OWN_OPTIONS, name, FNM_EXTMATCH) == 0)
            return errmsg_set(&setup->errmsg, -EINVAL,
                              "option %s: kv setup chooses it, from the clients' file and --private or --group", name);
        if (fnmatch(UNSUITABLE_OPTIONS, name, FNM_EXTMATCH) == 0)
            return errmsg_set(&setup->errmsg, -EINVAL, "option %s: does not apply to a mount at boot", name);
        if (strchr(option, '"')) /* mount(8) ignores everything after an unclosed quote */
            return errmsg_set(&setup->errmsg, -EINVAL, "option %s: to use double quotes, edit " SETUP_FSTAB, name);
    }
    return 0;
}

/* An installation must be repeatable, so it only gets a warning. */
static int check_unset(struct setup *setup, const char *options)
{
    const char *unset = setup->unset;
    for (const char *option; (option = next_option(setup, &unset));) {
        if (strcmp(unset_options(setup, options, option), options) != 0)
            continue;
        if (!setup->bundle.servers)
            return errmsg_set(&setup->errmsg, -ENOENT,
                              "nothing was changed: the line in " SETUP_FSTAB " has no option %s", option);
        cli_error(setup->cli, "warning: the line in " SETUP_FSTAB " has no option %s", option);
    }
    return 0;
}

/* A fake mount lets kvfs itself validate the options, without connecting to the store. It names /proc, because the
 * real mount point may be missing or in use. */
int setup_check_options(struct setup *setup, const struct fstab_line *line)
{
    bool is_new_cache = !line->is_kvfs && setup->bundle.cache;
    const char *store = line->source, *installed = line->is_kvfs ? line->options : "";
    if (check_unset(setup, is_new_cache ? "lazydirtimes" : installed) < 0)
        return -ENOENT;

    const char *options = append_option(setup, "nonempty", setup_merge_options(setup, installed));
    if (setup->bundle.servers) {
        store = setup_format(setup, "kvs://%s", setup->bundle.servers);
        options = unset_options(setup, options, "password-file,tls-ca-cert-file"); /* may not be installed yet */
    }
    if (SETUP_RUN(setup, "mount", "--fake", "-t", "kvfs", "-o", options, store, "/proc") < 0)
        return errmsg_set(&setup->errmsg, -EINVAL, "nothing was changed: the check of the options failed");
    return 0;
}

/* A bind mount of the user does not make umount(8) fail, but it would keep the daemon running with the old options. */
static int check_bind_mounts(struct setup *setup, const struct mountinfo_entry *mount)
{
    struct mountinfo_entry entry;
    const char *table = setup_read_text(setup, SETUP_MOUNTINFO);
    for (const char *at = table; mount_table_next(&at, &entry);)
        if (strcmp(entry.device, mount->device) == 0 && strcmp(entry.path, mount->path) != 0)
            return errmsg_set(&setup->errmsg, -EBUSY, "%s is busy; unmount its bind mount %s, and repeat the command",
                              mount->path, entry.path);
    return table ? 0 : -EIO;
}

static int mount_with_options(struct setup *setup, struct fstab_line *line, const char *options)
{
    setup->file_count = 0; /* after a failed attempt */
    return setup_replace_field(setup, line, FSTAB_OPTIONS, options) < 0 ? -EIO : setup_start_mount(setup, line->dir);
}

/* Keeps the options that the user has added to the line of a bind mount. */
static int update_binds(struct setup *setup, const struct fstab_line *source, const char *options)
{
    const char *removed = setup_find_boot_options(setup, source->options);
    const char *added = setup_find_boot_options(setup, options);
    for (struct fstab_line line = {0}; setup_next_bind(setup, source->dir, &line);) {
        struct fstab_line edited = line;
        const char *list = setup_format(setup, "%s%s", unset_options(setup, line.options, removed), added);
        if (strcmp(list, line.options) != 0 && setup_replace_field(setup, &edited, FSTAB_OPTIONS, list) < 0)
            return -EIO;
    }
    return 0;
}

/* Some errors appear only in a real mount, such as a port that is in use. */
static int replace_options(struct setup *setup, const struct fstab_line *line, const char *options)
{
    struct fstab_line edited = *line;
    if (mount_with_options(setup, &edited, options) == 0) {
        setup_report(setup, "mounted %s with %s", line->dir, options);
        return update_binds(setup, line, options);
    }

    const struct errmsg cause = setup->errmsg;
    if (mount_with_options(setup, &edited, line->options) < 0)
        return errmsg_set(&setup->errmsg, -EIO, "%s; %s is not mounted, because its previous options failed too",
                          cause.text, line->dir);
    return errmsg_set(&setup->errmsg, -EIO, "%s; mounted %s with its previous options", cause.text, line->dir);
}

int setup_change_options(struct setup *setup, const struct fstab_line *line)
{
    struct mountinfo_entry mount;
    const char *options = setup_merge_options(setup, line->options);
    int is_mounted = setup_find_mount(setup, line->dir, &mount);
    if (is_mounted > 0 && strcmp(options, line->options) == 0) {
        setup_report(setup,
                     "kept the mount at %s, because " SETUP_FSTAB
                     " needs no change. To apply your own edit of that file, unmount and repeat the command.",
                     line->dir);
        return setup_start_binds(setup, line->dir);
    }

    int rc = is_mounted < 0 ? is_mounted : setup_unmount_binds(setup, line->dir);
    if (rc == 0 && is_mounted)
        rc = check_bind_mounts(setup, &mount);
    if (rc == 0)
        rc = setup_stop_mount(setup, line->dir);
    if (rc == 0)
        rc = replace_options(setup, line, options);

    /* The bind mounts return after a failure too. */
    return setup_start_binds(setup, line->dir) < 0 ? -EIO : rc;
}
