/* Tests the router against scripted shards. */
#include "kvcore/client/route/session_mux.h"
#include "tests/unit/client/fake_shards.h"
#include "tests/unit/client/memory_log.h"

#include "tests/support/rng.h"

/* --- redirects --- */

static void request_connects_only_to_its_own_shard(void **state)
{
    (void)state;
    start_router(7, false);
    struct result *get = submit((struct kv_request){.op = KV_OP_GET, .inode = key_at(2)});
    assert_queues(0, 1, 0);
    send_reply(2, KV_OP_GET, (struct kv_reply){.error = -ENOENT});
    expect_result(get, -ENOENT);
    assert_true(!sim.fakes[1].shard && !sim.fakes[3].shard);
}

/* Shards learn of a migration late. Each replies in order, at its own rate. */
static void writes_to_a_migrating_key_execute_once_and_in_order(void **state)
{
    struct rng rng = rng_start("order");
    int64_t submitted = 0, done = 0;
    uint16_t owner = 1;
    bool owner_has_map = true;
    (void)state;
    start_router(7, false);
    while (done < 3000) {
        int shard = 1 + (int)rng_below(&rng, SHARDS);
        uint64_t roll = rng_below(&rng, 40);
        if (roll < 6 && submitted - done < 50) {
            submit((struct kv_request){.op = KV_OP_INCR, .inode = key_at(1), .delta = submitted++});
        } else if (roll == 6 && !sim.fakes[shard].count && shard != owner) {
            migrate_key(key_at(1), owner = (uint16_t)shard);
            router_refresh(sim.router, sim.map->version);
            owner_has_map = false;
        } else if (roll < 12) {
            owner_has_map = true;
        } else if (sim.fakes[shard].count && shard == owner && owner_has_map) {
            assert_int_equal(next_at(shard, KV_OP_INCR)->request.delta, done++);
            send_reply(shard, KV_OP_INCR, OK);
        } else if (sim.fakes[shard].count) {
            send_reply(shard, KV_OP_INCR, MOVED);
        }
        advance(roll == 7);
    }
}

static void redirects_back_off_and_do_not_extend_the_deadline(void **state)
{
    int attempts = 0;
    (void)state;
    start_router(7, false);
    struct result *set = submit((struct kv_request){.op = KV_OP_SET, .inode = key_at(1)});
    for (int ms = 0; ms < TIMEOUT_MS; ms++) {
        assert_false(set->done);
        for (; sim.fakes[1].count; attempts++)
            send_reply(1, KV_OP_SET, MOVED);
        advance(1);
    }
    expect_result(set, -ETIMEDOUT);
    assert_in_range(attempts, 50, 100);
}

static void withdrawn_lock_request_is_not_redirected(void **state)
{
    (void)state;
    start_router(7, false);
    struct result *lock = submit((struct kv_request){.op = KV_OP_LOCK, .options = KV_OPT_WAIT, .inode = key_at(1)});
    advance(2 * TIMEOUT_MS);
    assert_false(lock->done);
    backend_withdraw(router_backend(sim.router), &lock->call);
    migrate_key(key_at(1), 2);
    send_reply(1, KV_OP_LOCK, MOVED);
    advance(100);
    expect_result(lock, -EINTR);
    assert_queues(0, 0, 0);
}

static void interrupted_write_is_uncertain_if_one_shard_has_applied_it(void **state)
{
    (void)state;
    start_router(7, false);
    const struct kv_ref keys[] = {key_at(1), key_at(2)};
    struct result *del = submit((struct kv_request){.op = KV_OP_DEL, .inodes = keys, .inode_count = 2});
    send_reply(1, KV_OP_DEL, OK);
    send_reply(2, KV_OP_DEL, MOVED);
    backend_cancel(router_backend(sim.router), &del->call, -EINTR);
    advance(1);
    expect_result(del, KV_UNCERTAIN);
}

static void remove_third_shard(void)
{
    for (unsigned slot = 2; slot < SLOTS; slot += SHARDS)
        sim.map->owners[slot] = 1;
    assert_int_equal(slot_map_remove(sim.map, 3), 0);
    sim.map->version++;
}

