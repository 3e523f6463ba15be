/* Tests records and the function that applies them. A store gets random requests, and a second state is made only from
 * its records. Both must be the same after each request; restarts and replicas depend on that. */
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

enum { REQUESTS = 4000, LOOK_EVERY = 50, MOUNTS = 3, HISTORY_BYTES = 1 << 17, HASH_SEED = 7, BEGINNING_NS = 1000 };

static struct fixture {
    struct clock clock; /* first: the clock is cast to its fixture */
    int64_t now_ns;
    struct store store;
    struct store_storage backing;
    struct record_builder recorder;
    struct store_state copy; /* made of records */
    uint64_t records;
    struct session plain;
    struct session *mounts[MOUNTS];
    uint32_t message;
    struct kv_reply reply;
    struct rng chance;
} f;

static int64_t real_ns(struct clock *clock) { return ((struct fixture *)clock)->now_ns; }
static int64_t mono_ms(struct clock *clock) { return ((struct fixture *)clock)->now_ns / 1000000; }

static int admit(struct store_storage *backing, const struct storage_need *need, struct kv_reply *reply)
{
    (void)backing, (void)need, (void)reply;
    return 0;
}

static void on_record(struct record_builder *recorder, uint64_t index, struct bytes bytes)
{
    struct record record;
    (void)recorder;
    assert_int_equal(record_read(bytes, &record), 0);
    assert_int_equal(record.header.index, index);
    assert_int_equal(record.header.index, f.copy.index + 1);
    assert_int_equal(apply_record(&f.copy, &record, NULL), 0);
    f.records++;
}

