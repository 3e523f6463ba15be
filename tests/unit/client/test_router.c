/* Tests the router against shards that a test answers by hand, under virtual time. At first shard n has the slots with
 * slot % 3 == n - 1. */
#include "kvcore/base/error.h"
#include "kvcore/base/id.h"
#include "kvcore/client/route/router.h"
#include "kvcore/rpc/reply_copy.h"
#include "tests/support/seed.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { SHARDS = 3, QUEUE_MAX = 256, KEYS_MAX = 8, NAME_BYTES = 16, TIMEOUT_MS = 5000, ROOT_WAIT_MS = 2000 };

/* A request that a shard has got. Of its bytes only the names are kept. */
struct asked {
    struct kv_call *call;
    struct kv_request request;
    char names[KEYS_MAX][NAME_BYTES], after[NAME_BYTES];
    uint64_t first_id;
    int cancelled;
};

struct fake {
    struct backend backend;
    struct router_shard *shard;
    struct asked queue[QUEUE_MAX];
    size_t count;
    bool down, closed;
    uint64_t acknowledged;
};

struct result {
    struct kv_call call;
    struct reply_copy copy;
    struct kv_attr touched;
    bool done;
};

static struct {
    struct router *router;
    struct fake fakes[SHARDS + 1];
    struct slot_map *map; /* the register's */
    int64_t now_ms, wake_ms;
    struct result results[QUEUE_MAX];
    size_t result_count;
} world;

/* --- the shards --- */

static void keep_name(char to[NAME_BYTES], struct bytes name)
{
    snprintf(to, NAME_BYTES, "%.*s", (int)name.len, name.len ? name.data : "");
}

static const struct kv_reply *fake_submit(struct backend *backend, const struct kv_request *request,
                                          struct kv_call *call)
{
    struct fake *fake = (struct fake *)backend;
    assert_true(!fake->closed && fake->count < QUEUE_MAX && request->inode_count <= KEYS_MAX);
    struct asked *asked = &fake->queue[fake->count++];
    *asked = (struct asked){.call = call, .request = *request};
    keep_name(asked->names[0], request->inode.name);
    keep_name(asked->after, request->after);
    for (size_t i = 0; i < request->inode_count; i++)
        keep_name(asked->names[i], request->inodes[i].name);
    asked->first_id = request->inode_count ? request->inodes[0].id : request->inode.id;
    return NULL;
}

static void fake_cancel(struct backend *backend, struct kv_call *call, int code)
{
    struct fake *fake = (struct fake *)backend;
    for (size_t i = 0; i < fake->count; i++)
        if (fake->queue[i].call == call)
            fake->queue[i].cancelled = code;
}

static void fake_withdraw(struct backend *backend, struct kv_call *call)
{
    (void)backend;
    (void)call;
}

static bool fake_connected(struct backend *backend) { return !((struct fake *)backend)->down; }

static int on_open(void *user, struct router_shard *shard, const struct map_shard *entry, struct backend **ret_backend)
{
    static const struct backend_ops ops = {fake_submit, fake_cancel, fake_withdraw, fake_connected};
    struct fake *fake = &world.fakes[entry->number];
    (void)user;
    fake->backend.ops = &ops;
    fake->shard = shard;
    *ret_backend = &fake->backend;
    return 0;
}

static void on_close(void *user, struct backend *backend)
{
    (void)user;
    ((struct fake *)backend)->closed = true;
}

static int64_t on_now(void *user)
{
    (void)user;
    return world.now_ms;
}

static void on_wake(void *user, int64_t at_ms)
{
    (void)user;
    world.wake_ms = at_ms;
}

static void on_tell(void *user, struct backend *backend, const struct kv_request *request)
{
    (void)user;
    ((struct fake *)backend)->acknowledged = request->ticket;
}

static void deliver(struct fake *fake, size_t at, const struct kv_reply *reply)
{
    struct kv_call *call = fake->queue[at].call;
    memmove(&fake->queue[at], &fake->queue[at + 1], (--fake->count - at) * sizeof *fake->queue);
    call->on_reply(call, reply);
}

