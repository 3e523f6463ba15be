#include "kvcore/engine/engine_role.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/liveness.h"
#include "kvcore/base/log.h"
#include "kvcore/base/mem.h"
#include "kvcore/engine/apply.h"
#include "kvcore/engine/engine_internal.h"
#include "kvcore/persist/aof/epoch.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/store/session/role.h"

#include <stdlib.h>

/* --- records that wait to be applied ------------------------------------------------------------------------------ */

/* The records of one engine_append. */
struct waiting_records {
    struct waiting_records *next;
    size_t at, len; /* those before `at` are applied */
    char bytes[];
};

/* Allocates room for `len` bytes. NULL: out of memory, or too many records wait to be applied. */
static struct waiting_records *records_new(const struct follower *follower, size_t len)
{
    if (follower->waiting_bytes && follower->waiting_bytes + len > FOLLOW_BYTES_MAX)
        return NULL;
    struct waiting_records *records = malloc(sizeof *records + len);
    if (records)
        *records = (struct waiting_records){.len = len};
    return records;
}

static void drop_partial(struct follower *follower)
{
    free(follower->partial);
    follower->partial = NULL;
    follower->partial_bytes = 0;
}

static void push(struct follower *follower, struct waiting_records *records)
{
    *(follower->last ? &follower->last->next : &follower->first) = records;
    follower->last = records;
    follower->waiting_bytes += records->len;
}

/* The next record to apply. False: there is none. */
static bool peek(const struct follower *follower, struct record *ret_record)
{
    const struct waiting_records *first = follower->first;
    if (!first)
        return false;
    CHECK(record_read_checked(bytes_make(first->bytes + first->at, first->len - first->at), ret_record) == 0);
    return true;
}

static void pop(struct follower *follower, size_t length)
{
    struct waiting_records *first = follower->first;
    first->at += length;
    follower->waiting_bytes -= length;
    if (first->at < first->len)
        return;
    follower->first = first->next;
    follower->last = first->next ? follower->last : NULL;
    liveness_discard(first->bytes, first->len);
    free(first);
}

void follower_drop(struct follower *follower)
{
    drop_partial(follower);
    while (follower->first)
        pop(follower, follower->first->len - follower->first->at);
}

/* --- the log ------------------------------------------------------------------------------------------------------ */

/* Checks that these are whole records, and that each may follow the one before. */
static int check(struct bytes records, struct log_end *end)
{
    for (size_t at = 0; at < records.len;) {
        struct record record;
        int rc = record_read(bytes_make(records.data + at, records.len - at), &record);
        if (rc < 0 || record.head.epoch < end->epoch || !epoch_can_follow(&record, end->index))
            return -EBADMSG;
        *end = (struct log_end){record.head.epoch, record.head.index};
        at += record.length;
    }
    return 0;
}

/* Takes ownership of `records`. */
static int append_records(struct engine *engine, struct waiting_records *records)
{
    struct follower *follower = &engine->follower;
    struct log_end end = follower->end;
    struct bytes bytes = bytes_make(records->bytes, records->len);
    int rc = check(bytes, &end);
    if (rc == 0)
        rc = aof_writer_append(&engine->journal, &end, bytes);
    if (rc < 0) {
        free(records);
        return rc;
    }
    push(follower, records);
    follower->end = end;
    return 0;
}

int engine_append(struct engine *engine, struct bytes records)
{
    struct follower *follower = &engine->follower;
    if (engine->store.loading)
        return follower->error ? follower->error : KV_LOADING;
    CHECK(engine->store.is_replica);
    if (records.len == 0)
        return 0;
    drop_partial(follower);
    struct waiting_records *copy = records_new(follower, records.len);
    if (!copy)
        return -ENOMEM;
    liveness_copy(copy->bytes, records.data, records.len);
    return append_records(engine, copy);
}

int engine_append_part(struct engine *engine, uint64_t offset, struct bytes part)
{
    struct follower *follower = &engine->follower;
    struct log_end place;
    size_t len;
    if (engine->store.loading)
        return follower->error ? follower->error : KV_LOADING;
    CHECK(engine->store.is_replica && part.len);
    if (offset == 0) {
        drop_partial(follower);
        if (record_peek(part, &place, &len) < 0)
            return -EBADMSG;
        if (!(follower->partial = records_new(follower, len)))
            return -ENOMEM;
    }
    struct waiting_records *record = follower->partial;
    if (!record || offset != follower->partial_bytes || part.len > record->len - offset)
        return -EBADMSG;
    mem_touch(record->bytes + offset, part.len);
    memcpy(record->bytes + offset, part.data, part.len);
    follower->partial_bytes += part.len;
    if (follower->partial_bytes < record->len)
        return 0;
    follower->partial = NULL;
    follower->partial_bytes = 0;
    return append_records(engine, record);
}

