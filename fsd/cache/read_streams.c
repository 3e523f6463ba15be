#include "fsd/cache/read_streams.h"

#include <sys/param.h>

enum {
    CACHE_SHARE = 2, /* all windows together take at most 1/CACHE_SHARE of the cache */
    /* A window, as a multiple of what the stream has read: */
    FIRST_EXTENSION_FACTOR = 4,
    EXTENSION_FACTOR = 2,
    FROM_START_FACTOR = 8,
    MID_FILE_FACTOR = 2,
    HEADER_BLOCKS = 2,   /* many programs read less than this from the start of a file */
    KERNEL_BLOCKS = 32,  /* the kernel's own read-ahead makes one random read look like a stream of this length */
    BYTES_PER_US = 4000, /* twice the highest rate of a daemon */
};

struct stream_file {
    struct lru_entry lru; /* the key is the id */
    uint64_t lease;
    struct read_stream streams[READ_STREAMS_PER_FILE];
};

static uint64_t round_down(uint64_t bytes, uint64_t unit) { return bytes - bytes % unit; }

static uint64_t subtract(uint64_t bytes, uint64_t taken) { return bytes - MIN(bytes, taken); }

void read_streams_init(struct read_streams *streams)
{
    *streams = (struct read_streams){0};
    TAILQ_INIT(&streams->active);
}

void read_streams_close(struct read_streams *streams)
{
    lru_table_clear(&streams->files);
    read_streams_init(streams);
}

/* --- the active streams --- */

static void deactivate(struct read_streams *streams, struct read_stream *stream)
{
    if (!stream->is_active)
        return;
    TAILQ_REMOVE(&streams->active, stream, by_use);
    streams->active_count--;
    stream->is_active = false;
}

static bool is_idle(const struct read_stream *stream, int64_t now_ms)
{
    return now_ms - stream->last_read_ms >= READ_STREAMS_IDLE_MS;
}

static void update_active(struct read_streams *streams, struct read_stream *stream, const struct stream_read *read)
{
    struct read_stream *oldest = TAILQ_FIRST(&streams->active);
    if (oldest && !oldest->flight_bytes && is_idle(oldest, read->now_ms))
        deactivate(streams, oldest);
    deactivate(streams, stream);
    if (MIN(stream->sent_end, read->file_bytes) <= roundup(stream->end, read->block_bytes) && !stream->flight_bytes)
        return;
    if (streams->active_count == READ_STREAMS_ACTIVE_MAX)
        deactivate(streams, TAILQ_FIRST(&streams->active));
    TAILQ_INSERT_TAIL(&streams->active, stream, by_use);
    streams->active_count++;
    stream->is_active = true;
}

/* What the other streams use of the cache, or of a link. */
struct usage {
    uint64_t bytes, streams;
};

/* A stream gets what the others leave, but at least an equal part. */
static uint64_t share_of(uint64_t bytes, struct usage others)
{
    return MAX(subtract(bytes, others.bytes), bytes / (others.streams + 1));
}

struct shares {
    uint64_t cache_bytes, link_bytes;
};

static struct shares find_shares(const struct read_streams *streams, const struct read_stream *stream,
                                 const struct stream_read *read)
{
    struct usage cache = {0}, link = {0};
    const struct read_stream *other;
    TAILQ_FOREACH(other, &streams->active, by_use) {
        if (other == stream)
            continue;
        if (other->flight_bytes || !is_idle(other, read->now_ms))
            cache = (struct usage){cache.bytes + subtract(other->sent_end, other->end), cache.streams + 1};
        if (other->flight_bytes && other->link == read->link.key)
            link = (struct usage){link.bytes + other->flight_bytes, link.streams + 1};
    }
    return (struct shares){share_of(read->cache_bytes / CACHE_SHARE, cache), share_of(read->link.window_bytes, link)};
}

/* --- finding a read's stream --- */

static void reset_file(struct read_streams *streams, struct stream_file *file)
{
    for (size_t i = 0; i < READ_STREAMS_PER_FILE; i++) {
        deactivate(streams, &file->streams[i]);
        file->streams[i] = (struct read_stream){0};
    }
}

