#include "fsd/unapplied.h"

#include "kvcore/base/error.h"
#include "kvcore/base/log.h"

#include <mntent.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mount.h>
#include <unistd.h>

enum { CONFIG_BYTES = 16384, CONFIG_TIMEOUT_MS = 3000 };

/* Returns the last element of `list` that is the option's name, or NULL. */
static const char *find_name(const char *option, const char *list)
{
    const char *found = NULL;
    for (size_t len; *list && *list != '\n'; list += len + strspn(list + len, " ,")) {
        len = strcspn(list, " ,\n");
        if (len == strcspn(option, "=") && strncmp(list, option, len) == 0)
            found = list;
    }
    return found;
}

static void warn(const char *option, const char *reason)
{
    log_print(STDERR_FILENO, "kvfs: warning: option %.*s is not applied: %s\n", (int)strcspn(option, "="), option,
              reason);
}

void unapplied_warn(const struct options *options)
{
    for (const struct given_option *given = options->given; given; given = given->next) {
        const struct mount_option *row = given->row;
        const char *reason = options_find_reason(options, row->warning);
        bool is_in_effect =
            row->type == OPTION_IGNORED && row->value && strtoull(strchr(given->text, '=') + 1, NULL, 10) == row->value;
        is_in_effect |= row->type == OPTION_TIMEO && options->keeper[0];
        if (reason && !given->is_skipped && !is_in_effect)
            warn(given->text, reason);
    }
    if (options->ignores_user)
        warn("user", "a login needs a password; set password-file");
}

/* --- remounts --- */

/* Returns the value of the last line with the option's name, up to the end of `config`; or "". */
static const char *find_value(const char *config, const char *option)
{
    const char *value = "";
    size_t len = strcspn(option, "=");
    for (const char *line = config; (line = strchr(line, '\n'));)
        if (strncmp(++line, option, len) == 0 && line[len] == ':')
            value = line + len + 1;
    return value;
}

static bool is_changed(const char *current, const char *wanted, const struct given_option *given)
{
    const char *key = given->row->key ? given->row->key : given->text;
    if (given->row->remount == REMOUNT_FIXED_FUSE)
        return !find_name(key, find_value(current, "mount"));
    if (given->row->remount == REMOUNT_FIXED_KERNEL) /* .kvfs/config omits it for a passed device */
        return !find_name(key, find_value(current, "kernel")) != !find_name(key, find_value(wanted, "mount"));
    const char *before = find_value(current, key), *after = find_value(wanted, key);
    return strncmp(before, after, strcspn(after, "\n") + 1) != 0;
}

static bool is_comparable(const char *current, const char *wanted, const struct given_option *given)
{
    if (given->row->remount == REMOUNT_FIXED_KERNEL)
        return current[0];
    if (given->row->remount == REMOUNT_FIXED_SOFT)
        return find_value(current, given->text)[0];
    return find_value(current, "server_away")[0] &&
           (given->row->remount == REMOUNT_FIXED_FUSE || given->row->key || find_value(wanted, given->text)[0]);
}

/* Writes the kernel's options as the lines "kernel" and "mount". Returns whether the mount has a .kvfs/config. */
static bool read_kernel_options(const char *mountpoint, char ret_text[CONFIG_BYTES])
{
    bool has_config = false;
    char *real = realpath(mountpoint, NULL);
    FILE *mounts = real ? setmntent("/proc/self/mounts", "re") : NULL;
    for (const struct mntent *entry; mounts && (entry = getmntent(mounts));)
        if (strcmp(entry->mnt_dir, real) == 0) {
            snprintf(ret_text, CONFIG_BYTES, "\nkernel: %s\nmount: %s\n", entry->mnt_opts, entry->mnt_opts);
            has_config = strcmp(entry->mnt_type, "fuse.kvfs") == 0 && !redis_url_has_scheme(entry->mnt_fsname);
        }
    if (mounts)
        endmntent(mounts);
    free(real);
    return has_config;
}