static int setup(void **state)
{
    (void)state;
    f = (struct fixture){.clock = {real_ns, mono_ms}, .now_ns = BEGINNING_NS, .chance = rng_start("test_apply")};
    struct store_options options = {
        .memory_bytes_max = UINT64_MAX, .hash_seed = HASH_SEED, .root_mode = 0755, .clock = &f.clock, .mode = "test"};
    assert_int_equal(store_init(&f.store, &options), 0);
    assert_int_equal(history_init(&f.store.state.history, HISTORY_BYTES), 0);
    f.backing.admit = admit;
    f.store.storage = &f.backing;
    state_init(&f.copy);
    f.copy.last_time_ns = BEGINNING_NS;
    f.copy.tree = tree_new(HASH_SEED, 0, 0, 0755, BEGINNING_NS);
    assert_non_null(f.copy.tree);
    assert_int_equal(history_init(&f.copy.history, HISTORY_BYTES), 0);
    record_builder_open(&f.recorder, &f.store, 1, on_record);
    store_session_begin(&f.store, &f.plain);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    store_session_end(&f.store, &f.plain);
    record_builder_close(&f.recorder);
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

/* The copy may keep an answer for longer: no record says that a client has had it. */
static void assert_has_answers(const struct resumable_session *copy, const struct resumable_session *lasting)
{
    for (uint32_t i = 0; i < lasting->slot_count; i++) {
        const struct cached_reply *answered = lasting->slots[i], *copied = i < copy->slot_count ? copy->slots[i] : NULL;
        if (!answered || !answered->message)
            continue;
        assert_non_null(copied);
        assert_int_equal(copied->message, answered->message);
        assert_int_equal(copied->index, answered->index);
        assert_true(bytes_equal(buf_bytes(&copied->encoded), buf_bytes(&answered->encoded)));
    }
}

static void assert_same_sessions(void)
{
    const struct sessions *sessions = &f.store.state.sessions, *copies = &f.copy.sessions;
    const struct resumable_session *lasting;
    uint64_t id;
    assert_int_equal(copies->by_id.count, sessions->by_id.count);
    for (uint64_t from = 0; (lasting = radix_next(&sessions->by_id, from, &id)); from = id + 1) {
        const struct resumable_session *copy = sessions_by_id(copies, id);
        assert_non_null(copy);
        assert_int_equal(copy->key, lasting->key);
        assert_int_equal(copy->expired, lasting->expired);
        assert_has_answers(copy, lasting);
    }
}

static void assert_same_history(void)
{
    struct history_cursor here, there;
    struct history_event expected, found;
    assert_int_equal(f.copy.history.floor, f.store.state.history.floor);
    assert_int_equal(f.copy.history.events, f.store.state.history.events);
    assert_int_equal(history_find(&f.store.state.history, f.store.state.history.floor, &here), 0);
    assert_int_equal(history_find(&f.copy.history, f.copy.history.floor, &there), 0);
    while (history_next(&f.store.state.history, &here, &expected) > 0) {
        assert_int_equal(history_next(&f.copy.history, &there, &found), 1);
        assert_true(found.index == expected.index && found.kind == expected.kind && found.dir == expected.dir);
        assert_true(bytes_equal(found.key, expected.key) && bytes_equal(found.to, expected.to));
    }
    assert_int_equal(history_next(&f.copy.history, &there, &found), 0);
}

/* --- what is asked --- */

static struct kv_ref key_of(char *text, size_t text_bytes)
{
    unsigned long long dir = rng_below(&f.chance, 4), name = rng_below(&f.chance, 12);
    snprintf(text, text_bytes, dir ? "d%llu/k%llu" : "d%.0llu%llu", dir, name % 4);
    return kv_ref_key(bytes_of(text));
}

static void ask_for_keys(struct session *session)
{
    static const enum kv_op ops[] = {KV_OP_SET,   KV_OP_SET,     KV_OP_APPEND, KV_OP_INCR,    KV_OP_RENAME,
                                     KV_OP_LINK,  KV_OP_UNLINK,  KV_OP_DEL,    KV_OP_EXPIRE,  KV_OP_CREATE,
                                     KV_OP_MKDIR, KV_OP_SYMLINK, KV_OP_RMDIR,  KV_OP_SETATTR, KV_OP_GET};
    char keys[2][32], value[400];
    struct kv_request request = {.op = ops[rng_below(&f.chance, sizeof ops / sizeof ops[0])], .delta = 1};
    memset(value, 'v', sizeof value);
    request.inode = key_of(keys[0], sizeof keys[0]);
    request.target = key_of(keys[1], sizeof keys[1]);
    request.value = bytes_make(value, rng_below(&f.chance, sizeof value));
    if (request.op == KV_OP_DEL) {
        request.inodes = &request.inode;
        request.inode_count = 1;
    }
    if (request.op == KV_OP_EXPIRE)
        request.ttl_ms = 1 + rng_below(&f.chance, 50);
    if (request.op == KV_OP_SETATTR) {
        request.options = KV_OPT_MODE;
        request.mode = (uint32_t)rng_below(&f.chance, 0777);
    }
    if (request.op == KV_OP_UNLINK && session->resumable && rng_below(&f.chance, 2))
        request.options = KV_OPT_HOLD;
    session->message = session->resumable ? ++f.message << 16 | (uint32_t)rng_below(&f.chance, 3) : 0;
    store_execute(&f.store, session, &request, &f.reply);
}

/* Mounts come, go, come back, and are forgotten. */
static void change_sessions(void)
{
    struct session **mount = &f.mounts[rng_below(&f.chance, MOUNTS)];
    if (*mount) {
        if (rng_below(&f.chance, 2))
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

static void records_make_the_same_state_again(void **state)
{
    (void)state;
    for (int i = 0; i < REQUESTS; i++) {
        struct session *mount = f.mounts[rng_below(&f.chance, MOUNTS)];
        f.now_ns += 1000000;
        if (rng_below(&f.chance, 20) == 0)
            change_sessions();
        else
            ask_for_keys(mount ? mount : &f.plain);
        assert_int_equal(f.copy.index, f.store.state.index);
        assert_int_equal(f.copy.last_time_ns, f.store.state.last_time_ns);
        if (i % LOOK_EVERY == 0) {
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
        cmocka_unit_test_setup_teardown(records_make_the_same_state_again, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
