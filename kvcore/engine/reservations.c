#include "kvcore/engine/reservations.h"

#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/engine/startup_epoch.h"
#include "kvcore/os/random.h"
#include "kvcore/persist/aof/epoch.h"

enum { INDEX_SLACK = 1 << 20 }; /* changes that the store makes without calling marks_admit */

/* Takes over the marks that are on disk. The next move is due half way to them. */
static void settle(struct marks *marks)
{
    pthread_mutex_lock(&marks->lock);
    marks->sequence_mark = marks->conf.sequence_limit;
    marks->index_mark = marks->conf.index_limit;
    pthread_mutex_unlock(&marks->lock);
    marks->sequence_due = marks->sequence_mark - (marks->sequence_mark - marks->sequence) / 2;
    marks->index_due = marks->index_mark - (marks->index_mark - marks->store->state.index) / 2;
}

/* Saves node.conf with marks that are at least at `aim`. May be called from either thread. */
static int save(struct marks *marks, const struct marks_aim *aim)
{
    pthread_mutex_lock(&marks->lock);
    struct nodeconf conf = marks->conf;
    conf.sequence_limit = aim->sequence > conf.sequence_limit ? aim->sequence : conf.sequence_limit;
    conf.index_limit = aim->index > conf.index_limit ? aim->index : conf.index_limit;
    conf.boot_id = atomic_load(&marks->doubted) ? 0 : conf.boot_id;
    int rc = nodeconf_save(marks->disk, &conf);
    if (rc == 0)
        marks->conf = conf;
    pthread_mutex_unlock(&marks->lock);
    return rc;
}

/* Where the marks are to go next. The faster ids are given, the further ahead the mark goes, so the ids that an unclean
 * end wastes stay in proportion. */
static struct marks_aim next_aim(const struct marks *marks, uint64_t nodes)
{
    uint64_t given = marks->sequence > marks->first_sequence ? marks->sequence - marks->first_sequence : 0;
    return (struct marks_aim){marks->sequence + nodes + 4 * given + EPOCH_SEQUENCES,
                              marks->store->state.index + 2ull * EPOCH_INDEXES};
}

static void work_move(uv_work_t *work)
{
    struct marks *marks = work->data;
    int rc = save(marks, &marks->aim);
    if (rc < 0 && marks->move_rc == 0)
        log_warning("cannot write %s in the data directory: %s; it is tried again", NODECONF_NAME, error_text(rc));
    marks->move_rc = rc;
}

static void finish(struct marks *marks);
static void on_moved(uv_work_t *work, int status);

static void move(struct marks *marks, const struct marks_aim *aim)
{
    if (marks->moving)
        return;
    marks->aim = *aim;
    marks->moving = uv_queue_work(marks->loop, &marks->work, work_move, on_moved) == 0;
}

/* Does node.conf still say that the log is complete, although it is not? Not to be asked while `moving`. */
static bool has_to_tell(const struct marks *marks) { return atomic_load(&marks->doubted) && marks->conf.boot_id; }

static void on_timer(uv_timer_t *timer)
{
    struct marks *marks = timer->data;
    if (!marks->moving && has_to_tell(marks))
        move(marks, &marks->aim);
}

static void on_moved(uv_work_t *work, int status)
{
    struct marks *marks = work->data;
    (void)status;
    marks->moving = false;
    settle(marks);
    if (marks->ends)
        finish(marks);
    else if (has_to_tell(marks))
        uv_timer_start(&marks->timer, on_timer, marks->move_rc < 0 ? MARKS_RETRY_MS : 0, 0);
}

void marks_doubt(struct marks *marks)
{
    if (!marks->disk || atomic_exchange(&marks->doubted, true))
        return;
    move(marks, &marks->aim);
}

static int move_now(struct marks *marks, const struct marks_aim *aim, struct kv_reply *reply)
{
    int rc = save(marks, aim);
    if (rc == 0)
        settle(marks);
    else if (reply)
        kv_reply_fail(reply, rc, "the store cannot write %s in its data directory, which has to come first: %s",
                      NODECONF_NAME, error_text(rc));
    return rc;
}

