#include "kvcore/server/outbox.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/server/reply_queue.h"

#include <stdlib.h>

/* The position of a promised answer in conn->out. */
struct promise {
    size_t start, end;
    uint32_t id;
};

/* Answers that wait for the same reason. */
struct queue {
    struct commit_wait wait; /* first, so that the gate's pointer to it is one to the queue */
    struct outbox *outbox;
    struct held held;
};

void outbox_init(struct outbox *outbox, struct outboxes *outboxes, struct conn *conn)
{
    *outbox = (struct outbox){.outboxes = outboxes, .conn = conn};
}

int outbox_encode(struct buf *out, uint32_t id, struct kv_reply *reply)
{
    int rc = encode_reply(out, id, reply);
    if (rc != -E2BIG)
        return rc;
    kv_reply_fail(reply, -E2BIG, "the answer is longer than a message may be (%u bytes); ask for less at a time",
                  MESSAGE_BYTES_MAX);
    return encode_reply(out, id, reply);
}

/* Encodes the error that replaces an answer whose change was not written. */
static int encode_failure(struct buf *out, uint32_t id, int error)
{
    struct kv_reply reply = {0};
    char text[ERROR_TEXT_BYTES];
    aof_writer_format_error(error, text, sizeof text);
    kv_reply_fail(&reply, error == -ENOSPC || error == -EDQUOT ? error : -EIO, "%s", text);
    return encode_reply(out, id, &reply);
}

/* --- promised answers --- */

static void unlist(struct outbox *outbox)
{
    if (!outbox->link)
        return;
    *outbox->link = outbox->next;
    if (outbox->next)
        outbox->next->link = outbox->link;
    outbox->link = NULL;
}

static int promise(struct outbox *outbox, uint32_t id, size_t start)
{
    struct promise note = {start, outbox->conn->out.len, id};
    int rc = buf_append(&outbox->promises, &note, sizeof note);
    if (rc < 0)
        return rc;
    outbox->conn->group->batching = true;
    if (outbox->link)
        return 0;
    struct outboxes *outboxes = outbox->outboxes;
    outbox->next = outboxes->promised;
    outbox->link = &outboxes->promised;
    if (outbox->next)
        outbox->next->link = &outbox->next;
    outboxes->promised = outbox;
    return 0;
}

/* Replaces the promised answers in conn->out by errors. */
static int take_back(struct outbox *outbox, int error)
{
    const struct buf *out = &outbox->conn->out;
    const struct promise *notes = (const struct promise *)(const void *)outbox->promises.data;
    size_t count = outbox->promises.len / sizeof *notes, at = 0;
    struct buf instead = {0};
    int rc = 0;
    for (size_t i = 0; rc == 0 && i < count; at = notes[i++].end) {
        rc = buf_append(&instead, out->data + at, notes[i].start - at);
        if (rc == 0)
            rc = encode_failure(&instead, notes[i].id, error);
    }
    if (rc == 0)
        rc = buf_append(&instead, out->data + at, out->len - at);
    if (rc < 0) {
        buf_close(&instead);
        return rc;
    }
    buf_close(&outbox->conn->out);
    outbox->conn->out = instead;
    return 0;
}

void outbox_settle(struct outboxes *outboxes)
{
    int error = outboxes->journal ? aof_writer_flush(outboxes->journal) : 0;
    CHECK(error < 0 || !outboxes->journal || !aof_writer_has_unwritten(outboxes->journal));
    for (struct outbox *outbox; (outbox = outboxes->promised);) {
        int rc = error < 0 ? take_back(outbox, error) : 0;
        outbox->promises.len = 0;
        unlist(outbox);
        if (rc < 0)
            conn_close(outbox->conn, rc);
    }
}

/* --- held answers --- */

static void on_open(struct commit_wait *wait, int error);

static struct queue *queue_of(struct outbox *outbox, enum outbox_reason reason)
{
    struct queue **queue = &outbox->queues[reason];
    if (!*queue && (*queue = calloc(1, sizeof **queue)))
        **queue = (struct queue){.wait.on_release = on_open, .outbox = outbox};
    return *queue;
}

