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
#include <stdlib.h>
#include <sys/ioctl.h>
#include <sys/syscall.h>
#include <sys/vfs.h>
#include <unistd.h>

/* Opens the local directory at the real path `dir`, even if a mount hides it. Returns a descriptor or a negative errno.
 * A clone of the parent's mount has no submounts, and disappears with its last descriptor. */
static int open_local_dir(struct setup *setup, const char *dir)
{
    const int flags = O_RDONLY | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC;
    const char *type = setup_find_mount_type(setup, dir), *name = strrchr(dir, '/');
    if (!type || !name)
        return -EINVAL;
    if (!*type) {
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

static bool has_entries(int fd)
{
    struct dirent **entries;
    int count = scandirat(fd, ".", &entries, NULL, NULL);
    for (int i = 0; i < count; i++)
        free(entries[i]);
    if (count >= 0)
        free(entries);
    return count > 2; /* . and .. */
}

static void warn_of_gaps(struct setup *setup, const char *dir, int fd)
{
    struct statfs fs;
    if (fstatfs(fd, &fs) == 0 && fs.f_type == TMPFS_MAGIC)
        cli_error(setup->cli,
                  "warning: %s is on a tmpfs, so it is immutable only until the next boot; use a mount point on a disk",
                  dir);
    if (has_entries(fd))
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
    int fd = open_local_dir(setup, dir), rc = fd < 0 ? fd : set_immutable(fd, false);
    if (rc > 0)
        setup_report(setup, "made %s writable again", dir);
    if (rc < 0 && rc != -ENOENT)
        cli_error(setup->cli, "warning: %s may still be immutable: %s; run `chattr -i` on it", dir, strerror(-rc));
    if (fd >= 0)
        close(fd);
}

void setup_warn_if_immutable(struct setup *setup, const char *dir)
{
    int flags = 0, fd = open_local_dir(setup, dir);
    if (fd < 0)
        return;
    if (ioctl(fd, FS_IOC_GETFLAGS, &flags) == 0 && flags & FS_IMMUTABLE_FL)
        cli_error(setup->cli,
                  "warning: %s stays immutable, because another line of fstab uses it; to make it writable, unmount "
                  "it and run `chattr -i` on it",
                  dir);
    close(fd);
}

int setup_check_empty(struct setup *setup, const char *dir)
{
    int fd = open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (fd < 0)
        return setup_fail_errno(setup, "open", dir);
    bool is_empty = !has_entries(fd);
    close(fd);
    if (is_empty)
        return 0;
    return errmsg_set(&setup->errmsg, -EIO,
                      "%s is not empty, and the mount would hide its files; move them away, or add -o nonempty", dir);
}
