/* kv setup client -o and --unset: changes the options of a mount in fstab, and mounts it again.
 *
 * The mount is unmounted before fstab changes. A busy mount therefore keeps its line, and after an interruption the
 * line never has options that the running mount lacks. Options in this file keep the escapes of fstab(5).
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/base/check.h"

#include <fnmatch.h>
#include <mntent.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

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
    const char *added = setup_escape_field(setup, setup->options);
    list = unset_options(setup, list, setup_escape_field(setup, setup->unset));
    for (const char *option; (option = next_option(setup, &added));)
        list = set_option(setup, list, option);
    return *list ? list : "defaults";
}

/* Returns the position after the first `count` fields of a line, and after the white space that follows them. */
static const char *skip_fields(const char *at, int count)
{
    for (at += strspn(at, " \t"); count > 0; count--) {
        at += strcspn(at, " \t\n");
        at += strspn(at, " \t");
    }
    return at;
}

/* Returns the store if the line mounts a kvfs at the mount point, or NULL. */
static const char *parse_line(struct setup *setup, const char *text, size_t len, const char *dir)
{
    FILE *table = fmemopen((char *)text, len, "r");
    CHECK(table);
    const struct mntent *entry = getmntent(table);
    fclose(table);
    if (!entry || !setup_list_has("kvfs,fuse.kvfs", entry->mnt_type))
        return NULL;
    return setup_is_mount_point(setup, dir, entry->mnt_dir) ? setup_format(setup, "%s", entry->mnt_fsname) : NULL;
}

static int find_line(struct setup *setup, struct fstab_line *line)
{
    char *dir = realpath(setup->operand, NULL);
    *line = (struct fstab_line){.dir = dir ? setup_take(setup, dir) : setup->operand, .options = ""};
    const char *text = setup_read_text(setup, SETUP_FSTAB);
    if (!text)
        return -EINVAL;
    for (const char *at = text; *(at += strspn(at, "\n")); at = strchrnul(at, '\n')) {
        line->store = parse_line(setup, at, strcspn(at, "\n"), line->dir);
        if (!line->store)
            continue;
        const char *field = skip_fields(at, 3);
        int len = (int)strcspn(field, " \t\n");
        line->before = setup_format(setup, "%.*s%s", (int)(field - text), text, len ? "" : " ");
        line->options = setup_format(setup, "%.*s", len, field);
        line->after = field + len;
        break;
    }
    return 0;
}

static bool has_open_quote(const char *text)
{
    bool is_open = false;
    for (; *text; text++)
        is_open ^= *text == '"';
    return is_open;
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
        if (has_open_quote(option)) /* mount(8) would ignore the rest of the list */
            return errmsg_set(&setup->errmsg, -EINVAL, "option %s: a double quote is not closed", name);
    }
    return 0;
}

/* A fake mount lets kvfs itself validate the options. It does not connect to the store. */
int setup_check_options(struct setup *setup, const char *new_store)
{
    enum { BAD_MOUNT_POINT = 1 }; /* the exit status if the options are valid, but the directory is missing or in use */
    struct fstab_line line;
    if (find_line(setup, &line) < 0)
        return -EINVAL;
    if (!line.store && !new_store)
        return errmsg_set(&setup->errmsg, -ENOENT,
                          SETUP_FSTAB " has no kvfs at %s; for a new mount, standard input must be the file "
                                      "kvfs-setup/client",
                          line.dir);
    const char *options = setup_unescape_field(setup, setup_merge_options(setup, line.options)), *message = "";
    if (new_store) /* these files may not be installed yet */
        options = unset_options(setup, options, "password-file,tls-ca-cert-file");
    const char *store = new_store ? new_store : line.store;
    const char *argv[] = {"mount", "--fake", "-t", "kvfs", "-o", options, store, line.dir, NULL};
    int fd = memfd_create("stderr", MFD_CLOEXEC);
    if (fd < 0)
        return setup_fail_errno(setup, "check", "the options");
    int status = setup_spawn(setup, argv, fd);
    lseek(fd, 0, SEEK_SET);
    int rc = status < 0 ? status : setup_read(setup, fd, "the output of mount", &message);
    close(fd);
    if (rc < 0 || status == 0)
        return rc;
    bool is_from_kvfs = fnmatch("mount: *", message, 0) != 0; /* mount(8) has the same status for its own errors */
    if (status == BAD_MOUNT_POINT && is_from_kvfs)
        return 0;
    return errmsg_set(&setup->errmsg, -EINVAL, "nothing was changed: %.*s", (int)strcspn(message, "\n"), message);
}

static int write_options(struct setup *setup, const struct fstab_line *line, const char *options)
{
    struct setup_file *file = setup_plan(setup, SETUP_FSTAB, 0644);
    if (!file)
        return -EINVAL;
    file->text = setup_format(setup, "%s%s%s", line->before, options, line->after);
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

int setup_change_options(struct setup *setup)
{
    struct fstab_line line;
    const char *type = find_line(setup, &line) < 0 ? NULL : setup_find_mount_type(setup, line.dir);
    if (!type)
        return -EINVAL;
    if (!line.store)
        return errmsg_set(&setup->errmsg, -ENOENT, SETUP_FSTAB " has changed meanwhile; repeat the command");
    const char *options = setup_merge_options(setup, line.options);
    if (strcmp(type, "fuse.kvfs") == 0 && strcmp(options, line.options) == 0) {
        setup_report(setup, "kept the mount at %s with %s", line.dir, options);
        return 0;
    }
    int rc = strcmp(type, "autofs") == 0 ? 0 : setup_unmount(setup, line.dir);
    if (rc == 0)
        rc = replace_options(setup, &line, options);
    if (rc == 0)
        setup_report(setup, "mounted %s with %s", line.dir, options);
    return rc;
}