/* Whether an answer only reads matters to the queue, not to the gate. */
static struct durability_wait queued(struct durability_wait wait)
{
    wait.is_read = false;
    return wait;
}

/* Waits in the gate for the queue's first answer. */
static void wait_on(struct queue *queue)
{
    if (held_count(&queue->held) == 0)
        return;
    struct durability_wait first = queued(held_wait(held_notes(&queue->held)));
    aof_writer_enqueue(queue->outbox->outboxes->journal, &first, &queue->wait);
}

static int let_out(struct queue *queue, uint64_t index)
{
    struct conn *conn = queue->outbox->conn;
    size_t count = held_count(&queue->held);
    int64_t bytes = held_release(&queue->held, index, &conn->out);
    if (bytes < 0)
        return (int)bytes;
    conn->parked_bytes -= (uint64_t)bytes;
    queue->wait.replies -= (uint32_t)(count - held_count(&queue->held));
    return 0;
}

/* Adds the answer that was just appended to the queue's buffer, where it begins at `start`. */
static int add(struct queue *queue, uint32_t id, size_t start, const struct durability_wait *wait)
{
    int rc = held_note_last(&queue->held, id, start, wait);
    if (rc < 0)
        return rc;
    queue->wait.replies++;
    queue->outbox->conn->parked_bytes += queue->held.bytes.len - start;
    return 0;
}

/* Takes all answers out of the queue. */
static struct held take_all(struct queue *queue)
{
    struct held all = queue->held;
    queue->held = (struct held){0};
    queue->outbox->conn->parked_bytes -= all.bytes.len;
    queue->wait.replies = 0;
    return all;
}

static int after_failure(struct queue *queue, const struct held_note *note, struct bytes answer, int error)
{
    struct outbox *outbox = queue->outbox;
    struct durability_wait wait = held_wait(note);
    size_t start = queue->held.bytes.len;
    int rc = 0;
    switch (aof_writer_failure_action(outbox->outboxes->journal, &wait)) {
    case LOG_FAILURE_SEND_ERROR:
        return encode_failure(&outbox->conn->out, note->id, error);
    case LOG_FAILURE_SEND_REPLY:
        return buf_append(&outbox->conn->out, answer.data, answer.len);
    case LOG_FAILURE_KEEP_WAITING:
        rc = buf_append(&queue->held.bytes, answer.data, answer.len);
        break;
    }
    return rc < 0 ? rc : add(queue, note->id, start, &wait);
}

/* The log has failed. */
static int sort_out(struct queue *queue, int error)
{
    struct held all = take_all(queue);
    const struct held_note *notes = held_notes(&all);
    int rc = 0;
    for (size_t i = 0, at = 0; rc == 0 && i < held_count(&all); at += notes[i++].len)
        rc = after_failure(queue, &notes[i], bytes_make(all.bytes.data + at, notes[i].len), error);
    held_close(&all);
    return rc;
}

static void on_open(struct commit_wait *wait, int error)
{
    struct queue *queue = (struct queue *)wait;
    struct conn *conn = queue->outbox->conn;
    int rc = error < 0 ? sort_out(queue, error) : let_out(queue, wait->index);
    if (rc < 0) {
        conn_close(conn, rc);
        return;
    }
    wait_on(queue);
    conn_flush_soon(conn);
}

/* --- all answers --- */

bool outbox_has_lease(struct outboxes *outboxes, const struct conn_group *hub)
{
    if (outboxes->holds && outboxes->asked_reads != hub->reads) {
        outboxes->has_lease = outboxes->holds(outboxes->user);
        outboxes->asked_reads = hub->reads;
    }
    return !outboxes->holds || outboxes->has_lease;
}

