/* A deterministic simulator of one shard and its sentinels, in one process and under virtual time. A seed determines
 * the whole run.
 *
 *    clients and mounts ──> 2 to 5 nodes (replica/member/member.h) <──> 0 or 3 to 5 sentinels (monitor*.c, paxos*.c)
 *
 * The code named above is the real code, and makes every decision. Logs, disks, connections, clients and mounts are
 * models. A run has three phases:
 *
 * 1. Fault phase: the faults of shard_faults.c, on a network that delays, loses and duplicates messages. Clocks drift.
 * 2. Recovery phase: no faults. Within RECOVERY_MS, all nodes must be in sync and all clients must get replies. The
 *    operator acts only where the design requires manual action (shard_operator.c).
 * 3. Failover check: with default settings, one more fault and a time limit (shard_failover_checks.c,
 *    shard_progress_checks.c).
 *
 * Half of the seeds from SHARD_MEMBERS_SEED on simulate a store with the setting `members`. They add large records on
 * limited links, the removal and replacement of members (shard_members.c), rollbacks (shard_members_checks.c), and the
 * time that a node takes to load its data (shard_outage_checks.c).
 *
 * The seeds from SHARD_BUCKET_SEED up to twice that number add a real store and tier to each primary, and a bucket
 * (shard_bucket.h). A check of the bucket then replaces the third phase.
 *
 * Invariants, checked after each step (shard_checks.c):
 *
 * - An epoch has one primary, which starts only when no other primary has a lease.
 * - Every member of the in-sync set has all committed records.
 * - No reply and no mount's cache is older than an earlier reply.
 * - The register is linearizable.
 * - Committed writes may be lost only under a membership with CAUSE_UNCLEAN_FAILOVER. That cause is allowed only if
 *   every machine of the in-sync set has rebooted or been restored, or if no acknowledged write is lost.
 * - No node truncates a record that it has seen committed, and no old disk image is elected.
 * - With `members`, only an unclean failover shrinks the in-sync set below min-in-sync, and no removed member returns.
 *
 * Without an injected bug, each step of a node also ends with shard_check_invariants, which aborts the process.
 */
#ifndef KV_TESTS_SIM_SHARD_SHARD_SIM_H
#define KV_TESTS_SIM_SHARD_SHARD_SIM_H

#include <stdint.h>

/* Injected bugs. Each omits one rule of the protocol, either in a model or by altering the input of the real code, and
 * the simulator must detect each. The number is a seed that detects the bug; `simulate --bugs` prints new seeds.
 * A bug with the seed 0 is too rare for random faults, and a script in shard_scripts.c detects it.
 *
 * Two partial rules have no bug, because omitting them has no observable effect. "No node serves before it has read the
 * register" (start): a primary that trusted its saved membership would still need a new epoch, which takes a swap. "The
 * target has all records" (switchover): every in-sync member has all committed records, so nothing is lost.
 */
