/* One member of a shard: a primary and its replicas, as in PacificA (Lin, Yang, Zhang, Zhou, 2008). Pure: it is told
 * what has happened and at which time, and says what is to be done.
 *
 *                                       it is named by the configuration
 *      WAITS ──read a configuration──> FOLLOWS ──────────────────────────> LEADS
 *        │                                ^                                 │
 *        └─ nobody is served              └── another epoch, or another primary ┘
 *
 * THE CONFIGURATION names the primary of an epoch and the in-sync set: those members that have every acknowledged
 * change. It is a value in a register, changed by compare-and-swap on its version. While a change has no answer, it may
 * have happened: until the version has moved on, both configurations hold, which is the stricter of them each time.
 *
 * COMMITTED is what every member of the set has written and acknowledged in this epoch, the primary included. Answers
 * wait for that: those to changes, and those that tell of changes. A new primary takes nothing that it has inherited
 * for committed before the same is true of the first record of its own epoch, which it writes at once.
 *
 * LEASES. A primary answers reads only while each other member of the set has acknowledged a heartbeat that was sent
 * less than a lease ago. Who has acknowledged one promises no other epoch for a lease and the drift of clocks, and none
 * for as long after a start, since the process may have forgotten. So a primary that was cut off has stopped before
 * there is another one. A primary that has long been unable to take a failed member out asks for no lease any more, so
 * that the members which still hear it can help to replace it. Nor does one that hears no member: its link may be cut
 * in one direction.
 *
 * OUT AND BACK. A member that does not answer for silent_ms, or whose process has ended, is taken out of the set before
 * anything is acknowledged without it. It is taken back when it has all that is committed, and the first record of this
 * epoch.
 *
 * SLOW IS NOT DEAD. A member that receives or processes more bytes of a large record makes progress, although its log
 * does not grow. Writes wait for it up to SHARD_RECORD_MS for each record, and for longer only if min_in_sync requires
 * that member. While it cannot read heartbeats, it renews its promise by its own clock (shard_extend_promise), but
 * only if the primary had not timed out at its last tick: otherwise a replica that is always busy would block a
 * failover. Time in which the primary itself did not run is not counted against any member.
 *
 * TOO FAR. A member whose heartbeats return too late to keep a lease alive is removed from the set, or not admitted,
 * and follows without delaying any client. To prevent flapping, the limit for admission is stricter than that for
 * removal, and a member that was late must meet it for a hold time, which doubles with each relapse.
 *
 * DIFFERENT SETTINGS. Each member promises its own lease_ms and reports it with every acknowledgement. The primary
 * relies on the shorter of that and its own. The length is saved with the promised epoch, so a restart with a lower
 * setting does not shorten a promise.
 *
 * WHAT A CRASH DOES. A promise is on disk before it is answered. A process that was killed has lost nothing that it had
 * written. A machine that has restarted may have lost the end of its log, which cannot be told from a whole one: it
 * begins a new incarnation, and the set, which names incarnations, does not hold it any more.
 *
 * THE OWNER of a struct shard
 * - reads `now_ms` anew for each call, from a clock that never goes back and goes on while the machine sleeps
 *   (CLOCK_BOOTTIME). uv_now is old after a SIGSTOP, and uv_hrtime stands still in a suspended machine.
 * - reads the register after the start and every so often from then on. Nothing else tells a member that it is named.
 * - begins no epoch by itself, at a start neither: the log with the highest epoch counts as the most advanced.
 * - lets only nodes of this shard in: whoever acknowledges everything is taken into the set.
 *
 * The simulation (tests/sim/shard/test_shard.c) runs shards of this code with faults of every kind, and plants a fault
 * for each rule, which it has to find.
 */
#ifndef KV_REPLICA_SYNC_SHARD_H
#define KV_REPLICA_SYNC_SHARD_H

#include "kvcore/topology/member_status.h"

enum {
    /* The default and the minimum: versions without the setting promise and rely on this lease. */
    SHARD_LEASE_MS = REPLICA_TIMEOUT_MS_MIN,
    SHARD_SILENT_MS = REPLICA_TIMEOUT_MS_MIN,
    SHARD_HEARTBEAT_MS = 60, /* the owner sends a heartbeat at least this often */
    SHARD_STALL_MS = 100,    /* a longer gap between two ticks means that this process did not run */
    SHARD_HOLD_MS = 1000,    /* the first hold time of a late member */
    SHARD_HOLD_MS_MAX = 32000,
    SHARD_RECORD_MS = 5000, /* with the default times; see shard_scale_ms */
    SHARD_PARTED_MS = 50,
    SHARD_STUCK_MS = 1000, /* with the default times; see shard_scale_ms */
    SHARD_DRIFT = 8,       /* one clock may gain an eighth on another */
    SHARD_REPEAT_MS = 50,  /* a change of the configuration that has no answer */
};

