/* What the command line of kvfs and of mount.kvfs says.
 *
 *   kvfs [STORE] MOUNTPOINT [-o option,...] [-f] [-d] [-h] [-V]
 *   mount.kvfs STORE MOUNTPOINT [-sfnv] [-N namespace] [-t type] [-o option,...]      (called by mount(8))
 *
 * An unknown option is refused by name, unless mount(8) asks to be sloppy (-s). Options that concern only mount(8) and
 * systemd (auto, user, _netdev, x-*, ...) are ignored silently.
 */
#ifndef KV_FSD_OPTIONS_H
#define KV_FSD_OPTIONS_H

#include "fsd/cache/attr.h"
#include "kvcore/base/buf.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/tls/settings.h"
#include "kvcore/topology/address.h"

struct options {
    struct address store; /* main adds its TLS */
    struct tls_settings tls;
    char mountpoint[4096]; /* absolute */
    struct attr_view view;
    uint32_t timeout_ms; /* of each request; 0 (hard): requests wait for the server */
    uint32_t timeo_ms;   /* the option timeo, also with hard: see router_options.root_wait_ms */
    bool foreground;
    bool debug;
    bool nonempty;
    bool allow_other;
    bool from_replica;         /* read from a replica, and change nothing */
    bool submounts;            /* something may be mounted on directories in the mount */
    bool remount;              /* only change mount_flags of the kvfs that is mounted there */
    unsigned long mount_flags; /* MS_* of mount(2) */
    bool fake;                 /* mount -f: do everything but mount */
    bool help;
    bool version;
    struct buf store_options; /* the settings of an embedded store: each is "name=value" and a NUL */
    struct buf mount_options; /* for libfuse: each with a comma before it */
};

/* 0, or -EINVAL or -ENOMEM with a sentence in `errmsg`. Relative paths become absolute, since a daemon leaves the
 * working directory. A mount by root lets other users in, unless told not to. If help or the version is asked for,
 * nothing else is checked. `store_table` lists the settings of an embedded store. */
int options_parse(int argc, char **argv, bool is_root, const struct setting_table *store_table,
                  struct options *ret_options, struct errmsg *errmsg);
void options_close(struct options *options);

/* The options in force, one "name: value" a line, in heap memory that the caller frees; NULL: out of memory. */
char *options_text(const struct options *options);

#endif