static void only_unsent_requests_are_rerouted_from_a_removed_shard(void **state)
{
    (void)state;
    start_router(7, false);
    struct result *sent = submit((struct kv_request){.op = KV_OP_INCR, .inode = key_at(3), .delta = 1});
    take_down(3);
    struct result *unsent = submit((struct kv_request){.op = KV_OP_INCR, .inode = key_at(3), .delta = 2});
    remove_third_shard();
    advance(1500 + CLIENT_REMOVED_MS);
    expect_result(sent, KV_UNCERTAIN);
    assert_int_equal(next_at(1, KV_OP_INCR)->request.delta, 2);
    send_reply(1, KV_OP_INCR, OK);
    expect_result(unsent, 0);
    assert_true(sim.fakes[3].closed);
}

static void removed_shard_that_reconnects_in_time_completes_its_write(void **state)
{
    (void)state;
    start_router(7, false);
    struct result *sent = submit((struct kv_request){.op = KV_OP_INCR, .inode = key_at(3), .delta = 1});
    take_down(3);
    remove_third_shard();
    router_set_map(sim.router, slot_map_next(sim.map));
    advance(CLIENT_REMOVED_MS - 1);
    assert_false(sent->done);
    sim.fakes[3].down = false;
    router_shard_up(sim.fakes[3].shard);
    advance(100);
    send_reply(3, KV_OP_INCR, OK);
    expect_result(sent, 0);
    assert_queues(0, 0, 0);
}

static void unsent_write_is_rerouted_even_if_its_old_shard_reconnects(void **state)
{
    (void)state;
    start_router(7, false);
    submit((struct kv_request){.op = KV_OP_GET, .inode = key_at(3)});
    send_reply(3, KV_OP_GET, OK);
    take_down(3);
    struct result *unsent = submit((struct kv_request){.op = KV_OP_INCR, .inode = key_at(3), .delta = 1});
    migrate_key(key_at(3), 1);
    router_set_map(sim.router, slot_map_next(sim.map));
    assert_int_equal(next_at(3, KV_OP_INCR)->cancelled, KV_MOVED);
    sim.fakes[3].down = false; /* before the backend has reported the cancellation */
    router_shard_up(sim.fakes[3].shard);
    advance(0);
    send_reply(1, KV_OP_INCR, OK);
    expect_result(unsent, 0);
}

static void symlink_redirects_are_limited(void **state)
{
    (void)state;
    start_router(7, false);
    struct result *get = submit((struct kv_request){.op = KV_OP_GET, .inode = key_at(1)});
    for (unsigned i = 0; i <= SYMLINK_DEPTH_MAX; i++)
        send_reply(1 + i % 2, KV_OP_GET,
                   (struct kv_reply){.error = KV_DETOUR, .routing_version = 1, .primary = key_at(2 - i % 2).name});
    expect_result(get, -ELOOP);
}

/* --- multi-key requests --- */

static void reply_with_names(int shard)
{
    const struct queued_request queued = *next_at(shard, KV_OP_MGET);
    struct kv_entry entries[KEYS_MAX];
    for (size_t i = 0; i < queued.request.inode_count; i++)
        entries[i] = (struct kv_entry){.name = bytes_of(queued.names[i]), .present = true};
    send_reply(shard, KV_OP_MGET, (struct kv_reply){.entries = entries, .count = queued.request.inode_count});
}

static void mget_keeps_its_order_when_a_subrequest_is_split_again(void **state)
{
    const struct kv_ref migrating = kv_ref_key(bytes_of("x"));
    int from = 1 + (int)(key_slot(migrating.name) % SHARDS), to = from % SHARDS + 1;
    const struct kv_ref keys[] = {key_at(3), migrating, key_at(1), key_at(2), key_at(3), migrating};
    (void)state;
    start_router(7, false);
    struct result *mget = submit((struct kv_request){.op = KV_OP_MGET, .inodes = keys, .inode_count = 6});
    assert_queues(1, 1, 1);
    migrate_key(migrating, (uint16_t)to);
    send_reply(from, KV_OP_MGET, (struct kv_reply){.error = KV_CROSSSLOT, .routing_version = sim.map->version});
    for (int shard = 1; shard <= SHARDS; shard++)
        while (sim.fakes[shard].count)
            reply_with_names(shard);
    assert_int_equal(expect_result(mget, 0)->count, 6);
    for (size_t i = 0; i < 6; i++)
        assert_true(bytes_equal(mget->copy.reply.entries[i].name, keys[i].name));
}

