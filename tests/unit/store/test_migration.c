/* Tests slot migration and renames between two shards, one rule at a time. */
#include "kvcore/containers/dir.h"
#include "kvcore/containers/xattr.h"
#include "kvcore/persist/snapshot/snapshot.h"
#include "kvcore/store/exec/temporary_name.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/state/inode_stream.h"
#include "tests/support/disk_sim.h"
#include "tests/support/rng.h"
#include "tests/support/tree_dump.h"
#include "tests/support/tree_verify.h"
#include "tests/support/two_shards.h"

#include <xxhash.h>

/* --- migration preserves the data --- */

/* Appends all client-visible state of an inode and its descendants. */
static void describe(struct buf *out, const struct inode *inode)
{
    struct bytes name, value;
    struct dir_scan_entry found[512];
    uint64_t bytes, hash = 0;
    for (uint64_t at = 0; inode_is_file(inode) && tree_value(inode, at, UINT64_MAX, &value, 1, &bytes); at += bytes)
        for (size_t i = 0; i < value.len; i++)
            hash += value.data[i] ? XXH3_64bits_withSeed(&value.data[i], 1, at + i) : 0;
    buf_printf(out, "%lu v%lu %o %u:%u n%u %lu m%ld c%ld a%ld b%ld %lx\n", inode->id, inode->version, inode->mode,
               inode_owner(inode).uid, inode_owner(inode).gid, inode_nlink(inode), inode_size(inode), inode->mtime_ns,
               inode_ctime_ns(inode), inode_atime_ns(inode), inode_btime_ns(inode), hash);
    for (size_t at = 0; inode_next_xattr(inode, &at, &name, &value);)
        buf_printf(out, " %.*s=%.*s\n", (int)name.len, name.data, (int)value.len, value.data);
    size_t count = inode_is_dir(inode) ? dir_scan(inode_dir(inode), 0, found, 512) : 0;
    for (size_t i = 0; i < count; i++) {
        buf_printf(out, "%.*s %lu: ", found[i].dentry->name_len, found[i].dentry->name, found[i].cookie);
        describe(out, dentry_inode(found[i].dentry));
    }
}

static char *describe_key(const struct side *side, const char *name)
{
    struct buf out = {0};
    const struct inode *inode = tree_lookup(side->store.state.tree->root, bytes_of(name));
    if (inode)
        describe(&out, inode);
    assert_int_equal(buf_append(&out, "", 1), 0);
    return out.data;
}

static void random_key(struct rng *rng, char key[32])
{
    static const char *const tops[] = {"m", "m", "m", "m", "{m}2", "stays", "far"};
    size_t len = (size_t)sprintf(key, "%s", tops[rng_below(rng, 7)]);
    for (uint64_t depth = rng_below(rng, 4); depth; depth--)
        len += (size_t)sprintf(key + len, "/%c", 'a' + (int)rng_below(rng, 4));
}

static void random_change(struct pair *pair, struct rng *rng)
{
    static const enum kv_op ops[] = {KV_OP_SET,      KV_OP_SET,      KV_OP_SET,    KV_OP_APPEND,
                                     KV_OP_SETRANGE, KV_OP_MKDIR,    KV_OP_RENAME, KV_OP_RENAME,
                                     KV_OP_RENAME,   KV_OP_LINK,     KV_OP_UNLINK, KV_OP_RMDIR,
                                     KV_OP_SETATTR,  KV_OP_SETXATTR, KV_OP_COPY,   KV_OP_FALLOCATE};
    static char data[1200000];
    char key[32], target[32];
    random_key(rng, key);
    random_key(rng, target);
    struct kv_request request = on_keys(ops[rng_below(rng, sizeof ops / sizeof ops[0])], key, target);
    bool is_long = rng_below(rng, 8) == 0 && request.op != KV_OP_SETXATTR;
    request.value = bytes_make(data, rng_below(rng, !is_long ? 300 : rng_below(rng, 10) ? 100000 : sizeof data));
    for (size_t i = 0; i < request.value.len; i += 1 + i / 4)
        data[i] = (char)('a' + rng_below(rng, 26));
    request.name = bytes_of("user.x");
    request.offset = rng_below(rng, is_long ? 300000 : 100);
    request.target_offset = rng_below(rng, 2) ? request.offset : 0;
    request.size = request.length = 1 + rng_below(rng, 200000);
    request.options = kv_op_info(request.op)->options & rng_next(rng) &
                      (KV_OPT_SIZE | KV_OPT_ATIME_NOW | KV_OPT_HOLE | KV_OPT_HOLD | KV_OPT_EXCHANGE | KV_OPT_PARENTS |
                       KV_OPT_REPLACE);
    if (request.op == KV_OP_LINK && key_slot(request.inode.name) != key_slot(request.target.name))
        return;
    run_routed(pair, request);
}

