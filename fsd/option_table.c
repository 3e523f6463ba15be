#include "fsd/option_table.h"

#include "fsd/fuse/kernel_init.h"
#include "fsd/options.h"

#include <string.h>
#include <sys/mount.h>

#define OMIT            "; omit the option"
#define MOUNTER_DECIDES "the program that has mounted the device decides that"
#define NEEDS_REDIS     "applies only to a mount of Redis (redis://HOST)"
#define NEEDS_DATA_DIR                                                                                                 \
    "needs a data directory, not a server's address; on the host of a kvcored, run: kvfs DATA-DIR MOUNTPOINT -o "      \
    "at=TIME"

#define REDIS_ONLY     .error[ON_EMBEDDED] = NEEDS_REDIS, .error[ON_SERVER] = NEEDS_REDIS
#define REMOTE_ONLY    .warning[ON_EMBEDDED] = "it concerns only the mount of a server"
#define DIRECTORY_ONLY .error[ON_PASSED_FD] = "with /dev/fd/N, " MOUNTER_DECIDES OMIT
#define SELINUX_ONLY                                                                                                   \
    .warning[ON_PASSED_FD] = MOUNTER_DECIDES, .warning[ON_NO_SELINUX] = "this host does not use SELinux"
#define NOT_WITH_AT      .error[ON_PAST] = "does not apply to a mount with at" OMIT
#define NO_REDIS_SYNC    .error[ON_REDIS] = "the configuration of Redis decides when data reaches its disk" OMIT
#define NO_ATIME         .warning[ON_ANY] = "reads never update access times"
#define VIEW_FIELD(name) OPTION_FIELD(view.name), .given_offset = offsetof(struct options, view.has_##name)

