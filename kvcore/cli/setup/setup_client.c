/* kv setup client: installs the clients' bundle and mounts the store. fstab gets its line only after the mount works.
 *
 * The users who may read the password get write access to all files, through the mount options umask and gid.
 * Rejected: making only the store's root writable. A directory from `kv mkdir` belongs to the owner of its parent and
 * has mode 755, so an ordinary user could not write to it through the mount.
 *
 * With --private, only root has the password, and the mount enforces each file's owner and mode. The root of a new
 * store then gets the mode of /tmp, so that users can create their own directories.
 *
 * fstab is the record of the installed choices. A command without them takes them from there.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include <fnmatch.h>
#include <glob.h>
#include <grp.h>
#include <libgen.h>
#include <mntent.h>
#include <unistd.h>

#define PUBLIC_ACCESS ",umask=000"

struct client_mount {
    const char *store, *dir;
    const char *password_option;
    const char *access; /* the options gid and umask, each after a comma; NULL until they are chosen */
    gid_t gid;
    mode_t password_mode;
    mode_t root_mode;       /* of the store's root, once wait_for_store has succeeded */
    struct fstab_line line; /* the kvfs that `dir` shows or will show; if is_kvfs is false, `dir` needs a new one */
    bool is_public;         /* `access` admits every user */
    bool is_in_fstab;       /* `dir` has that line, or a bind mount of it */
    bool was_installed;     /* the host already had this store's password */
    bool widens_password;   /* the password gets password_mode only once fstab has `access` */
    bool keeps_access;      /* fstab already has `access` for this store */
};

static const char *find_option(struct setup *setup, const char *options, const char *name)
{
    const char *option = hasmntopt(&(struct mntent){.mnt_opts = (char *)options}, name);
    return option ? setup_format(setup, ",%.*s", (int)strcspn(option, ","), option) : "";
}

static const char *find_access(struct setup *setup, const char *options)
{
    return setup_format(setup, "%s%s", find_option(setup, options, "gid"), find_option(setup, options, "umask"));
}

/* Returns whether the address kvs://SERVER,... has one of the bundle's servers. */
static bool shares_server(struct setup *setup, const char *store)
{
    if (fnmatch("kvs://*", store, 0) != 0)
        return false;
    for (const char *at = store + strlen("kvs://"); *at; at += *at == ',') {
        int len = (int)strcspn(at, ",");
        if (len && setup_list_has(setup->bundle.servers, setup_format(setup, "%.*s", len, at)))
            return true;
        at += len;
    }
    return false;
}

/* A mount whose address has no user takes the one in the host's first client.conf, if that file lists its servers. The
 * main password therefore cannot be installed with --as next to a team's first store, in either order. */
static int check_first_user(struct setup *setup)
{
    if (!setup->name == !setup->bundle.user)
        return 0;
    glob_t paths = {0};
    int rc = 0;
    glob(setup->name ? SETUP_CLIENT_FILE : SETUP_CONFIG_DIR "-*/client.conf", 0, NULL, &paths);
    for (size_t i = 0; rc == 0 && i < paths.gl_pathc; i++) {
        const char *text = setup_read_text(setup, paths.gl_pathv[i]);
        const char *user = text ? setup_find_setting(setup, text, "user") : "";
        if (!text)
            rc = -EINVAL;
        else if (!shares_server(setup, setup_find_setting(setup, text, "store")))
            continue;
        else if (setup->name && *user)
            rc = errmsg_set(&setup->errmsg, -EEXIST,
                            "this host belongs to the team %s, so no file was changed. Install %s.client instead. To "
                            "give the host the main password, first run `kv setup reset`, and omit --as",
                            user, user);
        else if (!setup->name && !*user)
            rc = errmsg_set(&setup->errmsg, -EEXIST,
                            "%s uses the main password, so no file was changed. Install the team's file with --as NAME",
                            paths.gl_pathv[i]);
    }
    globfree(&paths);
    return rc;
}

static bool is_whole_store(const char *address) { return fnmatch("kvs://*", address, FNM_PATHNAME) == 0; }

