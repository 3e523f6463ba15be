#include "fsd/cache/block_prefetcher.h"

#include "kvcore/base/check.h"

#include <errno.h>
#include <stdlib.h>
#include <sys/param.h>

enum { SPLIT_CACHE_SHARE = 4 }; /* a read that is split takes at most 1/SPLIT_CACHE_SHARE of the cache */

struct read_piece {
    struct kv_call call; /* must be first */
    LIST_ENTRY(read_piece) link;
    struct block_prefetcher *prefetcher;
    uint64_t id, stream_number;
    struct read_range range;
    struct meta_cache_request sent;
    bool is_cancelled;
    TAILQ_HEAD(, read_waiter) waiters;
};

void block_prefetcher_init(struct block_prefetcher *prefetcher, struct meta_cache *cache, struct backend *backend)
{
    *prefetcher = (struct block_prefetcher){.cache = cache, .backend = backend};
    read_streams_init(&prefetcher->streams);
}

void block_prefetcher_close(struct block_prefetcher *prefetcher)
{
    CHECK(!prefetcher->piece_count);
    read_streams_close(&prefetcher->streams);
}

/* --- pieces --- */

static void on_piece(struct kv_call *call, const struct kv_reply *reply)
{
    struct read_piece *piece = (struct read_piece *)call;
    struct block_prefetcher *prefetcher = piece->prefetcher;
    LIST_REMOVE(piece, link);
    prefetcher->piece_count--;
    read_streams_on_piece(&prefetcher->streams, piece->id, piece->stream_number, piece->range.end - piece->range.start);
    meta_cache_on_reply(prefetcher->cache, &piece->sent, reply);
    int error = reply->error; /* a waiter may submit a request, which can overwrite the reply */
    if (!error)
        meta_cache_fill_ahead(prefetcher->cache, piece->id, &piece->sent, kv_reply_bytes(reply));
    for (struct read_waiter *waiter; (waiter = TAILQ_FIRST(&piece->waiters));) {
        block_prefetcher_cancel_wait(waiter);
        waiter->on_piece(waiter, error);
    }
    free(piece);
}

static void send_piece(struct block_prefetcher *prefetcher, const struct read_plan *plan, struct read_range range)
{
    const struct kv_request request = {
        .op = KV_OP_READ, .inode = kv_ref_id(plan->read.id), .offset = range.start, .length = range.end - range.start};
    struct read_piece *piece = prefetcher->piece_count < BLOCK_PREFETCHER_PIECES_MAX ? malloc(sizeof *piece) : NULL;
    if (!piece)
        return; /* the program's reads fetch this data */
    *piece = (struct read_piece){.call = {.on_reply = on_piece, .fails_in_outage = true},
                                 .prefetcher = prefetcher,
                                 .id = plan->read.id,
                                 .stream_number = plan->stream->number,
                                 .range = range,
                                 .sent = meta_cache_on_request(prefetcher->cache, &request)};
    TAILQ_INIT(&piece->waiters);
    LIST_INSERT_HEAD(&prefetcher->pieces, piece, link);
    prefetcher->piece_count++;
    plan->stream->flight_bytes += request.length;
    const struct kv_reply *reply = backend_submit(prefetcher->backend, &request, &piece->call);
    if (reply) /* a client replies at once only with an error, so no block is dropped */
        on_piece(&piece->call, reply);
}

void block_prefetcher_cancel_pieces(struct block_prefetcher *prefetcher)
{
    struct read_piece *piece;
    LIST_FOREACH(piece, &prefetcher->pieces, link) {
        if (!piece->is_cancelled)
            backend_cancel(prefetcher->backend, &piece->call, -EINTR);
        piece->is_cancelled = true;
    }
}

/* Returns the newest piece that overlaps the range, and that the cache would still accept. Its reply arrives last. */
static struct read_piece *find_piece(struct block_prefetcher *prefetcher, uint64_t id, uint64_t start, uint64_t end)
{
    struct read_piece *piece;
    LIST_FOREACH(piece, &prefetcher->pieces, link)
        if (piece->id == id && piece->range.start < end && piece->range.end > start &&
            meta_cache_accepts_blocks(prefetcher->cache, id, &piece->sent))
            return piece;
    return NULL;
}

/* Another stream of the file may have requested the block. */
static bool lacks_block(struct block_prefetcher *prefetcher, uint64_t id, uint64_t start)
{
    return !meta_cache_has_block(prefetcher->cache, id, start) && !find_piece(prefetcher, id, start, start + 1);
}