/* In the order of --help and of .kvfs/config. */
const struct mount_option option_table[] = {
    {"hard", OPTION_BOOL, REMOUNT_FIXED, OPTION_FIELD(soft), .value = false, .key = "server_away",
     .help = "wait for an unreachable server; a signal interrupts the wait (default)"},
    {"soft", OPTION_BOOL, REMOUNT_FIXED, OPTION_FIELD(soft), .value = true, .key = "server_away", REMOTE_ONLY,
     .help = "fail with \"Connection timed out\" after timeo seconds instead"},
    {"timeo=SECONDS", OPTION_TIMEO, REMOUNT_FIXED_SOFT, REMOTE_ONLY, .help = "the timeout for soft (default 15)"},
    {"user=NAME", OPTION_USER, REMOUNT_FIXED, .help = "log in as this user; the mount gets the user's permissions"},
    {"password-file=FILE", OPTION_PASSWORD_FILE, REMOUNT_FIXED,
     .help = "read the password from the first line of FILE"},
    {"", OPTION_SETTING, REMOUNT_FIXED, OPTION_FIELD(http), .table = &http_settings_table, NOT_WITH_AT,
     .error[ON_REDIS] = "a mount of Redis has no metrics or status page" OMIT},
    {"at=TIME", OPTION_AT, REMOUNT_FIXED, .error[ON_SERVER] = NEEDS_DATA_DIR, .error[ON_REDIS] = NEEDS_DATA_DIR,
     .help = "show a data directory read-only as it was at TIME: 14:30, 2025-03-01T14:30:05, -10m or a log index; its "
             "node may be running"},
    {"replica", OPTION_FEATURE, REMOUNT_FIXED, OPTION_FIELD(from_replica),
     .help = "read from a replica, which may lag slightly; the mount is read-only",
     .error[ON_EMBEDDED] = "an embedded store has no replicas; specify a server's address",
     .error[ON_REDIS] = "a mount of Redis always uses the primary" OMIT},
    {"cache-size=SIZE", OPTION_SIZE, REMOUNT_FIXED, OPTION_FIELD(cache_bytes), .value = 64 << 20, .key = "cache-size",
     .help = "memory for a server's data that is read ahead or bypasses the page cache (default 64M; 0 disables it)",
     REMOTE_ONLY, .error[ON_REDIS] = "a mount of Redis caches no values" OMIT},
    {"submounts", OPTION_FEATURE, REMOUNT_FIXED, OPTION_FIELD(submounts),
     .help = "with notify: protect nested mounts and overlays that kvfs cannot detect, by raising only IN_ATTRIB "
             "for cached names; conflicts with soft",
     .error[ON_REDIS] = "a directory of Redis vanishes with its last key, and a mount on it would vanish too" OMIT},
    {"writeback", OPTION_FEATURE, REMOUNT_FIXED, OPTION_FIELD(writeback),
     .help = "buffer writes and attribute changes until close, fsync or at most a second, as NFS does",
     .error[ON_EMBEDDED] = "an embedded store has no round trips to save" OMIT,
     .error[ON_REDIS] = "a mount of Redis always stores a file when it is closed" OMIT},
    {"lazydirtimes", OPTION_FEATURE, REMOUNT_FIXED, OPTION_FIELD(lazy_dir_times),
     .help =
         "let the times of a directory that other hosts keep changing lag by up to 100 ms; speeds up a shared cache",
     .error[ON_EMBEDDED] = "an embedded store has no round trips to save" OMIT,
     .error[ON_REDIS] = "does not apply to a mount of Redis" OMIT},
    {"notify=PREFIX", OPTION_NOTIFY, REMOUNT_FIXED, OPTION_FIELD(notify), NOT_WITH_AT,
     .help = "raise inotify events for other clients' changes below this path in the mount; / for all; repeatable",
     .error[ON_REDIS] = "does not apply to a mount of Redis" OMIT},
    {"nolock", OPTION_FEATURE, REMOUNT_FIXED, OPTION_FIELD(nolock),
     .help = "keep file locks local to this mount, as NFS does; opens and closes are then faster"},
    {"longlease", OPTION_FEATURE, REMOUNT_FIXED, OPTION_FIELD(longlease), REMOTE_ONLY,
     .help =
         "decline the short cache lease: cached reads outlast longer outages, but this host can delay writers longer",
     .error[ON_REDIS] = "a mount of Redis has no leases" OMIT},
    {"direct_io", OPTION_FEATURE, REMOUNT_FIXED, OPTION_FIELD(direct_io),
     .help = "bypass the kernel's page cache for all reads and writes; cached reads are then slower",
     .error[ON_REDIS] = "does not apply to a mount of Redis" OMIT},
    {"sep=TEXT", OPTION_TEXT, REMOUNT_FIXED, OPTION_FIELD(redis.separator), REDIS_ONLY,
     .help = "for Redis: split keys into directories at TEXT, such as : (default /)"},
    {"prefix=TEXT", OPTION_TEXT, REMOUNT_FIXED, OPTION_FIELD(redis.prefix), REDIS_ONLY,
     .help = "for Redis: show only the keys that start with TEXT, and without it"},
    {"uid=N", OPTION_DECIMAL, REMOUNT_FIXED, VIEW_FIELD(uid), .value = UINT32_MAX - 1,
     .help = "show all files with this owner"},
    {"gid=N", OPTION_DECIMAL, REMOUNT_FIXED, VIEW_FIELD(gid), .value = UINT32_MAX - 1,
     .help = "show all files with this group"},
    {"umask=OCTAL", OPTION_OCTAL, REMOUNT_FIXED, VIEW_FIELD(umask), .value = 0777,
     .help = "show all files with mode 0777 minus these bits"},
    {"allow_other", OPTION_BOOL, REMOUNT_FIXED_KERNEL, OPTION_FIELD(allow_other), .value = true, .key = "allow_other",
     .help = "allow access by other users (default for root; others need user_allow_other in /etc/fuse.conf)"},
    {"noallow_other", OPTION_BOOL, REMOUNT_FIXED_KERNEL, OPTION_FIELD(allow_other), .value = false,
     .key = "allow_other", DIRECTORY_ONLY, .help = "allow access only by the user who mounts"},
    {"nonempty", OPTION_BOOL, REMOUNT_ACCEPT, OPTION_FIELD(nonempty), .value = true,
     .help = "allow a mount point that is not empty"},
    {"auto_unmount", OPTION_SET_FLAG, REMOUNT_FIXED_FUSE, DIRECTORY_ONLY, .help = "unmount if kvfs is killed"},
    {"keeper=SOCKET", OPTION_PATH, REMOUNT_FIXED, OPTION_FIELD(keeper), NOT_WITH_AT,
     .help = "let kvfs --keeper SOCKET hold the mount; the same command then takes it over, and SIGTERM keeps it",
     .error[ON_REDIS] = "a mount of Redis ends with its daemon" OMIT},
    {"mountpoint=DIR", OPTION_PATH, REMOUNT_FIXED, OPTION_FIELD(mountpoint),
     .help = "with /dev/fd/N: where the device is mounted (detected since Linux 6.16)",
     .error[ON_DIRECTORY] = "applies only to /dev/fd/N" OMIT},
    {"context=CONTEXT", OPTION_CONTEXT, REMOUNT_FIXED, SELINUX_ONLY, .help = "SELinux context of all files"},
    {"fscontext=CONTEXT", OPTION_CONTEXT, REMOUNT_FIXED, SELINUX_ONLY, .help = "SELinux context of the file system"},
    {"defcontext=CONTEXT", OPTION_CONTEXT, REMOUNT_FIXED, SELINUX_ONLY, .help = "SELinux context of unlabeled files"},
    {"rootcontext=CONTEXT", OPTION_CONTEXT, REMOUNT_FIXED, SELINUX_ONLY, .help = "SELinux context of the root"},
    {"debug", OPTION_BOOL, REMOUNT_FIXED, OPTION_FIELD(debug), .value = true, .help = "the same as -d"},
    {"remount", OPTION_BOOL, REMOUNT_ACCEPT, OPTION_FIELD(remount), .value = true,
     .help = "replace the flags of an existing mount, such as ro and noexec"},
    {"ro", OPTION_SET_FLAG, REMOUNT_ACCEPT, .value = MS_RDONLY, .help = "reject writes"},
    {"rw", OPTION_CLEAR_FLAG, REMOUNT_ACCEPT, .value = MS_RDONLY, .help = "allow writes (default)"},
    {"suid", OPTION_CLEAR_FLAG, REMOUNT_ACCEPT, .value = MS_NOSUID, .help = "honor setuid and setgid bits"},
    {"nosuid", OPTION_SET_FLAG, REMOUNT_ACCEPT, .value = MS_NOSUID, .help = "ignore setuid and setgid bits (default)"},
    {"dev", OPTION_CLEAR_FLAG, REMOUNT_ACCEPT, .value = MS_NODEV, .help = "allow opening device files"},
    {"nodev", OPTION_SET_FLAG, REMOUNT_ACCEPT, .value = MS_NODEV, .help = "forbid opening device files (default)"},
    {"exec", OPTION_CLEAR_FLAG, REMOUNT_ACCEPT, .value = MS_NOEXEC, .help = "allow running programs (default)"},
    {"noexec", OPTION_SET_FLAG, REMOUNT_ACCEPT, .value = MS_NOEXEC, .help = "forbid running programs",
     .warning[ON_PASSED_FD] = MOUNTER_DECIDES},
    {"sync", OPTION_SET_FLAG, REMOUNT_ACCEPT, .value = MS_SYNCHRONOUS, NO_REDIS_SYNC, .help = "write synchronously"},
    {"async", OPTION_CLEAR_FLAG, REMOUNT_ACCEPT, .value = MS_SYNCHRONOUS, .help = "the opposite of sync (default)"},
    {"dirsync", OPTION_SET_FLAG, REMOUNT_ACCEPT, .value = MS_DIRSYNC, NO_REDIS_SYNC,
     .help = "update directories synchronously"},
    {"", OPTION_SETTING, REMOUNT_FIXED, OPTION_FIELD(tls), .table = &tls_client_table, .help = "TLS, as in kv(1)"},
    {"tls", OPTION_TLS, REMOUNT_FIXED,
     .help = "connect with TLS, like kvs:// instead of kv://; implied by each tls-* option"},
    {"tls-skip-name-check", OPTION_TLS, REMOUNT_FIXED, .value = true, REDIS_ONLY,
     .help = "for Redis: accept a certificate from tls-ca-cert-file that does not name the host"},
    {"", OPTION_STORE_SETTING, REMOUNT_WARN, NOT_WITH_AT, .help = "For an embedded store, as in kvcored.conf(5)",
     .error[ON_SERVER] = "applies only to an embedded store; set it on kvcored",
     .error[ON_REDIS] = "applies only to an embedded store; configure Redis instead"},
    /* Options for mount(8) and systemd.mount(5), or without effect on kvfs: */
    {"atime", NO_ATIME},
    {"diratime", NO_ATIME},
    {"relatime", NO_ATIME},
    {"strictatime", NO_ATIME},
    {"lazytime", .warning[ON_ANY] = "times are stored with each write"},
    {.syntax = "defaults"},
    {.syntax = "default_permissions"},
    {.syntax = "noatime"},
    {.syntax = "nodiratime"},
    {.syntax = "norelatime"},
    {.syntax = "nostrictatime"},
    {.syntax = "nolazytime"},
    {.syntax = "auto"},
    {.syntax = "noauto"},
    {.syntax = "user"},
    {.syntax = "nouser"},
    {.syntax = "users"},
    {.syntax = "owner"},
    {.syntax = "group"},
    {.syntax = "nofail"},
    {.syntax = "_netdev"},
    {.syntax = "comment=TEXT"},
    {.syntax = "x-"},
    /* mount(8) copies these from /proc/mounts: */
    {"max_read=N", .value = KERNEL_IO_BYTES, .warning[ON_ANY] = "the size of reads is fixed"},
    {.syntax = "user_id=N"},
    {.syntax = "group_id=N"},
    {.syntax = "seclabel"},
    {0},
};

