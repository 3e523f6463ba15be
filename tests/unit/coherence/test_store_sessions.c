/* Tests what happens to a lasting session's leases, nodes and requests while its client is away, and when the store
 * restarts. Only the store, on a clock that the test sets. */
#include "kvcore/base/error.h"
#include "kvcore/engine/writer/session_log.h"
#include "kvcore/engine/writer/session_walk.h"
#include "kvcore/os/host_id.h"
#include "kvcore/rpc/message.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_lock.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/role.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

enum { TERM_MS = 10000 };

struct fixture {
    struct clock clock; /* first: the clock is cast to its fixture */
    int64_t now_ms;
    struct store store;
    struct coherence coherence;
    struct session writer, opener;
    struct kv_reply reply;
    struct store_outcome outcome; /* of the last request */
    uint64_t key;                 /* of the last hello */
};

static int64_t real_ns(struct clock *clock) { return ((struct fixture *)clock)->now_ms * 1000000; }
static int64_t mono_ms(struct clock *clock) { return ((struct fixture *)clock)->now_ms; }

static int setup(void **state)
{
    static struct fixture f;
    f = (struct fixture){.clock = {real_ns, mono_ms}, .now_ms = 1000000};
    const struct store_options options = {.memory_bytes_max = UINT64_MAX, .root_mode = 0755, .clock = &f.clock};
    assert_int_equal(store_init(&f.store, &options), 0);
    assert_int_equal(coherence_init(&f.coherence, TERM_MS, 7, &f.clock), 0);
    f.store.coherence = &f.coherence;
    store_session_begin(&f.store, &f.writer);
    store_session_begin(&f.store, &f.opener);
    *state = &f;
    return 0;
}

static int teardown(void **state)
{
    struct fixture *f = *state;
    store_session_end(&f->store, &f->writer);
    store_session_end(&f->store, &f->opener);
    store_close(&f->store);
    coherence_close(&f->coherence);
    return 0;
}

static size_t release_orphans(struct store *store)
{
    size_t released = 0;
    while (store_release_orphans(store, 1, &released))
        continue;
    return released;
}

static int run(struct fixture *f, struct session *session, const struct kv_request *request)
{
    f->outcome = store_execute(&f->store, session, request, &f->reply);
    return f->reply.error;
}

/* Over a new connection; 0: a new session. */
static struct session *hello(struct fixture *f, uint64_t key, const char *host)
{
    const struct kv_request hello = {.op = KV_OP_HELLO,
                                     .options = KV_OPT_SESSION | KV_OPT_LEASE | KV_OPT_HOST,
                                     .session = key,
                                     .host = bytes_of(host)};
    assert_int_equal(run(f, &f->opener, &hello), 0);
    assert_non_null(f->outcome.session);
    f->key = f->outcome.session->key;
    f->outcome.session->session.connection = f; /* any will do */
    return &f->outcome.session->session;
}

/* The mount has seen this name, and may show it. */
static void look(struct fixture *f, struct session *session, const char *name)
{
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_name(ROOT_ID, bytes_of(name))};
    assert_int_equal(run(f, session, &stat), 0);
    assert_true(f->reply.attr.leased);
}

/* True: the answer has to wait. */
static bool change_waits(struct fixture *f, const char *name)
{
    const struct kv_request set = {.op = KV_OP_SET, .inode = kv_ref_key(bytes_of(name)), .value = bytes_of("v")};
    assert_int_equal(run(f, &f->writer, &set), 0);
    return f->outcome.recalls;
}

/* How many answers need not wait any more. */
static unsigned answers_leave(struct fixture *f)
{
    struct wait *wait;
    unsigned count = 0;
    for (; (wait = waits_next_ready(&f->coherence.waits)); count++)
        wait_free(wait);
    return count;
}

static void pass(struct fixture *f, int64_t ms)
{
    f->now_ms += ms;
    while (store_next_session_to_close(&f->store))
        continue;
}

