#include "kvcore/server/time_slice.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"

void time_slices_init(struct time_slices *slices)
{
    *slices = (struct time_slices){0};
    TAILQ_INIT(&slices->used_up);
    TAILQ_INIT(&slices->yielded);
}

void time_slices_close(struct time_slices *slices)
{
    CHECK(TAILQ_EMPTY(&slices->used_up) && TAILQ_EMPTY(&slices->yielded));
    decoder_free(slices->decoder);
}

static struct time_slice_list *list_of(struct time_slices *slices, const struct time_slice *slice)
{
    return slice->request.len ? &slices->yielded : &slices->used_up;
}

static void pause_conn(struct time_slices *slices, struct time_slice *slice)
{
    TAILQ_INSERT_TAIL(list_of(slices, slice), slice, list);
    slice->is_paused = true;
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
    return slice->is_paused;
}

void time_slice_yield(struct time_slices *slices, struct time_slice *slice, const struct message *message)
{
    CHECK(!slice->is_paused);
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

void time_slice_drop(struct time_slices *slices, struct time_slice *slice)
{
    if (!slice->is_paused)
        return;
    TAILQ_REMOVE(list_of(slices, slice), slice, list);
    slice->conn->group->input_bytes -= slice->request.len;
    buf_close(&slice->request);
    slice->is_paused = false;
    slice->loop_ms = 0;
}

static void resume_conn(struct time_slices *slices, struct time_slice *slice)
{
    time_slice_drop(slices, slice);
    conn_pause(slice->conn, false);
}

void time_slices_resume(struct time_slices *slices)
{
    while (!TAILQ_EMPTY(&slices->used_up))
        resume_conn(slices, TAILQ_FIRST(&slices->used_up));
}

bool time_slices_retry(struct time_slices *slices, bool (*execute)(struct conn *conn, const struct message *message))
{
    struct time_slice *slice = TAILQ_FIRST(&slices->yielded);
    struct message message;
    if (!slice)
        return false;
    if (!slices->decoder)
        slices->decoder = decoder_new();
    if (!slices->decoder || message_decode(slices->decoder, buf_bytes(&slice->request), &message) < 0)
        conn_close(slice->conn, -ENOMEM);
    if (!slice->conn->closing && execute(slice->conn, &message)) {
        TAILQ_REMOVE(&slices->yielded, slice, list);
        TAILQ_INSERT_TAIL(&slices->yielded, slice, list);
    } else {
        resume_conn(slices, slice);
    }
    if (slices->decoder)
        decoder_trim(slices->decoder);
    return !TAILQ_EMPTY(&slices->yielded);
}
