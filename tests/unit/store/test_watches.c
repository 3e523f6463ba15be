/* Tests that a waiting watcher is woken by every matching write and by no other. */
#include "kvcore/base/error.h"
#include "kvcore/client/watch/events.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/close_watchers.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/watches.h"
#include "tests/support/deferred_next.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

enum { WATCHERS = 40, OPERATIONS = 3000 };

struct fixture {
    struct clock clock; /* must be first: callbacks cast the clock to its fixture */
    int64_t now_ns;
    struct store store;
    struct session session;
    struct kv_reply reply;
    struct watches watches;
    char prefixes[WATCHERS][64];
    struct deferred *waiting[WATCHERS]; /* NULL if the watcher is not waiting */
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

/* Does nothing: the tests identify the watcher by deferred->id. */
static void on_reply(struct deferred *deferred, struct kv_reply *reply)
{
    (void)deferred;
    (void)reply;
}

/* Sends a watch request. Returns whether its reply is deferred. */
static bool start_watch(struct fixture *fixture, uint32_t number, enum kv_option options)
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
        deferred->on_reply = on_reply;
        deferred->id = number;
    }
    fixture->waiting[number] = deferred;
    return deferred;
}

static const char *random_key(struct rng *rng, char *key, size_t bytes)
{
    size_t len = 0;
    for (uint64_t depth = 1 + rng_below(rng, 3); depth > 0; depth--)
        len += (size_t)snprintf(key + len, bytes - len, "%s%c", len ? "/" : "", (char)('a' + rng_below(rng, 4)));
    return key;
}

static void random_operation(struct fixture *fixture, struct rng *rng)
{
    static const enum kv_op ops[] = {KV_OP_SET, KV_OP_SET, KV_OP_UNLINK, KV_OP_RENAME, KV_OP_RENAME, KV_OP_RMDIR};
    char from[64], to[64];
    struct kv_request request = {.op = ops[rng_below(rng, 6)],
                                 .inode = kv_ref_key(bytes_of(random_key(rng, from, sizeof from))),
                                 .target = kv_ref_key(bytes_of(random_key(rng, to, sizeof to))),
                                 .value = bytes_of("v")};
    if (request.op == KV_OP_RENAME && rng_below(rng, 3) == 0)
        request.options = KV_OPT_EXCHANGE;
    fixture->now_ns += 1000;
    store_execute(&fixture->store, &fixture->session, &request, &fixture->reply);
}

/* Returns whether any event after `since` matches the watcher's prefix. */
static bool has_events(struct fixture *fixture, uint32_t number, uint64_t since)
{
    struct history_cursor cursor;
    struct history_event event;
    assert_int_equal(history_find(&fixture->store.state.history, since, &cursor), 0);
    while (history_next(&fixture->store.state.history, &cursor, &event) > 0)
        if (history_event_matches(&event, bytes_of(fixture->prefixes[number])))
            return true;
    return false;
}

/* Builds all ready replies, each of which must have an event. Returns a bit mask of their watchers. */
static uint64_t reply_to_ready(struct fixture *fixture)
{
    struct deferred *deferred;
    uint64_t replied = 0;
    while ((deferred = deferred_queue_next(&fixture->store.deferred))) {
        deferred_build_reply(deferred, &fixture->reply);
        assert_int_equal(fixture->reply.error, 0);
        assert_true(fixture->reply.count > 2);
        replied |= 1ull << deferred->id;
        fixture->waiting[deferred->id] = NULL;
        deferred_free(deferred);
    }
    return replied;
}

