/* Tests cross-shard renames with concurrent requests and with an unreachable target shard. */
#include "kvcore/resp/keymap.h"
#include "kvcore/store/ops/migrate_target.h"
#include "kvcore/store/session/role_change.h"
#include "kvcore/store/session/session_auth.h"
#include "tests/support/two_shards.h"

static void one_rename_moves_one_file_although_its_path_changes(void **state)
{
    struct pair *pair = *state;
    struct side *source = pair->sides;
    const struct kv_request rename = on_keys(KV_OP_RENAME, "m/current/f", "far");
    struct kv_request link = on_key(KV_OP_SYMLINK, "m/current");
    migrate_key(pair, "far");
    put(pair, "m/one/f", "first");
    put(pair, "m/two/f", "second");
    link.value = bytes_of("one");
    assert_int_equal(run_routed(pair, link), 0);
    run_at(source, rename);
    assert_int_equal(run_as(source, &source->peer, on_key(KV_OP_UNLINK, "m/current")), 0);
    run_at(source, rename); /* the server retries after every ownership record */
    assert_true(pair->outcome.parks);
    link.value = bytes_of("two");
    assert_int_equal(run_as(source, &source->peer, link), 0);
    assert_int_equal(run_routed(pair, rename), 0);
    expect_contents(pair, "far", "first");
    expect_contents(pair, "m/two/f", "second");
}

static struct kv_ref linked_file;

static void release_linked_file(struct side *target, struct buf *message)
{
    struct side *source = target->pair->sides;
    (void)message;
    run_as(source, &source->peer, (struct kv_request){.op = KV_OP_RELEASE, .inodes = &linked_file, .inode_count = 1});
    assert_null(tree_find(source->store.state.tree, linked_file.id));
}

static void link_of_a_file_that_is_released_meanwhile_has_a_valid_reply(void **state)
{
    struct pair *pair = *state;
    migrate_key(pair, "far");
    put(pair, "m/a", "x");
    assert_int_equal(run_as(pair->sides, &pair->sides->peer, on_key(KV_OP_TMPFILE, "m")), 0);
    linked_file = kv_ref_id(pair->reply.attr.id);
    const struct kv_request link = {.op = KV_OP_LINK, .inode = linked_file, .target = kv_ref_key(bytes_of("far"))};
    pair->on_message = release_linked_file;
    assert_int_equal(run_routed(pair, link), 0);
    assert_int_equal(pair->reply.attr.id, linked_file.id);
    assert_true(S_ISREG(pair->reply.attr.mode));
}

static void recreated_shard_does_not_match_its_old_commit_records(void **state)
{
    struct pair *pair = *state;
    struct side *second = &pair->sides[1];
    migrate_key(pair, "far");
    for (int i = 0; i < 50; i++)
        put(pair, "far", "first");
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "far", "m")), 0);
    migrate_key(pair, "far");
    side_close(second);
    side_open(second, pair, 11, 0);
    pair_publish_map(pair);
    migrate_key(pair, "far");
    second->store.state.ownership.version_offset = 0; /* as if the slot came from a third shard with few writes */
    put(pair, "far", "second");
    uint64_t before = second->store.state.index;
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "far", "m")), 0);
    /* one intent and its completion, so none was rejected as stale */
    assert_int_equal(second->store.state.index, before + 2);
    expect_contents(pair, "m", "second");
}

static void replacement_shard_does_not_reuse_the_ids_of_a_lost_shard(void **state)
{
    struct pair *pair = *state;
    uint64_t shared = tree_next_sequence(pair->sides[0].store.state.tree);
    migrate_key(pair, "far");
    uint64_t lost = tree_next_sequence(pair->sides[1].store.state.tree);
    assert_true(lost > shared + 1000000);

    side_close(pair->sides + 1); /* lose the second shard and replace it */
    side_open(pair->sides + 1, pair, 11, 0);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        pair->map->owners[slot] = 1;
    pair->map->version++;
    pair_publish_map(pair);
    migrate_key(pair, "far");
    uint64_t replacement = tree_next_sequence(pair->sides[1].store.state.tree);
    assert_true(replacement > lost + 1000000 || replacement + 1000000 < lost);
}

