#include "replica/sync/senders.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"

#include <stdlib.h>

enum {
    LOOK_AGAIN_MS = 100,  /* for the snapshot that was asked for */
    FRESH_RECORDS = 8192, /* so many are read in the loop: they were written just now, and lie in the page cache */
};

/* --- what is sent ------------------------------------------------------------------------------------------------- */

static void send_fed(struct feeder *feeder, const struct fed *fed)
{
    struct feeders *feeders = feeder->feeders;
    struct kv_request request = {.op = KV_OP_FEED};
    feeders->scratch.len = 0;
    int rc = fed_encode(&feeders->scratch, fed);
    request.value = buf_bytes(&feeders->scratch);
    if (rc == 0)
        rc = encode_notification(&feeder->conn->out, &request);
    if (rc < 0) {
        conn_close(feeder->conn, rc);
        return;
    }
    feeder->sent += fed->records.len + fed->part.len + fed->copy.len;
    conn_flush(feeder->conn);
}

/* The head, with the roster if the replica does not know it. */
static struct fed head_of(struct feeder *feeder, struct buf *membership)
{
    struct fed fed = feeder->feeders->head;
    if (!feeder->told && membership_encode(membership, feeder->feeders->membership) == 0) {
        fed.membership = buf_bytes(membership);
        feeder->told = true;
    }
    return fed;
}

/* A heartbeat alone. */
static void beat(struct feeder *feeder)
{
    struct buf membership = {0};
    struct fed fed = head_of(feeder, &membership);
    send_fed(feeder, &fed);
    buf_close(&membership);
}

/* What was read last. */
static void send_chunk(struct feeder *feeder)
{
    struct buf membership = {0};
    struct fed fed = head_of(feeder, &membership);
    if (feeder->state == FEEDER_COPIES) {
        fed.copy = buf_bytes(&feeder->chunk);
        fed.copy_offset = feeder->copied;
        feeder->copied += feeder->chunk.len;
    } else if (feeder->chunk_offset != FEED_WHOLE) {
        fed.part = buf_bytes(&feeder->chunk);
        fed.part_offset = (uint64_t)feeder->chunk_offset;
    } else {
        fed.records = buf_bytes(&feeder->chunk);
    }
    send_fed(feeder, &fed);
    feeder->chunk.len = 0;
    buf_close(&membership);
}

/* What the socket does not take stays on the disk: the acknowledgement of what it has taken calls for more. The socket
 * is not filled, because output that libuv has queued would block heartbeats while the loop is busy. */
static bool has_room(const struct feeder *feeder)
{
    uint64_t flight_bytes = feeder->sent - feeder->ack.received;
    return flight_bytes < feeder->window.bytes && !feeder->conn->writing && !feeder->conn->closing &&
           (flight_bytes < SEND_WINDOW_PIECE_BYTES_MAX || conn_is_writable(feeder->conn));
}

/* --- libuv's pool ------------------------------------------------------------------------------------------------- */

static void free_feeder(struct feeder *feeder)
{
    struct feeders *feeders = feeder->feeders;
    *feeder->link = feeder->next;
    if (feeder->next)
        feeder->next->link = feeder->link;
    feed_close(feeder->feed);
    copy_source_close(&feeder->copy);
    buf_close(&feeder->chunk);
    free(feeder);
    if (feeders->on_closed && !feeders->first)
        feeders->on_closed(feeders->user);
}

static void work_look(uv_work_t *work)
{
    struct feeder *feeder = work->data;
    struct log_end theirs = {feeder->who.tail.epoch, feeder->who.tail.index};
    feeder->rc = feed_open(feeder->feeders->disk, theirs, feeder->ours, &feeder->hint, &feeder->feed, &feeder->start,
                           &feeder->common);
}

/* Reads the next piece of the log into `chunk`. */
static int read_log(struct feeder *feeder, uint64_t until)
{
    uint64_t index;
    if (feeder->who.accepts_parts)
        return feed_read_parts(feeder->feed, until, feeder->piece_bytes, &feeder->chunk, &feeder->chunk_offset);
    feeder->chunk_offset = FEED_WHOLE;
    return feed_read(feeder->feed, until, feeder->piece_bytes, &feeder->chunk, &index);
}

