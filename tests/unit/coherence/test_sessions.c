/* Tests the table of resumable sessions against a plain list with linear search. */
#include "kvcore/base/error.h"
#include "kvcore/engine/writer/session_log.h"
#include "kvcore/engine/writer/session_walk.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

enum { SESSIONS = 12, MESSAGES = 8, STEPS = 20000, LEASE_MS = 1000 };

struct model_session {
    struct resumable_session *resumable; /* NULL if removed */
    uint64_t key;
    bool disconnected, expired;
    int64_t since_ms;
    unsigned replies[MESSAGES]; /* cached reply in each reply slot, or 0 */
    unsigned generations[MESSAGES];
};

struct fixture {
    struct sessions sessions;
    struct model_session model[SESSIONS];
    struct rng rng;
    int64_t now_ms;
    uint64_t next_key;
};

static uint32_t message_of(const struct model_session *model, unsigned slot)
{
    return model->generations[slot] << 16 | slot;
}

static void remove_session(struct fixture *f, struct model_session *model)
{
    sessions_remove(&f->sessions, model->resumable);
    assert_null(sessions_find(&f->sessions, model->key));
    *model = (struct model_session){0};
}

static void add_session(struct fixture *f, struct model_session *model)
{
    struct resumable_session *resumable;
    f->next_key++;
    int rc = sessions_add(&f->sessions, f->next_key * 0x9e3779b97f4a7c15ull, f->next_key, f->now_ms, &resumable);
    unsigned count = 0;
    for (struct model_session *at = f->model; at < f->model + SESSIONS; at++)
        count += at->resumable != NULL;
    assert_int_equal(rc, count == f->sessions.max ? KV_BUSY : 0);
    if (rc == 0)
        *model = (struct model_session){.resumable = resumable, .key = resumable->key, .since_ms = f->now_ms};
}

static void toggle_connection(struct fixture *f, struct model_session *model)
{
    model->disconnected = !model->disconnected;
    model->since_ms = f->now_ms;
    model->expired = model->expired && model->disconnected;
    (model->disconnected ? sessions_disconnect : sessions_resume)(&f->sessions, model->resumable, f->now_ms);
}

/* Simulates a successful write, a failed write, or a retry of the slot's last request. */
static void random_request(struct fixture *f, struct model_session *model)
{
    unsigned slot = (unsigned)rng_below(&f->rng, MESSAGES);
    char text[16];
    if (rng_below(&f->rng, 3)) {
        model->generations[slot]++;
        model->replies[slot] = 0;
    }
    uint32_t message = message_of(model, slot);
    const struct cached_reply *cached =
        model->generations[slot] ? session_find_reply(&f->sessions, model->resumable, message) : NULL;
    assert_int_equal(cached != NULL, model->replies[slot] != 0);
    if (cached) {
        snprintf(text, sizeof text, "%u", model->replies[slot]);
        assert_true(bytes_equal(buf_bytes(&cached->encoded), bytes_of(text)));
        return;
    }
    if (!model->generations[slot] || !rng_below(&f->rng, 4))
        return;
    assert_int_equal(session_reserve_reply(&f->sessions, model->resumable, message), 0);
    if (!rng_below(&f->rng, 4))
        return;
    struct cached_reply *put = session_reply_slot(model->resumable, message);
    model->replies[slot] = 1 + (unsigned)rng_below(&f->rng, 1000000);
    assert_int_equal(buf_printf(&put->encoded, "%u", model->replies[slot]), 0);
    put->message = message;
}

static bool is_timed_out(const struct fixture *f, const struct model_session *model)
{
    int64_t disconnected_ms = f->now_ms - model->since_ms;
    return model->resumable && model->disconnected &&
           disconnected_ms >= (model->expired ? SESSION_RETENTION_MS : LEASE_MS);
}

static void advance_time(struct fixture *f)
{
    struct resumable_session *resumable;
    f->now_ms += (int64_t)rng_below(&f->rng, rng_below(&f->rng, 20) ? LEASE_MS / 2 : SESSION_RETENTION_MS);
    while ((resumable = sessions_next_timed_out(&f->sessions, f->now_ms, LEASE_MS))) {
        struct model_session *model = f->model;
        while (model->resumable != resumable)
            model++;
        assert_true(is_timed_out(f, model));
        if (model->expired)
            remove_session(f, model);
        else
            model->expired = resumable->expired = true;
    }
    for (struct model_session *model = f->model; model < f->model + SESSIONS; model++)
        assert_false(is_timed_out(f, model));
}