static void only_who_lasts_is_asked_what_is_open(void **state)
{
    struct fixture *f = *state;
    const struct kv_request old = {.op = KV_OP_HELLO, .options = KV_OPT_LEASE};
    const struct kv_request keep = {.op = KV_OP_KEEP};
    struct session client;
    store_session_begin(&f->store, &client);
    assert_int_equal(run(f, &client, &old), 0);
    assert_int_equal(f->coherence.inuse_queries.client_count, 0);
    assert_int_equal(run(f, &client, &keep), -EINVAL);
    hello(f, 0, "elsewhere");
    assert_int_equal(f->coherence.inuse_queries.client_count, 1);
    store_session_end(&f->store, &client);
    assert_int_equal(f->coherence.inuse_queries.client_count, 1);
}

static void a_recall_of_the_root_does_not_overtake_the_answer_to_hello(void **state)
{
    struct fixture *f = *state;
    struct lease_client *mount = &hello(f, 0, "elsewhere")->lease_client;
    struct buf messages;
    coherence_recall_root(&f->coherence);
    assert_null(coherence_next_output(&f->coherence, &messages));
    assert_null(coherence_deferred_wait(&f->coherence));
    coherence_renew(&f->coherence, mount);
    assert_ptr_equal(coherence_next_output(&f->coherence, &messages), mount);
    assert_true(messages.len);
    buf_close(&messages);
}

static void a_session_whose_kernel_may_show_the_old_makes_no_room(void **state)
{
    struct fixture *f = *state;
    const struct kv_request another = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION};
    change_waits(f, "seen");
    struct session *mount = hello(f, 0, "elsewhere");
    look(f, mount, "seen");
    store_session_disconnect(&f->store, mount);
    f->store.state.sessions.max = 1;
    assert_int_equal(run(f, &f->opener, &another), KV_BUSY);
    assert_true(change_waits(f, "seen"));
    pass(f, TERM_MS);
    assert_int_equal(answers_leave(f), 1);
    assert_int_equal(run(f, &f->opener, &another), 0);
}

static void a_session_that_is_away_keeps_its_leases_until_it_is_back(void **state)
{
    struct fixture *f = *state;
    change_waits(f, "seen");
    struct session *mount = hello(f, 0, "elsewhere");
    look(f, mount, "seen");
    store_session_disconnect(&f->store, mount);
    assert_false(change_waits(f, "unseen"));
    assert_true(change_waits(f, "seen"));
    pass(f, TERM_MS / 2);
    assert_int_equal(answers_leave(f), 0);
    assert_ptr_equal(hello(f, f->key, "elsewhere"), mount);
    assert_int_equal(answers_leave(f), 1);
    assert_false(change_waits(f, "seen"));
}

static void nobody_waits_for_it_longer_than_a_term(void **state)
{
    struct fixture *f = *state;
    change_waits(f, "seen");
    struct session *mount = hello(f, 0, "elsewhere");
    look(f, mount, "seen");
    store_session_disconnect(&f->store, mount);
    assert_true(change_waits(f, "seen"));
    pass(f, TERM_MS);
    assert_int_equal(answers_leave(f), 1);
    /* Its answers are kept: it can come back still. */
    assert_ptr_equal(hello(f, f->key, "elsewhere"), mount);
}

static void of_one_on_this_host_for_a_moment_only(void **state)
{
    struct fixture *f = *state;
    change_waits(f, "seen");
    struct session *mount = hello(f, 0, host_boot_id());
    look(f, mount, "seen");
    store_session_disconnect(&f->store, mount);
    assert_true(change_waits(f, "seen"));
    pass(f, SESSION_SAME_HOST_MS);
    assert_int_equal(answers_leave(f), 1);
}

static void who_said_bye_is_not_waited_for(void **state)
{
    struct fixture *f = *state;
    const struct kv_request bye = {.op = KV_OP_BYE};
    change_waits(f, "seen");
    struct session *mount = hello(f, 0, "elsewhere");
    look(f, mount, "seen");
    assert_int_equal(run(f, mount, &bye), 0);
    store_session_disconnect(&f->store, mount);
    assert_false(change_waits(f, "seen"));
    assert_null(sessions_find(&f->store.state.sessions, f->key));
}

