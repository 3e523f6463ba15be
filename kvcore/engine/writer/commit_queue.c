#include "kvcore/engine/writer/commit_queue.h"

#include "kvcore/base/check.h"

/* Searches from the tail. Writes arrive in index order, and a read seldom waits for a much older index. */
void commit_queue_add(struct commit_queue *queue, struct commit_wait *wait)
{
    struct commit_wait *before = queue->last;
    CHECK(wait->on_release && !wait->queue);
    while (before && before->index > wait->index)
        before = before->previous;
    wait->previous = before;
    wait->next = before ? before->next : queue->first;
    *(before ? &before->next : &queue->first) = wait;
    *(wait->next ? &wait->next->previous : &queue->last) = wait;
    wait->queue = queue;
    queue->count++;
}

void commit_queue_remove(struct commit_wait *wait)
{
    struct commit_queue *queue = wait->queue;
    CHECK(queue && queue->count > 0);
    *(wait->previous ? &wait->previous->next : &queue->first) = wait->next;
    *(wait->next ? &wait->next->previous : &queue->last) = wait->previous;
    wait->next = wait->previous = NULL;
    wait->queue = NULL;
    queue->count--;
}

void commit_queue_release(struct commit_queue *queue, uint64_t index)
{
    while (queue->first && queue->first->index <= index) {
        struct commit_wait *wait = queue->first;
        commit_queue_remove(wait);
        wait->index = index;
        wait->on_release(wait, 0);
    }
}

/* The entries are first moved to a private queue, so that an entry that its callback adds again is not failed twice. */
void commit_queue_fail(struct commit_queue *queue, int error)
{
    struct commit_queue failed = *queue;
    CHECK(error < 0);
    *queue = (struct commit_queue){0};
    for (struct commit_wait *wait = failed.first; wait; wait = wait->next)
        wait->queue = &failed;
    while (failed.first) {
        struct commit_wait *wait = failed.first;
        commit_queue_remove(wait);
        wait->on_release(wait, wait->reads ? 0 : error);
    }
}

uint64_t commit_queue_count_replies(const struct commit_queue *queue)
{
    uint64_t replies = 0;
    for (const struct commit_wait *wait = queue->first; wait; wait = wait->next)
        replies += wait->replies;
    return replies;
}
