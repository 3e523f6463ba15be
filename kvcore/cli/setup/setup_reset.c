/* kv setup reset: reverses kv setup on a host, or removes a setup directory.
 *
 * The command runs as root, so it removes only regular files, by name, and never a tree. A configuration file with the
 * header of kv setup proves that the files next to it come from kv setup. That file is removed last, so the command can
 * be repeated after a failure.
 *
 * A node's data and its kvcored.conf stay or go together. With the package's default configuration, the node would
 * serve the remaining data without a password.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/datadir.h"
#include "kvcore/config/config_text.h"

#include <dirent.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <glob.h>
#include <linux/magic.h>
#include <stdlib.h>
#include <sys/vfs.h>
#include <unistd.h>

#ifndef FUSE_SUPER_MAGIC
#define FUSE_SUPER_MAGIC 0x65735546 /* in the headers since Linux 5.17 */
#endif

/* Patterns for FNM_EXTMATCH. docs/dev/formats.md lists the files of a node and of its sentinel. */
#define NODE_FILES                                                                                                     \
    "@(@(@(snapshot|copy|log|cut|cutting)-+([0-9-]).@(rdb|aof)|shard.conf|saved.conf|suspended|timeline)?(.tmp)|"      \
    "log-@(next|now).tmp|node.conf.tmp|saved.conf.discarded|removed|LOCK)"
#define SENTINEL_FILES   "@(acceptor|duty|?(spare-)register-*|next-*.tmp)"
#define CREDENTIAL_FILES "@(password|password.second|ca.pem)"

#define OLD_DATA_DIR    "/var/lib/private/kvfs.old" /* where the restore steps of the manual move the data */
#define DUMP_TIMER_LINK "/etc/systemd/system/timers.target.wants/kvfs-dump.timer"

/* Removes the regular files whose names match. Fails if the last component of `path` is a symbolic link. */
static int remove_files(struct setup *setup, const char *path, const char *pattern)
{
    int fd = open(path, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC), rc = 0;
    if (fd < 0)
        return errno == ENOENT ? 0 : setup_fail_errno(setup, "open the directory", path);
    DIR *dir = fdopendir(fd);
    CHECK(dir);
    for (const struct dirent *entry; rc == 0 && (entry = readdir(dir));) {
        struct stat file;
        if (fnmatch(pattern, entry->d_name, FNM_EXTMATCH) != 0)
            continue;
        const char *name = setup_format(setup, "%s%s%s", path, path[strlen(path) - 1] == '/' ? "" : "/", entry->d_name);
        if (fstatat(fd, entry->d_name, &file, AT_SYMLINK_NOFOLLOW) == 0 && !S_ISREG(file.st_mode))
            setup_report(setup, "kept %s, which is not a regular file", name);
        else if (unlinkat(fd, entry->d_name, 0) < 0)
            rc = setup_fail_errno(setup, "remove", name);
        else
            setup_report(setup, "removed %s", name);
    }
    closedir(dir);
    return rc;
}

/* The final slash accepts a symbolic link to the directory, through which kv setup has also written. */
static int remove_config(struct setup *setup, const char *pattern)
{
    return remove_files(setup, setup_config_path(setup, ""), pattern);
}

/* Returns whether the line has a form that kv setup client writes, whatever options the user has added. */
static bool has_own_form(struct setup *setup, const struct fstab_line *line)
{
    const char *dir = setup->config_dir;
    return line->is_kvfs && fnmatch("kvs://*", line->source, FNM_PATHNAME) == 0 &&
           setup_list_has(line->options, setup_format(setup, "password-file=%s/password", dir)) &&
           setup_list_has(line->options, setup_format(setup, "tls-ca-cert-file=%s/ca.pem", dir));
}

static bool is_own_line(struct setup *setup, const struct fstab_line *line, const char *config)
{
    return (line->is_bind || has_own_form(setup, line)) && strstr(config, setup_format_mount_record(setup, line->dir));
}

