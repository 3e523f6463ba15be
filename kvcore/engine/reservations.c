#include "kvcore/engine/reservations.h"

#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/engine/startup_epoch.h"
#include "kvcore/os/random.h"
#include "kvcore/persist/aof/epoch.h"

enum { INDEX_SLACK = 1 << 20 }; /* headroom for writes that the store makes without reservations_admit */

/* Adopts the limits that are on disk. The next save is due halfway to them. */
static void load_limits(struct reservations *reservations)
{
    pthread_mutex_lock(&reservations->lock);
    reservations->sequence_limit = reservations->conf.sequence_limit;
    reservations->index_limit = reservations->conf.index_limit;
    pthread_mutex_unlock(&reservations->lock);
    reservations->sequence_due =
        reservations->sequence_limit - (reservations->sequence_limit - reservations->sequence) / 2;
    reservations->index_due =
        reservations->index_limit - (reservations->index_limit - reservations->store->state.index) / 2;
}

/* Saves node.conf with limits of at least `target`. May be called from either thread. */
static int save(struct reservations *reservations, const struct reservation_target *target)
{
    pthread_mutex_lock(&reservations->lock);
    struct nodeconf conf = reservations->conf;
    conf.sequence_limit = target->sequence > conf.sequence_limit ? target->sequence : conf.sequence_limit;
    conf.index_limit = target->index > conf.index_limit ? target->index : conf.index_limit;
    conf.boot_id = atomic_load(&reservations->is_unclean) ? 0 : conf.boot_id;
    int rc = nodeconf_save(reservations->disk, &conf);
    if (rc == 0)
        reservations->conf = conf;
    pthread_mutex_unlock(&reservations->lock);
    return rc;
}

/* Returns the next limits. The more ids have been issued, the larger the reservation, so that the ids wasted by an
 * unclean shutdown stay proportional to those used. */
static struct reservation_target next_target(const struct reservations *reservations, uint64_t inodes)
{
    return (struct reservation_target){reservations->sequence + inodes + 4 * reservations->issued + EPOCH_SEQUENCES,
                                       reservations->store->state.index + 2ull * EPOCH_INDEXES};
}

static void work_save(uv_work_t *work)
{
    struct reservations *reservations = work->data;
    int rc = save(reservations, &reservations->target);
    if (rc < 0 && reservations->save_rc == 0)
        log_warning("cannot write %s in the data directory: %s; retrying", NODECONF_NAME, error_text(rc));
    reservations->save_rc = rc;
}

static void finish(struct reservations *reservations);
static void on_saved(uv_work_t *work, int status);

static void start_save(struct reservations *reservations, const struct reservation_target *target)
{
    if (reservations->saving)
        return;
    reservations->target = *target;
    reservations->saving = uv_queue_work(reservations->loop, &reservations->work, work_save, on_saved) == 0;
}

/* Returns whether node.conf still claims that the log is complete although it is not. Must not be called while
 * `saving`. */
static bool must_save_unclean(const struct reservations *reservations)
{
    return atomic_load(&reservations->is_unclean) && reservations->conf.boot_id;
}

static void on_timer(uv_timer_t *timer)
{
    struct reservations *reservations = timer->data;
    if (!reservations->saving && must_save_unclean(reservations))
        start_save(reservations, &reservations->target);
}

static void on_saved(uv_work_t *work, int status)
{
    struct reservations *reservations = work->data;
    (void)status;
    reservations->saving = false;
    load_limits(reservations);
    if (reservations->closing)
        finish(reservations);
    else if (must_save_unclean(reservations))
        uv_timer_start(&reservations->timer, on_timer, reservations->save_rc < 0 ? RESERVATIONS_RETRY_MS : 0, 0);
}

void reservations_mark_unclean(struct reservations *reservations)
{
    if (!reservations->disk || atomic_exchange(&reservations->is_unclean, true))
        return;
    start_save(reservations, &reservations->target);
}

static int save_now(struct reservations *reservations, const struct reservation_target *target, struct kv_reply *reply)
{
    int rc = save(reservations, target);
    if (rc == 0)
        load_limits(reservations);
    else if (reply)
        kv_reply_fail(reply, rc, "the store cannot write %s in its data directory to reserve more ids: %s",
                      NODECONF_NAME, error_text(rc));
    return rc;
}