/* The settings `primary-lease` and `replica-timeout`. Members may have different values. */
struct shard_times {
    int64_t lease_ms, silent_ms;
};

/* Scales a timeout that suits the default times to these. The result is never less than `default_ms`. */
int64_t shard_scale_ms(const struct shard_times *times, int64_t default_ms);

/* What a primary knows of another member. */
struct shard_peer {
    uint64_t node, incarnation; /* 0: it has not been heard of in this epoch */
    uint64_t matched;           /* its log and the primary's are equal up to this index, and it has written that */
    int64_t beat_ms;            /* when the primary sent the last heartbeat that it has acknowledged */
    int64_t heard_ms;           /* when it last had more than before, or everything */
    int64_t near_ms;            /* out of the set: when it first came near the end of the log; 0: it has not */
    int64_t lease_ms;           /* the lease that its promise covers; 0: the same as the primary's */
    uint64_t partial_bytes;     /* bytes that it has received or processed since `matched` last rose */
    /* The fields below are not part of an acknowledgement. */
    int64_t record_ms;     /* when `matched` last rose, or was the end of the log */
    int64_t round_trip_ms; /* the last one that was too long */
    int64_t late_ms;       /* since when every round trip has been too long; 0: the last one was not */
    int64_t slow_ms;       /* when it was last found too slow; 0: never */
    int64_t hold_ms;       /* it is admitted only this long after slow_ms */
    bool is_slow;          /* it was found too slow, and has not been admitted since */
};

struct shard {
    struct shard_times times;
    uint32_t min_in_sync; /* the setting; the owner sets it after shard_init */
    uint64_t node, incarnation;
    uint64_t promised;        /* no lower epoch is accepted; the owner has it on disk */
    struct log_position tail; /* the last record that write(2) has taken */
    uint64_t synced;          /* up to this index the log is safe from a loss of power */
    enum shard_role role;
    uint64_t epoch;      /* that it leads, or follows */
    uint64_t begun;      /* as a primary: the index of the epoch's first record */
    uint64_t committed;  /* up to this index; never falls within an epoch */
    bool proposes_first; /* set by the owner: it must change the configuration before it leads any epoch */
    struct shard_config config;
    struct shard_config wanted; /* asked of the register, and without an answer; version 0: nothing */
    int64_t wanted_ms;          /* when it was asked for last */
    int64_t guard_ms;           /* no other epoch is promised before this time */
    int64_t promised_lease_ms;  /* the longest lease that a promise may still cover; on disk, like `promised` */
    int64_t last_beat_ms;       /* as a replica: the last heartbeat, by the primary's clock; 0: it asked for no lease */
    int64_t last_beat_recv_ms;  /* when that heartbeat arrived */
    int64_t lease_request_ms;   /* when any heartbeat that asked for a lease last arrived */
    int64_t tick_ms;            /* the last call of shard_tick; 0: none */
    int64_t busy_until_ms;      /* as a primary: it promises no other epoch before this time (shard_busy) */
    struct shard_peer peers[SHARD_MEMBERS_MAX];
    uint32_t peer_count;
};

/* What is to be done, in this order. Zeroed: nothing. */
struct shard_todo {
    bool save;      /* shard->promised has to be on disk before anything else is done or answered */
    bool sync;      /* the log has to be synced, and shard_written told: a silent member stays in the set until then */
    bool step_down; /* it does not lead any more: whoever waits for an answer is sent to the new primary */
    bool lead;      /* it leads shard->epoch from now on: its first record is to be written, and shard_begun told */
    bool propose;   /* shard->wanted is to be asked of the register, on the version before it */
    bool committed; /* shard->committed has risen */
};

/* A process has started: `promised`, the end of its log and what of it is synced are as the disk has them. */
void shard_init(struct shard *shard, const struct shard_times *times, uint64_t node, uint64_t incarnation,
                uint64_t promised, struct log_position tail, uint64_t synced, int64_t now_ms);

/* Call after shard_init with the promised_lease_ms that is on disk; 0: none is recorded. */
void shard_restore_promise(struct shard *shard, int64_t promised_lease_ms, int64_t now_ms);

