/* Reads and edits fstab, and starts and stops its mounts.
 *
 * Programs take two mounts of one store for two file systems, so cp and mv between them destroy a file. A further path
 * is therefore a bind mount of the first, its source:
 *
 *     /mnt/kv /mnt/new none bind,_netdev,x-systemd.requires=/mnt/kv 0 0      with systemd
 *     /mnt/kv/.kvfs/.. /mnt/new none bind,_netdev 0 0                        without
 *
 * Both lines fail while the store is not mounted, instead of binding the local directory. systemd rejects a source
 * with "..", so one form cannot serve both kinds of host.
 *
 * A bind mount keeps its daemon running after the source is unmounted. It must be unmounted before the source is
 * mounted again, or the host would have two mounts.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/os/mount_table.h"

#include <glob.h>
#include <mntent.h>
#include <stdlib.h>

#define ONLY_IF_MOUNTED "/.kvfs/.."

int setup_read_fstab(struct setup *setup)
{
    /* -o finds the mount of a further store without --as. */
    glob_t paths = {0};
    glob(SETUP_CONFIG_DIR "*/client.conf", 0, NULL, &paths);
    setup->records = "";
    for (size_t i = 0; i < paths.gl_pathc; i++) {
        const char *text = setup_read_text(setup, paths.gl_pathv[i]);
        setup->records = setup_append_line(setup, setup->records, text ? text : "");
    }
    globfree(&paths);

    setup->fstab = setup_read_text(setup, SETUP_FSTAB);
    return setup->fstab ? 0 : -EINVAL;
}

const char *setup_format_mount_record(struct setup *setup, const char *dir)
{
    return setup_format(setup, SETUP_MOUNT_RECORD "%s from fstab.", setup_escape_field(setup, dir));
}

const char *setup_resolve_path(struct setup *setup, const char *path)
{
    char *resolved = realpath(path, NULL);
    return resolved ? setup_take(setup, resolved) : path;
}

static const char *trim_slashes(struct setup *setup, const char *path)
{
    int len = (int)strlen(path);
    while (len > 1 && path[len - 1] == '/')
        len--;
    return setup_format(setup, "%.*s", len, path);
}

bool setup_next_fstab_line(struct setup *setup, struct fstab_line *line)
{
    const struct mntent *entry = NULL;
    for (line->rest = line->rest ? line->rest : setup->fstab; !entry && *line->rest; line->rest += strlen(line->text)) {
        line->text = setup_format(setup, "%.*s", (int)strcspn(line->rest, "\n") + 1, line->rest);
        FILE *table = fmemopen((char *)line->text, strlen(line->text), "r");
        CHECK(table);
        entry = getmntent(table); /* NULL for a comment */
        fclose(table);
    }
    if (!entry)
        return false;

    line->source = setup_format(setup, "%s", entry->mnt_fsname);
    line->dir = trim_slashes(setup, entry->mnt_dir);
    line->options = setup_format(setup, "%s", entry->mnt_opts);
    line->is_kvfs = setup_list_has("kvfs,fuse.kvfs", entry->mnt_type);
    line->is_bind = hasmntopt(entry, "bind") && hasmntopt(entry, "_netdev") &&
                    strstr(setup->records, setup_format_mount_record(setup, line->dir));
    if (line->is_kvfs) /* another file system's path may wait for its server */
        line->dir = setup_resolve_path(setup, line->dir);
    if (line->is_bind && strstr(line->source, ONLY_IF_MOUNTED))
        line->source = setup_format(setup, "%.*s", (int)(strlen(line->source) - strlen(ONLY_IF_MOUNTED)), line->source);
    return true;
}

bool setup_next_bind(struct setup *setup, const char *source, struct fstab_line *line)
{
    while (setup_next_fstab_line(setup, line))
        if (line->is_bind && strcmp(line->source, source) == 0)
            return true;
    return false;
}

struct fstab_line setup_find_line(struct setup *setup, const char *dir)
{
    for (struct fstab_line line = {0}; setup_next_fstab_line(setup, &line);)
        if (strcmp(line.dir, dir) == 0)
            return line;
    return (struct fstab_line){.options = ""};
}

struct fstab_line setup_find_source_line(struct setup *setup, const char *dir)
{
    struct fstab_line line = setup_find_line(setup, dir);
    return line.is_bind ? setup_find_line(setup, line.source) : line;
}

const char *setup_escape_field(struct setup *setup, const char *text)
{
    const char *field = "";
    for (; *text; text++)
        field = setup_format(setup, strchr(" \t\n\\", *text) ? "%s\\%03o" : "%s%c", field, *text);
    return field;
}

/* Reads the file again, because a command for another store may have changed it. */
int setup_replace_line(struct setup *setup, const char *old_text, const char *text)
{
    struct setup_file *file = setup_plan(setup, SETUP_FSTAB, 0644);
    if (!file)
        return -EINVAL;
    const char *fstab = file->text ? file->text : "";
    struct fstab_line line = {.rest = fstab};
    for (bool is_found = !old_text; !is_found; is_found = strcmp(line.text, old_text) == 0)
        if (!setup_next_fstab_line(setup, &line))
            return errmsg_set(&setup->errmsg, -ENOENT, SETUP_FSTAB " has changed meanwhile; repeat the command");

    setup->fstab = file->text =
        old_text ? setup_format(setup, "%.*s%s%s", (int)(line.rest - strlen(old_text) - fstab), fstab, text, line.rest)
                 : setup_append_line(setup, fstab, text);
    return setup_commit(setup);
}