/* Compares the source at the freeze with the target after the migration. */
static void slots_written_during_migration_arrive_intact(void **state)
{
    struct pair *pair = *state;
    struct rng rng = rng_start("migration");
    unsigned compared = 0;
    migrate_key(pair, "far");
    for (int round = 0; round < 60; round++) {
        struct side *from = owner_of(pair, "m"), *to = &pair->sides[from == pair->sides];
        for (int i = 0; i < 60; i++)
            random_change(pair, &rng);
        start_migration(pair, "m");
        for (; from->store.state.ownership.migration && from->store.state.ownership.stage == STAGE_NONE;
             pair_step(pair))
            for (uint64_t left = rng_below(&rng, 12); left && !from->store.runtime.is_freezing; left--)
                random_change(pair, &rng);
        char *expected = describe_key(from, "m");
        bool is_frozen = from->store.state.ownership.stage == STAGE_FROZEN;
        pair_run_until_idle(pair);
        char *found = describe_key(to, "m");
        if (is_frozen)
            assert_int_equal(tree_dump_compare(expected, found), 0);
        else if (owner_of(pair, "m") == from)
            assert_non_null(strstr(from->store.runtime.failure, "hard links"));
        compared += is_frozen;
        free(expected);
        free(found);
        if (owner_of(pair, "m") == from) { /* a renamed hard link now spans two slots */
            struct kv_request expire = on_key(KV_OP_EXPIRE, "m");
            run_routed(pair, expire);
        }
    }
    assert_true(compared > 10);
}

static void rename_into_a_migrating_slot_replaces_the_copied_file(void **state)
{
    struct pair *pair = *state;
    put(pair, "m", "old");
    put(pair, "m.tmp", "new");
    start_migration(pair, "m");
    pair_step(pair);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "m.tmp", "m")), 0);
    pair_run_until_idle(pair);
    assert_ptr_equal(owner_of(pair, "m"), &pair->sides[1]);
    expect_contents(pair, "m", "new");
}

static void replacing_set_at_the_top_level_follows_a_migration(void **state)
{
    struct pair *pair = *state;
    struct kv_request set = on_key(KV_OP_SET, "m");
    set.options = KV_OPT_REPLACE;
    set.value = bytes_of("new");
    put(pair, "m", "old");
    start_migration(pair, "m");
    pair_step(pair);
    assert_int_equal(run_routed(pair, set), 0);
    pair_run_until_idle(pair);
    assert_ptr_equal(owner_of(pair, "m"), &pair->sides[1]);
    expect_contents(pair, "m", "new");
    assert_int_equal(run_routed(pair, set), 0); /* the other shard owns the slot of the temporary name */
    assert_int_equal(id_slot(attr_of(pair, "m").id), key_slot(set.inode.name));
    assert_int_equal(pair->sides[1].store.state.tree->inode_count, 2);
}

static void temporary_name_in_a_migrating_slot_takes_few_attempts(void **state)
{
    struct pair *pair = *state;
    struct store *store = &owner_of(pair, "m")->store;
    const struct exec exec = {.store = store, .tree = store->state.tree};
    char space[TEMPORARY_NAME_BYTES];
    start_migration(pair, "m");
    struct bytes name = temporary_name_choose(&exec, exec.tree->root, bytes_of("m"), space);
    assert_int_equal(key_slot(name), key_slot(bytes_of("m")));
    assert_in_range(name.len, 1, strlen("@moving-99xx")); /* the number counts the attempts */
    pair_run_until_idle(pair);
}