/* --- session handoff --- */

static uint64_t field(const struct kv_reply *reply, const char *name)
{
    for (size_t i = 0; i < reply->count; i++)
        if (strcmp(reply->fields[i].name, name) == 0)
            return reply->fields[i].number;
    return 0;
}

/* Gives session 42 a lock on the first shard and disconnects it from the second, which is returned. */
static struct side *disconnect_from_second(struct pair *pair)
{
    struct side *first = pair->sides, *second = first + 1;
    migrate_key(pair, "far");
    put(pair, "m/a", "x");
    put(pair, "m/b", "x");
    assert_int_equal(run_as(first, resumable_session(first, 42), on_key(KV_OP_LOCK, "m/a")), 0);
    store_session_disconnect(&second->store, resumable_session(second, 42));
    return second;
}

static void lock_handoff_does_not_hide_a_sessions_expiry(void **state)
{
    struct pair *pair = *state;
    struct side *second = disconnect_from_second(pair);
    while (!store_next_session_to_close(&second->store))
        pair->now_ms += 1000;
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "m/b", "far")), 0);
    resumable_session(second, 42);
    assert_int_equal(field(&pair->reply, "restarted"), 1);
}

static void lock_handoff_does_not_make_a_dropped_session_resumable(void **state)
{
    struct pair *pair = *state;
    struct side *second = disconnect_from_second(pair);
    for (; sessions_find(&second->store.state.sessions, 42); pair->now_ms += 1000)
        store_next_session_to_close(&second->store);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "m/b", "far")), 0);
    assert_non_null(sessions_find(&second->store.state.sessions, 42));
    resumable_session(second, 42);
    assert_int_equal(field(&pair->reply, "resumed"), 0);
}

static void new_primary_does_not_reuse_the_id_of_a_dropped_session(void **state)
{
    struct pair *pair = *state;
    struct side *second = disconnect_from_second(pair);
    uint64_t dropped = sessions_find(&second->store.state.sessions, 42)->session.id;
    for (; sessions_find(&second->store.state.sessions, 42); pair->now_ms += 1000)
        store_next_session_to_close(&second->store);
    store_become_replica(&second->store, NULL);
    second->store.next_session = dropped - 1; /* as on another member, which has had fewer connections */
    store_become_primary(&second->store);
    resumable_session(second, 42);
    assert_true(field(&pair->reply, "session_id") > dropped);
}

static void primaries_that_start_at_the_same_time_assign_different_session_ids(void **state)
{
    struct store *store = &disconnect_from_second(*state)->store;
    uint64_t last_ids[2];
    for (size_t i = 0; i < 2; i++) {
        store_become_replica(store, NULL);
        store->next_session = 0;
        store_become_primary(store);
        last_ids[i] = store->next_session;
    }
    assert_int_not_equal(last_ids[0], last_ids[1]);
}

static void migrated_lock_outlasts_even_the_shortest_lease(void **state)
{
    struct pair *pair = *state;
    struct sessions *sessions = &pair->sides[1].store.state.sessions;
    put(pair, "m", "x");
    assert_int_equal(run_as(pair->sides, resumable_session(pair->sides, 42), on_key(KV_OP_LOCK, "m")), 0);
    migrate_key(pair, "m");
    assert_null(sessions_next_timed_out(sessions, pair->now_ms + 2 * CLIENT_MEMBERS_MS, LEASE_MS_MIN));
    assert_non_null(sessions_next_timed_out(sessions, pair->now_ms + SESSION_MIGRATED_MS, LEASE_MS_MIN));
}

/* --- unreachable target --- */

static void expire_in(struct pair *pair, const char *key, int64_t ms)
{
    struct kv_request expire = on_key(KV_OP_EXPIRE, key);
    expire.ttl_ms = ms;
    assert_int_equal(run_routed(pair, expire), 0);
}

