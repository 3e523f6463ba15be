/* Tests waiting watchers: each is woken by every change that concerns it, and by no other. */
#include "kvcore/base/error.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/watches.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

enum { WATCHERS = 40, OPERATIONS = 3000 };

struct fixture {
    struct clock clock; /* first: the clock is cast to its fixture */
    int64_t now_ns;
    struct store store;
    struct session session;
    struct kv_reply reply;
    struct watches watches;
    char prefixes[WATCHERS][64];
    struct deferred *waiting[WATCHERS]; /* NULL: it is not */
    uint64_t since[WATCHERS];
};

static int64_t fixture_real_ns(struct clock *clock) { return ((struct fixture *)clock)->now_ns; }
static int64_t fixture_mono_ms(struct clock *clock) { return ((struct fixture *)clock)->now_ns / 1000000; }

static int setup(void **state)
{
    static struct fixture fixture;
    fixture = (struct fixture){.clock = {fixture_real_ns, fixture_mono_ms}, .now_ns = 1000000000000};
    struct store_options options = {
        .memory_bytes_max = UINT64_MAX, .hash_seed = 7, .root_mode = 0755, .clock = &fixture.clock, .mode = "test"};
    assert_int_equal(store_init(&fixture.store, &options), 0);
    assert_int_equal(watches_open(&fixture.watches, &fixture.store, 1 << 20, 5), 0);
    store_session_begin(&fixture.store, &fixture.session);
    *state = &fixture;
    return 0;
}

static int teardown(void **state)
{
    struct fixture *fixture = *state;
    store_session_end(&fixture->store, &fixture->session);
    assert_int_equal(fixture->watches.count, 0);
    store_close(&fixture->store);
    watches_close(&fixture->watches);
    return 0;
}

/* What was answered later belongs to a watcher by its number. */
static void on_answer(struct deferred *deferred, struct kv_reply *reply)
{
    (void)deferred;
    (void)reply;
}

/* Asks; true: the answer comes later. */
static bool ask(struct fixture *fixture, uint32_t number, uint64_t options)
{
    struct kv_ref key = kv_ref_key(bytes_of(fixture->prefixes[number]));
    struct kv_request request = {.op = KV_OP_WATCH,
                                 .options = options,
                                 .inodes = &key,
                                 .inode_count = 1,
                                 .offset = fixture->since[number],
                                 .if_version = 5};
    struct deferred *deferred = store_execute(&fixture->store, &fixture->session, &request, &fixture->reply).deferred;
    assert_int_equal(fixture->reply.error, 0);
    if (deferred) {
        deferred->on_reply = on_answer;
        deferred->id = number;
    }
    fixture->waiting[number] = deferred;
    return deferred;
}

static const char *random_key(struct rng *chance, char *key, size_t bytes)
{
    size_t len = 0;
    for (uint64_t depth = 1 + rng_below(chance, 3); depth > 0; depth--)
        len += (size_t)snprintf(key + len, bytes - len, "%s%c", len ? "/" : "", (char)('a' + rng_below(chance, 4)));
    return key;
}

static void random_operation(struct fixture *fixture, struct rng *chance)
{
    static const enum kv_op ops[] = {KV_OP_SET, KV_OP_SET, KV_OP_UNLINK, KV_OP_RENAME, KV_OP_RENAME, KV_OP_RMDIR};
    char from[64], to[64];
    struct kv_request request = {.op = ops[rng_below(chance, 6)],
                                 .inode = kv_ref_key(bytes_of(random_key(chance, from, sizeof from))),
                                 .target = kv_ref_key(bytes_of(random_key(chance, to, sizeof to))),
                                 .value = bytes_of("v")};
    if (request.op == KV_OP_RENAME && rng_below(chance, 3) == 0)
        request.options = KV_OPT_EXCHANGE;
    fixture->now_ns += 1000;
    store_execute(&fixture->store, &fixture->session, &request, &fixture->reply);
}

/* Is anything that followed the index news for this watcher? */
static bool has_news(struct fixture *fixture, uint32_t number, uint64_t since)
{
    struct history_cursor place;
    struct history_event event;
    assert_int_equal(history_find(&fixture->store.state.history, since, &place), 0);
    while (history_next(&fixture->store.state.history, &place, &event) > 0)
        if (history_event_matches(&event, bytes_of(fixture->prefixes[number])))
            return true;
    return false;
}

