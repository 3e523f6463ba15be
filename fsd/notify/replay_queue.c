#include "fsd/notify/replay_queue.h"

#include <stdlib.h>
#include <sys/param.h>
#include <xxhash.h>

#define MISSED_CHANGE_NS INT64_C(60000000000) /* how long a change may precede the rename that hides it */

/* --- paths --- */

struct bytes replay_path_parent(struct bytes path)
{
    const char *slash = memrchr(path.data, '/', path.len);
    return bytes_make(path.data, slash ? (size_t)(slash - path.data) : 0);
}

const char *replay_path_name(struct bytes path)
{
    size_t len = replay_path_parent(path).len;
    return path.data + (len ? len + 1 : 0);
}

/* --- the list --- */

static size_t step_bytes(const struct replay_target *target)
{
    return sizeof(struct replay_step) + target->path.len + target->to.len + 2;
}

static uint64_t hash_target(const struct replay_target *target, uint64_t seed)
{
    const uint64_t fields[] = {target->kind, target->is_dir, target->id,
                               XXH3_64bits_withSeed(target->path.data, target->path.len, seed),
                               XXH3_64bits_withSeed(target->to.data, target->to.len, seed)};
    return XXH3_64bits(fields, sizeof fields) | 1;
}

static struct bytes copy_path(char *out, struct bytes path)
{
    if (path.len)
        memcpy(out, path.data, path.len);
    return bytes_make(out, path.len);
}

/* Inserts the step before `next`, or at the end if that is NULL. */
static void insert(struct replay_queue *queue, struct replay_step *next, struct replay_target target)
{
    uint64_t hash = hash_target(&target, queue->seed);
    size_t bytes = step_bytes(&target);
    if (hash_set_has(queue->hashes, hash))
        return;
    struct replay_step *step = queue->bytes + bytes <= REPLAY_QUEUE_BYTES_MAX ? calloc(1, bytes) : NULL;
    if (!step || !hash_set_add(&queue->hashes, hash)) {
        free(step);
        queue->has_overflowed = true;
        return;
    }
    step->hash = hash;
    step->target = target;
    step->target.path = copy_path(step->text, target.path);
    step->target.to = copy_path(step->text + target.path.len + 1, target.to);
    queue->bytes += bytes;
    if (next)
        TAILQ_INSERT_BEFORE(next, step, link);
    else
        TAILQ_INSERT_TAIL(&queue->steps, step, link);
}

void replay_queue_init(struct replay_queue *queue, uint64_t seed)
{
    *queue = (struct replay_queue){.seed = seed};
    TAILQ_INIT(&queue->steps);
}

void replay_queue_add(struct replay_queue *queue, struct replay_target target) { insert(queue, NULL, target); }

void replay_queue_add_first(struct replay_queue *queue, struct replay_target target)
{
    insert(queue, TAILQ_FIRST(&queue->steps), target);
}

struct replay_step *replay_queue_take(struct replay_queue *queue)
{
    struct replay_step *step = TAILQ_FIRST(&queue->steps);
    if (!step)
        return NULL;
    TAILQ_REMOVE(&queue->steps, step, link);
    hash_set_remove(&queue->hashes, step->hash);
    queue->bytes -= step_bytes(&step->target);
    queue->taken++;
    return step;
}

void replay_queue_clear(struct replay_queue *queue)
{
    for (struct replay_step *step; (step = replay_queue_take(queue)); queue->taken--)
        free(step);
}

/* --- decisions --- */

static struct replay_target derive(const struct replay_target *origin, enum replay_kind kind, bool is_dir,
                                   struct bytes path)
{
    return (struct replay_target){.kind = kind, .is_dir = is_dir, .path = path, .time_ns = origin->time_ns};
}