static void each_write_wakes_exactly_the_matching_watchers(void **state)
{
    struct fixture *fixture = *state;
    struct rng rng = rng_start("watches");
    for (uint32_t i = 1; i < WATCHERS; i++) /* watcher 0 watches everything */
        random_key(&rng, fixture->prefixes[i], sizeof fixture->prefixes[i]);
    for (int operation = 0; operation < OPERATIONS; operation++) {
        uint64_t before = fixture->store.state.index;
        for (uint32_t i = 0; i < WATCHERS; i++) {
            fixture->since[i] = before;
            if (!fixture->waiting[i])
                assert_true(start_watch(fixture, i, KV_OPT_SINCE | KV_OPT_HISTORY));
        }
        random_operation(fixture, &rng);
        uint64_t replied = reply_to_ready(fixture);
        for (uint32_t i = 0; i < WATCHERS; i++)
            assert_int_equal(replied >> i & 1, has_events(fixture, i, before));
    }
}

static void idle_watcher_gets_a_progress_reply(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("busy")), .value = bytes_of("v")};
    snprintf(fixture->prefixes[1], sizeof fixture->prefixes[1], "quiet");
    assert_true(start_watch(fixture, 1, KV_OPT_SINCE));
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

static void expiry_of_an_ancestor_wakes_the_watcher(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("a/b/c")), .value = bytes_of("v")};
    struct kv_request expire = {.op = KV_OP_EXPIRE, .inode = kv_ref_key(bytes_of("a")), .ttl_ms = 10};
    store_execute(&fixture->store, &fixture->session, &set, &fixture->reply);
    store_execute(&fixture->store, &fixture->session, &expire, &fixture->reply);
    assert_int_equal(fixture->reply.error, 0);
    snprintf(fixture->prefixes[1], sizeof fixture->prefixes[1], "a/b");
    fixture->since[1] = fixture->store.state.index;
    assert_true(start_watch(fixture, 1, KV_OPT_SINCE));
    fixture->now_ns += 20000000;
    store_expire(&fixture->store, 10);
    assert_int_equal(reply_to_ready(fixture), 2);
}

/* The full 64-bit id is accepted too, because a client may have it from a node that sent it unmasked. */
static void history_id_fits_a_double(void **state)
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

static void total_size_of_watched_keys_is_bounded(void **state)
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

/* A watcher that reads a key after an event must not get stale data from a cache. */
static void events_wait_until_recalls_are_acknowledged(void **state)
{
    struct fixture *fixture = *state;
    struct store *store = &fixture->store;
    struct session mount;
    struct coherence coherence;
    struct buf messages;
    struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("key")), .value = bytes_of("v")};
    struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_name(ROOT_ID, bytes_of("key"))};
    assert_int_equal(coherence_init(&coherence, 10000, 3, &fixture->clock), 0);
    store->coherence = &coherence;
    store_session_begin(store, &mount);
    assert_int_equal(coherence_join(&coherence, &mount.lease_client), 0);
    store_execute(store, &fixture->session, &set, &fixture->reply);
    store_execute(store, &mount, &stat, &fixture->reply);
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

/* --- the option `long` --- */

static const struct kv_reply *run(struct fixture *fixture, struct session *session, struct kv_request request)
{
    fixture->now_ns += 1000;
    assert_null(store_execute(&fixture->store, session, &request, &fixture->reply).deferred);
    assert_int_equal(fixture->reply.error, 0);
    return &fixture->reply;
}

#define KEY(text)        kv_ref_key(bytes_of(text))
#define RUN(symbol, ...) run(fixture, &fixture->session, (struct kv_request){.op = KV_OP_##symbol, __VA_ARGS__})

static struct event next_event(struct fixture *fixture, uint64_t since)
{
    struct event event;
    size_t at = 0;
    assert_true(events_next(RUN(WATCH, .options = KV_OPT_SINCE | KV_OPT_LONG, .offset = since), &at, &event));
    return event;
}

static struct event last_event(struct fixture *fixture) { return next_event(fixture, fixture->store.state.index - 1); }

