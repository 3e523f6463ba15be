/* Tests the mount's metadata cache against a real store with leases. The mount's session and another session send
 * random requests, and replies and recalls are delayed. Every cache hit must be at least as new as the last write that
 * has completed, that is, whose client has received its reply.
 */
#include "fsd/cache/meta_cache.h"
#include "kvcore/base/error.h"
#include "kvcore/base/id.h"
#include "kvcore/rpc/message.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

enum {
    DIRS = 3,
    NAMES = 5,
    PENDING_MAX = 8,
    QUEUE = 256,
    STEPS = 100000,
    MODIFICATIONS_MAX = 8 * STEPS,
    LEASE_MS = 1000000000
};

/* Records that the write with this log index modified the inode. */
struct modification {
    uint64_t id, index;
};

/* A request of the mount. As in the kernel, it holds the locks of up to two directories until its reply arrives. */
struct pending_request {
    bool open;
    struct meta_cache_request cache_request;
    uint64_t index; /* the log index of the write; 0 if nothing was modified */
    uint64_t locked[2];
    uint64_t options;
};

static struct simulation {
    struct clock clock; /* must be first */
    int64_t now_ns;
    struct store store;
    struct coherence coherence;
    struct session mount, other;
    struct wait *mount_waits, *other_waits;
    struct meta_cache cache;
    struct decoder *decoder;
    struct pending_request pending[PENDING_MAX];
    struct buf queue[QUEUE]; /* messages in flight to the mount */
    size_t first, last;
    uint64_t top[DIRS];  /* children of the root */
    uint64_t dirs[DIRS]; /* the directories under test: those in `top`, or descendants of them */
    struct modification *modifications;
    size_t modification_count;
    uint64_t named_by[DIRS][NAMES]; /* the index of the last write that created or removed the name */
    bool exists[DIRS][NAMES];
    bool *completed; /* indexed by log index */
    size_t attr_hits, negative_hits, no_xattr_hits, prefetches;
} sim;

static int64_t real_ns(struct clock *clock) { return ((struct simulation *)clock)->now_ns; }
static int64_t mono_ms(struct clock *clock) { return ((struct simulation *)clock)->now_ns / 1000000; }

static struct bytes name_of(size_t i)
{
    static const char names[] = "abcdefgh";
    return bytes_make(names + i, 1);
}

/* --- the model --- */

static void record_modification(const struct inode *inode, uint64_t index)
{
    if (!inode || inode->version != index)
        return;
    assert_in_range(sim.modification_count, 0, MODIFICATIONS_MAX - 1);
    sim.modifications[sim.modification_count++] = (struct modification){inode->id, index};
}

static void record_write(uint64_t index)
{
    if (!index)
        return;
    record_modification(tree_find(sim.store.state.tree, 1), index);
    for (size_t dir = 0; dir < DIRS; dir++) {
        const struct inode *inode = tree_find(sim.store.state.tree, sim.dirs[dir]);
        record_modification(inode, index);
        for (size_t name = 0; name < NAMES; name++) {
            const struct inode *child = inode ? tree_lookup(inode, name_of(name)) : NULL;
            if (!child != !sim.exists[dir][name])
                sim.named_by[dir][name] = index;
            sim.exists[dir][name] = child;
            record_modification(child, index);
        }
    }
}

/* Makes `id` one of the directories under test. The history of its existing names is not tracked. */
static void switch_dir(size_t dir, uint64_t id)
{
    const struct inode *inode = tree_find(sim.store.state.tree, id);
    sim.dirs[dir] = id;
    for (size_t name = 0; name < NAMES; name++) {
        sim.exists[dir][name] = inode && tree_lookup(inode, name_of(name));
        sim.named_by[dir][name] = 0;
    }
}

/* Marks a write as completed, so that it must be visible to all clients. */
static void complete_write(uint64_t index) { sim.completed[index] = index; }

/* Returns whether a write to the inode that is newer than `version` has completed. */
static bool is_outdated(uint64_t id, uint64_t version)
{
    for (size_t i = sim.modification_count; i-- > 0 && sim.modifications[i].index > version;)
        if (sim.modifications[i].id == id && sim.completed[sim.modifications[i].index])
            return true;
    return false;
}

