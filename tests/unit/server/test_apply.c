/* Tests apply_record. A store executes random requests, and a second state is built only from its log records. The two
 * must stay equal, because recovery and replication depend on it.
 */
#include "kvcore/engine/apply.h"
#include "kvcore/engine/writer/record_builder.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/support/rng.h"
#include "tests/support/tree_dump.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdlib.h>

#include <cmocka.h>

enum { REQUESTS = 4000, CHECK_INTERVAL = 50, MOUNTS = 3, HISTORY_BYTES = 1 << 17, HASH_SEED = 7, START_NS = 1000 };

static struct fixture {
    struct clock clock; /* must be first: callbacks cast the clock to its fixture */
    int64_t now_ns;
    struct store store;
    struct store_storage storage;
    struct record_builder builder;
    struct store_state copy; /* built from the records */
    uint64_t records;
    struct session plain;
    struct session *mounts[MOUNTS];
    uint32_t message;
    struct kv_reply reply;
    struct rng rng;
} f;

static int64_t real_ns(struct clock *clock) { return ((struct fixture *)clock)->now_ns; }
static int64_t mono_ms(struct clock *clock) { return ((struct fixture *)clock)->now_ns / 1000000; }

static int admit(struct store_storage *storage, const struct storage_need *need, struct kv_reply *reply)
{
    (void)storage, (void)need, (void)reply;
    return 0;
}

static void on_record(struct record_builder *builder, uint64_t index, struct bytes bytes)
{
    struct record record;
    (void)builder;
    assert_int_equal(record_read(bytes, &record), 0);
    assert_int_equal(record.header.index, index);
    assert_int_equal(record.header.index, f.copy.index + 1);
    assert_int_equal(apply_record(&f.copy, &record, NULL), 0);
    f.records++;
}

static int setup(void **state)
{
    (void)state;
    f = (struct fixture){.clock = {real_ns, mono_ms}, .now_ns = START_NS, .rng = rng_start("test_apply")};
    struct store_options options = {
        .memory_bytes_max = UINT64_MAX, .hash_seed = HASH_SEED, .root_mode = 0755, .clock = &f.clock, .mode = "test"};
    assert_int_equal(store_init(&f.store, &options), 0);
    assert_int_equal(history_init(&f.store.state.history, HISTORY_BYTES), 0);
    f.storage.admit = admit;
    f.store.storage = &f.storage;
    state_init(&f.copy);
    f.copy.last_time_ns = START_NS;
    f.copy.tree = tree_new(HASH_SEED, 0, 0, 0755, START_NS);
    assert_non_null(f.copy.tree);
    assert_int_equal(history_init(&f.copy.history, HISTORY_BYTES), 0);
    record_builder_open(&f.builder, &f.store, 1, on_record);
    store_session_begin(&f.store, &f.plain);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    store_session_end(&f.store, &f.plain);
    record_builder_close(&f.builder);
    store_close(&f.store);
    state_close(&f.copy);
    return 0;
}

static void assert_same_tree(void)
{
    char *expected = tree_dump(f.store.state.tree), *found = tree_dump(f.copy.tree);
    assert_int_equal(tree_dump_compare(expected, found), 0);
    free(expected);
    free(found);
}

/* The copy may cache a reply for longer, because no record shows that the client has received it. */
static void assert_has_replies(const struct resumable_session *copy, const struct resumable_session *resumable)
{
    for (uint32_t i = 0; i < resumable->slot_count; i++) {
        const struct cached_reply *cached = resumable->slots[i], *copied = i < copy->slot_count ? copy->slots[i] : NULL;
        if (!cached || !cached->message)
            continue;
        assert_non_null(copied);
        assert_int_equal(copied->message, cached->message);
        assert_int_equal(copied->index, cached->index);
        assert_true(bytes_equal(buf_bytes(&copied->encoded), buf_bytes(&cached->encoded)));
    }
}

static void assert_same_sessions(void)
{
    const struct sessions *sessions = &f.store.state.sessions, *copies = &f.copy.sessions;
    const struct resumable_session *resumable;
    uint64_t id;
    assert_int_equal(copies->by_id.count, sessions->by_id.count);
    for (uint64_t from = 0; (resumable = radix_next(&sessions->by_id, from, &id)); from = id + 1) {
        const struct resumable_session *copy = sessions_by_id(copies, id);
        assert_non_null(copy);
        assert_int_equal(copy->key, resumable->key);
        assert_int_equal(copy->expired, resumable->expired);
        assert_has_replies(copy, resumable);
    }
}