static void other_keys_expire_while_a_rename_is_stalled(void **state)
{
    struct pair *pair = *state;
    struct store *store = &pair->sides->store;
    migrate_key(pair, "far");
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

static int count_and_fail(void *user, const struct map_shard *shard, struct bytes message, bool syncs, uint64_t tag)
{
    (void)user, (void)shard, (void)syncs, (void)tag;
    offered_bytes += message.len;
    return -ECONNREFUSED;
}

static void retries_do_not_reencode_the_whole_file(void **state)
{
    static char data[1 << 20];
    struct pair *pair = *state;
    struct kv_request set = on_key(KV_OP_SET, "m/a");
    set.value = bytes_make(data, sizeof data);
    migrate_key(pair, "far");
    assert_int_equal(run_routed(pair, set), 0);
    pair->sides->io.send = count_and_fail;
    run_at(pair->sides, on_keys(KV_OP_RENAME, "m/a", "far"));
    for (int i = 0; i < 1000; i++)
        pair_step(pair);
    assert_in_range(offered_bytes, 1, sizeof data / 4);
    pair->sides->io.send = side_send;
    pair_run_until_idle(pair);
    assert_int_equal(attr_of(pair, "far").size, sizeof data);
}

/* --- large files --- */

enum { LONG_BYTES = 3000000 };

static char long_value[LONG_BYTES];

/* Starts renaming a large file, and returns its id once the target has part of it. */
static uint64_t begin_long_rename(struct pair *pair)
{
    struct kv_request set = on_key(KV_OP_SET, "m");
    for (size_t i = 0; i < LONG_BYTES; i++)
        long_value[i] = (char)(i % 251);
    set.value = bytes_make(long_value, LONG_BYTES);
    put(pair, "far", "old");
    migrate_key(pair, "far");
    assert_int_equal(run_routed(pair, set), 0);
    uint64_t id = attr_of(pair, "m").id;
    run_at(pair->sides, on_keys(KV_OP_RENAME, "m", "far"));
    for (int i = 0; i < 3; i++)
        pair_step(pair);
    assert_non_null(tree_find(pair->sides[1].store.state.tree, id));
    return id;
}

static void large_file_is_visible_only_when_complete_even_after_failover(void **state)
{
    struct pair *pair = *state;
    struct side *target = &pair->sides[1];
    size_t released = 0, at = 0;
    uint64_t id = begin_long_rename(pair);
    assert_int_equal(run_at(target, (struct kv_request){.op = KV_OP_GET, .inode = kv_ref_id(id)}), -ESTALE);
    expect_contents(pair, "far", "old");
    store_release_orphans(&target->store, SIZE_MAX, &released);
    assert_int_equal(released, 0);
    shard_runtime_reset(&target->store.runtime);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "m", "far")), 0);
    assert_int_equal(run_routed(pair, on_key(KV_OP_GET, "far")), 0);
    assert_int_equal(pair->reply.bytes, LONG_BYTES);
    for (size_t i = 0; i < pair->reply.count; at += pair->reply.pieces[i++].len)
        assert_memory_equal(pair->reply.pieces[i].data, long_value + at, pair->reply.pieces[i].len);
    assert_int_equal(target->store.state.ownership.incoming_count, 0);
}

static void full_target_discards_the_partial_file(void **state)
{
    struct pair *pair = *state;
    struct store *target = &pair->sides[1].store;
    uint64_t id = begin_long_rename(pair);
    target->options.memory_bytes_max = store_used(target);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "m", "far")), -ENOSPC);
    assert_null(tree_find(target->state.tree, id));
    assert_int_equal(attr_of(pair, "m").size, LONG_BYTES);
    expect_contents(pair, "far", "old");
}