static void id_of_an_inode_left_on_the_source_is_not_reused(void **state)
{
    struct pair *pair = *state;
    migrate_key(pair, "m");
    put(pair, "m/a", "x");
    start_migration(pair, "m");
    pair_step(pair);
    assert_int_equal(run_routed(pair, on_key(KV_OP_TMPFILE, "m")), 0);
    uint64_t tmpfile_id = pair->reply.attr.id;
    pair_run_until_idle(pair);
    put(pair, "m/b", "x");
    assert_true(attr_of(pair, "m/b").id > tmpfile_id);
}

static void source_purges_the_slot_and_redirects_to_the_owner(void **state)
{
    struct pair *pair = *state;
    put(pair, "m/deep/down", "1");
    put(pair, "stays", "2");
    uint64_t id = attr_of(pair, "m/deep/down").id;
    migrate_key(pair, "m");
    assert_int_equal(pair->sides[0].store.state.tree->inode_count, 2);
    assert_int_equal(run_at(&pair->sides[0], on_key(KV_OP_GET, "m/deep/down")), KV_MOVED);
    assert_true(bytes_equal(pair->reply.primary, bytes_of("b:2")));
    assert_int_equal(pair->reply.routing_version, pair->map->version);
    assert_int_equal(run_at(&pair->sides[0], (struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(id)}), -ESTALE);
    assert_int_not_equal(pair->reply.routing_version, 0);
    expect_contents(pair, "m/deep/down", "1");
}

static void versions_and_ids_increase_across_migrations(void **state)
{
    struct pair *pair = *state;
    struct kv_attr before = {0};
    for (int round = 0; round < 4; round++) {
        for (int i = 0; i < 50; i++)
            put(pair, "m/old", "x");
        put(pair, "m/new", "x");
        struct kv_attr made = attr_of(pair, "m/new");
        assert_true(made.id > before.id && made.version > before.version + 50);
        before = made;
        assert_int_equal(run_routed(pair, on_key(KV_OP_UNLINK, "m/new")), 0);
        migrate_key(pair, "m");
    }
}

static void sparse_file_stays_sparse_after_migration(void **state)
{
    struct pair *pair = *state;
    struct kv_request write = on_key(KV_OP_WRITE, "m");
    write.value = bytes_of("far");
    write.offset = 1 << 20;
    put(pair, "m", "near");
    assert_int_equal(run_routed(pair, write), 0);
    uint64_t stored = attr_of(pair, "m").stored;
    migrate_key(pair, "m");
    assert_in_range(attr_of(pair, "m").stored, 1, stored);
}

static void slots_migrate_back_from_a_shard_with_a_lower_base_sequence(void **state)
{
    struct pair *pair = *state;
    pair->sides[1].store.state.tree->base_sequence = 2;
    put(pair, "stays", "x");
    put(pair, "m", "y");
    migrate_key(pair, "m");
    migrate_key(pair, "m");
    assert_ptr_equal(owner_of(pair, "m"), pair->sides);
    expect_contents(pair, "m", "y");
}

static void ttl_is_preserved_despite_clock_skew(void **state)
{
    struct pair *pair = *state;
    struct kv_request expire = on_key(KV_OP_EXPIRE, "m/a");
    expire.ttl_ms = 60000;
    put(pair, "m/a", "x");
    assert_int_equal(run_routed(pair, expire), 0);
    migrate_key(pair, "m");
    assert_int_equal(run_routed(pair, on_key(KV_OP_TTL, "m/a")), 0);
    assert_in_range(pair->reply.integer, 59000, 60000);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "m/a", "back")), 0);
    assert_int_equal(run_routed(pair, on_key(KV_OP_TTL, "back")), 0);
    assert_in_range(pair->reply.integer, 59000, 60000);
}

/* The copy is in flight for so long that the TTL would end much later on the target. */
static void a_key_that_has_expired_at_the_source_does_not_return_at_the_target(void **state)
{
    struct pair *pair = *state;
    struct kv_request expire = on_key(KV_OP_EXPIRE, "m");
    expire.ttl_ms = 300;
    put(pair, "m", "x");
    assert_int_equal(run_routed(pair, expire), 0);
    start_migration(pair, "m");
    pair_step(pair);
    assert_true(pair->sides->tag);
    pair->now_ms += 500;
    assert_int_equal(run_at(pair->sides, on_key(KV_OP_GET, "m")), -ENOENT);
    pair_run_until_idle(pair);
    assert_ptr_equal(owner_of(pair, "m"), &pair->sides[1]);
    assert_int_equal(run_routed(pair, on_key(KV_OP_GET, "m")), -ENOENT);
}

