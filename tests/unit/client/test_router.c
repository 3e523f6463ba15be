/* Tests the router against scripted shards, under virtual time. Initially shard n owns the slots with slot % 3 == n -
 * 1.
 */
#include "kvcore/base/error.h"
#include "kvcore/base/id.h"
#include "kvcore/client/route/router.h"
#include "kvcore/rpc/reply_copy.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { SHARDS = 3, QUEUE_MAX = 256, KEYS_MAX = 8, NAME_BYTES = 16, TIMEOUT_MS = 5000, ROOT_WAIT_MS = 2000 };

/* A request that a shard has received. Of the byte strings, only the names are copied. */
struct queued_request {
    struct kv_call *call;
    struct kv_request request;
    char names[KEYS_MAX][NAME_BYTES], after[NAME_BYTES];
    uint64_t first_id;
    int cancelled;
};

struct fake_shard {
    struct backend backend;
    struct router_shard *shard;
    struct queued_request queue[QUEUE_MAX];
    size_t count;
    bool down, closed;
    uint64_t acknowledged;
};

struct result {
    struct kv_call call;
    struct reply_copy copy;
    struct kv_attr post_op_attr;
    bool done;
};

static struct {
    struct router *router;
    struct fake_shard fakes[SHARDS + 1];
    struct slot_map *map; /* the authoritative slot map */
    int64_t now_ms, wake_ms;
    struct result results[QUEUE_MAX];
    size_t result_count;
} sim;

/* --- fake shards --- */

static void copy_name(char to[NAME_BYTES], struct bytes name)
{
    snprintf(to, NAME_BYTES, "%.*s", (int)name.len, name.len ? name.data : "");
}

static const struct kv_reply *fake_submit(struct backend *backend, const struct kv_request *request,
                                          struct kv_call *call)
{
    struct fake_shard *fake = (struct fake_shard *)backend;
    assert_true(!fake->closed && fake->count < QUEUE_MAX && request->inode_count <= KEYS_MAX);
    struct queued_request *queued = &fake->queue[fake->count++];
    *queued = (struct queued_request){.call = call, .request = *request};
    copy_name(queued->names[0], request->inode.name);
    copy_name(queued->after, request->after);
    for (size_t i = 0; i < request->inode_count; i++)
        copy_name(queued->names[i], request->inodes[i].name);
    queued->first_id = request->inode_count ? request->inodes[0].id : request->inode.id;
    return NULL;
}

static void fake_cancel(struct backend *backend, struct kv_call *call, int code)
{
    struct fake_shard *fake = (struct fake_shard *)backend;
    for (size_t i = 0; i < fake->count; i++)
        if (fake->queue[i].call == call)
            fake->queue[i].cancelled = code;
}

static void fake_withdraw(struct backend *backend, struct kv_call *call)
{
    (void)backend;
    (void)call;
}

static bool fake_connected(struct backend *backend) { return !((struct fake_shard *)backend)->down; }

static int on_open(void *user, struct router_shard *shard, const struct map_shard *entry, struct backend **ret_backend)
{
    static const struct backend_ops ops = {fake_submit, fake_cancel, fake_withdraw, fake_connected};
    struct fake_shard *fake = &sim.fakes[entry->number];
    (void)user;
    fake->backend.ops = &ops;
    fake->shard = shard;
    *ret_backend = &fake->backend;
    return 0;
}

static void on_close(void *user, struct backend *backend)
{
    (void)user;
    ((struct fake_shard *)backend)->closed = true;
}

static int64_t on_now(void *user)
{
    (void)user;
    return sim.now_ms;
}

static void on_wake(void *user, int64_t at_ms)
{
    (void)user;
    sim.wake_ms = at_ms;
}

static void on_notify(void *user, struct backend *backend, const struct kv_request *request)
{
    (void)user;
    ((struct fake_shard *)backend)->acknowledged = request->ticket;
}

