/* Keeps the marks of node.conf (kvcore/persist/aof/epoch.h) ahead of the ids and indexes that a running store gives: an
 * id or index is given only below a mark that is on disk.
 *
 *   given ........ due ........ mark        from `due` on the mark is moved, in libuv's pool
 *
 * The store waits for the disk only if it reaches the mark before the move is done, which takes millions of changes.
 * While node.conf cannot be written, changes that would pass the mark are refused. That the log has lost something
 * (marks_doubt) is written again every MARKS_RETRY_MS until node.conf says so.
 */
#ifndef KV_ENGINE_RESERVATIONS_H
#define KV_ENGINE_RESERVATIONS_H

#include "kvcore/base/id.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/store/exec/store.h"

#include <pthread.h>
#include <stdatomic.h>
#include <uv.h>

enum { MARKS_RETRY_MS = 1000 };

/* Where the marks are to go. */
struct marks_aim {
    uint64_t sequence, index;
};

struct marks {
    uint64_t sequence; /* the highest that was given; the owner reports it by marks_note */
    /* The fields below are private. */
    struct disk *disk; /* NULL: the store keeps nothing, and there is no bound */
    uv_loop_t *loop;
    const struct store *store;
    uint64_t first_sequence, sequence_due, index_due;
    uint64_t sequence_mark, index_mark; /* as they are on disk for certain */
    atomic_bool doubted;                /* the log has lost something, so it does not prove that everything is there */
    pthread_mutex_t lock;               /* protects `conf` and the file */
    struct nodeconf conf;
    uv_work_t work;
    struct marks_aim aim; /* where `work` moves the marks */
    int move_rc;          /* result of the last move; while `moving`, the pool may change this */
    bool moving;
    uv_timer_t timer; /* runs while node.conf has yet to say that the log has lost something */
    bool ends, ended; /* marks_close was called, and what it was told */
    uint64_t last_index;
    void (*on_closed)(void *user);
    void *user;
};

/* Takes the contents of node.conf, and saves them. -errno: they could not be saved. Then no id or index can be given
 * until a later attempt succeeds. */
int marks_open(struct marks *marks, uv_loop_t *loop, struct disk *disk, const struct store *store,
               const struct nodeconf *conf);

static inline void marks_note(struct marks *marks, const struct effect *effect)
{
    uint64_t sequence = effect->kind == EFFECT_CREATE  ? id_sequence(effect->id)
                        : effect->kind == EFFECT_ALIGN ? effect->source_offset
                                                       : 0;
    if (sequence <= marks->sequence)
        return;
    if (effect->flags & EFFECT_MIGRATING) /* another shard has given these */
        marks->first_sequence += sequence - marks->sequence;
    marks->sequence = sequence;
}

/* May a change happen that makes up to `nodes` nodes? 0, or -errno with a text in `reply`, which may be NULL. */
int marks_admit(struct marks *marks, uint64_t nodes, struct kv_reply *reply);

/* For a store that follows: moves the marks ahead of what it has applied. Never waits for the disk. */
void marks_follow(struct marks *marks);
/* For a store that is to lead: where the epoch `epoch` begins (epoch_plan_promotion). Before, `start` has the next
 * index and the least sequence of new ids. node.conf is on disk on return. -errno. */
struct epoch_start {
    uint64_t index, sequence;
};
int marks_lead(struct marks *marks, uint64_t epoch, bool lost, struct epoch_start *start);

/* Saves node.conf with another node id. -errno. */
int marks_set_node_id(struct marks *marks, uint64_t node_id);

/* The log could not be written: the next start must not take it for complete, even if the machine has not restarted. */
void marks_doubt(struct marks *marks);

/* `last_index`: of the last record in the log, or of the last snapshot where there is no log. `ended`: everything up to
 * there is safely on disk, and node.conf is to say so. on_closed fires when the struct may be freed. Accepts a zeroed
 * struct, for which it fires before this returns. */
void marks_close(struct marks *marks, uint64_t last_index, bool ended, void (*on_closed)(void *user), void *user);

#endif
