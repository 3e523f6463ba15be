/* Tests the watch cursor against a model cluster, in which each shard is a list of all its rows and each key counts its
 * writes.
 */
#include "kvcore/client/watch/watch_cursor.h"

#include "kvcore/base/error.h"
#include "kvcore/client/watch/events.h"
#include "kvcore/client/watch/recent_cursors.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { SHARDS = 5, KEYS = 6, ROWS_MAX = 600, PAGE_ROWS = 4, STEPS = 400, HISTORY = 1000 };

static const char *const keys[KEYS] = {"a", "b", "c", "d", "e", "f"};

struct row {
    int key; /* -1 for a migration marker */
    uint64_t write_number;
    uint64_t migration, map; /* `map`: the slot map version at which the shard learned that the migration ended */
    uint32_t from, to;
    bool emptied;
};

struct shard {
    struct row rows[ROWS_MAX]; /* the index of a row is its position plus 1 */
    size_t count;
    struct row pending_marker; /* the marker that the shard has not yet appended; none if its `migration` is 0 */
    struct kv_field fields[5 * (PAGE_ROWS + 1)];
    struct kv_reply reply; /* the reply that the watcher is consuming; none if its `count` is 0 */
    size_t at;
};

struct simulation {
    struct rng *rng;
    struct slot_map *map;
    struct shard shards[SHARDS + 1]; /* indexed by shard number */
    uint64_t writes[KEYS], delivered[KEYS];
    struct watch_cursor cursor;
};

static uint32_t pick(struct simulation *sim, uint32_t below) { return (uint32_t)rng_below(sim->rng, below); }

static uint32_t owner_of(const struct simulation *sim, int key)
{
    return sim->map->owners[key_slot(bytes_of(keys[key]))];
}

static void sim_init(struct simulation *sim, struct rng *rng)
{
    *sim = (struct simulation){.rng = rng, .map = slot_map_new(77)};
    for (int i = 0; i < SHARDS; i++)
        assert_int_equal(slot_map_add(sim->map, "127.0.0.1:1"), i + 1);
}

static void sim_close(struct simulation *sim)
{
    slot_map_free(sim->map);
    watch_cursor_close(&sim->cursor);
}

static void append_marker(struct simulation *sim, uint32_t number)
{
    struct shard *shard = &sim->shards[number];
    if (!shard->pending_marker.migration)
        return;
    shard->pending_marker.map = sim->map->version;
    shard->rows[shard->count++] = shard->pending_marker;
    shard->pending_marker.migration = 0;
}

static void write_key(struct simulation *sim, int key)
{
    struct shard *shard = &sim->shards[owner_of(sim, key)];
    append_marker(sim, owner_of(sim, key));
    shard->rows[shard->count++] = (struct row){.key = key, .write_number = ++sim->writes[key]};
}

/* Starts to migrate the slot of one key, or all slots of the key's shard. */
static void start_migration(struct simulation *sim, int key, uint32_t to, bool all)
{
    struct slot_set slots = {0};
    uint32_t from = owner_of(sim, key);
    slot_set_add(&slots, key_slot(bytes_of(keys[key])));
    if (all)
        slot_map_slots_of(sim->map, from, &slots);
    sim->map->version++;
    if (slot_map_begin_migration(sim->map, from, to, &slots) < 0)
        return;
    append_marker(sim, from);
    append_marker(sim, to);
}

static void end_migration(struct simulation *sim, uint32_t number, bool done)
{
    const struct map_migration *migration = slot_map_migration_of(sim->map, number);
    struct slot_set left;
    if (!migration)
        return;
    struct row marker = {.key = -1, .migration = migration->number, .from = migration->from, .to = migration->to};
    sim->map->version++;
    slot_map_end_migration(sim->map, number, done);
    if (!done)
        return;
    sim->shards[marker.to].pending_marker = marker;
    slot_map_slots_of(sim->map, marker.from, &left);
    marker.emptied = slot_set_count(&left) == 0;
    sim->shards[marker.from].pending_marker = marker;
}

