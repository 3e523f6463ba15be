/* Tests permissions and leases on a shard that has one part of the spread directory "d", but not its name. */
#include "kvcore/topology/slot_map.h"
#include "tests/support/authz_fixture.h"

#define RUN(session, name, ...) env_run(&env, session, (struct kv_request){.op = KV_OP_##name, __VA_ARGS__})
#define WITH_MAP                .options = KV_OPT_MAP, .map_version = map->version

enum { RANGE = 100 }; /* of two slots: "d" has the first, and "a" the second */

static struct authz_env env;
static struct slot_map *map;
static uint64_t dir_id;

static void publish_map(void)
{
    struct buf bytes = {0};
    map->version++;
    assert_int_equal(slot_map_encode(&bytes, map), 0);
    assert_int_equal(RUN(env.root, JOIN, .options = KV_OPT_SHARD, .shard = 1, .value = buf_bytes(&bytes)), 0);
    buf_close(&bytes);
}

static int setup(void **state)
{
    (void)state;
    env_open(&env);
    env_set_users(&env, "al write=d/a write=d/d\nbo write=other");
    assert_int_equal(RUN(env.root, SET, .inode = key_ref("d/a/f")), 0);
    assert_int_equal(RUN(env.root, SET, .inode = key_ref("d/{a}hidden")), 0);
    dir_id = env_id(&env, "d");
    map = slot_map_new(7);
    assert_true(slot_map_add(map, "a:1") == 1 && slot_map_add(map, "b:2") == 2);
    assert_int_equal(slot_map_spread(map, &(struct spread_dir){bytes_of("d"), dir_id, RANGE, 2}), 0);
    publish_map();
    map->owners[key_slot(bytes_of("d"))] = map->owners[RANGE] = 2;
    publish_map();
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    env_close(&env);
    slot_map_free(map);
    return 0;
}

static void permissions_apply_to_a_copy(void **state)
{
    struct session *al = env_login(&env, "al"), *bo = env_login(&env, "bo");
    const struct kv_ref refs[] = {key_ref("d"), kv_ref_id(dir_id), kv_ref_name(ROOT_ID, bytes_of("d"))};
    (void)state;
    for (size_t i = 0; i < 3; i++) {
        assert_int_equal(RUN(al, LS, .inode = refs[i], WITH_MAP), 0);
        assert_true(env.reply.count == 1 && bytes_equal(env.reply.entries[0].name, bytes_of("a")));
        assert_int_equal(RUN(al, SETATTR, .inode = refs[i], WITH_MAP), -EACCES);
        assert_int_equal(RUN(bo, LS, .inode = refs[i], WITH_MAP), refs[i].kind == KV_REF_ID ? -ESTALE : -EACCES);
    }
    assert_int_equal(RUN(al, STAT, .inode = kv_ref_name(dir_id, bytes_of("a"))), 0);
    assert_int_equal(RUN(al, STAT, .inode = kv_ref_name(dir_id, bytes_of("{a}hidden"))), -EACCES);
    assert_int_equal(RUN(al, MKDIR, .inode = kv_ref_name(dir_id, bytes_of("d"))), KV_MOVED);
    assert_int_equal(RUN(al, PIN, .inode = key_ref("d/a"), WITH_MAP), -EACCES);
}

static void shard_without_a_copy_redirects_a_user(void **state)
{
    struct session *al = env_login(&env, "al");
    (void)state;
    map->owners[RANGE + 1] = 2;
    publish_map();
    assert_int_equal(RUN(al, STAT, .inode = kv_ref_name(dir_id, bytes_of("a"))), KV_MOVED);
    assert_int_equal(RUN(al, LS, .inode = kv_ref_id(dir_id), WITH_MAP), KV_MOVED);
}

static void lease_on_a_copy_is_recalled_when_the_shard_gains_slots(void **state)
{
    struct session *mount = env_mount(&env, NULL, 0);
    struct buf messages = {0};
    (void)state;
    assert_int_equal(RUN(mount, STAT, .inode = kv_ref_id(dir_id), WITH_MAP), 0);
    assert_true(env.reply.attr.leased && leases_has(&env.coherence.leases, dir_id));
    map->owners[RANGE] = 1;
    publish_map();
    env_deliver(&env, mount, &messages);
    assert_false(leases_has(&env.coherence.leases, dir_id));
    buf_close(&messages);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(permissions_apply_to_a_copy),
        TEST(shard_without_a_copy_redirects_a_user),
        TEST(lease_on_a_copy_is_recalled_when_the_shard_gains_slots),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
