/* Tests the change history of a real store. A mirror built only from the events must have the same keys as the store. A
 * reader that resumes at any index must get the same events as one that read continuously.
 */
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/state/history.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

enum { OPERATIONS = 20000, EVENTS_MAX = 4 * OPERATIONS, MIRROR_MAX = 4096 };

/* An event as read immediately after its request. */
struct recorded_event {
    uint64_t index;
    char text[200];
};

struct fixture {
    struct clock clock; /* must be first: callbacks cast the clock to its fixture */
    int64_t now_ns;
    struct store store;
    struct store_sink sink;
    struct session session;
    struct kv_reply reply;
    struct history history;
    struct recorded_event *recorded;
    size_t recorded_count;
    char *mirror[MIRROR_MAX];
    size_t mirror_count;
};

static int64_t fixture_real_ns(struct clock *clock) { return ((struct fixture *)clock)->now_ns; }
static int64_t fixture_mono_ms(struct clock *clock) { return ((struct fixture *)clock)->now_ns / 1000000; }

static struct fixture *fixture_of(struct store_sink *sink) { return container_of(sink, struct fixture, sink); }

static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    (void)from;
    history_record(&fixture_of(sink)->history, fixture_of(sink)->store.state.tree, effect);
}

static void on_end(struct store_sink *sink, uint64_t index) { history_end(&fixture_of(sink)->history, index); }

static int setup(void **state)
{
    static struct fixture fixture;
    fixture = (struct fixture){.clock = {fixture_real_ns, fixture_mono_ms}, .now_ns = 1000000000000};
    struct store_options options = {
        .memory_bytes_max = UINT64_MAX, .hash_seed = 7, .root_mode = 0755, .clock = &fixture.clock, .mode = "test"};
    assert_int_equal(store_init(&fixture.store, &options), 0);
    assert_int_equal(history_init(&fixture.history, 1), 0); /* minimum size */
    fixture.sink = (struct store_sink){.on_effect = on_effect, .on_end = on_end};
    store_add_sink(&fixture.store, &fixture.sink);
    store_session_begin(&fixture.store, &fixture.session);
    fixture.recorded = calloc(EVENTS_MAX, sizeof *fixture.recorded);
    assert_non_null(fixture.recorded);
    *state = &fixture;
    return 0;
}

static int teardown(void **state)
{
    struct fixture *fixture = *state;
    store_session_end(&fixture->store, &fixture->session);
    store_close(&fixture->store);
    history_close(&fixture->history);
    for (size_t i = 0; i < fixture->mirror_count; i++)
        free(fixture->mirror[i]);
    free(fixture->recorded);
    return 0;
}

static int run(struct fixture *fixture, const struct kv_request *request)
{
    store_execute(&fixture->store, &fixture->session, request, &fixture->reply);
    return fixture->reply.error;
}

static int op(struct fixture *fixture, enum kv_op code, const char *key, const char *to, enum kv_option options)
{
    struct kv_ref inode = kv_ref_key(bytes_of(key));
    struct kv_request request = {.op = code, .options = options, .inode = inode, .value = bytes_of("value")};
    if (to)
        request.target = kv_ref_key(bytes_of(to));
    if (code == KV_OP_DEL) {
        request.inodes = &inode;
        request.inode_count = 1;
    }
    if (options & KV_OPT_MODE)
        request.mode = 0700;
    return run(fixture, &request);
}

static int set(struct fixture *fixture, const char *key) { return op(fixture, KV_OP_SET, key, NULL, 0); }

static void describe(const struct history_event *event, char *text, size_t text_bytes)
{
    snprintf(text, text_bytes, "%s%s %.*s%s%.*s", history_kind_name(event->kind), event->dir ? "/" : "",
             (int)event->key.len, event->key.data, event->to.len ? " -> " : "", (int)event->to.len, event->to.data);
}

/* Returns the events after `since` that match `prefix`, as one string. */
static const char *events_after(struct fixture *fixture, uint64_t since, const char *prefix)
{
    static char all[4096];
    struct history_cursor cursor;
    struct history_event event;
    size_t len = 0;
    all[0] = '\0';
    assert_int_equal(history_find(&fixture->history, since, &cursor), 0);
    while (history_next(&fixture->history, &cursor, &event) > 0) {
        char text[200];
        if (!history_event_matches(&event, bytes_of(prefix)))
            continue;
        describe(&event, text, sizeof text);
        len += (size_t)snprintf(all + len, sizeof all - len, "%s%s", len ? "; " : "", text);
        assert_true(len < sizeof all);
    }
    return all;
}