static void deliver(struct fake_shard *fake, size_t at, const struct kv_reply *reply)
{
    struct kv_call *call = fake->queue[at].call;
    memmove(&fake->queue[at], &fake->queue[at + 1], (--fake->count - at) * sizeof *fake->queue);
    call->on_reply(call, reply);
}

/* Completes one cancelled request or one request for the slot map. Returns false if there is neither. */
static bool serve_automatically(struct fake_shard *fake)
{
    for (size_t i = 0; i < fake->count; i++) {
        if (fake->queue[i].cancelled) {
            deliver(fake, i, &(struct kv_reply){.error = fake->queue[i].cancelled});
            return true;
        }
        if (fake->queue[i].request.op == KV_OP_SLOT_MAP && !fake->down) {
            struct buf map = {0};
            assert_int_equal(slot_map_encode(&map, sim.map), 0);
            struct bytes piece = buf_bytes(&map);
            deliver(fake, i, &(struct kv_reply){.kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1});
            buf_close(&map);
            return true;
        }
    }
    return false;
}

static void advance(int64_t span_ms)
{
    int64_t end_ms = sim.now_ms + span_ms;
    for (;;) {
        bool served = false;
        for (int n = 1; n <= SHARDS; n++)
            served |= serve_automatically(&sim.fakes[n]);
        if (served)
            continue;
        if (sim.wake_ms > end_ms)
            break;
        sim.now_ms = sim.wake_ms;
        sim.wake_ms = INT64_MAX;
        router_tick(sim.router);
    }
    sim.now_ms = end_ms;
}

/* Returns the shard's oldest request, and asserts that its operation is `op`. */
static const struct queued_request *next_at(int shard, enum kv_op op)
{
    assert_true(sim.fakes[shard].count > 0);
    assert_int_equal(sim.fakes[shard].queue[0].request.op, op);
    return &sim.fakes[shard].queue[0];
}

static void send_reply(int shard, enum kv_op op, struct kv_reply reply)
{
    next_at(shard, op);
    reply.kind = kv_op_info(op)->reply;
    deliver(&sim.fakes[shard], 0, &reply);
    advance(0);
}

static void assert_queues(size_t one, size_t two, size_t three)
{
    assert_int_equal(sim.fakes[1].count, one);
    assert_int_equal(sim.fakes[2].count, two);
    assert_int_equal(sim.fakes[3].count, three);
}

static void take_down(int shard)
{
    sim.fakes[shard].down = true;
    router_shard_down(sim.fakes[shard].shard);
}

#define OK            ((struct kv_reply){0})
#define MOVED         ((struct kv_reply){.error = KV_MOVED, .routing_version = sim.map->version, .text = "not mine"})
#define STALE(number) ((struct kv_reply){.error = -ESTALE, .routing_version = number})

/* --- caller --- */

static void on_result(struct kv_call *call, const struct kv_reply *reply)
{
    struct result *result = (struct result *)call;
    assert_false(result->done);
    result->done = true;
    if (!reply->error && reply->post_op_attrs)
        result->post_op_attr = reply->post_op_attrs[0];
    reply_copy_set(&result->copy, reply);
}

static struct result *submit(struct kv_request request)
{
    struct result *result = &sim.results[sim.result_count++ % QUEUE_MAX];
    reply_copy_close(&result->copy);
    *result = (struct result){.call.on_reply = on_result};
    assert_null(backend_submit(router_backend(sim.router), &request, &result->call));
    assert_false(result->done);
    advance(0);
    return result;
}

static const struct kv_reply *expect_result(const struct result *result, int error)
{
    assert_true(result->done);
    assert_int_equal(result->copy.reply.error, error);
    return &result->copy.reply;
}

/* Returns a key that the shard owns initially. */
static struct kv_ref key_at(unsigned shard)
{
    static char keys[SHARDS + 1][NAME_BYTES];
    for (int i = 0; !keys[shard][0] || key_slot(bytes_of(keys[shard])) % SHARDS != shard - 1; i++)
        snprintf(keys[shard], NAME_BYTES, "k%d", i);
    return kv_ref_key(bytes_of(keys[shard]));
}

