#include "kvcore/store/state/deferred.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"

void deferred_queue_init(struct deferred_queue *queue)
{
    *queue = (struct deferred_queue){0};
    TAILQ_INIT(&queue->ready[false]);
    TAILQ_INIT(&queue->ready[true]);
}

int deferred_begin(struct deferred_queue *queue, struct deferred_list *list, struct deferred *deferred,
                   const struct deferred_kind *kind)
{
    if (list->count == DEFERRED_MAX)
        return KV_BUSY;
    *deferred = (struct deferred){.kind = kind, .queue = queue, .list = list};
    LIST_INSERT_HEAD(&list->all, deferred, in_session);
    list->count++;
    return 0;
}

void deferred_ready(struct deferred *deferred)
{
    struct deferred_queue *queue = deferred->queue;
    CHECK(!deferred->ready);
    bool first = TAILQ_EMPTY(&queue->ready[deferred->is_bulk]);
    deferred->ready = true;
    TAILQ_INSERT_TAIL(&queue->ready[deferred->is_bulk], deferred, in_ready);
    if (first && queue->on_ready)
        queue->on_ready(queue);
}

/* Removes the request from its session's list, so that it can no longer be cancelled or dropped. */
static void detach_from_session(struct deferred *deferred)
{
    LIST_REMOVE(deferred, in_session);
    deferred->list->count--;
    deferred->list = NULL;
}

struct deferred *deferred_queue_next_of(struct deferred_queue *queue, bool is_bulk)
{
    struct deferred *deferred = TAILQ_FIRST(&queue->ready[is_bulk]);
    if (!deferred)
        return NULL;
    TAILQ_REMOVE(&queue->ready[deferred->is_bulk], deferred, in_ready);
    detach_from_session(deferred);
    return deferred;
}

void deferred_build_reply(struct deferred *deferred, struct kv_reply *reply)
{
    *reply = (struct kv_reply){.kind = KV_REPLY_NIL};
    if (deferred->cancelled)
        kv_reply_fail(reply, -EINTR, "the request was cancelled");
    else
        deferred->kind->build_reply(deferred, reply);
}

void deferred_free(struct deferred *deferred) { deferred->kind->free(deferred); }

void deferred_cancel(struct deferred *deferred)
{
    if (deferred->ready)
        return;
    deferred->kind->withdraw(deferred);
    deferred->cancelled = true;
    deferred_ready(deferred);
}

void deferred_list_cancel(struct deferred_list *list, uint32_t id)
{
    struct deferred *deferred = LIST_FIRST(&list->all);
    while (deferred && deferred->id != id)
        deferred = LIST_NEXT(deferred, in_session);
    if (deferred)
        deferred_cancel(deferred);
}

void deferred_drop(struct deferred *deferred)
{
    if (deferred->ready)
        TAILQ_REMOVE(&deferred->queue->ready[deferred->is_bulk], deferred, in_ready);
    else
        deferred->kind->withdraw(deferred);
    detach_from_session(deferred);
    deferred_free(deferred);
}

void deferred_list_drop(struct deferred_list *list)
{
    while (!LIST_EMPTY(&list->all))
        deferred_drop(LIST_FIRST(&list->all));
}