/* --- the mirror --- */

static bool is_at_or_below(const char *key, const char *dir)
{
    size_t len = strlen(dir);
    return strncmp(key, dir, len) == 0 && (!key[len] || key[len] == '/');
}

static void mirror_remove(struct fixture *fixture, const char *key)
{
    size_t kept = 0;
    for (size_t i = 0; i < fixture->mirror_count; i++) {
        if (is_at_or_below(fixture->mirror[i], key))
            free(fixture->mirror[i]);
        else
            fixture->mirror[kept++] = fixture->mirror[i];
    }
    fixture->mirror_count = kept;
}

static void mirror_add(struct fixture *fixture, const char *key)
{
    assert_true(fixture->mirror_count < MIRROR_MAX);
    fixture->mirror[fixture->mirror_count++] = strdup(key);
}

static void mirror_move(struct fixture *fixture, const char *from, const char *to)
{
    for (size_t i = 0; i < fixture->mirror_count; i++) {
        char *key = fixture->mirror[i], moved[400];
        if (!is_at_or_below(key, from))
            continue;
        snprintf(moved, sizeof moved, "%s%s", to, key + strlen(from));
        free(key);
        fixture->mirror[i] = strdup(moved);
    }
}

static void mirror_apply(struct fixture *fixture, const struct history_event *event)
{
    char key[200], to[200];
    snprintf(key, sizeof key, "%.*s", (int)event->key.len, event->key.data);
    snprintf(to, sizeof to, "%.*s", (int)event->to.len, event->to.data);
    switch (event->kind) {
    case HISTORY_CLOSE:
    case HISTORY_MARKER: /* occurs only in a cluster */
        fail();
        break;
    case HISTORY_CREATE:
        mirror_add(fixture, key);
        break;
    case HISTORY_RENAME:
        mirror_remove(fixture, to);
        mirror_move(fixture, key, to);
        break;
    case HISTORY_EXCHANGE:
        mirror_move(fixture, key, "\1");
        mirror_move(fixture, to, key);
        mirror_move(fixture, "\1", to);
        break;
    case HISTORY_REMOVE:
    case HISTORY_EXPIRE:
    case HISTORY_EVICT:
        mirror_remove(fixture, key);
        break;
    case HISTORY_CHANGE:
    case HISTORY_ATTR:
        break;
    }
}

static int compare_texts(const void *a, const void *b) { return strcmp(*(char *const *)a, *(char *const *)b); }

static void list(struct fixture *fixture, const char *dir, char **keys, size_t *count)
{
    struct kv_request request = {.op = KV_OP_LS, .inode = kv_ref_key(bytes_of(dir)), .options = KV_OPT_LONG};
    char *found[200];
    bool dirs[200];
    assert_int_equal(run(fixture, &request), 0);
    size_t found_count = fixture->reply.count;
    for (size_t i = 0; i < found_count; i++) {
        const struct kv_entry *entry = &fixture->reply.entries[i];
        assert_true(asprintf(&found[i], "%s%s%.*s", dir, dir[0] ? "/" : "", (int)entry->name.len, entry->name.data) >
                    0);
        dirs[i] = S_ISDIR(entry->attr.mode);
    }
    for (size_t i = 0; i < found_count; i++) {
        assert_true(*count < MIRROR_MAX);
        keys[(*count)++] = found[i];
        if (dirs[i])
            list(fixture, found[i], keys, count);
    }
}

static void expect_mirror_is_the_store(struct fixture *fixture)
{
    static char *keys[MIRROR_MAX];
    size_t count = 0;
    list(fixture, "", keys, &count);
    qsort(keys, count, sizeof *keys, compare_texts);
    qsort(fixture->mirror, fixture->mirror_count, sizeof *fixture->mirror, compare_texts);
    for (size_t i = 0; i < count && i < fixture->mirror_count; i++)
        assert_string_equal(fixture->mirror[i], keys[i]);
    assert_int_equal(fixture->mirror_count, count);
    for (size_t i = 0; i < count; i++)
        free(keys[i]);
}

