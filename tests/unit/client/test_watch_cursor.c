/* A watcher's place against a naive cluster: each shard is a list of all its rows, and each key counts its changes. */
#include "kvcore/client/watch/watch_cursor.h"

#include "kvcore/base/error.h"
#include "kvcore/client/watch/events.h"
#include "kvcore/client/watch/recent_cursors.h"
#include "tests/support/seed.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { SHARDS = 5, KEYS = 6, ROWS_MAX = 600, PAGE_ROWS = 4, STEPS = 400, HISTORY = 1000 };

static const char *const keys[KEYS] = {"a", "b", "c", "d", "e", "f"};

struct row {
    int key; /* -1: a mark */
    uint64_t change;
    uint64_t move, map; /* `map`: the version by which the shard has learned of the move's end */
    uint32_t from, to;
    bool emptied;
};

struct shard {
    struct row rows[ROWS_MAX]; /* the index of a row is its position plus 1 */
    size_t count;
    struct row unlearned; /* the end of a move that the shard does not know of yet; move 0: none */
    struct kv_field fields[5 * (PAGE_ROWS + 1)];
    struct kv_reply reply; /* count 0: the watcher holds no answer of this shard */
    size_t at;
};

struct world {
    struct chance *chance;
    struct slot_map *map;
    struct shard shards[SHARDS + 1]; /* by number */
    uint64_t changes[KEYS], told[KEYS];
    struct watch_cursor place;
};

static uint32_t pick(struct world *world, uint32_t below) { return (uint32_t)chance_below(world->chance, below); }

static uint32_t owner_of(const struct world *world, int key)
{
    return world->map->owners[key_slot(bytes_of(keys[key]))];
}

static void world_init(struct world *world, struct chance *chance)
{
    *world = (struct world){.chance = chance, .map = slot_map_new(77)};
    for (int i = 0; i < SHARDS; i++)
        assert_int_equal(slot_map_add(world->map, "127.0.0.1:1"), i + 1);
}

static void world_close(struct world *world)
{
    slot_map_free(world->map);
    watch_cursor_close(&world->place);
}

static void learn(struct world *world, uint32_t number)
{
    struct shard *shard = &world->shards[number];
    if (!shard->unlearned.move)
        return;
    shard->unlearned.map = world->map->version;
    shard->rows[shard->count++] = shard->unlearned;
    shard->unlearned.move = 0;
}

static void change(struct world *world, int key)
{
    struct shard *shard = &world->shards[owner_of(world, key)];
    learn(world, owner_of(world, key));
    shard->rows[shard->count++] = (struct row){.key = key, .change = ++world->changes[key]};
}

/* Begins to move the slot of one key, or all slots of its shard. */
static void begin_move(struct world *world, int key, uint32_t to, bool all)
{
    struct slot_set slots = {0};
    uint32_t from = owner_of(world, key);
    slot_set_add(&slots, key_slot(bytes_of(keys[key])));
    if (all)
        slot_map_slots_of(world->map, from, &slots);
    world->map->version++;
    if (slot_map_begin_migration(world->map, from, to, &slots) < 0)
        return;
    learn(world, from);
    learn(world, to);
}

static void end_move(struct world *world, uint32_t number, bool done)
{
    const struct map_migration *move = slot_map_migration_of(world->map, number);
    struct slot_set left;
    if (!move)
        return;
    struct row mark = {.key = -1, .move = move->number, .from = move->from, .to = move->to};
    world->map->version++;
    slot_map_end_migration(world->map, number, done);
    if (!done)
        return;
    world->shards[mark.to].unlearned = mark;
    slot_map_slots_of(world->map, mark.from, &left);
    mark.emptied = slot_set_count(&left) == 0;
    world->shards[mark.from].unlearned = mark;
}

static void disturb(struct world *world)
{
    uint32_t what = pick(world, 10), shard = 1 + pick(world, SHARDS);
    if (what < 4)
        change(world, (int)pick(world, KEYS));
    else if (what < 6)
        begin_move(world, (int)pick(world, KEYS), shard, pick(world, 3) == 0);
    else if (what < 9)
        end_move(world, shard, pick(world, 5) != 0);
    else
        learn(world, shard);
}

static void add_field(struct shard *shard, struct kv_field field) { shard->fields[shard->reply.count++] = field; }