/* A change drops what was read ahead. The windows then start small again, so a changing file wastes little. */
static struct stream_file *open_file(struct read_streams *streams, const struct stream_read *read)
{
    struct stream_file *file = lru_table_find(&streams->files, read->id);
    if (file && file->lease != read->lease)
        reset_file(streams, file);
    if (!file && streams->files.count == READ_STREAMS_FILES_MAX) {
        reset_file(streams, lru_table_oldest(&streams->files));
        lru_table_remove(&streams->files, lru_table_oldest(&streams->files));
    }
    file = file ? file : lru_table_add(&streams->files, read->id, sizeof *file);
    if (file)
        file->lease = read->lease;
    return file;
}

static bool continues(const struct read_stream *stream, const struct stream_read *read)
{
    return stream->number && read->offset >= stream->end &&
           read->offset < MAX(stream->sent_end, stream->end) + read->block_bytes;
}

/* Returns the stream that ends closest before the read. Otherwise starts one in place of the least recently used. */
static struct read_stream *open_stream(struct read_streams *streams, struct stream_file *file,
                                       const struct stream_read *read)
{
    struct read_stream *found = NULL, *oldest = file->streams;
    for (struct read_stream *stream = file->streams; stream < file->streams + READ_STREAMS_PER_FILE; stream++) {
        if (continues(stream, read) &&
            (!found || stream->end > found->end || (stream->end == found->end && stream->number > found->number)))
            found = stream;
        oldest = stream->last_read < oldest->last_read ? stream : oldest;
    }
    if (found)
        return found;
    deactivate(streams, oldest);
    *oldest = (struct read_stream){.number = streams->reads,
                                   .passed_end = roundup(read->offset, read->block_bytes),
                                   .is_from_start = !read->offset};
    return oldest;
}

static void reset_credit(struct read_stream *stream, uint64_t read_bytes)
{
    stream->is_from_start = false;
    stream->earlier_bytes = 0;
    stream->read_bytes = read_bytes;
}

struct read_stream *read_streams_advance(struct read_streams *streams, const struct stream_read *read)
{
    struct stream_file *file = read->file_bytes > read->block_bytes ? open_file(streams, read) : NULL;
    if (!file)
        return NULL;
    streams->reads++;
    struct read_stream *stream = open_stream(streams, file, read);
    if (stream->read_bytes && read->offset > stream->end + read->block_bytes)
        reset_credit(stream, 0); /* otherwise sparse reads would enlarge the window that catches their next jump */
    stream->last_read = streams->reads;
    stream->last_read_ms = read->now_ms;
    stream->end = read->offset + read->length;
    stream->earlier_bytes = stream->read_bytes;
    stream->read_bytes += read->length;
    stream->link = read->link.key;
    update_active(streams, stream, read);
    return stream;
}

/* --- the blocks behind a stream --- */

static bool has_follower(struct read_streams *streams, const struct stream_read *read)
{
    const struct stream_file *file = lru_table_find(&streams->files, read->id);
    for (const struct read_stream *other = file->streams; other < file->streams + READ_STREAMS_PER_FILE; other++)
        if (other->number && (other->is_from_start || other->earlier_bytes) && !is_idle(other, read->now_ms) &&
            other->end < read->offset && read->offset - other->end < read->cache_bytes / CACHE_SHARE)
            return true;
    return false;
}

/* The kernel keeps what a paged reader has got, but its earlier READs may still be waiting. A direct reader has no
 * other cache, so its blocks stay if the whole file fits. */
struct read_range read_streams_take_passed(struct read_streams *streams, struct read_stream *stream,
                                           const struct stream_read *read)
{
    uint64_t kernel_bytes = KERNEL_BLOCKS * read->block_bytes;
    struct read_range passed = {stream->passed_end, subtract(read->offset, read->is_direct ? 0 : kernel_bytes)};
    passed.end = round_down(passed.end, read->block_bytes);
    if (passed.end <= passed.start || stream->earlier_bytes < kernel_bytes)
        return (struct read_range){0};
    stream->passed_end = passed.end;
    bool is_kept = read->is_direct && (read->file_bytes <= read->cache_bytes || has_follower(streams, read));
    return is_kept ? (struct read_range){0} : passed;
}

/* --- the window --- */

