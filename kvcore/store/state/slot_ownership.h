/* The persistent cluster state of a shard: its slot map, the stage of its slot migration, and its cross-shard renames.
 * Does no I/O.
 *
 * The state changes only through ownership records, each stored as the value of an EFFECT_SLOT_OWNERSHIP, so the
 * primary, its replicas and recovery agree on it. The slot_ownership_put functions encode a record, and
 * slot_ownership_apply applies one. docs/dev/formats.md has the encoding.
 *
 * The map and the migration stage determine how requests for the migrating slots are handled:
 *
 *   source   NONE ──────────────────> FROZEN ───┐
 *            served                   parked    ├──> a map without the migration: NONE, and the owner serves them
 *   target   NONE ──> IMPORTING ────> IMPORTED ─┘
 *            redirected to the source parked
 *
 * Version offset: inodes keep their versions when they come from another shard, and versions must never decrease. A
 * shard's versions therefore exceed its log indexes by an offset, which grows when inodes are imported. Rejected:
 * letting the index jump, which needs a new epoch, and so a membership change, for each renamed file.
 *
 * A pin keeps a directory in place until the next slot map, which either has it as a spread directory or never will.
 *
 * A cross-shard rename (rename_source.h) logs an intent at the source and a commit record at the target.
 */
#ifndef KV_STORE_STATE_SLOT_OWNERSHIP_H
#define KV_STORE_STATE_SLOT_OWNERSHIP_H

#include "kvcore/rpc/request.h"
#include "kvcore/topology/slot_map.h"

/* These values are stored on disk. */
enum migration_stage { STAGE_NONE, STAGE_FROZEN, STAGE_IMPORTING, STAGE_IMPORTED };

/* A cross-shard rename in progress, at the source. */
struct rename_intent {
    uint64_t number;    /* increases with each intent */
    uint64_t low_water; /* lowest number among the open intents for the same target when this one was logged */
    uint64_t id;
    uint32_t to;
    struct kv_ref target; /* the new name; struct slot_ownership owns its bytes */
    bool is_link;         /* the request is a `link` of an unlinked file */
    bool noreplace, keeps_limits, wants_post_op_attrs;
    /* the target checks this user's permission for the new name; "" if no check is needed */
    char user[USER_NAME_BYTES];
    uint64_t session, message; /* identify the request; `session` is 0 unless the session is resumable */
    /* id of the session, resumable or not, on the node that started the rename; not stored */
    uint64_t caller;
    bool keeps_dir;              /* the request has the option `hold` (transient_dirs.h); not stored */
    uint64_t readable_promotion; /* shard_runtime.promotions + 1 while rename_source_is_readable; not stored */
};

/* The target's decision on another shard's intent. It is kept even after that shard is removed from the cluster,
 * because a delayed message may still arrive. */
struct commit_record {
    uint32_t from;
    uint64_t number;
    int error;         /* 0 if the file was accepted */
    bool is_low_water; /* not a decision: `number` is the lowest intent number still accepted from that shard */
};

/* A large file that this shard has partly received. It stays unlinked and invisible until the commit record is
 * logged. */
struct incoming_file {
    uint32_t from;
    uint64_t number, id;
    /* progress, valid only while shard_runtime.promotions equals `promotion`; not stored */
    uint64_t promotion, position;
    /* when the rename is aborted unless more data arrives; 0 just after data has arrived; not stored */
    int64_t deadline_ms;
};

/* A shard's part of the root or of a spread directory, judged by the slots of spread_subtree_slots. */
struct spread_part {
    bool is_held;      /* the shard owns one of those slots, and so has a copy of the directory */
    bool is_whole;     /* it owns all of them */
    bool is_migrating; /* one of them is in the shard's migration */
};

struct inode;

/* A zeroed struct describes a store that is not in a cluster. */
struct slot_ownership {
    struct slot_map *map; /* NULL if the shard is not in a cluster */
    uint32_t number;
    enum migration_stage stage;
    uint64_t since;            /* version of the map in which the shard last gained or lost slots */
    uint64_t join_version;     /* the shard's own version when it joined the cluster */
    uint64_t version_offset;   /* kept when the shard leaves its cluster */
    uint64_t renames_received; /* number of files accepted from other shards */
    struct rename_intent *intents;
    uint32_t intent_count;
    struct commit_record *commits;
    size_t commit_count;
    struct incoming_file *incomings;
    size_t incoming_count;
    uint64_t pins[SPREAD_DIRS_MAX]; /* ids of the directories that were pinned under this version of the map */
    uint32_t pin_count;
    /* Derived from the fields above: */
    const struct map_migration *migration; /* the migration that involves this shard, or NULL */
    struct slot_set owned;
    struct slot_set open;    /* slots that are owned and not frozen */
    struct slot_set waiting; /* slots that are frozen or imported; their requests are parked */
    struct spread_part root_part, parts[SPREAD_DIRS_MAX]; /* in the order of map->spreads */
    bool is_only_shard;                                   /* the cluster has one shard, and all slots are open */
    uint64_t spread_changes; /* incremented whenever the list of spread directories changes; not stored */
    uint64_t generation;     /* incremented whenever a parked request may be able to continue; not stored */
};