static void mset_across_shards_requires_split_which_is_not_forwarded(void **state)
{
    const struct kv_ref keys[] = {key_at(1), key_at(2)};
    const struct bytes values[2] = {0};
    struct kv_request request = {.op = KV_OP_MSET, .inodes = keys, .values = values, .inode_count = 2};
    (void)state;
    start_router(7, false);
    struct result *mset = submit(request);
    send_reply(1, KV_OP_MSET, (struct kv_reply){.error = KV_CROSSSLOT, .routing_version = sim.map->version});
    assert_non_null(strstr(expect_result(mset, KV_CROSSSLOT)->text, "--split"));
    request.options = KV_OPT_SPLIT;
    mset = submit(request);
    assert_int_equal(next_at(1, KV_OP_MSET)->request.options, 0);
    send_reply(1, KV_OP_MSET, (struct kv_reply){.error = -ENOSPC});
    assert_false(mset->done);
    send_reply(2, KV_OP_MSET, OK);
    expect_result(mset, -ENOSPC);
}

/* --- ids --- */

static void id_is_located_once_even_if_another_shard_is_down(void **state)
{
    const struct kv_request read = {.op = KV_OP_READ, .inode = kv_ref_id(id_at(1))};
    (void)state;
    start_router(7, true);
    take_down(2);
    struct result *first = submit(read);
    send_reply(1, KV_OP_READ, STALE(1));
    send_reply(3, KV_OP_STAT, (struct kv_reply){.attr.id = id_at(1)});
    send_reply(3, KV_OP_READ, OK);
    expect_result(first, 0);
    submit(read);
    next_at(3, KV_OP_READ);
    assert_int_equal(sim.fakes[1].count, 0);
}

static void id_is_stale_after_two_rounds_without_imports(void **state)
{
    (void)state;
    start_router(7, false);
    struct result *read = submit((struct kv_request){.op = KV_OP_READ, .inode = kv_ref_id(id_at(1))});
    send_reply(1, KV_OP_READ, STALE(1));
    for (int round = 0; round < 3; round++)
        for (int shard = 1; shard <= SHARDS; shard++) {
            assert_false(read->done);
            send_reply(shard, KV_OP_STAT, STALE(shard == 2 && round ? 2 : 1));
        }
    assert_int_equal(expect_result(read, -ESTALE)->routing_version, 0);
}

static void rename_carries_the_shard_of_its_target_directory(void **state)
{
    (void)state;
    start_router(7, false);
    submit((struct kv_request){.op = KV_OP_RENAME, .inode = key_at(1), .target = kv_ref_name(id_at(2), bytes_of("n"))});
    assert_int_equal(next_at(1, KV_OP_RENAME)->request.shard, 2);
    send_reply(1, KV_OP_RENAME, STALE(1));
    send_reply(3, KV_OP_STAT, (struct kv_reply){.attr.id = id_at(2)});
    assert_int_equal(next_at(1, KV_OP_RENAME)->request.shard, 3);
    assert_true(next_at(1, KV_OP_RENAME)->request.options & KV_OPT_SHARD);
}

/* --- root directory --- */

enum { NAMES = 400 };

/* Name i is "n" followed by i, and has the cookie 3 + i / 2. Pages have a random length. */
static void reply_with_page(int shard, const uint8_t *holders, struct rng *rng)
{
    static char names[NAMES][NAME_BYTES];
    static struct kv_entry entries[NAMES];
    const struct queued_request queued = sim.fakes[shard].queue[0];
    size_t count = 0, limit = 1 + rng_below(rng, queued.request.limit);
    for (unsigned i = 0; i < NAMES; i++) {
        snprintf(names[i], NAME_BYTES, "n%03u", i);
        bool is_after =
            queued.request.op == KV_OP_LS ? strcmp(names[i], queued.after) > 0 : 3 + i / 2 > queued.request.cookie;
        bool has_same_cookie = queued.request.op == KV_OP_READDIR && count && entries[count - 1].cookie == 3 + i / 2;
        if (holders[i] >> shard & 1 && is_after && (count < limit || has_same_cookie))
            entries[count++] = (struct kv_entry){.name = bytes_of(names[i]), .cookie = 3 + i / 2};
    }
    send_reply(shard, queued.request.op, (struct kv_reply){.entries = entries, .count = count});
}

