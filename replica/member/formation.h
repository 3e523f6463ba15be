/* Decides how a node with the setting `members` forms a store, or rejoins one. No I/O: kvcore/kvcored/formation_io.h
 * queries every listed member, calls formation_plan, performs the step, and repeats.
 *
 * The steps are those of `kv cluster create`, but each node performs its own:
 *
 *     first member                                     other members
 *     ADMIT       all are reachable and empty   ─────> FOLLOW
 *     BOOTSTRAP   all are in the shard          ─────> START_SENTINEL, ENROLL
 *     ASSIGN      all sentinels vote
 *
 * A node that has lost its disk takes the right column, even if it is the first member. Its sentinel has a new acceptor
 * id, and replaces the lost one by a Paxos reconfiguration, which needs a majority of the previous acceptors.
 *
 * A plan depends only on the current reports, so a crash needs no recovery. No step discards keys or votes, and no
 * client is served until the sentinels monitor the shard.
 */
#ifndef KV_REPLICA_MEMBER_FORMATION_H
#define KV_REPLICA_MEMBER_FORMATION_H

#include "kvcore/topology/membership.h"

enum { FORMATION_LIST_BYTES = SHARD_MEMBERS_MAX * MEMBER_ADDRESS_BYTES };

/* A node's state, as it reports it to the other members. */
struct formation_report {
    char error[ERROR_TEXT_BYTES];        /* why there is no report; the other fields are then zero */
    char list[FORMATION_LIST_BYTES];     /* its setting `members` */
    uint64_t process;                    /* random for each start */
    uint64_t shard, cluster;             /* ids; 0 for none */
    char address[MEMBER_ADDRESS_BYTES];  /* its own address in the shard's membership, or "" */
    char primary[MEMBER_ADDRESS_BYTES];  /* likewise, the primary's */
    char sentinel[MEMBER_ADDRESS_BYTES]; /* "" if it hosts none */
    bool has_keys;
    bool is_expected; /* it is empty, and a shard polls it as a member, or has not had the time to */
    bool admits;      /* its last step was FORMATION_ADMIT */
    bool can_vote;    /* its sentinel is an acceptor */
};

struct formation {
    uint32_t count;
    char names[SHARD_MEMBERS_MAX][MEMBER_ADDRESS_BYTES];
    struct formation_report reports[SHARD_MEMBERS_MAX]; /* the reply at each name */
    /* This node: */
    struct formation_report own;
    int sentinel_port; /* as announced */
    bool has_primary;
    /* The cluster's sentinels. Before the node is in a cluster: those that its own sentinel lists. */
    struct sentinel_list sentinels;
};

enum formation_action {
    FORMATION_WAIT,
    FORMATION_DONE,
    FORMATION_ADMIT,          /* accept replicas, the first of which creates the shard */
    FORMATION_FOLLOW,         /* join the shard of `primary` */
    FORMATION_BOOTSTRAP,      /* start a sentinel with new registers */
    FORMATION_START_SENTINEL, /* start a sentinel for the registers of `sentinels` */
    FORMATION_ENROLL,         /* request from one of `sentinels` that this node's sentinel becomes an acceptor */
    FORMATION_ASSIGN,         /* store the first slot map unless there is one, and send the stored map to `primary` */
};

struct formation_step {
    enum formation_action action;
    const char *name;    /* this node's entry in the list; NULL while that is unknown */
    const char *primary; /* borrowed from the formation, like `name` */
    struct sentinel_list sentinels;
    char text[ERROR_TEXT_BYTES]; /* describes the step, or the reason to wait */
};

/* `list` has at most SHARD_MEMBERS_MAX addresses as HOST:PORT, separated by commas. */
void formation_init(struct formation *formation, const char *list, int sentinel_port);

bool formation_list_contains(const char *list, const char *address);

void formation_plan(const struct formation *formation, struct formation_step *ret_step);

#endif
