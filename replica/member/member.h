/* Every decision that a node makes as a member of a shard. Pure: each step takes an event and the time, and there is no
 * socket, file or clock here. replication.h runs it in kvcored, and tests/sim runs the same code under virtual time.
 *
 *   member.c              the roster, and the actions of shard.h
 *   member_poll.c         polls of the other members: at a start, before a removal, for a promotion
 *   member_switchover.c   a planned change of primary
 *   member_addresses.c        corrects the addresses of members that have moved
 *   member_identity.c     clones, restored disks, and committed records that must not be discarded
 *   member_progress.c     heartbeats during a long operation
 *   register_client.h     the sentinels' register
 *
 * Effects go through struct member_host, as in sentinel/paxos/paxos.h, and not into a list of actions: the next
 * decision often depends on whether shard.conf or the first record of an epoch could be written.
 *
 * WITHOUT SENTINELS the primary owns the configuration. It saves each change in its shard.conf and sends it to the
 * others. Before it removes a member from the in-sync set it polls all members, because it may have been replaced while
 * it was paused or partitioned. A restarted primary polls them first (election.h). Once a second it polls the members
 * that are not connected, in case an operator has promoted one.
 *
 * WITH SENTINELS their register owns the configuration, and they elect a new primary. Members still exchange rosters,
 * but only versions that the register has held. To enroll a shard, a sentinel invites the serving primary, which saves
 * one last version by itself that names the new home. The sentinels copy that version into the register.
 */
#ifndef KV_REPLICA_MEMBER_MEMBER_H
#define KV_REPLICA_MEMBER_MEMBER_H

#include "kvcore/base/log.h"
#include "replica/member/peer_search.h"
#include "replica/member/register_client.h"
#include "replica/sync/election.h"
#include "replica/sync/shard.h"
#include "replica/sync/shard_file.h"
#include "replica/sync/sync_codec.h"

#define MEMBER_DIVERGED_TEXT                                                                                           \
    "the replica has committed records that the primary lacks; an old disk may have been restored. To keep them, "     \
    "stop the "                                                                                                        \
    "primary and run `kv promote --force` at the replica. To discard them, run `kv replicaof --force PRIMARY` there"

struct member;

/* Reports the outcome of a status request. `status` NULL: the request failed. */
typedef void member_on_status(struct member *member, const struct member_status *status, int64_t now_ms);

/* A replica that is connected to this node. The strings are borrowed until the step returns. */
struct member_replica {
    const char *address;
    const char *obstacle; /* why it cannot take over; "": it can */
    bool
        is_unconfirmed; /* it is the target of a switchover, and has not been reached at its address since that began */
    uint32_t priority;
    struct ack ack; /* the last one */
    int64_t ack_ms;
};

/* No function here calls a step of the member. */
struct member_host {
    /* Writes member->file, and syncs it. -errno. */
    int (*save)(struct member_host *host);
    /* Writes member->file.committed, without a sync. */
    void (*save_committed)(struct member_host *host);
    /* Gives a data directory that was copied file by file the id member->file.node again. -errno. */
    int (*restore_id)(struct member_host *host);
    /* Ends the process with this error. */
    void (*stop)(struct member_host *host, const char *text);
    /* Starts to sync the log; member_log_grew reports the result. */
    void (*sync)(struct member_host *host);
    /* Stops following, and writes the first record of member->shard.epoch. `lost`: acknowledged writes may be missing
     * before that record. -errno. */
    int (*lead)(struct member_host *host, bool lost, uint64_t *ret_index);
    /* Makes the store read-only, and disconnects its clients. */
    void (*step_down)(struct member_host *host);
    void (*roster_changed)(struct member_host *host);
    /* Sends a heartbeat, and any new roster, to the connected replicas. */
    void (*heartbeat)(struct member_host *host);
    /* While clients are paused, the server reads no requests, but still sends replies. */
    void (*pause_clients)(struct member_host *host, bool paused);
    /* Sends a status request. on_status may be NULL. False: it could not be sent. */
    bool (*query)(struct member_host *host, const char *address, const struct status_request *request,
                  uint32_t timeout_ms, member_on_status *on_status);
    /* Reads the register, or replaces version `expected` by `value` if that is not NULL. member_register_reply reports
     * the outcome. False: the call could not be sent. */
    bool (*call_register)(struct member_host *host, uint32_t sentinel, uint64_t expected,
                          const struct membership *value);
    /* The promotion or switchover has ended. With `error` 0 and no `text`, this node was promoted. */
    void (*admin_done)(struct member_host *host, int error, const char *text);
    void (*log)(struct member_host *host, enum log_level level, const char *text);

    bool (*is_loading)(const struct member_host *host);     /* the end of the log is not known meanwhile */
    bool (*has_primary)(const struct member_host *host);    /* a primary has accepted this node's connection */
    uint64_t (*last_write)(const struct member_host *host); /* index of the last write that this process executed */
    bool (*find_replica)(const struct member_host *host, uint64_t node, struct member_replica *ret_replica);
};