static void importing_slots_are_invisible(void **state)
{
    struct pair *pair = *state;
    struct side *target = &pair->sides[1];
    put(pair, "m", "x");
    uint64_t id = attr_of(pair, "m").id;
    for (start_migration(pair, "m"); !tree_find(target->store.state.tree, id);)
        pair_step(pair);
    assert_int_equal(target->store.state.ownership.stage, STAGE_IMPORTING);
    assert_int_equal(run_at(target, (struct kv_request){.op = KV_OP_GET, .inode = kv_ref_id(id)}), -ESTALE);
    assert_int_equal(
        run_at(target, (struct kv_request){.op = KV_OP_LS, .options = KV_OPT_MAP, .map_version = pair->map->version}),
        0);
    assert_int_equal(pair->reply.count, 0);
}

static void listing_the_root_requires_a_current_slot_map(void **state)
{
    struct pair *pair = *state;
    struct kv_request ls = {.op = KV_OP_LS, .options = KV_OPT_MAP, .map_version = pair->map->version};
    assert_int_equal(run_at(pair->sides, on_key(KV_OP_LS, "")), 0);
    migrate_key(pair, "m");
    assert_int_equal(run_at(pair->sides, on_key(KV_OP_LS, "")), KV_MOVED);
    assert_int_equal(run_at(pair->sides, ls), KV_MOVED);
    ls.map_version = pair->map->version;
    assert_int_equal(run_at(pair->sides, ls), 0);
}

static void symlink_to_another_shard_redirects_to_the_resolved_key(void **state)
{
    struct pair *pair = *state;
    struct kv_request link = on_key(KV_OP_SYMLINK, "current");
    const struct kv_ref keys[] = {kv_ref_key(bytes_of("stays")), kv_ref_key(bytes_of("current/x"))};
    link.value = bytes_of("./m/");
    put(pair, "stays", "x");
    migrate_key(pair, "m");
    assert_int_equal(run_routed(pair, link), 0);
    assert_int_equal(run_routed(pair, on_key(KV_OP_SET, "current/x")), KV_DETOUR);
    assert_true(bytes_equal(pair->reply.primary, bytes_of("m/x")));
    assert_int_equal(run_at(pair->sides, (struct kv_request){.op = KV_OP_DEL, .inodes = keys, .inode_count = 2}),
                     KV_DETOUR);
    expect_contents(pair, "stays", "x");
}

/* --- cancelled migrations --- */

static void expect_cancelled(struct pair *pair, const char *reason)
{
    pair_run_until_idle(pair);
    assert_ptr_equal(owner_of(pair, "m"), pair->sides);
    assert_non_null(strstr(pair->sides[0].store.runtime.failure, reason));
    assert_int_equal(pair->sides[1].store.state.tree->inode_count, 1);
    expect_contents(pair, "m/a", "x");
}

static void hard_link_to_a_remaining_slot_cancels_the_migration(void **state)
{
    struct pair *pair = *state;
    put(pair, "m/a", "x");
    assert_int_equal(run_routed(pair, on_keys(KV_OP_LINK, "m/a", "stays")), 0);
    assert_int_equal(run_at(pair->sides, (struct kv_request){.op = KV_OP_TIES}), 0);
    assert_int_equal(pair->reply.fields[0].number + pair->reply.fields[1].number,
                     key_slot(bytes_of("m")) + key_slot(bytes_of("stays")));
    start_migration(pair, "m");
    expect_cancelled(pair, "hard links");
}

static void full_target_cancels_the_migration(void **state)
{
    struct pair *pair = *state;
    put(pair, "m/a", "x");
    pair->sides[1].store.options.memory_bytes_max = store_used(&pair->sides[1].store);
    start_migration(pair, "m");
    expect_cancelled(pair, "the store is full");
}

static int admit_a_few_bytes(struct store_storage *storage, const struct storage_need *need, struct kv_reply *reply)
{
    (void)storage, (void)reply;
    return need->record_bytes > 1000 ? -ENOSPC : 0;
}

