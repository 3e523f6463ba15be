/* Shared by replica/member*.c. These functions run within a step, and use its time, member->now_ms. */
#ifndef KV_REPLICA_MEMBER_MEMBER_INTERNAL_H
#define KV_REPLICA_MEMBER_MEMBER_INTERNAL_H

#include "replica/member/member.h"

/* --- member.c --- */

void member_log(struct member *member, enum log_level level, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
uint64_t member_random(struct member *member);
struct member_status member_status(const struct member *member);
/* Sets member->blocked, and logs it if it is new. */
void member_set_blocked(struct member *member, const char *text);
/* Steps down, and forgets the shard's configuration until member_resume. */
void member_reset_shard(struct member *member);
void member_resume(struct member *member);
/* Carries out the shard's actions, and those that follow from them. */
void member_act(struct member *member, const struct shard_actions *actions);
/* As member_adopt. `lost`: acknowledged writes may be missing in the roster's epoch. */
void member_take_roster(struct member *member, const struct membership *membership, bool lost);
/* The register, or all members that matter, know no later configuration than this node. */
void member_confirm(struct member *member);
/* Promises this epoch, and saves the promise. False: it does not. */
bool member_promise(struct member *member, uint64_t epoch);
void member_read_register(struct member *member);
/* Must be repeated until the roster is later than `expected`. */
void member_swap_register(struct member *member, uint64_t expected, const struct membership *membership);
bool member_misses_register(const struct member *member);
void member_explain_register(const struct member *member, char ret_text[ERROR_TEXT_BYTES]);

/* --- member_identity.c --- */

void identity_start(struct member *member, bool is_file_copy);
/* Call each tick while identity.is_unverified. */
void identity_tick(struct member *member);
member_on_status member_identity_reply;
/* Does this roster list the member with an incarnation that only another copy of its disk can have had? */
bool identity_is_superseded_by(const struct member *member, const struct membership *membership);
/* Call before `roster` replaces the current one. */
void identity_take_roster(struct member *member, const struct membership *membership);
/* Puts the primary's new incarnation into a configuration that it proposes. */
void identity_propose(const struct member *member, struct shard_config *config);
/* Records that this member has acknowledged may be missing: begins a new incarnation. */
void identity_lose_log(struct member *member);
/* Call before the first record of an epoch is written. -errno: shard.conf could not be written. */
int identity_lead(struct member *member);
void identity_note_commit(struct member *member);

/* --- member_poll.c --- */

/* Does nothing if a poll is in progress. `epoch`: to promise, or 0. */
void poll_start(struct member *member, enum poll_kind kind, uint64_t epoch);
void poll_start_if_due(struct member *member);
/* If a promotion is waiting for the register, checks its progress. */
void promotion_advance(struct member *member);

/* --- member_switchover.c --- */

/* If a switchover is in progress, takes its next step. */
void switchover_advance(struct member *member);
void switchover_check_log(struct member *member, bool log_fails);

#endif