static void an_answer_that_is_given_again_waits_for_the_recalls_too(void **state)
{
    struct fixture *f = *state;
    const struct kv_request append = {
        .op = KV_OP_APPEND, .inode = kv_ref_key(bytes_of("seen")), .value = bytes_of("v")};
    change_waits(f, "seen");
    look(f, hello(f, 0, "elsewhere"), "seen");
    struct session *mount = hello(f, 0, "elsewhere");
    mount->message = 0x10000;
    assert_int_equal(run(f, mount, &append), 0);
    assert_non_null(f->outcome.recalls);
    store_session_disconnect(&f->store, mount);
    mount = hello(f, f->key, "elsewhere");
    mount->message = 0x10000;
    assert_int_equal(run(f, mount, &append), 0);
    assert_true(f->outcome.replayed.len > 0);
    assert_non_null(f->outcome.recalls);
    pass(f, TERM_MS);
    assert_int_equal(answers_leave(f), 2);
    assert_int_equal(run(f, mount, &append), 0);
    assert_null(f->outcome.recalls);
    const struct kv_request get = {.op = KV_OP_GET, .inode = kv_ref_key(bytes_of("seen"))};
    assert_int_equal(run(f, &f->writer, &get), 0);
    assert_int_equal(f->reply.bytes, 2);
}

/* All pages of them. */
static size_t count_clients_in_order(struct fixture *f)
{
    struct kv_request request = {.op = KV_OP_CLIENTS, .options = KV_OPT_SINCE};
    size_t rows = 0;
    while (run(f, &f->writer, &request) == 0 && f->reply.count)
        for (size_t i = 0; i < f->reply.count; i++)
            if (f->reply.fields[i].starts_row) {
                assert_true(f->reply.fields[i].number > request.offset);
                request.offset = f->reply.fields[i].number;
                rows++;
            }
    return rows;
}

static void clients_are_told_of_page_by_page_each_once(void **state)
{
    enum { MANY = 2 * LISTING_MAX + 7 };
    struct fixture *f = *state;
    struct session *clients = calloc(MANY, sizeof *clients);
    for (int i = 0; i < MANY; i++)
        store_session_begin(&f->store, &clients[i]);
    assert_int_equal(count_clients_in_order(f), f->store.session_count);
    for (int i = 0; i < MANY; i++)
        store_session_end(&f->store, &clients[i]);
    free(clients);
}

/* The store as it is after a restart: it knows of the session what the log says. */
static void start_anew(struct fixture *f, uint64_t key)
{
    struct sessions sessions;
    struct resumable_session *lasting;
    sessions_init(&sessions);
    assert_int_equal(sessions_add(&sessions, key, 99, 0, &lasting), 0);
    lasting->lease_ms = TERM_MS;
    sessions_disconnect(&sessions, lasting, 0);
    store_restore_sessions(&f->store, &sessions);
}

static void a_snapshot_has_the_name_that_its_client_had_when_it_began(void **state)
{
    struct fixture *f = *state;
    struct session_walk walk;
    struct session *mount = hello(f, 0, "elsewhere");
    strcpy(mount->client, "before");
    session_walk_start(&walk, &f->store.state.sessions);
    const struct kv_request renamed = {
        .op = KV_OP_HELLO, .options = KV_OPT_SESSION | KV_OPT_CLIENT, .session = f->key, .name = bytes_of("after")};
    assert_int_equal(run(f, &f->opener, &renamed), 0);
    assert_string_equal(mount->client, "after");
    assert_int_equal(session_walk_slice(&walk, SIZE_MAX), 1);
    assert_non_null(memmem(walk.out.data, walk.out.len, "before", 6));
    session_walk_stop(&walk);
}

static void after_a_restart_every_change_waits_for_those_who_had_leases(void **state)
{
    struct fixture *f = *state;
    start_anew(f, 5);
    assert_true(change_waits(f, "any"));
    assert_false(store_end_grace_if_due(&f->store));
    const struct kv_request get = {.op = KV_OP_GET, .inode = kv_ref_key(bytes_of("any"))};
    assert_int_equal(run(f, &f->writer, &get), 0);
    assert_null(f->outcome.recalls);
    struct session *mount = hello(f, 5, "elsewhere");
    assert_int_equal(answers_leave(f), 1);
    assert_false(change_waits(f, "any"));
    assert_false(store_end_grace_if_due(&f->store));
    const struct kv_request claim = {.op = KV_OP_CLAIM};
    assert_int_equal(run(f, mount, &claim), 0);
    assert_true(store_end_grace_if_due(&f->store));
}

