/* Fuzzes the data that the shards of a cluster store and send to each other. The first byte selects the decoder:
 *
 *    a slot map           is rejected, or keeps its invariants and survives a round trip
 *    ownership records    produce a slot ownership that a snapshot can store
 *    snapshot metadata    likewise
 *    `carry` requests     leave a valid tree at a migration's target, also after completion or cancellation
 *
 * Ownership records and requests are byte strings, each preceded by its length.
 */
#include "kvcore/base/check.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/store/migrate/purge.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/support/tree_verify.h"

#include <stdlib.h>

enum reader { READ_MAP, READ_LOG_RECORDS, READ_SNAPSHOT_METADATA, IMPORT_AND_FINISH, IMPORT_AND_CANCEL, READERS };
/* The requests in the corpus use these values. A target that has inodes rejects a stream with a different seed. */
enum { CLUSTER = 7, SOURCE = 1, TARGET = 2, MIGRATION = 4, SEED = 5, BASE_SEQUENCE = 5000 };
enum { CLEANUP_INODES = 64, CLEANUP_ROUNDS_MAX = 10000 };

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

/* Returns a copy of the next byte string, so that the sanitizer detects a read beyond its end, or NULL at the end. */
static char *copy_next(struct decode *decode, size_t *ret_len)
{
    struct bytes next = decode_bytes(decode);
    if (decode->bad)
        return NULL;
    char *copy = malloc(next.len ? next.len : 1);
    CHECK(copy);
    *ret_len = next.len;
    return memcpy(copy, next.data, next.len);
}

/* --- slot maps and slot ownership --- */

static void read_map(struct bytes bytes)
{
    struct slot_map *map, *again;
    struct buf written = {0};
    if (slot_map_decode(bytes, &map) < 0)
        return;
    for (unsigned slot = 0; slot < SLOTS; slot++)
        CHECK(slot_map_shard(map, map->owners[slot]));
    for (const struct map_migration *migration = map->migrations;
         migration && migration < map->migrations + map->migration_count; migration++)
        CHECK(slot_map_migration_of(map, migration->from) == migration &&
              slot_map_migration_of(map, migration->to) == migration);
    CHECK(slot_map_encode(&written, map) == 0 && slot_map_decode(buf_bytes(&written), &again) == 0);
    CHECK(again->shard_count == map->shard_count && again->migration_count == map->migration_count);
    CHECK(memcmp(again->owners, map->owners, sizeof map->owners) == 0);
    slot_map_free(again);
    slot_map_free(map);
    buf_close(&written);
}

static void check_in_snapshot(const struct slot_ownership *ownership)
{
    struct slot_ownership again = {0};
    struct buf written = {0};
    CHECK(slot_ownership_save(ownership, &written) == 0);
    struct bytes metadata = written.len ? buf_bytes(&written) : bytes_of("");
    CHECK(slot_ownership_load(&again, &metadata) == 0 && metadata.len == 0);
    CHECK(again.number == ownership->number && again.stage == ownership->stage &&
          again.version_offset == ownership->version_offset);
    CHECK(again.intent_count == ownership->intent_count);
    slot_ownership_close(&again);
    buf_close(&written);
}

static void read_log_records(struct bytes bytes)
{
    struct decode decode = {bytes.data, bytes.data + bytes.len, false};
    struct slot_ownership ownership = {0};
    size_t len;
    for (char *record; (record = copy_next(&decode, &len)); free(record))
        (void)slot_ownership_apply(&ownership, bytes_make(record, len));
    check_in_snapshot(&ownership);
    slot_ownership_close(&ownership);
}

static void read_snapshot_metadata(struct bytes metadata)
{
    struct slot_ownership ownership = {0};
    if (slot_ownership_load(&ownership, &metadata) == 0)
        check_in_snapshot(&ownership);
    slot_ownership_close(&ownership);
}

/* --- the target of a migration --- */

struct target {
    struct clock clock; /* must be first */
    int64_t now_ms;
    struct store store;
    struct session session;
};

static int64_t on_mono_ms(struct clock *clock) { return ((struct target *)clock)->now_ms; }

static int64_t on_real_ns(struct clock *clock) { return on_mono_ms(clock) * 1000000; }