int setup_replace_field(struct setup *setup, struct fstab_line *line, enum fstab_field field, const char *value)
{
    const char *old_text = line->text, *start = old_text, *end = old_text;
    for (unsigned i = 0; i <= field; i++) {
        start = end + strspn(end, " \t");
        end = start + strcspn(start, " \t\n");
    }

    /* A line may end before its options. */
    const char *text = setup_format(setup, "%.*s%s%s%s", (int)(start - old_text), old_text, start == end ? " " : "",
                                    setup_escape_field(setup, value), end);
    if (setup_replace_line(setup, old_text, text) < 0)
        return -EIO;
    line->rest = text;
    return setup_next_fstab_line(setup, line) ? 0 : -EINVAL;
}

int setup_add_bind(struct setup *setup, const struct fstab_line *source, const char *dir)
{
    const char *field = setup_escape_field(setup, source->dir);
    const char *boot_options = setup_escape_field(setup, setup_find_boot_options(setup, source->options));

    /* systemd derives this dependency too, but only while the source has a line. An option cannot contain these
     * characters, and systemd takes a path in /dev for a device. */
    bool names_source = setup_has_systemd() && !strpbrk(source->dir, ",\"\\") && strncmp(source->dir, "/dev/", 5) != 0;
    return setup_replace_line(setup, NULL,
                              setup_format(setup, "%s%s %s none bind,_netdev%s%s%s 0 0\n", field,
                                           setup_has_systemd() ? "" : ONLY_IF_MOUNTED, setup_escape_field(setup, dir),
                                           names_source ? ",x-systemd.requires=" : "", names_source ? field : "",
                                           boot_options));
}

/* --- the kernel's mounts --- */

int setup_find_mount(struct setup *setup, const char *dir, struct mountinfo_entry *ret_mount)
{
    struct mountinfo_entry entry;
    const char *table = setup_read_text(setup, SETUP_MOUNTINFO);
    *ret_mount = (struct mountinfo_entry){0};
    for (const char *at = table; mount_table_next(&at, &entry);)
        if (strcmp(entry.path, dir) == 0)
            *ret_mount = entry;
    return table ? strcmp(ret_mount->type, "fuse.kvfs") == 0 : -EIO;
}

/* Is not lazy, because a detached mount would keep running without its password file. */
int setup_unmount(struct setup *setup, const char *dir)
{
    struct mountinfo_entry mount;
    int has_kvfs = setup_find_mount(setup, dir, &mount);
    if (!*mount.type)
        return has_kvfs;
    if (!has_kvfs)
        return errmsg_set(&setup->errmsg, -EBUSY, "%s has a mount of type %s; unmount it and repeat the command", dir,
                          mount.type);

    /* Resolving the path would wait for a store that is down. */
    if (SETUP_RUN(setup, "umount", "--no-canonicalize", dir) < 0)
        return errmsg_set(&setup->errmsg, -EBUSY,
                          "cannot unmount %s; stop the programs that use it, and repeat the command", dir);
    setup_report(setup, "unmounted %s", dir);
    return 0;
}

int setup_stop_mount(struct setup *setup, const char *dir)
{
    struct mountinfo_entry mount;
    setup_find_mount(setup, dir, &mount); /* setup_unmount reports a failure */
    return strcmp(mount.type, "autofs") == 0 ? 0 : setup_unmount(setup, dir);
}

int setup_unmount_binds(struct setup *setup, const char *source)
{
    for (struct fstab_line line = {0}; setup_next_bind(setup, source, &line);)
        if (setup_stop_mount(setup, line.dir) < 0)
            return -EBUSY;
    return 0;
}

/* A daemon that mount(8) starts belongs to the login session, which systemd stops at shutdown without waiting for the
 * services that use the mount. */
int setup_start_mount(struct setup *setup, const char *dir)
{
    if (!setup_has_systemd())
        return SETUP_RUN(setup, "mount", dir);
    int rc = SETUP_RUN(setup, "systemctl", "daemon-reload");
    return rc < 0 ? rc : SETUP_RUN(setup, "systemctl", "start", dir);
}

int setup_start_binds(struct setup *setup, const char *source)
{
    struct mountinfo_entry mount, bind;
    int is_mounted = setup_find_mount(setup, source, &mount);
    for (struct fstab_line line = {0}; is_mounted > 0 && setup_next_bind(setup, source, &line);) {
        if (setup_find_mount(setup, line.dir, &bind) > 0 && strcmp(bind.device, mount.device) == 0)
            setup_report(setup, "kept the bind mount of %s at %s", source, line.dir);
        else if (setup_stop_mount(setup, line.dir) < 0) /* a busy mount must not prevent a rotation */
            cli_error(setup->cli, "warning: %s. Until then, " SETUP_TWO_MOUNTS, setup->errmsg.text, source, line.dir);
        else if (setup_start_mount(setup, line.dir) == 0)
            setup_report(setup, "mounted %s at %s too, as a bind mount with the same options", source, line.dir);
        else
            return -EIO;
    }
    return is_mounted < 0 ? is_mounted : 0;
}