int marks_admit(struct marks *marks, uint64_t nodes, struct kv_reply *reply)
{
    uint64_t sequence = marks->sequence + nodes, index = marks->store->state.index;
    if (!marks->disk || (sequence < marks->sequence_due && index < marks->index_due))
        return 0;
    struct marks_aim aim = next_aim(marks, nodes);
    if (sequence >= marks->sequence_mark || index + INDEX_SLACK >= marks->index_mark)
        return move_now(marks, &aim, reply);
    move(marks, &aim);
    return 0;
}

void marks_follow(struct marks *marks)
{
    struct marks_aim aim;
    if (marks->sequence < marks->sequence_due && marks->store->state.index < marks->index_due)
        return;
    aim = next_aim(marks, 0);
    move(marks, &aim);
}

int marks_lead(struct marks *marks, uint64_t epoch, bool lost, struct epoch_start *start)
{
    const struct tree *tree = marks->store->state.tree;
    const struct recovered_state found = {epoch, marks->store->state.index, tree_next_sequence(tree), 0, false};
    uint64_t chance = random_nonzero();
    pthread_mutex_lock(&marks->lock);
    struct nodeconf conf = marks->conf;
    bool skips = lost || conf.lost_writes;
    start->index = epoch_plan_promotion(&conf, &found, epoch, lost, chance);
    int rc = skips ? nodeconf_save(marks->disk, &conf) : 0;
    if (rc == 0)
        marks->conf = conf;
    pthread_mutex_unlock(&marks->lock);
    if (rc < 0 || !skips)
        return rc < 0 ? rc : marks_admit(marks, 0, NULL);
    start->sequence = marks->sequence = conf.first_sequence;
    settle(marks);
    return 0;
}

int marks_set_node_id(struct marks *marks, uint64_t node_id)
{
    pthread_mutex_lock(&marks->lock);
    marks->conf.node_id = node_id;
    pthread_mutex_unlock(&marks->lock);
    return save(marks, &(struct marks_aim){0});
}

int marks_open(struct marks *marks, uv_loop_t *loop, struct disk *disk, const struct store *store,
               const struct nodeconf *conf)
{
    *marks = (struct marks){.loop = loop, .disk = disk, .store = store, .conf = *conf, .work.data = marks};
    marks->sequence = marks->first_sequence = conf->sequence_limit - EPOCH_SEQUENCES;
    pthread_mutex_init(&marks->lock, NULL);
    uv_timer_init(loop, &marks->timer);
    uv_unref((uv_handle_t *)&marks->timer);
    marks->timer.data = marks;
    int rc = save(marks, &marks->aim);
    if (rc == 0)
        settle(marks);
    return rc;
}

static void on_timer_closed(uv_handle_t *timer)
{
    struct marks *marks = timer->data;
    marks->on_closed(marks->user);
}

/* Says in node.conf whether the store has ended in order. If it has not, the log may lack changes although the machine
 * runs on, so node.conf no longer names this run. */
static void finish(struct marks *marks)
{
    marks->conf.clean_shutdown = marks->ended;
    marks->conf.boot_id = 0;
    marks->conf.last_index = marks->last_index;
    if (marks->sequence_mark)
        (void)save(marks, &marks->aim);
    pthread_mutex_destroy(&marks->lock);
    marks->disk = NULL;
    uv_close((uv_handle_t *)&marks->timer, on_timer_closed);
}

void marks_close(struct marks *marks, uint64_t last_index, bool ended, void (*on_closed)(void *user), void *user)
{
    if (!marks->disk) {
        on_closed(user);
        return;
    }
    marks->on_closed = on_closed;
    marks->user = user;
    marks->ends = true;
    marks->ended = ended;
    marks->last_index = last_index;
    if (!marks->moving)
        finish(marks);
}
