/* Tests the mount's cache against a real store with leases. The mount's session and another session send
 * random requests, and replies and recalls are delayed. Every cache hit must be at least as new as the last write that
 * has completed, that is, whose client has received its reply.
 */
#include "fsd/cache/prefetch.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/message.h"
#include "kvcore/rpc/notifications.h"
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
    LEASE_MS = 1000000000,
    VALUE_MAX = 32, /* the model tracks this many bytes of each value */
    CACHE_BYTES = 4 * VALUE_MAX,
    THREAD = 77,
};

/* Records that the write with this log index modified the inode. */
struct modification {
    uint64_t id, index;
    char value[VALUE_MAX]; /* after the write */
    size_t value_len;
};

/* Records that the write with this log index made a name refer to an inode, or removed it if `id` is 0. */
struct naming {
    uint64_t dir, name, id, index;
};

/* A request of the mount. As in the kernel, it holds the locks of up to two directories until its reply arrives. */
struct pending_request {
    bool open;
    struct prefetch_sent sent; /* unless is_prefetch is set, only `request` */
    uint64_t index;            /* the log index of the write; 0 if nothing was modified */
    uint64_t locked[2];
    enum kv_option options;
    bool is_prefetch;
};

static struct simulation {
    struct clock clock; /* must be first */
    int64_t now_ns;
    struct store store;
    struct coherence coherence;
    struct session mount, other;
    struct wait *mount_waits, *other_waits;
    struct meta_cache cache;
    struct prefetch prefetch;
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
    uint64_t ids[DIRS][NAMES];
    struct naming *namings;
    size_t naming_count;
    bool *completed; /* indexed by log index */
    size_t attr_hits, negative_hits, no_xattr_hits, prefetches;
    size_t entry_hits, absent_hits, last_page_hits, batches, lookup_values;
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
    struct modification *modification = &sim.modifications[sim.modification_count++];
    struct bytes pieces[8];
    uint64_t bytes;
    *modification = (struct modification){.id = inode->id, .index = index};
    size_t count = inode_is_file(inode) ? tree_value(inode, 0, VALUE_MAX, pieces, 8, &bytes) : 0;
    for (size_t i = 0; i < count; i++) {
        memcpy(modification->value + modification->value_len, pieces[i].data, pieces[i].len);
        modification->value_len += pieces[i].len;
    }
}

static void record_naming(size_t dir, size_t name, const struct inode *inode, uint64_t index)
{
    assert_in_range(sim.naming_count, 0, MODIFICATIONS_MAX - 1);
    sim.ids[dir][name] = inode ? inode->id : 0;
    sim.namings[sim.naming_count++] = (struct naming){sim.dirs[dir], name, sim.ids[dir][name], index};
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
            if ((child ? child->id : 0) != sim.ids[dir][name])
                record_naming(dir, name, child, index);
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
        record_naming(dir, name, inode ? tree_lookup(inode, name_of(name)) : NULL, 0);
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

/* The name must have referred to the cached inode at some time since the last completed write to it. */
static void check_entry(uint64_t dir, size_t name)
{
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_name(dir, name_of(name))};
    struct kv_reply reply;
    if (!meta_cache_serve(&sim.cache, &stat, THREAD, &reply))
        return;
    ++*(reply.error ? &sim.absent_hits : &sim.entry_hits);
    for (size_t i = sim.naming_count; i-- > 0;) {
        const struct naming *naming = &sim.namings[i];
        if (naming->dir != dir || naming->name != name)
            continue;
        if (naming->id == (reply.error ? 0 : reply.attr.id))
            return;
        assert_false(sim.completed[naming->index]);
    }
    fail_msg("the name has never referred to the cached inode");
}

/* The file must have had the cached data at some time since the last completed write to it. */
static void check_value(struct rng *rng, uint64_t id)
{
    uint64_t offset = rng_below(rng, 4) != 0;
    const struct kv_request read = {
        .op = KV_OP_READ, .inode = kv_ref_id(id), .offset = offset, .length = VALUE_MAX - offset};
    struct kv_reply reply;
    bool is_hit = meta_cache_serve(&sim.cache, &read, THREAD, &reply);
    assert_in_range(sim.cache.values.bytes, 0, CACHE_BYTES);
    if (!is_hit)
        return;
    for (size_t i = sim.modification_count; i-- > 0;) {
        const struct modification *write = &sim.modifications[i];
        if (write->id != id)
            continue;
        size_t start = write->value_len ? read.offset : 0;
        if (bytes_equal(kv_reply_bytes(&reply), bytes_make(write->value + start, write->value_len - start)))
            return;
        assert_false(sim.completed[write->index]);
    }
    fail_msg("the file has never had the cached value");
}

