/* kv setup client: installs the clients' bundle and mounts the store. fstab gets its line only after the mount works.
 *
 * The users who may read the password get write access to all files, through the mount options umask and gid.
 * Rejected: making only the store's root writable. A directory from `kv mkdir` belongs to the owner of its parent and
 * has mode 755, so an ordinary user could not write to it through the mount.
 *
 * With --private, only root has the password, and the mount enforces each file's owner and mode. The root of a new
 * store then gets the mode of /tmp, so that users can create their own directories.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include <dirent.h>
#include <fnmatch.h>
#include <glob.h>
#include <grp.h>
#include <mntent.h>
#include <stdlib.h>
#include <unistd.h>

#define FSTAB SETUP_FSTAB

struct client_mount {
    const char *store, *dir;
    const char *password_option;
    const char *access; /* the options gid and umask, each after a comma */
    gid_t gid;
    mode_t password_mode;
    mode_t root_mode; /* of the store's root, once mount_store has succeeded */
    bool is_mounted, is_in_fstab;
    bool was_installed;        /* the host already had this store's password */
    const char *fstab_store;   /* if is_in_fstab: the address there, which may list other servers */
    const char *mounted_store; /* if is_mounted: the address that the kernel shows */
    bool fstab_has_store;      /* at any mount point */
    bool is_repeated;          /* fstab has this mount, with the same `access` */
    const char *conflict_dir;  /* a mount point of the store in fstab with another `access` */
};

static int choose_access(struct setup *setup, struct client_mount *mount)
{
    struct stat dir;
    const struct group *group = setup->group ? getgrnam(setup->group) : NULL;
    if (setup->group && !group)
        return errmsg_set(&setup->errmsg, -ENOENT, "this host has no group '%s'", setup->group);
    mount->gid = group ? group->gr_gid : 0;
    mount->password_mode = group ? 0640 : setup->root_only ? 0600 : 0644;
    mount->access = group ? setup_format(setup, ",gid=%u,umask=007", mount->gid) : setup->root_only ? "" : ",umask=000";
    if (!setup->root_only && stat(setup->config_dir, &dir) == 0 &&
        !(dir.st_mode & (group && dir.st_gid == mount->gid ? S_IXGRP : S_IXOTH)))
        return errmsg_set(&setup->errmsg, -EACCES, "ordinary users cannot enter %s; change its mode, or add --private",
                          setup->config_dir);
    return 0;
}

