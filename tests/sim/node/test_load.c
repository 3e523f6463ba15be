/* Tests that a start which is interrupted at any disk call leaves a directory from which the next start succeeds. */
#include "kvcore/persist/aof/segment.h"
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>

#include <cmocka.h>

static struct node_sim node;

static int call(struct kv_request request)
{
    struct client_sim client;
    client_sim_open(&client, &node);
    int rc = client_sim_call(&client, &node, &request);
    client_sim_close(&client);
    return rc;
}

/* Replaces the node's disk by a copy of `original`, cuts the power at the nth call of a start, and starts again.
 * Returns whether the first start made that many calls. */
static bool interrupt_start(const struct disk *original, uint64_t nth)
{
    struct errmsg errmsg;
    struct nodeconf conf;
    disk_free(node.disk);
    node.disk = disk_sim_clone(original);
    disk_sim_power_off(node.disk, nth);
    bool has_started = node_sim_try_start(&node, &errmsg) == 0, is_interrupted = disk_sim_is_off(node.disk);
    if (has_started) {
        node_sim_kill(&node, true);
        assert_int_equal(nodeconf_load(node.disk, &conf, NULL), 0);
    } else {
        disk_sim_power_on(node.disk);
    }
    node_sim_start(&node);
    return is_interrupted;
}

static void a_new_node_starts_only_once_its_identity_is_durable(void **state)
{
    (void)state;
    struct disk *empty = disk_sim_new(1);
    loop_sim_begin();
    node_sim_init(&node, 1);
    for (uint64_t nth = 1; interrupt_start(empty, nth); nth++) {
        assert_int_equal(call(request_set("key", bytes_of("x"), "synced")), 0);
        node_sim_stop(&node);
    }
    node_sim_stop(&node);
    node_sim_free(&node);
    disk_free(empty);
}

/* Leaves a torn record at the end of the first segment, and a node.conf that names the second. */
static void tear_first_segment(void)
{
    struct nodeconf conf;
    char name[LOG_NAME_BYTES];
    size_t len;
    node_sim_start(&node);
    assert_int_equal(call(request_set("kept", bytes_of("x"), "synced")), 0);
    assert_int_equal(call(request_set("torn", bytes_of("x"), NULL)), 0);
    assert_int_equal(aof_rotate(node.engine.writer.aof), 0);
    assert_int_equal(nodeconf_load(node.disk, &conf, NULL), 0);
    conf.last_segment = node.engine.store.state.index + 1;
    node_sim_kill(&node, false);
    assert_int_equal(nodeconf_save(node.disk, &conf), 0);
    segment_name(1, name);
    char *bytes = disk_sim_bytes(node.disk, name, &len), *key = memmem(bytes, len, "torn", 4);
    assert_non_null(key);
    memset(key, 0, len - (size_t)(key - bytes));
}

static void node_conf_never_names_a_segment_that_recovery_has_removed(void **state)
{
    (void)state;
    loop_sim_begin();
    node_sim_init(&node, 1);
    tear_first_segment();
    struct disk *torn = disk_sim_clone(node.disk);
    for (uint64_t nth = 1; interrupt_start(torn, nth); nth++) {
        assert_int_equal(call(request_get("kept")), 0);
        assert_int_equal(call(request_get("torn")), -ENOENT);
        node_sim_stop(&node);
    }
    node_sim_stop(&node);
    node_sim_free(&node);
    disk_free(torn);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_new_node_starts_only_once_its_identity_is_durable),
        cmocka_unit_test(node_conf_never_names_a_segment_that_recovery_has_removed),
    };
    return cmocka_run_group_tests(tests, node_sim_setup_logging, NULL);
}
