/* Verifies the files of a data directory for `kv check`, and writes a repaired copy. Never modifies the original
 * files. */
#ifndef KV_CLI_CMD_CHECK_H
#define KV_CLI_CMD_CHECK_H

#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/corruption.h"

enum check_kind {
    CHECK_OTHER,
    CHECK_SEGMENT,
    CHECK_SNAPSHOT,
    CHECK_NODECONF,
    CHECK_CUT,       /* cut-*.aof: records that were truncated from the log */
    CHECK_FULL_SYNC, /* copy-*.rdb: a full-sync snapshot that replaces the store at the next start */
};

/* The result of checking one file. */
struct check_file {
    enum check_kind kind;
    uint64_t bytes;
    uint64_t epoch;
    uint64_t first_index, last_index; /* segment: range of its records; snapshot: last_index is its index */
    uint64_t count;                   /* number of records or inodes */
    uint64_t node_id;                 /* node.conf: the node's id */
    uint64_t valid_bytes;             /* segment: offset after its last valid frame */
    bool is_torn; /* segment: the tail is incomplete, and nothing shows that the missing part was synced */
    struct log_corruption damage; /* its text is not empty if the file is torn or corrupt */
};

/* Checks one file. Returns 0 if it is valid or merely torn, -EBADMSG if it is corrupt, KV_VERSION if it has a newer
 * format, or -errno or -ENOMEM on failure. */
int check_file(struct disk *disk, const char *name, struct log_progress *progress, struct check_file *ret_file);

/* Finds the full-sync snapshot (copy-*.rdb) that will replace the store at the next start. Leaves `name` unchanged if
 * there is none. Returns -errno on failure. */
int check_find_full_sync(struct disk *disk, char name[LOG_NAME_BYTES]);

/* Copies the first `length` bytes of a file and syncs the copy. Returns -errno or -ENOMEM on failure. */
int check_copy(struct disk *from, const char *name, struct disk *to, const char *to_name, uint64_t length);

/* Copies everything that a store needs to start: the newest valid snapshot, the log after it up to the first
 * corruption, and node.conf. Returns -ENODATA if nothing can be recovered, or -errno or -ENOMEM on failure. */
int check_repair(struct disk *from, struct disk *to);

#endif
