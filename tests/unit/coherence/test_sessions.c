/* Tests the table of lasting sessions against a plain list that is searched completely each time. */
#include "kvcore/base/error.h"
#include "kvcore/engine/writer/session_log.h"
#include "kvcore/engine/writer/session_walk.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

enum { SESSIONS = 12, MESSAGES = 8, STEPS = 20000, TERM_MS = 1000 };

struct known {
    struct resumable_session *lasting; /* NULL: forgotten */
    uint64_t key;
    bool away, lapsed;
    int64_t since_ms;
    unsigned answers[MESSAGES]; /* to the message of generation n in slot i; 0: none */
    unsigned generations[MESSAGES];
};

struct fixture {
    struct sessions sessions;
    struct known known[SESSIONS];
    struct rng chance;
    int64_t now_ms;
    uint64_t next_key;
};

static uint32_t message_of(const struct known *known, unsigned slot) { return known->generations[slot] << 16 | slot; }

static void forget(struct fixture *f, struct known *known)
{
    sessions_remove(&f->sessions, known->lasting);
    assert_null(sessions_find(&f->sessions, known->key));
    *known = (struct known){0};
}

static void begin(struct fixture *f, struct known *known)
{
    struct resumable_session *lasting;
    f->next_key++;
    int rc = sessions_add(&f->sessions, f->next_key * 0x9e3779b97f4a7c15ull, f->next_key, f->now_ms, &lasting);
    unsigned count = 0;
    for (struct known *at = f->known; at < f->known + SESSIONS; at++)
        count += at->lasting != NULL;
    assert_int_equal(rc, count == f->sessions.max ? KV_BUSY : 0);
    if (rc == 0)
        *known = (struct known){.lasting = lasting, .key = lasting->key, .since_ms = f->now_ms};
}

static void come_or_go(struct fixture *f, struct known *known)
{
    known->away = !known->away;
    known->since_ms = f->now_ms;
    known->lapsed = known->lapsed && known->away;
    (known->away ? sessions_disconnect : sessions_resume)(&f->sessions, known->lasting, f->now_ms);
}

/* A change, a change that fails, or the last one again. */
static void ask(struct fixture *f, struct known *known)
{
    unsigned slot = (unsigned)rng_below(&f->chance, MESSAGES);
    char text[16];
    if (rng_below(&f->chance, 3)) {
        known->generations[slot]++;
        known->answers[slot] = 0;
    }
    uint32_t message = message_of(known, slot);
    const struct cached_reply *answered =
        known->generations[slot] ? session_find_reply(&f->sessions, known->lasting, message) : NULL;
    assert_int_equal(answered != NULL, known->answers[slot] != 0);
    if (answered) {
        snprintf(text, sizeof text, "%u", known->answers[slot]);
        assert_true(bytes_equal(buf_bytes(&answered->encoded), bytes_of(text)));
        return;
    }
    if (!known->generations[slot] || !rng_below(&f->chance, 4))
        return;
    assert_int_equal(session_reserve_reply(&f->sessions, known->lasting, message), 0);
    if (!rng_below(&f->chance, 4))
        return;
    struct cached_reply *put = session_reply_slot(known->lasting, message);
    known->answers[slot] = 1 + (unsigned)rng_below(&f->chance, 1000000);
    assert_int_equal(buf_printf(&put->encoded, "%u", known->answers[slot]), 0);
    put->message = message;
}

static bool is_over(const struct fixture *f, const struct known *known)
{
    int64_t away_ms = f->now_ms - known->since_ms;
    return known->lasting && known->away && away_ms >= (known->lapsed ? SESSION_RETENTION_MS : TERM_MS);
}

static void let_time_pass(struct fixture *f)
{
    struct resumable_session *lasting;
    f->now_ms += (int64_t)rng_below(&f->chance, rng_below(&f->chance, 20) ? TERM_MS / 2 : SESSION_RETENTION_MS);
    while ((lasting = sessions_next_timed_out(&f->sessions, f->now_ms, TERM_MS))) {
        struct known *known = f->known;
        while (known->lasting != lasting)
            known++;
        assert_true(is_over(f, known));
        if (known->lapsed)
            forget(f, known);
        else
            known->lapsed = lasting->expired = true;
    }
    for (struct known *known = f->known; known < f->known + SESSIONS; known++)
        assert_false(is_over(f, known));
}