void slot_ownership_close(struct slot_ownership *ownership);

/* Applies one record. Returns -EBADMSG or -ENOMEM on failure, leaving the state unchanged. */
int slot_ownership_apply(struct slot_ownership *ownership, struct bytes record);

/* Each slot_ownership_put function appends one record to `out`, and returns -ENOMEM on failure. */

/* Sets the encoded slot map and the shard's number in it. An empty map means that the shard leaves the cluster.
 * `version` is the shard's own current version. */
int slot_ownership_put_map(struct buf *out, uint32_t number, uint64_t version, struct bytes map);
/* `version_offset`, here and in slot_ownership_put_commit, is the minimum offset from now on. */
int slot_ownership_put_stage(struct buf *out, enum migration_stage stage, uint64_t version_offset);
int slot_ownership_put_pin(struct buf *out, uint64_t id);
/* Changes no state. Notes the key that a renamed directory has, or had, on the other shard (history.h). */
int slot_ownership_put_other_key(struct buf *out, const struct slot_ownership *ownership, struct bytes key);
/* Returns the key in such a record, or an empty string for any other record. */
struct bytes slot_ownership_other_key(struct bytes record);
int slot_ownership_put_intent(struct buf *out, const struct rename_intent *intent);
int slot_ownership_put_intent_end(struct buf *out, uint64_t number);
int slot_ownership_put_incoming(struct buf *out, const struct incoming_file *incoming);
/* Applying the record also drops the source shard's commit records below `low_water`. */
int slot_ownership_put_commit(struct buf *out, const struct commit_record *commit, uint64_t low_water,
                              uint64_t version_offset);

/* Writes the state as the first part of a snapshot's metadata; `out` must be empty. Writes nothing if the shard has
 * never been in a cluster. Returns -ENOMEM on failure. */
int slot_ownership_save(const struct slot_ownership *ownership, struct buf *out);
/* Consumes the output of slot_ownership_save from the front of `metadata`, into a zeroed struct. Returns -EBADMSG or
 * -ENOMEM on failure. */
int slot_ownership_load(struct slot_ownership *ownership, struct bytes *metadata);

/* `dir` must come from the shard's current map. */
static inline struct spread_part slot_ownership_part(const struct slot_ownership *ownership,
                                                     const struct spread_dir *dir)
{
    return dir == &spread_root ? ownership->root_part : ownership->parts[dir - ownership->map->spreads.dirs];
}

/* Returns whether the shard owns the slot of the directory's own name. The root's is slot 0. */
static inline bool slot_ownership_has_name(const struct slot_ownership *ownership, const struct spread_dir *dir)
{
    return slot_set_has(&ownership->owned, slot_map_key_slot(ownership->map, dir->key));
}

/* Returns whether the slot of the directory's own name is in the shard's migration, in either direction. */
static inline bool slot_ownership_migrates_name(const struct slot_ownership *ownership, const struct spread_dir *dir)
{
    return ownership->migration &&
           slot_set_has(&ownership->migration->slots, slot_map_key_slot(ownership->map, dir->key));
}

/* Returns whether the directory is the root, is spread, or has a pin. It must then keep its key. */
bool slot_ownership_is_pinned(const struct slot_ownership *ownership, uint64_t id);

/* The lookup functions return NULL if there is no match. A result is valid until the next record is applied. */
const struct rename_intent *slot_ownership_intent(const struct slot_ownership *ownership, uint64_t number);
const struct rename_intent *slot_ownership_intent_for(const struct slot_ownership *ownership, uint64_t id);
/* Returns the intent for this inode or for a directory above it. */
const struct rename_intent *slot_ownership_intent_covering(const struct slot_ownership *ownership,
                                                           const struct inode *inode);
struct incoming_file *slot_ownership_incoming(const struct slot_ownership *ownership, uint32_t from, uint64_t number);
bool slot_ownership_is_incoming(const struct slot_ownership *ownership, uint64_t id);
/* Returns the commit record for this intent, or the low-water entry if the number is below the low-water mark. */
const struct commit_record *slot_ownership_commit(const struct slot_ownership *ownership, uint32_t from,
                                                  uint64_t number);

/* Encode and decode a request's inode reference, within a record or a message. The decoded name points into the
 * input. */
int ref_encode(struct buf *out, const struct kv_ref *ref);
struct kv_ref ref_decode(struct decode *decode);

#endif
