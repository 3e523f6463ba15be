/* The membership of a shard: its configuration (replica/sync/shard.h) plus the addresses of its members and sentinels.
 * Members and sentinels exchange it in the encoding defined here. No I/O.
 */
#ifndef KV_TOPOLOGY_MEMBERSHIP_H
#define KV_TOPOLOGY_MEMBERSHIP_H

#include "kvcore/base/buf.h"
#include "kvcore/base/varint.h"
#include "kvcore/topology/register_value.h"

enum { SHARD_MEMBERS_MAX = 16 };

/* A position in a shard's log: the record `index`, written in `epoch`. Two logs that contain the same position are
 * identical up to that position. */
struct log_position {
    uint64_t epoch, index;
};

/* Returns whether a log that ends at `a` is more up to date than one that ends at `b`. */
static inline bool log_position_is_after(struct log_position a, struct log_position b)
{
    return a.epoch != b.epoch ? a.epoch > b.epoch : a.index > b.index;
}

struct shard_member {
    uint64_t node; /* the node's id; never 0 */
    /* Increases whenever records that the member has acknowledged may have been lost: after each reboot of its host,
     * and when its log is corrupted or removed. */
    uint64_t incarnation;
    bool in_sync;
};

/* Why an epoch began. The numbers are stored on disk. */
enum epoch_cause {
    CAUSE_RESTART,    /* the same primary continues: after its restart, or because a member promised a higher epoch */
    CAUSE_SWITCHOVER, /* a planned change of primary */
    CAUSE_FAILOVER,   /* the old primary failed, and a member with every acknowledged write was elected */
    CAUSE_UNCLEAN_FAILOVER, /* a failover after which acknowledged writes may be missing */
};

struct shard_config {
    uint64_t version; /* 0 for an empty configuration */
    uint64_t epoch;
    uint64_t primary; /* the primary's id; it is always in sync */
    uint32_t count;
    struct shard_member members[SHARD_MEMBERS_MAX];
    enum epoch_cause cause; /* why this epoch began */
    uint64_t old_primary;   /* the primary of the previous epoch; 0 if there was none */
};

/* Returns the member with this id, or NULL. */
const struct shard_member *shard_config_find(const struct shard_config *config, uint64_t node);

uint32_t shard_config_count_in_sync(const struct shard_config *config);

struct sentinel_list {
    uint32_t count;
    char addresses[SENTINELS_MAX][MEMBER_ADDRESS_BYTES]; /* HOST:PORT */
};

/* The sentinels that monitor a shard, and the name of the register in which they store its membership. */
struct sentinel_group {
    uint64_t registers_id; /* 0 if no sentinels monitor the shard; the primary then owns the membership */
    /* the first version of the membership that names this group; the primary wrote that version */
    uint64_t since;
    char name[REGISTER_NAME_BYTES];
    struct sentinel_list sentinels;
};

/* Each write needs `size` of the voters (replica/sync/quorum.h). Zeroed means none. */
struct quorum {
    uint32_t voters; /* bit i stands for config.members[i] */
    uint32_t size;
};

struct membership {
    uint64_t shard; /* the shard's random id; 0 for no shard */
    struct shard_config config;
    char addresses[SHARD_MEMBERS_MAX][MEMBER_ADDRESS_BYTES]; /* HOST:PORT of config.members[i] */
    struct sentinel_group group;
    struct quorum quorum, next_quorum; /* only without sentinels; next_quorum only during a change */
};

/* Returns the address of a member (borrowed), or "" if there is no such member. */
const char *membership_address(const struct membership *membership, uint64_t node);
/* Writes the addresses separated by ", ", truncated to fit. */
void sentinel_list_format(const struct sentinel_list *list, char *ret_text, size_t text_bytes);
bool sentinel_list_contains(const struct sentinel_list *list, const char *address);
/* Returns whether the lists have the same addresses in the same order. */
bool sentinel_list_equal(const struct sentinel_list *a, const struct sentinel_list *b);
/* Sets a member's address. An unknown node is first added as an out-of-sync member. Returns false if that would exceed
 * SHARD_MEMBERS_MAX. */
bool membership_set_address(struct membership *membership, uint64_t node, uint64_t incarnation, const char *address);
/* Clears the address of a member, which marks it as having left the shard. */
void membership_clear_address(struct membership *membership, uint64_t node);
/* Removes a member, if present. */
void membership_remove(struct membership *membership, uint64_t node);

/* Turns the membership into its next version, a tombstone that belongs to no shard. Stored in a register, a tombstone
 * fences the former members and allows another shard to enroll. */
static inline void membership_make_tombstone(struct membership *membership)
{
    membership->shard = 0;
    membership->config.version++;
}

/* Replaces the configuration with a newer one. Members that remain keep their addresses. */
void membership_set_config(struct membership *membership, const struct shard_config *config);

/* Returns whether `a` is newer than `b`. Epochs are compared first: without a register, an operator can promote a new
 * primary while the old one is still changing the in-sync set. */
static inline bool shard_config_is_newer(const struct shard_config *a, const struct shard_config *b)
{
    return a->epoch != b->epoch ? a->epoch > b->epoch : a->version > b->version;
}

/* Returns the version for a configuration that an election creates in `epoch`. The version is high enough that an old
 * primary, which keeps incrementing an earlier version, does not reach it within its own epoch. */
uint64_t shard_config_next_version(const struct shard_config *before, uint64_t epoch);

/* Appends to `out`. Returns -ENOMEM on failure. */
int membership_encode(struct buf *out, const struct membership *membership);
/* Sets decode->bad if the bytes are not a valid membership. */
void membership_decode(struct decode *decode, struct membership *ret_membership);
/* The same two functions for the quorums. Earlier releases lack them, so they follow the older fields of a message. */
int membership_encode_quorums(struct buf *out, const struct membership *membership);
void membership_decode_quorums(struct decode *decode, struct membership *membership);
/* The same two functions for a sentinel group alone. */
int sentinel_group_encode(struct buf *out, const struct sentinel_group *group);
void sentinel_group_decode(struct decode *decode, struct sentinel_group *ret_group);
/* Encodes a membership as a register value, which borrows from the initially empty buffer `bytes`. Returns -ENOMEM on
 * failure. */
int membership_to_value(const struct membership *membership, uint64_t request, struct buf *bytes,
                        struct register_value *ret_value);
/* Decodes a register value. An empty register yields a zeroed membership. Returns -EPROTO if the value is invalid. */
int membership_from_value(const struct register_value *value, struct membership *ret_membership);
/* Reads the epoch, then the index. */
struct log_position log_position_decode(struct decode *decode);

#endif