static void after_a_restart_each_session_has_a_number_of_its_own(void **state)
{
    struct fixture *f = *state;
    struct sessions sessions;
    struct resumable_session *lasting;
    sessions_init(&sessions);
    for (uint64_t id = 2; id <= 4; id++) { /* the fixture's two have 1 and 2 */
        assert_int_equal(sessions_add(&sessions, id, id, 0, &lasting), 0);
        sessions_disconnect(&sessions, lasting, 0);
    }
    store_restore_sessions(&f->store, &sessions);
    assert_int_equal(count_clients_in_order(f), 5);
    assert_int_equal(f->store.session_count, 5);
}

/* A file without a name, held by a session of the last run: only the tree knows it now. */
static uint64_t leave_orphan(struct fixture *f)
{
    const struct kv_request tmpfile = {.op = KV_OP_TMPFILE, .inode = kv_ref_id(ROOT_ID)};
    assert_int_equal(run(f, &f->opener, &tmpfile), 0);
    radix_close(&f->opener.held, &f->store.state.tree->mem);
    radix_close(&f->store.holder_counts, &f->store.state.tree->mem);
    return f->reply.attr.id;
}

static void what_is_claimed_stays_and_the_rest_goes(void **state)
{
    struct fixture *f = *state;
    uint64_t claimed = leave_orphan(f), second = leave_orphan(f), left = leave_orphan(f);
    start_anew(f, 5);
    struct session *mount = hello(f, 5, "elsewhere");
    const struct kv_ref ids[] = {kv_ref_id(claimed), kv_ref_id(claimed + 1000)};
    const struct kv_ref more = kv_ref_id(second);
    const struct kv_request claims[] = {{.op = KV_OP_CLAIM, .inodes = ids, .inode_count = 2},
                                        {.op = KV_OP_CLAIM, .inodes = &more, .inode_count = 1},
                                        {.op = KV_OP_CLAIM}};
    for (int i = 0; i < 3; i++) {
        assert_false(store_end_grace_if_due(&f->store));
        assert_int_equal(run(f, mount, &claims[i]), 0);
    }
    assert_true(store_end_grace_if_due(&f->store));
    assert_int_equal(release_orphans(&f->store), 1);
    assert_non_null(tree_find(f->store.state.tree, claimed));
    assert_non_null(tree_find(f->store.state.tree, second));
    assert_null(tree_find(f->store.state.tree, left));
    store_session_disconnect(&f->store, mount);
    pass(f, TERM_MS);
    assert_null(tree_find(f->store.state.tree, claimed));
}

enum { STORED_MESSAGE = 0x10003 };

/* A mount that is back after a restart and has claimed nothing. Its stored answer is that of the change which has left
 * `id` without a name. */
static struct session *return_to(struct fixture *f, uint64_t id, struct bytes answer)
{
    struct sessions sessions;
    struct resumable_session *lasting;
    const struct record record = {.header = {.session = 99, .message = STORED_MESSAGE}, .result = answer};
    sessions_init(&sessions);
    assert_int_equal(sessions_add(&sessions, 5, 99, 0, &lasting), 0);
    lasting->lease_ms = TERM_MS;
    sessions_disconnect(&sessions, lasting, 0);
    assert_int_equal(session_log_replay(&sessions, &record, id, NULL), 0);
    store_restore_sessions(&f->store, &sessions);
    struct session *mount = hello(f, 5, "elsewhere");
    assert_int_equal(run(f, mount, &(struct kv_request){.op = KV_OP_CLAIM}), 0);
    assert_int_equal(release_orphans(&f->store), 0);
    return mount;
}

static struct session *return_to_answer(struct fixture *f, uint64_t id) { return return_to(f, id, bytes_of("answer")); }

static void ask_again(struct fixture *f, struct session *mount, struct kv_request request)
{
    mount->message = STORED_MESSAGE;
    assert_int_equal(run(f, mount, &request), 0);
    assert_true(f->outcome.replayed.len);
    mount->message = 0;
}

static void stay_for_a_term(struct fixture *f, struct session *mount)
{
    for (int half = 0; half < 2; half++) {
        f->now_ms += TERM_MS / 2;
        coherence_renew(&f->coherence, &mount->lease_client);
        assert_null(store_next_session_to_close(&f->store));
    }
}

