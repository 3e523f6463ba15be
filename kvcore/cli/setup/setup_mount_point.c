/* Makes the directory under a mount of kv setup client immutable, as `chattr +i` does. While the store is not mounted,
 * creating a file there then fails with EPERM, also for root, instead of writing to the local disk.
 *
 * Rejected: x-systemd.automount. It needs systemd, does not apply before its unit starts or after it stops, and makes
 * any access undo an unmount. Rejected: mode 555, which root ignores.
 *
 * The store works without the attribute, so each failure here is a warning.
 */
#include "kvcore/cli/setup/setup_internal.h"

#include <dirent.h>
#include <fcntl.h>
#include <linux/fs.h>
#include <linux/magic.h>
#include <linux/mount.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <unistd.h>

/* Opens the local directory at the real path `dir`, even if a mount hides it. Returns a descriptor or a negative errno.
 * A clone of the parent's mount has no submounts, and disappears with its last descriptor. */
static int open_local_dir(struct setup *setup, const char *dir)
{
    const int flags = O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC;
    const char *name = strrchr(dir, '/');
    struct mountinfo_entry mount;
    if (!name || setup_find_mount(setup, dir, &mount) < 0)
        return -EINVAL;
    if (!*mount.type) {
        int fd = open(dir, flags);
        return fd < 0 ? -errno : fd;
    }
    const char *parent = setup_format(setup, "%.*s/", (int)(name - dir), dir);
    int tree = (int)syscall(SYS_open_tree, AT_FDCWD, parent, OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC);
    if (tree < 0)
        return -errno;
    int fd = openat(tree, name + 1, flags), rc = fd < 0 ? -errno : fd;
    close(tree);
    return rc;
}

/* Returns 1 if the attribute has changed, 0 if it had that value, or a negative errno. */
static int set_immutable(int fd, bool is_immutable)
{
    int flags = 0;
    if (ioctl(fd, FS_IOC_GETFLAGS, &flags) < 0)
        return is_immutable ? -errno : 0; /* the file system has no attributes */
    bool was_immutable = flags & FS_IMMUTABLE_FL;
    if (was_immutable == is_immutable)
        return 0;
    flags ^= FS_IMMUTABLE_FL;
    return ioctl(fd, FS_IOC_SETFLAGS, &flags) < 0 ? -errno : 1;
}

/* Returns 1 if the directory `path`, relative to `at`, is not empty; otherwise 0 or a negative errno. */
static int has_entries(int at, const char *path)
{
    int fd = openat(at, path, O_RDONLY | O_DIRECTORY | O_CLOEXEC), count = 0;
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);
    if (!dir)
        return -errno;
    for (errno = 0; count <= 2 && readdir(dir);)
        count++;
    int rc = errno ? -errno : count > 2;
    closedir(dir);
    return rc;
}

static void warn_of_gaps(struct setup *setup, const char *dir, int fd)
{
    struct statfs fs;
    if (fstatfs(fd, &fs) == 0 && fs.f_type == TMPFS_MAGIC)
        cli_error(setup->cli,
                  "warning: %s is on a tmpfs, so it is immutable only until the next boot; use a mount point on a disk",
                  dir);
    if (has_entries(fd, ".") > 0)
        cli_error(setup->cli,
                  "warning: the mount hides local files in %s, which programs can still change while the store is not "
                  "mounted. Unmount it, run `chattr -i` on it, move the files away, and repeat this command",
                  dir);
}

void setup_protect_mount_point(struct setup *setup, const char *dir)
{
    int fd = open_local_dir(setup, dir), rc = fd < 0 ? fd : set_immutable(fd, true);
    if (rc > 0)
        setup_report(setup, "made the local directory %s immutable, so that writes fail while the store is not mounted",
                     dir);
    if (rc >= 0)
        warn_of_gaps(setup, dir, fd);
    else
        cli_error(setup->cli,
                  "warning: cannot make %s immutable: %s. That needs CAP_LINUX_IMMUTABLE, and a file system such as "
                  "ext4, XFS or Btrfs. While the store is not mounted, programs can write to the local disk there, so "
                  "start them only after the mount",
                  dir, strerror(-rc));
    if (fd >= 0)
        close(fd);
}

void setup_release_mount_point(struct setup *setup, const char *dir)
{
    bool is_in_use = setup_find_line(setup, dir).text;
    int flags = 0, fd = open_local_dir(setup, dir), rc = fd < 0 ? fd : is_in_use ? 0 : set_immutable(fd, false);
    if (rc > 0)
        setup_report(setup, "made %s writable again", dir);

    if (rc < 0 && rc != -ENOENT && !is_in_use)
        cli_error(setup->cli, "warning: %s may still be immutable: %s; run `chattr -i` on it", dir, strerror(-rc));
    if (rc == 0 && ioctl(fd, FS_IOC_GETFLAGS, &flags) == 0 && flags & FS_IMMUTABLE_FL)
        cli_error(setup->cli,
                  "warning: %s stays immutable, because another line of fstab uses it; to make it writable, unmount "
                  "it and run `chattr -i` on it",
                  dir);

    if (fd >= 0)
        close(fd);
}

int setup_check_empty(struct setup *setup, const char *dir)
{
    int rc = has_entries(AT_FDCWD, dir);
    if (rc < 0)
        return errmsg_set(&setup->errmsg, rc, "cannot read %s: %s", dir, strerror(-rc));
    if (rc == 0 || setup_list_has(setup->options, "nonempty"))
        return 0;
    return errmsg_set(&setup->errmsg, -EIO,
                      "%s is not empty, and the mount would hide its files; move them away, or add -o nonempty", dir);
}

/* A store that has keys, or whose root has another mode, keeps the permissions that its operator has chosen. The change
 * goes through the mount, which sends it to every shard. */
int setup_open_root(struct setup *setup, const char *dir, mode_t mode)
{
    int is_in_use = mode == 0755 ? has_entries(AT_FDCWD, dir) : 1;
    if (is_in_use < 0)
        return errmsg_set(&setup->errmsg, is_in_use, "cannot read %s: %s", dir, strerror(-is_in_use));

    if (mode & S_IWOTH)
        setup_report(setup, "Every user can create files in %s. Only root can use kv.", dir);
    else if (is_in_use)
        setup_report(
            setup,
            "The store is in use, so %s keeps its mode. To let every user create files there, run: chmod 1777 %s", dir,
            dir);
    else if (chmod(dir, 01777) == 0)
        setup_report(setup, "Every user can now create files in %s. Only root can use kv.", dir);
    else if (errno == EROFS)
        setup_report(setup, "The mount is read-only, so %s keeps its mode.", dir);
    else
        return setup_fail_errno(setup, "change the mode of", dir);
    return 0;
}