static bool has_password(const struct client_mount *mount, const struct fstab_line *line)
{
    return setup_list_has(line->options, mount->password_option);
}

/* Servers may have been replaced since the line was written, so this store's password or one common server is
 * sufficient. */
static bool is_same_store(struct setup *setup, const struct client_mount *mount, const struct fstab_line *line)
{
    if (!line->is_kvfs || !is_whole_store(line->source))
        return false;
    if (has_password(mount, line))
        return mount->was_installed || shares_server(setup, line->source);

    /* An installation with another --as has its own password file, even if it names the same servers. */
    const char *password = find_option(setup, line->options, "password-file");
    return fnmatch(",password-file=" SETUP_CONFIG_DIR "*/password", password, 0) != 0 &&
           shares_server(setup, line->source);
}

static bool changes_options(struct setup *setup, const struct fstab_line *line)
{
    return !setup_has_same_options(setup, line->options, setup_merge_options(setup, line->options));
}

/* A new path takes the options of an installed mount. It is read-only only on request. */
static bool can_bind(struct setup *setup, const struct client_mount *mount, const struct fstab_line *line)
{
    if (setup_list_has(line->options, "ro") && !setup_list_has(setup->options, "ro"))
        return false;
    return has_password(mount, line) && is_same_store(setup, mount, line) && !changes_options(setup, line);
}

static bool is_inside(const char *path, const char *dir)
{
    return strncmp(path, dir, strlen(dir)) == 0 && path[strlen(dir)] == '/';
}

/* Like setup_resolve_path, for a path whose last components may be missing. */
static const char *resolve_new_path(struct setup *setup, const char *path)
{
    const char *resolved = setup_resolve_path(setup, path);
    if (resolved != path || strlen(path) <= 1)
        return resolved;
    const char *parent = resolve_new_path(setup, dirname((char *)setup_format(setup, "%s", path)));
    return setup_format(setup, "%s/%s", strcmp(parent, "/") == 0 ? "" : parent,
                        basename((char *)setup_format(setup, "%s", path)));
}

/* A mount inside the store would keep the outer mount busy. A line that is already installed stays usable. */
static int check_outside_store(struct setup *setup, const struct client_mount *mount)
{
    const char *dir = resolve_new_path(setup, setup->operand);
    for (struct fstab_line line = {0}; setup_next_fstab_line(setup, &line);) {
        const struct fstab_line source = setup_find_source_line(setup, line.dir);
        if (is_inside(dir, line.dir) && is_same_store(setup, mount, &source) && !setup_find_line(setup, dir).text)
            return errmsg_set(&setup->errmsg, -EINVAL,
                              "%s is inside this store's mount at %s; choose a mount point outside it", dir, line.dir);
    }
    return 0;
}

/* Finds the line for the mount point, or one to bind there. Anything else at the mount point is an error. */
static int choose_line(struct setup *setup, struct client_mount *mount)
{
    mount->line = setup_find_source_line(setup, mount->dir);
    mount->is_in_fstab = is_same_store(setup, mount, &mount->line);
    for (struct fstab_line line = {0}; setup_next_fstab_line(setup, &line);) {
        bool is_here = strcmp(line.dir, mount->dir) == 0 || strcmp(line.dir, setup->operand) == 0;
        if (is_here && !(line.is_bind ? mount->is_in_fstab : is_same_store(setup, mount, &line)))
            return errmsg_set(&setup->errmsg, -EEXIST, SETUP_FSTAB " already has %s at %s; choose another mount point",
                              line.source, mount->dir);
        if (!mount->line.is_kvfs && can_bind(setup, mount, &line))
            mount->line = line;
    }

    /* The kernel shows no password file, and keeps the old servers after an edit of fstab. So only a line of fstab
     * tells whether a mount has this login and these options. */
    struct mountinfo_entry mounted;
    int has_kvfs = setup_find_mount(setup, mount->dir, &mounted);
    bool is_own = has_kvfs > 0 && mount->is_in_fstab && is_whole_store(mounted.source);
    if (*mounted.type && strcmp(mounted.type, "autofs") != 0 && !is_own)
        return errmsg_set(&setup->errmsg, -EBUSY, "this host already has %s at %s; unmount it and repeat the command",
                          mounted.source, mount->dir);
    return has_kvfs < 0 ? has_kvfs : 0;
}