static void table_does_what_a_list_does(void **state)
{
    static struct fixture f;
    (void)state;
    f.chance = rng_start("sessions");
    sessions_init(&f.sessions);
    f.sessions.max = SESSIONS - 2;
    for (int step = 0; step < STEPS; step++) {
        struct known *known = &f.known[rng_below(&f.chance, SESSIONS)];
        if (!rng_below(&f.chance, 20))
            let_time_pass(&f);
        else if (!known->lasting)
            begin(&f, known);
        else if (!rng_below(&f.chance, 30))
            forget(&f, known);
        else if (!rng_below(&f.chance, 4))
            come_or_go(&f, known);
        else
            ask(&f, known);
    }
    for (struct known *known = f.known; known < f.known + SESSIONS; known++)
        if (known->lasting)
            forget(&f, known);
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

/* What the log and a snapshot say, put together again. */
static void all_that_a_restart_is_to_know_comes_back(void **state)
{
    struct sessions sessions, again;
    struct resumable_session *lasting;
    struct buf bytes = {0}, same = {0}, event = {0};
    struct record record = {.header = {.session = 9, .message = 0x10002, .index = 77}, .result = bytes_of("answer")};
    (void)state;
    sessions_init(&sessions);
    sessions_init(&again);
    assert_int_equal(sessions_add(&sessions, 0xfedcba9876543210ull, 9, 0, &lasting), 0);
    snprintf(lasting->session.client, sizeof lasting->session.client, "a client");
    lasting->same_host = true;
    lasting->lease_ms = 10000;
    assert_int_equal(session_log_encode_event(&event, SESSION_STARTED, lasting), 0);
    assert_int_equal(session_log_replay(&sessions, &record, 0, NULL), 0);
    encode_all(&sessions, &bytes);

    record = (struct record){.header = {.session = 9, .index = 76}, .result = buf_bytes(&event)};
    assert_int_equal(session_log_replay(&again, &record, 0, NULL), 0);
    record = (struct record){.header = {.session = 9, .message = 0x10002, .index = 77}, .result = bytes_of("answer")};
    assert_int_equal(session_log_replay(&again, &record, 0, NULL), 0);
    encode_all(&again, &same);
    assert_true(bytes_equal(buf_bytes(&bytes), buf_bytes(&same)));
    sessions_remove(&again, sessions_any(&again));

    for (size_t len = 0; len <= bytes.len; len++) { /* cut anywhere: nothing, or what there is */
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

static void answer(struct sessions *sessions, struct resumable_session *lasting, uint32_t message)
{
    assert_null(session_find_reply(sessions, lasting, message));
    assert_int_equal(session_reserve_reply(sessions, lasting, message), 0);
    struct cached_reply *answered = session_reply_slot(lasting, message);
    assert_int_equal(buf_append(&answered->encoded, &message, sizeof message), 0);
    answered->message = message;
}

static void a_walk_has_all_sessions_as_they_were_when_it_began(void **state)
{
    enum { COUNT = 200, SLOT_BITS = 3 };
    struct sessions sessions, loaded;
    struct resumable_session *lasting;
    struct session_walk walk;
    struct buf before = {0}, after = {0};
    struct rng chance = rng_start(__func__);
    uint32_t generation = 1;
    (void)state;
    sessions_init(&sessions);
    sessions_init(&loaded);
    for (uint64_t id = 1; id <= COUNT; id++) {
        assert_int_equal(sessions_add(&sessions, id, id, 0, &lasting), 0);
        answer(&sessions, lasting, generation << 16 | (uint32_t)(id & ((1 << SLOT_BITS) - 1)));
    }
    encode_all(&sessions, &before);

    session_walk_start(&walk, &sessions);
    for (uint64_t born = COUNT + 1; session_walk_slice(&walk, walk.out.len + 1) == 0; born++) {
        assert_int_equal(sessions_add(&sessions, born, born, 0, &lasting), 0);
        answer(&sessions, lasting, 1 << 16);
        lasting = sessions_by_id(&sessions, 1 + rng_below(&chance, COUNT));
        if (lasting && rng_below(&chance, 3) == 0)
            sessions_remove(&sessions, lasting);
        else if (lasting)
            answer(&sessions, lasting, ++generation << 16 | (uint32_t)rng_below(&chance, 1 << SLOT_BITS));
    }
    assert_int_equal(session_log_decode(&loaded, buf_bytes(&walk.out)), 0);
    session_walk_stop(&walk);
    encode_all(&loaded, &after);
    assert_true(bytes_equal(buf_bytes(&before), buf_bytes(&after)));

    while ((lasting = sessions_any(&sessions)))
        sessions_remove(&sessions, lasting);
    while ((lasting = sessions_any(&loaded)))
        sessions_remove(&loaded, lasting);
    buf_close(&before);
    buf_close(&after);
}

static void room_for_answers_is_bounded_however_few_there_are(void **state)
{
    enum { LAST_SLOT = 0x1ffff, TABLES = CACHED_REPLIES_MAX / 65536 };
    struct sessions sessions;
    struct resumable_session *lasting;
    (void)state;
    sessions_init(&sessions);
    for (uint64_t id = 1; id <= TABLES; id++) {
        assert_int_equal(sessions_add(&sessions, id, id, 0, &lasting), 0);
        assert_int_equal(session_reserve_reply(&sessions, lasting, LAST_SLOT), 0);
    }
    assert_int_equal(sessions_add(&sessions, TABLES + 1, TABLES + 1, 0, &lasting), 0);
    assert_int_equal(session_reserve_reply(&sessions, lasting, 0x10000), KV_BUSY);
    sessions_remove(&sessions, sessions_find(&sessions, 1));
    assert_int_equal(session_reserve_reply(&sessions, lasting, 0x10000), 0);
    while ((lasting = sessions_any(&sessions)))
        sessions_remove(&sessions, lasting);
    assert_int_equal(sessions.reply_slots, 0);
}

static void who_says_bye_is_not_found_again(void **state)
{
    struct sessions sessions;
    struct resumable_session *lasting;
    (void)state;
    sessions_init(&sessions);
    assert_int_equal(sessions_add(&sessions, 7, 1, 0, &lasting), 0);
    assert_ptr_equal(sessions_find(&sessions, 7), lasting);
    lasting->is_closing = true;
    assert_null(sessions_find(&sessions, 7));
    sessions_remove(&sessions, lasting);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(table_does_what_a_list_does),
        cmocka_unit_test(all_that_a_restart_is_to_know_comes_back),
        cmocka_unit_test(a_walk_has_all_sessions_as_they_were_when_it_began),
        cmocka_unit_test(room_for_answers_is_bounded_however_few_there_are),
        cmocka_unit_test(who_says_bye_is_not_found_again),
    };
    return cmocka_run_group_tests_name("sessions", tests, NULL, NULL);
}