static void partial_file_times_out_and_the_rename_restarts(void **state)
{
    struct pair *pair = *state;
    struct side *target = &pair->sides[1];
    uint64_t id = begin_long_rename(pair);
    for (int seconds = 0; seconds < 40; seconds++, pair->now_ms += 1000) /* the source is stalled */
        side_step(target, pair->sides);
    assert_null(tree_find(target->store.state.tree, id));
    assert_int_equal(target->store.state.ownership.incoming_count, 0);
    expect_contents(pair, "far", "old");
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "m", "far")), 0);
    assert_int_equal(attr_of(pair, "far").size, LONG_BYTES);
}

static bool waits(struct pair *pair, struct kv_request request)
{
    request.options |= request.op == KV_OP_LS ? KV_OPT_MAP : 0;
    request.map_version = pair->map->version;
    int rc = run_as(pair->sides, &pair->sides->peer, request);
    assert_int_equal(rc, pair->outcome.parks ? KV_BUSY : 0);
    return pair->outcome.parks;
}

static bool has_sent_last(const struct side *side)
{
    struct migrate_request request;
    return side->tag && migrate_request_decode(buf_bytes(&side->message), &request) == 0 &&
           request.kind == MIGRATE_FILE && !request.next;
}

static void large_file_stays_readable_until_its_last_piece_is_sent(void **state)
{
    struct pair *pair = *state;
    begin_long_rename(pair);
    assert_false(waits(pair, on_key(KV_OP_LS, "")));
    assert_false(waits(pair, on_key(KV_OP_GET, "m")));
    assert_true(waits(pair, on_key(KV_OP_APPEND, "m")));
    assert_true(waits(pair, on_key(KV_OP_LOCK, "m")));
    for (int left = 100; !has_sent_last(pair->sides); pair_step(pair))
        assert_true(--left);
    assert_true(waits(pair, on_key(KV_OP_LS, "")));
    assert_true(waits(pair, on_key(KV_OP_GET, "m")));
}

static void last_piece_waits_for_leases_granted_during_the_rename(void **state)
{
    struct pair *pair = *state;
    struct side *source = pair->sides;
    struct lease_client *mount = &source->peer.lease_client;
    struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_id(begin_long_rename(pair)), .options = KV_OPT_LEASE};
    struct coherence coherence;
    assert_int_equal(coherence_init(&coherence, 10000, 1, &source->clock), 0);
    source->store.coherence = &coherence;
    assert_int_equal(coherence_join(&coherence, mount), 0);
    assert_false(waits(pair, stat));
    assert_true(pair->reply.attr.leased);
    for (int i = 0; i < 100; i++, pair_step(pair))
        assert_false(has_sent_last(source));
    assert_true(waits(pair, stat));
    coherence_leave(&coherence, mount);
    for (struct wait *wait; (wait = waits_next_ready(&coherence.waits));)
        wait_free(wait);
    pair_run_until_idle(pair);
    source->store.coherence = NULL;
    coherence_close(&coherence);
}

/* The rename's reply would not wait for a second recall. */
static void source_directory_is_not_leased_after_the_last_piece_is_sent(void **state)
{
    struct pair *pair = *state;
    struct side *source = pair->sides;
    struct coherence coherence;
    migrate_key(pair, "far");
    put(pair, "m/a", "value");
    struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_id(attr_of(pair, "m").id), .options = KV_OPT_LEASE};
    run_at(source, on_keys(KV_OP_RENAME, "m/a", "far"));
    for (int left = 100; !has_sent_last(source); pair_step(pair))
        assert_true(--left);
    assert_int_equal(coherence_init(&coherence, 10000, 1, &source->clock), 0);
    source->store.coherence = &coherence;
    assert_int_equal(coherence_join(&coherence, &source->peer.lease_client), 0);
    assert_false(waits(pair, stat));
    bool is_leased = pair->reply.attr.leased;
    coherence_leave(&coherence, &source->peer.lease_client);
    source->store.coherence = NULL;
    coherence_close(&coherence);
    assert_false(is_leased);
}

static void a_new_primary_assumes_that_the_last_piece_was_sent(void **state)
{
    struct pair *pair = *state;
    begin_long_rename(pair);
    shard_runtime_reset(&pair->sides->store.runtime);
    assert_true(waits(pair, on_key(KV_OP_LS, "")));
    assert_true(waits(pair, on_key(KV_OP_GET, "m")));
}