/* --- random operations --- */

static const char *random_key(struct rng *rng)
{
    static char keys[4][64];
    static unsigned next;
    char *key = keys[next++ % 4];
    size_t len = 0;
    for (uint64_t depth = 1 + rng_below(rng, 3); depth > 0; depth--)
        len +=
            (size_t)snprintf(key + len, sizeof keys[0] - len, "%s%c", len ? "/" : "", (char)('a' + rng_below(rng, 5)));
    return key;
}

static void random_operation(struct fixture *fixture, struct rng *rng)
{
    static const enum kv_op ops[] = {KV_OP_SET,    KV_OP_SET,    KV_OP_SET,     KV_OP_APPEND, KV_OP_DEL,
                                     KV_OP_RENAME, KV_OP_RENAME, KV_OP_RENAME,  KV_OP_MKDIR,  KV_OP_RMDIR,
                                     KV_OP_LINK,   KV_OP_EXPIRE, KV_OP_SETATTR, KV_OP_UNLINK};
    enum kv_op code = ops[rng_below(rng, sizeof ops / sizeof ops[0])];
    const char *key = random_key(rng), *to = random_key(rng);
    uint32_t options = 0;
    if (code == KV_OP_RENAME && rng_below(rng, 3) == 0)
        options = KV_OPT_EXCHANGE;
    if (code == KV_OP_SETATTR)
        options = KV_OPT_MODE;
    fixture->now_ns += 1000000;
    if (code == KV_OP_EXPIRE) {
        struct kv_request request = {.op = code, .inode = kv_ref_key(bytes_of(key)), .ttl_ms = 20};
        run(fixture, &request);
    } else {
        op(fixture, code, key, to, options);
    }
}

/* Records the events after `since` and applies them to the mirror. */
static void consume_events(struct fixture *fixture, uint64_t since)
{
    struct history_cursor cursor;
    struct history_event event;
    assert_int_equal(history_find(&fixture->history, since, &cursor), 0);
    while (history_next(&fixture->history, &cursor, &event) > 0) {
        assert_true(fixture->recorded_count < EVENTS_MAX);
        struct recorded_event *recorded = &fixture->recorded[fixture->recorded_count++];
        recorded->index = event.index;
        assert_true(event.index > since && event.index <= fixture->store.state.index);
        describe(&event, recorded->text, sizeof recorded->text);
        mirror_apply(fixture, &event);
    }
}

/* Asserts that reading from `since` returns the recorded events. */
static void expect_resumes(struct fixture *fixture, uint64_t since)
{
    struct history_cursor cursor;
    struct history_event event;
    size_t at = 0;
    while (at < fixture->recorded_count && fixture->recorded[at].index <= since)
        at++;
    assert_int_equal(history_find(&fixture->history, since, &cursor), 0);
    while (history_next(&fixture->history, &cursor, &event) > 0) {
        char text[200];
        describe(&event, text, sizeof text);
        assert_true(at < fixture->recorded_count);
        assert_int_equal(event.index, fixture->recorded[at].index);
        assert_string_equal(text, fixture->recorded[at++].text);
    }
    assert_int_equal(at, fixture->recorded_count);
}

static void a_mirror_that_follows_the_events_has_the_same_keys(void **state)
{
    struct fixture *fixture = *state;
    struct rng rng = rng_start("history");
    struct history_cursor cursor;
    for (int i = 0; i < OPERATIONS; i++) {
        uint64_t since = fixture->store.state.index;
        random_operation(fixture, &rng);
        store_expire(&fixture->store, 1000);
        consume_events(fixture, since);
        if (i % 500 == 0)
            expect_mirror_is_the_store(fixture);
    }
    consume_events(fixture, fixture->recorded[fixture->recorded_count - 1].index);
    expect_mirror_is_the_store(fixture);

    uint64_t floor = fixture->history.floor, index = fixture->store.state.index;
    assert_true(floor > 0); /* the oldest events were dropped */
    assert_true(history_memory_bytes(&fixture->history) <= 2 * 65536 + 64);
    assert_int_equal(history_find(&fixture->history, floor - 1, &cursor), -ERANGE);
    assert_int_equal(history_find(&fixture->history, index + 1, &cursor), -ERANGE);
    expect_resumes(fixture, floor);
    expect_resumes(fixture, index);
    for (int i = 0; i < 20; i++)
        expect_resumes(fixture, floor + rng_below(&rng, index - floor));
}