uint64_t read_streams_extended_bytes(struct read_streams *streams, const struct read_stream *stream,
                                     const struct stream_read *read)
{
    if (!stream->earlier_bytes && !stream->is_from_start)
        return 0;
    if (stream->flight_bytes) /* the pieces may have the next blocks */
        return read->length;
    uint64_t bytes =
        stream->earlier_bytes ? EXTENSION_FACTOR * stream->earlier_bytes : FIRST_EXTENSION_FACTOR * read->length;
    bytes = MIN(bytes, MIN(READ_STREAMS_EXTENDED_BLOCKS * read->block_bytes, read->link.read_bytes_max));
    if (read->link.part_bytes)
        bytes = MIN(bytes, read->link.part_bytes);
    bytes = MIN(bytes, find_shares(streams, stream, read).cache_bytes);
    return MAX(bytes, read->length);
}

/* A miss inside the window shows that the cache has evicted unread blocks. The stream must then earn a window again. */
void read_streams_on_miss(struct read_streams *streams, struct read_stream *stream, const struct stream_read *read,
                          uint64_t end)
{
    if (stream->end <= stream->sent_end)
        reset_credit(stream, read->length);
    stream->sent_end = MAX(stream->sent_end, round_down(end, read->block_bytes));
    update_active(streams, stream, read);
}

static bool is_distant(const struct stream_read *read)
{
    return (uint64_t)read->link.round_trip_us * BYTES_PER_US >=
           MAX(READ_STREAMS_PIECE_BLOCKS * read->block_bytes, 2 * read->length);
}

/* Returns the window that the stream has earned. The last read counts for little, because it may be the kernel's own
 * read-ahead. */
static uint64_t earned_bytes(const struct read_stream *stream, const struct stream_read *read)
{
    uint64_t header_bytes = HEADER_BLOCKS * read->block_bytes;
    if (!stream->is_from_start)
        return MID_FILE_FACTOR * subtract(stream->earlier_bytes, KERNEL_BLOCKS * read->block_bytes);
    return stream->read_bytes < header_bytes ? 0 : FROM_START_FACTOR * MAX(stream->earlier_bytes, header_bytes);
}

/* Pieces end where the program's next reads will end, because a read that is only partly cached fetches all of its
 * data again. A window has at least two pieces if it can, so that the link is not idle between them. */
static bool fit_piece(const struct read_stream *stream, const struct stream_read *read, uint64_t window_bytes,
                      struct read_range *ret_piece)
{
    uint64_t start = MAX(stream->sent_end, round_down(stream->end, read->block_bytes));
    uint64_t unit_bytes = MAX(read->length, read->block_bytes);
    uint64_t piece_bytes = MIN(window_bytes / 2, READ_STREAMS_PIECE_BLOCKS * read->block_bytes);
    uint64_t ahead_bytes = subtract(start, stream->end);
    ahead_bytes = round_down(ahead_bytes + MAX(piece_bytes, unit_bytes), unit_bytes);
    uint64_t end = MIN(roundup(stream->end + ahead_bytes, read->block_bytes), read->file_bytes);
    if (stream->end >= read->file_bytes || start >= end)
        return false;
    if (MIN(ahead_bytes, end - stream->end) > window_bytes)
        return false;
    *ret_piece = (struct read_range){start, end};
    return true;
}

bool read_streams_next_piece(struct read_streams *streams, struct read_stream *stream, const struct stream_read *read,
                             struct read_range *ret_piece)
{
    uint64_t window_bytes = MIN(earned_bytes(stream, read), READ_STREAMS_WINDOW_BLOCKS * read->block_bytes);
    if (read->is_locked || !window_bytes || !is_distant(read))
        return false;
    struct shares shares = find_shares(streams, stream, read);
    window_bytes = MIN(window_bytes, MIN(shares.cache_bytes, shares.link_bytes));
    /* A program that is slower than the link gets its pieces in batches, which wake the node less often. */
    if (subtract(stream->sent_end, stream->end + stream->flight_bytes) > window_bytes / 2)
        return false;
    if (!fit_piece(stream, read, window_bytes, ret_piece))
        return false;
    stream->sent_end = ret_piece->end;
    update_active(streams, stream, read);
    return true;
}

void read_streams_on_piece(struct read_streams *streams, uint64_t id, uint64_t number, uint64_t bytes)
{
    struct stream_file *file = lru_table_find(&streams->files, id);
    for (size_t i = 0; file && i < READ_STREAMS_PER_FILE; i++)
        if (file->streams[i].number == number)
            file->streams[i].flight_bytes -= bytes;
}