static uint64_t id_at(unsigned shard) { return id_make(SHARDS + shard - 1, 5); }

static void migrate_key(struct kv_ref key, uint16_t shard)
{
    sim.map->owners[key_slot(key.name)] = shard;
    sim.map->version++;
}

static void start_router(uint64_t cluster, bool for_mount)
{
    static const struct router_ops ops = {on_open, on_close, on_now, on_wake, NULL, on_notify};
    const struct router_options options = {TIMEOUT_MS, for_mount, for_mount ? ROOT_WAIT_MS : 0};
    memset(&sim, 0, sizeof sim);
    sim.now_ms = 1000;
    sim.wake_ms = INT64_MAX;
    sim.map = slot_map_new(cluster);
    for (int n = 1; n <= SHARDS; n++)
        assert_int_equal(slot_map_add(sim.map, "host:1"), n);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        sim.map->owners[slot] = (uint16_t)(slot % SHARDS + 1);
    assert_int_equal(router_new(&ops, NULL, &options, &sim.router), 0);
    router_set_map(sim.router, slot_map_next(sim.map));
    sim.map->version++;
    advance(0);
}

static int teardown(void **state)
{
    (void)state;
    router_free(sim.router);
    slot_map_free(sim.map);
    for (size_t i = 0; i < QUEUE_MAX; i++)
        reply_copy_close(&sim.results[i].copy);
    return 0;
}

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

static uint64_t recall(int shard, uint64_t recall_seq, uint64_t id)
{
    const struct kv_invalidation invalidation = {.id = id};
    return router_recall(sim.router, sim.fakes[shard].shard, &(struct kv_recall){recall_seq, &invalidation, 1});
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

static void inode_is_reclaimed_only_on_the_shard_that_will_release_it(void **state)
{
    const uint64_t id = id_at(1), unknown = id + 1;
    struct kv_ref inodes[] = {kv_ref_id(id), kv_ref_id(unknown)};
    (void)state;
    start_router(7, true);
    router_late_reply(sim.fakes[3].shard, KV_OP_TMPFILE, &(struct kv_reply){.kind = KV_REPLY_ATTR, .attr.id = id});
    assert_int_equal(router_filter_reclaim(sim.fakes[3].shard, inodes, 2), 2);
    assert_int_equal(router_filter_reclaim(sim.fakes[1].shard, inodes, 2), 1);
    assert_int_equal(inodes[0].id, unknown);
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
        TEST(symlink_redirects_are_limited),
        TEST(mget_keeps_its_order_when_a_subrequest_is_split_again),
        TEST(mset_across_shards_requires_split_which_is_not_forwarded),
        TEST(id_is_located_once_even_if_another_shard_is_down),
        TEST(id_is_stale_after_two_rounds_without_imports),
        TEST(rename_carries_the_shard_of_its_target_directory),
        TEST(root_lists_each_name_once_and_only_from_its_owner),
        TEST(write_on_a_shard_with_a_slow_clock_advances_the_merged_root),
        TEST(unresponsive_shard_delays_the_root_only_once),
        TEST(requests_that_lock_the_root_time_out_when_a_shard_is_down),
        TEST(recall_during_a_root_listing_drops_its_leases),
        TEST(statfs_uses_the_last_values_of_an_unresponsive_shard),
        TEST(recalls_are_acknowledged_with_the_sequence_number_of_each_shard),
        TEST(inode_is_held_and_released_on_the_shard_that_sent_the_inuse_query),
        TEST(inode_is_reclaimed_only_on_the_shard_that_will_release_it),
        TEST(node_identity_must_match_the_slot_map),
        TEST(free_completes_each_call_once),
    };
    return cmocka_run_group_tests_name("router", tests, NULL, NULL);
}
