/* What the files replica/membership*.c share. */
#ifndef KV_REPLICA_MEMBERSHIP_PARTS_H
#define KV_REPLICA_MEMBERSHIP_PARTS_H

#include "kvcore/base/clock.h"
#include "replica/membership.h"

static inline int64_t member_now_ms(void) { return clock_mono_ms(clock_system()); }

static inline bool member_leads(const struct membership *membership)
{
    return membership->is_member && membership->shard.role == SHARD_LEADS;
}

/* Do sentinels keep the roster? */
static inline bool member_is_watched(const struct membership *membership)
{
    return membership->is_member && membership->file.roster.home.registers_id;
}

static inline struct journal *member_journal(struct membership *membership)
{
    return engine_journal(membership->engine);
}

/* This node's number. */
static inline uint64_t member_id(const struct membership *membership)
{
    return membership->engine->loading.conf.node_id;
}

/* --- membership.c --- */

uint64_t member_next_incarnation(uint64_t before);
/* The address of the primary; "": none is known, or this node is it. */
const char *member_primary(const struct membership *membership);
/* The roster has changed: tells the store, for answers to clients. */
void member_name_all(struct membership *membership);
/* The end of what this node has of its shard's log. */
struct shard_place member_tail(const struct membership *membership);
/* Begins the shard's state anew: at the start, and when the log ends elsewhere. */
void member_begin(struct membership *membership);
/* One of the parts that the loop has used is closed. After the last one the membership may be freed. */
void member_part_closed(void *user);

/* Does it lead an epoch that has begun, and may it answer now? */
bool member_serves(const struct membership *membership);

/* HOST:PORT by which whoever is at the other end of this connection reaches this node. */
void member_address(const struct membership *membership, const struct conn *conn, char address[ROSTER_ADDRESS_BYTES]);
/* Sends the replicas what they lack. `beats`: also a heartbeat. */
void member_push(struct membership *membership, bool beats);

/* Carries out what the shard says. */
void member_act(struct membership *membership, const struct shard_todo *todo);
/* Takes over a roster that is later than the own one. `lost`: acknowledged changes may be missing in it. */
void member_adopt(struct membership *membership, const struct roster *roster, bool lost);
/* Makes this the roster, where no register has to be asked. Nothing happens if it cannot be saved. */
void member_establish(struct membership *membership, const struct roster *roster);
/* Promises this epoch, and has that on disk. False: it does not. */
bool member_promise(struct membership *membership, uint64_t epoch);
/* All who matter were asked, and know of no later configuration than this node does. */
void member_confirm(struct membership *membership);
/* -errno: nothing may be promised until it was saved. */
int member_save(struct membership *membership);
/* Makes this node, which belongs to no shard, the primary of one. */
int member_found(struct membership *membership, const char *address);
/* Makes this node ask HOST:PORT to let it in. `gives_up`: what it has is given up for a copy. */
int member_join(struct membership *membership, const char *address, bool gives_up, bool is_sub, char *why,
                size_t why_bytes);
/* This node leaves its shard, and goes on by itself. After an error it is a member still. */
int member_leave(struct membership *membership);

/* --- membership_follows.c --- */

/* How this node names itself: HOST:PORT, or ":PORT" where the other end is to fill in the host that it sees. */
void member_announce(const struct membership *membership, char address[ROSTER_ADDRESS_BYTES]);
/* Looks for the primary among the other members, unless that is being done. */
void member_seek(struct membership *membership);
void member_stop_following(struct membership *membership);

/* A node that serves nobody until it is let in tells its clients why it was not. */
void member_tell_joining(struct membership *membership);

/* --- membership_register.c --- */

/* To be called with each tick. */
void member_consult(struct membership *membership);
/* Each asks the sentinels, unless that is being done. The answer is adopted. A swap has to be repeated until the roster
 * is a later one than `expected`. */
void member_read_register(struct membership *membership);
void member_swap_register(struct membership *membership, uint64_t expected, const struct roster *roster);
/* Has it asked in vain for a while? member_explain_register says whom to start then. */
bool member_misses_register(const struct membership *membership);
void member_explain_register(const struct membership *membership, char text[ERROR_TEXT_BYTES]);
/* A sentinel has asked a question with this offer (struct question). */
void member_offered(struct membership *membership, const struct roster_home *offer);
/* The roster has got a home, or another one, or has none any more. */
void member_home_changed(struct membership *membership);

/* --- membership_serves.c --- */

/* What the server passes on to its service. */
void member_on_message(struct service *service, struct conn *conn, const struct message *message);
void member_on_conn_closed(struct service *service, struct conn *conn);

/* --- membership_calls_back.c --- */

/* Finds out whether this replica's certificate is right for its address, if that is due: feeder->refusal. */
void member_call_back(struct membership *membership, struct feeder *feeder, int64_t now_ms);

/* --- membership_rounds.c --- */

/* Asks all other members. Does nothing if a round is under way. */
void member_ask(struct membership *membership, enum round round, uint64_t epoch);
/* Sends the question to all other members of its roster, and waits for nobody. */
void member_tell_all(struct membership *membership, const struct question *question);
/* Looks how the promotion gets on that waits for the register, if any. */
void member_name_on(struct membership *membership);
/* Begins the round that is due, if any. */
void member_ask_if_due(struct membership *membership);
struct standing member_standing(const struct membership *membership);

/* --- membership_sight.c --- */

/* By the configuration and by the one that may have come about. */
uint32_t member_count_in_sync(const struct shard *shard);
/* Are there min_in_sync of them? If not, for long, the store refuses changes. */
bool member_are_enough(struct membership *membership);
/* Is what this primary reads the newest? If not, answers wait until it is, or until there is another primary. */
bool member_may_read(const struct membership *membership);
/* How long ago a replica last had everything; 0 at a primary. */
uint64_t member_behind_ms(const struct membership *membership);
/* Adds the section `replication`. */
void member_add_info(struct store_info_source *source, struct kv_fields *fields);

/* --- membership_orders.c --- */

/* Is a member of this node's shard at this address? */
bool member_is_at(const struct membership *membership, const char *address);

/* An operator's request has come. */
void member_ordered(struct membership *membership, struct conn *conn, const struct message *message);
/* Ends the request that waits, if any. `error` 0: `text` is the answer. */
void member_order_done(struct membership *membership, int error, const char *text);
/* Calls on_handed when a hand-over has ended. A node that is to stop first follows the new primary for a moment, which
 * then misses it at once when it goes, and makes no writer wait for it. */
void member_end_handed(struct membership *membership);
/* With sentinels, a primary whose disk is full or broken hands over. To be called with each tick. */
void member_mind_log(struct membership *membership);
/* Looks whether the hand-over that is under way can be done. */
void member_hand_on(struct membership *membership);

/* Appends the answer to a request, and has it sent. */
void member_reply(struct conn *conn, uint32_t id, struct kv_reply *reply);
void member_refuse(struct conn *conn, uint32_t id, int error, const char *format, ...)
    __attribute__((format(printf, 4, 5)));

#endif