static void work_read(uv_work_t *work)
{
    struct feeder *feeder = work->data;
    if (feeder->state == FEEDER_FEEDS) {
        feeder->rc = read_log(feeder, feeder->until);
        return;
    }
    feeder->rc = buf_reserve(&feeder->chunk, feeder->piece_bytes);
    int64_t len = feeder->rc < 0
                      ? feeder->rc
                      : copy_source_read(&feeder->copy, feeder->copied, feeder->chunk.data, feeder->piece_bytes);
    feeder->rc = len < 0 ? (int)len : 0;
    feeder->chunk.len = len < 0 ? 0 : (size_t)len;
}

static void on_looked(uv_work_t *work, int status);
static void on_read(uv_work_t *work, int status);

static void begin(struct feeder *feeder, uv_work_cb job, uv_after_work_cb after)
{
    CHECK(!feeder->working);
    feeder->until = feeder->feeders->head.end;
    feeder->ours = (struct log_end){feeder->feeders->log_epoch, feeder->until};
    feeder->working = true;
    CHECK(uv_queue_work(feeder->feeders->loop, &feeder->work, job, after) == 0);
}

static void push(struct feeder *feeder, bool beats)
{
    uint64_t end = feeder->feeders->head.end;
    bool copies = feeder->state == FEEDER_COPIES && feeder->copied < feeder->copy_bytes;
    bool feeds = feeder->state == FEEDER_FEEDS && !feeder->working && feed_index(feeder->feed) < end;
    bool is_near = feeds && end - feed_index(feeder->feed) <= FRESH_RECORDS;
    if (!feeder->working)
        feeder->piece_bytes = send_window_piece_bytes(&feeder->window);
    if (is_near && has_room(feeder)) {
        int rc;
        while ((rc = read_log(feeder, end)) == 0 && feeder->chunk.len) {
            send_chunk(feeder);
            if (feed_index(feeder->feed) >= end || !has_room(feeder))
                break;
        }
        if (rc < 0)
            conn_close(feeder->conn, rc);
        return;
    }
    if (beats)
        beat(feeder);
    if (!feeder->working && !is_near && (copies || feeds) && has_room(feeder))
        begin(feeder, work_read, on_read);
}

static void on_read(uv_work_t *work, int status)
{
    struct feeder *feeder = work->data;
    (void)status;
    feeder->working = false;
    if (!feeder->conn) {
        free_feeder(feeder);
        return;
    }
    if (feeder->rc < 0) { /* the segment or the snapshot is gone: the replica asks again */
        conn_close(feeder->conn, feeder->rc);
        return;
    }
    send_chunk(feeder);
    push(feeder, false);
}

/* --- the answer to `follow` --------------------------------------------------------------------------------------- */

static void welcome(struct feeder *feeder)
{
    struct feeders *feeders = feeder->feeders;
    static const enum welcome_start starts[] = {
        [FEED_GOES_ON] = WELCOME_GOES_ON, [FEED_CUTS] = WELCOME_CUTS, [FEED_COPIES] = WELCOME_COPIES};
    struct welcome welcome = {.start = starts[feeder->start],
                              .common = {feeder->common.epoch, feeder->common.index},
                              .copy_bytes = feeder->copy_bytes,
                              .epoch = feeders->head.epoch,
                              .membership = *feeders->membership,
                              .forced_epoch = feeders->forced_epoch,
                              .lineage = feeders->lineage ? *feeders->lineage : (struct lineage){0}};
    struct kv_reply reply = {.kind = KV_REPLY_BYTES, .count = 1};
    struct bytes bytes;
    feeders->scratch.len = 0;
    int rc = welcome_encode(&feeders->scratch, &welcome);
    bytes = buf_bytes(&feeders->scratch);
    reply.pieces = &bytes;
    reply.bytes = bytes.len;
    if (rc == 0)
        rc = encode_reply(&feeder->conn->out, feeder->id, &reply);
    if (rc < 0) {
        conn_close(feeder->conn, rc);
        return;
    }
    conn_flush(feeder->conn);
    if (feeder->start == FEED_GOES_ON) {
        feeder->state = FEEDER_FEEDS;
        log_info("%s follows from index %llu on", feeder->who.address, (unsigned long long)feeder->who.tail.index);
    }
    if (feeder->start != FEED_CUTS)
        push(feeder, true);
}

static void work_open(uv_work_t *work)
{
    struct feeder *feeder = work->data;
    feeder->rc = copy_source_open(feeder->feeders->disk, &feeder->copy);
}

/* Does the replica have more than the snapshot? It would lose what readers have seen there, and the log behind the
 * snapshot may be damaged: else it would not need a copy. */