static void do_random_action(struct simulation *sim)
{
    uint32_t action = pick(sim, 10), shard = 1 + pick(sim, SHARDS);
    if (action < 4)
        write_key(sim, (int)pick(sim, KEYS));
    else if (action < 6)
        start_migration(sim, (int)pick(sim, KEYS), shard, pick(sim, 3) == 0);
    else if (action < 9)
        end_migration(sim, shard, pick(sim, 5) != 0);
    else
        append_marker(sim, shard);
}

static void add_field(struct shard *shard, struct kv_field field) { shard->fields[shard->reply.count++] = field; }

static void add_row(struct shard *shard, size_t at)
{
    const struct row *row = &shard->rows[at];
    add_field(shard, (struct kv_field){.name = "index", .number = at + 1, .starts_row = true});
    if (row->key >= 0) {
        add_field(shard, (struct kv_field){.name = "time_ns", .number = row->write_number});
        add_field(shard, (struct kv_field){.name = "event", .text = bytes_of("change")});
        add_field(shard, (struct kv_field){.name = "key", .text = bytes_of(keys[row->key])});
        return;
    }
    add_field(shard, (struct kv_field){.name = "move", .number = row->migration});
    add_field(shard, (struct kv_field){.name = "source", .number = row->from});
    add_field(shard, (struct kv_field){.name = "target", .number = row->to});
    add_field(shard, (struct kv_field){.name = "emptied", .number = row->emptied});
}

/* Returns the position of the first marker newer than this slot map version, or the row count. */
static size_t first_marker_after(const struct shard *shard, uint64_t version)
{
    size_t at = 0;
    while (at < shard->count && !(shard->rows[at].key < 0 && shard->rows[at].map > version))
        at++;
    return at;
}

/* Handles a watch request as a node would. Returns -EAGAIN if the request would block. */
static int serve(struct simulation *sim, uint32_t number, const struct kv_request *request)
{
    struct shard *shard = &sim->shards[number];
    size_t unread = first_marker_after(shard, request->map_version);
    size_t at = request->options & KV_OPT_HISTORY ? request->offset : unread;
    if (request->options & KV_OPT_HISTORY && request->if_version != HISTORY + number)
        return -ERANGE;
    if (!(request->options & KV_OPT_SINCE) && unread < shard->count)
        return KV_MOVED;
    if (request->options & KV_OPT_SINCE && at == shard->count)
        return -EAGAIN;
    shard->reply = (struct kv_reply){.kind = KV_REPLY_ROWS, .fields = shard->fields};
    shard->at = 0;
    for (uint32_t left = 1 + pick(sim, PAGE_ROWS); left && at < shard->count; left--)
        add_row(shard, at++);
    add_field(shard, (struct kv_field){.name = "index", .number = at, .starts_row = true});
    add_field(shard, (struct kv_field){.name = "history", .number = HISTORY + number});
    return 0;
}

/* Asserts that each event is the next write of its key. */
static void check_events(struct simulation *sim, const struct buf *rows)
{
    const struct kv_reply reply = {.fields = (const struct kv_field *)(void *)rows->data,
                                   .count = rows->len / sizeof(struct kv_field)};
    struct event event;
    for (size_t at = 0; events_next(&reply, &at, &event);)
        assert_int_equal(event.time_ns, ++sim->delivered[event.key.data[0] - 'a']);
}

/* Polls one shard, or consumes its pending reply. Returns whether there was progress. */
static bool read_part(struct simulation *sim, size_t part)
{
    uint32_t number = sim->cursor.parts[part].shard;
    struct shard *shard = &sim->shards[number];
    struct kv_request request = {.op = KV_OP_WATCH};
    struct buf rows = {0};
    if (!shard->reply.count) {
        int rc = watch_cursor_prepare_request(&sim->cursor, part, &request) ? serve(sim, number, &request) : -EAGAIN;
        assert_true(rc == 0 || rc == -EAGAIN || (rc == -ERANGE && watch_cursor_rule_out(&sim->cursor, part)));
        return rc != -EAGAIN;
    }
    size_t before = shard->at, count = sim->cursor.count;
    int rc = watch_cursor_consume(&sim->cursor, part, &shard->reply, &shard->at, true, &rows);
    assert_in_range(rc, 0, 1);
    if (rc == 0)
        shard->reply.count = 0;
    check_events(sim, &rows);
    buf_close(&rows);
    return shard->at != before || sim->cursor.count != count;
}

