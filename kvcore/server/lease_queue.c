#include "kvcore/server/lease_queue.h"

#include "kvcore/base/limits.h"

static void count_input(struct lease_queue *queue)
{
    queue->group->input_bytes += queue->requests.bytes - queue->counted_bytes;
    queue->counted_bytes = queue->requests.bytes;
}

void lease_queue_init(struct lease_queue *queue, struct conn_group *group)
{
    *queue = (struct lease_queue){.group = group};
    parked_init(&queue->requests);
}

void lease_queue_close(struct lease_queue *queue) { parked_close(&queue->requests); }

void lease_queue_add(struct lease_queue *queue, struct lease_waiter *waiter, const struct message *message,
                     const struct request_times *times)
{
    uint64_t bytes_before = queue->requests.bytes;
    int rc = parked_add(&queue->requests, waiter, message, times);
    if (rc < 0) {
        conn_close(waiter->conn, rc);
        return;
    }
    count_input(queue);
    waiter->count++;
    waiter->bytes += queue->requests.bytes - bytes_before;
    if (waiter->bytes < LEASE_WAITER_BYTES_MAX && queue->requests.bytes < LEASE_QUEUE_BYTES_MAX)
        return;
    waiter->is_paused = true;
    conn_pause(waiter->conn, true);
}

bool lease_queue_cancel(struct lease_queue *queue, struct lease_waiter *waiter, uint32_t id)
{
    if (!waiter->count || !parked_cancel(&queue->requests, waiter, id))
        return false;
    count_input(queue);
    lease_waiter_dequeued(waiter);
    return true;
}

void lease_queue_drop(struct lease_queue *queue, struct lease_waiter *waiter)
{
    if (!waiter->count)
        return;
    parked_drop(&queue->requests, waiter);
    count_input(queue);
    waiter->count = waiter->bytes = 0;
}

void lease_queue_drop_calls(struct lease_queue *queue, struct lease_waiter *waiter)
{
    if (!waiter->count)
        return;
    waiter->count -= parked_drop_calls(&queue->requests, waiter);
    count_input(queue);
}

void lease_queue_run_next(struct lease_queue *queue, parked_run *run)
{
    if (!parked_is_running(&queue->requests))
        parked_start_run(&queue->requests);
    parked_run_next(&queue->requests, run);
    count_input(queue);
}

void lease_waiter_dequeued(struct lease_waiter *waiter)
{
    if (--waiter->count)
        return;
    waiter->bytes = 0;
    if (waiter->is_paused)
        conn_pause(waiter->conn, false);
    waiter->is_paused = false;
}