static void add_row(struct shard *shard, size_t at)
{
    const struct row *row = &shard->rows[at];
    add_field(shard, (struct kv_field){.name = "index", .number = at + 1, .starts_row = true});
    if (row->key >= 0) {
        add_field(shard, (struct kv_field){.name = "time_ns", .number = row->change});
        add_field(shard, (struct kv_field){.name = "event", .text = bytes_of("change")});
        add_field(shard, (struct kv_field){.name = "key", .text = bytes_of(keys[row->key])});
        return;
    }
    add_field(shard, (struct kv_field){.name = "move", .number = row->move});
    add_field(shard, (struct kv_field){.name = "source", .number = row->from});
    add_field(shard, (struct kv_field){.name = "target", .number = row->to});
    add_field(shard, (struct kv_field){.name = "emptied", .number = row->emptied});
}

/* The position of the first mark after this version of the map, or the end. */
static size_t first_mark_after(const struct shard *shard, uint64_t version)
{
    size_t at = 0;
    while (at < shard->count && !(shard->rows[at].key < 0 && shard->rows[at].map > version))
        at++;
    return at;
}

/* Answers as a node does. -EAGAIN: the request would wait. */
static int serve(struct world *world, uint32_t number, const struct kv_request *request)
{
    struct shard *shard = &world->shards[number];
    size_t unread = first_mark_after(shard, request->map_version);
    size_t at = request->options & KV_OPT_HISTORY ? request->offset : unread;
    if (request->options & KV_OPT_HISTORY && request->if_version != HISTORY + number)
        return -ERANGE;
    if (!(request->options & KV_OPT_SINCE) && unread < shard->count)
        return KV_MOVED;
    if (request->options & KV_OPT_SINCE && at == shard->count)
        return -EAGAIN;
    shard->reply = (struct kv_reply){.kind = KV_REPLY_ROWS, .fields = shard->fields};
    shard->at = 0;
    for (uint32_t left = 1 + pick(world, PAGE_ROWS); left && at < shard->count; left--)
        add_row(shard, at++);
    add_field(shard, (struct kv_field){.name = "index", .number = at, .starts_row = true});
    add_field(shard, (struct kv_field){.name = "history", .number = HISTORY + number});
    return 0;
}

/* Each event has to be the next change of its key. */
static void hear(struct world *world, const struct buf *rows)
{
    const struct kv_reply reply = {.fields = (const struct kv_field *)(void *)rows->data,
                                   .count = rows->len / sizeof(struct kv_field)};
    struct event event;
    for (size_t at = 0; events_next(&reply, &at, &event);)
        assert_int_equal(event.time_ns, ++world->told[event.key.data[0] - 'a']);
}

/* Asks one shard, or passes what it has answered. False: the place is as before. */
static bool read_part(struct world *world, size_t part)
{
    uint32_t number = world->place.parts[part].shard;
    struct shard *shard = &world->shards[number];
    struct kv_request request = {.op = KV_OP_WATCH};
    struct buf rows = {0};
    if (!shard->reply.count) {
        int rc = watch_cursor_prepare_request(&world->place, part, &request) ? serve(world, number, &request) : -EAGAIN;
        assert_true(rc == 0 || rc == -EAGAIN || (rc == -ERANGE && watch_cursor_rule_out(&world->place, part)));
        return rc != -EAGAIN;
    }
    size_t before = shard->at, count = world->place.count;
    int rc = watch_cursor_consume(&world->place, part, &shard->reply, &shard->at, true, &rows);
    assert_in_range(rc, 0, 1);
    if (rc == 0)
        shard->reply.count = 0;
    hear(world, &rows);
    buf_close(&rows);
    return shard->at != before || world->place.count != count;
}

static void forget_answers(struct world *world)
{
    for (int i = 1; i <= SHARDS; i++)
        world->shards[i].reply.count = 0;
}

/* Another process goes on: from the cursor, or from a sole shard's index. */
static void hand_over(struct world *world)
{
    const struct cursor_part *sole = watch_cursor_sole_part(&world->place);
    struct buf cursor = {0};
    if (!watch_cursor_is_resolved(&world->place))
        return;
    forget_answers(world);
    if (sole && pick(world, 2)) {
        const struct kv_request request = {
            .options = KV_OPT_SINCE | KV_OPT_HISTORY, .offset = sole->index, .if_version = sole->history};
        assert_int_equal(watch_cursor_guess(&world->place, world->map, &request), 0);
        return;
    }
    assert_int_equal(watch_cursor_encode(&world->place, &cursor), 0);
    assert_int_equal(watch_cursor_decode(&world->place, buf_bytes(&cursor)), 0);
    buf_close(&cursor);
}

static void begin_watching(struct world *world)
{
    const struct kv_request everything = {.op = KV_OP_WATCH};
    assert_int_equal(watch_cursor_begin(&world->place, world->map, &everything), 0);
    for (size_t i = 0; i < world->place.count; i++)
        assert_true(read_part(world, i) && read_part(world, i));
    assert_true(watch_cursor_is_resolved(&world->place));
    memcpy(world->told, world->changes, sizeof world->told);
}

