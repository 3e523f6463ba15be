/* The virtual directory .kvfs in the mount's root. Its files `stats` and `config` describe the mount in "name: value"
 * lines. The daemon serves them without the store, so they are readable while the server is disconnected. For
 * .kvfs/watch, see control_watch.h, and for .kvfs/trace and .kvfs/calls, see trace.h.
 *
 * The root's listing omits .kvfs, and the store rejects a top-level key of that name with EPERM, so the directory hides
 * no key. The inode numbers correspond to ids with sequence 0, which the store never assigns. fs_submit fails any store
 * request for these inodes with EPERM, so nothing in .kvfs can be modified.
 *
 * On some mounts, opening a file sends no FUSE request, so reads go through the page cache, which must not return
 * outdated contents. Each lookup of a file therefore takes a snapshot of its contents under a new inode number, which
 * lasts until the kernel forgets it. A program that has the file open reads one consistent snapshot, whose length
 * matches stat(2). The kernel also caches a symlink's target, so `trace` is an empty snapshot for the same reason.
 */
#ifndef KV_FSD_CONTROL_CONTROL_FILES_H
#define KV_FSD_CONTROL_CONTROL_FILES_H

#include "fsd/cache/lookup_counts.h"
#include "fsd/control/control_watch.h"
#include "fsd/control/outage_report.h"
#include "fsd/fuse/kernel_reply.h"
#include "kvcore/rpc/request.h"

#include <stdatomic.h>

enum {
    CONTROL_SNAPSHOTS_MAX = 256, /* snapshots that the kernel references; further lookups fail with ENFILE */
    CONTROL_INO_WATCH = 1024,    /* the first of CONTROL_WATCHES_MAX inode numbers */
    CONTROL_INOS = CONTROL_INO_WATCH + CONTROL_WATCHES_MAX,
};

struct control_snapshot {
    char *text; /* NULL in a free entry */
    size_t len;
    uint64_t lookups;
    int64_t time_ns;
    uint64_t file; /* the inode number under which the directory lists the file */
};

struct control_files {
    char *config;       /* the contents of .kvfs/config; NULL means empty */
    uint64_t behind_ms; /* the replication lag that the replica last reported */
    bool has_behind_ms;
    unsigned next;
    /* The lookup counts in the journal, by inode number. They reserve an earlier daemon's numbers. */
    uint64_t lookups[CONTROL_INOS];
    struct control_snapshot snapshots[CONTROL_SNAPSHOTS_MAX];
    struct control_watches watches;
    struct outage_report outage;
};

void control_files_close(struct control_files *control);

/* Each of these functions handles the request and returns true, or returns false if it is not for a control file. */
bool control_files_lookup(struct kernel_request *req, uint64_t parent, const char *name);
bool control_files_forget(struct fs *fs, uint64_t ino, uint64_t lookups); /* sends no reply */
bool control_files_getattr(struct kernel_request *req, uint64_t ino);
bool control_files_read(struct kernel_request *req, uint64_t ino, size_t size, off_t offset);
bool control_files_readlink(struct kernel_request *req, uint64_t ino);
bool control_files_readdir(struct kernel_request *req, uint64_t ino, size_t size, off_t offset, bool plus);

#endif
