/* A shard and its sentinels in one process under virtual time. All of it comes from one seed.
 *
 *   clients and mounts ──> 3 to 5 nodes (replica/member/member.h) <──> 0 or 3 to 5 sentinels (sentinel/monitor*.c, paxos*.c)
 *
 * The code named above is the product's, and makes every decision. Its hosts are models: logs, disks, connections,
 * clients and mounts. Each world has three parts:
 *
 *   STORM   the faults of shard_faults.c, on a network that delays, loses and repeats messages; clocks drift
 *   CALM    no faults: within SETTLE_MS all nodes are in sync and all clients get replies. An operator acts only where
 *           the product asks for one (shard_operator.c)
 *   TRIAL   with default settings, one more fault and a time limit (shard_failover_checks.c)
 *
 * CHECKED after each step (shard_checks.c): an epoch has one primary, which begins when no other has a lease; every
 * member of the in-sync set has all that is committed; no answer and no mount's cache is older than what was answered
 * before; the register is linearizable. Committed changes may be lost only where the roster says
 * CAUSE_UNCLEAN_FAILOVER, and it may say so only when each machine of the set has restarted or been restored. No node
 * truncates a record that it knows is committed, and no old disk image is elected.
 */
#ifndef KV_TESTS_SIM_SHARD_SHARD_SIM_H
#define KV_TESTS_SIM_SHARD_SHARD_SIM_H

#include <stdbool.h>
#include <stdint.h>

/* Each flaw leaves out one rule, in the code around the product's or in what that is told. The simulation has to find
 * all of them. The number is a seed that does; `simulate --flaws` prints new ones.
 *
 * Two parts of rules have no flaw, since nothing can be observed without them. "Nobody serves before it has read the
 * register" (start): a primary that went by its saved roster would still need a new epoch, which is a swap. "Names a
 * member that has everything" (hand-over): any member of the set has all that is committed, so nothing is lost.
 */