/* All mounts share the password file, so they need the same choice. Repeating an installed line's choice widens
 * nothing, whatever other lines the user has added. */
static int check_other_lines(struct setup *setup, struct client_mount *mount)
{
    const char *installed = mount->line.is_kvfs ? find_access(setup, mount->line.options) : NULL;
    mount->access = mount->access ? mount->access : installed;
    mount->keeps_access = installed && strcmp(installed, mount->access) == 0;
    if (mount->keeps_access)
        return 0;

    for (struct fstab_line line = {0}; setup_next_fstab_line(setup, &line);) {
        bool is_changed_line = mount->is_in_fstab && strcmp(line.dir, mount->line.dir) == 0;
        if (is_changed_line || !(has_password(mount, &line) || is_same_store(setup, mount, &line)))
            continue;
        mount->access = mount->access ? mount->access : find_access(setup, line.options);
        mount->keeps_access = !installed;
        if (strcmp(find_access(setup, line.options), mount->access) != 0)
            return errmsg_set(
                &setup->errmsg, -EEXIST,
                "%s mounts the store at %s for other users; keep the earlier choice of --private, --group or "
                "--public, or unmount it and remove its line",
                SETUP_FSTAB, line.dir);
    }
    return 0;
}

static bool has_access_option(const struct setup *setup)
{
    return setup->root_only || setup->group || setup->is_public;
}

static int choose_access(struct setup *setup, struct client_mount *mount)
{
    const struct group *group = setup->group ? getgrnam(setup->group) : NULL;
    if (setup->group && !group)
        return errmsg_set(&setup->errmsg, -ENOENT, "this host has no group '%s'", setup->group);
    if (group)
        mount->access = setup_format(setup, ",gid=%u,umask=007", group->gr_gid);
    else if (setup->root_only || setup->is_public)
        mount->access = setup->root_only ? "" : PUBLIC_ACCESS;
    if (check_other_lines(setup, mount) < 0)
        return -EEXIST;

    /* Options that the user has edited give no further user the password. */
    mount->access = mount->access ? mount->access : PUBLIC_ACCESS;
    bool has_group = strstr(mount->access, ",umask=007") && sscanf(mount->access, ",gid=%u", &mount->gid) == 1;
    mount->is_public = strcmp(mount->access, PUBLIC_ACCESS) == 0;
    mount->password_mode = mount->is_public ? 0644 : has_group ? 0640 : 0600;

    struct stat dir;
    if ((mount->is_public || has_group) && stat(setup->config_dir, &dir) == 0 &&
        !(dir.st_mode & (has_group && dir.st_gid == mount->gid ? S_IXGRP : S_IXOTH)))
        return errmsg_set(&setup->errmsg, -EACCES, "ordinary users cannot enter %s; change its mode, or add --private",
                          setup->config_dir);
    return 0;
}

/* A trial mount checks the options and the mount point first. */
static int add_mount_line(struct setup *setup, struct client_mount *mount)
{
    /* The options name the credentials, so that a personal client.conf of root cannot break the mount. */
    const char *options =
        setup_format(setup, "_netdev,%s,tls-ca-cert-file=%s%s%s", mount->password_option,
                     setup_config_path(setup, "ca.pem"), mount->access, setup->bundle.cache ? ",lazydirtimes" : "");
    options = setup_merge_options(setup, options);
    if (SETUP_RUN(setup, "mount", "-t", "kvfs", "-o", options, mount->store, mount->dir) < 0 ||
        SETUP_RUN(setup, "umount", "--lazy", mount->dir) < 0)
        return -EIO;

    const char *text = setup_format(setup, "%s %s kvfs %s 0 0\n", mount->store, setup_escape_field(setup, mount->dir),
                                    setup_escape_field(setup, options));
    mount->line = (struct fstab_line){.text = text, .source = mount->store, .dir = mount->dir, .options = options};
    return setup_replace_line(setup, NULL, text);
}

