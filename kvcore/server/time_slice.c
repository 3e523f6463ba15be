#include "kvcore/server/time_slice.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

void time_slices_init(struct time_slices *slices)
{
    *slices = (struct time_slices){0};
    TAILQ_INIT(&slices->used_up);
    TAILQ_INIT(&slices->yielded);
    TAILQ_INIT(&slices->large_reads);
    TAILQ_INIT(&slices->bucket_waits);
}

void time_slices_close(struct time_slices *slices)
{
    CHECK(TAILQ_EMPTY(&slices->used_up) && TAILQ_EMPTY(&slices->yielded) && TAILQ_EMPTY(&slices->large_reads));
    CHECK(TAILQ_EMPTY(&slices->bucket_waits));
    decoder_free(slices->decoder);
}

static void enqueue(struct time_slices *slices, struct time_slice *slice)
{
    slice->list = !slice->request.len    ? &slices->used_up
                  : slice->awaits_bucket ? &slices->bucket_waits
                  : slice->is_large_read ? &slices->large_reads
                                         : &slices->yielded;
    TAILQ_INSERT_TAIL(slice->list, slice, link);
}

static void pause_conn(struct time_slices *slices, struct time_slice *slice)
{
    enqueue(slices, slice);
    conn_pause(slice->conn, true);
}

bool time_slice_check(struct time_slices *slices, struct time_slice *slice, int64_t started_ms)
{
    uint64_t loop_ms = uv_now(slice->conn->group->loop);
    if (slice->loop_ms != loop_ms) {
        slice->loop_ms = loop_ms;
        slice->start_ms = started_ms;
    }
    if (started_ms - slice->start_ms >= TIME_SLICE_MS && !slice->conn->paused_by_owner && !slice->conn->closing)
        pause_conn(slices, slice);
    return slice->list;
}

void time_slice_yield(struct time_slices *slices, struct time_slice *slice, const struct message *message)
{
    CHECK(!slice->list);
    int rc = message->type == MESSAGE_REQUEST ? encode_request(&slice->request, message->id, &message->request)
                                              : encode_notification(&slice->request, &message->request);
    if (rc < 0) {
        buf_close(&slice->request);
        conn_close(slice->conn, rc);
        return;
    }
    slice->conn->group->input_bytes += slice->request.len;
    pause_conn(slices, slice);
}

void time_slice_drop(struct time_slice *slice)
{
    if (!slice->list)
        return;
    TAILQ_REMOVE(slice->list, slice, link);
    slice->conn->group->input_bytes -= slice->request.len;
    buf_close(&slice->request);
    slice->list = NULL;
    slice->loop_ms = 0;
}

static void resume_conn(struct time_slice *slice)
{
    time_slice_drop(slice);
    slice->conn->pauses_lazily = false;
    conn_pause(slice->conn, false);
}

void time_slice_wake(struct time_slices *slices, struct time_slice *slice)
{
    TAILQ_REMOVE(&slices->bucket_waits, slice, link);
    slice->awaits_bucket = false;
    enqueue(slices, slice);
}

void time_slices_resume(struct time_slices *slices)
{
    while (!TAILQ_EMPTY(&slices->used_up))
        resume_conn(TAILQ_FIRST(&slices->used_up));
}

void time_slice_retry(struct time_slices *slices, struct time_slice *slice,
                      bool (*execute)(struct conn *conn, const struct message *message))
{
    struct message message;
    if (!slices->decoder)
        slices->decoder = decoder_new();
    if (!slices->decoder || message_decode(slices->decoder, buf_bytes(&slice->request), &message) < 0)
        conn_close(slice->conn, -ENOMEM);
    if (!slice->conn->closing && execute(slice->conn, &message)) {
        TAILQ_REMOVE(slice->list, slice, link);
        enqueue(slices, slice);
    } else {
        resume_conn(slice);
    }
    if (slices->decoder)
        decoder_trim(slices->decoder);
}