static void assert_same_history(void)
{
    struct history_cursor store_cursor, copy_cursor;
    struct history_event expected, found;
    assert_int_equal(f.copy.history.floor, f.store.state.history.floor);
    assert_int_equal(f.copy.history.events, f.store.state.history.events);
    assert_int_equal(history_find(&f.store.state.history, f.store.state.history.floor, &store_cursor), 0);
    assert_int_equal(history_find(&f.copy.history, f.copy.history.floor, &copy_cursor), 0);
    while (history_next(&f.store.state.history, &store_cursor, &expected) > 0) {
        assert_int_equal(history_next(&f.copy.history, &copy_cursor, &found), 1);
        assert_true(found.index == expected.index && found.kind == expected.kind && found.dir == expected.dir);
        assert_true(bytes_equal(found.key, expected.key) && bytes_equal(found.to, expected.to));
    }
    assert_int_equal(history_next(&f.copy.history, &copy_cursor, &found), 0);
}

/* --- random requests --- */

static struct kv_ref random_key(char *text, size_t text_bytes)
{
    unsigned long long dir = rng_below(&f.rng, 4), name = rng_below(&f.rng, 12);
    snprintf(text, text_bytes, dir ? "d%llu/k%llu" : "d%.0llu%llu", dir, name % 4);
    return kv_ref_key(bytes_of(text));
}

static void random_request(struct session *session)
{
    static const enum kv_op ops[] = {KV_OP_SET,   KV_OP_SET,     KV_OP_APPEND, KV_OP_INCR,    KV_OP_RENAME,
                                     KV_OP_LINK,  KV_OP_UNLINK,  KV_OP_DEL,    KV_OP_EXPIRE,  KV_OP_CREATE,
                                     KV_OP_MKDIR, KV_OP_SYMLINK, KV_OP_RMDIR,  KV_OP_SETATTR, KV_OP_GET};
    char keys[2][32], value[400];
    struct kv_request request = {.op = ops[rng_below(&f.rng, sizeof ops / sizeof ops[0])], .delta = 1};
    memset(value, 'v', sizeof value);
    request.inode = random_key(keys[0], sizeof keys[0]);
    request.target = random_key(keys[1], sizeof keys[1]);
    request.value = bytes_make(value, rng_below(&f.rng, sizeof value));
    if (request.op == KV_OP_DEL) {
        request.inodes = &request.inode;
        request.inode_count = 1;
    }
    if (request.op == KV_OP_EXPIRE)
        request.ttl_ms = 1 + rng_below(&f.rng, 50);
    if (request.op == KV_OP_SETATTR) {
        request.options = KV_OPT_MODE;
        request.mode = (uint32_t)rng_below(&f.rng, 0777);
    }
    if (request.op == KV_OP_UNLINK && session->resumable && rng_below(&f.rng, 2))
        request.options = KV_OPT_HOLD;
    session->message = session->resumable ? ++f.message << 16 | (uint32_t)rng_below(&f.rng, 3) : 0;
    store_execute(&f.store, session, &request, &f.reply);
}

/* Connects, disconnects or closes a random mount's session. */
static void change_sessions(void)
{
    struct session **mount = &f.mounts[rng_below(&f.rng, MOUNTS)];
    if (*mount) {
        if (rng_below(&f.rng, 2))
            (*mount)->resumable->is_closing = true;
        store_session_disconnect(&f.store, *mount);
        *mount = NULL;
        return;
    }
    const struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION};
    struct store_outcome outcome = store_execute(&f.store, &f.plain, &hello, &f.reply);
    assert_non_null(outcome.session);
    outcome.session->session.connection = &f;
    *mount = &outcome.session->session;
}

static void applying_records_reproduces_the_state(void **state)
{
    (void)state;
    for (int i = 0; i < REQUESTS; i++) {
        struct session *mount = f.mounts[rng_below(&f.rng, MOUNTS)];
        f.now_ns += 1000000;
        if (rng_below(&f.rng, 20) == 0)
            change_sessions();
        else
            random_request(mount ? mount : &f.plain);
        assert_int_equal(f.copy.index, f.store.state.index);
        assert_int_equal(f.copy.last_time_ns, f.store.state.last_time_ns);
        if (i % CHECK_INTERVAL == 0) {
            assert_same_tree();
            assert_same_sessions();
            assert_same_history();
        }
    }
    assert_true(f.records > REQUESTS / 4);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(applying_records_reproduces_the_state, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