/* The register has this value: it was read, or is the answer to a change. Older values change nothing. */
void shard_configured(struct shard *shard, const struct shard_config *config, int64_t now_ms, struct shard_todo *todo);

/* --- as a primary --- */

/* The epoch's first record is written. To be told before anything else is, since that might end the epoch. */
void shard_begun(struct shard *shard, uint64_t index, int64_t now_ms, struct shard_todo *todo);
/* The log has grown by own records, or more of it is synced. */
void shard_written(struct shard *shard, uint64_t index, uint64_t synced, int64_t now_ms, struct shard_todo *todo);
/* Is a primary's change committed only when it is synced? */
bool shard_commits_synced(const struct shard *shard);

/* A member has acknowledged in the epoch `epoch` that it has all up to `matched`, and the heartbeat of `beat_ms`. */
void shard_acknowledged(struct shard *shard, uint64_t epoch, const struct shard_peer *peer, int64_t now_ms,
                        struct shard_todo *todo);
/* The connection to this member is gone. If it is not heard of again within SHARD_PARTED_MS, it counts as silent. */
void shard_parted(struct shard *shard, uint64_t node, int64_t now_ms);
/* A member has refused the epoch `epoch`, because it has promised a higher one. */
void shard_refused(struct shard *shard, uint64_t epoch, uint64_t promised, int64_t now_ms, struct shard_todo *todo);

/* Asks for a new version of the same configuration, since the owner has something else to say in it. Does nothing while
 * the configuration is being changed. */
void shard_renew(struct shard *shard, int64_t now_ms, struct shard_todo *todo);

/* What to send as the time of a heartbeat; 0: it asks for no lease. */
int64_t shard_beat_ms(const struct shard *shard, int64_t now_ms);

/* The primary is in the middle of one long request, and sends heartbeats without reading the acknowledgements. Its
 * lease may lapse, but it is alive, so it does not give up its epoch before it has had time to read them. Returns
 * the time for the heartbeat, like shard_beat_ms. */
int64_t shard_busy(struct shard *shard, int64_t now_ms);

/* If this member is kept out of the set because its round trip is too long, returns the value of lease_ms and silent_ms
 * that would admit it, and sets *ret_round_trip_ms. Otherwise returns 0. */
int64_t shard_required_ms(const struct shard *shard, uint64_t node, int64_t *ret_round_trip_ms);

/* Does the lease hold for a read that began before `now_ms`? The time is to be read from the clock after the request
 * has come. The answer also waits until shard->committed is not 0 and has reached the last change that the read saw. To
 * find nothing is to see a deletion. */
bool shard_may_read(const struct shard *shard, int64_t now_ms);

/* Hands over to a member that has everything. False: it does not, or the configuration is being changed. Under load no
 * member ever has everything, unless new changes are held back. Nobody serves until the register has answered. */
bool shard_hand_over(struct shard *shard, uint64_t node, int64_t now_ms, struct shard_todo *todo);

/* --- as a replica --- */

/* Records or a heartbeat have come from the primary of `epoch`. False: it is not to be heeded, and told
 * shard->promised. Else the message is acknowledged once its records are written and `save` is done: up to its last
 * record, not to the end of this log, which may go on with records that the primary does not have. */
bool shard_heeds(struct shard *shard, uint64_t epoch, int64_t beat_ms, int64_t now_ms, struct shard_todo *todo);
/* The replica is in the middle of a long operation and cannot read heartbeats. Renews its promise, and returns the
 * heartbeat to acknowledge: a time that the primary's clock has certainly reached. 0: there is no promise to renew, or
 * the primary had already timed out at the last tick. */
int64_t shard_extend_promise(struct shard *shard, int64_t now_ms);
/* The log ends here now: the primary's records are written, or own ones were given up for them. */
void shard_followed(struct shard *shard, struct log_position tail, uint64_t synced);

/* --- as either --- */

/* Somebody wants this member to refuse all lower epochs, so that another primary can be named. True: it does, once
 * `save` is done; the answer tells shard->tail and the incarnation. */
bool shard_promise(struct shard *shard, uint64_t epoch, int64_t now_ms, struct shard_todo *todo);

/* To be called every SHARD_TICK_MS: members that are silent, and members that are back. */
enum { SHARD_TICK_MS = 20 };
void shard_tick(struct shard *shard, int64_t now_ms, struct shard_todo *todo);

#endif