static void file_expiring_in_flight_does_not_reappear_on_a_slower_clock(void **state)
{
    struct pair *pair = *state;
    struct kv_request set = on_key(KV_OP_SET, "m");
    set.value = bytes_make(long_value, LONG_BYTES);
    pair->sides[1].store.expiry_clock.offset_ns =
        pair->sides->store.expiry_clock.offset_ns - MIGRATE_CLOCK_TOLERANCE_NS * 9 / 10;
    migrate_key(pair, "far");
    assert_int_equal(run_routed(pair, set), 0);
    expire_in(pair, "m", 10);
    run_at(pair->sides, on_keys(KV_OP_RENAME, "m", "far"));
    pair_step(pair);
    pair->now_ms += 10;
    assert_true(waits(pair, on_key(KV_OP_GET, "m"))); /* ENOENT would imply that the rename has committed */
    pair_run_until_idle(pair);
    assert_int_equal(run_routed(pair, on_key(KV_OP_GET, "far")), -ENOENT);
}

static void file_in_flight_does_not_appear_to_expire_with_its_directory(void **state)
{
    struct pair *pair = *state;
    struct kv_request by_name = {.op = KV_OP_STAT};
    migrate_key(pair, "far");
    put(pair, "m/f", "new");
    by_name.inode = kv_ref_name(attr_of(pair, "m").id, bytes_of("f"));
    expire_in(pair, "m", 10);
    run_at(pair->sides, on_keys(KV_OP_RENAME, "m/f", "far"));
    pair->now_ms += 10;
    for (size_t due = 1, round = 0; round < 2; round++, due = 0) { /* before the directory is detached, and after */
        assert_true(waits(pair, on_key(KV_OP_GET, "m/f")));
        assert_true(waits(pair, by_name));
        assert_int_equal(run_as(pair->sides, &pair->sides->peer, on_key(KV_OP_GET, "m/other")), -ENOENT);
        assert_int_equal(store_expire(&pair->sides->store, 10), due);
    }
    pair_run_until_idle(pair);
    assert_int_equal(run_routed(pair, on_key(KV_OP_GET, "m/f")), -ENOENT);
    assert_int_equal(attr_of(pair, "far").size, 3);
}

static int run_to_end(struct side *side, struct session *session, struct kv_request request)
{
    int rc = run_as(side, session, request);
    if (!side->pair->outcome.parks)
        return rc;
    pair_run_until_idle(side->pair);
    return run_as(side, session, request);
}

static void hidden_target_is_indistinguishable_from_a_missing_one(void **state)
{
    struct pair *pair = *state;
    struct side *side = pair->sides;
    struct grant grant = {.permission = PERM_WRITE, .prefix = bytes_of("mine")};
    const struct user user = {.name = "al", .permissions = {.grants = &grant, .count = 1}};
    struct session session;
    char text[ERROR_TEXT_BYTES];
    migrate_key(pair, "far");
    put(pair, "mine/f", "v");
    put(pair, "hidden/f", "v");
    uint64_t hidden = attr_of(pair, "hidden/f").id, missing = attr_of(pair, "hidden").id;
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "hidden/f", "kept")), 0);
    assert_int_equal(run_routed(pair, on_key(KV_OP_RMDIR, "hidden")), 0);
    store_session_begin(&side->store, &session);
    store_session_login(&side->store, &session, &user);
    for (uint32_t shard = 1; shard <= 2; shard++) {
        struct kv_request rename = on_key(KV_OP_RENAME, "mine/f");
        rename.options = KV_OPT_SHARD;
        rename.shard = shard;
        rename.target = kv_ref_name(missing, bytes_of("x"));
        assert_int_equal(run_to_end(side, &session, rename), -ESTALE);
        strcpy(text, pair->reply.text);
        rename.target.id = hidden;
        assert_int_equal(run_to_end(side, &session, rename), -ESTALE);
        assert_string_equal(pair->reply.text, text);
    }
    store_session_end(&side->store, &session);
}