static void failure_to_log_expirations_cancels_the_migration(void **state)
{
    static struct store_storage full = {.admit = admit_a_few_bytes};
    struct pair *pair = *state;
    struct kv_request expire = on_key(KV_OP_EXPIRE, "m/b");
    expire.ttl_ms = 300;
    put(pair, "m/a", "x");
    put(pair, "m/b", "x");
    assert_int_equal(run_routed(pair, expire), 0);
    start_migration(pair, "m");
    pair_step(pair);
    pair->now_ms += 500;
    pair->sides->store.storage = &full;
    for (int left = 1000; pair->map->migration_count; pair_step(pair))
        assert_true(--left);
    pair->sides->store.storage = NULL;
    expect_cancelled(pair, "expired keys");
}

static void lock_of_a_non_resumable_session_cancels_the_migration(void **state)
{
    struct pair *pair = *state;
    put(pair, "m/a", "x");
    assert_int_equal(run_routed(pair, on_key(KV_OP_LOCK, "m/a")), 0);
    start_migration(pair, "m");
    expect_cancelled(pair, "is not resumable");
}

/* --- locks --- */

static void lock_follows_slot_migration_and_cross_shard_rename(void **state)
{
    struct pair *pair = *state;
    struct side *first = pair->sides, *second = first + 1;
    put(pair, "m/a", "x");
    assert_int_equal(run_as(first, resumable_session(first, 42), on_key(KV_OP_LOCK, "m/a")), 0);
    migrate_key(pair, "m");
    assert_int_equal(first->store.locks.held, 0);
    assert_int_equal(run_routed(pair, on_key(KV_OP_LOCK, "m/a")), -EAGAIN);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "m/a", "back")), 0);
    assert_int_equal(second->store.locks.held, 0);
    assert_int_equal(run_routed(pair, on_key(KV_OP_LOCK, "back")), -EAGAIN);
    assert_int_equal(run_as(first, resumable_session(first, 42), on_key(KV_OP_UNLOCK, "back")), 0);
    assert_int_equal(run_routed(pair, on_key(KV_OP_LOCK, "back")), 0);
}

/* --- renames --- */

static void cross_shard_rename_replaces_the_target_and_keeps_the_id(void **state)
{
    struct pair *pair = *state;
    migrate_key(pair, "config");
    put(pair, "config", "old");
    for (int i = 0; i < 20; i++)
        put(pair, "config.tmp", "new");
    struct kv_attr before = attr_of(pair, "config.tmp");
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "config.tmp", "config")), 0);
    struct kv_attr after = attr_of(pair, "config");
    assert_true(after.id == before.id && after.mtime_ns == before.mtime_ns && after.version > before.version);
    expect_contents(pair, "config", "new");
    assert_int_equal(run_routed(pair, on_key(KV_OP_GET, "config.tmp")), -ENOENT);
    assert_int_equal(pair->sides[0].store.state.tree->inode_count + pair->sides[1].store.state.tree->inode_count, 3);
}

static void rejected_rename_leaves_both_files(void **state)
{
    struct pair *pair = *state;
    struct kv_request rename = on_keys(KV_OP_RENAME, "a", "m/dir/b");
    migrate_key(pair, "m");
    put(pair, "a", "1");
    put(pair, "m/dir/b", "2");
    rename.options = KV_OPT_NOREPLACE;
    assert_int_equal(run_routed(pair, rename), -EEXIST);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "a", "m/dir")), -EISDIR);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "a", "m/none/b")), -ENOENT);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "m/dir", "a")), -ENOTDIR);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_LINK, "a", "m/c")), -EXDEV);
    expect_contents(pair, "a", "1");
    expect_contents(pair, "m/dir/b", "2");
}

static void readers_of_the_old_name_and_its_directory_wait(void **state)
{
    struct pair *pair = *state;
    migrate_key(pair, "m");
    put(pair, "d/a", "1");
    put(pair, "d/b", "2");
    const struct kv_request waiting[] = {on_keys(KV_OP_RENAME, "d/a", "m"), on_key(KV_OP_GET, "d/a"),
                                         on_key(KV_OP_LS, "d"), on_keys(KV_OP_RENAME, "d/b", "d/a")};
    for (size_t i = 0; i < sizeof waiting / sizeof waiting[0]; i++) {
        run_at(pair->sides, waiting[i]);
        assert_true(pair->outcome.parks);
    }
    assert_int_equal(run_at(pair->sides, on_key(KV_OP_GET, "d/b")), 0);
}

