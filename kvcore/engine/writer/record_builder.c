#include "kvcore/engine/writer/record_builder.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/liveness.h"
#include "kvcore/engine/writer/session_log.h"

enum {
    RECORD_KEPT_BYTES_MAX = 1 << 20,
    LARGE_BYTES = 256 << 10, /* from this size, copying a value costs more than writing it with a separate call */
};

static struct record_builder *builder_of(struct store_sink *sink)
{
    return container_of(sink, struct record_builder, sink);
}

static void begin(struct record_builder *builder, uint64_t index, int64_t time_ns)
{
    const struct session_entry *note = &builder->store->session_entry;
    struct record_header header = {.epoch = builder->epoch,
                                   .index = index,
                                   .time_ns = time_ns,
                                   .session = note->session,
                                   .message = note->message};
    size_t start;
    builder->record.len = 0;
    builder->gap = (struct record_gap){0};
    builder->recording = true;
    builder->out_of_memory = record_begin(&builder->record, &header, &start) < 0;
}

/* Only the request's own value is known to stay valid until the record ends. */
static bool leaves_gap(const struct record_builder *builder, const struct effect *effect)
{
    struct bytes value = builder->store->request_value;
    bool ends_with_value = effect->kind == EFFECT_SET || effect->kind == EFFECT_WRITE ||
                           (effect->kind == EFFECT_CREATE && S_ISREG(effect->mode));
    return effect->value.len >= LARGE_BYTES && ends_with_value && effect->value.data == value.data &&
           effect->value.len <= value.len && builder->on_gap_record && !builder->gap.value.len;
}

static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    struct record_builder *builder = builder_of(sink);
    (void)from;
    if (builder->is_replaying)
        return;
    if (!builder->recording)
        begin(builder, builder->store->state.index + 1, effect->time_ns);
    if (!builder->out_of_memory)
        builder->out_of_memory =
            (leaves_gap(builder, effect) ? record_add_gap(&builder->record, 0, effect, &builder->gap)
                                         : record_add(&builder->record, 0, effect)) < 0;
}

/* Returns the record's result: a reply or an event of a resumable session. If there is no memory for an event, the
 * event is omitted and a restart will not see it. */
static struct bytes result_of(struct record_builder *builder)
{
    const struct session_entry *note = &builder->store->session_entry;
    if (!note->resumable)
        return note->result;
    builder->event.len = 0;
    int rc = session_log_encode_event(&builder->event, note->event, note->resumable);
    return rc < 0 ? (struct bytes){0} : buf_bytes(&builder->event);
}

static void deliver(struct record_builder *builder, uint64_t index)
{
    const struct record_gap *gap = &builder->gap;
    struct bytes record = builder->out_of_memory ? (struct bytes){0} : buf_bytes(&builder->record);
    if (record.len && gap->value.len) {
        if (builder->on_gap_record(builder, index, record, gap))
            return;
        liveness_copy(builder->record.data + gap->offset, gap->value.data, gap->value.len);
    }
    builder->on_record(builder, index, record);
}

static void on_end(struct store_sink *sink, uint64_t index)
{
    struct record_builder *builder = builder_of(sink);
    if (builder->is_replaying)
        return;
    if (!builder->recording) /* the request has modified only a session, and no inode */
        begin(builder, index, builder->store->state.last_time_ns);
    if (!builder->out_of_memory && record_end_gap(&builder->record, 0, result_of(builder), &builder->gap) < 0)
        builder->out_of_memory = true;
    deliver(builder, index);
    builder->recording = builder->out_of_memory = false;
    if (builder->record.capacity > RECORD_KEPT_BYTES_MAX)
        buf_close(&builder->record);
}

void record_builder_open(struct record_builder *builder, struct store *store, uint64_t epoch,
                         void (*on_record)(struct record_builder *builder, uint64_t index, struct bytes record))
{
    *builder = (struct record_builder){
        .store = store, .epoch = epoch, .on_record = on_record, .sink = {.on_effect = on_effect, .on_end = on_end}};
    store_add_sink(store, &builder->sink);
}

void record_builder_reserve(struct record_builder *builder, uint64_t bytes)
{
    if (bytes >= LARGE_BYTES && bytes <= RECORD_BYTES_MAX && !builder->is_replaying)
        /* a failure recurs when the record is built */
        (void)buf_reserve(&builder->record, (size_t)bytes + 2 * RECORD_GAP_SLACK_BYTES);
}

void record_builder_close(struct record_builder *builder)
{
    CHECK(!builder->recording);
    store_remove_sink(builder->store, &builder->sink);
    buf_close(&builder->record);
    buf_close(&builder->event);
}