/* `config` is the text of client.conf. A busy mount leaves all lines in place. */
static int remove_mounts(struct setup *setup, const char *config)
{
    const char *old_fstab = setup->fstab;
    for (struct fstab_line line = {0}; setup_next_fstab_line(setup, &line);)
        if (is_own_line(setup, &line, config) && setup_unmount(setup, line.dir) < 0)
            return -EBUSY;

    for (struct fstab_line line = {0}; setup_next_fstab_line(setup, &line);) {
        if (is_own_line(setup, &line, config)) { /* the user may have edited it */
            setup_report(setup, "removing from " SETUP_FSTAB ": %.*s", (int)strcspn(line.text, "\n"), line.text);
            if (setup_replace_line(setup, line.text, "") < 0)
                return -EIO;
        } else if (has_own_form(setup, &line)) {
            setup_report(setup,
                         "kept the mount at %s, which you or release 0.3.0 added to " SETUP_FSTAB
                         "; to remove it, unmount it, delete its line, and repeat the command",
                         line.dir);
        }
    }
    return setup->fstab != old_fstab && setup_has_systemd() ? SETUP_RUN(setup, "systemctl", "daemon-reload") : 0;
}

/* Follows the records in client.conf, because the user or an interrupted reset may have removed a line of fstab. */
static void release_mount_points(struct setup *setup, const char *config)
{
    for (const char *at = config; (at = strstr(at, SETUP_MOUNT_RECORD));) {
        at += strlen(SETUP_MOUNT_RECORD);
        struct fstab_line record = {.rest = at}; /* its first field is the mount point */
        if (setup_next_fstab_line(setup, &record))
            setup_release_mount_point(setup, record.source);
    }
}

static int disable_service(struct setup *setup, const char *name)
{
    if (!setup_has_systemd() || SETUP_RUN(setup, name, "--version") == -ENOENT) /* its package has been removed */
        return 0;
    int rc = SETUP_RUN(setup, "systemctl", "--quiet", "disable", "--now", name);
    if (rc == 0)
        setup_report(setup, "stopped and disabled %s", name);
    return rc;
}

/* Returns the real path of the data directory, "" if it is missing, or NULL with a message. The only symbolic link
 * that it follows is that of systemd's DynamicUser. */
static const char *find_data_dir(struct setup *setup, const char *config)
{
    char dir[PATH_MAX], parent[PATH_MAX];
    struct statfs fs;
    if (strcmp(setup_find_setting(setup, config, "dir"), SETUP_DATA_DIR) != 0) {
        errmsg_set(&setup->errmsg, -EINVAL, "kvcored.conf names a data directory that kv setup did not create");
    } else if (!realpath(SETUP_DATA_DIR, dir) || !realpath("/var/lib", parent) || statfs(dir, &fs) < 0) {
        if (errno == ENOENT)
            return "";
        setup_fail_errno(setup, "resolve", SETUP_DATA_DIR);
    } else if (fnmatch(setup_format(setup, "%s/?(private/)kvfs", parent), dir, FNM_EXTMATCH) != 0) {
        errmsg_set(&setup->errmsg, -EINVAL, SETUP_DATA_DIR " leads to %s, which kv setup did not create", dir);
    } else if (fs.f_type == FUSE_SUPER_MAGIC) {
        errmsg_set(&setup->errmsg, -EINVAL, "%s is on a FUSE mount", dir);
    } else {
        return setup_format(setup, "%s", dir);
    }
    errmsg_append(&setup->errmsg, "; nothing was changed. Omit --delete-data, and delete the data yourself");
    return NULL;
}

