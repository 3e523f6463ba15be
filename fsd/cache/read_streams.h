/* Detects sequential reads of a file, and decides how far the mount reads ahead of them. No I/O.
 *
 * A *stream* is a series of reads of which each starts where the last one has ended, or shortly after that. A file may
 * have several. The *window* of a stream is the data that has been requested beyond its last read:
 *
 *     ... read by the program | in the mount's cache | in flight | not requested ...
 *                            end                              sent_end
 *
 * The window grows with what the stream has read, so a program that stops early wastes little. All windows together
 * fit into half of the cache, and the windows on one link fit into that link's (bulk_flow.h).
 *
 * A window is filled in two ways. A direct read that misses the cache is *extended*, which costs no further request.
 * On a distant link, separate requests (*pieces*) also fetch data while the program is reading. A short link gets no
 * pieces, because copying the data through the cache would cost a paged reader more than the waits.
 */
#ifndef KV_FSD_CACHE_READ_STREAMS_H
#define KV_FSD_CACHE_READ_STREAMS_H

#include "fsd/cache/lru_table.h"
#include "kvcore/client/bulk_flow.h"

enum {
    READ_STREAMS_FILES_MAX = 1024,
    READ_STREAMS_PER_FILE = 16,
    READ_STREAMS_ACTIVE_MAX = 256, /* streams whose windows count against the cache */
    READ_STREAMS_IDLE_MS = 1000,   /* a stream without a read for this long no longer counts */
    /* These are numbers of blocks, which have 64 KiB. */
    READ_STREAMS_EXTENDED_BLOCKS = 32, /* the longest extended read */
    READ_STREAMS_PIECE_BLOCKS = 16,    /* the longest piece */
    READ_STREAMS_WINDOW_BLOCKS = 2048, /* the largest window */
};

struct read_range {
    uint64_t start, end;
};

/* One read of a program. */
struct stream_read {
    uint64_t id, file_bytes;
    uint64_t lease; /* differs from that of the previous read if the cache has dropped the file */
    uint64_t offset, length;
    bool is_direct; /* the mount's cache takes the place of the page cache */
    bool is_locked;
    int64_t now_ms;
    struct read_link link;
    uint64_t block_bytes, cache_bytes;
};

struct read_stream {
    uint64_t number;                    /* unique; 0 in a free entry */
    uint64_t last_read;                 /* a value of read_streams.reads */
    int64_t last_read_ms;               /* the time of that read */
    uint64_t end;                       /* where it has ended */
    uint64_t earlier_bytes, read_bytes; /* the length of the reads before that one, and including it */
    uint64_t sent_end;
    uint64_t passed_end;   /* see read_streams_take_passed */
    uint64_t flight_bytes; /* of its pieces */
    const void *link;
    bool is_from_start; /* the first read was at offset 0 */
    bool is_active;
    TAILQ_ENTRY(read_stream) by_use;
};

struct read_streams {
    struct lru_table files;
    TAILQ_HEAD(, read_stream) active; /* the streams that have a window, least recently used first */
    size_t active_count;
    uint64_t reads;
};

void read_streams_init(struct read_streams *streams);
void read_streams_close(struct read_streams *streams);

/* Call this once for each read. Returns its stream, which is valid until the next call of this function. Returns NULL
 * for a file of one block, or if memory runs out. */
struct read_stream *read_streams_advance(struct read_streams *streams, const struct stream_read *read);
/* Returns the blocks that the stream has read, and that no program is likely to need again. Returns each only once. */
struct read_range read_streams_take_passed(struct read_streams *streams, struct read_stream *stream,
                                           const struct stream_read *read);

/* Returns the length up to which a direct read may be extended, or 0 if it is not sequential. */
uint64_t read_streams_extended_bytes(struct read_streams *streams, const struct read_stream *stream,
                                     const struct stream_read *read);
/* Call this if the read itself has been sent, and ends at `end`. */
void read_streams_on_miss(struct read_streams *streams, struct read_stream *stream, const struct stream_read *read,
                          uint64_t end);

/* Returns false if the window is full. Otherwise the caller fetches the blocks that it lacks of *ret_piece, and adds
 * their length to stream->flight_bytes. */
bool read_streams_next_piece(struct read_streams *streams, struct read_stream *stream, const struct stream_read *read,
                             struct read_range *ret_piece);
/* Call this when a request of the stream with this number has ended. That stream may be gone. */
void read_streams_on_piece(struct read_streams *streams, uint64_t id, uint64_t number, uint64_t bytes);

#endif
