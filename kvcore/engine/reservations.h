/* Reserves inode ids and log indexes in advance, by saving an upper limit for each in node.conf
 * (kvcore/persist/aof/epoch.h). An id or index is issued only if it is below the limit on disk, so none is reused after
 * a crash.
 *
 *    issued ........ due ........ limit        from `due` on, a higher limit is saved in the thread pool
 *
 * The store blocks on the disk only if it reaches the limit before that save has finished, which takes millions of
 * writes. While node.conf cannot be written, writes that would exceed the limit are rejected. After the log has lost
 * data (reservations_mark_unclean), saving this fact is retried every RESERVATIONS_RETRY_MS until it succeeds.
 */
#ifndef KV_ENGINE_RESERVATIONS_H
#define KV_ENGINE_RESERVATIONS_H

#include "kvcore/base/id.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/store/exec/store.h"

#include <pthread.h>
#include <stdatomic.h>
#include <uv.h>

enum { RESERVATIONS_RETRY_MS = 1000 };

/* The limits to save next. */
struct reservation_target {
    uint64_t sequence, index;
};

struct reservations {
    uint64_t sequence; /* highest sequence number issued; updated by reservations_track */
    /* The fields below are private. */
    struct disk *disk; /* NULL if the store is not persistent, and then there is no limit */
    uv_loop_t *loop;
    const struct store *store;
    uint64_t issued; /* how often `sequence` has risen, so skipped numbers do not count */
    uint64_t sequence_due, index_due;
    uint64_t sequence_limit, index_limit; /* the limits that are known to be on disk */
    /* the log has lost data, so it no longer proves that the store is complete */
    atomic_bool is_unclean;
    pthread_mutex_t lock; /* protects `conf` and the file */
    struct nodeconf conf;
    uv_work_t work;
    struct reservation_target target; /* the limits that `work` saves */
    int save_rc; /* result of the last background save; the thread pool may modify this while `saving` */
    bool saving;
    uv_timer_t timer;       /* retries saving the unclean state */
    bool closing, is_clean; /* whether reservations_close was called, and its argument */
    uint64_t last_index;
    void (*on_closed)(void *user);
    void *user;
};

/* Copies `conf`, and saves it as node.conf. Returns -errno if saving fails, and no id or index can then be issued until
 * a later attempt succeeds. */
int reservations_open(struct reservations *reservations, uv_loop_t *loop, struct disk *disk, const struct store *store,
                      const struct nodeconf *conf);

/* Tracks the highest sequence number in use. Call it for each effect. */
static inline void reservations_track(struct reservations *reservations, const struct effect *effect)
{
    uint64_t sequence = effect->kind == EFFECT_CREATE  ? id_sequence(effect->id)
                        : effect->kind == EFFECT_ALIGN ? effect->source_offset
                                                       : 0;
    if (sequence <= reservations->sequence)
        return;
    reservations->issued++;
    reservations->sequence = sequence;
}

/* Admits a write that creates up to `inodes` inodes, and extends the reservations if necessary. On failure, returns
 * -errno and sets it in `reply`, which may be NULL. */
int reservations_admit(struct reservations *reservations, uint64_t inodes, struct kv_reply *reply);

/* Extends a replica's reservations beyond the records that it has applied. Never blocks on the disk. */
void reservations_advance(struct reservations *reservations);
/* The index of an epoch's first record, and the lowest sequence number for its ids. */
struct epoch_start {
    uint64_t index, sequence;
};

/* Determines where `epoch` starts on a store that is being promoted (epoch_plan_promotion), and ensures that the
 * reservations on disk cover it. On entry, start->sequence must be the current lowest sequence number for new ids.
 * Returns -errno on failure. */
int reservations_start_epoch(struct reservations *reservations, uint64_t epoch, bool lost, struct epoch_start *start);

/* Saves node.conf with a different node id. Returns -errno on failure. */
int reservations_set_node_id(struct reservations *reservations, uint64_t node_id);

/* Records that the log could not be written, so that the next start does not trust it to be complete even if the
 * machine has not rebooted. */
void reservations_mark_unclean(struct reservations *reservations);

/* Saves node.conf for the last time. `last_index` is the last index in the log, or that of the last snapshot if there
 * is no log. `is_clean` means that everything up to that index is durable. Calls on_closed when the struct may be
 * freed. Accepts a zeroed struct, and then calls on_closed before returning. */
void reservations_close(struct reservations *reservations, uint64_t last_index, bool is_clean,
                        void (*on_closed)(void *user), void *user);

#endif