static void expect_release_ends(struct fixture *f, struct session *mount, uint64_t id)
{
    const struct kv_ref ref = kv_ref_id(id);
    assert_non_null(tree_find(f->store.state.tree, id));
    assert_int_equal(run(f, mount, &(struct kv_request){.op = KV_OP_RELEASE, .inodes = &ref, .inode_count = 1}), 0);
    assert_null(tree_find(f->store.state.tree, id));
}

static void what_an_answer_that_was_lost_tells_of_stays(void **state)
{
    struct fixture *f = *state;
    uint64_t id = leave_orphan(f);
    struct session *mount = return_to_answer(f, id);
    ask_again(f, mount, (struct kv_request){.op = KV_OP_UNLINK, .options = KV_OPT_HOLD});
    stay_for_a_term(f, mount);
    expect_release_ends(f, mount, id);
}

static void a_release_that_is_sent_again_ends_the_node_of_a_stored_answer(void **state)
{
    struct fixture *f = *state;
    uint64_t id = leave_orphan(f);
    expect_release_ends(f, return_to_answer(f, id), id);
}

static void the_node_of_an_answer_that_nobody_asks_for_again_goes(void **state)
{
    struct fixture *f = *state;
    uint64_t id = leave_orphan(f);
    stay_for_a_term(f, return_to_answer(f, id));
    assert_null(tree_find(f->store.state.tree, id));
}

static void a_repeated_change_holds_no_node_that_it_has_not_asked_to_hold(void **state)
{
    struct fixture *f = *state;
    uint64_t id = leave_orphan(f);
    struct session *mount = return_to_answer(f, id);
    ask_again(f, mount, (struct kv_request){.op = KV_OP_UNLINK});
    stay_for_a_term(f, mount);
    assert_null(tree_find(f->store.state.tree, id));
}

static void a_repeated_rename_does_not_hold_an_expired_target_that_its_answer_omits(void **state)
{
    struct fixture *f = *state;
    struct buf answer = {0};
    uint64_t id = leave_orphan(f);
    assert_int_equal(encode_reply(&answer, STORED_MESSAGE, &(struct kv_reply){.kind = KV_REPLY_UINT}), 0);
    struct session *mount = return_to(f, id, buf_bytes(&answer));
    buf_close(&answer);
    ask_again(f, mount, (struct kv_request){.op = KV_OP_RENAME, .options = KV_OPT_HOLD});
    stay_for_a_term(f, mount);
    assert_null(tree_find(f->store.state.tree, id));
}

static void the_node_of_a_stored_answer_goes_with_its_session(void **state)
{
    struct fixture *f = *state;
    uint64_t id = leave_orphan(f);
    store_session_disconnect(&f->store, return_to_answer(f, id));
    pass(f, TERM_MS);
    assert_null(tree_find(f->store.state.tree, id));
}

#define TEST(test) cmocka_unit_test_setup_teardown(test, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(only_who_lasts_is_asked_what_is_open),
        TEST(a_recall_of_the_root_does_not_overtake_the_answer_to_hello),
        TEST(a_session_whose_kernel_may_show_the_old_makes_no_room),
        TEST(a_session_that_is_away_keeps_its_leases_until_it_is_back),
        TEST(nobody_waits_for_it_longer_than_a_term),
        TEST(of_one_on_this_host_for_a_moment_only),
        TEST(who_said_bye_is_not_waited_for),
        TEST(an_answer_that_is_given_again_waits_for_the_recalls_too),
        TEST(clients_are_told_of_page_by_page_each_once),
        TEST(a_snapshot_has_the_name_that_its_client_had_when_it_began),
        TEST(after_a_restart_every_change_waits_for_those_who_had_leases),
        TEST(after_a_restart_each_session_has_a_number_of_its_own),
        TEST(what_is_claimed_stays_and_the_rest_goes),
        TEST(what_an_answer_that_was_lost_tells_of_stays),
        TEST(a_release_that_is_sent_again_ends_the_node_of_a_stored_answer),
        TEST(the_node_of_an_answer_that_nobody_asks_for_again_goes),
        TEST(a_repeated_change_holds_no_node_that_it_has_not_asked_to_hold),
        TEST(a_repeated_rename_does_not_hold_an_expired_target_that_its_answer_omits),
        TEST(the_node_of_a_stored_answer_goes_with_its_session),
    };
    return cmocka_run_group_tests_name("the store's sessions", tests, NULL, NULL);
}