struct log_end engine_log_end(const struct engine *engine)
{
    if (!engine->has_journal)
        return (struct log_end){0};
    if (engine->store.is_replica)
        return engine->follower.end;
    return (struct log_end){engine->journal.builder.epoch, aof_written(engine->journal.aof)};
}

uint64_t engine_log_synced(const struct engine *engine)
{
    return engine->has_journal ? aof_synced(engine->journal.aof) : 0;
}

void engine_sync(struct engine *engine)
{
    if (engine->has_journal)
        aof_writer_sync(&engine->journal);
}

static void on_news_turn(uv_prepare_t *news)
{
    struct engine *engine = news->data;
    uv_prepare_stop(news);
    engine->follower.on_log(engine->follower.on_log_user);
}

static void on_journal_news(struct aof_writer *journal)
{
    struct engine *engine = container_of(journal, struct engine, journal);
    if (engine->follower.on_log && !engine->closing)
        uv_prepare_start(&engine->follower.news, on_news_turn);
}

void engine_watch_log(struct engine *engine, void (*on_log)(void *user), void *user)
{
    engine->follower.on_log = on_log;
    engine->follower.on_log_user = user;
    engine->journal.on_progress = on_journal_news;
    if (!on_log)
        uv_prepare_stop(&engine->follower.news);
}

/* --- applying ----------------------------------------------------------------------------------------------------- */

/* The store no longer is what the log says. No client may see it, and no snapshot may be taken of it. */
static int spoil(struct engine *engine, int error)
{
    log_error("this replica cannot go on with what it has in memory: %s; it has to load its data again",
              error_text(error));
    engine->follower.error = error;
    engine->store.loading = true;
    return error;
}

bool engine_is_spoilt(const struct engine *engine) { return engine->follower.error < 0; }

static int apply_first(struct engine *engine, const struct record *record)
{
    struct store *store = &engine->store;
    store->post_op_attrs.count = 0;
    history_expect_reader(&store->state.history); /* for watchers who come from the last primary */
    int rc = apply_record(&store->state, record, store->sinks);
    if (rc < 0)
        return spoil(engine, rc);
    engine->journal.builder.epoch = record->head.epoch;
    pop(&engine->follower, record->length);
    return 0;
}

int engine_apply(struct engine *engine, uint64_t index)
{
    struct follower *follower = &engine->follower;
    struct record record;
    int rc = 0;
    if (engine->store.loading)
        return follower->error ? follower->error : KV_LOADING;
    while (rc == 0 && peek(follower, &record) && record.head.index <= index)
        rc = apply_first(engine, &record);
    if (index >= follower->sure_index)
        engine->store.has_uncommitted = false;
    marks_follow(&engine->marks);
    snapshots_throttle_replica(&engine->snapshots);
    return rc;
}

/* --- time --------------------------------------------------------------------------------------------------------- */

int64_t engine_time_ns(const struct engine *engine)
{
    return expiry_clock_now_ns(&engine->store.expiry_clock, clock_mono_ms(engine->store.options.clock));
}

void engine_heed_time(struct engine *engine, int64_t time_ns)
{
    struct store *store = &engine->store;
    if (store->is_replica && expiry_clock_sync(&store->expiry_clock, time_ns, clock_mono_ms(store->options.clock)))
        engine_mind_clock(engine);
}

/* --- roles -------------------------------------------------------------------------------------------------------- */

/* The leases of all sessions, while the pool frees them. */
struct old_leases {
    uv_work_t work; /* first */
    struct leases leases;
};

static void work_free(uv_work_t *work) { leases_close(&((struct old_leases *)work)->leases); }

static void on_freed(uv_work_t *work, int status)
{
    (void)status;
    free(work);
}

/* Ends all leases. There may be millions, which would take a tenth of a second, and the new primary waits for this
 * node. */
static void end_leases(struct engine *engine)
{
    struct coherence *coherence = engine->store.coherence;
    struct old_leases *old = coherence ? malloc(sizeof *old) : NULL;
    if (!old)
        return;
    if (coherence_leave_all(coherence, &old->leases) < 0)
        free(old);
    else if (uv_queue_work(engine->loop, &old->work, work_free, on_freed) < 0) {
        leases_close(&old->leases);
        free(old);
    }
}