static void list_against_model(enum kv_op op, struct rng *rng)
{
    uint8_t holders[NAMES]; /* a bit for each node that has the name */
    char expected[NAMES * 4 + 1] = "", listed[NAMES * 4 * SHARDS + 1] = "", name[NAME_BYTES];
    struct kv_request request = {.op = op, .options = KV_OPT_LIMIT, .limit = 1 + (uint32_t)rng_below(rng, 100)};
    unsigned sparseness = 1 + (unsigned)rng_below(rng, 20), found = 0, wanted = 0;
    for (unsigned i = 0; i < NAMES; i++) {
        snprintf(name, sizeof name, "n%03u", i);
        unsigned owner = 1u << sim.map->owners[key_slot(bytes_of(name))];
        holders[i] = (uint8_t)((rng_next(rng) & ~owner) | (rng_below(rng, sparseness) ? 0 : owner));
        wanted += (holders[i] & owner) != 0;
        if (holders[i] & owner)
            strcat(expected, name);
    }
    for (;;) {
        struct result *page = submit(request);
        for (int shard = 1; !page->done; shard = shard % SHARDS + 1)
            if (sim.fakes[shard].count)
                reply_with_page(shard, holders, rng);
        const struct kv_reply *reply = expect_result(page, 0);
        if (!reply->count)
            break;
        assert_true(op == KV_OP_READDIR || reply->count <= request.limit);
        for (size_t i = 0; i < reply->count; i++, found++) {
            copy_name(name, reply->entries[i].name);
            assert_true(strstr(expected, name) && !strstr(listed, name));
            strcat(listed, name);
        }
        request.options |= op == KV_OP_LS ? KV_OPT_AFTER : 0;
        request.after = bytes_of(name);
        request.cookie = reply->entries[reply->count - 1].cookie;
    }
    assert_int_equal(found, wanted);
    if (op == KV_OP_LS)
        assert_string_equal(listed, expected);
}

static void root_lists_each_name_once_and_only_from_its_owner(void **state)
{
    struct rng rng = rng_start("listing");
    (void)state;
    start_router(0, false);
    for (int i = 0; i < 20; i++)
        list_against_model(i % 2 ? KV_OP_LS : KV_OP_READDIR, &rng);
}

static struct kv_attr root_part(int shard, uint64_t version, int64_t mtime_ns)
{
    return (struct kv_attr){.id = ROOT_ID,
                            .version = version,
                            .mode = S_IFDIR | (uint32_t)shard,
                            .nlink = 3,
                            .mtime_ns = mtime_ns,
                            .leased = true};
}

static struct result *stat_root(void)
{
    return submit((struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(ROOT_ID)});
}

static struct kv_attr load_root(void)
{
    struct result *stat = stat_root();
    for (int shard = SHARDS; shard >= 1; shard--)
        send_reply(shard, KV_OP_STAT, (struct kv_reply){.attr = root_part(shard, 1, 1000 * shard)});
    return expect_result(stat, 0)->attr;
}

static void write_on_a_shard_with_a_slow_clock_advances_the_merged_root(void **state)
{
    struct kv_attr post_op_attr = root_part(2, 2, 2500);
    (void)state;
    start_router(7, true);
    struct kv_attr root = load_root();
    assert_true(root.leased && root.mode == (S_IFDIR | 1) && root.nlink == 5 && root.mtime_ns == 3000);
    struct result *create =
        submit((struct kv_request){.op = KV_OP_CREATE, .options = KV_OPT_LEASE, .inode = key_at(2)});
    send_reply(2, KV_OP_CREATE,
               (struct kv_reply){
                   .attr.id = id_at(2), .has_post_op = true, .post_op_attrs = &post_op_attr, .post_op_count = 1});
    assert_true(create->post_op_attr.leased && create->post_op_attr.mode == root.mode &&
                create->post_op_attr.nlink == 5);
    assert_true(create->post_op_attr.version > root.version && create->post_op_attr.mtime_ns > root.mtime_ns);
    recall(3, 1, ROOT_ID);
    stat_root();
    assert_queues(0, 0, 1);
}

static void unresponsive_shard_delays_the_root_only_once(void **state)
{
    (void)state;
    start_router(7, true);
    load_root();
    recall(1, 1, ROOT_ID);
    struct result *stat = stat_root();
    assert_false(stat->done);
    advance(500);
    assert_false(expect_result(stat, 0)->attr.leased);
    assert_int_equal(expect_result(stat_root(), 0)->attr.mode, S_IFDIR | 1);
    send_reply(1, KV_OP_STAT, (struct kv_reply){.attr = root_part(1, 2, 5000)});
    assert_true(expect_result(stat_root(), 0)->attr.leased);
}

