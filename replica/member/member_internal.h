/* Internal functions shared by the files that implement member.h. They run while the member handles one event, and use
 * that event's time, member->now_ms.
 */
#ifndef KV_REPLICA_MEMBER_MEMBER_INTERNAL_H
#define KV_REPLICA_MEMBER_MEMBER_INTERNAL_H

#include "replica/member/member.h"

/* --- member_status.c --- */

void member_log(struct member *member, enum log_level level, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
uint64_t member_random(struct member *member);
struct member_status member_get_status(const struct member *member);
/* Sets member->blocked_reason, and logs the reason if it is new. */
void member_set_blocked(struct member *member, const char *text);
bool member_is_register_unreachable(const struct member *member);
void member_explain_register(const struct member *member, char ret_text[ERROR_TEXT_BYTES]);
/* Returns whether the register is reachable, and is still writing this version. */
bool member_awaits_register(const struct member *member, uint64_t version);

/* --- member_invariants.c --- */

/* Runs in member_begin_save, which the host calls after each step. */
void member_check_invariants(const struct member *member);

/* --- member_links.c --- */

struct link_reply links_handle_report(struct member *member, const struct link_ratings *report);
/* Returns whether the sentinels reach that member much better than this one. */
bool links_is_better(const struct member *member, uint64_t node);
/* Call this before shard_tick. */
void links_tick(struct member *member);

/* --- member_synced.c --- */

/* Reports the primary's member_synced_version, and the end of its log at that time. */
void synced_set_goal(struct member *member, uint64_t version, uint64_t end);
void synced_tick(struct member *member);

/* --- member_register.c --- */

void member_read_register(struct member *member);
/* Sends a compare-and-swap. Repeat the call until the membership's version is above `expected`. */
void member_swap_register(struct member *member, uint64_t expected, const struct membership *membership);
/* Reads the register when that is due, and reports if the shard is blocked because the register is unreachable. */
void member_tick_register(struct member *member);

/* --- member_config.c --- */

/* Steps down, and forgets the shard's configuration until member_resume. */
void member_reset_shard(struct member *member);
void member_resume(struct member *member);
/* Performs the shard's actions, and any further actions that they cause. */
void member_run_actions(struct member *member, const struct shard_actions *actions);
/* Like member_adopt. `may_lose_writes` is true if acknowledged writes may be missing in the membership's epoch. */
void member_install_membership(struct member *member, const struct membership *membership, bool may_lose_writes);
/* Puts the current configuration into effect, once the register or a poll has shown that there is no newer one. */
void member_confirm(struct member *member);
/* Promises this epoch. Returns false if the member cannot promise it, or has not saved the promise yet. */
bool member_promise(struct member *member, uint64_t epoch);
/* Passes a new membership on to the host and the shard. */
void member_publish(struct member *member, const struct membership *before, struct shard_actions *next);
/* Returns whether a replica's address has changed or a member is gone. */
bool member_is_membership_stale(const struct member *member);
/* Returns whether this primary's next membership would have other quorums. */
bool member_is_quorum_stale(const struct member *member);
/* Undoes member_forget, because the node has connected again. */
void member_cancel_forget(struct member *member, uint64_t node);
void member_log_sentinel_group(struct member *member);
/* Reinitializes the shard state, at a start and after the log was truncated or replaced. */
void member_restart_shard(struct member *member, const struct member_log *log);

/* --- member_save.c --- */

/* Schedules a save for which nothing waits. */
void member_save_soon(struct member *member);
/* Saves this membership in place of the current one, unless another is staged already. */
void member_stage(struct member *member, const struct membership *membership);
void member_unstage(struct member *member);

/* --- member_identity.c --- */

void identity_start(struct member *member, bool is_file_copy);
/* Call this every tick while identity.is_unverified. */
void identity_tick(struct member *member);
member_on_status member_identity_reply;
/* Returns whether `membership` lists this member with an incarnation that only another copy of its disk can have
 * had. */
bool identity_is_superseded_by(const struct member *member, const struct membership *membership);
/* Updates the incarnation and the disk state. Call this before `membership` replaces the current one. */
void identity_check_membership(struct member *member, const struct membership *membership);
/* Puts the primary's new incarnation into a configuration that it proposes. */
void identity_propose(const struct member *member, struct shard_config *config);
/* Begins a new incarnation, because records that this member has acknowledged may be missing. */
void identity_lose_log(struct member *member);
/* Call this before writing the first record of an epoch. May set member->unsaved. */
void identity_record_takeover(struct member *member);
void identity_record_commit(struct member *member);

/* --- member_poll.c --- */

/* Starts a poll, unless one is in progress. `epoch` is the epoch that the members should promise, or 0. */
void poll_start(struct member *member, enum poll_kind kind, uint64_t epoch);
void poll_start_if_due(struct member *member);
/* If a promotion is waiting for the register or for a save, checks its progress. */
void promotion_advance(struct member *member);

/* --- member_vote.c --- */

/* Votes for the candidate if that is allowed. Returns true once the vote is saved. */
bool vote_grant(struct member *member, uint64_t epoch, uint64_t candidate);
/* Returns the epoch for which this node is a candidate, or 0. */
uint64_t vote_own_epoch(const struct member *member);
/* Returns whether the primary can reach this epoch without further votes. */
bool vote_allows_epoch(const struct member *member, uint64_t epoch);
/* The remaining functions use the replies of the poll that has just ended. */
uint64_t vote_highest_promise(const struct member *member);
/* Returns whether a recent candidate should get more time to finish. */
bool vote_awaits_promotion(struct member *member);
/* Returns whether the primary may begin an epoch above all promises. If that needs votes, becomes a candidate. */
bool vote_claim_epoch(struct member *member, const struct membership *latest);

/* --- member_switchover.c --- */

/* If a switchover is in progress, takes its next step. */
void switchover_advance(struct member *member);
void switchover_check_disk(struct member *member, bool log_fails);
/* Starts a switchover to the best replica for which links_is_better holds. Returns false if it cannot. */
bool switchover_to_better_link(struct member *member);

#endif
