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
 * A further shard stops after FOLLOW, and `kv cluster add` does the rest.
 *
 * Once a node is in a cluster, the setting is only a seed: the node polls and reports its shard's membership. While the
 * cluster has too few sentinels (kvcore/topology/sentinel_count.h), the in-sync members without one take the right
 * column, in the order of their addresses. A removed member removes its own sentinel. No node removes another's,
 * because `kv cluster` adds a sentinel before it removes the one that it replaces.
 *
 * A plan depends only on the current reports, so a crash needs no recovery. No step discards keys or votes, and no
 * client is served until the sentinels monitor the shard.
 */
#ifndef KV_REPLICA_MEMBER_FORMATION_H
#define KV_REPLICA_MEMBER_FORMATION_H

#include "kvcore/topology/membership.h"

enum {
    FORMATION_LIST_BYTES = SHARD_MEMBERS_MAX * MEMBER_ADDRESS_BYTES,
    FORMATION_NODES_MAX = 2 * SHARD_MEMBERS_MAX, /* polled in one round; a larger cluster may get surplus sentinels */
};

/* A node's state, as it reports it to the other members. */
struct formation_report {
    char error[ERROR_TEXT_BYTES];        /* why there is no report; the other fields are then zero */
    char list[FORMATION_LIST_BYTES];     /* its shard's members if it is in a cluster; otherwise its setting */
    char setting[FORMATION_LIST_BYTES];  /* its setting `members` */
    char others[FORMATION_LIST_BYTES];   /* the nodes of its cluster's other shards, as far as they fit */
    uint64_t process;                    /* random for each start */
    uint64_t shard, cluster;             /* ids; 0 for none */
    char address[MEMBER_ADDRESS_BYTES];  /* its own address in the shard's membership, or "" */
    char primary[MEMBER_ADDRESS_BYTES];  /* likewise, the primary's */
    char sentinel[MEMBER_ADDRESS_BYTES]; /* "" if it hosts none */
    bool lacks_setting;                  /* it runs without `members`; `error` is set too */
    bool has_keys;
    bool is_expected; /* it is empty, and a shard polls it as a member, or has not had the time to */
    bool admits;      /* its last step was FORMATION_ADMIT */
    bool can_vote;    /* its sentinel is an acceptor */
    bool can_host;    /* it would start a missing sentinel */
    bool awaits_add;  /* it has first-shard = no */
};

struct formation {
    uint32_t count;       /* the members come first in `names` */
    uint32_t other_count; /* nodes of other shards follow, while a sentinel is missing */
    char names[FORMATION_NODES_MAX][MEMBER_ADDRESS_BYTES];
    struct formation_report reports[FORMATION_NODES_MAX]; /* the reply at each name */
    uint32_t wanted_sentinels;                            /* 0 unless one was missing when the round began */
    /* This node: */
    struct formation_report own;
    int sentinel_port;           /* as announced */
    const char *polling_primary; /* of a shard that polls this empty node as its member, or NULL */
    bool has_primary;
    bool is_removed;
    bool may_remove_sentinel;       /* `kv member remove` has had the time to replace this node's sentinel */
    bool has_unmanaged_shard;       /* its shard has sentinels that belong to no cluster */
    struct sentinel_list sentinels; /* as in the slot map */
    /* As this node's sentinel lists them, at the time of own.can_vote; empty until it has found the registers. */
    struct sentinel_list voters;
};

enum formation_action {
    FORMATION_WAIT,
    FORMATION_DONE,
    FORMATION_ADMIT,           /* accept replicas, the first of which creates the shard */
    FORMATION_FOLLOW,          /* join the shard of `primary` */
    FORMATION_BOOTSTRAP,       /* start a sentinel with new registers */
    FORMATION_START_SENTINEL,  /* start a sentinel for the registers of `sentinels` */
    FORMATION_ENROLL,          /* request from one of `sentinels` that this node's sentinel becomes an acceptor */
    FORMATION_REMOVE_SENTINEL, /* request from one of `sentinels` that it stops being one */
    FORMATION_SERVE,           /* the shard was set up without the setting, so serve it as before */
    FORMATION_ASSIGN,          /* store the first slot map unless there is one, and send the stored map to `primary` */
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

/* Adds nodes of another shard, given as in the slot map. Ignores those beyond FORMATION_NODES_MAX. */
void formation_add_others(struct formation *formation, const char *addresses);

bool formation_list_contains(const char *list, const char *address);

/* Returns whether the plan is FORMATION_SERVE, which needs no reports of other nodes. */
bool formation_is_unmanaged(const struct formation *formation);

void formation_plan(const struct formation *formation, struct formation_step *ret_step);

#endif