/* Runs in the child process, which must not keep the caller's output open if it blocks. */
static bool send_config(const char *mountpoint, int pipe_fd)
{
    char path[CONFIG_BYTES], text[CONFIG_BYTES];
    close(STDOUT_FILENO);
    close(STDERR_FILENO);
    snprintf(path, sizeof path, "%s/.kvfs/config", mountpoint);
    FILE *file = fopen(path, "re");
    if (!file)
        return false;
    size_t len = fread(text, 1, sizeof text, file);
    fclose(file);
    return write(pipe_fd, text, len) > 0;
}

/* Writes the kernel's options, and then .kvfs/config unless the mount is of Redis, of another user, or unresponsive. A
 * child process reads the file, because no signal ends a call that a hung daemon has already received. */
static void read_config(const char *mountpoint, char ret_text[CONFIG_BYTES])
{
    int fds[2];
    if (!read_kernel_options(mountpoint, ret_text) || pipe(fds) < 0)
        return;
    pid_t child = fork();
    if (child == 0)
        _exit(!send_config(mountpoint, fds[1]));
    close(fds[1]);
    if (poll(&(struct pollfd){.fd = fds[0], .events = POLLIN}, 1, CONFIG_TIMEOUT_MS) > 0) {
        size_t len = strlen(ret_text);
        for (ssize_t got; (got = read(fds[0], ret_text + len, CONFIG_BYTES - 1 - len)) > 0;)
            len += (size_t)got;
        ret_text[len] = '\0';
    } else if (child > 0) {
        kill(child, SIGKILL);
    }
    close(fds[0]);
}

static int check_flags(const struct options *options, const char *current, struct errmsg *errmsg)
{
    const char *flags = find_value(current, "mount"), *last_sync = find_name("sync", flags);
    bool syncs_dirs = find_name("dirsync", flags) || (last_sync && !find_name("async", last_sync));
    if (!(options->mount_flags & MS_RDONLY) && (find_value(current, "at")[0] || find_value(current, "replica")[0]))
        return errmsg_set(errmsg, -EINVAL, "%s: cannot remount with rw: a mount with at or replica is always read-only",
                          options->mountpoint);
    const char *last_ro = find_name("ro", flags);
    bool rejects_writes = last_ro && !find_name("rw", last_ro);
    if (find_value(current, "notify")[0] && (options->mount_flags & MS_RDONLY || rejects_writes))
        return errmsg_set(errmsg, -EINVAL,
                          "%s: cannot remount with %s: a mount with notify %s; unmount and mount again",
                          options->mountpoint, options->mount_flags & MS_RDONLY ? "ro" : "rw",
                          rejects_writes ? "and ro cannot be remounted" : "cannot become read-only");
    if (syncs_dirs != !!(options->mount_flags & (MS_SYNCHRONOUS | MS_DIRSYNC)))
        log_print(STDERR_FILENO,
                  "kvfs: warning: a remount does not change whether directory updates are synchronous\n");
    return 0;
}

int unapplied_check_remount(const struct options *options, struct errmsg *errmsg)
{
    char current[CONFIG_BYTES] = "";
    struct options as_soft = *options; /* so that the text includes timeo */
    as_soft.timeout_ms = options->timeo_ms;
    read_config(options->mountpoint, current);
    int rc = check_flags(options, current, errmsg);
    for (const struct given_option *given = options->given; rc == 0 && given; given = given->next) {
        if (given->row->remount == REMOUNT_ACCEPT)
            continue;
        char *wanted = options_text(given->row->remount == REMOUNT_FIXED_SOFT ? &as_soft : options, NULL);
        if (!wanted)
            rc = errmsg_set(errmsg, -ENOMEM, "out of memory");
        else if (!is_comparable(current, wanted, given))
            warn(given->text, "a remount keeps the mount's current setting");
        else if (given->row->remount == REMOUNT_WARN && is_changed(current, wanted, given))
            warn(given->text, "a remount keeps the store's current setting; see `kv config`");
        else if (is_changed(current, wanted, given))
            rc = errmsg_set(errmsg, -EINVAL,
                            "%s: cannot remount with %s: a remount changes only flags such as ro and noexec; unmount "
                            "and mount again",
                            options->mountpoint, given->text);
        free(wanted);
    }
    return rc;
}
