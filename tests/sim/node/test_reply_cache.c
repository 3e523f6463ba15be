/* Which requests count as repetitions of one that was carried out before, also after the node was started anew. */
#include "kvcore/base/error.h"
#include "kvcore/client/pending.h"
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { SLOT = 3, FIRST = 1 << 16 | SLOT, SECOND = 2 << 16 | SLOT };

static struct {
    struct node_sim node;
    struct client_sim client;
    uint64_t session;
} f;

static uint64_t field(const char *name)
{
    for (size_t i = 0; i < f.client.reply.count; i++)
        if (strcmp(f.client.reply.fields[i].name, name) == 0)
            return f.client.reply.fields[i].number;
    return 0;
}

/* Resumes the session on a new connection; the first time, begins it. */
static void come(void)
{
    const struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION, .session = f.session};
    client_sim_open(&f.client, &f.node);
    assert_int_equal(client_sim_ask(&f.client, &f.node, &hello), 0);
    assert_int_equal(field("resumed"), f.session != 0);
    assert_int_equal(field("rounds"), 1);
    f.session = field("session");
}

static int begin(void **state)
{
    (void)state;
    loop_sim_begin();
    node_sim_init(&f.node, 1);
    node_sim_start(&f.node);
    f.session = 0;
    come();
    return 0;
}

static int end(void **state)
{
    (void)state;
    node_sim_stop(&f.node);
    client_sim_close(&f.client);
    node_sim_free(&f.node);
    return 0;
}

static void start_anew(void)
{
    node_sim_kill(&f.node, false);
    client_sim_close(&f.client);
    node_sim_start(&f.node);
    come();
}

/* Sends the request under this message id. */
static int ask(uint32_t id, const struct kv_request *request)
{
    f.client.id = id - 1;
    return client_sim_ask(&f.client, &f.node, request);
}

static int64_t count(uint32_t id, uint32_t round)
{
    const struct kv_request request = {.op = KV_OP_INCR,
                                       .inode = kv_ref_key(bytes_of("n")),
                                       .delta = 1,
                                       .options = round ? KV_OPT_ROUND : 0,
                                       .round = round};
    assert_int_equal(ask(id, &request), 0);
    return f.client.reply.integer;
}

static void a_request_that_comes_again_is_carried_out_once(void **state)
{
    (void)state;
    assert_int_equal(count(FIRST, 0), 1);
    assert_int_equal(count(FIRST, 0), 1);
    start_anew();
    assert_int_equal(count(FIRST, 0), 1);
    assert_int_equal(count(SECOND, 7), 2);
    start_anew();
    assert_int_equal(count(SECOND, 7), 2);
}

/* Reads have followed the change in its slot, and the log does not know of them. */
static void a_new_change_under_an_old_id_is_carried_out(void **state)
{
    (void)state;
    const struct kv_request get = request_get("n");
    assert_int_equal(count(FIRST, 0), 1);
    assert_int_equal(ask(SECOND, &get), 0);
    start_anew();
    assert_int_equal(count(FIRST, 1), 2);
    start_anew();
    assert_int_equal(count(FIRST, 2), 3);
    assert_int_equal(count(FIRST, 2), 3);
}

/* Both are sent beside changes that have no answer yet, by clients that give them small ids. */
static void ping_and_claim_do_not_say_that_an_answer_has_come(void **state)
{
    (void)state;
    assert_int_equal(count(FIRST, 0), 1);
    assert_int_equal(ask(SLOT, &(struct kv_request){.op = KV_OP_PING}), 0);
    assert_int_equal(count(FIRST, 0), 1);
    assert_int_equal(ask(SLOT, &(struct kv_request){.op = KV_OP_CLAIM}), 0);
    assert_int_equal(count(FIRST, 0), 1);
}

static void a_log_with_two_changes_under_one_id_is_loaded(void **state)
{
    (void)state;
    const struct kv_request get = request_get("n");
    assert_int_equal(count(FIRST, 0), 1);
    assert_int_equal(ask(SECOND, &get), 0);
    assert_int_equal(count(FIRST, 0), 2);
    start_anew();
    assert_int_equal(count(FIRST, 0), 2);
}

static void a_read_is_never_answered_as_an_old_change(void **state)
{
    (void)state;
    const struct kv_request get = request_get("n");
    assert_int_equal(count(FIRST, 0), 1);
    start_anew();
    assert_int_equal(ask(FIRST, &get), 0);
    assert_true(bytes_equal(kv_reply_bytes(&f.client.reply), bytes_of("1")));
}

/* The client library never sends two changes with the same id and round in one slot. */
static void the_client_counts_rounds(void **state)
{
    (void)state;
    enum { USES = 3 * 65535 };
    struct pending_table table;
    struct decoder *decoder = decoder_new();
    struct kv_call call = {0};
    const struct kv_request set = request_set("a", bytes_of("v"), NULL);
    uint64_t last = 0;
    pending_init(&table);
    table.resumable = table.supports_round = true;
    for (int i = 0; i < USES; i++) {
        struct pending_request *pending;
        struct message message;
        assert_int_equal(pending_add(&table, &set, &call, 0, &pending), 0);
        assert_int_equal(message_decode(decoder, buf_bytes(&pending->frame), &message), 0);
        uint64_t round = message.request.options & KV_OPT_ROUND ? message.request.round : 0;
        assert_true((round << 32 | message.id) > last);
        last = round << 32 | message.id;
        pending_mark_sent(&table, pending);
        assert_ptr_equal(pending_complete(&table, pending), &call);
    }
    assert_int_equal(last >> 32, 2);
    pending_close(&table);
    decoder_free(decoder);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(a_request_that_comes_again_is_carried_out_once, begin, end),
        cmocka_unit_test_setup_teardown(a_new_change_under_an_old_id_is_carried_out, begin, end),
        cmocka_unit_test_setup_teardown(ping_and_claim_do_not_say_that_an_answer_has_come, begin, end),
        cmocka_unit_test_setup_teardown(a_log_with_two_changes_under_one_id_is_loaded, begin, end),
        cmocka_unit_test_setup_teardown(a_read_is_never_answered_as_an_old_change, begin, end),
        cmocka_unit_test(the_client_counts_rounds),
    };
    return cmocka_run_group_tests_name("repeats", tests, node_sim_be_quiet, NULL);
}