static const char *find_option(struct setup *setup, const struct mntent *entry, const char *name)
{
    const char *option = hasmntopt(entry, name);
    return option ? setup_format(setup, ",%.*s", (int)strcspn(option, ","), option) : "";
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

/* Servers may have been replaced since the entry was written, so this store's password or one common server is
 * sufficient. */
static bool is_same_store(struct setup *setup, const struct client_mount *mount, const struct mntent *entry,
                          bool is_fstab)
{
    const size_t scheme_len = strlen("kvs://");
    if ((strcmp(entry->mnt_type, "kvfs") != 0 && strcmp(entry->mnt_type, "fuse.kvfs") != 0) ||
        strncmp(entry->mnt_fsname, "kvs://", scheme_len) != 0 || strchr(entry->mnt_fsname + scheme_len, '/'))
        return false;
    /* The kernel shows no password file, and keeps the old servers after an edit of fstab. */
    if (!is_fstab && mount->is_in_fstab)
        return true;
    bool has_password = hasmntopt(entry, mount->password_option);
    if (mount->was_installed && has_password)
        return true;
    /* An installation with another --as has its own password file, even if it names the same servers. */
    if (!has_password &&
        fnmatch(",password-file=" SETUP_CONFIG_DIR "*/password", find_option(setup, entry, "password-file"), 0) == 0)
        return false;
    return shares_server(setup, entry->mnt_fsname);
}

bool setup_is_same_dir(const char *dir, const char *listed)
{
    size_t len = strlen(dir);
    return strncmp(dir, listed, len) == 0 && !listed[len + strspn(listed + len, "/")];
}

bool setup_is_mount_point(const struct setup *setup, const char *dir, const char *listed)
{
    return setup_is_same_dir(dir, listed) || setup_is_same_dir(setup->operand, listed);
}

static bool has_same_access(struct setup *setup, const struct client_mount *mount, const struct mntent *entry)
{
    const char *access =
        setup_format(setup, "%s%s", find_option(setup, entry, "gid"), find_option(setup, entry, "umask"));
    return strcmp(access, mount->access) == 0;
}

/* All mounts share the password file, so a command that omits --group must not widen an earlier choice. Repeating an
 * installed line widens nothing, whatever other lines the user has added. */
static int check_access(struct setup *setup, const struct client_mount *mount)
{
    if (!mount->conflict_dir || mount->is_repeated)
        return 0;
    return errmsg_set(&setup->errmsg, -EEXIST,
                      FSTAB " mounts the store at %s for other users; repeat the earlier choice of --private, "
                            "--group or --root-only, or unmount it and remove its line",
                      mount->conflict_dir);
}

/* Searches fstab or the kernel's mount table for the mount. Anything else at the mount point is an error. */
static int search_table(struct setup *setup, struct client_mount *mount, const char *path, bool *ret_found)
{
    bool is_fstab = strcmp(path, FSTAB) == 0;
    FILE *table = setmntent(path, "re");
    if (!table)
        return is_fstab && errno == ENOENT ? 0 : setup_fail_errno(setup, "read", path);
    int rc = 0;
    for (const struct mntent *entry; rc == 0 && (entry = getmntent(table));) {
        bool is_here = setup_is_mount_point(setup, mount->dir, entry->mnt_dir);
        bool is_same = is_same_store(setup, mount, entry, is_fstab);
        *ret_found |= is_here && is_same;
        if (is_here && is_same)
            *(is_fstab ? &mount->fstab_store : &mount->mounted_store) = setup_format(setup, "%s", entry->mnt_fsname);
        if (is_here && !is_same && strcmp(entry->mnt_type, "autofs") != 0) {
            rc = errmsg_set(&setup->errmsg, -EEXIST, "%s already has %s at %s; choose another mount point", path,
                            entry->mnt_fsname, mount->dir);
        } else if (is_fstab && (is_same || hasmntopt(entry, mount->password_option))) {
            mount->fstab_has_store = true;
            if (has_same_access(setup, mount, entry))
                mount->is_repeated |= is_here;
            else
                mount->conflict_dir = setup_format(setup, "%s", entry->mnt_dir);
        }
    }
    endmntent(table);
    return rc;
}

static int prepare_mount_point(struct setup *setup, struct client_mount *mount)
{
    char dir[PATH_MAX];
    if (setup_mkdir(setup, setup->operand, 0755) < 0)
        return -EINVAL;
    if (!realpath(setup->operand, dir))
        return setup_fail_errno(setup, "use the mount point", setup->operand);
    mount->dir = setup_format(setup, "%s", dir);
    if (search_table(setup, mount, FSTAB, &mount->is_in_fstab) < 0 || check_access(setup, mount) < 0 ||
        search_table(setup, mount, "/proc/self/mounts", &mount->is_mounted) < 0)
        return -EINVAL;
    if (mount->is_mounted && !mount->is_in_fstab) /* its options are unknown */
        return errmsg_set(&setup->errmsg, -EBUSY,
                          "%s is mounted without a line in " FSTAB "; unmount it and repeat the command", dir);
    return 0;
}

const char *setup_escape_field(struct setup *setup, const char *text)
{
    const char *field = "";
    for (; *text; text++)
        field = setup_format(setup, strchr(" \t\n\\", *text) ? "%s\\%03o" : "%s%c", field, *text);
    return field;
}

const char *setup_format_mount_record(struct setup *setup, const char *dir)
{
    return setup_format(setup, SETUP_MOUNT_RECORD "%s from fstab.", setup_escape_field(setup, dir));
}

static int append_to_fstab(struct setup *setup, const struct client_mount *mount, const char *options)
{
    struct setup_file *file = setup_plan(setup, FSTAB, 0644);
    if (!file)
        return -EINVAL;
    const char *line = setup_format(setup, "%s %s kvfs %s 0 0\n", mount->store, setup_escape_field(setup, mount->dir),
                                    setup_escape_field(setup, options));
    file->text = setup_append_line(setup, file->text ? file->text : "", line);
    return setup_commit(setup);
}

/* A trial mount checks the options and the mount point first. */
static int add_fstab_entry(struct setup *setup, const struct client_mount *mount)
{
    /* The options name the credentials, so that a personal client.conf of root cannot break the mount. */
    const char *options =
        setup_format(setup, "_netdev,%s,tls-ca-cert-file=%s%s%s", mount->password_option,
                     setup_config_path(setup, "ca.pem"), mount->access, setup->bundle.cache ? ",lazydirtimes" : "");
    options = setup_merge_options(setup, options);
    /* mount(8) accepts any directory, but a new mount point with files may be a mistake. */
    int rc = setup_list_has(options, "nonempty") ? 0 : setup_check_empty(setup, mount->dir);
    if (rc == 0)
        rc = SETUP_RUN(setup, "mount", "-t", "kvfs", "-o", options, mount->store, mount->dir);
    if (rc == 0)
        rc = SETUP_RUN(setup, "umount", "--lazy", mount->dir);
    if (rc == 0)
        rc = append_to_fstab(setup, mount, options);
    if (rc == 0)
        setup_protect_mount_point(setup, mount->dir);
    return rc;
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

/* Returns whether fstab has an earlier list of the store's servers, and not an address that the user has chosen. */
static bool has_earlier_servers(struct setup *setup, const struct client_mount *mount)
{
    if (!mount->is_in_fstab || strcmp(mount->fstab_store, mount->store) == 0)
        return false;
    const char *servers = mount->fstab_store + strlen("kvs://"), *user_end = strchr(servers, '@');
    return setup_may_replace(setup, user_end ? user_end + 1 : servers);
}

static void report_mount_advice(struct setup *setup, const struct client_mount *mount, bool has_new_address)
{
    bool is_mounted_with_old_address = has_new_address && mount->is_mounted;
    if (is_mounted_with_old_address && !shares_server(setup, mount->mounted_store))
        setup_report(setup, "That mount began with other servers. If they are lost, it cannot find this store: "
                            "unmount it, and repeat this command.");
    bool is_new_cache = setup->bundle.cache && !mount->is_in_fstab;
    if (is_new_cache && !setup_list_has(setup->options, "writeback"))
        setup_report(setup, "To write large files faster, repeat this command with -o writeback. Other "
                            "hosts may then see a file's writes only when it is closed; see WRITE-BACK in kvfs(8).");
}

static int mount_store(struct setup *setup, struct client_mount *mount)
{
    const struct kv_reply *reply;
    /* A mount succeeds even if the store is down, so it would not reveal a wrong name or a closed port. */
    int rc =
        setup_call(setup, mount->store, &(struct kv_request){.op = KV_OP_STAT, .inode = cli_ref("")}, true, &reply);
    if (rc == KV_NOAUTH)
        return errmsg_set(&setup->errmsg, rc, "%s; repeat this command with the current file from the setup directory",
                          setup->errmsg.text);
    if (rc < 0)
        return errmsg_set(&setup->errmsg, rc,
                          "%s; check that `kv setup server` has run on every server and that their ports are open, and "
                          "then repeat this command",
                          setup->errmsg.text);
    mount->root_mode = reply->attr.mode & 07777;
    cli_disconnect(setup->cli);
    bool has_new_address = has_earlier_servers(setup, mount);
    if (has_new_address) {
        if (setup_change_address(setup, mount->store) < 0)
            return -EINVAL;
        mount->fstab_store = mount->store;
    }
    if (mount->is_in_fstab && setup_has_options(setup))
        return setup_change_options(setup);
    const char *store = mount->is_in_fstab ? mount->fstab_store : mount->store;
    if (!mount->is_in_fstab)
        rc = add_fstab_entry(setup, mount);
    else if (strcmp(store, mount->store) != 0)
        setup_report(setup,
                     FSTAB " keeps %s instead of %s. The mount finds new servers by itself; edit the line only if all "
                           "its servers were replaced while this host was down.",
                     store, mount->store);
    else if (!has_new_address)
        setup_report(setup, "kept " FSTAB);
    if (rc == 0 && !mount->is_mounted)
        rc = setup_start_mount(setup, mount->dir);
    if (rc < 0)
        return rc;
    setup_report(setup, "%s %s at %s", mount->is_mounted ? "kept the mount of" : "mounted",
                 mount->is_mounted ? mount->mounted_store : store, mount->dir);
    report_mount_advice(setup, mount, has_new_address);
    return 0;
}

static void report_kept_mode(struct setup *setup, const char *dir)
{
    setup_report(setup,
                 "The store is in use, so %s keeps its mode. To let every user create files there, run: chmod 1777 %s",
                 dir, dir);
}

/* The change goes through the mount, which sends it to every shard. */
static int open_empty_root(struct setup *setup, const struct client_mount *mount)
{
    DIR *dir = opendir(mount->dir);
    if (!dir)
        return setup_fail_errno(setup, "open", mount->dir);
    int entries = 0, rc = 0;
    errno = 0;
    while (entries <= 2 && readdir(dir)) /* . and .. */
        entries++;
    if (errno)
        rc = setup_fail_errno(setup, "read", mount->dir);
    else if (entries > 2)
        report_kept_mode(setup, mount->dir);
    else if (fchmod(dirfd(dir), 01777) == 0)
        setup_report(setup, "Every user can now create files in %s. Only root can use kv.", mount->dir);
    else if (errno == EROFS)
        setup_report(setup, "The mount is read-only, so %s keeps its mode.", mount->dir);
    else
        rc = setup_fail_errno(setup, "change the mode of", mount->dir);
    closedir(dir);
    return rc;
}

/* A store that has keys, or whose root has another mode, keeps the permissions that its operator has chosen. The mode
 * comes from the store, because a mount that has just got a new password may not have logged in yet. */
static int open_root_to_users(struct setup *setup, const struct client_mount *mount)
{
    if (mount->root_mode == 0755)
        return open_empty_root(setup, mount);
    if (mount->root_mode & S_IWOTH)
        setup_report(setup, "Every user can create files in %s. Only root can use kv.", mount->dir);
    else
        report_kept_mode(setup, mount->dir);
    return 0;
}

static bool is_unread_file(int fd)
{
    struct stat file;
    if (fstat(fd, &file) < 0 || file.st_size == 0)
        return false;
    return lseek(fd, 0, SEEK_CUR) == 0;
}

static bool needs_bundle(struct setup *setup)
{
    if (setup->root_only || setup->group)
        return true; /* these set the permissions of the password file */
    if (setup->name || setup->redis)
        return true; /* these install further files */
    if (!setup_has_options(setup))
        return true;
    if (!setup_is_in_fstab(setup))
        return true; /* the options are for a new mount */
    /* A pipe may stay open, as under ssh, or contain the rest of the caller's script. A partly read file may be that
     * script too. */
    return is_unread_file(STDIN_FILENO);
}

static int change_only_options(struct setup *setup)
{
    struct stat input;
    if (setup_check_root(setup) < 0)
        return -EPERM;
    if (access(setup->config_dir, F_OK) == 0 && setup_lock(setup, setup->config_dir) < 0)
        return -EBUSY;
    if (fstat(STDIN_FILENO, &input) == 0 && !S_ISCHR(input.st_mode))
        cli_error(setup->cli, "standard input was not read; to install a clients' file, omit -o and --unset");
    int rc = setup_check_options(setup);
    return rc < 0 ? rc : setup_change_options(setup);
}

int setup_install_client(struct setup *setup)
{
    struct client_mount mount = {0};
    if (!needs_bundle(setup))
        return change_only_options(setup);
    if (setup_receive_bundle(setup, false) < 0)
        return -EINVAL;
    if (setup_has_options(setup) && setup_check_options(setup) < 0)
        return -EINVAL;
    if (choose_access(setup, &mount) < 0 || check_first_user(setup) < 0)
        return -EINVAL;
    if (setup->redis && setup_check_proxy(setup) < 0)
        return -EINVAL;
    /* The user is part of the address, because user= in fstab has a meaning for mount(8). */
    const char *user = setup->bundle.user;
    mount.store = setup_format(setup, "kvs://%s%s%s", user ? user : "", user ? "@" : "", setup->bundle.servers);
    mount.password_option = setup_format(setup, "password-file=%s", setup_config_path(setup, "password"));
    struct setup_file *password = setup_plan_credentials(setup);
    struct setup_file proxy_config = {0};
    mount.was_installed = password && password->old_text;
    if (!password || (setup->redis && setup_plan_proxy(setup, &proxy_config) < 0) ||
        prepare_mount_point(setup, &mount) < 0)
        return -EINVAL;
    /* A mark in fstab itself would be copied with the line. */
    struct setup_file *config = password + 1;
    const char *record = setup_format_mount_record(setup, mount.dir);
    if (!strstr(config->text, record))
        config->text = setup_append_line(setup, config->text, setup_format(setup, "%s\n", record));
    /* A later command keeps a mode that the user has set, but --private promises that only root has the password. */
    if (!mount.fstab_has_store || !password->old_text || setup->is_private) {
        password->mode = mount.password_mode;
        password->gid = mount.gid;
    }
    bool is_public = (password->mode | mount.password_mode) & S_IROTH; /* through the password, or the mount */
    if (setup_commit_credentials(setup) < 0 || (mount.was_installed && setup_reload_proxy(setup) < 0))
        return -EINVAL;
    const char *scope = user ? "the team's files" : "the store";
    if (is_public)
        setup_report(setup, "Every user of this host has full access to %s; see --private in kv-setup(1).", scope);
    else if (setup->group)
        setup_report(setup, "The group %s has full access to %s.", setup->group, scope);
    if (mount.is_in_fstab) /* even if the store is down */
        setup_protect_mount_point(setup, mount.dir);
    int rc = mount_store(setup, &mount);
    if (rc == 0 && setup->is_private && !user)
        rc = open_root_to_users(setup, &mount);
    if (rc == 0 && setup->name)
        setup_report(setup, "To use kv with this store, set KV_CONFIG=%s", setup_config_path(setup, "client.conf"));
    return rc == 0 && setup->redis ? setup_start_proxy(setup, &proxy_config) : rc;
}