static void only_complete_writes_are_closed(void **state)
{
    struct fixture *fixture = *state;
    const struct kv_ref file = kv_ref_id(RUN(CREATE, .inode = KEY("file"))->attr.id);
    const struct bytes value = bytes_of("1");
    assert_false(last_event(fixture).closed);
    const struct {
        struct kv_request request;
        bool is_closed;
    } cases[] = {
        {{KV_OP_WRITE, .inode = file, .value = value}, false},
        {{KV_OP_WRITE, KV_OPT_TRUNCATE, .inode = file, .value = value}, false},
        {{KV_OP_APPEND, .inode = file, .value = value}, false},
        {{KV_OP_SETATTR, KV_OPT_SIZE, .inode = file}, false},
        {{KV_OP_FALLOCATE, .inode = file, .length = 9}, false},
        {{KV_OP_LINK, .inode = file, .target = KEY("link")}, false},
        {{KV_OP_SET, .inode = KEY("file"), .value = value}, true},
        {{KV_OP_SET, KV_OPT_REPLACE, .inode = KEY("file"), .value = value}, true},
        {{KV_OP_SET, .inode = KEY("new"), .value = value}, true},
        {{KV_OP_SET, .inode = KEY("empty")}, true},
        {{KV_OP_APPEND, .inode = KEY("new"), .value = value}, true},
        {{KV_OP_APPEND, .inode = KEY("appended"), .value = value}, true},
        {{KV_OP_SETRANGE, .inode = KEY("new"), .value = value}, true},
        {{KV_OP_INCR, .inode = KEY("new"), .delta = 1}, true},
        {{KV_OP_SYMLINK, .inode = KEY("symlink"), .value = value}, false},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        run(fixture, &fixture->session, cases[i].request);
        assert_int_equal(last_event(fixture).closed, cases[i].is_closed);
    }
}

static void events_keep_the_inodes_of_their_time(void **state)
{
    struct fixture *fixture = *state;
    uint64_t dir = RUN(MKDIR, .inode = KEY("dir"))->attr.id;
    uint64_t id = RUN(CREATE, .inode = KEY("dir/a"), .options = KV_OPT_MODE, .mode = 0640)->attr.id;
    RUN(RENAME, .inode = KEY("dir/a"), .target = KEY("b"));
    RUN(UNLINK, .inode = KEY("b"));
    const struct event create = next_event(fixture, 1), rename = next_event(fixture, 2), remove = last_event(fixture);
    assert_true(create.id == id && create.parent == dir && !create.to_parent && create.mode == (S_IFREG | 0640));
    assert_true(rename.id == id && rename.parent == dir && rename.to_parent == ROOT_ID);
    assert_true(remove.id == id && remove.parent == ROOT_ID && !remove.mode);
    assert_null(kv_reply_field(RUN(WATCH, .options = KV_OPT_SINCE), "id"));
}

static void close_changes_nothing_and_wakes_only_long_watchers(void **state)
{
    struct fixture *fixture = *state;
    const struct kv_attr before = RUN(CREATE, .inode = KEY("file"))->attr;
    fixture->since[0] = fixture->since[1] = 1;
    assert_true(start_watch(fixture, 0, KV_OPT_SINCE) && start_watch(fixture, 1, KV_OPT_SINCE | KV_OPT_LONG));
    fixture->store.options.memory_bytes_max = 1;
    uint64_t time_ns = (uint64_t)RUN(CLOSE, .inode = KEY("file"))->integer;
    assert_true(!fixture->waiting[0]->ready && fixture->waiting[1]->ready);
    const struct event event = last_event(fixture);
    assert_true(bytes_equal(event.kind, bytes_of("close")) && event.id == before.id && event.time_ns == time_ns);
    assert_true(start_watch(fixture, 0, KV_OPT_SINCE));
    const struct kv_attr after = RUN(STAT, .inode = KEY("file"))->attr;
    assert_true(after.version == before.version && after.ctime_ns == before.ctime_ns);
    RUN(UNLINK, .inode = KEY("file"), .options = KV_OPT_HOLD);
    RUN(CLOSE, .inode = kv_ref_id(before.id));
    assert_int_equal(fixture->store.state.index, 3);
}

static void register_key(struct fixture *fixture, struct session *session, const char *key)
{
    const struct kv_ref ref = KEY(key);
    run(fixture, session, (struct kv_request){KV_OP_WATCH, KV_OPT_LONG, .inodes = &ref, .inode_count = 1});
}