static void one_request_emits_each_event_once(void **state)
{
    struct fixture *fixture = *state;
    struct kv_request request = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("a/b")), .value = bytes_of("v")};
    request.options = KV_OPT_TTL;
    request.ttl_ms = 5000;
    assert_int_equal(run(fixture, &request), 0);
    assert_string_equal(events_after(fixture, 0, ""), "create/ a; create a/b");
    assert_int_equal(set(fixture, "a/b"), 0); /* also clears the TTL */
    assert_string_equal(events_after(fixture, 1, ""), "change a/b");
}

static void a_file_with_two_names_changes_under_both(void **state)
{
    struct fixture *fixture = *state;
    set(fixture, "a/x");
    set(fixture, "b/y");
    assert_int_equal(op(fixture, KV_OP_LINK, "a/x", "b/x", 0), 0);
    uint64_t since = fixture->store.state.index;
    set(fixture, "a/x");
    assert_string_equal(events_after(fixture, since, "b"), "change b/x");
    assert_string_equal(events_after(fixture, since, "a"), "change a/x");
}

static void rename_of_an_ancestor_matches_a_watched_key(void **state)
{
    struct fixture *fixture = *state;
    set(fixture, "a/b/c");
    set(fixture, "ab");
    uint64_t since = fixture->store.state.index;
    assert_int_equal(op(fixture, KV_OP_RENAME, "a", "z", 0), 0);
    assert_int_equal(op(fixture, KV_OP_RENAME, "z/b/c", "c", 0), 0);
    assert_int_equal(set(fixture, "ab"), 0);
    assert_string_equal(events_after(fixture, since, "a/b/c"), "rename/ a -> z");
    assert_string_equal(events_after(fixture, since, "a"), "rename/ a -> z");
    assert_string_equal(events_after(fixture, since, "z/b"), "rename/ a -> z; rename z/b/c -> c");
    assert_string_equal(events_after(fixture, since, "c"), "rename z/b/c -> c");
    assert_string_equal(events_after(fixture, since, "ab"), "change ab");
}

static void expiry_emits_an_expire_event(void **state)
{
    struct fixture *fixture = *state;
    set(fixture, "a");
    struct kv_request request = {.op = KV_OP_EXPIRE, .inode = kv_ref_key(bytes_of("a")), .ttl_ms = 1000};
    assert_int_equal(run(fixture, &request), 0);
    fixture->now_ns += 2000000000;
    assert_int_equal(store_expire(&fixture->store, 10), 1);
    assert_string_equal(events_after(fixture, 0, ""), "create a; attr a; expire a");
}

static void index_with_more_events_than_fit_a_reply_is_dropped(void **state)
{
    struct fixture *fixture = *state;
    struct history_cursor cursor;
    struct effect effect = {.kind = EFFECT_UNLINK, .version = 1, .dir = ROOT_ID, .name = bytes_of("x")};
    effect.ret_dir = fixture->store.state.tree->root;
    history_close(&fixture->history);
    assert_int_equal(history_init(&fixture->history, 64 << 20), 0);
    for (int i = 0; i <= HISTORY_EVENTS_OF_INDEX_MAX; i++)
        history_record(&fixture->history, fixture->store.state.tree, &effect);
    history_end(&fixture->history, 1);
    assert_int_equal(history_find(&fixture->history, 0, &cursor), -ERANGE);
    assert_int_equal(history_find(&fixture->history, 1, &cursor), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(a_mirror_that_follows_the_events_has_the_same_keys, setup, teardown),
        cmocka_unit_test_setup_teardown(one_request_emits_each_event_once, setup, teardown),
        cmocka_unit_test_setup_teardown(a_file_with_two_names_changes_under_both, setup, teardown),
        cmocka_unit_test_setup_teardown(rename_of_an_ancestor_matches_a_watched_key, setup, teardown),
        cmocka_unit_test_setup_teardown(expiry_emits_an_expire_event, setup, teardown),
        cmocka_unit_test_setup_teardown(index_with_more_events_than_fit_a_reply_is_dropped, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