static void recall_during_the_wait_for_an_unresponsive_shard_does_not_prolong_it(void **state)
{
    (void)state;
    start_router(7, true);
    load_root();
    recall(1, 1, ROOT_ID);
    struct result *stat = stat_root();
    recall(2, 1, ROOT_ID);
    recall(3, 1, ROOT_ID);
    advance(500);
    send_reply(2, KV_OP_STAT, (struct kv_reply){.attr = root_part(2, 2, 5000)});
    send_reply(3, KV_OP_STAT, (struct kv_reply){.attr = root_part(3, 2, 5000)});
    assert_false(expect_result(stat, 0)->attr.leased);
}

static void requests_that_lock_the_root_time_out_when_a_shard_is_down(void **state)
{
    const struct kv_request lookup = {.op = KV_OP_STAT, .inode = kv_ref_name(ROOT_ID, key_at(2).name)};
    (void)state;
    start_router(7, true);
    take_down(2);
    struct result *first_lookup = submit(lookup),
                  *read = submit((struct kv_request){.op = KV_OP_READ, .inode = kv_ref_id(id_at(2))});
    advance(ROOT_WAIT_MS - 1);
    assert_false(first_lookup->done);
    advance(1);
    assert_non_null(strstr(expect_result(first_lookup, -ETIMEDOUT)->text, "shard 2"));
    expect_result(submit(lookup), -ETIMEDOUT);
    expect_result(submit((struct kv_request){.op = KV_OP_READDIR}), -ETIMEDOUT);
    assert_false(read->done);
}

static void recall_during_a_root_listing_drops_its_leases(void **state)
{
    const struct kv_entry entry = {.name = key_at(1).name, .cookie = 9, .attr = {.id = id_at(1), .leased = true}};
    (void)state;
    start_router(7, true);
    struct result *page = submit((struct kv_request){.op = KV_OP_READDIR});
    send_reply(1, KV_OP_READDIR, (struct kv_reply){.entries = &entry, .count = 1});
    recall(1, 1, id_at(1));
    send_reply(2, KV_OP_READDIR, OK);
    send_reply(3, KV_OP_READDIR, OK);
    assert_false(expect_result(page, 0)->entries[0].attr.leased);
}

static void statfs_uses_the_last_values_of_an_unresponsive_shard(void **state)
{
    const struct kv_field total = {.name = "bytes_total", .number = 100};
    const struct kv_reply usage = {.fields = &total, .count = 1};
    (void)state;
    start_router(7, true);
    router_shard_up(sim.fakes[3].shard);
    advance(1);
    send_reply(3, KV_OP_STATFS, usage);
    struct result *statfs = submit((struct kv_request){.op = KV_OP_STATFS});
    send_reply(1, KV_OP_STATFS, usage);
    send_reply(2, KV_OP_STATFS, usage);
    advance(1000);
    assert_int_equal(expect_result(statfs, 0)->fields[0].number, 300);
}

/* --- sessions --- */

static void recalls_are_acknowledged_with_the_sequence_number_of_each_shard(void **state)
{
    (void)state;
    start_router(7, true);
    recall(1, 40, 5);
    uint64_t second = recall(2, 3, 5), third = recall(1, 41, 5);
    router_recalled(sim.router, second);
    assert_true(sim.fakes[1].acknowledged == 40 && sim.fakes[2].acknowledged == 3);
    router_recalled(sim.router, third);
    assert_true(sim.fakes[1].acknowledged == 41 && sim.fakes[3].acknowledged == 0);
}

static void inode_is_held_and_released_on_the_shard_that_sent_the_inuse_query(void **state)
{
    const uint64_t id = id_at(1), other = id + 1;
    const struct kv_ref ref = kv_ref_id(id);
    (void)state;
    start_router(7, true);
    router_inuse_query(sim.fakes[3].shard, &(struct kv_inuse_query){8, &id, 1});
    uint64_t number = router_inuse_query(sim.fakes[2].shard, &(struct kv_inuse_query){2, &other, 1});
    expect_result(submit((struct kv_request){.op = KV_OP_KEEP, .ticket = number, .inodes = &ref, .inode_count = 1}), 0);
    assert_true(next_at(2, KV_OP_KEEP)->request.ticket == 2 && next_at(2, KV_OP_KEEP)->request.inode_count == 0);
    assert_true(next_at(3, KV_OP_KEEP)->request.ticket == 8 && next_at(3, KV_OP_KEEP)->first_id == id);
    send_reply(3, KV_OP_KEEP, OK);
    expect_result(submit((struct kv_request){.op = KV_OP_RELEASE, .inodes = &ref, .inode_count = 1}), 0);
    send_reply(3, KV_OP_RELEASE, (struct kv_reply){.error = -ENOSPC});
    advance(200);
    assert_int_equal(next_at(3, KV_OP_RELEASE)->first_id, id);
    assert_queues(0, 1, 1);
}

