#include "kvcore/resp/command.h"
#include "kvcore/resp/describe.h"
#include "kvcore/resp/reply.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#define BYTES(literal) bytes_make(literal, sizeof(literal) - 1)

/* Returns the reply to an inline command that the table alone can answer. It is valid until the next call. */
static const char *run(const char *line, bool is_sentinel)
{
    static struct buf out;
    struct resp_writer writer = {.out = &out, .version = 3};
    struct resp_command command;
    out.len = 0;
    assert_true(resp_decode(&(struct resp_decoder){0}, bytes_of(line), 1000, &command) > 0);
    const struct resp_spec *spec = resp_spec_resolve(command.args, command.count, is_sentinel, &writer);
    assert_true(!spec || resp_describe(&writer, spec, command.args, command.count, is_sentinel));
    resp_command_close(&command);
    assert_int_equal(resp_reply_scan(&(struct resp_reply_scanner){0}, buf_bytes(&out), out.len), out.len);
    buf_append(&out, "", 1);
    return out.data;
}

static void every_row_is_found_and_is_consistent(void **state)
{
    (void)state;
    for (const struct resp_spec *spec = resp_specs; spec < resp_specs + RESP_CMD_COUNT; spec++) {
        const char *bar = strchr(spec->name, '|');
        const struct resp_spec *found = resp_spec_find(bytes_make(spec->name, strcspn(spec->name, "|")));
        assert_non_null(found);
        assert_ptr_equal(bar ? resp_spec_find_subcommand(found, bytes_of(bar + 1)) : found, spec);
        int least = spec->arity < 0 ? -spec->arity : spec->arity;
        assert_true(spec->first_key < least + (spec->flags & RESP_SCRIPT ? 1 : 0) && spec->last_key < least);
        assert_int_equal(spec->first_key > 0, spec->key_step > 0);
        assert_false(spec->flags & RESP_READ && spec->flags & RESP_WRITE);
    }
}

static void unknown_commands_and_wrong_arities_get_the_errors_of_redis(void **state)
{
    (void)state;
    assert_string_equal(run("HSET a b\n", false),
                        "-ERR unknown command 'HSET', with args beginning with: 'a' 'b' \r\n");
    assert_string_equal(run("GeT\n", false), "-ERR wrong number of arguments for 'get' command\r\n");
    assert_string_equal(run("client no\n", false), "-ERR unknown subcommand 'no'. Try CLIENT HELP.\r\n");
    assert_string_equal(run("client ID 1\n", false), "-ERR wrong number of arguments for 'client|id' command\r\n");
    assert_string_equal(run("get a\n", true), "-ERR unknown command 'get', with args beginning with: 'a' \r\n");
}

static void command_describes_the_table(void **state)
{
    (void)state;
    assert_non_null(
        strstr(run("command\n", false), "$4\r\nmset\r\n:-3\r\n~2\r\n+write\r\n+denyoom\r\n:1\r\n:-1\r\n:2\r\n"));
    assert_null(strstr(run("command\n", true), "mset"));
    assert_non_null(strstr(run("command docs\n", false), "$5\r\ntoken\r\n$7\r\nKEEPTTL\r\n"));
    assert_non_null(strstr(run("command help\n", false), "+GETKEYS command [argument...]\r\n"));
    assert_string_equal(run("command info no\n", false), "*1\r\n_\r\n");
    assert_string_equal(run("command docs no\n", false), "%0\r\n");
    assert_string_equal(run("command getkeys mset a 1 b 2\n", false), "*2\r\n$1\r\na\r\n$1\r\nb\r\n");
    assert_string_equal(run("command getkeys memory usage k\n", false), "*1\r\n$1\r\nk\r\n");
    assert_string_equal(run("command getkeys ping\n", false), "-ERR The command has no key arguments\r\n");
    assert_string_equal(run("command list filterby pattern MSETN?\n", false), "*1\r\n$6\r\nmsetnx\r\n");
    assert_non_null(strstr(run("command list filterby aclcat transaction\n", false), "*5\r\n"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_row_is_found_and_is_consistent),
        cmocka_unit_test(unknown_commands_and_wrong_arities_get_the_errors_of_redis),
        cmocka_unit_test(command_describes_the_table),
    };
    return cmocka_run_group_tests_name("resp_spec", tests, NULL, NULL);
}