static void rename_keeps_its_source_when_a_symlink_in_the_path_changes(void **state)
{
    struct pair *pair = *state;
    struct side *side = pair->sides;
    struct kv_request link = on_key(KV_OP_SYMLINK, "way");
    link.value = bytes_of("d/e");
    migrate_key(pair, "m");
    put(pair, "d/e/a", "1");
    assert_int_equal(run_routed(pair, link), 0);
    side->session.message = 1;
    run_at(side, on_keys(KV_OP_RENAME, "way/a", "m"));
    run_as(side, &side->peer, on_keys(KV_OP_RENAME, "d", "other"));
    assert_true(pair->outcome.parks);
    assert_int_equal(run_as(side, &side->peer, on_key(KV_OP_UNLINK, "way")), 0);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "way/a", "m")), 0);
    expect_contents(pair, "m", "1");
}

static void delayed_rename_from_a_removed_shard_is_not_applied_twice(void **state)
{
    struct pair *pair = *state;
    struct buf late = {0};
    put(pair, "m", "1");
    migrate_key(pair, "m");
    for (run_at(&pair->sides[1], on_keys(KV_OP_RENAME, "m", "back")); !late.len; pair_step(pair))
        if (pair->sides[1].tag)
            assert_int_equal(buf_append(&late, pair->sides[1].message.data, pair->sides[1].message.len), 0);
    pair_run_until_idle(pair);
    assert_int_equal(run_routed(pair, on_key(KV_OP_UNLINK, "back")), 0);
    migrate_key(pair, "m");
    pair->map->version++;
    assert_int_equal(slot_map_remove(pair->map, 2), 0);
    pair_publish_map(pair);
    run_as(pair->sides, &pair->sides[0].peer, (struct kv_request){.op = KV_OP_CARRY, .value = buf_bytes(&late)});
    assert_int_equal(run_routed(pair, on_key(KV_OP_GET, "back")), -ENOENT);
    buf_close(&late);
}

/* --- snapshots --- */

static void snapshot_excludes_slots_imported_after_its_start(void **state)
{
    struct pair *pair = *state;
    struct tree *tree = pair->sides[0].store.state.tree, *loaded;
    struct disk *disk = disk_sim_new(1);
    struct snapshot_info info = {.index = 1};
    struct log_corruption corruption;
    struct snapshot *snapshot;
    char name[LOG_NAME_BYTES];
    put(pair, "m/a", "x");
    migrate_key(pair, "m");
    char *expected = tree_dump(tree);
    assert_int_equal(snapshot_start(tree, disk, &info, &snapshot), 0);
    migrate_key(pair, "m");
    while (snapshot_slice(snapshot, 4096) != SNAPSHOT_WALKED)
        continue;
    assert_int_equal(snapshot_write(snapshot), 1);
    snapshot_end(snapshot);
    snapshot_name(1, name);
    assert_int_equal(snapshot_load(disk, name, NULL, &loaded, &info, &corruption), 0);
    char *found = tree_dump(loaded);
    assert_int_equal(tree_dump_compare(expected, found), 0);
    free(expected);
    free(found);
    tree_free(loaded);
    disk_free(disk);
}

static void expect_ownership_round_trips(const struct slot_ownership *ownership)
{
    struct slot_ownership read = {0};
    struct buf metadata = {0}, again = {0};
    assert_int_equal(slot_ownership_save(ownership, &metadata), 0);
    struct bytes rest = buf_bytes(&metadata);
    assert_int_equal(slot_ownership_load(&read, &rest), 0);
    assert_int_equal(rest.len, 0);
    assert_int_equal(slot_ownership_save(&read, &again), 0);
    assert_true(metadata.len == again.len && read.stage == ownership->stage &&
                read.version_offset == ownership->version_offset && read.since == ownership->since &&
                read.join_version == ownership->join_version && read.renames_received == ownership->renames_received &&
                read.intent_count == ownership->intent_count && read.commit_count == ownership->commit_count);
    assert_memory_equal(&read.open, &ownership->open, sizeof read.open);
    slot_ownership_close(&read);
    buf_close(&metadata);
    buf_close(&again);
}