static int add_line(struct setup *setup, struct client_mount *mount)
{
    /* mount(8) accepts any directory, but a new mount point with files may be a mistake. */
    int rc = setup_check_empty(setup, mount->dir);
    if (rc == 0)
        rc = mount->line.is_kvfs ? setup_add_bind(setup, &mount->line, mount->dir) : add_mount_line(setup, mount);
    if (rc == 0)
        setup_protect_mount_point(setup, mount->dir);
    return rc;
}

static const char *find_servers(const char *address)
{
    return strchr(address, '@') ? strchr(address, '@') + 1 : address + strlen("kvs://");
}

/* Replaces an earlier list of the store's servers, but not an address that the user has chosen. */
static int update_address(struct setup *setup, struct client_mount *mount)
{
    const char *address = mount->line.source;
    bool is_current = strcmp(address, mount->store) == 0;
    if (!is_current && setup_may_replace(setup, find_servers(address)))
        return setup_replace_field(setup, &mount->line, FSTAB_SOURCE, mount->store);

    if (!is_current)
        setup_report(setup,
                     "%s keeps %s instead of %s. The mount finds new servers by itself; edit the line only if all its "
                     "servers were replaced while this host was down.",
                     SETUP_FSTAB, address, mount->store);
    else if (mount->is_in_fstab && !changes_options(setup, &mount->line))
        setup_report(setup, "kept " SETUP_FSTAB);
    return 0;
}

/* Returns whether a line of fstab needs the mount at `dir`, as its source or for its mount point. */
static bool has_dependent_line(struct setup *setup, const char *dir)
{
    for (struct fstab_line line = {0}; setup_next_fstab_line(setup, &line);)
        if (strcmp(line.source, dir) == 0 || is_inside(line.source, dir) || is_inside(line.dir, dir))
            return true;
    return false;
}

/* Release 0.5.0 gave each path its own mount. A line of the user stays, and so does one with other options. */
static int bind_duplicates(struct setup *setup, const struct client_mount *mount)
{
    const struct fstab_line *source = &mount->line;
    for (struct fstab_line line = {0}; setup_next_fstab_line(setup, &line);) {
        if (!has_password(mount, &line) || !is_same_store(setup, mount, &line) || strcmp(line.dir, source->dir) == 0)
            continue;

        bool is_duplicate = setup_has_same_options(setup, line.options, source->options) &&
                            strstr(setup->records, setup_format_mount_record(setup, line.dir)) &&
                            !is_inside(line.dir, source->dir) && !has_dependent_line(setup, line.dir);
        if (!is_duplicate)
            cli_error(setup->cli, "warning: " SETUP_TWO_MOUNTS, source->dir, line.dir);
        /* `mount -a` needs the new line after that of its source. */
        else if (setup_add_bind(setup, source, line.dir) < 0 || setup_replace_line(setup, line.text, "") < 0)
            return -EIO;
    }
    return 0;
}

/* Duplicates are converted first, because their options would differ afterwards. */
static int change_options(struct setup *setup, const struct client_mount *mount)
{
    return bind_duplicates(setup, mount) < 0 ? -EIO : setup_change_options(setup, &mount->line);
}

static int start_mounts(struct setup *setup, const struct client_mount *mount)
{
    const struct fstab_line *line = &mount->line;
    struct mountinfo_entry mounted;
    int is_mounted = setup_find_mount(setup, line->dir, &mounted);
    if (is_mounted < 0 ||
        (!is_mounted && (setup_unmount_binds(setup, line->dir) < 0 || setup_start_mount(setup, line->dir) < 0)))
        return -EIO;
    setup_report(setup, "%s %s at %s", is_mounted ? "kept the mount of" : "mounted",
                 is_mounted ? mounted.source : line->source, line->dir);

    /* Such a mount must not replace another one that works. */
    if (is_mounted && strcmp(mounted.source, line->source) != 0 &&
        !shares_server(setup, setup_format(setup, "kvs://%s", find_servers(mounted.source))))
        setup_report(setup, "That mount began with other servers. If they are lost, it cannot find this store: "
                            "unmount it, and repeat this command.");
    else if (bind_duplicates(setup, mount) < 0)
        return -EIO;
    return setup_start_binds(setup, line->dir);
}