/* Reads all shards but one (0: all) until nothing more comes. */
static void read_all(struct world *world, uint32_t down)
{
    for (bool more = true; more;) {
        more = false;
        for (size_t i = 0; i < world->place.count; i++)
            more |= world->place.parts[i].shard != down && read_part(world, i);
    }
}

static void each_change_is_told_once_and_in_the_order_of_its_key(void **state)
{
    (void)state;
    static struct world world;
    struct chance chance = chance_start(__func__);
    for (int round = 0; round < 300; round++) {
        world_init(&world, &chance);
        for (uint32_t left = pick(&world, 3) * 20; left; left--)
            disturb(&world);
        begin_watching(&world);
        uint32_t eagerness = pick(&world, 6);
        for (int step = 0; step < STEPS; step++) {
            disturb(&world);
            for (uint32_t left = pick(&world, eagerness + 2); left; left--)
                read_part(&world, pick(&world, (uint32_t)world.place.count));
            if (pick(&world, 10) == 0)
                hand_over(&world);
        }
        for (uint32_t i = 1; i <= SHARDS; i++)
            learn(&world, i);
        read_all(&world, 0);
        assert_memory_equal(world.told, world.changes, sizeof world.told);
        world_close(&world);
    }
}

static void move_now(struct world *world, int key, uint32_t to, bool all)
{
    uint32_t from = owner_of(world, key);
    begin_move(world, key, to, all);
    end_move(world, to, true);
    learn(world, from);
    learn(world, to);
}

static void shard_that_is_down_holds_up_only_what_follows_its_events(void **state)
{
    (void)state;
    static struct world world;
    struct chance chance = chance_start(__func__);
    world_init(&world, &chance);
    move_now(&world, 0, 2, false);
    move_now(&world, 3, 3, false); /* so that shard 3 is read although shard 2 has not named it */
    begin_watching(&world);
    change(&world, 0);
    move_now(&world, 0, 3, false);
    move_now(&world, 1, 4, false);
    for (int key = 0; key < 3; key++)
        change(&world, key);
    read_all(&world, 2);
    assert_true(world.told[0] == 0 && world.told[1] == 1 && world.told[2] == 1);
    read_all(&world, 0);
    assert_int_equal(world.told[0], 2);
    world_close(&world);
}

static void shard_that_has_given_all_away_is_not_asked(void **state)
{
    (void)state;
    static struct world world;
    struct chance chance = chance_start(__func__);
    struct kv_request request = {0};
    world_init(&world, &chance);
    begin_watching(&world);
    move_now(&world, 0, 2, true);
    read_all(&world, 0);
    assert_false(watch_cursor_prepare_request(&world.place, 0, &request));
    assert_int_equal(watch_cursor_sole_part(&world.place)->shard, 2);
    world_close(&world);
}

static void index_without_history_is_no_place_among_several_shards(void **state)
{
    (void)state;
    static struct world world;
    struct chance chance = chance_start(__func__);
    const struct kv_request request = {.options = KV_OPT_SINCE, .offset = 3};
    world_init(&world, &chance);
    assert_int_equal(watch_cursor_guess(&world.place, world.map, &request), 0);
    move_now(&world, 0, 2, false);
    assert_int_equal(watch_cursor_guess(&world.place, world.map, &request), -ERANGE);
    world_close(&world);
}

static void text_that_is_no_cursor_is_refused(void **state)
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
    struct watch_cursor place = {0};
    for (size_t i = 0; i < sizeof texts / sizeof texts[0]; i++)
        assert_int_equal(watch_cursor_decode(&place, bytes_of(texts[i])), -EINVAL);
    assert_int_equal(watch_cursor_decode(&place, bytes_of("1.2-1.0.0.0-2.0.0.0.a.b")), 0);
    watch_cursor_close(&place);
}

static void busy_watcher_does_not_push_out_the_place_of_a_slow_one(void **state)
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
        cmocka_unit_test(each_change_is_told_once_and_in_the_order_of_its_key),
        cmocka_unit_test(shard_that_is_down_holds_up_only_what_follows_its_events),
        cmocka_unit_test(shard_that_has_given_all_away_is_not_asked),
        cmocka_unit_test(index_without_history_is_no_place_among_several_shards),
        cmocka_unit_test(text_that_is_no_cursor_is_refused),
        cmocka_unit_test(busy_watcher_does_not_push_out_the_place_of_a_slow_one),
    };
    return cmocka_run_group_tests_name("place", tests, NULL, NULL);
}
