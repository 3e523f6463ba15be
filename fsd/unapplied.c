#include "fsd/unapplied.h"

#include "fsd/fuse/kernel_init.h"
#include "fsd/host/kernel.h"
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

/* Returns the element after `option` in a buffer of strings, the first for NULL, and NULL after the last. */
static const char *next_option(const struct buf *list, const char *option)
{
    size_t at = option ? (size_t)(option - list->data) + strlen(option) + 1 : 0;
    return at < list->len ? list->data + at : NULL;
}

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

/* Returns why the option has no effect, or NULL. */
static const char *find_reason(const struct options *options, const char *option)
{
    if (find_name(option, "atime diratime relatime strictatime"))
        return "reads never update access times";
    if (find_name(option, "lazytime"))
        return "times are stored with each write";
    if (find_name(option, "max_read") && strtol(strchr(option, '=') + 1, NULL, 10) != KERNEL_IO_BYTES)
        return "the size of reads is fixed";
    if (find_name(option, "-N"))
        return "kvfs stays in the caller's mount namespace; use nsenter(1)";
    if (options->remount)
        return NULL;
    if (options->passed_fd && find_name(option, "noexec context fscontext defcontext rootcontext"))
        return "the program that has mounted the device decides that";
    if (find_name(option, "context fscontext defcontext rootcontext") && !kernel_has_selinux())
        return "this host does not use SELinux";
    if (!options->is_redis && options->store.kind == ADDRESS_DIRECTORY && find_name(option, "soft timeo cache-size"))
        return "it concerns only the mount of a server";
    return NULL;
}

void unapplied_warn(const struct options *options)
{
    for (const char *option = NULL; (option = next_option(&options->given, option));) {
        const char *reason = find_reason(options, option);
        if (reason)
            warn(option, reason);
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

static bool is_changed(const char *current, const char *wanted, const char *option)
{
    if (find_name(option, "auto_unmount"))
        return !find_name(option, find_value(current, "mount"));
    if (find_name(option, "allow_other noallow_other")) /* .kvfs/config omits it for a passed device */
        return !find_name("allow_other", find_value(current, "kernel")) !=
               !find_name("allow_other", find_value(wanted, "mount"));
    const char *name = find_name(option, "soft hard") ? "server_away" : option;
    const char *before = find_value(current, name), *after = find_value(wanted, name);
    return strncmp(before, after, strcspn(after, "\n") + 1) != 0;
}

static bool is_comparable(const char *current, const char *wanted, const char *option)
{
    if (find_name(option, "allow_other noallow_other"))
        return current[0];
    if (find_name(option, "timeo")) /* not listed for a hard mount */
        return find_value(current, option)[0];
    return find_value(current, "server_away")[0] &&
           (find_name(option, "auto_unmount soft hard cache-size") || find_value(wanted, option)[0]);
}

static bool is_store_setting(const struct options *options, const char *option)
{
    for (const char *setting = NULL; (setting = next_option(&options->store_options, setting));)
        if (strcmp(setting, option) == 0)
            return true;
    return false;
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
    for (const char *option = NULL; rc == 0 && (option = next_option(&options->fixed, option));) {
        char *wanted = options_text(find_name(option, "timeo") ? &as_soft : options, NULL);
        if (!wanted)
            rc = errmsg_set(errmsg, -ENOMEM, "out of memory");
        else if (!is_comparable(current, wanted, option))
            warn(option, "a remount keeps the mount's current setting");
        else if (is_store_setting(options, option) && is_changed(current, wanted, option)) /* 1g may be 1024m */
            warn(option, "a remount keeps the store's current setting; see `kv config`");
        else if (is_changed(current, wanted, option))
            rc = errmsg_set(errmsg, -EINVAL,
                            "%s: cannot remount with %s: a remount changes only flags such as ro and noexec; unmount "
                            "and mount again",
                            options->mountpoint, option);
        free(wanted);
    }
    return rc;
}