/* Answers those who are ready; each must have an event to tell. Returns a bit for each watcher. */
static uint64_t answer_ready(struct fixture *fixture)
{
    struct deferred *deferred;
    uint64_t answered = 0;
    while ((deferred = deferred_queue_next(&fixture->store.deferred))) {
        deferred_build_reply(deferred, &fixture->reply);
        assert_int_equal(fixture->reply.error, 0);
        assert_true(fixture->reply.count > 2);
        answered |= 1ull << deferred->id;
        fixture->waiting[deferred->id] = NULL;
        deferred_free(deferred);
    }
    return answered;
}

static void each_change_wakes_exactly_those_whom_it_concerns(void **state)
{
    struct fixture *fixture = *state;
    struct rng chance = rng_start("watches");
    for (uint32_t i = 1; i < WATCHERS; i++) /* the first watches everything */
        random_key(&chance, fixture->prefixes[i], sizeof fixture->prefixes[i]);
    for (int operation = 0; operation < OPERATIONS; operation++) {
        uint64_t before = fixture->store.state.index;
        for (uint32_t i = 0; i < WATCHERS; i++) {
            fixture->since[i] = before;
            if (!fixture->waiting[i])
                assert_true(ask(fixture, i, KV_OPT_SINCE | KV_OPT_HISTORY));
        }
        random_operation(fixture, &chance);
        uint64_t answered = answer_ready(fixture);
        for (uint32_t i = 0; i < WATCHERS; i++)
            assert_int_equal(answered >> i & 1, has_news(fixture, i, before));
    }
}

static void who_waits_in_vain_learns_how_far_the_store_is(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("busy")), .value = bytes_of("v")};
    snprintf(fixture->prefixes[1], sizeof fixture->prefixes[1], "quiet");
    assert_true(ask(fixture, 1, KV_OPT_SINCE));
    store_execute(&fixture->store, &fixture->session, &set, &fixture->reply);
    assert_null(deferred_queue_next(&fixture->store.deferred));
    fixture->now_ns += 11000000000;
    store_execute(&fixture->store, &fixture->session, &set, &fixture->reply);
    struct deferred *deferred = deferred_queue_next(&fixture->store.deferred);
    assert_non_null(deferred);
    deferred_build_reply(deferred, &fixture->reply);
    assert_int_equal(fixture->reply.count, 2); /* index, history */
    assert_int_equal(fixture->reply.fields[0].number, 2);
    deferred_free(deferred);
}

static void who_watches_a_key_is_told_when_a_directory_above_expires(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("a/b/c")), .value = bytes_of("v")};
    struct kv_request expire = {.op = KV_OP_EXPIRE, .inode = kv_ref_key(bytes_of("a")), .ttl_ms = 10};
    store_execute(&fixture->store, &fixture->session, &set, &fixture->reply);
    store_execute(&fixture->store, &fixture->session, &expire, &fixture->reply);
    assert_int_equal(fixture->reply.error, 0);
    snprintf(fixture->prefixes[1], sizeof fixture->prefixes[1], "a/b");
    fixture->since[1] = fixture->store.state.index;
    assert_true(ask(fixture, 1, KV_OPT_SINCE));
    fixture->now_ns += 20000000;
    store_expire(&fixture->store, 10);
    assert_int_equal(answer_ready(fixture), 2);
}

/* ... and a client may still have all of it, from a node that told it whole. */
static void the_number_of_the_history_fits_a_double(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request watch = {.op = KV_OP_WATCH};
    watches_resume(&fixture->watches, UINT64_MAX - 1, (uint64_t[HISTORY_FORMER_IDS_MAX]){0});
    store_execute(&fixture->store, &fixture->session, &watch, &fixture->reply);
    assert_string_equal(fixture->reply.fields[1].name, "history");
    assert_int_equal(fixture->reply.fields[1].number, (1ull << 53) - 2);
    watch.options = KV_OPT_HISTORY;
    const uint64_t given[] = {(1ull << 53) - 2, UINT64_MAX - 1, 7};
    for (size_t i = 0; i < 3; i++) {
        watch.if_version = given[i];
        store_execute(&fixture->store, &fixture->session, &watch, &fixture->reply);
        assert_int_equal(fixture->reply.error, i < 2 ? 0 : -ERANGE);
    }
}