static void send_missing(struct block_prefetcher *prefetcher, const struct read_plan *plan, struct read_range range)
{
    const struct stream_read *read = &plan->read;
    uint64_t bytes_max = read->link.part_bytes ? read->link.part_bytes : UINT64_MAX;
    for (uint64_t start = range.start, end; start < range.end; start = MAX(end, start + read->block_bytes)) {
        for (end = start; end < range.end && end - start < bytes_max && lacks_block(prefetcher, read->id, end);)
            end += read->block_bytes;
        if (end > start)
            send_piece(prefetcher, plan, (struct read_range){start, MIN(end, range.end)});
    }
}

/* --- the reads of programs --- */

struct read_plan block_prefetcher_begin_read(struct block_prefetcher *prefetcher, const struct kv_request *request,
                                             bool is_direct, const struct read_link *link, int64_t now_ms)
{
    struct read_plan plan = {.read = {.id = request->inode.id,
                                      .offset = request->offset,
                                      .length = request->length,
                                      .is_direct = is_direct,
                                      .is_locked = request->options & KV_OPT_LOCKED,
                                      .now_ms = now_ms,
                                      .link = *link,
                                      .block_bytes = prefetcher->cache->values.block_bytes,
                                      .cache_bytes = prefetcher->cache->values.bytes_max}};
    if (meta_cache_find_file(prefetcher->cache, plan.read.id, &plan.read.file_bytes, &plan.read.lease))
        plan.stream = read_streams_advance(&prefetcher->streams, &plan.read);
    if (!plan.stream)
        return plan;
    struct read_range passed = read_streams_take_passed(&prefetcher->streams, plan.stream, &plan.read);
    if (passed.end)
        meta_cache_drop_blocks(prefetcher->cache, plan.read.id, passed.start, passed.end, is_direct);
    return plan;
}

uint64_t block_prefetcher_extended_bytes(struct block_prefetcher *prefetcher, const struct read_plan *plan)
{
    if (!plan->stream || !plan->read.is_direct)
        return 0;
    return read_streams_extended_bytes(&prefetcher->streams, plan->stream, &plan->read);
}

/* Pieces that the cache does not keep are fetched twice. So the first read of a stream stays whole: each change of the
 * file starts a new stream. */
static bool should_split(struct block_prefetcher *prefetcher, const struct read_plan *plan)
{
    const struct stream_read *read = &plan->read;
    if (!read->link.part_bytes || read->length <= 2 * read->link.part_bytes)
        return false;
    if (!plan->stream->earlier_bytes || meta_cache_is_writing(prefetcher->cache, read->id))
        return false;
    if (read->length > read->cache_bytes / SPLIT_CACHE_SHARE)
        return false;
    return prefetcher->piece_count + read->length / read->block_bytes < BLOCK_PREFETCHER_PIECES_MAX;
}

static void split_read(struct block_prefetcher *prefetcher, const struct read_plan *plan)
{
    const struct stream_read *read = &plan->read;
    uint64_t start = read->offset - read->offset % read->block_bytes;
    uint64_t end = MIN(roundup(read->offset + read->length, read->block_bytes), read->file_bytes);
    send_missing(prefetcher, plan, (struct read_range){start, end});
}

bool block_prefetcher_await(struct block_prefetcher *prefetcher, const struct read_plan *plan,
                            struct read_waiter *waiter)
{
    const struct stream_read *read = &plan->read;
    if (!plan->stream || read->is_locked) /* the cache serves no new data under a lock */
        return false;
    if (should_split(prefetcher, plan))
        split_read(prefetcher, plan);

    waiter->piece = find_piece(prefetcher, read->id, read->offset, read->offset + read->length);
    if (waiter->piece)
        TAILQ_INSERT_TAIL(&waiter->piece->waiters, waiter, link);
    return waiter->piece;
}

void block_prefetcher_cancel_wait(struct read_waiter *waiter)
{
    TAILQ_REMOVE(&waiter->piece->waiters, waiter, link);
    waiter->piece = NULL;
}

void block_prefetcher_end_read(struct block_prefetcher *prefetcher, const struct read_plan *plan,
                               const struct kv_request *sent)
{
    struct read_range range;
    if (!plan->stream || meta_cache_is_writing(prefetcher->cache, plan->read.id))
        return;
    if (sent)
        read_streams_on_miss(&prefetcher->streams, plan->stream, &plan->read, sent->offset + sent->length);
    while (read_streams_next_piece(&prefetcher->streams, plan->stream, &plan->read, &range))
        send_missing(prefetcher, plan, range);
}