static void snapshot_metadata_restores_every_migration_stage(void **state)
{
    struct pair *pair = *state;
    migrate_key(pair, "far");
    put(pair, "a", "x");
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "a", "far")), 0);
    put(pair, "a", "x");
    run_at(pair->sides, on_keys(KV_OP_RENAME, "a", "far"));
    for (start_migration(pair, "m"); !pair_is_idle(pair); pair_step(pair)) {
        expect_ownership_round_trips(&pair->sides[0].store.state.ownership);
        expect_ownership_round_trips(&pair->sides[1].store.state.ownership);
    }
    assert_int_equal(pair->sides[1].store.state.ownership.renames_received, 2);
}

/* --- corrupt messages --- */

static void remove_far_instead(struct side *to, struct buf *message)
{
    struct migrate_request request;
    struct buf effects = {0}, other = {0};
    (void)to;
    assert_int_equal(migrate_request_decode(buf_bytes(message), &request), 0);
    assert_int_equal(
        inode_stream_put(&effects, &(struct effect){.kind = EFFECT_UNLINK, .dir = ROOT_ID, .name = bytes_of("far")}),
        0);
    request.effects = buf_bytes(&effects);
    assert_int_equal(migrate_request_encode(&other, &request), 0);
    buf_close(&effects);
    buf_close(message);
    *message = other;
}

static void stream_that_touches_another_slot_is_rejected(void **state)
{
    struct pair *pair = *state;
    put(pair, "far", "mine");
    migrate_key(pair, "far");
    pair->on_message = remove_far_instead;
    migrate_key(pair, "m");
    assert_ptr_equal(owner_of(pair, "m"), pair->sides);
    expect_contents(pair, "far", "mine");
}

static struct rng corruption_rng;

static void corrupt_effects(struct side *to, struct buf *message)
{
    struct migrate_request request;
    (void)to;
    assert_int_equal(migrate_request_decode(buf_bytes(message), &request), 0);
    size_t skipped = 40; /* spare the alignment, whose corruption no check could detect */
    if (request.effects.len > skipped && rng_below(&corruption_rng, 2))
        message->data[message->len - 1 - rng_below(&corruption_rng, request.effects.len - skipped)] ^=
            (char)(1 << rng_below(&corruption_rng, 8));
}

static void corrupt_stream_leaves_a_valid_tree(void **state)
{
    struct pair *pair = *state;
    corruption_rng = rng_start("corruption");
    put(pair, "far/a", "mine");
    migrate_key(pair, "far");
    char *expected = describe_key(&pair->sides[1], "far");
    pair->on_message = corrupt_effects;
    for (int round = 0; round < 200; round++) {
        struct kv_request set = on_key(KV_OP_SET, "m/a/b");
        run_routed(pair, set);
        migrate_key(pair, "m");
        tree_verify(pair->sides[1].store.state.tree);
    }
    char *found = describe_key(&pair->sides[1], "far");
    assert_string_equal(expected, found);
    free(expected);
    free(found);
}

static void serving_shard_pauses_between_purge_steps(void **state)
{
    struct pair *pair = *state;
    struct side *source = pair->sides;
    char key[16];
    for (int i = 0; i < 2000; i++) {
        snprintf(key, sizeof key, "m/%d", i);
        put(pair, key, "x");
    }
    start_migration(pair, "m");
    for (int left = 1000; source->store.state.ownership.migration; pair_step(pair))
        assert_true(--left);
    assert_int_equal(migrator_step(source->migrator, pair->now_ms), 1);
    assert_false(source->store.runtime.is_purged);
}

static void waiting_lock_request_is_redirected_only_if_its_file_migrates(void **state)
{
    struct pair *pair = *state;
    struct side *first = pair->sides;
    struct session *holder = resumable_session(first, 42);
    struct deferred *waits[2];
    for (int i = 0; i < 2; i++) {
        const char *key = i ? "m/a" : "stays";
        struct kv_request lock = on_key(KV_OP_LOCK, key);
        put(pair, key, "x");
        assert_int_equal(run_as(first, holder, lock), 0);
        lock.options = KV_OPT_WAIT;
        assert_int_equal(run_at(first, lock), 0);
        waits[i] = pair->outcome.deferred;
    }

    migrate_key(pair, "m");
    assert_false(waits[0]->ready);
    assert_ptr_equal(deferred_queue_next_of(&first->store.deferred, false), waits[1]);
    deferred_build_reply(waits[1], &pair->reply);
    assert_int_equal(pair->reply.error, KV_MOVED);
    assert_true(bytes_equal(pair->reply.primary, bytes_of("a:1")));
    deferred_free(waits[1]);
}