static void what_all_who_wait_have_asked_for_is_bounded(void **state)
{
    struct fixture *fixture = *state;
    char key[KEY_BYTES_MAX];
    struct kv_ref keys[WATCH_PREFIXES_MAX];
    struct kv_request watch = {
        .op = KV_OP_WATCH, .options = KV_OPT_SINCE, .inodes = keys, .inode_count = WATCH_PREFIXES_MAX};
    for (size_t i = 0; i < sizeof key; i++)
        key[i] = i % 2 ? '/' : 'd';
    for (size_t i = 0; i < WATCH_PREFIXES_MAX; i++)
        keys[i] = kv_ref_key(bytes_make(key, sizeof key));
    size_t count = 0;
    do
        store_execute(&fixture->store, &fixture->session, &watch, &fixture->reply);
    while (!fixture->reply.error && ++count < DEFERRED_MAX);
    assert_int_equal(fixture->reply.error, KV_BUSY);
    assert_true(count * WATCH_PREFIXES_MAX * sizeof key <= WATCH_WAITING_BYTES_MAX);
    deferred_drop(LIST_FIRST(&fixture->session.deferred.all));
    store_execute(&fixture->store, &fixture->session, &watch, &fixture->reply);
    assert_int_equal(fixture->reply.error, 0);
}

/* Who is told of a change and looks must not find the old in a cache. */
static void news_wait_until_every_cache_has_let_go_of_the_old(void **state)
{
    struct fixture *fixture = *state;
    struct store *store = &fixture->store;
    struct session mount;
    struct coherence coherence;
    struct buf messages;
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("key")), .value = bytes_of("v")};
    struct kv_request look = {.op = KV_OP_STAT, .inode = kv_ref_name(ROOT_ID, bytes_of("key"))};
    assert_int_equal(coherence_init(&coherence, 10000, 3, &fixture->clock), 0);
    store->coherence = &coherence;
    store_session_begin(store, &mount);
    assert_int_equal(coherence_join(&coherence, &mount.lease_client), 0);
    store_execute(store, &fixture->session, &set, &fixture->reply);
    store_execute(store, &mount, &look, &fixture->reply);
    assert_true(fixture->reply.attr.leased);
    assert_null(coherence_deferred_wait(&coherence));

    struct wait *writer = store_execute(store, &fixture->session, &set, &fixture->reply).recalls;
    struct wait *watcher = coherence_deferred_wait(&coherence);
    assert_non_null(writer);
    assert_non_null(watcher);
    assert_ptr_equal(coherence_next_output(&coherence, &messages), &mount.lease_client);
    buf_close(&messages);
    assert_null(waits_next_ready(&coherence.waits));
    assert_int_equal(coherence_acknowledge(&coherence, &mount.lease_client, 1), 0);
    assert_ptr_equal(waits_next_ready(&coherence.waits), writer);
    assert_ptr_equal(waits_next_ready(&coherence.waits), watcher);
    wait_free(writer);
    wait_free(watcher);
    assert_null(coherence_deferred_wait(&coherence));

    store_session_end(store, &mount);
    store->coherence = NULL;
    coherence_close(&coherence);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(each_change_wakes_exactly_those_whom_it_concerns, setup, teardown),
        cmocka_unit_test_setup_teardown(who_waits_in_vain_learns_how_far_the_store_is, setup, teardown),
        cmocka_unit_test_setup_teardown(who_watches_a_key_is_told_when_a_directory_above_expires, setup, teardown),
        cmocka_unit_test_setup_teardown(the_number_of_the_history_fits_a_double, setup, teardown),
        cmocka_unit_test_setup_teardown(what_all_who_wait_have_asked_for_is_bounded, setup, teardown),
        cmocka_unit_test_setup_teardown(news_wait_until_every_cache_has_let_go_of_the_old, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