void replay_queue_add_event(struct replay_queue *queue, const struct event *event, bool is_own)
{
    static const struct {
        const char *name;
        enum replay_kind kind;
        bool moves_contents; /* of a directory, which get no events of their own */
    } kinds[] = {{"change", REPLAY_MODIFY, false}, {"create", REPLAY_CREATE, false}, {"exchange", REPLAY_CREATE, true},
                 {"rename", REPLAY_MOVE, true},    {"remove", REPLAY_DELETE, false}, {"evict", REPLAY_DELETE, false},
                 {"expire", REPLAY_DELETE, true}};
    struct replay_target target = {REPLAY_ATTRIB, event->dir, .path = event->key, .to = event->to,
                                   .time_ns = (int64_t)event->time_ns};
    bool moves_contents = false;
    for (size_t i = 0; event->key.len && i < sizeof kinds / sizeof kinds[0]; i++) {
        if (bytes_equal(event->kind, bytes_of(kinds[i].name))) {
            target.kind = kinds[i].kind;
            moves_contents = kinds[i].moves_contents;
        }
    }
    bool is_exchange = target.kind == REPLAY_CREATE && event->to.len;
    if (!is_own && !is_exchange)
        replay_queue_add(queue, target);
    /* The event has only one type. The steps with the wrong type count as superseded. */
    for (int i = 0; !is_own && is_exchange && i < 4; i++)
        replay_queue_add(queue, derive(&target, REPLAY_CREATE, i % 2, i < 2 ? event->key : event->to));
    /* An earlier change inside the directory may be replayed under a path that is gone. */
    bool may_have_missed = queue->bytes || queue->taken || target.time_ns - queue->superseded_ns < MISSED_CHANGE_NS;
    if (moves_contents && event->dir && (!is_own || may_have_missed))
        replay_queue_add(queue, (struct replay_target){REPLAY_SCAN, .path = event->key,
                                                       .to = event->to.len ? event->to : event->key});
}

/* Returns false if no step can replace one that has not raised its event. */
static bool add_successors(struct replay_queue *queue, const struct replay_target *target, enum replay_result result)
{
    struct replay_step *next = TAILQ_FIRST(&queue->steps);
    switch (target->kind) {
    case REPLAY_MOVE:
        if (result == REPLAY_DONE) { /* in place of IN_MOVE_SELF */
            insert(queue, next, derive(target, REPLAY_ATTRIB, target->is_dir, target->to));
            return true;
        }
        insert(queue, next, derive(target, REPLAY_DELETE, target->is_dir, target->path));
        insert(queue, next, derive(target, REPLAY_CREATE, target->is_dir, target->to));
        return true;
    case REPLAY_CREATE:
    case REPLAY_DELETE:
        if (result == REPLAY_DENIED || result == REPLAY_FAILED)
            insert(queue, next, derive(target, REPLAY_ATTRIB, true, replay_path_parent(target->path)));
        if (target->kind != REPLAY_CREATE || result == REPLAY_SUPERSEDED)
            return true;
        /* Either lookup also drops the placeholder's dentry, which the kernel would have to move for its next use. */
        bool is_complete = result == REPLAY_DONE && target->is_dir;
        insert(queue, next, derive(target, is_complete ? REPLAY_VERIFY : REPLAY_MODIFY, target->is_dir, target->path));
        return true;
    default:
        if (result == REPLAY_SUPERSEDED && target->id && target->kind != REPLAY_SELF)
            insert(queue, next, (struct replay_target){REPLAY_SELF, .id = target->id});
        return result == REPLAY_DONE || result == REPLAY_SUPERSEDED || target->kind == REPLAY_VERIFY;
    }
}

bool replay_queue_finish(struct replay_queue *queue, struct replay_step *step, enum replay_result result)
{
    bool is_covered = true;
    queue->taken--;
    if (result == REPLAY_SUPERSEDED)
        queue->superseded_ns = MAX(queue->superseded_ns, step->target.time_ns);
    if (result == REPLAY_POSTPONED) /* the other steps may concern reachable shards */
        replay_queue_add(queue, step->target);
    else if (result == REPLAY_TOO_EARLY && hash_set_has(queue->hashes, step->hash)) /* it may never stop changing */
        replay_queue_add_first(queue, derive(&step->target, REPLAY_ATTRIB, false, step->target.path));
    else if (result == REPLAY_TOO_EARLY)
        replay_queue_add_first(queue, step->target);
    else
        is_covered = add_successors(queue, &step->target, result);
    free(step);
    return is_covered;
}
