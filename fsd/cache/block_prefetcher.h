/* Fetches the data of a large file ahead of its sequential readers. read_streams.h decides what to fetch.
 *
 * The reply to a piece goes into the blocks of the mount's cache, and never to a program. So the cache's rules decide
 * whether it may be served: a recall or a write of this mount discards it (meta_cache.h).
 *
 * A read whose data is in flight waits for that piece, and then starts again. If the piece has failed or has been
 * discarded, the read goes to the server. It waits only once, so a changing file cannot starve it.
 *
 * While small calls share the link, pieces are short (bulk_flow.h), and a large read fetches its data as pieces too.
 * It stays atomic, because the cache serves only blocks of one version of the file.
 */
#ifndef KV_FSD_CACHE_BLOCK_PREFETCHER_H
#define KV_FSD_CACHE_BLOCK_PREFETCHER_H

#include "fsd/cache/meta_cache.h"
#include "fsd/cache/read_streams.h"
#include "kvcore/rpc/backend.h"

enum { BLOCK_PREFETCHER_PIECES_MAX = 512 }; /* in flight */

/* A read that waits for a piece. */
struct read_waiter {
    /* `error` is that of the piece. Never fires inside a function of this module. */
    void (*on_piece)(struct read_waiter *waiter, int error);
    struct read_piece *piece; /* NULL unless the read is waiting */
    TAILQ_ENTRY(read_waiter) link;
};

struct block_prefetcher {
    struct meta_cache *cache;
    struct backend *backend;
    struct read_streams streams;
    LIST_HEAD(, read_piece) pieces; /* in flight, newest first */
    size_t piece_count;
};

/* The state of one read, from its begin to its end. A zeroed struct reads nothing ahead. */
struct read_plan {
    struct read_stream *stream;
    struct stream_read read;
};

/* Borrows all arguments. */
void block_prefetcher_init(struct block_prefetcher *prefetcher, struct meta_cache *cache, struct backend *backend);
/* Call this after the backend has been closed. */
void block_prefetcher_close(struct block_prefetcher *prefetcher);
/* Call this when the leases end. Otherwise the pieces would be sent again after a reconnect, and then be discarded. */
void block_prefetcher_cancel_pieces(struct block_prefetcher *prefetcher);

/* Call this once for each read, before the cache serves it. May drop blocks. */
struct read_plan block_prefetcher_begin_read(struct block_prefetcher *prefetcher, const struct kv_request *request,
                                             bool is_direct, const struct read_link *link, int64_t now_ms);
/* Returns the length up to which a direct read may be extended, or 0 if it is not sequential. */
uint64_t block_prefetcher_extended_bytes(struct block_prefetcher *prefetcher, const struct read_plan *plan);
/* Returns true if a piece in flight has data of this read. Then waiter->on_piece fires later. May send
 * those pieces first. */
bool block_prefetcher_await(struct block_prefetcher *prefetcher, const struct read_plan *plan,
                            struct read_waiter *waiter);
/* Ends a wait without the callback. */
void block_prefetcher_cancel_wait(struct read_waiter *waiter);
/* Sends the next pieces. Call this last, so that the read's own reply does not wait behind them. `sent` is the request
 * that has been sent for the read, or NULL. Drops no block. */
void block_prefetcher_end_read(struct block_prefetcher *prefetcher, const struct read_plan *plan,
                               const struct kv_request *sent);

#endif