static bool is_too_old(const struct feeder *feeder)
{
    uint64_t end = feeder->feeders->head.end, theirs = feeder->who.shard ? feeder->who.tail.index : 0;
    return feeder->copy.end.index < (theirs < end ? theirs : end);
}

/* The newest snapshot is open, or there is none yet. */
static void on_opened(uv_work_t *work, int status)
{
    struct feeder *feeder = work->data;
    (void)status;
    feeder->working = false;
    if (!feeder->conn) {
        free_feeder(feeder);
    } else if (feeder->rc == -ENOENT || (feeder->rc == 0 && is_too_old(feeder))) {
        copy_source_close(&feeder->copy);
        feeder->copy = (struct copy_source){0};
        if (feeder->state != FEEDER_WAITS)
            feeder->feeders->on_want_snapshot(feeder->feeders->user);
        feeder->state = FEEDER_WAITS;
        feeder->looked_ms = feeder->feeders->head.beat_ms;
    } else if (feeder->rc < 0) {
        conn_close(feeder->conn, feeder->rc);
    } else {
        feeder->state = FEEDER_COPIES;
        feeder->common = feeder->copy.end;
        feeder->copy_bytes = feeder->copy.bytes;
        log_info("%s gets a copy of the whole store: the snapshot of index %llu, %llu bytes", feeder->who.address,
                 (unsigned long long)feeder->copy.end.index, (unsigned long long)feeder->copy.bytes);
        welcome(feeder);
    }
}

static void on_looked(uv_work_t *work, int status)
{
    struct feeder *feeder = work->data;
    (void)status;
    feeder->working = false;
    if (!feeder->conn)
        free_feeder(feeder);
    else if (feeder->rc < 0)
        conn_close(feeder->conn, feeder->rc);
    else if (feeder->start == FEED_COPIES)
        begin(feeder, work_open, on_opened);
    else
        welcome(feeder);
}

int feeders_add(struct feeders *feeders, struct conn *conn, uint32_t id, const struct joining *who,
                const struct offset_index *hints, int64_t now_ms)
{
    struct feeder *feeder = calloc(1, sizeof *feeder);
    if (!feeder)
        return -ENOMEM;
    *feeder = (struct feeder){.feeders = feeders,
                              .conn = conn,
                              .who = *who,
                              .id = id,
                              .told = true, /* by the welcome */
                              .since_ms = now_ms,
                              .heard_ms = now_ms,
                              .level_ms = now_ms,
                              .next = feeders->first,
                              .link = &feeders->first};
    feeder->work.data = feeder;
    send_window_init(&feeder->window);
    if (feeder->next)
        feeder->next->link = &feeder->next;
    feeders->first = feeder;
    feeder->hint = offset_index_find(hints, (struct log_end){who->tail.epoch, who->tail.index},
                                     (struct log_end){feeders->log_epoch, feeders->head.end});
    begin(feeder, work_look, on_looked);
    return 0;
}

/* --- the log that is kept ----------------------------------------------------------------------------------------- */

static void keep(struct feeders *feeders, uint64_t node, uint64_t index, int64_t now_ms)
{
    struct feeders_kept *oldest = &feeders->kept[0];
    for (size_t i = 0; i < SHARD_MEMBERS_MAX; i++) {
        struct feeders_kept *kept = &feeders->kept[i];
        if (kept->node == node) {
            oldest = kept;
            break;
        }
        if (kept->seen_ms < oldest->seen_ms)
            oldest = kept;
    }
    *oldest = (struct feeders_kept){node, index, now_ms};
}

void feeders_expect(struct feeders *feeders, uint64_t node, uint64_t index, int64_t now_ms)
{
    keep(feeders, node, index, now_ms);
}

uint64_t feeders_needed_from(const struct feeders *feeders, int64_t now_ms)
{
    uint64_t from = UINT64_MAX;
    for (size_t i = 0; i < SHARD_MEMBERS_MAX; i++) {
        const struct feeders_kept *kept = &feeders->kept[i];
        if (kept->node && now_ms - kept->seen_ms < FEEDERS_KEEP_MS && kept->index < from)
            from = kept->index + 1;
    }
    return from;
}

/* --- the rest ----------------------------------------------------------------------------------------------------- */

/* The shortest of the primary's lease, its timeout and the replica's promise. */
static int64_t heartbeat_timeout_ms(const struct shard_times *times, const struct ack *ack)
{
    int64_t own_ms = times->lease_ms < times->silent_ms ? times->lease_ms : times->silent_ms;
    return ack->lease_ms > 0 && ack->lease_ms < own_ms ? ack->lease_ms : own_ms;
}

