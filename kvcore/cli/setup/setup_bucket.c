/* The bucket of a cache on a server: its settings, its directory, and the service's access to it.
 *
 * The service can write only to its data directory. For a bucket elsewhere, a drop-in extends the sandbox. The drop-in
 * follows kvcored.conf instead of the bundle, because that file keeps the operator's changes.
 *
 * The service's user is dynamic: its id may change between two starts, and another service may get that id meanwhile.
 * So the directory belongs to that user only while the service runs, and otherwise to root.
 *
 * A directory that several members share needs one owner at all times, so there the service has a fixed user id. It
 * also does not wait for that directory, because it starts before the network mounts. The node retries instead.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include "kvcore/bucket/owner.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/text/progress.h"
#include "kvcore/text/size.h"
#include "kvcore/topology/saved_state.h"

#include <dirent.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <pwd.h>
#include <stdlib.h>
#include <sys/statvfs.h>
#include <unistd.h>

#define DROP_IN_DIR    "/etc/systemd/system/kvcored.service.d"
#define DROP_IN_FILE   DROP_IN_DIR "/kv-setup-bucket.conf"
#define SHARED_COMMENT "# The members share this bucket.\n"

/* Patterns for FNM_EXTMATCH. kvcore/bucket/bucket_dir.c describes the names in a bucket. */
#define HEX_2         "[0-9a-f][0-9a-f]"
#define HEX_16        HEX_2 HEX_2 HEX_2 HEX_2 HEX_2 HEX_2 HEX_2 HEX_2
#define STORE_NAME    "kvfs-" HEX_16
#define CONTROL_NAME  "@(owner|probe-" HEX_16 ")?(.new)"
#define NETWORK_TYPES "@(nfs*|cifs|smb3|ceph|fuse.*)"

enum { SHARED_UID = 7400 }; /* as in scripts/compose.yaml and the chart */

static bool matches(const char *pattern, const char *text) { return fnmatch(pattern, text, FNM_EXTMATCH) == 0; }

/* Returns whether `path` is `dir`, or below it. */
static bool is_within(const char *path, const char *dir)
{
    size_t len = strlen(dir);
    return strcmp(dir, "/") == 0 || (strncmp(path, dir, len) == 0 && (!path[len] || path[len] == '/'));
}

/* --- the host's disk --- */

/* Returns the real path of the nearest directory that exists, and sets *ret_rest to the remainder of `path`. */
static const char *find_existing(struct setup *setup, const char *path, const char **ret_rest)
{
    char real[PATH_MAX];
    const char *end = path + strlen(path);
    while (end > path && !realpath(setup_format(setup, "%.*s", (int)(end - path), path), real))
        end = memrchr(path, '/', (size_t)(end - path));
    *ret_rest = end;
    return end > path ? setup_format(setup, "%s", real) : "/";
}

/* systemd waits only for the mounts on the literal path, so the drop-in needs one without symbolic links. */
static const char *resolve(struct setup *setup, const char *path)
{
    const char *rest, *existing = find_existing(setup, path, &rest);
    return setup_format(setup, "%s%s", strcmp(existing, "/") == 0 && *rest ? "" : existing, rest);
}

/* The service starts before the network mounts, so it cannot wait for one. */
static int check_mounts(struct setup *setup, const char *dir)
{
    if (setup_read_fstab(setup) < 0)
        return -EIO;

    for (struct fstab_line line = {0}; setup_next_fstab_line(setup, &line);) {
        struct mountinfo_entry mount;
        if (line.dir[0] != '/' || !is_within(dir, line.dir))
            continue;
        if (setup_find_mount(setup, line.dir, &mount) < 0)
            return -EIO;
        if (setup_list_has(line.options, "_netdev") || matches(NETWORK_TYPES, mount.type))
            return errmsg_set(&setup->errmsg, -EINVAL,
                              "the bucket %s is on the network mount %s, which starts after kvcored; use a local disk",
                              dir, line.dir);
        if (!*mount.type && strcmp(line.dir, "/") != 0)
            return errmsg_set(&setup->errmsg, -ENODEV, "the disk of the bucket %s is not mounted; run `mount %s`", dir,
                              line.dir);
    }
    return 0;
}