static void table_matches_a_naive_list(void **state)
{
    static struct fixture f;
    (void)state;
    f.rng = rng_start("sessions");
    sessions_init(&f.sessions);
    f.sessions.max = SESSIONS - 2;
    for (int step = 0; step < STEPS; step++) {
        struct model_session *model = &f.model[rng_below(&f.rng, SESSIONS)];
        if (!rng_below(&f.rng, 20))
            advance_time(&f);
        else if (!model->resumable)
            add_session(&f, model);
        else if (!rng_below(&f.rng, 30))
            remove_session(&f, model);
        else if (!rng_below(&f.rng, 4))
            toggle_connection(&f, model);
        else
            random_request(&f, model);
    }
    for (struct model_session *model = f.model; model < f.model + SESSIONS; model++)
        if (model->resumable)
            remove_session(&f, model);
    assert_null(sessions_any(&f.sessions));
    assert_int_equal(f.sessions.mem.used, 0);
    assert_int_equal(f.sessions.reply_slots, 0);
}

static void encode_all(struct sessions *sessions, struct buf *out)
{
    struct session_walk walk;
    session_walk_start(&walk, sessions);
    assert_int_equal(session_walk_slice(&walk, SIZE_MAX), 1);
    assert_int_equal(buf_append(out, walk.out.data, walk.out.len), 0);
    session_walk_stop(&walk);
}

/* Replaying the log must give the same sessions that a snapshot encodes. */
static void sessions_are_restored_from_log_and_snapshot(void **state)
{
    struct sessions sessions, again;
    struct resumable_session *resumable;
    struct buf bytes = {0}, same = {0}, event = {0};
    struct record record = {.header = {.session = 9, .message = 0x10002, .index = 77}, .result = bytes_of("answer")};
    (void)state;
    sessions_init(&sessions);
    sessions_init(&again);
    assert_int_equal(sessions_add(&sessions, 0xfedcba9876543210ull, 9, 0, &resumable), 0);
    snprintf(resumable->session.client, sizeof resumable->session.client, "a client");
    resumable->lease_ms = 10000;
    assert_int_equal(session_log_encode_event(&event, SESSION_STARTED, resumable), 0);
    assert_int_equal(session_log_replay(&sessions, &record, 0, NULL), 0);
    encode_all(&sessions, &bytes);

    record = (struct record){.header = {.session = 9, .index = 76}, .result = buf_bytes(&event)};
    assert_int_equal(session_log_replay(&again, &record, 0, NULL), 0);
    record = (struct record){.header = {.session = 9, .message = 0x10002, .index = 77}, .result = bytes_of("answer")};
    assert_int_equal(session_log_replay(&again, &record, 0, NULL), 0);
    encode_all(&again, &same);
    assert_true(bytes_equal(buf_bytes(&bytes), buf_bytes(&same)));
    sessions_remove(&again, sessions_any(&again));

    for (size_t len = 0; len <= bytes.len; len++) { /* every truncation decodes without error */
        assert_int_equal(session_log_decode(&again, bytes_make(bytes.data, len)), 0);
        struct resumable_session *found = sessions_find(&again, 0xfedcba9876543210ull);
        assert_true(found || len < bytes.len);
        if (found)
            sessions_remove(&again, found);
    }
    record = (struct record){.header = {.session = 9, .index = 78}, .result = bytes_of("\x03")};
    assert_int_equal(session_log_replay(&sessions, &record, 0, NULL), 0);
    assert_null(sessions_any(&sessions));
    buf_close(&bytes);
    buf_close(&same);
    buf_close(&event);
}

static void cache_reply(struct sessions *sessions, struct resumable_session *resumable, uint32_t message)
{
    assert_null(session_find_reply(sessions, resumable, message));
    assert_int_equal(session_reserve_reply(sessions, resumable, message), 0);
    struct cached_reply *cached = session_reply_slot(resumable, message);
    assert_int_equal(buf_append(&cached->encoded, &message, sizeof message), 0);
    cached->message = message;
}

