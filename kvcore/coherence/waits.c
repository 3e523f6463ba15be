#include "kvcore/coherence/waits.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

#include <stdlib.h>

/* Links a reply into one wait queue. */
struct wait_edge {
    struct wait *wait;
    uint64_t recall_seq;
    TAILQ_ENTRY(wait_edge) list;
};

void waits_init(struct waits *waits)
{
    *waits = (struct waits){0};
    TAILQ_INIT(&waits->ready);
    TAILQ_INIT(&waits->untracked);
    TAILQ_INIT(&waits->queues);
}

static void drop_all(struct wait_list *list)
{
    struct wait *wait;
    while ((wait = TAILQ_FIRST(list))) {
        TAILQ_REMOVE(list, wait, list);
        wait_free(wait);
    }
}

void waits_close(struct waits *waits)
{
    CHECK(TAILQ_EMPTY(&waits->queues));
    drop_all(&waits->ready);
    drop_all(&waits->untracked);
    free(waits->next);
    *waits = (struct waits){0};
}

void wait_queue_init(struct wait_queue *queue)
{
    *queue = (struct wait_queue){0};
    TAILQ_INIT(&queue->edges);
}

int waits_prepare(struct waits *waits)
{
    if (!waits->next)
        waits->next = calloc(1, sizeof *waits->next);
    return waits->next ? 0 : -ENOMEM;
}

void waits_add(struct waits *waits, struct wait_queue *queue, uint64_t recall_seq, int64_t now_ms)
{
    struct wait *wait = waits->next;
    CHECK(wait);
    wait->since_ms = now_ms;
    queue->recall_seq_max = queue->listed && queue->recall_seq_max > recall_seq ? queue->recall_seq_max : recall_seq;
    if (queue->last && queue->last->wait == wait) {
        queue->last->recall_seq = recall_seq > queue->last->recall_seq ? recall_seq : queue->last->recall_seq;
        return;
    }
    struct wait_edge *edge = calloc(1, sizeof *edge);
    if (!edge) {
        wait->is_untracked = true;
        return;
    }
    *edge = (struct wait_edge){.wait = wait, .recall_seq = recall_seq};
    TAILQ_INSERT_TAIL(&queue->edges, edge, list);
    queue->last = edge;
    queue->count++;
    wait->acks_left++;
    if (!queue->listed)
        TAILQ_INSERT_TAIL(&waits->queues, queue, list);
    queue->listed = true;
}

void waits_add_all(struct waits *waits, const struct wait_queue *except, int64_t now_ms)
{
    struct wait_queue *queue;
    TAILQ_FOREACH(queue, &waits->queues, list)
        if (queue != except && !queue->is_excluded)
            waits_add(waits, queue, queue->recall_seq_max, now_ms);
}

struct wait *waits_take(struct waits *waits)
{
    struct wait *wait = waits->next;
    if (!wait || (!wait->acks_left && !wait->is_untracked))
        return NULL;
    waits->next = NULL;
    waits->count++;
    waits->total++;
    if (wait->is_untracked)
        TAILQ_INSERT_TAIL(&waits->untracked, wait, list);
    return wait;
}

static void edge_done(struct waits *waits, struct wait_queue *queue, struct wait_edge *edge)
{
    struct wait *wait = edge->wait;
    TAILQ_REMOVE(&queue->edges, edge, list);
    if (queue->last == edge)
        queue->last = NULL;
    free(edge);
    queue->count--;
    if (--wait->acks_left == 0 && !wait->is_untracked && wait != waits->next) {
        TAILQ_INSERT_TAIL(&waits->ready, wait, list);
        if (waits->on_last_ack)
            waits->on_last_ack(waits, wait, queue);
    }
    if (TAILQ_EMPTY(&queue->edges)) {
        TAILQ_REMOVE(&waits->queues, queue, list);
        queue->listed = false;
    }
}

void waits_acknowledge(struct waits *waits, struct wait_queue *queue, uint64_t recall_seq)
{
    for (struct wait_edge *edge = TAILQ_FIRST(&queue->edges), *next; edge; edge = next) {
        next = TAILQ_NEXT(edge, list);
        if (edge->recall_seq <= recall_seq)
            edge_done(waits, queue, edge);
    }
}

void waits_drain(struct waits *waits, struct wait_queue *queue) { waits_acknowledge(waits, queue, UINT64_MAX); }

bool waits_since(const struct wait_queue *queue, int64_t *ret_ms)
{
    const struct wait_edge *first = queue->listed ? TAILQ_FIRST(&queue->edges) : NULL;
    if (first)
        *ret_ms = first->wait->since_ms;
    return first;
}

void waits_tick(struct waits *waits, int64_t now_ms, int64_t lease_ms)
{
    struct wait *wait;
    while ((wait = TAILQ_FIRST(&waits->untracked)) && now_ms - wait->since_ms >= lease_ms) {
        TAILQ_REMOVE(&waits->untracked, wait, list);
        wait->is_untracked = false;
        if (wait->acks_left == 0)
            TAILQ_INSERT_TAIL(&waits->ready, wait, list);
    }
}

struct wait *waits_next_ready(struct waits *waits)
{
    struct wait *wait = TAILQ_FIRST(&waits->ready);
    if (!wait)
        return NULL;
    TAILQ_REMOVE(&waits->ready, wait, list);
    waits->count--;
    if (wait->owner_link) {
        *wait->owner_link = wait->owner_next;
        if (wait->owner_next)
            wait->owner_next->owner_link = wait->owner_link;
    }
    return wait;
}

void wait_free(struct wait *wait)
{
    buf_close(&wait->reply);
    free(wait);
}

void wait_set_owner(struct wait *wait, void *owner, struct wait **list)
{
    wait->owner = owner;
    wait->owner_next = *list;
    wait->owner_link = list;
    if (*list)
        (*list)->owner_link = &wait->owner_next;
    *list = wait;
}

void wait_disown_all(struct wait **list)
{
    for (struct wait *wait = *list, *next; wait; wait = next) {
        next = wait->owner_next;
        wait->owner = NULL;
        wait->owner_next = NULL;
        wait->owner_link = NULL;
        buf_close(&wait->reply);
    }
    *list = NULL;
}