/* Ends one cancelled request, or answers one for the map. False: there is none. */
static bool serve_by_itself(struct fake *fake)
{
    for (size_t i = 0; i < fake->count; i++) {
        if (fake->queue[i].cancelled) {
            deliver(fake, i, &(struct kv_reply){.error = fake->queue[i].cancelled});
            return true;
        }
        if (fake->queue[i].request.op == KV_OP_SLOT_MAP && !fake->down) {
            struct buf map = {0};
            assert_int_equal(slot_map_encode(&map, world.map), 0);
            struct bytes piece = buf_bytes(&map);
            deliver(fake, i, &(struct kv_reply){.kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1});
            buf_close(&map);
            return true;
        }
    }
    return false;
}

static void pass(int64_t span_ms)
{
    int64_t end_ms = world.now_ms + span_ms;
    for (;;) {
        bool served = false;
        for (int n = 1; n <= SHARDS; n++)
            served |= serve_by_itself(&world.fakes[n]);
        if (served)
            continue;
        if (world.wake_ms > end_ms)
            break;
        world.now_ms = world.wake_ms;
        world.wake_ms = INT64_MAX;
        router_tick(world.router);
    }
    world.now_ms = end_ms;
}

/* The oldest request of the shard, which must be of this operation. */
static const struct asked *next_at(int shard, enum kv_op op)
{
    assert_true(world.fakes[shard].count > 0);
    assert_int_equal(world.fakes[shard].queue[0].request.op, op);
    return &world.fakes[shard].queue[0];
}

static void answer(int shard, enum kv_op op, struct kv_reply reply)
{
    next_at(shard, op);
    reply.kind = kv_op_info(op)->reply;
    deliver(&world.fakes[shard], 0, &reply);
    pass(0);
}

static void assert_queues(size_t one, size_t two, size_t three)
{
    assert_int_equal(world.fakes[1].count, one);
    assert_int_equal(world.fakes[2].count, two);
    assert_int_equal(world.fakes[3].count, three);
}

static void take_down(int shard)
{
    world.fakes[shard].down = true;
    router_shard_down(world.fakes[shard].shard);
}

#define OK            ((struct kv_reply){0})
#define MOVED         ((struct kv_reply){.error = KV_MOVED, .routing_version = world.map->version, .text = "not mine"})
#define STALE(number) ((struct kv_reply){.error = -ESTALE, .routing_version = number})

/* --- the caller --- */

static void on_result(struct kv_call *call, const struct kv_reply *reply)
{
    struct result *result = (struct result *)call;
    assert_false(result->done);
    result->done = true;
    if (!reply->error && reply->post_op_attrs)
        result->touched = reply->post_op_attrs[0];
    reply_copy_set(&result->copy, reply);
}

static struct result *ask(struct kv_request request)
{
    struct result *result = &world.results[world.result_count++ % QUEUE_MAX];
    reply_copy_close(&result->copy);
    *result = (struct result){.call.on_reply = on_result};
    assert_null(backend_submit(router_backend(world.router), &request, &result->call));
    assert_false(result->done);
    pass(0);
    return result;
}

static const struct kv_reply *ended(const struct result *result, int error)
{
    assert_true(result->done);
    assert_int_equal(result->copy.reply.error, error);
    return &result->copy.reply;
}

/* A key that the shard has at first. */
static struct kv_ref key_at(unsigned shard)
{
    static char keys[SHARDS + 1][NAME_BYTES];
    for (int i = 0; !keys[shard][0] || key_slot(bytes_of(keys[shard])) % SHARDS != shard - 1; i++)
        snprintf(keys[shard], NAME_BYTES, "k%d", i);
    return kv_ref_key(bytes_of(keys[shard]));
}

static uint64_t id_at(unsigned shard) { return id_make(SHARDS + shard - 1, 5); }

static void move_key(struct kv_ref key, uint16_t shard)
{
    world.map->owners[key_slot(key.name)] = shard;
    world.map->version++;
}