static void discard_replies(struct simulation *sim)
{
    for (int i = 1; i <= SHARDS; i++)
        sim->shards[i].reply.count = 0;
}

/* Simulates a new process that resumes from the encoded cursor, or from the index if there is only one shard. */
static void restart_watcher(struct simulation *sim)
{
    const struct cursor_part *sole = watch_cursor_sole_part(&sim->cursor);
    struct buf encoded = {0};
    if (!watch_cursor_is_resolved(&sim->cursor))
        return;
    discard_replies(sim);
    if (sole && pick(sim, 2)) {
        const struct kv_request request = {
            .options = KV_OPT_SINCE | KV_OPT_HISTORY, .offset = sole->index, .if_version = sole->history};
        assert_int_equal(watch_cursor_guess(&sim->cursor, sim->map, &request), 0);
        return;
    }
    assert_int_equal(watch_cursor_encode(&sim->cursor, &encoded), 0);
    assert_int_equal(watch_cursor_decode(&sim->cursor, buf_bytes(&encoded)), 0);
    buf_close(&encoded);
}

static void start_watching(struct simulation *sim)
{
    const struct kv_request everything = {.op = KV_OP_WATCH};
    assert_int_equal(watch_cursor_begin(&sim->cursor, sim->map, &everything), 0);
    for (size_t i = 0; i < sim->cursor.count; i++)
        assert_true(read_part(sim, i) && read_part(sim, i));
    assert_true(watch_cursor_is_resolved(&sim->cursor));
    memcpy(sim->delivered, sim->writes, sizeof sim->delivered);
}

/* Reads all shards except `down` (0 for none) until no events remain. */
static void read_all(struct simulation *sim, uint32_t down)
{
    for (bool more = true; more;) {
        more = false;
        for (size_t i = 0; i < sim->cursor.count; i++)
            more |= sim->cursor.parts[i].shard != down && read_part(sim, i);
    }
}

static void each_event_is_delivered_once_and_in_order_per_key(void **state)
{
    (void)state;
    static struct simulation sim;
    struct rng rng = rng_start(__func__);
    for (int round = 0; round < 300; round++) {
        sim_init(&sim, &rng);
        for (uint32_t left = pick(&sim, 3) * 20; left; left--)
            do_random_action(&sim);
        start_watching(&sim);
        uint32_t read_rate = pick(&sim, 6);
        for (int step = 0; step < STEPS; step++) {
            do_random_action(&sim);
            for (uint32_t left = pick(&sim, read_rate + 2); left; left--)
                read_part(&sim, pick(&sim, (uint32_t)sim.cursor.count));
            if (pick(&sim, 10) == 0)
                restart_watcher(&sim);
        }
        for (uint32_t i = 1; i <= SHARDS; i++)
            append_marker(&sim, i);
        read_all(&sim, 0);
        assert_memory_equal(sim.delivered, sim.writes, sizeof sim.delivered);
        sim_close(&sim);
    }
}

static void migrate_now(struct simulation *sim, int key, uint32_t to, bool all)
{
    uint32_t from = owner_of(sim, key);
    start_migration(sim, key, to, all);
    end_migration(sim, to, true);
    append_marker(sim, from);
    append_marker(sim, to);
}

static void down_shard_delays_only_events_that_follow_its_own(void **state)
{
    (void)state;
    static struct simulation sim;
    struct rng rng = rng_start(__func__);
    sim_init(&sim, &rng);
    migrate_now(&sim, 0, 2, false);
    migrate_now(&sim, 3, 3, false); /* so that shard 3 is read without a marker from shard 2 */
    start_watching(&sim);
    write_key(&sim, 0);
    migrate_now(&sim, 0, 3, false);
    migrate_now(&sim, 1, 4, false);
    for (int key = 0; key < 3; key++)
        write_key(&sim, key);
    read_all(&sim, 2);
    assert_true(sim.delivered[0] == 0 && sim.delivered[1] == 1 && sim.delivered[2] == 1);
    read_all(&sim, 0);
    assert_int_equal(sim.delivered[0], 2);
    sim_close(&sim);
}