#define SHARD_BUG_LIST(X)                                                                                              \
    X(ANY_VERSION, "config changes", 3223, "a failover overwrites a configuration that it has not seen")               \
    X(FORGETS_SWAP, "config changes", 246, "a swap without a reply counts as failed")                                  \
    X(REPLIES_EARLY, "committed", 1, "a write is acknowledged before the last replica has it")                         \
    X(READS_EARLY, "committed", 1, "a read returns an uncommitted write")                                              \
    X(REPEATS_EARLY, "committed", 45, "a retried write is acknowledged immediately")                                   \
    X(COMMITS_BACKWARDS, "committed", 33, "the commit index falls back to one replica's position")                     \
    X(ALONE_UNSYNCED, "in-sync set", 338, "a primary without replicas acknowledges unsynced writes")                   \
    X(READMITS_EARLY, "in-sync set", 249, "a replica is readmitted before it has all committed records")               \
    X(READS_UNLEASED, "leases", 55, "a primary serves reads without a lease")                                          \
    X(OLD_CLOCK, "leases", 535, "a lease is checked against the time before a SIGSTOP")                                \
    X(PROMISES_EARLY, "leases", 6, "a replica promises another epoch while the primary has a lease")                   \
    X(PROMISES_AFTER_START, "leases", 183, "a replica promises another epoch right after its start")                   \
    X(FORGETS_PROMISE, "failover", 10, "a killed replica forgets its promise")                                         \
    X(ANY_MEMBER, "failover", 43, "a replica outside the in-sync set becomes primary")                                 \
    X(NO_PROMISE, "failover", 39, "a primary is elected without a promise")                                            \
    X(IGNORES_REJECTION, "failover", 78, "a primary keeps its epoch after a replica rejects it")                       \
    X(NO_LEASE_WAIT, "mounts", 5, "a new primary does not wait for the mounts")                                        \
    X(LEASE_BEFORE_SESSION, "mounts", 870, "a mount gets a lease before its session is committed")                     \
    X(TRUNCATES_ON_APPEND, "rejoining", 2, "a replica drops records because a message ends earlier")                   \
    X(KEEPS_INCARNATION, "incarnation", 20, "a machine that has lost the end of its log keeps its incarnation")        \
    X(RESUMES_EPOCH, "start", 25, "a restarted primary continues its epoch")                                           \
    X(SERVES_IN_SWITCHOVER, "switchover", 53, "a primary serves until its switchover is confirmed")                    \
    X(UNCLEAN_TOO_EARLY, "unclean failover", 3, "a truncated log is elected before all in-sync members are back")      \
    X(UNCLEAN_UNMARKED, "unclean failover", 20, "a truncated log is elected, and the failover is marked clean")        \
    X(ALONE_TOO_EARLY, "in-sync set", 6343,                                                                            \
      "a primary drops its last replica without reaching a majority of sentinels")                                     \
    X(SKIPS_ADDRESS_CHECK, "copies", 20, "a clone does not check for its original")                                    \
    X(TRUSTS_FILE_COPY, "copies", 56, "a file copy replaces the member at any address")                                \
    X(ACCEPTS_DUPLICATE, "copies", 1088, "a primary accepts a second replica with the same id")                        \
    X(KEEPS_INCARNATION_AT_START, "copies", 20, "a restart keeps the incarnation")                                     \
    X(OUTDATED_SHOWS_LOG, "copies", 404, "an outdated node offers its log in an election")                             \
    X(OUTDATED_PRIMARY_STAYS, "copies", 68, "a primary that lacks committed records stays primary")                    \
    X(DISCARDS_COMMITTED, "copies", 68, "a replica truncates committed records")                                       \
    X(ADMITS_FAR_MEMBER, "links", 9718, "a replica too slow for the lease stays in the in-sync set")                   \
    X(COUNTS_ONLY_RECORDS, "links", 57, "only a whole record counts as progress")                                      \
    X(EXPELS_CANDIDATES, "links", 66, "a primary removes its last replicas although its own network has failed")       \
    X(KEEPS_LOSSY_PRIMARY, "links", 474, "a primary with a lossy link does not switch over")                           \
    X(KEEPS_LOSSY_REPLICA, "links", 438, "a replica with a lossy link stays in the in-sync set")                       \
    X(LOAD_COUNTS_AS_LOSS, "links", 162, "the late replies of a busy primary count as packet loss")                    \
    X(AWAITS_EVERY_MEMBER, "power failure", 74, "members with synced logs wait for a machine that stays off")          \
    X(TRUSTS_UNSYNCED_LOG, "power failure", 338, "a failover skips a member although writes are not synced")           \
    X(NO_SEARCH, "addresses", 70, "members search for each other only at the membership's addresses")                  \
    X(GRANTS_UNSAVED, "disks", 11, "a member grants an epoch before its promise is on disk")                           \
    X(ACKS_UNSAVED, "disks", 11, "a replica acknowledges an epoch before its promise is on disk")                      \
    X(IGNORES_PROGRESS, "disks", 263, "a primary that waits for a slow disk is considered down")                       \
    X(DROPS_SAVING_REPLICA, "disks", 71, "a replica times out while it saves its promise")                             \
    X(KEEPS_HUNG_REPLICA, "disks", 23, "a replica with a hung disk stays in the in-sync set")                          \
    X(KEEPS_HUNG_PRIMARY, "disks", 1055, "a primary with a hung disk does not switch over")                            \
    X(ELECTS_FULL_DISK, "disks", 191, "an election ignores the health of the disks")                                   \
    X(ELECTS_UNSYNCED, "disks", 5615, "an election leaves a replica with an unsynced log alone in the set")            \
    X(PREEMPTS_SLOW_ROUND, "disks", 71, "a proposer does not wait for votes that are being saved")                     \
    X(CHANGES_QUORUM_AT_ONCE, "quorums", 2182, "a primary changes the voters or min-in-sync by itself")                \
    X(CHANGES_QUORUM_UNSAVED, "quorums", 3766, "the old quorum is dropped before it has saved the change")             \
    X(PROMOTES_BY_SETTING, "quorums", 8170, "a candidate relies on its own min-in-sync")                               \
    X(OVERTAKES_CANDIDATE, "quorums", 10138, "a primary passes a candidate's epoch without votes")                     \
    X(ELECTS_BY_OLD_QUORUM, "quorums", 0, "an election ignores the new voters during a joint change")                  \
    X(VOTES_UNVERIFIED, "copies", 0, "a node votes before it has checked for its original")                            \
    X(WAITS_FOR_BACKLOG, "members", 100692, "writes wait for a joining replica, however old its backlog is")           \
    X(SHRINKS_BELOW_MINIMUM, "members", 100068, "a primary shrinks the in-sync set below min-in-sync")                 \
    X(ACCEPTS_REMOVED, "members", 100092, "a primary accepts a member that was removed")                               \
    X(FAILS_OVER_BESIDE_LOAD, "members", 101004, "a failover makes the store wait for a member that is loading")       \
    X(RELOADS_UNAPPLIED, "members", 101061, "a replica reloads its store to drop records that it has not applied")     \
    X(KEEPS_SHORT_LEASE, "members", 100123, "the lease keeps lapsing while all members are slow")                      \
    X(OUTWAITS_STRETCH, "members", 100243, "a replica waits a quarter longer than a stretched lease requires")         \
    X(HIDES_DIVERGENCE, "rollbacks", 102732, "the health check passes beside a diverged member")                       \
    X(DELETES_UNCOMMITTED, "bucket", 1000000011, "an object is deleted before its release is committed")               \
    X(SKIPS_FIRST_COMMIT, "bucket", 0, "a new primary deletes before its first commit")                                \
    X(LISTS_UNLEASED, "bucket", 0, "a former primary ignores its lease and the owner")                                 \
    X(REUSES_OBJECT_IDS, "bucket", 1000000012, "each primary starts with the same object id")                          \
    X(IGNORES_UPLOAD_ERROR, "bucket", 1000000024, "a failed upload replaces the bytes in memory")                      \
    X(KEEPS_GARBAGE, "bucket", 1000000000, "a listing ignores the objects without a reference")                        \
    X(LISTS_ONCE, "bucket", 0, "a new primary omits the second listing")                                               \
    X(OWNER_LACKS_EPOCH, "bucket", 1000000000, "the owner does not record the primary's epoch")                        \
    X(REPLICA_CLAIMS, "bucket", 1000000000, "a replica makes itself the owner")                                        \
    X(REPLICA_KEEPS_TIER, "bucket", 1000000001, "a primary keeps its tier after it has stepped down")                  \
    X(GETS_LOCALLY, "register", 5, "a sentinel serves a get from its own vote")                                        \
    X(BREAKS_PROMISE, "register", 4, "an acceptor accepts a lower ballot than it has promised")                        \
    X(VOTES_UNSYNCED, "register", 148, "an acceptor replies before its vote is on disk")                               \
    X(KEEPS_ACCEPTOR_ID, "register", 100, "a sentinel that has lost its votes keeps its acceptor id")