/* Both values are too large to be forwarded in one effect. */
static void large_set_during_a_migration_truncates_the_copy_and_a_large_write_does_not(void **state)
{
    enum { LARGE_BYTES = 3 << 20 };
    static char zeros[LARGE_BYTES];
    struct pair *pair = *state;
    struct kv_request grow = on_key(KV_OP_SETATTR, "m/set");
    grow.options = KV_OPT_SIZE;
    grow.size = 2 * LARGE_BYTES;
    struct kv_request change = on_key(KV_OP_SET, "m/set");
    change.value = bytes_make(zeros, sizeof zeros);
    for (int i = 0; i < 2; i++) {
        const char *key = i ? "m/written" : "m/set";
        put(pair, key, "x");
        grow.inode = kv_ref_key(bytes_of(key));
        assert_int_equal(run_routed(pair, grow), 0);
    }

    start_migration(pair, "m");
    pair_step(pair);
    assert_int_equal(run_at(pair->sides, change), 0);
    change.op = KV_OP_WRITE;
    change.inode = grow.inode;
    assert_int_equal(run_at(pair->sides, change), 0);
    assert_false(pair->outcome.parks);

    pair_run_until_idle(pair);
    assert_ptr_equal(owner_of(pair, "m"), &pair->sides[1]);
    assert_int_equal(attr_of(pair, "m/set").size, LARGE_BYTES);
    assert_int_equal(attr_of(pair, "m/written").size, 2 * LARGE_BYTES);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        PAIR_TEST(slots_written_during_migration_arrive_intact),
        PAIR_TEST(rename_into_a_migrating_slot_replaces_the_copied_file),
        PAIR_TEST(replacing_set_at_the_top_level_follows_a_migration),
        PAIR_TEST(temporary_name_in_a_migrating_slot_takes_few_attempts),
        PAIR_TEST(id_of_an_inode_left_on_the_source_is_not_reused),
        PAIR_TEST(source_purges_the_slot_and_redirects_to_the_owner),
        PAIR_TEST(versions_and_ids_increase_across_migrations),
        PAIR_TEST(sparse_file_stays_sparse_after_migration),
        PAIR_TEST(slots_migrate_back_from_a_shard_with_a_lower_base_sequence),
        PAIR_TEST(ttl_is_preserved_despite_clock_skew),
        PAIR_TEST(a_key_that_has_expired_at_the_source_does_not_return_at_the_target),
        PAIR_TEST(importing_slots_are_invisible),
        PAIR_TEST(listing_the_root_requires_a_current_slot_map),
        PAIR_TEST(symlink_to_another_shard_redirects_to_the_resolved_key),
        PAIR_TEST(hard_link_to_a_remaining_slot_cancels_the_migration),
        PAIR_TEST(full_target_cancels_the_migration),
        PAIR_TEST(failure_to_log_expirations_cancels_the_migration),
        PAIR_TEST(lock_of_a_non_resumable_session_cancels_the_migration),
        PAIR_TEST(lock_follows_slot_migration_and_cross_shard_rename),
        PAIR_TEST(cross_shard_rename_replaces_the_target_and_keeps_the_id),
        PAIR_TEST(rejected_rename_leaves_both_files),
        PAIR_TEST(readers_of_the_old_name_and_its_directory_wait),
        PAIR_TEST(rename_keeps_its_source_when_a_symlink_in_the_path_changes),
        PAIR_TEST(delayed_rename_from_a_removed_shard_is_not_applied_twice),
        PAIR_TEST(snapshot_excludes_slots_imported_after_its_start),
        PAIR_TEST(snapshot_metadata_restores_every_migration_stage),
        PAIR_TEST(stream_that_touches_another_slot_is_rejected),
        PAIR_TEST(corrupt_stream_leaves_a_valid_tree),
        PAIR_TEST(serving_shard_pauses_between_purge_steps),
        PAIR_TEST(waiting_lock_request_is_redirected_only_if_its_file_migrates),
        PAIR_TEST(large_set_during_a_migration_truncates_the_copy_and_a_large_write_does_not),
    };
    return cmocka_run_group_tests_name("migration", tests, NULL, NULL);
}