static int delete_data(struct setup *setup, const char *dir)
{
    for (const char *const *name = (const char *const[]){"sentinel", "sentinel.gone", NULL}; *name; name++) {
        const char *path = setup_format(setup, "%s/%s", dir, *name);
        struct mountinfo_entry mount;
        int rc = setup_find_mount(setup, path, &mount);
        if (*mount.type)
            return errmsg_set(&setup->errmsg, -EBUSY, "%s is a mount point; unmount it and repeat the command", path);
        if (rc < 0 || remove_files(setup, path, SENTINEL_FILES) < 0)
            return -EIO;
        rmdir(path); /* fails if other files remain */
    }
    /* While node.conf remains, a node refuses to start with a part of its data. */
    int rc = remove_files(setup, dir, NODE_FILES);
    return rc < 0 ? rc : remove_files(setup, dir, "node.conf");
}

/* Without node.pem, the server has been reset before, and ca.pem may belong to another store by now. */
static int save_data_ca(struct setup *setup)
{
    if (access(SETUP_IDENTITY_FILE, F_OK) < 0)
        return 0;
    const char *ca = setup_read_text(setup, SETUP_CA_FILE);
    struct setup_file *file = ca ? setup_plan(setup, SETUP_DATA_CA_FILE, 0644) : NULL;
    if (!file)
        return -EINVAL;
    file->text = ca;
    return setup_commit(setup);
}

/* `data_dir` is "" if there is nothing to delete. */
static int reset_server(struct setup *setup, const char *config, const char *data_dir)
{
    const char *dir = setup_find_setting(setup, config, "dir"), *path = setup_config_path(setup, "kvcored.conf");
    if (disable_service(setup, "kvcored") < 0)
        return -EIO;
    if (datadir_is_in_use(dir))
        return errmsg_set(&setup->errmsg, -EBUSY, "a node still uses %s; stop it and repeat the command", dir);

    /* The bucket is deleted first, because the data directory shows which objects are this store's. */
    if (*data_dir && setup_delete_bucket(setup, config, data_dir, access(OLD_DATA_DIR, F_OK) == 0) < 0)
        return -EIO;
    if (*data_dir && delete_data(setup, data_dir) < 0)
        return -EIO;

    bool has_data = !*dir || access(setup_format(setup, "%s/node.conf", dir), F_OK) == 0 || errno != ENOENT;
    if ((has_data ? save_data_ca(setup) : remove_config(setup, "data-ca.pem")) < 0 ||
        remove_config(setup, "@(node.pem|s3-credentials|s3-ca.pem|revision)") < 0)
        return -EIO;
    if (has_data) {
        setup_report(setup, "kept the node's data, and %s; `kv setup reset%s --delete-data` removes both", path,
                     setup->server_only ? " --server" : "");
        return 0;
    }

    if (setup_remove_drop_in(setup) < 0)
        return -EIO;
    struct stat file;
    if (lstat(path, &file) < 0 || !S_ISREG(file.st_mode) || rename(setup_format(setup, "%s.orig", path), path) < 0)
        return remove_config(setup, "kvcored.conf");
    setup_report(setup, "restored the default %s", path);
    return 0;
}

/* Returns whether a line that is not a comment names the password or the CA. A mount without its own password takes
 * that of the first store's client.conf. */
static bool uses_credentials(struct setup *setup, const char *text)
{
    const char *pattern = setup_format(setup, "*%s/" CREDENTIAL_FILES "*", setup->config_dir);
    for (; *text; text += strcspn(text, "\n"), text += *text == '\n') {
        const char *line = setup_format(setup, "%.*s", (int)strcspn(text, "#\n"), text);
        if (fnmatch(pattern, line, FNM_EXTMATCH) == 0 ||
            (!setup->name && fnmatch("*([ \t])kvs://*", line, FNM_EXTMATCH) == 0 && !strstr(line, "password-file=")))
            return true;
    }
    return false;
}