static void check_inode(const struct inode *inode)
{
    const struct kv_attr *cached = meta_cache_attr(&sim.cache, inode->id);
    const struct exec exec = exec_begin(&sim.store, NULL, NULL, NULL);
    struct kv_attr attr;
    if (!cached)
        return;
    sim.attr_hits++;
    exec_fill_attr(&exec, inode, &attr);
    if (cached->version == attr.version) {
        assert_memory_equal(cached, &attr, offsetof(struct kv_attr, leased));
        assert_true(attr.no_xattrs || !cached->no_xattrs);
    } else {
        assert_true(cached->version < attr.version);
        assert_false(is_outdated(inode->id, cached->version));
    }
    sim.no_xattr_hits += meta_cache_has_no_xattrs(&sim.cache, inode->id);
}

static void check_cache(struct rng *rng)
{
    size_t dir = rng_below(rng, DIRS), name = rng_below(rng, NAMES);
    struct inode *inode = tree_find(sim.store.state.tree, sim.dirs[dir]);
    if (!inode)
        return;
    check_inode(inode);
    if (meta_cache_is_absent(&sim.cache, inode->id, name_of(name))) {
        sim.negative_hits++;
        assert_false(sim.exists[dir][name] && sim.completed[sim.named_by[dir][name]]);
    }
    inode = tree_lookup(inode, name_of(name));
    if (inode)
        check_inode(inode);
}

/* --- messages to the mount --- */

static void send_to_mount(const struct buf *message)
{
    struct buf *slot = &sim.queue[sim.last++ % QUEUE];
    assert_true(sim.last - sim.first <= QUEUE);
    slot->len = 0;
    assert_int_equal(buf_append(slot, message->data, message->len), 0);
}

/* Sends pending recalls and the replies that no longer wait for one, as the server does after each request. */
static void send_coherence(void)
{
    struct lease_client *client;
    struct wait *wait;
    struct buf messages;
    while ((client = coherence_next_output(&sim.coherence, &messages))) {
        if (client == &sim.mount.lease_client)
            send_to_mount(&messages);
        buf_close(&messages);
    }
    while ((wait = waits_next_ready(&sim.coherence.waits))) {
        if (wait->owner == &sim.mount)
            send_to_mount(&wait->reply);
        else if (wait->owner)
            complete_write(wait->id);
        wait_free(wait);
    }
}

static void on_response(const struct message *message)
{
    struct pending_request *pending = &sim.pending[message->id];
    struct kv_reply reply;
    assert_true(pending->open);
    assert_int_equal(decode_result(sim.decoder, pending->cache_request.op, pending->options, &reply), 0);
    meta_cache_on_reply(&sim.cache, &pending->cache_request, &reply);
    complete_write(pending->index);
    pending->open = false;
    if (pending->cache_request.op == KV_OP_MKDIR && !reply.error && reply.attr.id % 2)
        switch_dir(reply.attr.id / 2 % DIRS, reply.attr.id);
}

static void on_recall(const struct kv_recall *recall)
{
    for (size_t i = 0; i < recall->count; i++)
        meta_cache_recall(&sim.cache, recall->invalidations[i].id);
    assert_int_equal(coherence_acknowledge(&sim.coherence, &sim.mount.lease_client, recall->ticket), 0);
    send_coherence();
}

static void receive(void)
{
    if (sim.first == sim.last)
        return;
    struct buf *bytes = &sim.queue[sim.first++ % QUEUE];
    for (size_t at = 0; at < bytes->len;) {
        struct frame_scan scan = {0};
        struct message message;
        assert_int_equal(frame_scan(&scan, bytes->data + at, bytes->len - at), 1);
        assert_int_equal(message_decode(sim.decoder, bytes_make(bytes->data + at, scan.at), &message), 0);
        at += scan.at;
        if (message.type == MESSAGE_RESPONSE)
            on_response(&message);
        else
            on_recall(&message.recall);
    }
}