/* Returns whether a mount is told that the key is watched, which it must be in every form of reply or in none. */
static bool is_marked(struct fixture *fixture, const char *key)
{
    RUN(SET, .inode = KEY(key));
    const struct kv_attr attr = RUN(SETATTR, .inode = KEY(key))->attr;
    const struct kv_ref file = kv_ref_id(attr.id);
    assert_int_equal(RUN(WRITE, .inode = file, .value = bytes_of("x"))->has_post_op, attr.watched);
    assert_int_equal(
        RUN(APPEND, .options = KV_OPT_LEASE, .inode = file, .value = bytes_of("x"))->post_op_attrs[0].watched,
        attr.watched);
    return attr.watched;
}

static void replies_mark_the_files_below_a_registered_key(void **state)
{
    struct fixture *fixture = *state;
    register_key(fixture, &fixture->session, "a/in");
    assert_false(is_marked(fixture, "a/in/file"));
    RUN(SUPPORTS, .name = bytes_of("closes"));
    assert_true(is_marked(fixture, "a/in/file") && is_marked(fixture, "a/in/deep/file"));
    assert_false(is_marked(fixture, "a/inner") || is_marked(fixture, "a/file") || is_marked(fixture, "in"));
    assert_true(RUN(LINK, .inode = KEY("in"), .target = KEY("a/in/link"))->attr.watched);
    assert_true(is_marked(fixture, "in"));
}

static void registration_ends_with_bye_or_an_hour_after_the_session(void **state)
{
    struct fixture *fixture = *state;
    struct session clean, crashed;
    RUN(SUPPORTS, .name = bytes_of("closes"));
    store_session_begin(&fixture->store, &clean);
    store_session_begin(&fixture->store, &crashed);
    register_key(fixture, &clean, "clean");
    register_key(fixture, &clean, "both");
    register_key(fixture, &crashed, "both");
    store_session_end(&fixture->store, &crashed);
    run(fixture, &clean, (struct kv_request){.op = KV_OP_BYE});
    store_session_end(&fixture->store, &clean);
    fixture->now_ns += (SESSION_RETENTION_MS - 1000) * 1000000ll;
    assert_true(is_marked(fixture, "both") && !is_marked(fixture, "clean"));
    fixture->now_ns += 1000 * 1000000ll;
    assert_false(is_marked(fixture, "both") || close_watchers_exist(&fixture->store));
}

static void every_file_is_watched_while_the_keys_are_unknown(void **state)
{
    struct fixture *fixture = *state;
    RUN(SUPPORTS, .name = bytes_of("closes"));
    close_watchers_inherit(&fixture->store, &fixture->session);
    register_key(fixture, &fixture->session, "in");
    assert_true(is_marked(fixture, "out"));
    fixture->now_ns += 60 * 1000000000ll;
    assert_true(is_marked(fixture, "in") && !is_marked(fixture, "out"));
    for (int i = 0; i < CLOSE_WATCHERS_SESSION_KEYS_MAX + 9; i++) {
        char key[16];
        snprintf(key, sizeof key, "%d", i);
        register_key(fixture, &fixture->session, key);
    }
    assert_true(is_marked(fixture, "out"));
    assert_int_equal(fixture->session.watched_keys.len / sizeof(uint64_t), CLOSE_WATCHERS_SESSION_KEYS_MAX + 1);
}

static void session_that_does_not_register_again_stops_being_a_watcher(void **state)
{
    struct fixture *fixture = *state;
    struct resumable_session resumable = {.watches_closes = true};
    fixture->session.resumable = &resumable;
    close_watchers_inherit(&fixture->store, &fixture->session);
    fixture->now_ns += (SESSION_RETENTION_MS - 1000) * 1000000ll;
    close_watchers_review(&fixture->store);
    assert_true(close_watchers_exist(&fixture->store) && resumable.watches_closes);
    fixture->now_ns += 1000 * 1000000ll;
    close_watchers_review(&fixture->store);
    fixture->session.resumable = NULL;
    assert_false(close_watchers_exist(&fixture->store) || resumable.watches_closes);
}

