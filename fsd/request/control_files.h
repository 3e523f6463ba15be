/* The mount's own files: .kvfs/stats and .kvfs/config in its root, "name: value" lines about the mount itself. They are
 * served here, without the store, so they can be read while the server is away. (And .kvfs/watch: control_watch.h.)
 *
 * The root's listing does not show .kvfs, and the store takes no key of that name there (EPERM), so .kvfs hides no key.
 * The files' inode numbers belong to ids with sequence 0, which the store never gives. Any request to the store that
 * names one of them is refused with EPERM (fs_submit): nothing in .kvfs can be changed.
 *
 * Programs open files on this mount without a message to this daemon, so the kernel reads through its cache, which must
 * not hold yesterday's text. So each lookup of a file makes a snapshot of its text under a new inode number, which
 * lives until the kernel forgets it. A program that has the file open reads one consistent text, of the length that
 * stat(2) says.
 */
#ifndef KV_FSD_REQUEST_CONTROL_FILES_H
#define KV_FSD_REQUEST_CONTROL_FILES_H

#include "fsd/request/control_watch.h"
#include "kvcore/rpc/request.h"

#ifndef FUSE_USE_VERSION
#define FUSE_USE_VERSION 312
#endif
#include <fuse_lowlevel.h>
#include <stdatomic.h>

enum {
    CONTROL_SNAPSHOTS_MAX = 256, /* texts that the kernel has not forgotten; beyond that a lookup fails with ENFILE */
    CONTROL_OPCODES = 64,        /* of FUSE, by number */
    CONTROL_INO_WATCH = 1024,    /* the first of CONTROL_WATCHES_MAX inode numbers */
};

struct control_snapshot {
    char *text; /* NULL: free */
    size_t len;
    uint64_t lookups;
    int64_t time_ns;
    bool config;
};

struct control_files {
    char *config; /* the text of .kvfs/config; NULL: empty */
    uint64_t calls[CONTROL_OPCODES];
    uint64_t requests;              /* to the store; to a server each is a round trip */
    uint64_t bytes_in;              /* from the kernel */
    atomic_uint_fast64_t bytes_out; /* to the kernel; the notifier's thread writes, too */
    uint64_t behind_ms;             /* how far the replica said it was behind ... */
    bool has_behind_ms;             /* ... if it said so */
    unsigned next;
    struct control_snapshot snapshots[CONTROL_SNAPSHOTS_MAX];
    struct control_watches watches;
};

void control_files_close(struct control_files *control);

/* Counts a message of the kernel. */
void control_files_count(struct control_files *control, unsigned opcode, size_t bytes);

/* Is this the inode number of a file in .kvfs, or of .kvfs itself? (1 is the root, which belongs to the store.) */
static inline bool control_files_has_ino(fuse_ino_t ino) { return ino > 1 && ino < 1 << 14; }

/* Does the request name .kvfs or something in it, which no store knows? */
bool control_files_has_target(const struct kv_request *request);

/* Each of these answers the request and returns true, or returns false if the inode is not one of ours. */
bool control_files_lookup(fuse_req_t req, fuse_ino_t parent, const char *name);
bool control_files_forget(fuse_req_t req, fuse_ino_t ino, uint64_t lookups); /* answers nothing */
bool control_files_getattr(fuse_req_t req, fuse_ino_t ino);
bool control_files_read(fuse_req_t req, fuse_ino_t ino, size_t size, off_t offset);
bool control_files_readdir(fuse_req_t req, fuse_ino_t ino, size_t size, off_t offset, bool plus);
bool control_files_getxattr(fuse_req_t req, fuse_ino_t ino);
bool control_files_listxattr(fuse_req_t req, fuse_ino_t ino, size_t size);

#endif