static void acknowledge_other(void)
{
    const struct lease_holder *holder = &sim.other.lease_client.holder;
    if (holder->recall_seq > 1)
        coherence_acknowledge(&sim.coherence, &sim.other.lease_client, holder->recall_seq - 1);
    send_coherence();
}

/* --- requests --- */

/* Returns the inode of a random name, or its directory if the name is absent, or 0 if the directory is absent too. */
static uint64_t random_inode(struct rng *rng)
{
    struct inode *dir = tree_find(sim.store.state.tree, sim.dirs[rng_below(rng, DIRS)]);
    struct inode *inode = dir ? tree_lookup(dir, name_of(rng_below(rng, NAMES))) : NULL;
    return inode ? inode->id : dir ? dir->id : 0;
}

static struct kv_request random_request(struct rng *rng)
{
    static const enum kv_op named[] = {KV_OP_CREATE, KV_OP_CREATE, KV_OP_UNLINK, KV_OP_MKDIR,
                                       KV_OP_RMDIR,  KV_OP_RENAME, KV_OP_LINK,   KV_OP_STAT};
    static const enum kv_op by_id[] = {KV_OP_STAT, KV_OP_SETATTR, KV_OP_WRITE, KV_OP_SETXATTR, KV_OP_REMOVEXATTR};
    struct kv_request request = {0};
    uint64_t id = random_inode(rng);
    size_t dir = rng_below(rng, DIRS), to_dir = rng_below(rng, DIRS);
    if (rng_below(rng, 3) == 0 && id) {
        request.op = by_id[rng_below(rng, sizeof by_id / sizeof by_id[0])];
        request.inode = kv_ref_id(id);
        request.name = bytes_of("user.x");
        request.value = bytes_of("value");
        request.options = request.op == KV_OP_SETATTR ? KV_OPT_MODE : 0;
        request.mode = 0600 | (uint32_t)rng_below(rng, 8);
        return request;
    }
    request.op = named[rng_below(rng, sizeof named / sizeof named[0])];
    request.inode = kv_ref_name(sim.dirs[dir], name_of(rng_below(rng, NAMES)));
    if (request.op == KV_OP_RENAME || request.op == KV_OP_LINK)
        request.target = kv_ref_name(sim.dirs[to_dir], name_of(rng_below(rng, NAMES)));
    if (request.op == KV_OP_RENAME && rng_below(rng, 8) == 0)
        request.options = KV_OPT_EXCHANGE;
    if (request.op == KV_OP_LINK)
        request.inode = kv_ref_id(id ? id : 1);
    return request;
}

static uint64_t execute(struct session *session, const struct kv_request *request, struct kv_reply *reply,
                        struct wait **ret_recalls)
{
    uint64_t before = sim.store.state.index;
    sim.now_ns += 100000;
    *ret_recalls = store_execute(&sim.store, session, request, reply).recalls;
    uint64_t index = sim.store.state.index == before ? 0 : sim.store.state.index;
    record_write(index);
    return index;
}

static void run_other_request(struct rng *rng)
{
    struct kv_request request = random_request(rng);
    struct kv_reply reply;
    struct wait *wait;
    uint64_t index = execute(&sim.other, &request, &reply, &wait);
    if (wait) {
        wait->id = (uint32_t)index;
        wait_set_owner(wait, &sim.other, &sim.other_waits);
    } else {
        complete_write(index);
    }
    send_coherence();
}

static bool is_locked(uint64_t dir)
{
    for (size_t i = 0; i < PENDING_MAX; i++)
        if (sim.pending[i].open && dir && (sim.pending[i].locked[0] == dir || sim.pending[i].locked[1] == dir))
            return true;
    return false;
}

static void list_dir(struct rng *rng, struct kv_request *request)
{
    request->op = KV_OP_READDIR;
    request->inode = kv_ref_id(sim.dirs[rng_below(rng, DIRS)]);
    request->cookie = sim.cache.dirs[0].cookie; /* a few listings continue; most start over */
    request->options = KV_OPT_LEASE | KV_OPT_LONG;
    if (rng_below(rng, 2))
        request->cookie = 0;
}