static bool matches(const struct mount_option *row, const struct setting_table *store_table, const char *option)
{
    size_t len = strcspn(row->syntax, "=");
    if (len) /* except for a prefix, the comparison includes the '=' or the end of the string */
        return strncmp(option, row->syntax, len + (row->syntax[len - 1] != '-')) == 0;
    char name[64];
    snprintf(name, sizeof name, "%.*s", (int)strcspn(option, "="), option);
    return (row->table || strchr(option, '=')) && settings_find(row->table ? row->table : store_table, name);
}

const struct mount_option *option_table_find(const struct mount_option *rows, const struct setting_table *store_table,
                                             const char *option)
{
    while (rows->syntax && !matches(rows, store_table, option))
        rows++;
    return rows->syntax ? rows : NULL;
}

void option_table_print_help(FILE *file, const struct setting_table *store_table)
{
    enum { HELP_COLUMN = 21 };
    for (const struct mount_option *row = option_table; row->syntax; row++) {
        const struct setting line[] = {{row->syntax, .flags = SETTING_SWITCH, .help = row->help}, {0}};
        if (!row->syntax[0]) {
            if (row->help)
                fprintf(file, "\n%s:\n", row->help);
            settings_print_help(file, row->table ? row->table : store_table, "  -o ", HELP_COLUMN);
        } else if (row->help) {
            settings_print_help(file, &(struct setting_table){.rows = line}, "  -o ", HELP_COLUMN);
        }
    }
}