static int check_size(struct setup *setup, const char *path)
{
    const char *rest, *existing = find_existing(setup, path, &rest),
                      *max_size = setup->bundle.bucket.of[OPTION_MAX_SIZE];
    struct statvfs disk;
    uint64_t max_bytes;
    if (statvfs(existing, &disk) < 0 || !size_parse(max_size, &max_bytes))
        return setup_fail_errno(setup, "measure the disk of", existing);

    uint64_t free_bytes = (uint64_t)disk.f_bavail * disk.f_frsize;
    if (free_bytes >= max_bytes)
        return 0;
    return errmsg_set(&setup->errmsg, -ENOSPC,
                      "the disk of the bucket %s has %s free, less than --max-size %s, so no file was changed. Mount "
                      "a larger disk there, or repeat `kv setup init` with another --max-size or --bucket",
                      path, progress_size(free_bytes).text, max_size);
}

static int check_parents(struct setup *setup, const char *dir)
{
    for (const char *end = dir; (end = strchr(end + 1, '/'));) {
        const char *parent = setup_format(setup, "%.*s", (int)(end - dir), dir);
        struct stat found;
        if (stat(parent, &found) < 0)
            continue;

        /* Such a user could replace the bucket by a symbolic link, whose target root would give to the service. */
        if (found.st_uid != 0 || (found.st_mode & (S_IWGRP | S_IWOTH)))
            return errmsg_set(&setup->errmsg, -EACCES,
                              "users other than root can write to %s, and so replace the bucket; run `chown root %s` "
                              "and `chmod go-w %s`, or choose another bucket",
                              parent, parent, parent);
        if (!(found.st_mode & S_IXOTH))
            return errmsg_set(&setup->errmsg, -EACCES,
                              "the service's user cannot enter %s; run `chmod o+x %s`, or choose another bucket",
                              parent, parent);
    }
    return 0;
}

/* The service becomes the directory's owner, and `kv setup reset` deletes the objects in it. */
static int check_contents(struct setup *setup, const char *dir, bool is_new)
{
    DIR *stream = opendir(dir);
    if (!stream)
        return errno == ENOENT ? 0 : setup_fail_errno(setup, "open the bucket", dir);

    int rc = 0;
    for (const struct dirent *entry; rc == 0 && (entry = readdir(stream));) {
        bool is_own = !is_new && matches(STORE_NAME, entry->d_name);
        if (!is_own && !matches("@(.|..|lost+found)", entry->d_name))
            rc = errmsg_set(&setup->errmsg, -ENOTEMPTY,
                            "the bucket needs a directory of its own, but %s contains %s, so no file was changed. "
                            "Empty it, or choose a new directory",
                            dir, entry->d_name);
    }
    closedir(stream);
    return rc;
}

/* The operator creates a shared directory, because an NFS server usually denies that to a client's root. */
static int check_shared_owner(struct setup *setup, const char *dir)
{
    const struct passwd *user = getpwuid(SHARED_UID);
    if (user && strcmp(user->pw_name, "kvfs") != 0)
        return errmsg_set(&setup->errmsg, -EEXIST,
                          "a shared bucket needs the user id %d for the service, but %s has it; give that user "
                          "another id, or use S3",
                          SHARED_UID, user->pw_name);

    struct stat found;
    if (stat(dir, &found) == 0 && S_ISDIR(found.st_mode) && found.st_uid == SHARED_UID)
        return 0;
    return errmsg_set(&setup->errmsg, -EACCES,
                      "all servers must share the bucket %s, and the user id %d must own it, so no file was changed. "
                      "Mount it on each server, and run `install -d -o %d -m 700 %s` once. If it has objects, stop "
                      "kvcored and use `chown -R`",
                      dir, SHARED_UID, SHARED_UID, dir);
}

static int check_directory(struct setup *setup, const struct bucket_plan *plan, bool is_new)
{
    if (setup_check_bucket_path(setup, plan->dir, plan->is_shared) < 0)
        return -EINVAL;
    if (plan->is_shared)
        return check_shared_owner(setup, plan->dir) < 0 ? -EACCES : check_parents(setup, plan->dir);
    if (check_mounts(setup, plan->dir) < 0 || check_parents(setup, plan->dir) < 0)
        return -EINVAL;
    return check_contents(setup, plan->dir, is_new);
}

/* --- installation --- */