static void run_mount_request(struct rng *rng)
{
    struct kv_request request = random_request(rng);
    struct kv_reply reply;
    struct pending_request *pending = sim.pending;
    while (pending < sim.pending + PENDING_MAX && pending->open)
        pending++;
    if (pending == sim.pending + PENDING_MAX)
        return;
    if (rng_below(rng, 16) == 0)
        list_dir(rng, &request);
    else if (meta_cache_next_prefetch(&sim.cache, &request))
        sim.prefetches++;
    uint64_t dir = request.inode.kind == KV_REF_NAME ? request.inode.id : 0;
    uint64_t to_dir = request.target.kind == KV_REF_NAME ? request.target.id : 0;
    if (is_locked(dir) || is_locked(to_dir))
        return;
    request.options |= kv_op_info(request.op)->options & KV_OPT_LEASE;
    *pending = (struct pending_request){.open = true,
                                        .cache_request = meta_cache_on_request(&sim.cache, &request),
                                        .locked = {dir, to_dir},
                                        .options = request.options};
    struct wait *wait;
    pending->index = execute(&sim.mount, &request, &reply, &wait);
    struct buf encoded = {0};
    assert_int_equal(encode_reply(&encoded, (uint32_t)(pending - sim.pending), &reply), 0);
    if (wait) {
        wait->reply = encoded;
        wait_set_owner(wait, &sim.mount, &sim.mount_waits);
    } else {
        send_to_mount(&encoded);
        buf_close(&encoded);
    }
    send_coherence();
}

/* Simulates a lost connection, which leaves the outcome of all pending requests unknown. */
static void lose_session(void)
{
    struct kv_reply uncertain = {.error = KV_UNCERTAIN};
    meta_cache_set_enabled(&sim.cache, false);
    coherence_leave(&sim.coherence, &sim.mount.lease_client);
    wait_disown_all(&sim.mount_waits);
    send_coherence();
    sim.first = sim.last;
    for (size_t i = 0; i < PENDING_MAX; i++)
        if (sim.pending[i].open) {
            meta_cache_on_reply(&sim.cache, &sim.pending[i].cache_request, &uncertain);
            complete_write(sim.pending[i].index);
            sim.pending[i].open = false;
        }
    assert_int_equal(coherence_join(&sim.coherence, &sim.mount.lease_client), 0);
    meta_cache_set_enabled(&sim.cache, true);
}

static void make_top(const char *name, size_t dir)
{
    struct kv_request request = {.op = KV_OP_MKDIR, .inode = kv_ref_name(1, bytes_of(name))};
    struct kv_reply reply;
    struct wait *wait;
    execute(&sim.other, &request, &reply, &wait);
    assert_null(wait);
    assert_int_equal(reply.error, 0);
    sim.top[dir] = sim.dirs[dir] = reply.attr.id;
}

/* --- tests --- */

static int setup(void **state)
{
    (void)state;
    sim = (struct simulation){.clock = {real_ns, mono_ms}, .now_ns = 1000000000000};
    struct store_options options = {
        .memory_bytes_max = UINT64_MAX, .hash_seed = 7, .root_mode = 0755, .clock = &sim.clock, .mode = "test"};
    assert_int_equal(store_init(&sim.store, &options), 0);
    assert_int_equal(coherence_init(&sim.coherence, LEASE_MS, 11, &sim.clock), 0);
    sim.store.coherence = &sim.coherence;
    store_session_begin(&sim.store, &sim.mount);
    store_session_begin(&sim.store, &sim.other);
    assert_int_equal(coherence_join(&sim.coherence, &sim.mount.lease_client), 0);
    assert_int_equal(coherence_join(&sim.coherence, &sim.other.lease_client), 0);
    sim.decoder = decoder_new();
    sim.completed = calloc(STEPS + 100, sizeof *sim.completed);
    sim.modifications = calloc(MODIFICATIONS_MAX, sizeof *sim.modifications);
    meta_cache_init(&sim.cache, 5);
    meta_cache_set_enabled(&sim.cache, true);
    make_top("one", 0);
    make_top("two", 1);
    make_top("three", 2);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    meta_cache_close(&sim.cache);
    store_session_end(&sim.store, &sim.mount);
    store_session_end(&sim.store, &sim.other);
    wait_disown_all(&sim.mount_waits);
    wait_disown_all(&sim.other_waits);
    send_coherence();
    coherence_close(&sim.coherence);
    store_close(&sim.store);
    decoder_free(sim.decoder);
    free(sim.completed);
    free(sim.modifications);
    for (size_t i = 0; i < QUEUE; i++)
        buf_close(&sim.queue[i]);
    return 0;
}