#define SHARD_FLAW_LIST(X)                                                                                             \
    X(ANY_VERSION, "1 changes", 1349, "a failover changes a configuration that it has not acted on")                   \
    X(FORGETS_SWAP, "1 changes", 50, "a swap without an answer counts as failed")                                      \
    X(ANSWERS_EARLY, "2 committed", 1, "a change is answered before the last replica has it")                          \
    X(READS_EARLY, "2 committed", 1, "a read tells of a change that is not committed")                                 \
    X(REPEATS_EARLY, "2 committed", 86, "a change that is sent again is answered at once")                             \
    X(COMMITS_BACKWARDS, "2 committed", 108, "the commit index goes back to what one replica has")                     \
    X(ALONE_UNSYNCED, "3 out and back", 310, "a primary without replicas acknowledges what is not synced")             \
    X(BACK_EARLY, "3 out and back", 108, "a replica is taken back before it has all that is committed")                \
    X(READS_UNLEASED, "4 leases", 51, "a primary answers reads without a lease")                                       \
    X(OLD_CLOCK, "4 leases", 51, "a lease is checked by the time of before a SIGSTOP")                                 \
    X(PROMISES_AT_ONCE, "4 leases", 6, "a replica promises another epoch while the primary has a lease")               \
    X(PROMISES_AFTER_START, "4 leases", 3, "a replica promises another epoch right after its start")                   \
    X(FORGETS_PROMISE, "5 failover", 32834, "a replica that is killed forgets what it has promised")                   \
    X(ANY_MEMBER, "5 failover", 29, "a replica out of the set becomes primary")                                        \
    X(NO_PROMISE, "5 failover", 3, "a primary is named without a promise")                                             \
    X(IGNORES_REFUSAL, "5 failover", 182, "a primary that is refused for a promise keeps its epoch")                   \
    X(NO_TERM_WAIT, "6 mounts", 38, "a new primary does not wait for the mounts")                                      \
    X(LEASE_BEFORE_SESSION, "6 mounts", 479, "a mount gets a lease before its session is committed")                   \
    X(GOES_BACK, "7 coming back", 2, "a replica drops records because a message ends earlier")                         \
    X(KEEPS_INCARNATION, "8 incarnation", 8, "a machine that has lost the end of its log keeps its incarnation")       \
    X(RESUMES_EPOCH, "9 start", 34, "a primary that is started again goes on in its epoch")                            \
    X(SERVES_HANDING_OVER, "10 hand-over", 49, "a primary serves until it hears that it has handed over")              \
    X(SALVAGES_EARLY, "11 all lost", 25, "a cut log is named before all of the set are back")                          \
    X(SALVAGES_SILENTLY, "11 all lost", 52, "a cut log is named, and the roster does not say so")                      \
    X(ALONE_AT_ONCE, "3 out and back", 754,                                                                            \
      "a primary drops its last replica without hearing a majority of sentinels")                                      \
    X(SKIPS_ADDRESS_CHECK, "12 copies", 107, "a clone does not look for its original")                                 \
    X(TRUSTS_FILE_COPY, "12 copies", 74, "a file copy replaces the member at any address")                             \
    X(ACCEPTS_TWIN, "12 copies", 162, "a primary accepts a second replica with the same id")                           \
    X(KEEPS_INCARNATION_AT_START, "12 copies", 63, "a restart keeps the incarnation")                                  \
    X(OUTDATED_SHOWS_LOG, "12 copies", 96, "an outdated node offers its log in an election")                           \
    X(OUTDATED_PRIMARY_STAYS, "12 copies", 118, "a primary that lacks committed records goes on")                      \
    X(DISCARDS_COMMITTED, "12 copies", 118, "a replica truncates committed records")                                   \
    X(ADMITS_FAR_MEMBER, "13 links", 197, "a replica too far for the lease stays in the set")                          \
    X(COUNTS_ONLY_RECORDS, "13 links", 9, "only a whole record counts as progress")                                    \
    X(NO_SEARCH, "14 addresses", 21, "members look for each other only at the addresses of the roster")                \
    X(GETS_LOCALLY, "register", 5, "a sentinel answers a get from its own vote")                                       \
    X(BREAKS_PROMISE, "register", 26, "an acceptor accepts a lower ballot than it has promised")                       \
    X(VOTES_UNSYNCED, "register", 158, "an acceptor answers before its vote is on disk")                               \
    X(KEEPS_ACCEPTOR_ID, "register", 4, "a sentinel that has lost its votes stays the same member")

enum shard_flaw {
    SHARD_SOUND,
#define X(symbol, rule, seed, text) SHARD_##symbol,
    SHARD_FLAW_LIST(X)
#undef X
        SHARD_FLAWS
};

struct shard_flaw_info {
    const char *symbol, *rule, *text;
    uint64_t seed;
};

/* Worlds whose seeds are equal modulo this favour the same kinds of faults. */
enum { SHARD_THEME_DISKS = 8, SHARD_THEME_LINKS, SHARD_THEME_NO_SENTINELS, SHARD_THEMES };

struct shard_counts {
    uint64_t virtual_ms, faults;
    uint64_t failovers, salvages; /* rosters of sentinels that name a primary; those of them that allow a loss */
    uint64_t primaries;           /* changes of primary: by failover or by hand-over */
    uint64_t replacements;        /* of sentinels that have lost their disk */
    uint64_t images, divergences; /* disks restored or cloned; replicas that kept committed records for an operator */
    uint64_t writes, reads, cached_reads;
    uint64_t trials, slowest_trial_ms;
};

struct shard_result {
    char violation[200]; /* "": none */
    struct shard_counts counts;
};

/* Runs one world. With `tells` its history is printed. */
void shard_world_run(uint64_t seed, enum shard_flaw flaw, bool tells, struct shard_result *ret_result);

const struct shard_flaw_info *shard_flaw_info(enum shard_flaw flaw);

#endif
