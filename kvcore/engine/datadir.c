#include "kvcore/engine/datadir.h"

#include "kvcore/base/error.h"
#include "kvcore/engine/clock_checkpoint.h"
#include "kvcore/persist/aof/nodeconf.h"

#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <time.h>
#include <unistd.h>

#define LOCK_NAME "LOCK"
#define ENDING    " (ending)"

enum { STEP_MS = 10 };

/* Like mkdir -p, with mode 0700. */
static int make_directory(const char *path)
{
    char part[PATH_MAX];
    size_t len = strlen(path);
    if (len >= sizeof part)
        return -ENAMETOOLONG;
    for (size_t i = 1; i <= len; i++) {
        if (path[i] != '/' && path[i] != '\0')
            continue;
        memcpy(part, path, i);
        part[i] = '\0';
        if (mkdir(part, 0700) < 0 && errno != EEXIST)
            return -errno;
    }
    return 0;
}

/* Reads the text of LOCK: the owner's pid, and whether it is shutting down. */
static void read_owner(int fd, char *ret_text, size_t text_bytes)
{
    ssize_t len = pread(fd, ret_text, text_bytes - 1, 0);
    ret_text[len > 0 ? len : 0] = '\0';
    ret_text[strcspn(ret_text, "\n")] = '\0';
}

/* Overwrites the old text in place with this process's pid, which needs no new disk space. On a full disk a new file
 * stays empty, which is harmless because only the lock matters. */
static int write_owner(int fd, const char *state)
{
    char text[64];
    int len = snprintf(text, sizeof text, "%ld%s\n", (long)getpid(), state);
    if (pwrite(fd, text, (size_t)len, 0) < 0 && errno != ENOSPC && errno != EDQUOT)
        return -errno;
    return ftruncate(fd, len) < 0 ? -errno : 0;
}

/* Waits briefly even for an owner that has announced no shutdown, because umount(8) returns before the mount's kvfs
 * process has noticed the unmount. */
static int take_lock(int fd)
{
    const struct timespec step = {.tv_nsec = STEP_MS * 1000000};
    for (int waited_ms = 0; flock(fd, LOCK_EX | LOCK_NB) < 0; waited_ms += STEP_MS) {
        char owner[64];
        if (errno != EWOULDBLOCK)
            return -errno;
        read_owner(fd, owner, sizeof owner);
        if (waited_ms >= (strstr(owner, ENDING) ? DATADIR_SHUTDOWN_WAIT_MS : DATADIR_LOCK_WAIT_MS))
            return -EBUSY;
        nanosleep(&step, NULL);
    }
    return 0;
}

int datadir_open(struct datadir *datadir, const char *path, struct errmsg *errmsg)
{
    char lock_path[PATH_MAX];
    datadir->lock_fd = -1;
    int rc = make_directory(path);
    if (rc < 0)
        return errmsg_set(errmsg, rc, "cannot create the data directory '%s': %s", path, strerror(-rc));
    snprintf(lock_path, sizeof lock_path, "%s/" LOCK_NAME, path);
    int fd = open(lock_path, O_RDWR | O_CREAT | O_CLOEXEC, 0600);
    if (fd < 0) {
        rc = -errno;
        return errmsg_set(errmsg, rc, "cannot open '%s': %s", lock_path, strerror(errno));
    }
    char owner[64];
    rc = take_lock(fd);
    if (rc == -EBUSY) {
        read_owner(fd, owner, sizeof owner);
        errmsg_set(errmsg, rc, "the data directory '%s' is in use by process %s; only one process can use it at a time",
                   path, owner[0] ? owner : "(unknown)");
    } else if (rc < 0) {
        errmsg_set(errmsg, rc, "cannot lock '%s': %s", lock_path, strerror(-rc));
    } else if ((rc = write_owner(fd, "")) < 0) {
        errmsg_set(errmsg, rc, "cannot write '%s': %s", lock_path, strerror(-rc));
    }
    if (rc < 0) {
        close(fd);
        return rc;
    }
    datadir->lock_fd = fd;
    return 0;
}

/* Returns whether a file of this name may exist before the first start: the files of a copied store, hidden files, and
 * lost+found. */
static bool is_ours(const char *name)
{
    static const char *const prefixes[] = {
        "snapshot-", "log-", "copy-", "cut-", "cutting-", NODECONF_NAME, CLOCK_CHECKPOINT_NAME, ".", "lost+found"};
    for (size_t i = 0; i < sizeof prefixes / sizeof prefixes[0]; i++)
        if (strncmp(name, prefixes[i], strlen(prefixes[i])) == 0)
            return true;
    return false;
}

bool datadir_is_foreign(const char *path, char *ret_name, size_t name_bytes)
{
    const struct dirent *entry;
    bool foreign = false, owned = false;
    DIR *dir = opendir(path);
    while (dir && !owned && (entry = readdir(dir))) {
        owned = strcmp(entry->d_name, LOCK_NAME) == 0;
        owned |= strcmp(entry->d_name, NODECONF_NAME) == 0; /* a backup may omit the lock file */
        if (foreign || is_ours(entry->d_name))
            continue;
        foreign = true;
        snprintf(ret_name, name_bytes, "%s", entry->d_name);
    }
    if (dir)
        closedir(dir);
    return foreign && !owned;
}

void datadir_announce_close(struct datadir *datadir)
{
    if (datadir->lock_fd >= 0)
        (void)write_owner(datadir->lock_fd, ENDING); /* on failure, the next owner only waits for a shorter time */
}

void datadir_close(struct datadir *datadir)
{
    if (datadir->lock_fd >= 0)
        close(datadir->lock_fd);
    datadir->lock_fd = -1;
}