static void begin(uint64_t cluster, bool for_mount)
{
    static const struct router_ops ops = {on_open, on_close, on_now, on_wake, NULL, on_tell};
    const struct router_options options = {TIMEOUT_MS, for_mount, for_mount ? ROOT_WAIT_MS : 0};
    memset(&world, 0, sizeof world);
    world.now_ms = 1000;
    world.wake_ms = INT64_MAX;
    world.map = slot_map_new(cluster);
    for (int n = 1; n <= SHARDS; n++)
        assert_int_equal(slot_map_add(world.map, "host:1"), n);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        world.map->owners[slot] = (uint16_t)(slot % SHARDS + 1);
    assert_int_equal(router_new(&ops, NULL, &options, &world.router), 0);
    router_set_map(world.router, slot_map_next(world.map));
    world.map->version++;
    pass(0);
}

static int end(void **state)
{
    (void)state;
    router_free(world.router);
    slot_map_free(world.map);
    for (size_t i = 0; i < QUEUE_MAX; i++)
        reply_copy_close(&world.results[i].copy);
    return 0;
}

/* --- redirects --- */

static void a_request_goes_to_its_shard_and_connects_to_no_other(void **state)
{
    (void)state;
    begin(7, false);
    struct result *get = ask((struct kv_request){.op = KV_OP_GET, .inode = key_at(2)});
    assert_queues(0, 1, 0);
    answer(2, KV_OP_GET, (struct kv_reply){.error = -ENOENT});
    ended(get, -ENOENT);
    assert_true(!world.fakes[1].shard && !world.fakes[3].shard);
}

/* Shards learn of a move late, and each answers in order at a pace of its own. */
static void changes_of_a_key_happen_once_and_in_order_while_it_moves(void **state)
{
    struct chance chance = chance_start("order");
    int64_t submitted = 0, done = 0;
    uint16_t owner = 1;
    bool knows = true;
    (void)state;
    begin(7, false);
    while (done < 3000) {
        int shard = 1 + (int)chance_below(&chance, SHARDS);
        uint64_t dice = chance_below(&chance, 40);
        if (dice < 6 && submitted - done < 50) {
            ask((struct kv_request){.op = KV_OP_INCR, .inode = key_at(1), .delta = submitted++});
        } else if (dice == 6 && !world.fakes[shard].count && shard != owner) {
            move_key(key_at(1), owner = (uint16_t)shard);
            router_refresh(world.router, world.map->version);
            knows = false;
        } else if (dice < 12) {
            knows = true;
        } else if (world.fakes[shard].count && shard == owner && knows) {
            assert_int_equal(next_at(shard, KV_OP_INCR)->request.delta, done++);
            answer(shard, KV_OP_INCR, OK);
        } else if (world.fakes[shard].count) {
            answer(shard, KV_OP_INCR, MOVED);
        }
        pass(dice == 7);
    }
}

static void the_deadline_holds_across_redirects_which_slow_down(void **state)
{
    int attempts = 0;
    (void)state;
    begin(7, false);
    struct result *set = ask((struct kv_request){.op = KV_OP_SET, .inode = key_at(1)});
    for (int ms = 0; ms < TIMEOUT_MS; ms++) {
        assert_false(set->done);
        for (; world.fakes[1].count; attempts++)
            answer(1, KV_OP_SET, MOVED);
        pass(1);
    }
    ended(set, -ETIMEDOUT);
    assert_in_range(attempts, 50, 100);
}

static void a_withdrawn_lock_is_not_asked_for_at_the_next_shard(void **state)
{
    (void)state;
    begin(7, false);
    struct result *lock = ask((struct kv_request){.op = KV_OP_LOCK, .options = KV_OPT_WAIT, .inode = key_at(1)});
    pass(2 * TIMEOUT_MS);
    assert_false(lock->done);
    backend_withdraw(router_backend(world.router), &lock->call);
    move_key(key_at(1), 2);
    answer(1, KV_OP_LOCK, MOVED);
    pass(100);
    ended(lock, -EINTR);
    assert_queues(0, 0, 0);
}

static void remove_third_shard(void)
{
    for (unsigned slot = 2; slot < SLOTS; slot += SHARDS)
        world.map->owners[slot] = 1;
    assert_int_equal(slot_map_remove(world.map, 3), 0);
    world.map->version++;
}

