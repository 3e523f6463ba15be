#include "kvcore/engine/writer/record_builder.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/liveness.h"
#include "kvcore/engine/writer/session_log.h"

enum { RECORD_KEPT_BYTES_MAX = 1 << 20, LARGE_BYTES = 2 << 20 };

static struct recorder *recorder_of(struct store_sink *sink) { return container_of(sink, struct recorder, sink); }

static void begin(struct recorder *recorder, uint64_t index, int64_t time_ns)
{
    const struct session_entry *note = &recorder->store->session_entry;
    struct record_header head = {.epoch = recorder->epoch,
                                 .index = index,
                                 .time_ns = time_ns,
                                 .session = note->session,
                                 .message = note->message};
    size_t start;
    recorder->record.len = 0;
    recorder->gap = (struct record_gap){0};
    recorder->recording = true;
    recorder->lost = record_begin(&recorder->record, &head, &start) < 0;
}

/* Only the request's own value is known to stay valid until the record ends. */
static bool leaves_gap(const struct recorder *recorder, const struct effect *effect)
{
    struct bytes value = recorder->store->request_value;
    bool ends_with_value = effect->kind == EFFECT_SET || effect->kind == EFFECT_WRITE ||
                           (effect->kind == EFFECT_CREATE && S_ISREG(effect->mode));
    return effect->value.len >= LARGE_BYTES && ends_with_value && effect->value.data == value.data &&
           effect->value.len <= value.len && recorder->on_gap_record && !recorder->gap.value.len;
}

static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    struct recorder *recorder = recorder_of(sink);
    (void)from;
    if (recorder->quiet)
        return;
    if (!recorder->recording)
        begin(recorder, recorder->store->state.index + 1, effect->time_ns);
    if (!recorder->lost)
        recorder->lost = (leaves_gap(recorder, effect) ? record_add_gap(&recorder->record, 0, effect, &recorder->gap)
                                                       : record_add(&recorder->record, 0, effect)) < 0;
}

/* The part of the record about a lasting session. If there is no memory for an event, a restarted store does not know
 * of it. */
static struct bytes result_of(struct recorder *recorder)
{
    const struct session_entry *note = &recorder->store->session_entry;
    if (!note->resumable)
        return note->result;
    recorder->event.len = 0;
    int rc = session_event_encode(&recorder->event, note->event, note->resumable);
    return rc < 0 ? (struct bytes){0} : buf_bytes(&recorder->event);
}

static void deliver(struct recorder *recorder, uint64_t index)
{
    const struct record_gap *gap = &recorder->gap;
    struct bytes record = recorder->lost ? (struct bytes){0} : buf_bytes(&recorder->record);
    if (record.len && gap->value.len) {
        if (recorder->on_gap_record(recorder, index, record, gap))
            return;
        liveness_copy(recorder->record.data + gap->offset, gap->value.data, gap->value.len);
    }
    recorder->on_record(recorder, index, record);
}

static void on_end(struct store_sink *sink, uint64_t index)
{
    struct recorder *recorder = recorder_of(sink);
    if (recorder->quiet)
        return;
    if (!recorder->recording) /* no node has changed, only a session */
        begin(recorder, index, recorder->store->state.last_time_ns);
    if (!recorder->lost && record_end_gap(&recorder->record, 0, result_of(recorder), &recorder->gap) < 0)
        recorder->lost = true;
    deliver(recorder, index);
    recorder->recording = recorder->lost = false;
    if (recorder->record.capacity > RECORD_KEPT_BYTES_MAX)
        buf_close(&recorder->record);
}

void recorder_open(struct recorder *recorder, struct store *store, uint64_t epoch,
                   void (*on_record)(struct recorder *recorder, uint64_t index, struct bytes record))
{
    *recorder = (struct recorder){
        .store = store, .epoch = epoch, .on_record = on_record, .sink = {.on_effect = on_effect, .on_end = on_end}};
    store_add_sink(store, &recorder->sink);
}

void recorder_expect(struct recorder *recorder, uint64_t bytes)
{
    if (bytes >= LARGE_BYTES && bytes <= RECORD_BYTES_MAX && !recorder->quiet)
        (void)buf_reserve(&recorder->record, (size_t)bytes + 2 * RECORD_GAP_SLACK_BYTES); /* a failure shows later */
}

void recorder_close(struct recorder *recorder)
{
    CHECK(!recorder->recording);
    store_remove_sink(recorder->store, &recorder->sink);
    buf_close(&recorder->record);
    buf_close(&recorder->event);
}