static void walk_captures_the_sessions_as_of_its_start(void **state)
{
    enum { COUNT = 200, SLOT_BITS = 3 };
    struct sessions sessions, loaded;
    struct resumable_session *resumable;
    struct session_walk walk;
    struct buf before = {0}, after = {0};
    struct rng rng = rng_start(__func__);
    uint32_t generation = 1;
    (void)state;
    sessions_init(&sessions);
    sessions_init(&loaded);
    for (uint64_t id = 1; id <= COUNT; id++) {
        assert_int_equal(sessions_add(&sessions, id, id, 0, &resumable), 0);
        cache_reply(&sessions, resumable, generation << 16 | (uint32_t)(id & ((1 << SLOT_BITS) - 1)));
    }
    encode_all(&sessions, &before);

    session_walk_start(&walk, &sessions);
    for (uint64_t new_id = COUNT + 1; session_walk_slice(&walk, walk.out.len + 1) == 0; new_id++) {
        assert_int_equal(sessions_add(&sessions, new_id, new_id, 0, &resumable), 0);
        cache_reply(&sessions, resumable, 1 << 16);
        resumable = sessions_by_id(&sessions, 1 + rng_below(&rng, COUNT));
        if (resumable && rng_below(&rng, 3) == 0)
            sessions_remove(&sessions, resumable);
        else if (resumable)
            cache_reply(&sessions, resumable, ++generation << 16 | (uint32_t)rng_below(&rng, 1 << SLOT_BITS));
    }
    assert_int_equal(session_log_decode(&loaded, buf_bytes(&walk.out)), 0);
    session_walk_stop(&walk);
    encode_all(&loaded, &after);
    assert_true(bytes_equal(buf_bytes(&before), buf_bytes(&after)));

    while ((resumable = sessions_any(&sessions)))
        sessions_remove(&sessions, resumable);
    while ((resumable = sessions_any(&loaded)))
        sessions_remove(&loaded, resumable);
    buf_close(&before);
    buf_close(&after);
}

static void reply_slots_are_bounded_even_if_mostly_empty(void **state)
{
    enum { LAST_SLOT = 0x1ffff, TABLES = CACHED_REPLIES_MAX / 65536 };
    struct sessions sessions;
    struct resumable_session *resumable;
    (void)state;
    sessions_init(&sessions);
    for (uint64_t id = 1; id <= TABLES; id++) {
        assert_int_equal(sessions_add(&sessions, id, id, 0, &resumable), 0);
        assert_int_equal(session_reserve_reply(&sessions, resumable, LAST_SLOT), 0);
    }
    assert_int_equal(sessions_add(&sessions, TABLES + 1, TABLES + 1, 0, &resumable), 0);
    assert_int_equal(session_reserve_reply(&sessions, resumable, 0x10000), KV_BUSY);
    sessions_remove(&sessions, sessions_find(&sessions, 1));
    assert_int_equal(session_reserve_reply(&sessions, resumable, 0x10000), 0);
    while ((resumable = sessions_any(&sessions)))
        sessions_remove(&sessions, resumable);
    assert_int_equal(sessions.reply_slots, 0);
}

static void closing_session_cannot_be_found(void **state)
{
    struct sessions sessions;
    struct resumable_session *resumable;
    (void)state;
    sessions_init(&sessions);
    assert_int_equal(sessions_add(&sessions, 7, 1, 0, &resumable), 0);
    assert_ptr_equal(sessions_find(&sessions, 7), resumable);
    resumable->is_closing = true;
    assert_null(sessions_find(&sessions, 7));
    sessions_remove(&sessions, resumable);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(table_matches_a_naive_list),
        cmocka_unit_test(sessions_are_restored_from_log_and_snapshot),
        cmocka_unit_test(walk_captures_the_sessions_as_of_its_start),
        cmocka_unit_test(reply_slots_are_bounded_even_if_mostly_empty),
        cmocka_unit_test(closing_session_cannot_be_found),
    };
    return cmocka_run_group_tests_name("sessions", tests, NULL, NULL);
}