static void only_what_was_never_sent_leaves_a_shard_that_is_gone(void **state)
{
    (void)state;
    begin(7, false);
    struct result *sent = ask((struct kv_request){.op = KV_OP_INCR, .inode = key_at(3), .delta = 1});
    take_down(3);
    struct result *unsent = ask((struct kv_request){.op = KV_OP_INCR, .inode = key_at(3), .delta = 2});
    remove_third_shard();
    pass(1500 + CLIENT_REMOVED_MS);
    ended(sent, KV_UNCERTAIN);
    assert_int_equal(next_at(1, KV_OP_INCR)->request.delta, 2);
    answer(1, KV_OP_INCR, OK);
    ended(unsent, 0);
    assert_true(world.fakes[3].closed);
}

static void a_removed_shard_that_returns_in_time_answers_for_its_change(void **state)
{
    (void)state;
    begin(7, false);
    struct result *sent = ask((struct kv_request){.op = KV_OP_INCR, .inode = key_at(3), .delta = 1});
    take_down(3);
    remove_third_shard();
    router_set_map(world.router, slot_map_next(world.map));
    pass(CLIENT_REMOVED_MS - 1);
    assert_false(sent->done);
    world.fakes[3].down = false;
    router_shard_up(world.fakes[3].shard);
    pass(100);
    answer(3, KV_OP_INCR, OK);
    ended(sent, 0);
    assert_queues(0, 0, 0);
}

static void a_change_that_was_never_sent_goes_on_although_its_old_shard_returns(void **state)
{
    (void)state;
    begin(7, false);
    ask((struct kv_request){.op = KV_OP_GET, .inode = key_at(3)});
    answer(3, KV_OP_GET, OK);
    take_down(3);
    struct result *unsent = ask((struct kv_request){.op = KV_OP_INCR, .inode = key_at(3), .delta = 1});
    move_key(key_at(3), 1);
    router_set_map(world.router, slot_map_next(world.map));
    assert_int_equal(next_at(3, KV_OP_INCR)->cancelled, KV_MOVED);
    world.fakes[3].down = false; /* before the backend has reported the cancellation */
    router_shard_up(world.fakes[3].shard);
    pass(0);
    answer(1, KV_OP_INCR, OK);
    ended(unsent, 0);
}

static void detours_are_followed_but_not_for_ever(void **state)
{
    (void)state;
    begin(7, false);
    struct result *get = ask((struct kv_request){.op = KV_OP_GET, .inode = key_at(1)});
    for (unsigned i = 0; i <= SYMLINK_DEPTH_MAX; i++)
        answer(1 + i % 2, KV_OP_GET,
               (struct kv_reply){.error = KV_DETOUR, .routing_version = 1, .primary = key_at(2 - i % 2).name});
    ended(get, -ELOOP);
}

/* --- several keys --- */

static void answer_with_names(int shard)
{
    const struct asked asked = *next_at(shard, KV_OP_MGET);
    struct kv_entry entries[KEYS_MAX];
    for (size_t i = 0; i < asked.request.inode_count; i++)
        entries[i] = (struct kv_entry){.name = bytes_of(asked.names[i]), .present = true};
    answer(shard, KV_OP_MGET, (struct kv_reply){.entries = entries, .count = asked.request.inode_count});
}

static void mget_keeps_its_order_when_a_part_is_split_again(void **state)
{
    const struct kv_ref moving = kv_ref_key(bytes_of("x"));
    int from = 1 + (int)(key_slot(moving.name) % SHARDS), to = from % SHARDS + 1;
    const struct kv_ref keys[] = {key_at(3), moving, key_at(1), key_at(2), key_at(3), moving};
    (void)state;
    begin(7, false);
    struct result *mget = ask((struct kv_request){.op = KV_OP_MGET, .inodes = keys, .inode_count = 6});
    assert_queues(1, 1, 1);
    move_key(moving, (uint16_t)to);
    answer(from, KV_OP_MGET, (struct kv_reply){.error = KV_CROSSSLOT, .routing_version = world.map->version});
    for (int shard = 1; shard <= SHARDS; shard++)
        while (world.fakes[shard].count)
            answer_with_names(shard);
    assert_int_equal(ended(mget, 0)->count, 6);
    for (size_t i = 0; i < 6; i++)
        assert_true(bytes_equal(mget->copy.reply.entries[i].name, keys[i].name));
}