static void shard_without_slots_is_not_polled(void **state)
{
    (void)state;
    static struct simulation sim;
    struct rng rng = rng_start(__func__);
    struct kv_request request = {0};
    sim_init(&sim, &rng);
    start_watching(&sim);
    migrate_now(&sim, 0, 2, true);
    read_all(&sim, 0);
    assert_false(watch_cursor_prepare_request(&sim.cursor, 0, &request));
    assert_int_equal(watch_cursor_sole_part(&sim.cursor)->shard, 2);
    sim_close(&sim);
}

static void index_without_history_is_rejected_with_several_shards(void **state)
{
    (void)state;
    static struct simulation sim;
    struct rng rng = rng_start(__func__);
    const struct kv_request request = {.options = KV_OPT_SINCE, .offset = 3};
    sim_init(&sim, &rng);
    assert_int_equal(watch_cursor_guess(&sim.cursor, sim.map, &request), 0);
    migrate_now(&sim, 0, 2, false);
    assert_int_equal(watch_cursor_guess(&sim.cursor, sim.map, &request), -ERANGE);
    sim_close(&sim);
}

static void malformed_cursor_is_rejected(void **state)
{
    (void)state;
    static const char *const texts[] = {"",
                                        "17",
                                        "1.2",
                                        "1.2-",
                                        "1.2-1.0.0",
                                        "1.2-1.0.0.0.5",
                                        "1.2-1.0.0.0.5.6.7",
                                        "1.2-0.0.0.0",
                                        "1.2-10000.0.0.0",
                                        "1.2-1.0.0.0-1.0.0.0",
                                        "1.2-1.0.0.0.",
                                        "1.2-1.0.0.0x",
                                        "1.2-1.0.0.12345678901234567"};
    struct watch_cursor cursor = {0};
    for (size_t i = 0; i < sizeof texts / sizeof texts[0]; i++)
        assert_int_equal(watch_cursor_decode(&cursor, bytes_of(texts[i])), -EINVAL);
    assert_int_equal(watch_cursor_decode(&cursor, bytes_of("1.2-1.0.0.0-2.0.0.0.a.b")), 0);
    watch_cursor_close(&cursor);
}

static void busy_watcher_does_not_evict_the_cursor_of_a_slow_watcher(void **state)
{
    (void)state;
    struct recent_cursors recent;
    char text[64];
    recent_cursors_init(&recent);
    recent_cursors_add(&recent, bytes_of("slow"));
    for (int i = 0; i < RECENT_CURSORS_BYTES / 16; i++) {
        snprintf(text, sizeof text, "busy %d", i);
        recent_cursors_add(&recent, bytes_of(text));
        assert_true(bytes_equal(recent_cursors_use(&recent, recent_cursors_hash(bytes_of(text))), bytes_of(text)));
    }
    assert_non_null(recent_cursors_use(&recent, recent_cursors_hash(bytes_of(text))).data);
    assert_null(recent_cursors_use(&recent, recent_cursors_hash(bytes_of("busy 0"))).data);
    assert_non_null(recent_cursors_use(&recent, recent_cursors_hash(bytes_of("slow"))).data);
    recent_cursors_close(&recent);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_event_is_delivered_once_and_in_order_per_key),
        cmocka_unit_test(down_shard_delays_only_events_that_follow_its_own),
        cmocka_unit_test(shard_without_slots_is_not_polled),
        cmocka_unit_test(index_without_history_is_rejected_with_several_shards),
        cmocka_unit_test(malformed_cursor_is_rejected),
        cmocka_unit_test(busy_watcher_does_not_evict_the_cursor_of_a_slow_watcher),
    };
    return cmocka_run_group_tests_name("watch_cursor", tests, NULL, NULL);
}
