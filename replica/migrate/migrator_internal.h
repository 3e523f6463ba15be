/* Internal state and functions shared by the files that implement migrator.h. */
#ifndef KV_REPLICA_MIGRATE_MIGRATOR_INTERNAL_H
#define KV_REPLICA_MIGRATE_MIGRATOR_INTERNAL_H

#include "kvcore/store/migrate/migrate_msg.h"
#include "replica/migrate/migrator.h"

enum {
    MIGRATOR_POLL_MS = 1,   /* polling interval while waiting for a sync or for recalls */
    MIGRATOR_RETRY_MS = 10, /* delay after a message has failed */
};

enum migration_phase {
    MIGRATION_NONE,
    MIGRATION_SENDING,
    MIGRATION_RECALLING,
    MIGRATION_FROZEN,
    MIGRATION_DELIVERING,
    MIGRATION_COMMITTING,
    MIGRATION_CANCELLING
};

/* A sequence of messages to another shard, of which at most one is in flight. */
struct pending_rpc {
    uint64_t tag;     /* tag of the message in flight; 0 for none */
    int64_t retry_ms; /* no message is sent before this time */
};

/* The slot migration of which this shard is the source. */
struct migration {
    uint64_t number; /* 0 if there is no migration */
    enum migration_phase phase;
    uint32_t to;
    uint64_t run;
    struct exporter *exporter;
    struct pending_rpc rpc;
    bool has_replied;     /* the target has replied, so it has the slot map */
    bool has_expired;     /* RECALLING: the store may still contain expired inodes */
    struct wait *recalls; /* NULL if no recall is outstanding */
    bool is_last;         /* the message in flight is the last batch */
    int64_t sent_ms;      /* when the last batch was sent */
    uint64_t batch_bytes; /* how much the link delivers in half of the maximum freeze time */
    uint64_t frozen_index;
    int64_t frozen_ms;
    int64_t since_ms;                      /* when the current phase began */
    int64_t progress_ms;                   /* when the target last accepted data, or there was nothing to send */
    char last_error[ERROR_TEXT_BYTES / 2]; /* the target's last error */
};

/* The progress of one cross-shard rename, that is, of one open intent. */
struct rename_state {
    uint64_t number;   /* the intent's number; 0 if this entry is free */
    uint64_t index;    /* the intent is durable once the log is synced up to this index */
    uint64_t position; /* the migration stream no longer includes the file from this position on */
    struct wait *recalls;
    struct pending_rpc rpc;
    bool probes;      /* the target did not reply; the file is resent once it replies to an empty message */
    int64_t pause_ms; /* delay after the next inconclusive reply; doubles each time */
    uint64_t piece;   /* the position in the file's stream that the target expects next */
    int abort_error;  /* if nonzero, why the target cannot take the file; it is then only asked for the outcome */
    const char *abort_reason;         /* static text for an abort_error of -EXDEV */
    char rejection[ERROR_TEXT_BYTES]; /* why the target has rejected a piece; its commit record has only the code */
};

struct migrator {
    struct store *store;
    const struct migrator_host *host;
    uint64_t seed, tags;
    uint64_t generation; /* the store's count of promotions for which the state below is valid */
    int64_t now_ms, wake_ms;
    int64_t frozen_limit_ms;
    struct migration migration;
    struct rename_state renames[CROSS_RENAMES_MAX];
    int64_t paused_until_ms;
    /* The slot map's register: */
    unsigned register_calls; /* calls in flight */
    int64_t register_call_ms, swapped_ms;
    enum migration_stage stage; /* as of the previous step */
    char *addresses;            /* addresses of the shard's members; NULL if unknown */
    uint64_t pinned_version;    /* the version of the map under which a pin was last seen, and since when */
    int64_t pinned_ms;
    /* The target of the last migration, which must be notified of the outcome: */
    uint32_t notify_shard;
    unsigned notifies_left;
    struct pending_rpc notify_rpc;
};

static inline const struct slot_ownership *migrator_ownership(const struct migrator *migrator)
{
    return &migrator->store->state.ownership;
}

/* --- migrator.c --- */

/* Schedules the next step within `ms`. */
void migrator_wake_in(struct migrator *migrator, int64_t ms);
/* Returns whether `at_ms` has been reached. If not, schedules a step for that time. */
bool migrator_is_due(struct migrator *migrator, int64_t at_ms);
/* Returns whether the next message of `rpc` may be sent now. If it is too early, schedules a step for that time. */
bool migrator_can_send(struct migrator *migrator, const struct pending_rpc *rpc);
/* Fills in the fields common to all messages, and sends the request. */
void migrator_send(struct migrator *migrator, struct pending_rpc *rpc, uint32_t to, struct migrate_request *request,
                   bool with_map);

/* --- migrator_slots.c, migrator_renames.c --- */

void migration_step(struct migrator *migrator);
/* `result` is NULL if the reply is an error. */
void migration_handle_reply(struct migrator *migrator, const struct migrate_reply *result,
                            const struct kv_reply *reply);
void migration_reset(struct migrator *migrator);

void renames_step(struct migrator *migrator);
void rename_handle_reply(struct migrator *migrator, struct rename_state *rename, const struct migrate_reply *result,
                         const struct kv_reply *reply);
void rename_reset(struct rename_state *rename);

#endif