static void mset_across_shards_needs_split_which_no_shard_sees(void **state)
{
    const struct kv_ref keys[] = {key_at(1), key_at(2)};
    const struct bytes values[2] = {0};
    struct kv_request request = {.op = KV_OP_MSET, .inodes = keys, .values = values, .inode_count = 2};
    (void)state;
    begin(7, false);
    struct result *mset = ask(request);
    answer(1, KV_OP_MSET, (struct kv_reply){.error = KV_CROSSSLOT, .routing_version = world.map->version});
    assert_non_null(strstr(ended(mset, KV_CROSSSLOT)->text, "--split"));
    request.options = KV_OPT_SPLIT;
    mset = ask(request);
    assert_int_equal(next_at(1, KV_OP_MSET)->request.options, 0);
    answer(1, KV_OP_MSET, (struct kv_reply){.error = -ENOSPC});
    assert_false(mset->done);
    answer(2, KV_OP_MSET, OK);
    ended(mset, -ENOSPC);
}

/* --- ids --- */

static void an_id_is_sought_once_and_a_shard_that_is_down_does_not_hinder(void **state)
{
    const struct kv_request read = {.op = KV_OP_READ, .inode = kv_ref_id(id_at(1))};
    (void)state;
    begin(7, true);
    take_down(2);
    struct result *first = ask(read);
    answer(1, KV_OP_READ, STALE(1));
    answer(3, KV_OP_STAT, (struct kv_reply){.attr.id = id_at(1)});
    answer(3, KV_OP_READ, OK);
    ended(first, 0);
    ask(read);
    next_at(3, KV_OP_READ);
    assert_int_equal(world.fakes[1].count, 0);
}

static void an_id_is_gone_after_two_rounds_without_arrivals(void **state)
{
    (void)state;
    begin(7, false);
    struct result *read = ask((struct kv_request){.op = KV_OP_READ, .inode = kv_ref_id(id_at(1))});
    answer(1, KV_OP_READ, STALE(1));
    for (int round = 0; round < 3; round++)
        for (int shard = 1; shard <= SHARDS; shard++) {
            assert_false(read->done);
            answer(shard, KV_OP_STAT, STALE(shard == 2 && round ? 2 : 1));
        }
    assert_int_equal(ended(read, -ESTALE)->routing_version, 0);
}

static void a_rename_says_where_its_target_directory_was_found(void **state)
{
    (void)state;
    begin(7, false);
    ask((struct kv_request){.op = KV_OP_RENAME, .inode = key_at(1), .target = kv_ref_name(id_at(2), bytes_of("n"))});
    assert_int_equal(next_at(1, KV_OP_RENAME)->request.shard, 2);
    answer(1, KV_OP_RENAME, STALE(1));
    answer(3, KV_OP_STAT, (struct kv_reply){.attr.id = id_at(2)});
    assert_int_equal(next_at(1, KV_OP_RENAME)->request.shard, 3);
    assert_true(next_at(1, KV_OP_RENAME)->request.options & KV_OPT_SHARD);
}

/* --- the root --- */

enum { NAMES = 400 };

/* Name i is "n" and i, with the cookie 3 + i / 2. Pages end early at will. */
static void answer_page(int shard, const uint8_t *holders, struct chance *chance)
{
    static char names[NAMES][NAME_BYTES];
    static struct kv_entry entries[NAMES];
    const struct asked asked = world.fakes[shard].queue[0];
    size_t count = 0, limit = 1 + chance_below(chance, asked.request.limit);
    for (unsigned i = 0; i < NAMES; i++) {
        snprintf(names[i], NAME_BYTES, "n%03u", i);
        bool is_behind =
            asked.request.op == KV_OP_LS ? strcmp(names[i], asked.after) > 0 : 3 + i / 2 > asked.request.cookie;
        bool is_twin = asked.request.op == KV_OP_READDIR && count && entries[count - 1].cookie == 3 + i / 2;
        if (holders[i] >> shard & 1 && is_behind && (count < limit || is_twin))
            entries[count++] = (struct kv_entry){.name = bytes_of(names[i]), .cookie = 3 + i / 2};
    }
    answer(shard, asked.request.op, (struct kv_reply){.entries = entries, .count = count});
}

