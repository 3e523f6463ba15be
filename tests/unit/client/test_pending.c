/* Tests which requests a client resends to a server that has restarted. */
#include "kvcore/base/error.h"
#include "kvcore/client/pending.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

/* Returns how many of a sent and an unsent request are left to send. */
static unsigned count_after_restart(enum kv_op op, bool is_mount)
{
    const struct kv_ref inode = kv_ref_id(40);
    const struct kv_request request = {.op = op, .inodes = &inode, .inode_count = 1};
    struct kv_call calls[2] = {0};
    struct pending_table table;
    struct pending_request *pending, ended;
    unsigned count = 0;
    pending_init(&table);
    table.resumable = true;
    assert_int_equal(pending_add(&table, &request, &calls[0], 0, &pending), 0);
    pending_mark_sent(&table, pending);
    pending_connection_lost(&table, 0, 0);
    assert_int_equal(pending_add(&table, &request, &calls[1], 0, &pending), 0);
    pending_server_restarted(&table, is_mount);
    pending_end_all(&table, -ECANCELED);
    while (pending_take_ended(&table, &ended))
        count += ended.code == -ECANCELED;
    pending_close(&table);
    return count;
}

static void only_a_mount_discards_its_releases_at_a_restart(void **state)
{
    (void)state;
    assert_int_equal(count_after_restart(KV_OP_RELEASE, true), 0);
    assert_int_equal(count_after_restart(KV_OP_RELEASE, false), 2);
}

static void only_a_mount_discards_an_unsent_keep_at_a_restart(void **state)
{
    (void)state;
    assert_int_equal(count_after_restart(KV_OP_KEEP, true), 0);
    assert_int_equal(count_after_restart(KV_OP_KEEP, false), 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(only_a_mount_discards_its_releases_at_a_restart),
                                       cmocka_unit_test(only_a_mount_discards_an_unsent_keep_at_a_restart)};
    return cmocka_run_group_tests_name("pending", tests, NULL, NULL);
}