static void release(uint64_t id)
{
    const struct kv_ref ref = kv_ref_id(id);
    expect_result(submit((struct kv_request){.op = KV_OP_RELEASE, .inodes = &ref, .inode_count = 1}), 0);
}

/* The release could end the hold that the mount reclaims for the same file. */
static void failed_release_is_not_repeated_after_a_failover(void **state)
{
    (void)state;
    start_router(7, true);
    router_late_reply(sim.fakes[3].shard, KV_OP_TMPFILE,
                      &(struct kv_reply){.kind = KV_REPLY_ATTR, .attr.id = id_at(1)});
    release(id_at(1));
    send_reply(3, KV_OP_RELEASE, (struct kv_reply){.error = -EIO});
    router_shard_restarted(sim.fakes[3].shard);
    advance(200);
    assert_queues(0, 0, 0);
}

static void inode_that_is_held_at_two_shards_is_released_only_by_the_caller(void **state)
{
    const uint64_t id = id_at(1);
    (void)state;
    start_router(7, true);
    router_late_reply(sim.fakes[3].shard, KV_OP_TMPFILE, &(struct kv_reply){.kind = KV_REPLY_ATTR, .attr.id = id});
    router_late_reply(sim.fakes[2].shard, KV_OP_UNLINK, &(struct kv_reply){.kind = KV_REPLY_UINT, .uint = id});
    assert_queues(0, 0, 0);
    release(id);
    assert_int_equal(next_at(2, KV_OP_RELEASE)->first_id, id);
    assert_int_equal(next_at(3, KV_OP_RELEASE)->first_id, id);
}

static void one_release_ends_one_hold_of_a_client_that_is_no_mount(void **state)
{
    const uint64_t id = id_at(1);
    (void)state;
    start_router(7, false);
    router_connect_all(sim.router);
    router_late_reply(sim.fakes[3].shard, KV_OP_TMPFILE, &(struct kv_reply){.kind = KV_REPLY_ATTR, .attr.id = id});
    router_late_reply(sim.fakes[2].shard, KV_OP_UNLINK, &(struct kv_reply){.kind = KV_REPLY_UINT, .uint = id});
    release(id);
    assert_queues(0, 0, 1);
    release(id);
    assert_queues(0, 1, 1);
    assert_int_equal(next_at(2, KV_OP_RELEASE)->first_id, id);
}

static void successor_inherits_holds_and_repeats_unfinished_releases(void **state)
{
    static struct buf records;
    static struct resume_log log;
    const uint64_t released = id_at(1), unfinished = released + 1, held = released + 2, unknown = released + 3;
    log = memory_log(&records, 1);
    start_router(7, true);
    session_mux_set_log(sim.router, &log);
    for (uint64_t id = released; id <= held; id++)
        router_late_reply(sim.fakes[3].shard, KV_OP_TMPFILE, &(struct kv_reply){.kind = KV_REPLY_ATTR, .attr.id = id});
    release(released);
    send_reply(3, KV_OP_RELEASE, OK);
    release(unfinished);
    teardown(state);

    start_router(7, true);
    struct bytes left = buf_bytes(&records);
    for (struct resume_record record; resume_log_next(&left, &record);)
        session_mux_replay(sim.router, &record);
    session_mux_set_log(sim.router, &log);
    assert_int_equal(next_at(3, KV_OP_RELEASE)->request.inode_count, 1);
    assert_int_equal(next_at(3, KV_OP_RELEASE)->first_id, unfinished);
    release(held);
    assert_queues(1, 1, 2);
    release(unknown);
    assert_queues(2, 2, 3);
    buf_close(&records);
}