static void cache_is_never_older_than_a_completed_write(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    for (int step = 0; step < STEPS; step++) {
        for (size_t dir = 0; dir < DIRS; dir++)
            if (!tree_find(sim.store.state.tree, sim.dirs[dir]))
                switch_dir(dir, sim.top[dir]);
        uint64_t action = rng_below(&rng, 1000);
        if (action < 400)
            run_mount_request(&rng);
        else if (action < 420)
            run_other_request(&rng);
        else if (action < 920)
            receive();
        else if (action < 999)
            acknowledge_other();
        else
            lose_session();
        check_cache(&rng);
    }
    /* The test proves nothing without cache hits. */
    assert_true(sim.attr_hits > STEPS / 10);
    assert_true(sim.no_xattr_hits > STEPS / 20);
    assert_true(sim.negative_hits > STEPS / 1000);
    assert_true(sim.prefetches > STEPS / 1000);
}

static void root_stays_listed_if_a_recall_overtakes_its_readdir(void **state)
{
    (void)state;
    const struct kv_request readdir = {.op = KV_OP_READDIR, .inode = kv_ref_id(ROOT_ID)};
    const struct kv_reply listing = {.kind = KV_REPLY_ENTRIES};
    struct meta_cache cache;
    meta_cache_init(&cache, 5);
    meta_cache_set_enabled(&cache, true);
    struct meta_cache_request first = meta_cache_on_request(&cache, &readdir),
                              second = meta_cache_on_request(&cache, &readdir);

    meta_cache_recall_listing(&cache, ROOT_ID);
    assert_true(meta_cache_is_root_listed(&cache));
    meta_cache_on_reply(&cache, &second, &listing);
    meta_cache_recall_listing(&cache, ROOT_ID);
    meta_cache_on_reply(&cache, &first, &listing);
    assert_true(meta_cache_is_root_listed(&cache));

    meta_cache_recall_listing(&cache, ROOT_ID);
    assert_false(meta_cache_is_root_listed(&cache));
    meta_cache_close(&cache);
}

/* Two inodes that evict each other would cost a request on every access, for as long as the mount exists. */
static void small_working_set_is_fully_cached(void **state)
{
    (void)state;
    enum { INODES = 300 };
    struct meta_cache cache;
    meta_cache_init(&cache, 1);
    meta_cache_set_enabled(&cache, true);
    for (unsigned i = 1; i <= INODES; i++) {
        const struct kv_request stat = {.op = KV_OP_STAT};
        const struct kv_reply reply = {.kind = KV_REPLY_ATTR,
                                       .attr = {.id = id_make(i, i), .mode = 0644, .leased = true}};
        struct meta_cache_request sent = meta_cache_on_request(&cache, &stat);
        meta_cache_on_reply(&cache, &sent, &reply);
    }
    for (unsigned i = 1; i <= INODES; i++)
        assert_non_null(meta_cache_attr(&cache, id_make(i, i)));
    meta_cache_close(&cache);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(cache_is_never_older_than_a_completed_write, setup, teardown),
        cmocka_unit_test(root_stays_listed_if_a_recall_overtakes_its_readdir),
        cmocka_unit_test(small_working_set_is_fully_cached),
    };
    return cmocka_run_group_tests_name("fsd_meta_cache", tests, NULL, NULL);
}