struct member_options {
    const char *announce; /* HOST:PORT at which others reach this node; NULL or "": the address that they see */
    int port;             /* on which the server listens; 0: on none */
    uint32_t min_in_sync;
    uint32_t priority; /* as in struct member_status */
    struct shard_times times;
};

/* What the log on disk holds. */
struct member_log {
    struct log_position tail;
    uint64_t synced;
    bool is_whole; /* no record that was ever written is missing */
};

enum poll_kind { POLL_NONE, POLL_START, POLL_PROMOTION, POLL_PROMISES, POLL_ROSTER, POLL_REMOVAL };

struct member_poll {
    enum poll_kind kind;
    struct member_status replies[SHARD_MEMBERS_MAX]; /* [0]: this node's own status */
    size_t reply_count, in_flight;
    int64_t due_ms;                 /* of the next periodic poll */
    uint64_t cleared;               /* no member knows a configuration later than the one before this version */
    uint64_t refused;               /* a replica has promised this epoch to another node */
    uint64_t promise_seen;          /* the highest epoch of a promotion that a start has heard of, ... */
    int64_t promise_seen_ms;        /* ... and when */
    char awaited[ERROR_TEXT_BYTES]; /* the members that the start is waiting for, as last logged */
};

struct member_promotion {
    bool is_due;      /* an operator has asked for it, and the next poll decides */
    bool is_swapping; /* `result` is being proposed to the register */
    bool forced;
    bool releases; /* the shard also leaves its sentinels */
    int64_t deadline_ms;
    struct election_result result;
    uint64_t expected; /* the version that `result` replaces */
};

struct member_switchover {
    uint64_t target; /* 0: none is in progress */
    int64_t start_ms, deadline_ms;
    bool is_drained;           /* all writes were committed at the last check */
    uint64_t stepped_down;     /* this node has stepped down, and waits for a version after this one; 0: it has not */
    int64_t log_failed_ms;     /* when the log began to fail; 0: never */
    int64_t log_switchover_ms; /* when the last switchover for that reason began; 0: never */
};

struct member_identity {
    bool is_unverified; /* this node may be a copy of a member, and takes no part in the shard yet */
    bool is_file_copy, is_clone;
    char address[ROSTER_ADDRESS_BYTES]; /* where the original would be */
    bool in_flight;                     /* a status request to that address is */
    bool is_stale;                      /* ... but was sent before the check last began */
    bool next_is_from_disk;             /* file.next_incarnation was drawn by an earlier start */
    bool is_retry;
    int64_t sent_ms, due_ms;
    bool was_at_own_address;       /* this process has replied at an address that its roster had for it */
    uint64_t start_epoch;          /* of the roster on disk */
    bool has_taken_over;           /* this node has led one or more epochs in a row, up to now */
    struct log_position inherited; /* the end of its log before those */
    bool committed_is_unsaved;
};

/* The values of beat_ms to send during a long operation. */
struct member_heartbeats {
    int64_t to_replicas_ms; /* 0: the heartbeat asks for no lease */
    int64_t to_primary_ms;  /* 0: no acknowledgement is sent */
};

struct member {
    struct member_host *host;
    struct member_options options;
    uint64_t process; /* as in struct member_status */
    bool in_shard;    /* `shard` is valid */
    struct shard_file file;
    struct shard shard;
    bool unsaved;        /* shard.conf could not be written: nothing is promised or acknowledged until it has been */
    bool rejects_writes; /* fewer than min_in_sync members have been in sync for a while */
    char blocked[ERROR_TEXT_BYTES]; /* why this node serves no client; "": no reason is known */
    struct register_client register_client;
    struct member_identity identity;
    struct member_poll poll;
    struct member_promotion promotion;
    struct member_switchover switchover;
    /* The fields below are private. */
    int64_t now_ms;         /* of the current step */
    int64_t wall_offset_ms; /* the wall clock at the start, minus now_ms then */
    uint64_t random;
    unsigned ticks;
    int64_t progress_ms;   /* when heartbeats were last sent from within a long operation */
    uint64_t corrected_in; /* the version of the roster in which this node last corrected an address */
    bool lost;             /* the next epoch begins without some acknowledged writes */
    bool lead_failed;      /* the epoch's first record could not be written yet */
    int64_t short_ms;      /* since when fewer than min_in_sync members are in sync; 0: enough are */
};

/* Times are by the clock that shard.h requires. `wall_ms`: since 1970. `seed`: a random number. */
void member_init(struct member *member, struct member_host *host, const struct member_options *options, uint64_t seed,
                 int64_t wall_ms, int64_t now_ms);

/* --- entering and leaving a shard --- */

/* The process has started with member->file as it is on disk. `is_file_copy`: the directory was copied. */
void member_start(struct member *member, const struct member_log *log, bool is_file_copy, int64_t now_ms);
/* Makes this node the primary of a new shard. -errno: shard.conf could not be written. */
int member_bootstrap(struct member *member, uint64_t node, const char *address, const struct member_log *log,
                     int64_t now_ms);
/* A new incarnation, above `before`. */
uint64_t member_next_incarnation(const struct member *member, uint64_t before, int64_t now_ms);
/* A primary has accepted this node, whose member->file was prepared for joining. -errno, as for member_bootstrap. */
int member_join(struct member *member, const struct membership *membership, const struct member_log *log,
                int64_t now_ms);
