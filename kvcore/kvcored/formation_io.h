/* Implements the setting `members`: exchanges reports with the listed nodes, and performs the steps that
 * replica/member/formation.h plans. A report is the reply to a `duty` query with the argument "members".
 */
#ifndef KV_KVCORED_FORMATION_IO_H
#define KV_KVCORED_FORMATION_IO_H

#include "kvcore/kvcored/config.h"
#include "kvcore/kvcored/removal_io.h"
#include "replica/host/replication.h"
#include "replica/member/formation.h"
#include "sentinel/hosted_sentinel.h"

struct formation_query {
    struct formation_io *io;
    struct formation_report *report;
};

struct formation_io {
    struct service service;          /* must be first; passes other requests to the hosted sentinel */
    char name[MEMBER_ADDRESS_BYTES]; /* this node's entry in the list, which it announces; "" while unknown */
    /* The fields below are private. */
    const struct config *config;
    struct replication *replication;
    struct hosted_sentinel *sentinel;
    struct removal_io removal;
    struct formation formation;
    struct formation_step step;
    struct formation_query queries[FORMATION_NODES_MAX];
    struct sentinel_group group; /* of this node's sentinel */
    uv_timer_t timer;
    unsigned pending_queries, enroll_attempts;
    unsigned probed;                           /* the member whose sentinel is pinged; see probe_sentinel */
    char probed_address[MEMBER_ADDRESS_BYTES]; /* "" unless a ping is in flight */
    char probe_error[ERROR_TEXT_BYTES];
    char last_step[ERROR_TEXT_BYTES];
    int64_t start_ms, step_ms; /* when the data was loaded, and when last_step or was_blocked changed */
    int64_t log_due_ms;
    int64_t primary_ms; /* when this node last had a primary; 0 if never */
    bool is_unmanaged;  /* FORMATION_SERVE was planned, and the node has not joined a cluster since */
    bool was_blocked, was_in_cluster;
};

/* Borrows all arguments. Afterwards io->service can be given to the server. */
void formation_io_open(struct formation_io *io, const struct config *config, struct replication *replication,
                       struct hosted_sentinel *sentinel);

/* Applies min-in-sync, which `members` does not affect in a shard that was set up without it. Accepts a zeroed `io`. */
void formation_io_apply_min_in_sync(struct formation_io *io);

/* Returns whether the setting has no effect, because the shard was set up without it. */
bool formation_io_is_unmanaged(const struct formation_io *io);

/* Both functions accept a zeroed `io`. Start after replication_start, and close before replication_close. */
void formation_io_start(struct formation_io *io);
void formation_io_close(struct formation_io *io);

#endif