static void owning_shard_checks_permissions_using_all_hard_links(void **state)
{
    struct pair *pair = *state;
    struct grant grants[] = {{.permission = PERM_READ, .prefix = bytes_of("{far}r")},
                             {.permission = PERM_WRITE, .prefix = bytes_of("{far}w")}};
    const struct user user = {.name = "al", .permissions = {.grants = grants, .count = 2}};
    const struct kv_request write = {
        .op = KV_OP_WRITE, .inode = kv_ref_name(ROOT_ID, bytes_of("{far}r")), .value = bytes_of("w")};
    put(pair, "{far}r", "v");
    assert_int_equal(run_routed(pair, on_keys(KV_OP_LINK, "{far}r", "{far}w")), 0);
    migrate_key(pair, "{far}r");
    for (struct side *side = pair->sides; side < pair->sides + 2; side++) {
        struct session session;
        store_session_begin(&side->store, &session);
        store_session_login(&side->store, &session, &user);
        assert_int_equal(run_as(side, &session, write), side == pair->sides ? KV_MOVED : 0);
        store_session_end(&side->store, &session);
    }
}

static void unknown_target_shard_triggers_a_slot_map_refresh(void **state)
{
    struct pair *pair = *state;
    struct side *side = pair->sides;
    struct kv_request rename = on_key(KV_OP_RENAME, "m");
    put(pair, "far/f", "v");
    put(pair, "m", "v");
    migrate_key(pair, "far");
    pair->map->version++;
    assert_int_equal(slot_map_add(pair->map, "c:3"), 3);
    rename.options = KV_OPT_SHARD;
    rename.shard = 3;
    rename.target = kv_ref_name(attr_of(pair, "far").id, bytes_of("x"));
    assert_int_equal(run_at(side, rename), KV_MOVED);
    assert_int_equal(pair->reply.routing_version, pair->map->version - 1);
    for (int ms = 0; ms < MIGRATOR_READ_MS / 10; ms++)
        pair_step(pair);
    run_at(side, rename);
    assert_true(pair->outcome.parks);
    assert_int_equal(side->store.state.ownership.intents[0].to, 3);
}

static void invalid_cross_shard_requests_fail_as_on_one_shard(void **state)
{
    struct pair *pair = *state;
    migrate_key(pair, "far");
    put(pair, "m/a", "x");
    struct kv_request rename = on_keys(KV_OP_RENAME, "m/a", "far");
    rename.options = KV_OPT_EXCHANGE | KV_OPT_NOREPLACE;
    assert_int_equal(run_routed(pair, rename), -EINVAL);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_LINK, "m", "far")), -EPERM);

    rename.options = 0;
    rename.inode = kv_ref_id(attr_of(pair, "m/a").id);
    assert_int_equal(run_routed(pair, rename), -EINVAL);

    rename = on_keys(KV_OP_RENAME, "m", "far");
    rename.options = KV_OPT_KIND;
    rename.name = bytes_of("file");
    assert_int_equal(run_routed(pair, rename), -EISDIR);
    rename.name = bytes_of("dir");
    assert_int_equal(run_routed(pair, rename), -EINVAL);
    expect_contents(pair, "m/a", "x");
}

static void resent_cross_shard_rename_gets_its_cached_reply(void **state)
{
    struct pair *pair = *state;
    struct side *source = pair->sides;
    const struct kv_request rename = on_keys(KV_OP_RENAME, "m/a", "far");
    migrate_key(pair, "far");
    put(pair, "m/a", "first");
    struct session *session = resumable_session(source, 42);
    session->message = 0x10000;
    run_as(source, session, rename);
    assert_true(pair->outcome.parks);
    pair_run_until_idle(pair);

    put(pair, "m/a", "second");
    assert_int_equal(run_as(source, session, rename), 0);
    assert_true(pair->outcome.replayed.len > 0);
    expect_contents(pair, "far", "first");
    expect_contents(pair, "m/a", "second");
}