/* Forgets the shard. The owner has removed shard.conf. */
void member_leave(struct member *member);
/* Saves member->file. -errno. */
int member_save(struct member *member);

/* --- steps --- */

/* Call every SHARD_TICK_MS. `log_fails`: the log has rejected a write since the last tick. */
void member_tick(struct member *member, bool log_fails, int64_t now_ms);
/* Call every SHARD_TICK_MS, and then send the search's probes. */
void member_find_moved(struct member *member, struct peer_search *search, int64_t now_ms);
/* A long operation has made progress. True: heartbeats are due. May interrupt another step, and has no effect on the
 * host. */
bool member_progress(struct member *member, int64_t now_ms, struct member_heartbeats *ret_heartbeats);
/* More of a primary's log is written or synced. */
void member_log_grew(struct member *member, uint64_t index, uint64_t synced, int64_t now_ms);
/* A full sync is about to replace the log. */
void member_log_replaced(struct member *member, int64_t now_ms);
/* The store was loaded again after a truncation or a full sync. */
void member_log_reloaded(struct member *member, const struct member_log *log, int64_t now_ms);
/* Adopts a roster of this shard if it is later than the current one. */
void member_adopt(struct member *member, const struct membership *membership, int64_t now_ms);

/* A node of this shard asks to follow. Returns why it is rejected; NULL: it is not. */
const char *member_check_follower(struct member *member, const struct sync_request *replica, int64_t now_ms);
/* The primary's reply to this member's `follow`. Returns why the member does not follow; NULL: it does. If that changes
 * member->file.incarnation, the owner sends `follow` again. */
const char *member_accept_primary(struct member *member, const struct sync_reply *sync_reply, int64_t now_ms);
/* A message from a primary. Sets the epoch and the promise in *ret_ack. False: ignore the rest of the message. */
bool member_accept_feed(struct member *member, const struct append *append, int64_t now_ms, struct ack *ret_ack);
/* The records of that message are written, shard_set_tail was called, and its roster is adopted. */
void member_followed(struct member *member, const struct append *append);
/* An acknowledgement from a replica that is not a sub-replica. */
void member_acknowledged(struct member *member, const struct sync_request *replica, const struct ack *ack,
                         int64_t now_ms);
/* A status request from a member or a sentinel. */
void member_status_request(struct member *member, const struct status_request *request, int64_t now_ms,
                           struct member_status *ret_status);
void member_register_reply(struct member *member, const struct register_reply *reply, int64_t now_ms);

/* --- admin commands; host->admin_done reports the end of each --- */

/* Why this node cannot be promoted, or (`releases`) take its shard away from the sentinels; NULL: it may try. The text
 * may be written to `buffer`. */
const char *member_check_promotion(const struct member *member, bool releases, int64_t now_ms,
                                   char buffer[ERROR_TEXT_BYTES]);
void member_promote(struct member *member, bool forced, bool releases, int64_t now_ms);
/* Starts a switchover to `node`; 0: to the best replica. False: there is no such replica that could take over. */
bool member_switch_over(struct member *member, uint64_t node, int64_t now_ms);
/* Lets this replica discard committed records that its primary lacks. -errno: shard.conf could not be written. */
int member_allow_truncation(struct member *member);
/* Sends the question to all other members of its roster, and ignores the replies. */
void member_broadcast(struct member *member, uint64_t self, const struct status_request *request);

/* --- queries --- */

static inline bool member_leads(const struct member *member)
{
    return member->in_shard && member->shard.role == ROLE_PRIMARY;
}

/* Do sentinels keep the roster? */
static inline bool member_is_watched(const struct member *member)
{
    return member->in_shard && member->file.membership.group.registers_id;
}

static inline bool member_is_promoting(const struct member *member)
{
    return member->promotion.is_due || member->promotion.is_swapping || member->poll.kind == POLL_PROMOTION ||
           member->poll.kind == POLL_PROMISES;
}

/* May a connection to the primary stay, which was made with this incarnation? */
static inline bool member_may_follow(const struct member *member, uint64_t incarnation)
{
    return !member->identity.is_unverified && incarnation == member->file.incarnation;
}

/* Is this primary's state the newest? If not, replies wait until it is, or until there is another primary. */
bool member_may_read(const struct member *member, int64_t now_ms);
/* Does this node lead an epoch that has begun, and may it reply now? */
bool member_serves(const struct member *member, int64_t now_ms);
/* Does this node serve as the primary, or follow one? */
bool member_has_primary(const struct member *member, int64_t now_ms);
/* The members that are in sync by both the current and the proposed configuration. */
uint32_t member_count_in_sync(const struct member *member);
/* The index up to which a primary may release replies; 0: none. `minor_end`: store_minor_end. */
uint64_t member_releasable(const struct member *member, uint64_t minor_end);
/* The index up to which every in-sync member has synced its log. `synced`: this node's own. */
uint64_t member_synced_by_all(const struct member *member, uint64_t synced);

#endif
