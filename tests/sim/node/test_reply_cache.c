/* Tests which requests the reply cache treats as retries of an executed request, also after a restart of the node. */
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
    uint64_t session, session_id;
} f;

static uint64_t field(const char *name)
{
    for (size_t i = 0; i < f.client.reply.count; i++)
        if (strcmp(f.client.reply.fields[i].name, name) == 0)
            return f.client.reply.fields[i].number;
    return 0;
}

/* Resumes the session on a new connection. The first call creates the session. */
static void connect_session(void)
{
    const struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION, .session = f.session};
    client_sim_open(&f.client, &f.node);
    assert_int_equal(client_sim_call(&f.client, &f.node, &hello), 0);
    assert_int_equal(field("resumed"), f.session != 0);
    assert_int_equal(field("rounds"), 1);
    assert_int_not_equal(field("session_id"), 0);
    if (f.session)
        assert_int_equal(field("session_id"), f.session_id);
    f.session = field("session");
    f.session_id = field("session_id");
}

static int begin(void **state)
{
    (void)state;
    loop_sim_begin();
    node_sim_init(&f.node, 1);
    node_sim_start(&f.node);
    f.session = 0;
    connect_session();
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

static void restart(void)
{
    node_sim_kill(&f.node, false);
    client_sim_close(&f.client);
    node_sim_start(&f.node);
    connect_session();
}

/* Sends the request with this message id. */
static int call(uint32_t id, const struct kv_request *request)
{
    f.client.id = id - 1;
    return client_sim_call(&f.client, &f.node, request);
}

static int64_t count(uint32_t id, uint32_t round)
{
    const struct kv_request request = {.op = KV_OP_INCR,
                                       .inode = kv_ref_key(bytes_of("n")),
                                       .delta = 1,
                                       .options = round ? KV_OPT_ROUND : 0,
                                       .round = round};
    assert_int_equal(call(id, &request), 0);
    return f.client.reply.integer;
}

static void a_retried_request_is_executed_once(void **state)
{
    (void)state;
    assert_int_equal(count(FIRST, 0), 1);
    assert_int_equal(count(FIRST, 0), 1);
    restart();
    assert_int_equal(count(FIRST, 0), 1);
    assert_int_equal(count(SECOND, 7), 2);
    restart();
    assert_int_equal(count(SECOND, 7), 2);
}

/* Reads have followed the write in its reply slot, but reads are not logged. */
static void a_new_write_with_a_reused_id_is_executed(void **state)
{
    (void)state;
    const struct kv_request get = request_get("n");
    assert_int_equal(count(FIRST, 0), 1);
    assert_int_equal(call(SECOND, &get), 0);
    restart();
    assert_int_equal(count(FIRST, 1), 2);
    restart();
    assert_int_equal(count(FIRST, 2), 3);
    assert_int_equal(count(FIRST, 2), 3);
}

/* Clients send both with small ids, in parallel with writes that have no reply yet. */
static void ping_and_claim_do_not_evict_a_cached_reply(void **state)
{
    (void)state;
    assert_int_equal(count(FIRST, 0), 1);
    assert_int_equal(call(SLOT, &(struct kv_request){.op = KV_OP_PING}), 0);
    assert_int_equal(count(FIRST, 0), 1);
    assert_int_equal(call(SLOT, &(struct kv_request){.op = KV_OP_CLAIM}), 0);
    assert_int_equal(count(FIRST, 0), 1);
}

static void a_log_with_two_writes_of_the_same_id_is_loaded(void **state)
{
    (void)state;
    const struct kv_request get = request_get("n");
    assert_int_equal(count(FIRST, 0), 1);
    assert_int_equal(call(SECOND, &get), 0);
    assert_int_equal(count(FIRST, 0), 2);
    restart();
    assert_int_equal(count(FIRST, 0), 2);
}

static void a_read_never_gets_the_cached_reply_of_a_write(void **state)
{
    (void)state;
    const struct kv_request get = request_get("n");
    assert_int_equal(count(FIRST, 0), 1);
    restart();
    assert_int_equal(call(FIRST, &get), 0);
    assert_true(bytes_equal(kv_reply_bytes(&f.client.reply), bytes_of("1")));
}

/* The client library never sends two changes with the same id and round in one slot. */
static void the_client_counts_wraps_of_its_message_ids(void **state)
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
        cmocka_unit_test_setup_teardown(a_retried_request_is_executed_once, begin, end),
        cmocka_unit_test_setup_teardown(a_new_write_with_a_reused_id_is_executed, begin, end),
        cmocka_unit_test_setup_teardown(ping_and_claim_do_not_evict_a_cached_reply, begin, end),
        cmocka_unit_test_setup_teardown(a_log_with_two_writes_of_the_same_id_is_loaded, begin, end),
        cmocka_unit_test_setup_teardown(a_read_never_gets_the_cached_reply_of_a_write, begin, end),
        cmocka_unit_test(the_client_counts_wraps_of_its_message_ids),
    };
    return cmocka_run_group_tests_name("reply_cache", tests, node_sim_setup_logging, NULL);
}
