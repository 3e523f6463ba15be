/* Tests how a subdirectory mount translates inode ids and watch events. */
#include "fsd/state/subdir.h"
#include "kvcore/client/route/subtree_root.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

enum { SUBDIR = 77 };

static void only_the_root_and_subdirectory_ids_are_swapped(void **state)
{
    (void)state;
    assert_int_equal(subtree_root_swap(SUBDIR, 1), SUBDIR);
    assert_int_equal(subtree_root_swap(SUBDIR, SUBDIR), 1);
    assert_int_equal(subtree_root_swap(SUBDIR, 5), 5);
    assert_int_equal(subtree_root_swap(0, 1), 1);
    assert_int_equal(subtree_root_swap(0, 0), 0);
}

static void ids_are_swapped_in_requests_replies_and_recalls(void **state)
{
    (void)state;
    struct kv_request rename = {
        .op = KV_OP_RENAME, .inode = kv_ref_name(1, bytes_of("a")), .target = kv_ref_name(5, bytes_of("b"))};
    struct kv_request sent = subtree_root_request(SUBDIR, &rename);
    assert_int_equal(sent.inode.id, SUBDIR);
    assert_int_equal(sent.target.id, 5);
    struct kv_request statfs = {.op = KV_OP_STATFS};
    assert_int_equal(subtree_root_request(SUBDIR, &statfs).inode.id, 0);

    struct kv_attr post_op_attrs[] = {{.id = SUBDIR}, {.id = 5}};
    struct kv_reply reply = {
        .kind = KV_REPLY_ATTR, .attr.id = SUBDIR, .post_op_attrs = post_op_attrs, .post_op_count = 2};
    subtree_root_reply(SUBDIR, &reply);
    assert_int_equal(reply.attr.id, 1);
    assert_int_equal(post_op_attrs[0].id, 1);
    assert_int_equal(post_op_attrs[1].id, 5);
    struct kv_reply count = {.kind = KV_REPLY_UINT, .uint = SUBDIR};
    subtree_root_reply(SUBDIR, &count);
    assert_int_equal(count.uint, SUBDIR);

    struct kv_invalidation invalidations[] = {{.id = SUBDIR}, {.id = 5}};
    subtree_root_recall(SUBDIR, &(struct kv_recall){.invalidations = invalidations, .count = 2});
    assert_int_equal(invalidations[0].id, 1);
    assert_int_equal(invalidations[1].id, 5);
}

/* Translates an event for a mount of the directory "jobs". Returns "KIND KEY [TO]", or "" if the event is filtered
 * out. */
static const char *translate(const char *kind, const char *key, const char *to)
{
    static char text[256];
    struct event event = {.kind = bytes_of(kind), .key = bytes_of(key)};
    if (to)
        event.to = bytes_of(to);
    if (!subdir_translate_event(bytes_of("jobs"), &event))
        return "";
    snprintf(text, sizeof text, "%.*s %.*s%s%.*s", (int)event.kind.len, event.kind.data, (int)event.key.len,
             event.key.data, event.to.data ? " " : "", (int)event.to.len, event.to.data ? event.to.data : "");
    return text;
}

static void watcher_sees_no_names_outside_the_subdirectory(void **state)
{
    (void)state;
    assert_string_equal(translate("create", "jobs/a", NULL), "create a");
    assert_string_equal(translate("attr", "jobs", NULL), "attr ");
    assert_string_equal(translate("create", "jobsite/a", NULL), "");
    assert_string_equal(translate("remove", "other", NULL), "");
    assert_string_equal(translate("rename", "jobs/a", "jobs/b/c"), "rename a b/c");
    assert_string_equal(translate("rename", "jobs/a", "other/a"), "remove a");
    assert_string_equal(translate("rename", "other/a", "jobs/b"), "create b");
    assert_string_equal(translate("exchange", "jobs/a", "other/a"), "create a");
    assert_string_equal(translate("exchange", "other/a", "jobs/a"), "create a");
    assert_string_equal(translate("rename", "above", "elsewhere"), "");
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
        cmocka_unit_test(only_the_root_and_subdirectory_ids_are_swapped),
        cmocka_unit_test(ids_are_swapped_in_requests_replies_and_recalls),
        cmocka_unit_test(watcher_sees_no_names_outside_the_subdirectory),
        cmocka_unit_test(a_mount_of_the_whole_store_gets_events_unchanged),
    };
    return cmocka_run_group_tests_name("fsd_subdir", tests, NULL, NULL);
}