/* A mount that stays, or a daemon that the user has configured, may share the files. */
static int remove_credentials(struct setup *setup, bool has_own_server)
{
    const char *paths[] = {SETUP_FSTAB, SETUP_CONFIG_DIR "/kvproxy.conf", SETUP_CONFIG_DIR "/kvsentinel.conf",
                           has_own_server ? NULL : SETUP_CONFIG_DIR "/kvcored.conf", NULL};
    for (const char **path = paths; *path; path++) {
        const char *text = setup_read_text(setup, *path);
        if (!text)
            return -EINVAL;
        bool is_fstab = path == paths;
        if (uses_credentials(setup, is_fstab ? text : setup_take(setup, config_text_list(text)))) {
            setup_report(setup, "kept the password, the CA and client.conf in %s, because %s uses them",
                         setup->config_dir, *path);
            return 0;
        }
    }
    if (!setup->name && faccessat(AT_FDCWD, DUMP_TIMER_LINK, F_OK, AT_SYMLINK_NOFOLLOW) == 0) {
        setup_report(setup,
                     "kept the password, the CA and client.conf in %s, because kvfs-dump.timer is enabled; to remove "
                     "them, run `systemctl disable --now kvfs-dump.timer`, and repeat the command",
                     setup->config_dir);
        return 0;
    }
    return remove_config(setup, CREDENTIAL_FILES) < 0 ? -EIO : remove_config(setup, "client.conf");
}

/* Returns the text of a file that kv setup has written, "" for any other, or NULL with a message. */
static const char *read_own_config(struct setup *setup, const char *name)
{
    const char *text = setup_read_text(setup, setup_config_path(setup, name));
    return !text || strstr(text, SETUP_CONFIG_HEADER) ? text : "";
}

static void report_further_stores(struct setup *setup)
{
    glob_t dirs = {0};
    glob(SETUP_CONFIG_DIR "-*", GLOB_ONLYDIR, NULL, &dirs);
    for (size_t i = 0; i < dirs.gl_pathc; i++)
        setup_report(setup, "kept %s; `kv setup reset --as %s` removes that store", dirs.gl_pathv[i],
                     dirs.gl_pathv[i] + strlen(SETUP_CONFIG_DIR "-"));
    globfree(&dirs);
}

/* Reports what the command leaves, or fails if it cannot do what --delete-data requests. */
static int check_remainder(struct setup *setup, bool has_own_server)
{
    if (setup->name)
        return 0;
    if (!has_own_server && (access(SETUP_IDENTITY_FILE, F_OK) == 0 || access(SETUP_DATA_DIR "/node.conf", F_OK) == 0)) {
        if (setup->delete_data)
            return errmsg_set(&setup->errmsg, -EINVAL,
                              "kvcored.conf is missing or does not come from kv setup; nothing was changed. Omit "
                              "--delete-data, and then stop kvcored and delete its data yourself");
        setup_report(setup, "kept the service kvcored and its files, because kvcored.conf is missing or does not come "
                            "from kv setup");
    }
    if (setup->delete_data && access(OLD_DATA_DIR, F_OK) == 0)
        setup_report(setup, "kept " OLD_DATA_DIR ", which has the data from before a restore; delete it yourself");
    return 0;
}

static int reset_host(struct setup *setup)
{
    if (geteuid() != 0)
        return errmsg_set(
            &setup->errmsg, -EPERM,
            "this command resets the host, so run it as root or with sudo; --dir removes a setup directory instead");
    if (access(setup->config_dir, F_OK) == 0 && setup_lock(setup, setup->config_dir) < 0)
        return -EBUSY;

    /* An unreadable configuration or an unusable --delete-data fails here, before a mount or a service is stopped. A
     * later step can still fail, for example while a node uses the data directory. */
    const char *client = read_own_config(setup, "client.conf"), *proxy = read_own_config(setup, "kvproxy.conf");
    const char *server = read_own_config(setup, "kvcored.conf");
    const char *data_dir = server && *server && setup->delete_data ? find_data_dir(setup, server) : "";
    if (!client || !proxy || !server || !data_dir || check_remainder(setup, *server) < 0 ||
        remove_config(setup, "*" SETUP_TEMP_SUFFIX) < 0)
        return -EINVAL;
    if (!*client && !*proxy && !*server)
        setup_report(setup, "%s has no configuration from kv setup.", setup->config_dir);

    bool resets_client = *client && !setup->server_only;
    if (resets_client && (setup_read_fstab(setup) < 0 || remove_mounts(setup, client) < 0))
        return -EIO;
    if (resets_client)
        release_mount_points(setup, client);
    if (*proxy && !setup->server_only &&
        (disable_service(setup, "kvproxy") < 0 || remove_config(setup, "kvproxy.conf") < 0))
        return -EIO;

    /* The credentials go last, because the mounts, the proxy and the server use them. */
    if ((*server && reset_server(setup, server, data_dir) < 0) || (*client && remove_credentials(setup, *server) < 0))
        return -EIO;

    if (setup->name && rmdir(setup->config_dir) == 0)
        setup_report(setup, "removed %s", setup->config_dir);
    if (!setup->server_only && !(setup->name && *client))
        report_further_stores(setup);
    return 0;
}

