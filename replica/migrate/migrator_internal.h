/* What the files of the mover share. */
#ifndef KV_REPLICA_MIGRATE_MIGRATOR_INTERNAL_H
#define KV_REPLICA_MIGRATE_MIGRATOR_INTERNAL_H

#include "kvcore/store/migrate/carry.h"
#include "replica/migrate/migrator.h"

enum {
    MOVER_POLL_MS = 1,   /* while a sync or recalls are awaited */
    MOVER_AGAIN_MS = 10, /* after a message has failed */
};

enum move_step { MOVE_NONE, MOVE_SENDING, MOVE_RECALLING, MOVE_FROZEN, MOVE_DELIVERING, MOVE_GIVING, MOVE_CANCELLING };

/* One message at a time to another shard. */
struct errand {
    uint64_t tag;     /* of the message without an answer; 0: there is none */
    int64_t again_ms; /* none is sent before */
};

/* The move of which this shard is the source. */
struct move {
    uint64_t number; /* 0: there is none */
    enum move_step step;
    uint32_t to;
    uint64_t run;
    struct exporter *exporter;
    struct errand errand;
    bool is_taken;        /* the target has answered, so it has the map */
    bool has_expired;     /* RECALLING: the store may still have nodes that have expired */
    struct wait *recalls; /* NULL: none are open */
    bool is_last;         /* the errand is the CARRY_LAST */
    int64_t sent_ms;      /* when the last batch was sent */
    uint64_t batch_bytes; /* how much the link delivers in half of the time that slots may be frozen */
    uint64_t frozen_index;
    int64_t frozen_ms;
    int64_t since_ms;                   /* of the step */
    int64_t heard_ms;                   /* when the target last took something, or nothing was to be sent */
    char trouble[ERROR_TEXT_BYTES / 2]; /* why it has not since */
};

/* An open intent. */
struct sending {
    uint64_t number;   /* 0: this place is free */
    uint64_t index;    /* the intent is safe with this record */
    uint64_t position; /* the move's stream no longer has the file from here on */
    struct wait *recalls;
    struct errand errand;
    bool probes;      /* the target has not answered; the file is sent again once it has answered an empty message */
    int64_t pause_ms; /* after the next answer that decides nothing; doubles */
    uint64_t piece;   /* the position from which the target wants the file */
    int given_up;     /* the target cannot take the file for this reason, and is only asked whether it has; 0: it can */
};

struct mover {
    struct store *store;
    const struct mover_io *io;
    uint64_t chance, tags;
    uint64_t term; /* cluster.terms, for which all below holds */
    int64_t now_ms, wake_ms;
    int64_t frozen_limit_ms;
    struct move move;
    struct sending sendings[TRANSFERS_MAX];
    int64_t rests_until_ms;
    /* the register */
    unsigned consults; /* without an answer */
    int64_t consulted_ms, swapped_ms;
    enum migration_stage stage; /* as last seen */
    char *addresses;            /* of the shard's members; NULL: unknown */
    /* the last move's target, which is told how that has ended */
    uint32_t told;
    unsigned tells_left;
    struct errand telling;
};

static inline const struct slot_ownership *mover_placement(const struct mover *mover)
{
    return &mover->store->state.ownership;
}

/* --- migrator.c --- */

/* The next step is due in so many ms at the latest. */
void mover_wake_in(struct mover *mover, int64_t ms);
/* May the errand's next message be sent now? If it is too early, sees to the next step. */
bool mover_may_send(struct mover *mover, const struct errand *errand);
/* Completes the message with what all have, and sends it. */
void mover_send(struct mover *mover, struct errand *errand, uint32_t to, struct carry *carry, bool with_map);

/* --- migrator_slots.c, migrator_renames.c --- */

void move_step(struct mover *mover);
/* `carried` is NULL if the reply is an error. */
void move_answered(struct mover *mover, const struct carried *carried, const struct kv_reply *reply);
void move_forget(struct mover *mover);

void sendings_step(struct mover *mover);
void sending_answered(struct mover *mover, struct sending *sending, const struct carried *carried,
                      const struct kv_reply *reply);
void sending_forget(struct sending *sending);

#endif