int reservations_admit(struct reservations *reservations, uint64_t inodes, struct kv_reply *reply)
{
    uint64_t sequence = reservations->sequence + inodes, index = reservations->store->state.index;
    if (!reservations->disk || (sequence < reservations->sequence_due && index < reservations->index_due))
        return 0;
    struct reservation_target target = next_target(reservations, inodes);
    if (sequence >= reservations->sequence_limit || index + INDEX_SLACK >= reservations->index_limit)
        return save_now(reservations, &target, reply);
    start_save(reservations, &target);
    return 0;
}

void reservations_advance(struct reservations *reservations)
{
    struct reservation_target target;
    if (reservations->sequence < reservations->sequence_due &&
        reservations->store->state.index < reservations->index_due)
        return;
    target = next_target(reservations, 0);
    start_save(reservations, &target);
}

int reservations_start_epoch(struct reservations *reservations, uint64_t epoch, bool lost, struct epoch_start *start)
{
    const struct tree *tree = reservations->store->state.tree;
    const struct recovered_state found = {epoch, reservations->store->state.index, tree_next_sequence(tree), 0, false};
    uint64_t random = random_nonzero();
    pthread_mutex_lock(&reservations->lock);
    struct nodeconf conf = reservations->conf;
    bool skips = lost || conf.lost_writes;
    start->index = epoch_plan_promotion(&conf, &found, epoch, lost, random);
    int rc = skips ? nodeconf_save(reservations->disk, &conf) : 0;
    if (rc == 0)
        reservations->conf = conf;
    pthread_mutex_unlock(&reservations->lock);
    if (rc < 0 || !skips)
        return rc < 0 ? rc : reservations_admit(reservations, 0, NULL);
    start->sequence = reservations->sequence = conf.first_sequence;
    load_limits(reservations);
    return 0;
}

int reservations_set_node_id(struct reservations *reservations, uint64_t node_id)
{
    pthread_mutex_lock(&reservations->lock);
    reservations->conf.node_id = node_id;
    pthread_mutex_unlock(&reservations->lock);
    return save(reservations, &(struct reservation_target){0});
}

int reservations_open(struct reservations *reservations, uv_loop_t *loop, struct disk *disk, const struct store *store,
                      const struct nodeconf *conf)
{
    *reservations =
        (struct reservations){.loop = loop, .disk = disk, .store = store, .conf = *conf, .work.data = reservations};
    reservations->sequence = conf->sequence_limit - EPOCH_SEQUENCES;
    pthread_mutex_init(&reservations->lock, NULL);
    uv_timer_init(loop, &reservations->timer);
    uv_unref((uv_handle_t *)&reservations->timer);
    reservations->timer.data = reservations;
    int rc = save(reservations, &reservations->target);
    if (rc == 0)
        load_limits(reservations);
    return rc;
}

static void on_timer_closed(uv_handle_t *timer)
{
    struct reservations *reservations = timer->data;
    reservations->on_closed(reservations->user);
}

/* Saves whether the shutdown was clean. If it was not, the log may lack writes even without a reboot, so the boot id is
 * cleared. */
static void finish(struct reservations *reservations)
{
    reservations->conf.clean_shutdown = reservations->is_clean;
    reservations->conf.boot_id = 0;
    reservations->conf.last_index = reservations->last_index;
    if (reservations->sequence_limit)
        (void)save(reservations, &reservations->target);
    pthread_mutex_destroy(&reservations->lock);
    reservations->disk = NULL;
    uv_close((uv_handle_t *)&reservations->timer, on_timer_closed);
}

void reservations_close(struct reservations *reservations, uint64_t last_index, bool is_clean,
                        void (*on_closed)(void *user), void *user)
{
    if (!reservations->disk) {
        on_closed(user);
        return;
    }
    reservations->on_closed = on_closed;
    reservations->user = user;
    reservations->closing = true;
    reservations->is_clean = is_clean;
    reservations->last_index = last_index;
    if (!reservations->saving)
        finish(reservations);
}