/* What the store has applied so far may never be committed. */
static void doubt(struct engine *engine)
{
    engine->follower.sure_index = engine->store.state.index;
    engine->store.has_uncommitted = engine->store.state.index > 0;
}

void engine_follow(struct engine *engine, const char *primary)
{
    bool led = !engine->store.is_replica;
    engine->follower.member = true;
    engine->journal.builder.is_replaying = true;
    if (led)
        end_leases(engine);
    store_become_replica(&engine->store, primary);
    if (!led || engine->store.loading)
        return;
    uv_timer_stop(&engine->load_timer);
    engine_mind_expiry(engine);
    int rc = aof_writer_flush(&engine->journal);
    engine->follower.end = (struct log_end){engine->journal.builder.epoch, aof_written(engine->journal.aof)};
    if (rc < 0)
        spoil(engine, rc);
    doubt(engine);
}

/* Writes the first record of an epoch, and applies it. From then on the store's changes are recorded. */
static int begin_epoch(struct engine *engine, uint64_t epoch, const struct epoch_start *start, unsigned flags)
{
    struct store_state *state = &engine->store.state;
    struct record_builder *recorder = &engine->journal.builder;
    struct buf bytes = {0};
    struct record record;
    const struct log_end end = {epoch, start->index};
    int rc =
        epoch_encode_record(&bytes, epoch, start->index, state->last_time_ns, state->index, start->sequence, flags);
    if (rc == 0)
        rc = aof_writer_append(&engine->journal, &end, buf_bytes(&bytes));
    if (rc == 0) {
        recorder->is_replaying = true;
        CHECK(record_read(buf_bytes(&bytes), &record) == 0);
        CHECK(apply_record(state, &record, engine->store.sinks) == 0);
        recorder->is_replaying = false;
        recorder->epoch = epoch;
    }
    buf_close(&bytes);
    return rc;
}

int engine_lead(struct engine *engine, uint64_t epoch, bool lost, uint64_t *ret_index)
{
    struct store *store = &engine->store;
    int rc = store->is_replica ? engine_apply(engine, UINT64_MAX) : aof_writer_flush(&engine->journal);
    if (rc < 0)
        return rc;
    CHECK(epoch > engine_log_end(engine).epoch);
    drop_partial(&engine->follower);
    struct epoch_start start = {.sequence = store->state.tree->first_sequence};
    bool has_covers = !lost && (store->is_replica || store->is_replicated);
    unsigned flags = (store->is_replica ? EPOCH_TAKEN_OVER : 0) | (has_covers ? EPOCH_SCOPES_VALID : 0);
    rc = marks_lead(&engine->marks, epoch, lost, &start);
    if (rc == 0)
        rc = begin_epoch(engine, epoch, &start, flags);
    if (rc < 0)
        return rc;
    *ret_index = start.index;
    engine->follower.member = true;
    watches_set_id(&engine->watches, engine_history_id(engine));
    if (!store->is_replica)
        return 0;
    store_become_primary(store);
    engine_begin_to_lead(engine);
    return 0;
}

int engine_restore_id(struct engine *engine, uint64_t node_id)
{
    int rc = marks_set_node_id(&engine->marks, node_id);
    if (rc == 0)
        engine->store.node_id = engine->loading.conf.node_id = node_id;
    return rc;
}

void engine_stand_alone(struct engine *engine) { watches_set_id(&engine->watches, engine->loading.conf.node_id); }

/* --- life --------------------------------------------------------------------------------------------------------- */

void follower_open(struct engine *engine, bool member)
{
    engine->follower = (struct follower){.member = member};
    engine->store.is_replica = member;
    uv_prepare_init(engine->loop, &engine->follower.news);
    engine->follower.news.data = engine;
}

void follower_begin(struct engine *engine)
{
    const struct recovery *recovery = &engine->loading.recovery;
    engine->follower.error = 0;
    engine->follower.end = (struct log_end){recovery->last_epoch, recovery->index};
    engine->journal.on_progress = on_journal_news;
    engine->journal.builder.is_replaying = true;
    doubt(engine);
}

void follower_close(struct engine *engine)
{
    follower_drop(&engine->follower);
    uv_close((uv_handle_t *)&engine->follower.news, NULL);
}

void follower_add_info(const struct follower *follower, struct kv_fields *fields)
{
    if (follower->member)
        fields_number(fields, "persistence.unapplied_bytes", follower->waiting_bytes);
}