static void list_against_model(enum kv_op op, struct chance *chance)
{
    uint8_t holders[NAMES]; /* a bit for each node that has the name */
    char expected[NAMES * 4 + 1] = "", listed[NAMES * 4 * SHARDS + 1] = "", name[NAME_BYTES];
    struct kv_request request = {.op = op, .options = KV_OPT_LIMIT, .limit = 1 + (uint32_t)chance_below(chance, 100)};
    unsigned sparseness = 1 + (unsigned)chance_below(chance, 20), found = 0, wanted = 0;
    for (unsigned i = 0; i < NAMES; i++) {
        snprintf(name, sizeof name, "n%03u", i);
        unsigned owner = 1u << world.map->owners[key_slot(bytes_of(name))];
        holders[i] = (uint8_t)((chance_next(chance) & ~owner) | (chance_below(chance, sparseness) ? 0 : owner));
        wanted += (holders[i] & owner) != 0;
        if (holders[i] & owner)
            strcat(expected, name);
    }
    for (;;) {
        struct result *page = ask(request);
        for (int shard = 1; !page->done; shard = shard % SHARDS + 1)
            if (world.fakes[shard].count)
                answer_page(shard, holders, chance);
        const struct kv_reply *reply = ended(page, 0);
        if (!reply->count)
            break;
        assert_true(op == KV_OP_READDIR || reply->count <= request.limit);
        for (size_t i = 0; i < reply->count; i++, found++) {
            keep_name(name, reply->entries[i].name);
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

static void the_root_lists_each_name_once_that_lies_where_it_belongs(void **state)
{
    struct chance chance = chance_start("listing");
    (void)state;
    begin(0, false);
    for (int i = 0; i < 20; i++)
        list_against_model(i % 2 ? KV_OP_LS : KV_OP_READDIR, &chance);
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

static struct result *ask_root(void) { return ask((struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(ROOT_ID)}); }

static struct kv_attr learn_root(void)
{
    struct result *stat = ask_root();
    for (int shard = SHARDS; shard >= 1; shard--)
        answer(shard, KV_OP_STAT, (struct kv_reply){.attr = root_part(shard, 1, 1000 * shard)});
    return ended(stat, 0)->attr;
}

static uint64_t recall(int shard, uint64_t ticket, uint64_t id)
{
    const struct kv_invalidation change = {.id = id};
    return router_recall(world.router, world.fakes[shard].shard, &(struct kv_recall){ticket, &change, 1});
}

static void a_change_at_a_shard_with_a_slow_clock_shows_in_the_whole_root(void **state)
{
    struct kv_attr touched = root_part(2, 2, 2500);
    (void)state;
    begin(7, true);
    struct kv_attr root = learn_root();
    assert_true(root.leased && root.mode == (S_IFDIR | 1) && root.nlink == 5 && root.mtime_ns == 3000);
    struct result *create = ask((struct kv_request){.op = KV_OP_CREATE, .options = KV_OPT_LEASE, .inode = key_at(2)});
    answer(2, KV_OP_CREATE,
           (struct kv_reply){.attr.id = id_at(2), .has_post_op = true, .post_op_attrs = &touched, .post_op_count = 1});
    assert_true(create->touched.leased && create->touched.mode == root.mode && create->touched.nlink == 5);
    assert_true(create->touched.version > root.version && create->touched.mtime_ns > root.mtime_ns);
    recall(3, 1, ROOT_ID);
    ask_root();
    assert_queues(0, 0, 1);
}

static void a_silent_shard_delays_the_root_once(void **state)
{
    (void)state;
    begin(7, true);
    learn_root();
    recall(1, 1, ROOT_ID);
    struct result *stat = ask_root();
    assert_false(stat->done);
    pass(500);
    assert_false(ended(stat, 0)->attr.leased);
    assert_int_equal(ended(ask_root(), 0)->attr.mode, S_IFDIR | 1);
    answer(1, KV_OP_STAT, (struct kv_reply){.attr = root_part(1, 2, 5000)});
    assert_true(ended(ask_root(), 0)->attr.leased);
}

static void what_locks_the_root_does_not_wait_for_a_shard_for_ever(void **state)
{
    const struct kv_request lookup = {.op = KV_OP_STAT, .inode = kv_ref_name(ROOT_ID, key_at(2).name)};
    (void)state;
    begin(7, true);
    take_down(2);
    struct result *looked = ask(lookup),
                  *read = ask((struct kv_request){.op = KV_OP_READ, .inode = kv_ref_id(id_at(2))});
    pass(ROOT_WAIT_MS - 1);
    assert_false(looked->done);
    pass(1);
    assert_non_null(strstr(ended(looked, -ETIMEDOUT)->text, "shard 2"));
    ended(ask(lookup), -ETIMEDOUT);
    ended(ask((struct kv_request){.op = KV_OP_READDIR}), -ETIMEDOUT);
    assert_false(read->done);
}

static void a_recall_during_a_listing_of_the_root_takes_its_leases(void **state)
{
    const struct kv_entry entry = {.name = key_at(1).name, .cookie = 9, .attr = {.id = id_at(1), .leased = true}};
    (void)state;
    begin(7, true);
    struct result *page = ask((struct kv_request){.op = KV_OP_READDIR});
    answer(1, KV_OP_READDIR, (struct kv_reply){.entries = &entry, .count = 1});
    recall(1, 1, id_at(1));
    answer(2, KV_OP_READDIR, OK);
    answer(3, KV_OP_READDIR, OK);
    assert_false(ended(page, 0)->entries[0].attr.leased);
}

static void statfs_counts_a_silent_shard_as_it_last_was(void **state)
{
    const struct kv_field total = {.name = "bytes_total", .number = 100};
    const struct kv_reply figures = {.fields = &total, .count = 1};
    (void)state;
    begin(7, true);
    router_shard_up(world.fakes[3].shard);
    pass(1);
    answer(3, KV_OP_STATFS, figures);
    struct result *statfs = ask((struct kv_request){.op = KV_OP_STATFS});
    answer(1, KV_OP_STATFS, figures);
    answer(2, KV_OP_STATFS, figures);
    pass(1000);
    assert_int_equal(ended(statfs, 0)->fields[0].number, 300);
}

/* --- sessions --- */

static void each_shard_gets_its_own_tickets_back(void **state)
{
    (void)state;
    begin(7, true);
    recall(1, 40, 5);
    uint64_t second = recall(2, 3, 5), third = recall(1, 41, 5);
    router_recalled(world.router, second);
    assert_true(world.fakes[1].acknowledged == 40 && world.fakes[2].acknowledged == 3);
    router_recalled(world.router, third);
    assert_true(world.fakes[1].acknowledged == 41 && world.fakes[3].acknowledged == 0);
}

static void a_node_is_kept_and_released_at_the_shard_that_asked(void **state)
{
    const uint64_t id = id_at(1), other = id + 1;
    const struct kv_ref ref = kv_ref_id(id);
    (void)state;
    begin(7, true);
    router_inuse_query(world.fakes[3].shard, &(struct kv_inuse_query){8, &id, 1});
    uint64_t number = router_inuse_query(world.fakes[2].shard, &(struct kv_inuse_query){2, &other, 1});
    ended(ask((struct kv_request){.op = KV_OP_KEEP, .ticket = number, .inodes = &ref, .inode_count = 1}), 0);
    assert_true(next_at(2, KV_OP_KEEP)->request.ticket == 2 && next_at(2, KV_OP_KEEP)->request.inode_count == 0);
    assert_true(next_at(3, KV_OP_KEEP)->request.ticket == 8 && next_at(3, KV_OP_KEEP)->first_id == id);
    answer(3, KV_OP_KEEP, OK);
    ended(ask((struct kv_request){.op = KV_OP_RELEASE, .inodes = &ref, .inode_count = 1}), 0);
    answer(3, KV_OP_RELEASE, (struct kv_reply){.error = -ENOSPC});
    pass(200);
    assert_int_equal(next_at(3, KV_OP_RELEASE)->first_id, id);
    assert_queues(0, 1, 1);
}

static void a_node_is_claimed_only_where_it_will_be_released(void **state)
{
    const uint64_t id = id_at(1), unknown = id + 1;
    struct kv_ref nodes[] = {kv_ref_id(id), kv_ref_id(unknown)};
    (void)state;
    begin(7, true);
    router_late_reply(world.fakes[3].shard, KV_OP_TMPFILE, &(struct kv_reply){.kind = KV_REPLY_ATTR, .attr.id = id});
    assert_int_equal(router_filter_reclaim(world.fakes[3].shard, nodes, 2), 2);
    assert_int_equal(router_filter_reclaim(world.fakes[1].shard, nodes, 2), 1);
    assert_int_equal(nodes[0].id, unknown);
}

static void a_node_must_be_the_shard_that_the_map_says(void **state)
{
    (void)state;
    begin(7, true);
    const struct router_shard *shard = world.fakes[2].shard;
    assert_true(router_shard_accepts(shard, &(struct router_identity){7, 1, 2}, false));
    assert_false(router_shard_accepts(shard, &(struct router_identity){7, 1, 3}, true));
    assert_false(router_shard_accepts(shard, &(struct router_identity){8, 1, 2}, true));
    assert_false(router_shard_accepts(shard, &(struct router_identity){0}, true));
}

static void freeing_ends_each_call_once(void **state)
{
    (void)state;
    begin(7, false);
    struct result *listing = ask((struct kv_request){.op = KV_OP_LS});
    struct result *set = ask((struct kv_request){.op = KV_OP_SET, .inode = key_at(1)});
    router_free(world.router);
    world.router = NULL;
    ended(listing, -ECANCELED);
    ended(set, -ECANCELED);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_teardown(name, end)
    const struct CMUnitTest tests[] = {
        TEST(a_request_goes_to_its_shard_and_connects_to_no_other),
        TEST(changes_of_a_key_happen_once_and_in_order_while_it_moves),
        TEST(the_deadline_holds_across_redirects_which_slow_down),
        TEST(a_withdrawn_lock_is_not_asked_for_at_the_next_shard),
        TEST(only_what_was_never_sent_leaves_a_shard_that_is_gone),
        TEST(a_removed_shard_that_returns_in_time_answers_for_its_change),
        TEST(a_change_that_was_never_sent_goes_on_although_its_old_shard_returns),
        TEST(detours_are_followed_but_not_for_ever),
        TEST(mget_keeps_its_order_when_a_part_is_split_again),
        TEST(mset_across_shards_needs_split_which_no_shard_sees),
        TEST(an_id_is_sought_once_and_a_shard_that_is_down_does_not_hinder),
        TEST(an_id_is_gone_after_two_rounds_without_arrivals),
        TEST(a_rename_says_where_its_target_directory_was_found),
        TEST(the_root_lists_each_name_once_that_lies_where_it_belongs),
        TEST(a_change_at_a_shard_with_a_slow_clock_shows_in_the_whole_root),
        TEST(a_silent_shard_delays_the_root_once),
        TEST(what_locks_the_root_does_not_wait_for_a_shard_for_ever),
        TEST(a_recall_during_a_listing_of_the_root_takes_its_leases),
        TEST(statfs_counts_a_silent_shard_as_it_last_was),
        TEST(each_shard_gets_its_own_tickets_back),
        TEST(a_node_is_kept_and_released_at_the_shard_that_asked),
        TEST(a_node_is_claimed_only_where_it_will_be_released),
        TEST(a_node_must_be_the_shard_that_the_map_says),
        TEST(freeing_ends_each_call_once),
    };
    return cmocka_run_group_tests_name("router", tests, NULL, NULL);
}
