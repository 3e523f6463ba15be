/* Tests Redis commands, transactions and scripts on values that are in the bucket, and in a full memory. */
#include "tests/support/tier_fixture.h"

static const char *redis(const char *text)
{
    struct kv_request request = resp_build(&builder, text);
    call(&request);
    return resp_reply_text(&builder, &clients[0].reply);
}

/* Leaves the keys a = 12345 and b = 678 in the bucket, and nothing in the object cache. */
static void put_cold_numbers(void)
{
    const char *const values[] = {"12345", "678"};
    for (unsigned i = 0; i < 2; i++) {
        MUST(SET, key("%c", 'a' + i), .value = value_of(0, 2 * OBJECT_BLOCK_BYTES));
        MUST(WRITE, key("%c", 'a' + i), .value = bytes_of(values[i]));
    }
    push_out();
    for (unsigned i = 0; i < 2; i++)
        MUST(SETATTR, key("%c", 'a' + i), .options = KV_OPT_SIZE, .size = strlen(values[i]));
    assert_int_equal(cold_bytes("a") + cold_bytes("b"), 8);
}

static void redis_commands_see_cold_values(void **state)
{
    static const char *const cases[][3] = {
        /* the request, its reply, and then the reply to GET a */
        {"MGET a b", "*2 $5 12345 $3 678", "$5 12345"},
        {"GETRANGE a 1 2", "$2 23", "$5 12345"},
        {"GETDEL a", "$5 12345", "$-1"},
        {"GETSET a x", "$5 12345", "$1 x"},
        {"GETEX a EX 100", "$5 12345", "$5 12345"},
        {"SET a x IFEQ 12345", "+OK", "$1 x"},
        {"SET a x IFEQ #5", "$-1", "$5 12345"},
        {"DELIFEQ a #5", ":0", "$5 12345"},
        {"INCR a", ":12346", "$5 12346"},
        {"INCRBYFLOAT a 0.5", "$7 12345.5", "$7 12345.5"},
        {"LCS a a", "$5 12345", "$5 12345"},
        {"COPY b a REPLACE", ":1", "$3 678"},
        {"EXEC;APPEND a 6;INCR a", "*2 :6 :123457", "$6 123457"},
        {"EXEC;INCR b;GET a", "*2 :679 $5 12345", "$5 12345"},
        {"EXEC;GET b;SET a x GET", "*2 $3 678 $5 12345", "$1 x"},
        {"EVAL redis.call('INCR',KEYS[2])return(redis.call('INCR',KEYS[1])) 2 a b", ":12346", "$5 12346"},
        {"EVAL return(redis.call('SET',KEYS[1],redis.pcall('GET',KEYS[2]))) 2 a b", "+OK", "$3 678"},
    };
    (void)state;
    cache.store.options.allows_scripts = true;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        put_cold_numbers();
        assert_string_equal(redis(cases[i][0]), cases[i][1]);
        assert_string_equal(redis("GET a"), cases[i][2]);
    }
}

static void a_transaction_or_script_waits_for_uploads_and_runs_once(void **state)
{
    static const char *const cases[][2] = {
        {"EXEC;INCR n;SET a #300000;SET b #300000", "*3 :1 +OK +OK"},
        {"EVAL redis.call('SET',KEYS[2],ARGV[1])return(redis.call('INCR',KEYS[1])) 2 n c #300000", ":2"},
        {"EVAL redis.pcall('SET',KEYS[2],ARGV[1])return(redis.call('INCR',KEYS[1])) 2 n e #300000", ":3"},
        {"EVAL redis.call('INCR',KEYS[1])return(redis.call('SET',KEYS[2],ARGV[1])) 2 n f #300000", "+OK"},
    };
    (void)state;
    cache.store.options.allows_scripts = true;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        unsigned count = fill_until_a_write_waits();
        sim.hangs[BUCKET_PUT] = false;
        assert_string_equal(redis(cases[i][0]), cases[i][1]);
        assert_int_equal(count_files("d", count), count);
        pass_ms(1000);
        while (count)
            MUST(UNLINK, key("d/%u", --count));
    }
    assert_string_equal(redis("GET n"), "$1 4");
    assert_string_equal(redis("EXISTS a b c e f"), ":5");
}

static void a_transaction_never_sees_zeros_after_its_first_write(void **state)
{
    (void)state;
    put_cold_numbers();
    assert_non_null(strstr(redis("EXEC;RENAME b a;INCR a"), "*2 +OK -ERR the value is in the bucket"));
    assert_string_equal(redis("GET a"), "$3 678");
}

static void redis_commands_change_nothing_after_a_failed_read(void **state)
{
    (void)state;
    put_cold_numbers();
    bucket_sim_fail(&sim, -ENODEV);
    uint64_t index = cache.store.state.index;
    const char *const commands[] = {"GETDEL a", "INCR a", "SET a x IFEQ #5", "GETEX a EX 1", "EXEC;GET a;DEL b"};
    for (size_t i = 0; i < sizeof commands / sizeof *commands; i++)
        assert_string_equal(redis(commands[i]), "EIO");
    assert_int_equal(cache.store.state.index, index);

    /* After a write, only the command that needs the value fails. */
    assert_non_null(strstr(redis("EXEC;SET c 1;GETDEL a;INCR c"), "*3 +OK -ERR the value is in the bucket"));
    assert_string_equal(redis("GET c"), "$1 2");
    assert_true(exists(key("a")));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TIER_TEST(redis_commands_see_cold_values),
        TIER_TEST(a_transaction_or_script_waits_for_uploads_and_runs_once),
        TIER_TEST(a_transaction_never_sees_zeros_after_its_first_write),
        TIER_TEST(redis_commands_change_nothing_after_a_failed_read),
    };
    return cmocka_run_group_tests_name("tier_redis", tests, NULL, NULL);
}
