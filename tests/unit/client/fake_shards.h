/* A router with scripted shards, under virtual time. Initially shard n owns the slots with slot % SHARDS == n - 1. */
#ifndef KV_TESTS_UNIT_CLIENT_FAKE_SHARDS_H
#define KV_TESTS_UNIT_CLIENT_FAKE_SHARDS_H

#include "kvcore/base/error.h"
#include "kvcore/base/id.h"
#include "kvcore/client/route/router.h"
#include "kvcore/rpc/reply_copy.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>

#include <cmocka.h>

#ifndef FAKE_SHARDS
#define FAKE_SHARDS 3
#endif

enum { SHARDS = FAKE_SHARDS };
enum { QUEUE_MAX = 256, KEYS_MAX = 8, NAME_BYTES = 16, TIMEOUT_MS = 5000, ROOT_WAIT_MS = 2000 };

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

static inline void copy_name(char to[NAME_BYTES], struct bytes name)
{
    snprintf(to, NAME_BYTES, "%.*s", (int)name.len, name.len ? name.data : "");
}

static inline const struct kv_reply *fake_submit(struct backend *backend, const struct kv_request *request,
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

static inline void fake_cancel(struct backend *backend, struct kv_call *call, int code)
{
    struct fake_shard *fake = (struct fake_shard *)backend;
    for (size_t i = 0; i < fake->count; i++)
        if (fake->queue[i].call == call)
            fake->queue[i].cancelled = code;
}

static inline void fake_withdraw(struct backend *backend, struct kv_call *call)
{
    (void)backend;
    (void)call;
}

static inline bool fake_connected(struct backend *backend) { return !((struct fake_shard *)backend)->down; }

static inline int on_open(void *user, struct router_shard *shard, const struct map_shard *entry,
                          struct backend **ret_backend)
{
    static const struct backend_ops ops = {fake_submit, fake_cancel, fake_withdraw, fake_connected};
    struct fake_shard *fake = &sim.fakes[entry->number];
    (void)user;
    fake->backend.ops = &ops;
    fake->shard = shard;
    *ret_backend = &fake->backend;
    return 0;
}

static inline void on_close(void *user, struct backend *backend)
{
    (void)user;
    ((struct fake_shard *)backend)->closed = true;
}

static inline int64_t on_now(void *user)
{
    (void)user;
    return sim.now_ms;
}

static inline void on_wake(void *user, int64_t at_ms)
{
    (void)user;
    sim.wake_ms = at_ms;
}

static inline void on_notify(void *user, struct backend *backend, const struct kv_request *request)
{
    (void)user;
    ((struct fake_shard *)backend)->acknowledged = request->ticket;
}

static inline void deliver(struct fake_shard *fake, size_t at, const struct kv_reply *reply)
{
    struct kv_call *call = fake->queue[at].call;
    memmove(&fake->queue[at], &fake->queue[at + 1], (--fake->count - at) * sizeof *fake->queue);
    call->on_reply(call, reply);
}

/* Completes one cancelled request, ping or request for the slot map. Returns false if there is none. */
static inline bool serve_automatically(struct fake_shard *fake)
{
    for (size_t i = 0; i < fake->count; i++) {
        if (fake->queue[i].cancelled) {
            deliver(fake, i, &(struct kv_reply){.error = fake->queue[i].cancelled});
            return true;
        }
        if (fake->queue[i].request.op == KV_OP_PING && !fake->down) {
            deliver(fake, i, &(struct kv_reply){0});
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

static inline void advance(int64_t span_ms)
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
static inline const struct queued_request *next_at(int shard, enum kv_op op)
{
    assert_true(sim.fakes[shard].count > 0);
    assert_int_equal(sim.fakes[shard].queue[0].request.op, op);
    return &sim.fakes[shard].queue[0];
}

static inline void send_reply(int shard, enum kv_op op, struct kv_reply reply)
{
    next_at(shard, op);
    reply.kind = kv_op_info(op)->reply;
    if (op == KV_OP_READDIR)
        reply.shape = KV_ENTRY_COOKIE_ATTR;
    deliver(&sim.fakes[shard], 0, &reply);
    advance(0);
}

static inline void assert_queues(size_t one, size_t two, size_t three)
{
    assert_int_equal(sim.fakes[1].count, one);
    assert_int_equal(sim.fakes[2].count, two);
    assert_int_equal(sim.fakes[3].count, three);
}

static inline void take_down(int shard)
{
    sim.fakes[shard].down = true;
    router_shard_down(sim.fakes[shard].shard);
}

#define OK            ((struct kv_reply){0})
#define MOVED         ((struct kv_reply){.error = KV_MOVED, .routing_version = sim.map->version, .text = "not mine"})
#define STALE(number) ((struct kv_reply){.error = -ESTALE, .routing_version = number})

/* --- caller --- */

static inline void on_result(struct kv_call *call, const struct kv_reply *reply)
{
    struct result *result = (struct result *)call;
    assert_false(result->done);
    result->done = true;
    if (!reply->error && reply->post_op_attrs)
        result->post_op_attr = reply->post_op_attrs[0];
    reply_copy_set(&result->copy, reply);
}

static inline struct result *submit(struct kv_request request)
{
    struct result *result = &sim.results[sim.result_count++ % QUEUE_MAX];
    reply_copy_close(&result->copy);
    *result = (struct result){.call.on_reply = on_result};
    assert_null(backend_submit(router_backend(sim.router), &request, &result->call));
    assert_false(result->done);
    advance(0);
    return result;
}

static inline const struct kv_reply *expect_result(const struct result *result, int error)
{
    assert_true(result->done);
    assert_int_equal(result->copy.reply.error, error);
    return &result->copy.reply;
}

/* Returns a key that the shard owns initially. */
static inline struct kv_ref key_at(unsigned shard)
{
    static char keys[SHARDS + 1][NAME_BYTES];
    for (int i = 0; !keys[shard][0] || key_slot(bytes_of(keys[shard])) % SHARDS != shard - 1; i++)
        snprintf(keys[shard], NAME_BYTES, "k%d", i);
    return kv_ref_key(bytes_of(keys[shard]));
}

static inline uint64_t id_at(unsigned shard) { return id_make(SHARDS + shard - 1, 5); }

static inline void migrate_key(struct kv_ref key, uint16_t shard)
{
    sim.map->owners[key_slot(key.name)] = shard;
    sim.map->version++;
}

static inline void start_router(uint64_t cluster, bool for_mount)
{
    static const struct router_ops ops = {on_open, on_close, on_now, on_wake, .notify = on_notify};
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

static inline int teardown(void **state)
{
    (void)state;
    router_free(sim.router);
    slot_map_free(sim.map);
    for (size_t i = 0; i < QUEUE_MAX; i++)
        reply_copy_close(&sim.results[i].copy);
    return 0;
}

static inline uint64_t recall(int shard, uint64_t recall_seq, uint64_t id)
{
    const struct kv_invalidation invalidation = {.id = id};
    return router_recall(sim.router, sim.fakes[shard].shard, &(struct kv_recall){recall_seq, &invalidation, 1});
}

#endif