/* A mount succeeds even if the store is down, so it would not reveal a wrong name or a closed port. */
static int wait_for_store(struct setup *setup, struct client_mount *mount)
{
    const struct kv_reply *reply;
    int rc =
        setup_call(setup, mount->store, &(struct kv_request){.op = KV_OP_STAT, .inode = cli_ref("")}, true, &reply);
    if (rc == KV_NOAUTH)
        errmsg_append(&setup->errmsg, "; repeat this command with the current file from the setup directory");
    else if (rc < 0)
        errmsg_append(&setup->errmsg, "; check that `kv setup server` has run on every server and that their ports "
                                      "are open, and then repeat this command");
    else
        mount->root_mode = reply->attr.mode & 07777;
    cli_disconnect(setup->cli);
    return rc;
}

static int mount_store(struct setup *setup, struct client_mount *mount)
{
    bool is_new = !mount->line.is_kvfs;
    if (mount->is_in_fstab && !mount->keeps_access) {
        setup->unset = setup_format(setup, "%s,gid,umask", setup->unset);
        setup->options = setup_format(setup, "%s%s", setup->options, mount->access);
    }
    if ((!is_new && update_address(setup, mount) < 0) || (!mount->is_in_fstab && add_line(setup, mount) < 0))
        return -EIO;

    int rc = changes_options(setup, &mount->line) ? change_options(setup, mount) : start_mounts(setup, mount);
    if (rc == 0 && is_new && setup->bundle.cache && !setup_list_has(setup->options, "writeback"))
        setup_report(setup, "To write large files faster, repeat this command with -o writeback. Other "
                            "hosts may then see a file's writes only when it is closed; see WRITE-BACK in kvfs(8).");
    return rc;
}

static bool is_unread_file(int fd)
{
    struct stat file;
    return fstat(fd, &file) == 0 && file.st_size > 0 && lseek(fd, 0, SEEK_CUR) == 0;
}

static bool needs_bundle(struct setup *setup, const struct fstab_line *line)
{
    if (has_access_option(setup))
        return true; /* these set the permissions of the password file */
    if (setup->name || setup->redis)
        return true; /* these install further files */
    if (!setup_has_options(setup))
        return true;
    if (!line->is_kvfs)
        return true; /* the options are for a new mount */
    /* A pipe may stay open, as under ssh, or contain the rest of the caller's script. A partly read file may be that
     * script too. */
    return is_unread_file(STDIN_FILENO);
}

static int change_only_options(struct setup *setup, const struct fstab_line *line)
{
    struct stat input;
    if (setup_check_root(setup) < 0)
        return -EPERM;
    if (access(setup->config_dir, F_OK) == 0 && setup_lock(setup, setup->config_dir) < 0)
        return -EBUSY;
    if (fstat(STDIN_FILENO, &input) == 0 && !S_ISCHR(input.st_mode))
        cli_error(setup->cli, "standard input was not read; to install a clients' file, omit -o and --unset");
    int rc = setup_check_options(setup, line);
    if (rc < 0)
        return rc;

    /* Without a bundle, only the password file identifies the store's other lines. */
    const char *password = find_option(setup, line->options, "password-file");
    if (!*password || !is_whole_store(line->source))
        return setup_change_options(setup, line);
    return change_options(
        setup, &(struct client_mount){.line = *line, .password_option = password + 1, .was_installed = true});
}

