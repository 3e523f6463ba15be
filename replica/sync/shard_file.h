/* shard.conf in the data directory: what a member of a shard must remember. docs/reference/formats.md has the bytes.
 *
 * The file has two halves, which are written in turn, each with a checksum. So a write that a loss of power has torn
 * leaves the half before, a save costs one sync, and it needs no room on a full disk. The commit position changes too
 * often for that. It is also written to the file's last sector, without a sync, and counts there until the next save.
 */
#ifndef KV_REPLICA_SYNC_SHARD_FILE_H
#define KV_REPLICA_SYNC_SHARD_FILE_H

#include "kvcore/os/disk.h"
#include "replica/sync/lineage.h"

#define SHARD_FILE_NAME "shard.conf"

/* member_identity.c explains these. The numbers are stored. */
enum disk_state { DISK_CURRENT, DISK_SUPERSEDED, DISK_OUTDATED };

enum { UNLISTED_MAX = 16 };

struct shard_file {
    uint64_t saves;       /* how often the file was saved: the higher of its two halves counts */
    uint64_t node;        /* whose file this is: a copied data directory has got another id, and is no member */
    uint64_t incarnation; /* shard.h */
    uint64_t promised;
    int64_t promised_lease_ms; /* shard.h; 0: not recorded, which means at most SHARD_LEASE_MS */
    bool is_foreign;           /* the data beside this file are another store's, until a copy replaces them */
    bool is_sub;               /* a sub-replica (sync_codec.h), which follows `source`, HOST:PORT */
    char source[ROSTER_ADDRESS_BYTES];
    struct membership membership;    /* the last that this member was told of */
    uint64_t next_incarnation;       /* drawn at a start, and not in use yet; 0: none */
    uint64_t unlisted[UNLISTED_MAX]; /* the last incarnations drawn after the one in `roster`, oldest first */
    uint32_t unlisted_count;
    enum disk_state state;
    struct log_position committed; /* the log is known to be committed up to this record */
    uint64_t forced_epoch; /* of the last `kv promote --force`, which may discard the records of earlier epochs */
    struct lineage lineage;
};

/* -ENOENT: the node belongs to no shard; -EBADMSG: the file is damaged; KV_VERSION: a newer kvfs wrote it; -errno. */
int shard_file_load(struct disk *disk, struct shard_file *ret_file);
/* What was saved is safely on disk when this returns. After an error either the old or the new is there. -errno. */
int shard_file_save(struct disk *disk, struct shard_file *file);
/* Writes only file->committed, and does not sync. -errno. */
int shard_file_save_committed(struct disk *disk, const struct shard_file *file);
/* The node leaves its shard. -errno. */
int shard_file_remove(struct disk *disk);

#endif