static const char *format_drop_in(struct setup *setup, const struct bucket_plan *plan)
{
    const char *header = "# Created by kv setup for the bucket in kvcored.conf. Put your own settings in another file.";
    const char *dir = plan->dir;
    if (plan->is_shared)
        return setup_format(setup, "%s\n" SHARED_COMMENT "[Service]\nReadWritePaths=-%s\n", header, dir);

    /* chown(1) changes a directory after its contents, so the next start continues an interrupted one. The data
     * directory does not show the user's id, because systemd may give it to the service through an id-mapped mount. */
    return setup_format(setup,
                        "%s\n[Unit]\nRequiresMountsFor=%s\n\n"
                        "[Service]\nReadWritePaths=-%s\n"
                        "# The dynamic user owns the bucket only while the service runs.\n"
                        "ExecStartPre=-+/bin/sh -ec 'cd %s; uid=$$(systemctl show --value --property=UID %%n); "
                        "chown $$uid .; find . -maxdepth 1 -name \"kvfs-*\" ! -uid $$uid -exec chown -R $$uid {} +'\n"
                        "ExecStopPost=-+/bin/chown root %s\n",
                        header, dir, dir, dir, dir);
}

int setup_plan_bucket(struct setup *setup, struct setup_file *config, struct bucket_plan *ret_plan)
{
    bool had_bucket = *setup_find_setting(setup, config->text, "bucket");
    const char *installed = setup_read_text(setup, DROP_IN_FILE);
    if (!installed || setup_plan_bucket_options(setup, config) < 0)
        return -EINVAL;

    /* A directory stays shared when the store shrinks to one server. */
    const char *path = setup_find_setting(setup, config->text, "bucket");
    struct bucket_plan plan = {.is_shared = strchr(setup->bundle.servers, ',') || strstr(installed, SHARED_COMMENT)};
    bool is_directory = *path && !setup_is_s3(path), is_new = is_directory && !had_bucket;

    /* The node itself creates a bucket below its data directory. */
    bool needs_drop_in = is_directory && (plan.is_shared || !is_within(path, SETUP_DATA_DIR));
    if (needs_drop_in && setup_check_bucket_path(setup, path, plan.is_shared) < 0)
        return -EINVAL;
    plan.dir = needs_drop_in ? resolve(setup, path) : NULL;

    /* A renewal of the certificates must not depend on the bucket. */
    plan.is_changed = is_new || strcmp(installed, plan.dir ? format_drop_in(setup, &plan) : "") != 0;
    bool needs_checks = plan.dir && (plan.is_changed || (!plan.is_shared && access(plan.dir, F_OK) < 0));
    if (needs_checks && check_directory(setup, &plan, is_new) < 0)
        return -EINVAL;

    /* A further member finds a shared directory partly filled. */
    if (is_new && !plan.is_shared && check_size(setup, path) < 0)
        return -ENOSPC;
    *ret_plan = plan;
    return 0;
}

int setup_remove_drop_in(struct setup *setup)
{
    if (unlink(DROP_IN_FILE) < 0)
        return errno == ENOENT ? 0 : setup_fail_errno(setup, "remove", DROP_IN_FILE);
    setup_report(setup, "removed " DROP_IN_FILE);
    rmdir(DROP_IN_DIR); /* fails if other files remain */
    return setup_has_systemd() ? SETUP_RUN(setup, "systemctl", "daemon-reload") : 0;
}

/* DynamicUser uses an account of the service's name if one exists. The variable hides the running service's
 * dynamic user, which would count as that account. */
static int create_shared_user(struct setup *setup)
{
    if (!setup_has_systemd() || getpwuid(SHARED_UID))
        return 0;
    const char *line = setup_format(setup, "u kvfs %d", SHARED_UID);
    if (SETUP_RUN(setup, "env", "SYSTEMD_NSS_DYNAMIC_BYPASS=1", "systemd-sysusers", "--inline", line) < 0)
        return -EIO;

    if (!getpwuid(SHARED_UID))
        return errmsg_set(&setup->errmsg, -EEXIST,
                          "a shared bucket needs the user kvfs with the id %d, but that user has another; stop "
                          "kvcored, run `usermod -u %d kvfs`, and repeat this command",
                          SHARED_UID, SHARED_UID);
    return 0;
}

int setup_install_bucket(struct setup *setup, const struct bucket_plan *plan)
{
    if (!plan->dir)
        return setup_remove_drop_in(setup);

    int rc = plan->is_shared ? create_shared_user(setup) : setup_mkdir(setup, plan->dir, 0700);
    if (rc < 0 || setup_mkdir(setup, DROP_IN_DIR, 0755) < 0)
        return -EIO;
    if (!plan->is_shared && plan->is_changed && chmod(plan->dir, 0700) < 0)
        return setup_fail_errno(setup, "change the mode of", plan->dir);

    struct setup_file *file = setup_plan(setup, DROP_IN_FILE, 0644);
    if (!file)
        return -EINVAL;
    file->text = format_drop_in(setup, plan);
    return setup_commit(setup);
}

