#include "kvcore/coherence/inuse_queries.h"

#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"

#include <stdlib.h>
#include <sys/param.h>

enum {
    BATCH_BYTES_PER_CLIENT = 50 << 10,
    BATCH_BYTES_MIN = 1 << 20,
    BATCH_BYTES_MAX = INUSE_PENDING_BYTES_MAX / 4,
};

void inuse_queries_init(struct inuse_queries *queries)
{
    *queries = (struct inuse_queries){0};
    STAILQ_INIT(&queries->sealed);
}

void inuse_queries_close(struct inuse_queries *queries)
{
    struct inuse_batch *batch;
    if (queries->open)
        inuse_batch_free(queries->open);
    while ((batch = STAILQ_FIRST(&queries->sealed))) {
        STAILQ_REMOVE_HEAD(&queries->sealed, list);
        inuse_batch_free(batch);
    }
    inuse_queries_init(queries);
}

void inuse_batch_free(struct inuse_batch *batch)
{
    buf_close(&batch->ids);
    free(batch);
}

void inuse_queries_join(struct inuse_queries *queries, struct inuse_client *client)
{
    if (client->joined)
        return;
    *client = (struct inuse_client){.joined = true, .last_replied = queries->last_sealed};
    LIST_INSERT_HEAD(&queries->clients, client, list);
    queries->client_count++;
}

void inuse_queries_leave(struct inuse_queries *queries, struct inuse_client *client)
{
    if (!client->joined)
        return;
    inuse_queries_record_reply(queries, client, queries->last_sealed);
    client->joined = false;
    LIST_REMOVE(client, list);
    queries->client_count--;
}

int inuse_queries_add(struct inuse_queries *queries, uint64_t id, uint64_t bytes, uint64_t cold_bytes)
{
    struct inuse_batch *open = queries->open ? queries->open : calloc(1, sizeof *open);
    if (!open)
        return -ENOMEM;
    queries->open = open;
    int rc = buf_append(&open->ids, &id, sizeof id);
    if (rc < 0)
        return rc;
    open->bytes += bytes;
    queries->bytes += bytes;
    open->cold_bytes += cold_bytes;
    queries->cold_bytes += cold_bytes;
    return 0;
}

bool inuse_queries_is_full(const struct inuse_queries *queries)
{
    uint64_t bytes_max = MIN(MAX(queries->client_count * BATCH_BYTES_PER_CLIENT, BATCH_BYTES_MIN), BATCH_BYTES_MAX);
    return inuse_batch_count(queries->open) == INUSE_BATCH_INODES_MAX || queries->open->bytes >= bytes_max;
}

/* One millisecond for each mount limits the queries to 1,000 messages a second. */
uint64_t inuse_queries_delay_ms(const struct inuse_queries *queries, int64_t lease_ms)
{
    return MAX(MIN(queries->client_count, (uint64_t)lease_ms / 2), INUSE_BATCH_MS);
}

const struct inuse_batch *inuse_queries_seal(struct inuse_queries *queries, int64_t now_ms)
{
    struct inuse_batch *sealed = queries->open;
    if (!sealed)
        return NULL;
    queries->open = NULL;
    sealed->number = ++queries->last_sealed;
    sealed->since_ms = now_ms;
    sealed->replies_left = queries->client_count;
    STAILQ_INSERT_TAIL(&queries->sealed, sealed, list);
    return sealed;
}

const struct inuse_batch *inuse_queries_next_pending(const struct inuse_queries *queries,
                                                     const struct inuse_client *client,
                                                     const struct inuse_batch *previous)
{
    const struct inuse_batch *next = previous ? STAILQ_NEXT(previous, list) : STAILQ_FIRST(&queries->sealed);
    while (next && next->number <= client->last_replied)
        next = STAILQ_NEXT(next, list);
    return next;
}

int inuse_queries_record_reply(struct inuse_queries *queries, struct inuse_client *client, uint64_t number)
{
    struct inuse_batch *batch;
    if (number > queries->last_sealed)
        return -EINVAL;
    STAILQ_FOREACH(batch, &queries->sealed, list) {
        if (batch->number > client->last_replied && batch->number <= number)
            batch->replies_left--;
    }
    client->last_replied = number > client->last_replied ? number : client->last_replied;
    client->sealed_at_reply = queries->last_sealed;
    client->is_unresponsive = false;
    return 0;
}

static bool awaits_responsive_client(const struct inuse_queries *queries, const struct inuse_batch *batch,
                                     int64_t now_ms)
{
    const struct inuse_client *client;
    LIST_FOREACH(client, &queries->clients, list) {
        if (client->last_replied >= batch->number || client->is_unresponsive)
            continue;
        if (now_ms - MAX(batch->since_ms, client->paused_ms) < INUSE_SHORT_TIMEOUT_MS)
            return true;
    }
    return false;
}

static void abort_batch(struct inuse_queries *queries, struct inuse_batch *batch)
{
    struct inuse_client *client;
    batch->is_aborted = true;
    LIST_FOREACH(client, &queries->clients, list) {
        if (client->last_replied < batch->number && client->sealed_at_reply < batch->number)
            client->is_unresponsive = true;
    }
}

void inuse_queries_abort_overdue(struct inuse_queries *queries, int64_t now_ms, uint64_t goal_bytes)
{
    uint64_t bytes = queries->bytes;
    struct inuse_batch *batch;
    STAILQ_FOREACH(batch, &queries->sealed, list) {
        if (bytes <= goal_bytes || awaits_responsive_client(queries, batch, now_ms))
            return;
        abort_batch(queries, batch);
        bytes -= batch->bytes;
    }
}

struct inuse_batch *inuse_queries_next_done(struct inuse_queries *queries, int64_t now_ms, int64_t lease_ms)
{
    struct inuse_batch *oldest = STAILQ_FIRST(&queries->sealed);
    if (!oldest)
        return NULL;
    bool has_timed_out = oldest->is_aborted || now_ms - oldest->since_ms >= INUSE_TIMEOUT_LEASES * lease_ms;
    if (oldest->replies_left && !has_timed_out)
        return NULL;
    STAILQ_REMOVE_HEAD(&queries->sealed, list);
    queries->bytes -= oldest->bytes;
    queries->cold_bytes -= oldest->cold_bytes;
    return oldest;
}