static void inode_is_reclaimed_only_on_the_shard_that_will_release_it(void **state)
{
    const uint64_t id = id_at(1), unknown = id + 1;
    struct kv_ref inodes[] = {kv_ref_id(id), kv_ref_id(unknown)};
    (void)state;
    start_router(7, false);
    router_connect_all(sim.router);
    router_late_reply(sim.fakes[3].shard, KV_OP_TMPFILE, &(struct kv_reply){.kind = KV_REPLY_ATTR, .attr.id = id});
    assert_int_equal(router_filter_reclaim(sim.fakes[3].shard, inodes, 2), 2);
    assert_int_equal(router_filter_reclaim(sim.fakes[1].shard, inodes, 2), 1);
    assert_int_equal(inodes[0].id, unknown);
}

static void mount_reclaims_an_inode_that_has_migrated_since_its_hold(void **state)
{
    struct kv_ref inode = kv_ref_id(id_at(1));
    (void)state;
    start_router(7, true);
    router_late_reply(sim.fakes[3].shard, KV_OP_TMPFILE,
                      &(struct kv_reply){.kind = KV_REPLY_ATTR, .attr.id = inode.id});
    assert_int_equal(router_filter_reclaim(sim.fakes[1].shard, &inode, 1), 1);
}

static void node_identity_must_match_the_slot_map(void **state)
{
    (void)state;
    start_router(7, true);
    const struct router_shard *shard = sim.fakes[2].shard;
    assert_true(router_shard_accepts(shard, &(struct router_identity){7, 1, 2}, false));
    assert_false(router_shard_accepts(shard, &(struct router_identity){7, 1, 3}, true));
    assert_false(router_shard_accepts(shard, &(struct router_identity){8, 1, 2}, true));
    assert_false(router_shard_accepts(shard, &(struct router_identity){0}, true));
}

static void free_completes_each_call_once(void **state)
{
    (void)state;
    start_router(7, false);
    struct result *listing = submit((struct kv_request){.op = KV_OP_LS});
    struct result *set = submit((struct kv_request){.op = KV_OP_SET, .inode = key_at(1)});
    router_free(sim.router);
    sim.router = NULL;
    expect_result(listing, -ECANCELED);
    expect_result(set, -ECANCELED);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_teardown(name, teardown)
    const struct CMUnitTest tests[] = {
        TEST(request_connects_only_to_its_own_shard),
        TEST(writes_to_a_migrating_key_execute_once_and_in_order),
        TEST(redirects_back_off_and_do_not_extend_the_deadline),
        TEST(withdrawn_lock_request_is_not_redirected),
        TEST(only_unsent_requests_are_rerouted_from_a_removed_shard),
        TEST(removed_shard_that_reconnects_in_time_completes_its_write),
        TEST(unsent_write_is_rerouted_even_if_its_old_shard_reconnects),
        TEST(interrupted_write_is_uncertain_if_one_shard_has_applied_it),
        TEST(symlink_redirects_are_limited),
        TEST(mget_keeps_its_order_when_a_subrequest_is_split_again),
        TEST(mset_across_shards_requires_split_which_is_not_forwarded),
        TEST(id_is_located_once_even_if_another_shard_is_down),
        TEST(id_is_stale_after_two_rounds_without_imports),
        TEST(rename_carries_the_shard_of_its_target_directory),
        TEST(root_lists_each_name_once_and_only_from_its_owner),
        TEST(write_on_a_shard_with_a_slow_clock_advances_the_merged_root),
        TEST(unresponsive_shard_delays_the_root_only_once),
        TEST(recall_during_the_wait_for_an_unresponsive_shard_does_not_prolong_it),
        TEST(requests_that_lock_the_root_time_out_when_a_shard_is_down),
        TEST(recall_during_a_root_listing_drops_its_leases),
        TEST(statfs_uses_the_last_values_of_an_unresponsive_shard),
        TEST(recalls_are_acknowledged_with_the_sequence_number_of_each_shard),
        TEST(inode_is_held_and_released_on_the_shard_that_sent_the_inuse_query),
        TEST(failed_release_is_not_repeated_after_a_failover),
        TEST(inode_that_is_held_at_two_shards_is_released_only_by_the_caller),
        TEST(one_release_ends_one_hold_of_a_client_that_is_no_mount),
        TEST(successor_inherits_holds_and_repeats_unfinished_releases),
        TEST(inode_is_reclaimed_only_on_the_shard_that_will_release_it),
        TEST(mount_reclaims_an_inode_that_has_migrated_since_its_hold),
        TEST(node_identity_must_match_the_slot_map),
        TEST(free_completes_each_call_once),
    };
    return cmocka_run_group_tests_name("router", tests, NULL, NULL);
}
