/* kv setup client -o and --unset: changes the options of a mount in fstab, and mounts it again.
 *
 * The mount is unmounted before fstab changes. A busy mount therefore keeps its line, and after an interruption the
 * line never has options that the running mount lacks.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/os/mount_table.h"

#include <fnmatch.h>
#include <mntent.h>
#include <stdlib.h>

/* Patterns for FNM_EXTMATCH. */
#define OWN_OPTIONS        "@(_netdev|user|password|password-file|tls-ca-cert-file|gid|umask)"
#define UNSUITABLE_OPTIONS "@(remount|bind|rbind|move|debug|keeper)"
#define REPEATABLE_OPTIONS "@(notify|x-systemd.@(after|before|requires*|wants*|*-by))"

enum { OPTIONS_BYTES_MAX = 2048 };

struct fstab_line {
    const char *dir;
    const char *store; /* NULL if fstab has no kvfs at `dir` */
    const char *options;
    const char *before, *after; /* the rest of the file */
};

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

static int find_line(struct setup *setup, struct fstab_line *line)
{
    char *dir = realpath(setup->operand, NULL);
    *line = (struct fstab_line){.dir = dir ? setup_take(setup, dir) : setup->operand, .options = ""};
    const char *text = setup_read_text(setup, SETUP_FSTAB);
    if (!text)
        return -EINVAL;
    for (const char *at = text; *(at += strspn(at, "\n")); at = strchrnul(at, '\n')) {
        const char *row = setup_format(setup, "%.*s", (int)strcspn(at, "\n"), at);
        const struct mntent *entry = setup_parse_fstab_line(row);
        if (!entry || !setup_list_has("kvfs,fuse.kvfs", entry->mnt_type))
            continue;
        if (!setup_is_mount_point(setup, line->dir, entry->mnt_dir))
            continue;
        int type_end = 0, options_end = (int)strlen(row);
        (void)sscanf(row, "%*s %*s %*s%n %*s%n", &type_end, &options_end);
        line->store = setup_format(setup, "%s", entry->mnt_fsname);
        line->options = setup_format(setup, "%s", entry->mnt_opts);
        line->before = setup_format(setup, "%.*s", (int)(at + type_end - text), text);
        line->after = at + options_end;
        break;
    }
    return 0;
}

/* For a line that the command has found before. */
static int find_line_again(struct setup *setup, struct fstab_line *line)
{
    if (find_line(setup, line) < 0)
        return -EINVAL;
    if (!line->store)
        return errmsg_set(&setup->errmsg, -ENOENT, SETUP_FSTAB " has changed meanwhile; repeat the command");
    return 0;
}

bool setup_is_in_fstab(struct setup *setup)
{
    struct fstab_line line;
    return find_line(setup, &line) == 0 && line.store;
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
int setup_check_options(struct setup *setup)
{
    struct fstab_line line;
    if (find_line(setup, &line) < 0)
        return -EINVAL;
    bool is_new_cache = !line.store && setup->bundle.cache;
    if (check_unset(setup, is_new_cache ? "lazydirtimes" : line.options) < 0)
        return -ENOENT;
    const char *options = append_option(setup, "nonempty", setup_merge_options(setup, line.options));
    if (setup->bundle.servers) {
        line.store = setup_format(setup, "kvs://%s", setup->bundle.servers);
        options = unset_options(setup, options, "password-file,tls-ca-cert-file"); /* may not be installed yet */
    }
    if (SETUP_RUN(setup, "mount", "--fake", "-t", "kvfs", "-o", options, line.store, "/proc") < 0)
        return errmsg_set(&setup->errmsg, -EINVAL, "nothing was changed: the check of the options failed");
    return 0;
}

/* A bind mount does not make umount(8) fail, but it would keep the daemon running with the old options. */
static int check_bind_mounts(struct setup *setup, const char *dir)
{
    struct mountinfo_entry entry;
    const char *device = "", *table = setup_read_text(setup, "/proc/self/mountinfo");
    if (!table)
        return -EIO;
    for (const char *at = table; mount_table_next(&at, &entry);)
        if (strcmp(entry.path, dir) == 0)
            device = setup_format(setup, "%s", entry.device);
    for (const char *at = table; mount_table_next(&at, &entry);)
        if (strcmp(entry.device, device) == 0 && strcmp(entry.path, dir) != 0)
            return errmsg_set(&setup->errmsg, -EBUSY, "%s is busy; unmount its bind mount %s, and repeat the command",
                              dir, entry.path);
    return 0;
}

static int write_options(struct setup *setup, const struct fstab_line *line, const char *options)
{
    struct setup_file *file = setup_plan(setup, SETUP_FSTAB, 0644);
    if (!file)
        return -EINVAL;
    file->text = setup_format(setup, "%s %s%s", line->before, setup_escape_field(setup, options), line->after);
    return setup_commit(setup);
}

/* Some errors appear only in a real mount, such as a port that is in use. */
static int replace_options(struct setup *setup, const struct fstab_line *line, const char *options)
{
    if (write_options(setup, line, options) == 0 && setup_start_mount(setup, line->dir) == 0)
        return 0;
    const struct errmsg cause = setup->errmsg;
    setup->file_count = 0;
    if (write_options(setup, line, line->options) < 0 || setup_start_mount(setup, line->dir) < 0)
        return errmsg_set(&setup->errmsg, -EIO, "%s; %s is not mounted, because its previous options failed too",
                          cause.text, line->dir);
    return errmsg_set(&setup->errmsg, -EIO, "%s; mounted %s with its previous options", cause.text, line->dir);
}

int setup_change_address(struct setup *setup, const char *store)
{
    struct fstab_line line;
    int rc = find_line_again(setup, &line);
    if (rc < 0)
        return rc;
    const char *newline = strrchr(line.before, '\n'), *address = newline ? newline + 1 : line.before;
    address += strspn(address, " \t");
    line.before = setup_format(setup, "%.*s%s%s", (int)(address - line.before), line.before, store,
                               address + strcspn(address, " \t"));
    return write_options(setup, &line, line.options);
}

int setup_change_options(struct setup *setup)
{
    struct fstab_line line;
    int rc = find_line_again(setup, &line);
    if (rc < 0)
        return rc;
    const char *type = setup_find_mount_type(setup, line.dir);
    if (!type)
        return -EINVAL;
    const char *options = setup_merge_options(setup, line.options);
    bool is_mounted = strcmp(type, "fuse.kvfs") == 0;
    if (is_mounted && strcmp(options, line.options) == 0) {
        setup_report(setup,
                     "kept the mount at %s, because " SETUP_FSTAB
                     " needs no change. To apply your own edit of that file, unmount and repeat the command.",
                     line.dir);
        return 0;
    }
    if (is_mounted && check_bind_mounts(setup, line.dir) < 0)
        return -EBUSY;
    if (strcmp(type, "autofs") != 0) /* an automount point without a mount has nothing to unmount */
        rc = setup_unmount(setup, line.dir);
    if (rc == 0)
        rc = replace_options(setup, &line, options);
    if (rc == 0)
        setup_report(setup, "mounted %s with %s", line.dir, options);
    return rc;
}