static int run(struct target *target, struct kv_request request)
{
    struct kv_reply reply;
    store_execute(&target->store, &target->session, &request, &reply);
    return reply.error;
}

/* Runs the background work that a primary does between requests. */
static void clean_up(struct target *target)
{
    struct store *store = &target->store;
    for (int left = CLEANUP_ROUNDS_MAX; !store->runtime.is_purged; left--)
        CHECK(left && store_purge_slots(store, CLEANUP_INODES));
    for (int left = CLEANUP_ROUNDS_MAX; store_expire(store, CLEANUP_INODES) + store_reap(store, CLEANUP_INODES); left--)
        CHECK(left);
    tree_verify(store->state.tree);
}

/* The target owns the slot of "far", and the slot of "m" is migrating to it. */
static void join(struct target *target)
{
    struct slot_map *map = slot_map_new(CLUSTER);
    struct slot_set migrating = {0};
    struct buf bytes = {0};
    CHECK(map && slot_map_add(map, "a:1") == SOURCE && slot_map_add(map, "b:2") == TARGET);
    map->version = MIGRATION;
    map->owners[key_slot(bytes_of("far"))] = TARGET;
    slot_set_add(&migrating, key_slot(bytes_of("m")));
    CHECK(slot_map_begin_migration(map, SOURCE, TARGET, &migrating) == 0 && slot_map_encode(&bytes, map) == 0);
    const struct kv_request request = {
        .op = KV_OP_JOIN, .options = KV_OPT_SHARD, .shard = TARGET, .value = buf_bytes(&bytes)};
    CHECK(run(target, request) == 0);
    buf_close(&bytes);
    slot_map_free(map);
}

/* A request may have delivered a newer map, with another migration or none. */
static void end_migration(struct store *store, bool done)
{
    struct buf bytes = {0};
    if (!store->state.ownership.migration || store->state.ownership.map->version == UINT64_MAX)
        return;
    struct slot_map *map = slot_map_next(store->state.ownership.map);
    CHECK(map);
    slot_map_end_migration(map, TARGET, done);
    CHECK(slot_map_encode(&bytes, map) == 0 && store_adopt_map(store, buf_bytes(&bytes)) == 0);
    buf_close(&bytes);
    slot_map_free(map);
}

static void import_messages(struct bytes bytes, bool done)
{
    struct decode decode = {bytes.data, bytes.data + bytes.len, false};
    struct target target = {.clock = {on_real_ns, on_mono_ms}, .now_ms = 1000000};
    const struct store_options options = {
        .memory_bytes_max = 64 << 20, .hash_seed = SEED, .root_mode = 0755, .clock = &target.clock, .mode = "test"};
    const struct kv_request set = {
        .op = KV_OP_SET, .options = KV_OPT_PARENTS, .inode = kv_ref_key(bytes_of("far/old")), .value = bytes_of("v")};
    size_t len;
    CHECK(store_init(&target.store, &options) == 0);
    tree_set_base_sequence(target.store.state.tree, BASE_SEQUENCE);
    store_session_begin(&target.store, &target.session);
    join(&target);
    clean_up(&target);
    CHECK(run(&target, set) == 0);
    for (char *message; (message = copy_next(&decode, &len)); free(message)) {
        run(&target, (struct kv_request){.op = KV_OP_CARRY, .value = bytes_make(message, len)});
        clean_up(&target);
    }
    end_migration(&target.store, done);
    target.now_ms += 3600000;
    clean_up(&target);
    check_in_snapshot(&target.store.state.ownership);
    store_session_end(&target.store, &target.session);
    store_close(&target.store);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    if (size == 0)
        return 0;
    enum reader reader = data[0] % READERS;
    struct bytes bytes = bytes_make((const char *)data + 1, size - 1);
    if (reader == READ_MAP)
        read_map(bytes);
    else if (reader == READ_LOG_RECORDS)
        read_log_records(bytes);
    else if (reader == READ_SNAPSHOT_METADATA)
        read_snapshot_metadata(bytes);
    else
        import_messages(bytes, reader == IMPORT_AND_FINISH);
    return 0;
}
