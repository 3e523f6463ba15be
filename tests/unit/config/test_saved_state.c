/* The text of the saved settings and users, and its place in the sentinels' register. */
#include "kvcore/auth/observation.h"
#include "kvcore/topology/register_value.h"
#include "kvcore/topology/saved_state.h"
#include "kvcore/topology/store_register.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>

#include <cmocka.h>

static void assert_text(struct buf *text, const char *expected)
{
    assert_int_equal(buf_append(text, "", 1), 0);
    assert_string_equal(text->data, expected);
    buf_close(text);
}

static void edit_replaces_and_removes_entries_by_kind_and_name(void **state)
{
    struct buf out = {0};
    (void)state;
    assert_int_equal(
        saved_state_edit(bytes_of("saved 1 4\nset save 60 5\nuser save x\nuser app y\nuser app2 z\nuser cut"),
                         bytes_of("set save 1 1\n-user app\n# comment\nset save 2 2\n"), 0xab, &out),
        0);
    assert_text(&out, "saved 00000000000000ab 5\nuser save x\nuser app2 z\nset save 2 2\n");
}

static void register_keeps_its_other_lines(void **state)
{
    struct buf out = {0};
    (void)state;
    assert_int_equal(store_register_set_saved(bytes_of("kvfs-store 1\nsaved 1 1\nuser a x\nremoved 5 c:1\nfuture 1\n"),
                                              bytes_of("saved 1 2\nset b 1\n"), &out),
                     0);
    assert_text(&out, "kvfs-store 1\nremoved 5 c:1\nfuture 1\nsaved 1 2\nset b 1\n");
    assert_int_equal(store_register_set_saved(bytes_of("a membership"), bytes_of("saved 1 2\n"), &out), -EPROTO);
}

static void copy_is_ahead_only_of_an_unused_register_or_its_own_past(void **state)
{
    const struct bytes copy = bytes_of("saved a 5\n");
    (void)state;
    assert_true(saved_state_is_ahead(copy, bytes_of("kvfs-store 1\nremoved 5 c:1\n"), 0xa));
    assert_true(saved_state_is_ahead(copy, bytes_of("saved a 4\n"), 0xa));
    assert_false(saved_state_is_ahead(copy, bytes_of("saved a 5\n"), 0xa));
    assert_false(saved_state_is_ahead(copy, bytes_of("saved b 1\n"), 0xb));
    assert_true(saved_state_is_ahead(copy, bytes_of("saved b 9\n"), 0xc)); /* left by a dissolved cluster */
    assert_true(saved_state_is_ahead(copy, bytes_of("saved 0 4\n"), 0));
    assert_false(saved_state_is_ahead(bytes_of(""), bytes_of(""), 0));
}

static void assert_selected(const char *copy, const char *stored, uint64_t cluster, bool knows_store,
                            const char *expected)
{
    struct buf out = {0};
    assert_int_equal(saved_state_select(bytes_of(copy), bytes_of(stored), cluster, knows_store, &out), 0);
    assert_text(&out, expected);
}

static void emptied_member_takes_no_users_until_it_knows_its_cluster(void **state)
{
    const char *stored = "kvfs-store 1\nsaved a 9\nset maxmemory 1gb\nuser old x\n", *settings = "set maxmemory 1gb\n";
    (void)state;
    assert_selected("", stored, 0, false, settings);
    assert_selected(settings, stored, 0xa, true, strchr(stored, '\n') + 1);
    assert_selected(settings, stored, 0xb, true, ""); /* the cluster a has been dissolved */
    assert_selected("saved b 1\nuser new y\n", stored, 0, false, "saved b 1\nuser new y\n");
}

static void late_reply_does_not_restore_a_removed_user(void **state)
{
    (void)state;
    assert_selected("saved a 5\n", "saved a 4\nuser old x\n", 0xa, true, "saved a 5\n");
}

static bool monitor_may_read(const char *name)
{
    struct register_request request = {0};
    struct buf bytes = {0};
    snprintf(request.name, sizeof request.name, "%s", name);
    assert_int_equal(register_request_encode(&bytes, &request), 0);
    bool matches = observation_matches(&(struct kv_request){.op = KV_OP_REGISTER, .value = buf_bytes(&bytes)});
    buf_close(&bytes);
    return matches;
}

static void monitor_cannot_read_password_hashes(void **state)
{
    (void)state;
    assert_true(monitor_may_read("shard-1"));
    assert_false(monitor_may_read(STORE_REGISTER));
    assert_false(monitor_may_read(STORE_REGISTER_PREFIX "00000000000000ab"));
    assert_false(observation_matches(&(struct kv_request){.op = KV_OP_CONFIG, .name = bytes_of("saved-get")}));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(edit_replaces_and_removes_entries_by_kind_and_name),
        cmocka_unit_test(register_keeps_its_other_lines),
        cmocka_unit_test(copy_is_ahead_only_of_an_unused_register_or_its_own_past),
        cmocka_unit_test(emptied_member_takes_no_users_until_it_knows_its_cluster),
        cmocka_unit_test(late_reply_does_not_restore_a_removed_user),
        cmocka_unit_test(monitor_cannot_read_password_hashes),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
