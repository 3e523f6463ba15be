/* A directory of a store that is mounted as if it were the whole store: its ids, and the events that a watcher gets. */
#include "fsd/request/subdir.h"
#include "kvcore/client/route/subtree_root.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

enum { PART = 77 };

static void root_and_directory_change_places_and_nothing_else_does(void **state)
{
    (void)state;
    assert_int_equal(subtree_root_swap(PART, 1), PART);
    assert_int_equal(subtree_root_swap(PART, PART), 1);
    assert_int_equal(subtree_root_swap(PART, 5), 5);
    assert_int_equal(subtree_root_swap(0, 1), 1);
    assert_int_equal(subtree_root_swap(0, 0), 0);
}

static void ids_are_swapped_on_the_way_to_the_server_and_back(void **state)
{
    (void)state;
    struct kv_request rename = {
        .op = KV_OP_RENAME, .inode = kv_ref_name(1, bytes_of("a")), .target = kv_ref_name(5, bytes_of("b"))};
    struct kv_request sent = subtree_root_request(PART, &rename);
    assert_int_equal(sent.inode.id, PART);
    assert_int_equal(sent.target.id, 5);
    struct kv_request statfs = {.op = KV_OP_STATFS};
    assert_int_equal(subtree_root_request(PART, &statfs).inode.id, 0);

    struct kv_attr touched[] = {{.id = PART}, {.id = 5}};
    struct kv_reply reply = {.kind = KV_REPLY_ATTR, .attr.id = PART, .post_op_attrs = touched, .post_op_count = 2};
    subtree_root_reply(PART, &reply);
    assert_int_equal(reply.attr.id, 1);
    assert_int_equal(touched[0].id, 1);
    assert_int_equal(touched[1].id, 5);
    struct kv_reply count = {.kind = KV_REPLY_UINT, .uint = PART};
    subtree_root_reply(PART, &count);
    assert_int_equal(count.uint, PART);

    struct kv_invalidation changes[] = {{.id = PART}, {.id = 5}};
    subtree_root_recall(PART, &(struct kv_recall){.invalidations = changes, .count = 2});
    assert_int_equal(changes[0].id, 1);
    assert_int_equal(changes[1].id, 5);
}

/* The event that a watcher of "jobs" gets for a change of `key` (and `to`): "WHAT KEY [TO]"; "": none. */
static const char *told(const char *what, const char *key, const char *to)
{
    static char text[256];
    struct event event = {.kind = bytes_of(what), .key = bytes_of(key)};
    if (to)
        event.to = bytes_of(to);
    if (!subdir_translate_event(bytes_of("jobs"), &event))
        return "";
    snprintf(text, sizeof text, "%.*s %.*s%s%.*s", (int)event.kind.len, event.kind.data, (int)event.key.len,
             event.key.data, event.to.data ? " " : "", (int)event.to.len, event.to.data ? event.to.data : "");
    return text;
}

static void watcher_hears_of_what_is_below_and_no_name_from_outside(void **state)
{
    (void)state;
    assert_string_equal(told("create", "jobs/a", NULL), "create a");
    assert_string_equal(told("attr", "jobs", NULL), "attr ");
    assert_string_equal(told("create", "jobsite/a", NULL), "");
    assert_string_equal(told("remove", "other", NULL), "");
    assert_string_equal(told("rename", "jobs/a", "jobs/b/c"), "rename a b/c");
    assert_string_equal(told("rename", "jobs/a", "other/a"), "remove a");
    assert_string_equal(told("rename", "other/a", "jobs/b"), "create b");
    assert_string_equal(told("exchange", "jobs/a", "other/a"), "create a");
    assert_string_equal(told("exchange", "other/a", "jobs/a"), "create a");
    assert_string_equal(told("rename", "above", "elsewhere"), "");
}

static void a_mount_of_the_whole_store_gets_events_unchanged(void **state)
{
    (void)state;
    struct event event = {.kind = bytes_of("rename"), .key = bytes_of("a/b"), .to = bytes_of("c")};
    assert_true(subdir_translate_event((struct bytes){0}, &event));
    assert_true(bytes_equal(event.key, bytes_of("a/b")) && bytes_equal(event.to, bytes_of("c")));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(root_and_directory_change_places_and_nothing_else_does),
        cmocka_unit_test(ids_are_swapped_on_the_way_to_the_server_and_back),
        cmocka_unit_test(watcher_hears_of_what_is_below_and_no_name_from_outside),
        cmocka_unit_test(a_mount_of_the_whole_store_gets_events_unchanged),
    };
    return cmocka_run_group_tests_name("fsd_part", tests, NULL, NULL);
}