static void user_registers_only_readable_keys(void **state)
{
    struct fixture *fixture = *state;
    struct grant grants[] = {{PERM_READ, bytes_of("a/in"), false, ""}, {PERM_WRITE, bytes_of("job"), true, ""}};
    const struct user user = {.name = "tenant", .permissions = {grants, 2, false}};
    struct session tenant;
    RUN(SUPPORTS, .name = bytes_of("closes"));
    store_session_begin(&fixture->store, &tenant);
    tenant.user = tenant.non_admin = &user;
    register_key(fixture, &tenant, "a");
    assert_true(is_marked(fixture, "a/in/file") && !is_marked(fixture, "a/other") && !is_marked(fixture, "job"));
    register_key(fixture, &tenant, "");
    assert_true(is_marked(fixture, "job") && is_marked(fixture, "jobs/file"));
    assert_false(is_marked(fixture, "jo") || is_marked(fixture, "other/job"));
    store_session_end(&fixture->store, &tenant);
}

static size_t count_marked_dirs(const struct kv_reply *reply)
{
    size_t count = 0;
    for (size_t i = 0; i < reply->post_op_count; i++)
        count += reply->post_op_attrs[i].watched && S_ISDIR(reply->post_op_attrs[i].mode);
    return count;
}

static void rename_marks_each_directory_that_may_contain_a_watched_key(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request swap = {KV_OP_RENAME, KV_OPT_LEASE | KV_OPT_EXCHANGE,
                              .inode = kv_ref_name(ROOT_ID, bytes_of("a")),
                              .target = kv_ref_name(ROOT_ID, bytes_of("b"))};
    RUN(SUPPORTS, .name = bytes_of("closes"));
    RUN(SET, .inode = KEY("a/in/file"));
    RUN(SET, .inode = KEY("b"));
    assert_int_equal(count_marked_dirs(run(fixture, &fixture->session, swap)), 0);
    register_key(fixture, &fixture->session, "a/in");
    assert_int_equal(count_marked_dirs(run(fixture, &fixture->session, swap)), 1); /* the second name's inode */
    assert_int_equal(count_marked_dirs(run(fixture, &fixture->session, swap)), 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(each_write_wakes_exactly_the_matching_watchers, setup, teardown),
        cmocka_unit_test_setup_teardown(idle_watcher_gets_a_progress_reply, setup, teardown),
        cmocka_unit_test_setup_teardown(expiry_of_an_ancestor_wakes_the_watcher, setup, teardown),
        cmocka_unit_test_setup_teardown(history_id_fits_a_double, setup, teardown),
        cmocka_unit_test_setup_teardown(total_size_of_watched_keys_is_bounded, setup, teardown),
        cmocka_unit_test_setup_teardown(events_wait_until_recalls_are_acknowledged, setup, teardown),
        cmocka_unit_test_setup_teardown(only_complete_writes_are_closed, setup, teardown),
        cmocka_unit_test_setup_teardown(events_keep_the_inodes_of_their_time, setup, teardown),
        cmocka_unit_test_setup_teardown(close_changes_nothing_and_wakes_only_long_watchers, setup, teardown),
        cmocka_unit_test_setup_teardown(replies_mark_the_files_below_a_registered_key, setup, teardown),
        cmocka_unit_test_setup_teardown(registration_ends_with_bye_or_an_hour_after_the_session, setup, teardown),
        cmocka_unit_test_setup_teardown(every_file_is_watched_while_the_keys_are_unknown, setup, teardown),
        cmocka_unit_test_setup_teardown(session_that_does_not_register_again_stops_being_a_watcher, setup, teardown),
        cmocka_unit_test_setup_teardown(user_registers_only_readable_keys, setup, teardown),
        cmocka_unit_test_setup_teardown(rename_marks_each_directory_that_may_contain_a_watched_key, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