/* If the cache continues or ends a listing after an entry, it may skip no name that a completed write has added. */
static void check_last_page(size_t dir, const struct inode *inode)
{
    struct dir_scan_entry found[META_CACHE_PAGE];
    size_t count = dir_scan(inode_dir(inode), 0, found, META_CACHE_PAGE);
    for (size_t i = 0; i < count; i++) {
        const struct kv_request page = {.op = KV_OP_READDIR, .inode = kv_ref_id(inode->id), .cookie = found[i].cookie};
        struct kv_reply reply;
        if (!meta_cache_serve(&sim.cache, &page, THREAD, &reply))
            continue;
        sim.last_page_hits++;
        uint64_t next_cookie = reply.count ? reply.entries[0].cookie : UINT64_MAX;
        for (size_t later = i + 1; later < count && found[later].cookie < next_cookie; later++)
            assert_false(sim.completed[sim.named_by[dir][dentry_name(found[later].dentry).data[0] - 'a']]);
    }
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
    check_entry(inode->id, name);
    check_last_page(dir, inode);
    inode = tree_lookup(inode, name_of(name));
    if (inode)
        check_inode(inode);
    if (inode && inode_is_file(inode))
        check_value(rng, inode->id);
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

static void end_request(struct pending_request *pending, const struct kv_reply *reply)
{
    if (pending->is_prefetch)
        prefetch_on_reply(&sim.prefetch, &pending->sent, reply);
    else
        meta_cache_on_reply(&sim.cache, &pending->sent.request, reply);
    complete_write(pending->index);
    pending->open = false;
}

static void on_response(const struct message *message)
{
    struct pending_request *pending = &sim.pending[message->id];
    struct kv_reply reply;
    assert_true(pending->open);
    assert_int_equal(decode_result(sim.decoder, pending->sent.request.op, pending->options, &reply), 0);
    end_request(pending, &reply);
    sim.lookup_values += reply.kind == KV_REPLY_ATTR && reply.count;
    if (pending->sent.request.op == KV_OP_MKDIR && !reply.error && reply.attr.id % 2)
        switch_dir(reply.attr.id / 2 % DIRS, reply.attr.id);
}

static void on_recall(const struct kv_recall *recall)
{
    for (size_t i = 0; i < recall->count; i++)
        meta_cache_recall(&sim.cache, &recall->invalidations[i]);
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
    static const enum kv_op by_id[] = {KV_OP_STAT,   KV_OP_SETATTR, KV_OP_WRITE,     KV_OP_WRITE,    KV_OP_WRITE,
                                       KV_OP_APPEND, KV_OP_COPY,    KV_OP_FALLOCATE, KV_OP_SETXATTR, KV_OP_REMOVEXATTR};
    static const char letters[] = "abcdefghijklmnopqrstuvwxyz0123456789";
    struct kv_request request = {0};
    uint64_t id = random_inode(rng);
    size_t dir = rng_below(rng, DIRS), to_dir = rng_below(rng, DIRS);
    if (rng_below(rng, 2) == 0 && id) {
        request.op = by_id[rng_below(rng, sizeof by_id / sizeof by_id[0])];
        request.inode = kv_ref_id(id);
        request.name = bytes_of("user.x");
        request.value = bytes_make(letters + rng_below(rng, 26), 1 + rng_below(rng, 8));
        request.offset = rng_below(rng, 2) * rng_below(rng, 8);
        request.length = request.size = rng_below(rng, 8);
        if (request.op == KV_OP_SETATTR)
            request.options = rng_below(rng, 2) ? KV_OPT_MODE : KV_OPT_SIZE;
        if (request.op == KV_OP_FALLOCATE)
            request.options = KV_OPT_ZERO;
        if (request.op == KV_OP_COPY)
            request.target = kv_ref_id(random_inode(rng));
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
    request->options = KV_OPT_LEASE | KV_OPT_LONG | KV_OPT_LIMIT;
    request->limit = META_CACHE_PAGE;
    request->cookie = 0;
    const struct inode *dir = tree_find(sim.store.state.tree, request->inode.id);
    struct dir_scan_entry found[META_CACHE_PAGE];
    size_t count = dir ? dir_scan(inode_dir(dir), 0, found, META_CACHE_PAGE) : 0;
    if (count && rng_below(rng, 2)) /* continues a listing */
        request->cookie = found[rng_below(rng, count)].cookie;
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
    struct prefetch_sent sent = {0};
    bool is_prefetch = prefetch_next(&sim.prefetch, &request, &sent);
    if (!is_prefetch && rng_below(rng, 16) == 0)
        list_dir(rng, &request);
    sim.prefetches += is_prefetch;
    sim.batches += request.op == KV_OP_MGET;
    prefetch_dir_extend_stat(&sim.prefetch, THREAD, &request);
    uint64_t dir = request.inode.kind == KV_REF_NAME ? request.inode.id : 0;
    uint64_t to_dir = request.target.kind == KV_REF_NAME ? request.target.id : 0;
    if (request.op == KV_OP_STAT) /* the kernel revalidates a name without the directory's lock */
        dir = 0;
    if (is_locked(dir) || is_locked(to_dir))
        return;
    if (request.op != KV_OP_READDIR)
        request.options |= kv_op_info(request.op)->options & KV_OPT_LEASE;
    if (!is_prefetch)
        sent.request = meta_cache_on_request(&sim.cache, &request);
    *pending = (struct pending_request){
        .open = true, .sent = sent, .locked = {dir, to_dir}, .options = request.options, .is_prefetch = is_prefetch};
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
        if (sim.pending[i].open)
            end_request(&sim.pending[i], &uncertain);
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
    sim.top[dir] = reply.attr.id;
    switch_dir(dir, reply.attr.id);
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
    sim.namings = calloc(MODIFICATIONS_MAX, sizeof *sim.namings);
    meta_cache_init(&sim.cache, 5, &sim.clock);
    prefetch_init(&sim.prefetch, &sim.cache);
    sim.cache.values.bytes_max = CACHE_BYTES;
    meta_cache_set_enabled(&sim.cache, true);
    make_top("one", 0);
    make_top("two", 1);
    make_top("three", 2);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    prefetch_close(&sim.prefetch);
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
    free(sim.namings);
    for (size_t i = 0; i < QUEUE; i++)
        buf_close(&sim.queue[i]);
    return 0;
}

static void cache_is_never_older_than_a_completed_write(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    for (int step = 0; step < STEPS; step++) {
        sim.mount.lease_client.supports_trees = step >= STEPS / 2;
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
    assert_true(sim.entry_hits > STEPS / 100);
    assert_true(sim.absent_hits > STEPS / 1000);
    assert_true(sim.last_page_hits > STEPS / 10000);
    assert_true(sim.cache.values.hits > STEPS / 1000);
    assert_true(sim.batches > STEPS / 10000);
    assert_true(sim.lookup_values > STEPS / 10000);
}

/* Sends a request of the mount, and passes the reply to the cache at once. */
static struct kv_reply call(struct kv_request request)
{
    struct kv_reply reply;
    coherence_leave(&sim.coherence, &sim.other.lease_client); /* so that no reply waits for a recall */
    request.options |= kv_op_info(request.op)->options & KV_OPT_LEASE;
    struct meta_cache_request sent = meta_cache_on_request(&sim.cache, &request);
    assert_null(store_execute(&sim.store, &sim.mount, &request, &reply).recalls);
    meta_cache_on_reply(&sim.cache, &sent, &reply);
    return reply;
}

static void call_prefetch(const struct kv_request *request, const struct prefetch_sent *sent)
{
    struct kv_reply reply;
    assert_null(store_execute(&sim.store, &sim.mount, request, &reply).recalls);
    prefetch_on_reply(&sim.prefetch, sent, &reply);
}

static uint64_t write_file(uint64_t dir, struct bytes name)
{
    uint64_t id = call((struct kv_request){.op = KV_OP_CREATE, .inode = kv_ref_name(dir, name)}).attr.id;
    call((struct kv_request){.op = KV_OP_WRITE, .inode = kv_ref_id(id), .value = bytes_of("value")});
    return id;
}

static bool is_served(enum kv_op op, struct kv_ref inode, enum kv_option options)
{
    const struct kv_request request = {.op = op, .options = options, .inode = inode, .length = 1};
    struct kv_reply reply;
    return meta_cache_serve(&sim.cache, &request, THREAD, &reply);
}

static void expired_file_is_not_served_before_its_recall(void **state)
{
    (void)state;
    uint64_t id = write_file(sim.top[0], name_of(0));
    struct kv_request ttl = {
        .op = KV_OP_SETXATTR, .inode = kv_ref_id(id), .name = bytes_of("user.kv.ttl"), .value = bytes_of("10")};
    assert_int_equal(call(ttl).error, 0);
    assert_true(is_served(KV_OP_STAT, kv_ref_name(sim.top[0], name_of(0)), 0));
    assert_true(is_served(KV_OP_READ, kv_ref_id(id), 0));

    sim.now_ns += 10 * 1000000000ll;

    assert_false(is_served(KV_OP_STAT, kv_ref_name(sim.top[0], name_of(0)), 0));
    assert_false(is_served(KV_OP_READ, kv_ref_id(id), 0));
    assert_null(meta_cache_attr(&sim.cache, id));
}

static void read_under_a_lock_is_not_served(void **state)
{
    (void)state;
    uint64_t id = write_file(sim.top[0], name_of(0));
    assert_false(is_served(KV_OP_READ, kv_ref_id(id), KV_OPT_LOCKED));
    assert_true(is_served(KV_OP_READ, kv_ref_id(id), 0));
}

static void rejected_write_is_not_served(void **state)
{
    (void)state;
    uint64_t id = write_file(sim.top[0], name_of(0));
    const struct kv_request write = {.op = KV_OP_WRITE, .inode = kv_ref_id(id), .value = bytes_of("other")};
    struct meta_cache_request sent = meta_cache_on_request(&sim.cache, &write);
    meta_cache_on_reply(&sim.cache, &sent, &(struct kv_reply){.error = -EACCES});
    assert_false(is_served(KV_OP_READ, kv_ref_id(id), 0));
}

/* A write that is redirected or retried may be executed after a later one. */
static void concurrent_writes_drop_the_value(void **state)
{
    (void)state;
    uint64_t id = write_file(sim.top[0], name_of(0));
    struct kv_request write = {
        .op = KV_OP_WRITE, .options = KV_OPT_LEASE, .inode = kv_ref_id(id), .value = bytes_of("first")};
    meta_cache_on_request(&sim.cache, &write);
    write.value = bytes_of("later");
    call(write);
    assert_int_equal(sim.cache.values.bytes, 0);
}

static void both_names_are_served_after_a_rename(void **state)
{
    (void)state;
    struct kv_ref from = kv_ref_name(sim.top[0], name_of(0)), to = kv_ref_name(sim.top[0], name_of(1));
    write_file(from.id, from.name);
    call((struct kv_request){.op = KV_OP_RENAME, .inode = from, .target = to});
    assert_true(is_served(KV_OP_STAT, from, 0));
    assert_true(is_served(KV_OP_STAT, to, 0));
}

static void recall_of_a_subtree_drops_all_entries(void **state)
{
    (void)state;
    uint64_t dir = call((struct kv_request){.op = KV_OP_MKDIR, .inode = kv_ref_name(sim.top[0], name_of(0))}).attr.id;
    write_file(dir, name_of(1));
    assert_true(is_served(KV_OP_STAT, kv_ref_name(dir, name_of(1)), 0));
    meta_cache_recall(&sim.cache, &(struct kv_invalidation){.id = sim.top[0], .kind = KV_INVAL_ALL});
    assert_false(is_served(KV_OP_STAT, kv_ref_name(dir, name_of(1)), 0));
}

/* Creates a directory of files, and leaves their attributes but not their values in the cache. */
static void make_files(unsigned number, uint64_t *ret_ids, size_t count)
{
    char name[32];
    uint64_t bytes_max = sim.cache.values.bytes_max;
    snprintf(name, sizeof name, "%u", number);
    struct kv_request mkdir = {.op = KV_OP_MKDIR, .inode = kv_ref_name(sim.top[0], bytes_of(name))};
    uint64_t dir = call(mkdir).attr.id;
    sim.cache.values.bytes_max = 0;
    for (size_t i = 0; i < count; i++) {
        snprintf(name, sizeof name, "%zu", i);
        ret_ids[i] = write_file(dir, bytes_of(name));
    }
    sim.cache.values.bytes_max = bytes_max;
}

static void read_ahead_stops_if_the_server_rejects_peek(void **state)
{
    (void)state;
    uint64_t ids[100];
    struct kv_request request;
    struct prefetch_sent sent;
    size_t rejected = 0;
    make_files(0, ids, 100);
    for (size_t i = 0; i < 100; i++) {
        assert_false(is_served(KV_OP_READ, kv_ref_id(ids[i]), 0));
        while (prefetch_next(&sim.prefetch, &request, &sent)) {
            if (request.op == KV_OP_READDIR) {
                call_prefetch(&request, &sent);
                continue;
            }
            prefetch_on_reply(&sim.prefetch, &sent, &(struct kv_reply){.error = -EINVAL});
            rejected++;
        }
    }
    assert_int_equal(rejected, 1);
}

static void delayed_read_ahead_is_discarded_after_a_recall(void **state)
{
    (void)state;
    const struct kv_entry old = {.name = bytes_of("stale"), .present = true};
    uint64_t ids[3];
    struct kv_request request;
    struct prefetch_sent sent;
    make_files(0, ids, 3);
    is_served(KV_OP_READ, kv_ref_id(ids[0]), 0);
    is_served(KV_OP_READ, kv_ref_id(ids[1]), 0);
    while (prefetch_next(&sim.prefetch, &request, &sent) && request.op == KV_OP_READDIR)
        call_prefetch(&request, &sent);
    assert_int_equal(request.op, KV_OP_MGET);

    meta_cache_recall(&sim.cache, &(struct kv_invalidation){.id = ids[2], .kind = KV_INVAL_DATA});
    call((struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(ids[2])});
    prefetch_on_reply(&sim.prefetch, &sent, &(struct kv_reply){.kind = KV_REPLY_VALUES, .entries = &old, .count = 1});

    assert_false(is_served(KV_OP_READ, kv_ref_id(ids[2]), 0));
}

static void random_reads_in_a_large_store_fetch_little(void **state)
{
    (void)state;
    enum { DIR_COUNT = 100, FILES = 100, READS = 2000 };
    static uint64_t ids[DIR_COUNT][FILES];
    struct rng rng = rng_start(__func__);
    struct kv_request request;
    struct prefetch_sent sent;
    sim.cache.values.bytes_max = 1000;
    for (unsigned dir = 0; dir < DIR_COUNT; dir++)
        make_files(dir, ids[dir], FILES);
    for (size_t i = 0; i < READS; i++) {
        is_served(KV_OP_READ, kv_ref_id(ids[rng_below(&rng, DIR_COUNT)][rng_below(&rng, FILES)]), 0);
        while (prefetch_next(&sim.prefetch, &request, &sent))
            call_prefetch(&request, &sent);
    }
    assert_in_range(sim.cache.values.fetched, FILES, READS / 2);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(cache_is_never_older_than_a_completed_write, setup, teardown),
        cmocka_unit_test_setup_teardown(expired_file_is_not_served_before_its_recall, setup, teardown),
        cmocka_unit_test_setup_teardown(read_under_a_lock_is_not_served, setup, teardown),
        cmocka_unit_test_setup_teardown(rejected_write_is_not_served, setup, teardown),
        cmocka_unit_test_setup_teardown(concurrent_writes_drop_the_value, setup, teardown),
        cmocka_unit_test_setup_teardown(delayed_read_ahead_is_discarded_after_a_recall, setup, teardown),
        cmocka_unit_test_setup_teardown(both_names_are_served_after_a_rename, setup, teardown),
        cmocka_unit_test_setup_teardown(recall_of_a_subtree_drops_all_entries, setup, teardown),
        cmocka_unit_test_setup_teardown(read_ahead_stops_if_the_server_rejects_peek, setup, teardown),
        cmocka_unit_test_setup_teardown(random_reads_in_a_large_store_fetch_little, setup, teardown),
    };
    return cmocka_run_group_tests_name("fsd_meta_cache", tests, NULL, NULL);
}