/* --- reset --- */

/* Removes the entries that match patterns[0], which are directories if further patterns follow. The service has had
 * write access, so no symbolic link is followed. Returns 0 or a negative error, without a message. */
static int remove_objects(int parent_fd, const char *name, const char *const *patterns)
{
    int fd = openat(parent_fd, name, O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC), rc = 0;
    DIR *stream = fd < 0 ? NULL : fdopendir(fd);
    if (!stream)
        return errno == ENOENT ? 0 : -errno;

    for (const struct dirent *entry; rc == 0 && (entry = readdir(stream));) {
        if (!matches(patterns[0], entry->d_name))
            continue;
        if (patterns[1])
            rc = remove_objects(fd, entry->d_name, patterns + 1);
        else if (unlinkat(fd, entry->d_name, 0) < 0)
            rc = -errno;
    }

    closedir(stream);
    unlinkat(parent_fd, name, AT_REMOVEDIR); /* fails for a mount point, and if other files remain */
    return rc;
}

/* Returns 0 if the data directory has no valid node.conf. */
static uint64_t read_node_id(const char *data_dir)
{
    struct disk *disk = NULL;
    struct nodeconf conf;
    struct errmsg errmsg;
    bool is_loaded = disk_system(data_dir, &disk) == 0 && nodeconf_load(disk, &conf, &errmsg) == 0;
    disk_free(disk);
    return is_loaded ? conf.node_id : 0;
}

/* Returns 0 if the file is missing or invalid. The service has had write access, so it may be a link or a FIFO. */
static uint64_t read_owner_id(int dir_fd, const char *path)
{
    char text[OWNER_BYTES];
    int fd = openat(dir_fd, path, O_RDONLY | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC);
    if (fd < 0)
        return 0;

    bool is_whole = read(fd, text, sizeof text) == sizeof text;
    close(fd);
    return is_whole ? owner_decode(text).node : 0;
}

/* Returns whether the bucket has a store whose `owner` does not name this server. */
static bool has_other_store(struct setup *setup, const char *dir, const char *data_dir)
{
    DIR *stream = opendir(dir);
    if (!stream)
        return false;

    uint64_t node_id = read_node_id(data_dir);
    bool is_found = false;
    for (const struct dirent *entry; !is_found && (entry = readdir(stream));) {
        const char *path = setup_format(setup, "%s/" OWNER_NAME, entry->d_name);
        is_found = matches(STORE_NAME, entry->d_name) && (!node_id || read_owner_id(dirfd(stream), path) != node_id);
    }
    closedir(stream);
    return is_found;
}

int setup_delete_bucket(struct setup *setup, const char *config, const char *data_dir, bool has_old_data)
{
    /* A saved setting overrides kvcored.conf. */
    const char *saved = setup_read_text(setup, setup_format(setup, "%s/saved.conf", data_dir));
    const char *path = setup_find_setting(setup, config, "bucket");
    struct saved_entry entry;
    if (saved && saved_state_find(bytes_of(saved), "set", bytes_of("bucket"), &entry))
        path = setup_format(setup, "%.*s", (int)entry.value.len, entry.value.data);
    if (!*path)
        return 0;

    /* Only a directory that kv setup has checked, or that the service has created, has no other store's objects. The
     * check of a moved bucket accepts any store, so its `owner` must name this server too. */
    const char *dir = path[0] == '/' ? resolve(setup, path) : path, *drop_in = setup_read_text(setup, DROP_IN_FILE);
    bool is_checked = drop_in && strstr(drop_in, setup_format(setup, "\nRequiresMountsFor=%s\n", dir));
    bool is_inner = is_within(dir, data_dir) && strcmp(dir, data_dir) != 0;
    if (!is_inner && (!is_checked || has_old_data || has_other_store(setup, dir, data_dir))) {
        setup_report(setup, "kept the bucket %s, which other members or stores may use; delete it once none does",
                     path);
        return 0;
    }

    if (check_mounts(setup, dir) < 0)
        return -EIO;
    int rc = remove_objects(AT_FDCWD, dir, (const char *const[]){STORE_NAME, HEX_2, HEX_16, NULL});
    if (rc == 0)
        rc = remove_objects(AT_FDCWD, dir, (const char *const[]){STORE_NAME, CONTROL_NAME, NULL});
    if (rc < 0)
        return errmsg_set(&setup->errmsg, rc, "cannot delete the objects in %s: %s", path, strerror(-rc));
    setup_report(setup, "deleted the objects in %s", path);
    return 0;
}
