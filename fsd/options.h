/* Parses the command line of kvfs and mount.kvfs.
 *
 *   kvfs [STORE] MOUNTPOINT [-o option,...] [-f] [-d] [-h] [-V]
 *   mount.kvfs STORE MOUNTPOINT [-sfnv] [-N namespace] [-t type] [-o option,...]      (called by mount(8))
 *
 * An unknown option is an error that names the option, unless mount(8) passes -s (sloppy). Options that concern only
 * mount(8) and systemd (auto, user, _netdev, x-*, ...) are silently ignored.
 */
#ifndef KV_FSD_OPTIONS_H
#define KV_FSD_OPTIONS_H

#include "fsd/cache/attr.h"
#include "fsd/option_table.h"
#include "kvcore/base/buf.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/http/settings.h"
#include "kvcore/redis_client/redis_url.h"
#include "kvcore/text/moment.h"
#include "kvcore/tls/settings.h"
#include "kvcore/topology/address.h"

/* The options for a mount of an existing Redis. */
struct redis_options {
    struct redis_url url;
    char prefix[1024];
    char separator[32];
};

struct given_option {
    struct given_option *next;
    const struct mount_option *row;
    bool is_skipped; /* invalid, but accepted because of -s; only a remount compares it */
    char text[];     /* NAME or NAME=VALUE */
};

struct options {
    bool is_redis; /* `redis` is set instead of `store` */
    struct redis_options redis;
    struct address store; /* main.c adds the TLS context */
    struct tls_settings tls;
    struct http_settings http;
    char password_path[4096]; /* absolute path of the file that gave the password, or "" */
    char mountpoint[4096];    /* an absolute path; with `passed_fd`, empty if unknown */
    int passed_fd;            /* N for the mount point /dev/fd/N, otherwise 0 */
    struct attr_view view;
    uint32_t timeout_ms;  /* the request timeout; 0 for a hard mount, whose requests wait indefinitely */
    uint32_t timeo_ms;    /* the option timeo, which also applies to hard mounts (router_options.root_wait_ms) */
    uint64_t cache_bytes; /* the option cache-size */
    struct moment at;     /* the earlier state to show; implies a read-only mount */
    char at_text[64];
    /* Paths relative to the mount point, without a leading or trailing slash. A null byte follows each. */
    struct buf notify;
    size_t notify_count;
    bool foreground;
    bool debug;
    bool soft;
    bool sloppy; /* mount -s: ignore unknown options */
    bool nonempty;
    bool from_mount;        /* called as mount.kvfs, where -f means fake */
    char hidden_names[512]; /* the local files that a mount from fstab hides, or ""; preflight_check sets it */
    bool allow_other;
    bool from_replica;         /* read from a replica; implies a read-only mount */
    bool submounts;            /* see struct fs */
    bool writeback;            /* buffer writes and attribute changes */
    bool lazy_dir_times;       /* the times and link count of a busy directory may lag */
    bool longlease;            /* decline the short cache lease */
    bool nolock;               /* the kernel manages file locks, for this mount only */
    bool direct_io;            /* every handle bypasses the page cache */
    bool remount;              /* only apply mount_flags to the existing mount */
    unsigned long mount_flags; /* MS_* of mount(2) */
    bool fake;                 /* mount -f: do everything but mount */
    bool auto_unmount;
    bool restart;      /* --restart: only `mountpoint` is set */
    bool is_keeper;    /* --keeper: only `keeper` is set */
    char keeper[4096]; /* the absolute path of the keeper's socket; empty if the keeper is the parent */
    int successor_fd;  /* the socket of the keeper that has executed this program, or 0; see inherited.h */
    bool help;
    bool version;
    bool ignores_user;          /* the option user= is given without a password */
    struct given_option *given; /* in the order of the command line */
    struct buf store_options;   /* the settings of an embedded store, as NUL-terminated "name=value" strings */
    struct buf mount_options;   /* options for libfuse, each preceded by a comma */
    struct buf selinux_options; /* likewise; they apply only where SELinux is enabled */
};

/* Parses the arguments. `store_table` lists the settings of an embedded store. Relative paths are made absolute,
 * because the daemon changes its working directory. For root, allow_other is the default. With --help or --version, the
 * store and mount point are not checked. On failure, sets `errmsg` and returns -EINVAL or -ENOMEM. */
int options_parse(int argc, char **argv, bool is_root, const struct setting_table *store_table,
                  struct options *ret_options, struct errmsg *errmsg);
void options_close(struct options *options);

/* Returns whether the data directory already contains a store. */
bool options_has_store(const char *dir);

/* Returns the first of a row's errors or warnings that concerns this mount, or NULL. */
const char *options_find_reason(const struct options *options, const char *const reasons[MOUNT_KINDS]);

/* Returns the effective options as "name: value" lines, which the caller must free, or NULL if memory runs out.
 * `http_url` is the address of the mount's HTTP server, or NULL. */
char *options_text(const struct options *options, const char *http_url);

/* Returns the flags of mount(2). The kernel raises no event on a read-only mount, so kvfs rejects the writes there. */
unsigned long options_kernel_flags(const struct options *options);

#endif