/* Plans the files, and checks the mount point. */
static int plan_client(struct setup *setup, struct client_mount *mount, struct setup_file *ret_proxy_config)
{
    /* The user is part of the address, because user= in fstab has a meaning for mount(8). */
    const char *user = setup->bundle.user;
    mount->store = setup_format(setup, "kvs://%s%s%s", user ? user : "", user ? "@" : "", setup->bundle.servers);
    mount->password_option = setup_format(setup, "password-file=%s", setup_config_path(setup, "password"));
    struct setup_file *password = setup_plan_credentials(setup);
    mount->was_installed = password && password->old_text;
    if (!password || setup_read_fstab(setup) < 0 || check_outside_store(setup, mount) < 0 ||
        setup_mkdir(setup, setup->operand, 0755) < 0)
        return -EINVAL;

    mount->dir = setup_resolve_path(setup, setup->operand);
    if (choose_line(setup, mount) < 0 || choose_access(setup, mount) < 0 ||
        setup_plan_proxy(setup, mount->is_public, ret_proxy_config) < 0)
        return -EINVAL;

    /* A mark in fstab itself would be copied with the line. */
    struct setup_file *config = password + 1;
    const char *record = setup_format_mount_record(setup, mount->dir);
    if (!strstr(config->text, record))
        config->text = setup_append_line(setup, config->text, setup_format(setup, "%s\n", record));
    setup->records = setup_append_line(setup, setup->records, record);

    /* A command without a choice keeps a mode that the user has set. A choice that fails must admit no further user. */
    mount->widens_password = !mount->keeps_access && mount->password_mode != 0600 && !(password->mode & S_IROTH);
    if (mount->keeps_access && password->old_text && !has_access_option(setup)) {
        mount->password_mode = password->mode;
    } else if (!mount->widens_password) {
        password->mode = mount->password_mode;
        password->gid = mount->gid;
    }
    return 0;
}

/* Completes the choice of access if fstab has it, which is possible even after a failure. */
static int finish_access(struct setup *setup, const struct client_mount *mount)
{
    setup->file_count = 0; /* after a failed write */
    if (setup_read_fstab(setup) < 0)
        return -EINVAL;
    const struct fstab_line line = setup_find_source_line(setup, mount->dir);
    if (!line.is_kvfs || strcmp(find_access(setup, line.options), mount->access) != 0)
        return 0;

    if (mount->widens_password) {
        struct setup_file *password = setup_plan(setup, setup_config_path(setup, "password"), 0600);
        if (!password || !password->text)
            return setup_fail_errno(setup, "read", setup_config_path(setup, "password"));
        password->mode = mount->password_mode;
        password->gid = mount->gid;
        if (setup_commit(setup) < 0)
            return -EIO;
    }

    const char *scope = setup->bundle.user ? "the team's files" : "the store";
    if (mount->is_public || mount->password_mode & S_IROTH) /* through the mount, or the password */
        setup_report(setup, "Every user of this host has full access to %s; see --private in kv-setup(1).", scope);
    else if (setup->group)
        setup_report(setup, "The group %s has full access to %s.", setup->group, scope);
    return 0;
}

int setup_install_client(struct setup *setup)
{
    struct client_mount mount = {0};
    struct setup_file proxy_config = {0};
    if (setup_read_fstab(setup) < 0)
        return -EINVAL;
    const struct fstab_line line = setup_find_source_line(setup, setup_resolve_path(setup, setup->operand));
    if (!needs_bundle(setup, &line))
        return change_only_options(setup, &line);

    if (setup_receive_bundle(setup, false) < 0 || (setup_has_options(setup) && setup_check_options(setup, &line) < 0))
        return -EINVAL;
    if (check_first_user(setup) < 0 || (setup->redis && setup_check_proxy(setup) < 0))
        return -EINVAL;
    if (plan_client(setup, &mount, &proxy_config) < 0 || setup_commit_credentials(setup) < 0)
        return -EINVAL;
    if (mount.was_installed && setup_reload_proxy(setup, &proxy_config) < 0)
        return -EINVAL;

    if (mount.is_in_fstab) /* even if the store is down */
        setup_protect_mount_point(setup, mount.dir);

    int rc = wait_for_store(setup, &mount);
    if (rc == 0)
        rc = mount_store(setup, &mount);
    if (finish_access(setup, &mount) < 0)
        return -EIO;

    if (rc == 0 && setup->is_private && !setup->bundle.user)
        rc = setup_open_root(setup, mount.dir, mount.root_mode);
    if (rc == 0 && setup->name)
        setup_report(setup, "To use kv with this store, set KV_CONFIG=%s", setup_config_path(setup, "client.conf"));
    return rc == 0 && proxy_config.text ? setup_start_proxy(setup, mount.is_public, &proxy_config) : rc;
}