/* The user may have put other files into the directory, also those of another store. */
static int remove_bundles(struct setup *setup, const char *ca)
{
    DIR *dir = opendir(setup->dir);
    if (!dir)
        return setup_fail_errno(setup, "open", setup->dir);
    int rc = 0;
    for (const struct dirent *entry; rc == 0 && (entry = readdir(dir));) {
        struct bundle bundle;
        if (fnmatch("@(+([[:alnum:]._:-]).@(server|client)|client)", entry->d_name, FNM_EXTMATCH) != 0)
            continue;
        const char *text = setup_read_text(setup, setup_config_path(setup, entry->d_name));
        if (!text || setup_decode_bundle(setup, entry->d_name, text, &bundle) < 0 || !bundle.ca)
            continue;
        if (!*ca)
            rc = errmsg_set(&setup->errmsg, -ENOENT,
                            "ca.pem is missing, so %s may belong to another store; restore ca.pem, or remove the "
                            "files in %s yourself",
                            entry->d_name, setup->dir);
        else if (strstr(bundle.ca, ca))
            rc = remove_config(setup, entry->d_name);
    }
    closedir(dir);
    return rc;
}

static int reset_directory(struct setup *setup)
{
    setup->config_dir = setup->dir;
    if (access(setup->dir, F_OK) < 0 && errno == ENOENT) {
        setup_report(setup, "%s does not exist, so nothing was removed.", setup->dir);
        return 0;
    }
    if (setup_lock(setup, setup->dir) < 0)
        return -EBUSY;
    if (remove_config(setup, "*" SETUP_TEMP_SUFFIX) < 0)
        return -EIO;
    if (rmdir(setup->dir) == 0) { /* an interrupted command may have removed all files */
        setup_report(setup, "removed %s", setup->dir);
        return 0;
    }
    const char *path = setup_config_path(setup, "store.json"), *store = setup_read_text(setup, path);
    const char *ca = setup_read_text(setup, setup_config_path(setup, "ca.pem"));
    if (store && !*store)
        return errmsg_set(&setup->errmsg, -ENOENT, "%s has no store.json from `kv setup init`, so it was kept",
                          setup->dir);
    if (!store || !ca)
        return -EINVAL;
    if (setup_decode_bundle(setup, path, store, &setup->bundle) < 0 || remove_bundles(setup, ca) < 0)
        return -EINVAL;
    if (remove_config(setup, "@(password|ca.key|ca.pem|revisions)") < 0)
        return -EINVAL;
    if (remove_config(setup, "store.json") < 0) /* last, because a repeated command needs it */
        return -EINVAL;
    if (rmdir(setup->dir) == 0)
        setup_report(setup, "removed %s", setup->dir);
    else
        setup_report(setup, "kept %s: %s", setup->dir, strerror(errno));
    setup_report(setup, "No host was changed. To reset a host, run `kv setup reset` there.");
    return 0;
}

int setup_reset(struct setup *setup) { return setup->has_dir ? reset_directory(setup) : reset_host(setup); }