static enum outbox_reason reason_of(struct outbox *outbox, const struct durability_wait *wait)
{
    const struct aof_writer *journal = outbox->outboxes->journal;
    if (!journal)
        return OUTBOX_NOTHING;
    if (wait->level >= DURABILITY_REPLICATED && !outbox_has_lease(outbox->outboxes, outbox->conn->group))
        return OUTBOX_LEASE;
    switch (aof_writer_check_reply(journal, wait)) {
    case REPLY_AFTER_FLUSH:
        return OUTBOX_WRITTEN;
    case REPLY_AFTER_COMMIT:
        return wait->level == DURABILITY_SYNCED ? OUTBOX_SYNCED : OUTBOX_REPLICATED;
    case REPLY_READY:
        break;
    }
    return OUTBOX_NOTHING;
}

/* Where an answer is written. */
struct place {
    enum outbox_reason reason;
    struct buf *out;
    size_t start;
};

static int place_begin(struct outbox *outbox, const struct durability_wait *wait, struct place *ret_place)
{
    *ret_place = (struct place){reason_of(outbox, wait), &outbox->conn->out, 0};
    if (ret_place->reason < OUTBOX_WRITTEN) {
        struct queue *queue = queue_of(outbox, ret_place->reason);
        if (!queue)
            return -ENOMEM;
        ret_place->out = &queue->held.bytes;
    }
    ret_place->start = ret_place->out->len;
    return 0;
}

static int place_end(struct outbox *outbox, uint32_t id, const struct durability_wait *wait, const struct place *place)
{
    if (place->reason == OUTBOX_NOTHING)
        return 0;
    if (place->reason == OUTBOX_WRITTEN)
        return promise(outbox, id, place->start);
    struct queue *queue = outbox->queues[place->reason];
    int rc = add(queue, id, place->start, wait);
    struct durability_wait first = queued(*wait);
    if (rc == 0 && place->reason != OUTBOX_LEASE)
        aof_writer_wait(outbox->outboxes->journal, &first, &queue->wait);
    return rc;
}

int outbox_answer(struct outbox *outbox, uint32_t id, struct kv_reply *reply, const struct durability_wait *wait)
{
    struct place place;
    int rc = place_begin(outbox, wait, &place);
    if (rc == 0 && wait->is_read && place.reason < OUTBOX_WRITTEN)
        coherence_hide_leases(reply);
    if (rc == 0)
        rc = outbox_encode(place.out, id, reply);
    return rc < 0 ? rc : place_end(outbox, id, wait, &place);
}

int outbox_take(struct outbox *outbox, uint32_t id, struct bytes answer, const struct durability_wait *wait)
{
    struct place place;
    int rc = place_begin(outbox, wait, &place);
    if (rc == 0)
        rc = buf_append(place.out, answer.data, answer.len);
    return rc < 0 ? rc : place_end(outbox, id, wait, &place);
}

void outbox_resume(struct outbox *outbox)
{
    struct queue *queue = outbox->queues[OUTBOX_LEASE];
    if (!queue || held_count(&queue->held) == 0)
        return;
    struct held all = take_all(queue);
    const struct held_note *notes = held_notes(&all);
    int rc = 0;
    for (size_t i = 0, at = 0; rc == 0 && i < held_count(&all); at += notes[i++].len) {
        struct durability_wait wait = held_wait(&notes[i]);
        rc = outbox_take(outbox, notes[i].id, bytes_make(all.bytes.data + at, notes[i].len), &wait);
    }
    held_close(&all);
    if (rc < 0)
        conn_close(outbox->conn, rc);
    else
        conn_flush_soon(outbox->conn);
}

void outbox_close(struct outbox *outbox)
{
    for (int i = 0; i < OUTBOX_WRITTEN; i++) {
        struct queue *queue = outbox->queues[i];
        if (!queue)
            continue;
        if (queue->wait.queue)
            commit_queue_remove(&queue->wait);
        struct held all = take_all(queue);
        held_close(&all);
        free(queue);
        outbox->queues[i] = NULL;
    }
    unlist(outbox);
    buf_close(&outbox->promises);
}