void feeders_acked(struct feeder *feeder, const struct ack *ack, const struct shard_times *times, int64_t now_ms)
{
    struct feeders *feeders = feeder->feeders;
    bool copies = feeder->state == FEEDER_COPIES;
    if (ack->beat_ms && ack->beat_ms <= now_ms && ack->received >= feeder->ack.received) {
        const struct send_window_sample sample = {.flight_bytes = feeder->sent - feeder->ack.received,
                                                  .acked_bytes = ack->received - feeder->ack.received,
                                                  .round_trip_ms = now_ms - ack->beat_ms};
        send_window_update(&feeder->window, &sample, heartbeat_timeout_ms(times, ack), now_ms);
    }
    feeder->ack = *ack;
    feeder->heard_ms = now_ms;
    if (ack->matched >= feeders->head.end)
        feeder->level_ms = now_ms;
    keep(feeders, feeder->who.node, copies ? feeder->common.index : ack->matched, now_ms);
    if (feeders->head.beat_ms) /* the age of an old heartbeat would look like a queue to the window */
        feeders->head.beat_ms = now_ms;
    if (!feeder->working)
        push(feeder, false);
}

struct feeder *feeders_find(const struct feeders *feeders, const struct conn *conn)
{
    struct feeder *feeder = feeders->first;
    while (feeder && feeder->conn != conn)
        feeder = feeder->next;
    return feeder;
}

struct feeder *feeders_of_node(const struct feeders *feeders, uint64_t node)
{
    struct feeder *feeder = feeders->first;
    while (feeder && (!feeder->conn || feeder->who.node != node))
        feeder = feeder->next;
    return feeder;
}

void feeders_gone(struct feeder *feeder)
{
    feeder->conn = NULL;
    if (!feeder->working)
        free_feeder(feeder);
}

void feeders_part(struct feeders *feeders, bool subs)
{
    for (struct feeder *feeder = feeders->first; feeder; feeder = feeder->next)
        if (feeder->conn && (subs || !feeder->who.is_sub))
            conn_close(feeder->conn, 0);
}

void feeders_push(struct feeders *feeders, const struct fed *head, bool beats)
{
    beats |= head->to_sync > feeders->head.to_sync;
    feeders->head = *head;
    for (struct feeder *feeder = feeders->first, *next; feeder; feeder = next) {
        next = feeder->next;
        if (feeder->conn && feeder->state == FEEDER_WAITS && !feeder->working &&
            head->beat_ms - feeder->looked_ms >= LOOK_AGAIN_MS)
            begin(feeder, work_open, on_opened);
        else if (feeder->conn && (feeder->state == FEEDER_COPIES || feeder->state == FEEDER_FEEDS))
            push(feeder, beats);
    }
}

void feeders_send_heartbeat(struct feeders *feeders, int64_t beat_ms, int64_t time_ns)
{
    struct fed fed = feeders->head;
    struct buf bytes = {0}; /* the interrupted operation may be using `scratch` */
    fed.beat_ms = beat_ms;
    fed.time_ns = time_ns;
    int rc = fed_encode(&bytes, &fed);
    const struct kv_request request = {.op = KV_OP_FEED, .value = buf_bytes(&bytes)};
    for (struct feeder *feeder = feeders->first; rc == 0 && feeder; feeder = feeder->next)
        if (feeder->conn && (feeder->state == FEEDER_COPIES || feeder->state == FEEDER_FEEDS))
            conn_notify_if_idle(feeder->conn, &request);
    buf_close(&bytes);
}

void feeders_tell(struct feeders *feeders)
{
    for (struct feeder *feeder = feeders->first; feeder; feeder = feeder->next)
        feeder->told = false;
}

void feeders_open(struct feeders *feeders, uv_loop_t *loop, struct disk *disk, const struct membership *membership,
                  void (*on_want_snapshot)(void *user), void *user)
{
    *feeders = (struct feeders){
        .loop = loop, .disk = disk, .membership = membership, .on_want_snapshot = on_want_snapshot, .user = user};
}

void feeders_close(struct feeders *feeders, void (*on_closed)(void *user))
{
    feeders->on_closed = on_closed;
    buf_close(&feeders->scratch);
    if (!feeders->first)
        on_closed(feeders->user);
}