static int transient_xattr(struct pair *pair, enum kv_op op, const char *dir)
{
    struct kv_request request = on_key(op, dir);
    request.name = bytes_of(XATTR_TRANSIENT);
    request.value = bytes_of(op == KV_OP_SETXATTR ? "1" : "");
    return run_routed(pair, request);
}

static void transient_directory_stays_only_if_a_mount_has_moved_its_last_file(void **state)
{
    struct pair *pair = *state;
    struct kv_request rename = on_keys(KV_OP_RENAME, "m/dir/a", "far");
    migrate_key(pair, "far");
    for (int is_by_mount = 0; is_by_mount < 2; is_by_mount++) {
        put(pair, "m/dir/a", "x");
        assert_int_equal(transient_xattr(pair, KV_OP_SETXATTR, "m/dir"), 0);
        rename.options = is_by_mount ? KV_OPT_HOLD : 0;
        assert_int_equal(run_routed(pair, rename), 0);
        assert_int_equal(transient_xattr(pair, KV_OP_GETXATTR, "m/dir"), is_by_mount ? -ENODATA : 0);
    }
}

static void renamed_directory_is_no_longer_transient(void **state)
{
    struct pair *pair = *state;
    migrate_key(pair, "far");
    put(pair, "m/dir/a", "x");
    assert_int_equal(transient_xattr(pair, KV_OP_SETXATTR, "m/dir"), 0);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "m/dir", "far")), 0);
    assert_int_equal(transient_xattr(pair, KV_OP_GETXATTR, "far"), -ENODATA);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        PAIR_TEST(one_rename_moves_one_file_although_its_path_changes),
        PAIR_TEST(link_of_a_file_that_is_released_meanwhile_has_a_valid_reply),
        PAIR_TEST(recreated_shard_does_not_match_its_old_commit_records),
        PAIR_TEST(replacement_shard_does_not_reuse_the_ids_of_a_lost_shard),
        PAIR_TEST(lock_handoff_does_not_hide_a_sessions_expiry),
        PAIR_TEST(lock_handoff_does_not_make_a_dropped_session_resumable),
        PAIR_TEST(new_primary_does_not_reuse_the_id_of_a_dropped_session),
        PAIR_TEST(primaries_that_start_at_the_same_time_assign_different_session_ids),
        PAIR_TEST(migrated_lock_outlasts_even_the_shortest_lease),
        PAIR_TEST(other_keys_expire_while_a_rename_is_stalled),
        PAIR_TEST(retries_do_not_reencode_the_whole_file),
        PAIR_TEST(large_file_is_visible_only_when_complete_even_after_failover),
        PAIR_TEST(full_target_discards_the_partial_file),
        PAIR_TEST(partial_file_times_out_and_the_rename_restarts),
        PAIR_TEST(file_in_flight_does_not_appear_to_expire_with_its_directory),
        PAIR_TEST(large_file_stays_readable_until_its_last_piece_is_sent),
        PAIR_TEST(last_piece_waits_for_leases_granted_during_the_rename),
        PAIR_TEST(source_directory_is_not_leased_after_the_last_piece_is_sent),
        PAIR_TEST(a_new_primary_assumes_that_the_last_piece_was_sent),
        PAIR_TEST(file_expiring_in_flight_does_not_reappear_on_a_slower_clock),
        PAIR_TEST(hidden_target_is_indistinguishable_from_a_missing_one),
        PAIR_TEST(owning_shard_checks_permissions_using_all_hard_links),
        PAIR_TEST(unknown_target_shard_triggers_a_slot_map_refresh),
        PAIR_TEST(invalid_cross_shard_requests_fail_as_on_one_shard),
        PAIR_TEST(resent_cross_shard_rename_gets_its_cached_reply),
        PAIR_TEST(transient_directory_stays_only_if_a_mount_has_moved_its_last_file),
        PAIR_TEST(renamed_directory_is_no_longer_transient),
    };
    return cmocka_run_group_tests_name("cross_shard_rename", tests, NULL, NULL);
}