enum shard_bug {
    SHARD_NO_BUG,
#define X(symbol, rule, seed, text) SHARD_##symbol,
    SHARD_BUG_LIST(X)
#undef X
        SHARD_BUGS
};

struct shard_bug_info {
    const char *symbol, *rule, *text;
    uint64_t seed;
};

/* The seed modulo SHARD_PROFILES selects a fault profile, which favours certain kinds of faults. */
enum {
    SHARD_PROFILE_MACHINES = 2,
    SHARD_PROFILE_NETWORK = 6,
    SHARD_PROFILE_DISKS = 8,
    SHARD_PROFILE_LINKS,
    SHARD_PROFILE_NO_SENTINELS,
    SHARD_PROFILE_SLOW_DISKS,
    SHARD_PROFILES
};

enum { SHARD_MEMBERS_SEED = 100000, SHARD_BUCKET_SEED = 1000000000 };

static inline bool shard_seed_has_bucket(uint64_t seed) { return seed / SHARD_BUCKET_SEED == 1; }

struct shard_counts {
    uint64_t virtual_ms, faults;
    uint64_t failovers, unclean_failovers; /* failovers by sentinels, and the unclean ones among them */
    uint64_t primaries;                    /* changes of primary, by failover or switchover */
    uint64_t replacements;                 /* sentinels replaced after losing their disk */
    uint64_t images, divergences; /* disks restored or cloned; replicas that diverged and needed the operator */
    uint64_t removals, new_members, joins, rollbacks; /* with `members`; joins are those over a limited link */
    uint64_t writes, reads, cached_reads;
    uint64_t uploads, fetches, deletions;
    uint64_t late_calls; /* requests for objects that took effect after their epoch */
    uint64_t single_failures, slowest_recovery_ms;
};

struct shard_result {
    char violation[200]; /* "" if there is none */
    struct shard_counts counts;
};

/* Runs one simulation. With `traces`, prints its history. */
void shard_sim_run(uint64_t seed, enum shard_bug bug, bool traces, struct shard_result *ret_result);

/* A fixed sequence of faults that replaces the fault phase. */
struct shard_script {
    const char *name;
    int sentinel_count;
    void (*run)(void);
    enum shard_bug detected_bug; /* the bug with the seed 0 that the script detects, if any */
    bool has_members;
};

extern const struct shard_script shard_scripts[]; /* ends with a zeroed entry */

/* Runs a script with default settings. The seed varies only the timing. */
void shard_sim_run_script(const struct shard_script *script, uint64_t seed, enum shard_bug bug,
                          struct shard_result *ret_result);

const struct shard_bug_info *shard_bug_info(enum shard_bug bug);

#endif
