/* Tests what may happen beside a rename between shards, and while its target is away. */
#include "tests/unit/two_shards.h"

static void one_rename_moves_one_file_although_its_path_changes(void **state)
{
    struct pair *pair = *state;
    struct side *source = pair->sides;
    const struct kv_request rename = on_keys(KV_OP_RENAME, "m/current/f", "far");
    struct kv_request link = on_key(KV_OP_SYMLINK, "m/current");
    move_key(pair, "far");
    put(pair, "m/one/f", "first");
    put(pair, "m/two/f", "second");
    link.value = bytes_of("one");
    assert_int_equal(ask(pair, link), 0);
    run_at(source, rename);
    assert_int_equal(run_as(source, &source->peer, on_key(KV_OP_UNLINK, "m/current")), 0);
    run_at(source, rename); /* as the server does after any note */
    assert_true(pair->outcome.parks);
    link.value = bytes_of("two");
    assert_int_equal(run_as(source, &source->peer, link), 0);
    assert_int_equal(ask(pair, rename), 0);
    expect_contents(pair, "far", "first");
    expect_contents(pair, "m/two/f", "second");
}

/* --- sessions that come along --- */

static uint64_t field(const struct kv_reply *reply, const char *name)
{
    for (size_t i = 0; i < reply->count; i++)
        if (strcmp(reply->fields[i].name, name) == 0)
            return reply->fields[i].number;
    return 0;
}

/* The session 42 has a lock at the first shard, and has left the second. */
static struct side *leave_second(struct pair *pair)
{
    struct side *first = pair->sides, *second = first + 1;
    move_key(pair, "far");
    put(pair, "m/a", "x");
    put(pair, "m/b", "x");
    assert_int_equal(run_as(first, lasting_session(first, 42), on_key(KV_OP_LOCK, "m/a")), 0);
    store_session_leave(&second->store, lasting_session(second, 42));
    return second;
}

static void a_session_learns_of_its_lapse_although_it_has_come_along_since(void **state)
{
    struct pair *pair = *state;
    struct side *second = leave_second(pair);
    while (!store_next_lost(&second->store))
        pair->now_ms += 1000;
    assert_int_equal(ask(pair, on_keys(KV_OP_RENAME, "m/b", "far")), 0);
    lasting_session(second, 42);
    assert_int_equal(field(&pair->reply, "restarted"), 1);
}

static void a_forgotten_session_is_not_resumed_although_it_has_come_along_since(void **state)
{
    struct pair *pair = *state;
    struct side *second = leave_second(pair);
    for (; sessions_find(&second->store.state.sessions, 42); pair->now_ms += 1000)
        store_next_lost(&second->store);
    assert_int_equal(ask(pair, on_keys(KV_OP_RENAME, "m/b", "far")), 0);
    assert_non_null(sessions_find(&second->store.state.sessions, 42));
    lasting_session(second, 42);
    assert_int_equal(field(&pair->reply, "resumed"), 0);
}

static void a_holder_without_leases_has_time_to_find_its_lock_whatever_the_term(void **state)
{
    struct pair *pair = *state;
    struct sessions *sessions = &pair->sides[1].store.state.sessions;
    put(pair, "m", "x");
    assert_int_equal(run_as(pair->sides, lasting_session(pair->sides, 42), on_key(KV_OP_LOCK, "m")), 0);
    move_key(pair, "m");
    assert_null(sessions_next_over(sessions, pair->now_ms + 2 * CLIENT_MEMBERS_MS, LEASE_TERM_MS_MIN));
    assert_non_null(sessions_next_over(sessions, pair->now_ms + SESSION_ALONG_MS, LEASE_TERM_MS_MIN));
}

/* --- a target that is away --- */

static void expire_in(struct pair *pair, const char *key, int64_t ms)
{
    struct kv_request expire = on_key(KV_OP_EXPIRE, key);
    expire.ttl_ms = ms;
    assert_int_equal(ask(pair, expire), 0);
}

static void other_keys_expire_and_are_freed_meanwhile(void **state)
{
    struct pair *pair = *state;
    struct store *store = &pair->sides->store;
    move_key(pair, "far");
    put(pair, "m/a", "x");
    put(pair, "stays/a", "x");
    put(pair, "later", "x");
    expire_in(pair, "m/a", 100);
    expire_in(pair, "stays", 200);
    expire_in(pair, "later", 300);
    run_at(pair->sides, on_keys(KV_OP_RENAME, "m/a", "far"));
    pair->now_ms += 1000;
    assert_int_equal(store_expire(store, 100), 2);
    assert_int_equal(store_reap(store, 100), 2);
}

static uint64_t offered_bytes;

static int count_and_refuse(void *user, const struct map_shard *shard, struct bytes message, bool syncs, uint64_t tag)
{
    (void)user, (void)shard, (void)syncs, (void)tag;
    offered_bytes += message.len;
    return -ECONNREFUSED;
}

static void the_file_is_not_packed_again_and_again(void **state)
{
    static char data[1 << 20];
    struct pair *pair = *state;
    struct kv_request set = on_key(KV_OP_SET, "m/a");
    set.value = bytes_make(data, sizeof data);
    move_key(pair, "far");
    assert_int_equal(ask(pair, set), 0);
    pair->sides->io.carry = count_and_refuse;
    run_at(pair->sides, on_keys(KV_OP_RENAME, "m/a", "far"));
    for (int i = 0; i < 1000; i++)
        pair_step(pair);
    assert_in_range(offered_bytes, sizeof data, 2 * sizeof data);
    pair->sides->io.carry = side_carry;
    pair_settle(pair);
    assert_int_equal(attr_of(pair, "far").size, sizeof data);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        PAIR_TEST(one_rename_moves_one_file_although_its_path_changes),
        PAIR_TEST(a_session_learns_of_its_lapse_although_it_has_come_along_since),
        PAIR_TEST(a_forgotten_session_is_not_resumed_although_it_has_come_along_since),
        PAIR_TEST(a_holder_without_leases_has_time_to_find_its_lock_whatever_the_term),
        PAIR_TEST(other_keys_expire_and_are_freed_meanwhile),
        PAIR_TEST(the_file_is_not_packed_again_and_again),
    };
    return cmocka_run_group_tests_name("transfers", tests, NULL, NULL);
}
