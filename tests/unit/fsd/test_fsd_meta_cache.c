/* Tests what the mount may answer by itself about a server's nodes, against a real store with leases. This session and
 * another one act at random, and answers and recalls arrive late. Each answer of the mount must be at least as new as
 * the last change that had returned. */
#include "fsd/cache/meta_cache.h"
#include "kvcore/base/error.h"
#include "kvcore/base/id.h"
#include "kvcore/rpc/message.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/support/seed.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

enum { DIRS = 3, NAMES = 5, ASKS = 8, QUEUE = 256, STEPS = 100000, MARKS = 8 * STEPS, TERM_MS = 1000000000 };

/* A change has changed this node. */
struct mark {
    uint64_t id, index;
};

/* One request of ours. Its change holds the kernel's locks of two directories until it is answered. */
struct asked {
    bool open;
    struct meta_cache_request ask;
    uint64_t index; /* of its change; 0: it changed nothing */
    uint64_t locked[2];
    uint64_t options;
};

static struct world {
    struct clock clock; /* first */
    int64_t now_ns;
    struct store store;
    struct coherence coherence;
    struct session ours, theirs;
    struct wait *our_waits, *their_waits;
    struct meta_cache known;
    struct decoder *decoder;
    struct asked asked[ASKS];
    struct buf queue[QUEUE]; /* messages on their way to us */
    size_t first, last;
    uint64_t top[DIRS];  /* below the root */
    uint64_t dirs[DIRS]; /* where names come and go: these, or some below them */
    struct mark *marks;
    size_t mark_count;
    uint64_t named_by[DIRS][NAMES]; /* the change that gave or took the name last */
    bool there[DIRS][NAMES];
    bool *returned; /* by index */
    size_t claims, absent, plain, pages;
} world;

static int64_t real_ns(struct clock *clock) { return ((struct world *)clock)->now_ns; }
static int64_t mono_ms(struct clock *clock) { return ((struct world *)clock)->now_ns / 1000000; }

static struct bytes name_of(size_t i)
{
    static const char names[] = "abcdefgh";
    return bytes_make(names + i, 1);
}

/* --- changes and who knows of them --- */

static void mark(const struct inode *node, uint64_t index)
{
    if (!node || node->version != index)
        return;
    assert_in_range(world.mark_count, 0, MARKS - 1);
    world.marks[world.mark_count++] = (struct mark){node->id, index};
}

static void note_change(uint64_t index)
{
    if (!index)
        return;
    mark(tree_find(world.store.state.tree, 1), index);
    for (size_t dir = 0; dir < DIRS; dir++) {
        const struct inode *node = tree_find(world.store.state.tree, world.dirs[dir]);
        mark(node, index);
        for (size_t name = 0; name < NAMES; name++) {
            const struct inode *child = node ? tree_lookup(node, name_of(name)) : NULL;
            if (!child != !world.there[dir][name])
                world.named_by[dir][name] = index;
            world.there[dir][name] = child;
            mark(child, index);
        }
    }
}

/* From now on names come and go there; who made the present ones does not matter. */
static void move_to(size_t dir, uint64_t id)
{
    const struct inode *node = tree_find(world.store.state.tree, id);
    world.dirs[dir] = id;
    for (size_t name = 0; name < NAMES; name++) {
        world.there[dir][name] = node && tree_lookup(node, name_of(name));
        world.named_by[dir][name] = 0;
    }
}

/* From now on everybody has to see this change. */
static void change_returned(uint64_t index) { world.returned[index] = index; }

/* Has a change of the node returned that came after this version? */
static bool is_outdated(uint64_t id, uint64_t version)
{
    for (size_t i = world.mark_count; i-- > 0 && world.marks[i].index > version;)
        if (world.marks[i].id == id && world.returned[world.marks[i].index])
            return true;
    return false;
}

static void check_node(const struct inode *node)
{
    const struct kv_attr *claimed = meta_cache_attr(&world.known, node->id);
    const struct exec exec = exec_begin(&world.store, NULL, NULL, NULL);
    struct kv_attr attr;
    if (!claimed)
        return;
    world.claims++;
    exec_fill_attr(&exec, node, &attr);
    if (claimed->version == attr.version) {
        assert_memory_equal(claimed, &attr, offsetof(struct kv_attr, leased));
        assert_true(attr.no_xattrs || !claimed->no_xattrs);
    } else {
        assert_true(claimed->version < attr.version);
        assert_false(is_outdated(node->id, claimed->version));
    }
    world.plain += meta_cache_has_no_xattrs(&world.known, node->id);
}

static void check_claims(struct chance *chance)
{
    size_t dir = chance_below(chance, DIRS), name = chance_below(chance, NAMES);
    struct inode *node = tree_find(world.store.state.tree, world.dirs[dir]);
    if (!node)
        return;
    check_node(node);
    if (meta_cache_is_absent(&world.known, node->id, name_of(name))) {
        world.absent++;
        assert_false(world.there[dir][name] && world.returned[world.named_by[dir][name]]);
    }
    node = tree_lookup(node, name_of(name));
    if (node)
        check_node(node);
}

/* --- messages to us --- */

static void send_to_us(const struct buf *message)
{
    struct buf *slot = &world.queue[world.last++ % QUEUE];
    assert_true(world.last - world.first <= QUEUE);
    slot->len = 0;
    assert_int_equal(buf_append(slot, message->data, message->len), 0);
}

/* As the server does after each request: recalls, and answers that need not wait any more. */
static void send_coherence(void)
{
    struct lease_client *member;
    struct wait *wait;
    struct buf messages;
    while ((member = coherence_next_output(&world.coherence, &messages))) {
        if (member == &world.ours.lease_client)
            send_to_us(&messages);
        buf_close(&messages);
    }
    while ((wait = waits_next_ready(&world.coherence.waits))) {
        if (wait->owner == &world.ours)
            send_to_us(&wait->reply);
        else if (wait->owner)
            change_returned(wait->id);
        wait_free(wait);
    }
}

static void on_response(const struct message *message)
{
    struct asked *asked = &world.asked[message->id];
    struct kv_reply reply;
    assert_true(asked->open);
    assert_int_equal(decode_result(world.decoder, asked->ask.op, asked->options, &reply), 0);
    meta_cache_on_reply(&world.known, &asked->ask, &reply);
    change_returned(asked->index);
    asked->open = false;
    if (asked->ask.op == KV_OP_MKDIR && !reply.error && reply.attr.id % 2)
        move_to(reply.attr.id / 2 % DIRS, reply.attr.id);
}

static void on_recall(const struct kv_recall *recall)
{
    for (size_t i = 0; i < recall->count; i++)
        meta_cache_recall(&world.known, recall->invalidations[i].id);
    assert_int_equal(coherence_acknowledge(&world.coherence, &world.ours.lease_client, recall->ticket), 0);
    send_coherence();
}

static void receive(void)
{
    if (world.first == world.last)
        return;
    struct buf *bytes = &world.queue[world.first++ % QUEUE];
    for (size_t at = 0; at < bytes->len;) {
        struct frame_scan scan = {0};
        struct message message;
        assert_int_equal(frame_scan(&scan, bytes->data + at, bytes->len - at), 1);
        assert_int_equal(message_decode(world.decoder, bytes_make(bytes->data + at, scan.at), &message), 0);
        at += scan.at;
        if (message.type == MESSAGE_RESPONSE)
            on_response(&message);
        else
            on_recall(&message.recall);
    }
}

static void they_acknowledge(void)
{
    const struct lease_holder *lessee = &world.theirs.lease_client.holder;
    if (lessee->recall_seq > 1)
        coherence_acknowledge(&world.coherence, &world.theirs.lease_client, lessee->recall_seq - 1);
    send_coherence();
}

/* --- requests --- */

/* The node of a random name, or the directory; 0: there is none. */
static uint64_t random_node(struct chance *chance)
{
    struct inode *dir = tree_find(world.store.state.tree, world.dirs[chance_below(chance, DIRS)]);
    struct inode *node = dir ? tree_lookup(dir, name_of(chance_below(chance, NAMES))) : NULL;
    return node ? node->id : dir ? dir->id : 0;
}

static struct kv_request random_request(struct chance *chance)
{
    static const enum kv_op named[] = {KV_OP_CREATE, KV_OP_CREATE, KV_OP_UNLINK, KV_OP_MKDIR,
                                       KV_OP_RMDIR,  KV_OP_RENAME, KV_OP_LINK,   KV_OP_STAT};
    static const enum kv_op by_id[] = {KV_OP_STAT, KV_OP_SETATTR, KV_OP_WRITE, KV_OP_SETXATTR, KV_OP_REMOVEXATTR};
    struct kv_request request = {0};
    uint64_t id = random_node(chance);
    size_t dir = chance_below(chance, DIRS), to_dir = chance_below(chance, DIRS);
    if (chance_below(chance, 3) == 0 && id) {
        request.op = by_id[chance_below(chance, sizeof by_id / sizeof by_id[0])];
        request.inode = kv_ref_id(id);
        request.name = bytes_of("user.x");
        request.value = bytes_of("value");
        request.options = request.op == KV_OP_SETATTR ? KV_OPT_MODE : 0;
        request.mode = 0600 | (uint32_t)chance_below(chance, 8);
        return request;
    }
    request.op = named[chance_below(chance, sizeof named / sizeof named[0])];
    request.inode = kv_ref_name(world.dirs[dir], name_of(chance_below(chance, NAMES)));
    if (request.op == KV_OP_RENAME || request.op == KV_OP_LINK)
        request.target = kv_ref_name(world.dirs[to_dir], name_of(chance_below(chance, NAMES)));
    if (request.op == KV_OP_RENAME && chance_below(chance, 8) == 0)
        request.options = KV_OPT_EXCHANGE;
    if (request.op == KV_OP_LINK)
        request.inode = kv_ref_id(id ? id : 1);
    return request;
}

static uint64_t execute(struct session *session, const struct kv_request *request, struct kv_reply *reply,
                        struct wait **ret_recalls)
{
    uint64_t before = world.store.state.index;
    world.now_ns += 100000;
    *ret_recalls = store_execute(&world.store, session, request, reply).recalls;
    uint64_t index = world.store.state.index == before ? 0 : world.store.state.index;
    note_change(index);
    return index;
}

static void they_ask(struct chance *chance)
{
    struct kv_request request = random_request(chance);
    struct kv_reply reply;
    struct wait *wait;
    uint64_t index = execute(&world.theirs, &request, &reply, &wait);
    if (wait) {
        wait->id = (uint32_t)index;
        wait_set_owner(wait, &world.theirs, &world.their_waits);
    } else {
        change_returned(index);
    }
    send_coherence();
}

static bool is_locked(uint64_t dir)
{
    for (size_t i = 0; i < ASKS; i++)
        if (world.asked[i].open && dir && (world.asked[i].locked[0] == dir || world.asked[i].locked[1] == dir))
            return true;
    return false;
}

static void list_dir(struct chance *chance, struct kv_request *request)
{
    request->op = KV_OP_READDIR;
    request->inode = kv_ref_id(world.dirs[chance_below(chance, DIRS)]);
    request->cookie = world.known.dirs[0].cookie; /* some go on, most begin anew */
    request->options = KV_OPT_LEASE | KV_OPT_LONG;
    if (chance_below(chance, 2))
        request->cookie = 0;
}

static void we_ask(struct chance *chance)
{
    struct kv_request request = random_request(chance);
    struct kv_reply reply;
    struct asked *asked = world.asked;
    while (asked < world.asked + ASKS && asked->open)
        asked++;
    if (asked == world.asked + ASKS)
        return;
    if (chance_below(chance, 16) == 0)
        list_dir(chance, &request);
    else if (meta_cache_next_prefetch(&world.known, &request))
        world.pages++;
    uint64_t dir = request.inode.kind == KV_REF_NAME ? request.inode.id : 0;
    uint64_t to_dir = request.target.kind == KV_REF_NAME ? request.target.id : 0;
    if (is_locked(dir) || is_locked(to_dir))
        return;
    request.options |= kv_op_info(request.op)->options & KV_OPT_LEASE;
    *asked = (struct asked){.open = true,
                            .ask = meta_cache_on_request(&world.known, &request),
                            .locked = {dir, to_dir},
                            .options = request.options};
    struct wait *wait;
    asked->index = execute(&world.ours, &request, &reply, &wait);
    struct buf answer = {0};
    assert_int_equal(encode_reply(&answer, (uint32_t)(asked - world.asked), &reply), 0);
    if (wait) {
        wait->reply = answer;
        wait_set_owner(wait, &world.ours, &world.our_waits);
    } else {
        send_to_us(&answer);
        buf_close(&answer);
    }
    send_coherence();
}

/* The connection is gone: nobody knows what has become of what was asked. */
static void lose_the_session(void)
{
    struct kv_reply uncertain = {.error = KV_UNCERTAIN};
    meta_cache_set_enabled(&world.known, false);
    coherence_leave(&world.coherence, &world.ours.lease_client);
    wait_disown_all(&world.our_waits);
    send_coherence();
    world.first = world.last;
    for (size_t i = 0; i < ASKS; i++)
        if (world.asked[i].open) {
            meta_cache_on_reply(&world.known, &world.asked[i].ask, &uncertain);
            change_returned(world.asked[i].index);
            world.asked[i].open = false;
        }
    assert_int_equal(coherence_join(&world.coherence, &world.ours.lease_client), 0);
    meta_cache_set_enabled(&world.known, true);
}

static void make_top(const char *name, size_t dir)
{
    struct kv_request request = {.op = KV_OP_MKDIR, .inode = kv_ref_name(1, bytes_of(name))};
    struct kv_reply reply;
    struct wait *wait;
    execute(&world.theirs, &request, &reply, &wait);
    assert_null(wait);
    assert_int_equal(reply.error, 0);
    world.top[dir] = world.dirs[dir] = reply.attr.id;
}

/* --- the tests --- */

static int begin(void **state)
{
    (void)state;
    world = (struct world){.clock = {real_ns, mono_ms}, .now_ns = 1000000000000};
    struct store_options options = {
        .memory_bytes_max = UINT64_MAX, .hash_seed = 7, .root_mode = 0755, .clock = &world.clock, .mode = "test"};
    assert_int_equal(store_init(&world.store, &options), 0);
    assert_int_equal(coherence_init(&world.coherence, TERM_MS, 11, &world.clock), 0);
    world.store.coherence = &world.coherence;
    store_session_begin(&world.store, &world.ours);
    store_session_begin(&world.store, &world.theirs);
    assert_int_equal(coherence_join(&world.coherence, &world.ours.lease_client), 0);
    assert_int_equal(coherence_join(&world.coherence, &world.theirs.lease_client), 0);
    world.decoder = decoder_new();
    world.returned = calloc(STEPS + 100, sizeof *world.returned);
    world.marks = calloc(MARKS, sizeof *world.marks);
    meta_cache_init(&world.known, 5);
    meta_cache_set_enabled(&world.known, true);
    make_top("one", 0);
    make_top("two", 1);
    make_top("three", 2);
    return 0;
}

static int end(void **state)
{
    (void)state;
    meta_cache_close(&world.known);
    store_session_end(&world.store, &world.ours);
    store_session_end(&world.store, &world.theirs);
    wait_disown_all(&world.our_waits);
    wait_disown_all(&world.their_waits);
    send_coherence();
    coherence_close(&world.coherence);
    store_close(&world.store);
    decoder_free(world.decoder);
    free(world.returned);
    free(world.marks);
    for (size_t i = 0; i < QUEUE; i++)
        buf_close(&world.queue[i]);
    return 0;
}

static void claims_are_never_older_than_what_has_returned(void **state)
{
    (void)state;
    struct chance chance = chance_start(__func__);
    for (int step = 0; step < STEPS; step++) {
        for (size_t dir = 0; dir < DIRS; dir++)
            if (!tree_find(world.store.state.tree, world.dirs[dir]))
                move_to(dir, world.top[dir]);
        uint64_t what = chance_below(&chance, 1000);
        if (what < 400)
            we_ask(&chance);
        else if (what < 420)
            they_ask(&chance);
        else if (what < 920)
            receive();
        else if (what < 999)
            they_acknowledge();
        else
            lose_the_session();
        check_claims(&chance);
    }
    /* All this is vain if nothing is ever claimed. */
    assert_true(world.claims > STEPS / 10);
    assert_true(world.plain > STEPS / 20);
    assert_true(world.absent > STEPS / 1000);
    assert_true(world.pages > STEPS / 1000);
}

static void root_stays_listed_if_a_recall_overtakes_its_readdir(void **state)
{
    (void)state;
    const struct kv_request readdir = {.op = KV_OP_READDIR, .inode = kv_ref_id(ROOT_ID)};
    const struct kv_reply listing = {.kind = KV_REPLY_ENTRIES};
    struct meta_cache known;
    meta_cache_init(&known, 5);
    meta_cache_set_enabled(&known, true);
    struct meta_cache_request first = meta_cache_on_request(&known, &readdir),
                              second = meta_cache_on_request(&known, &readdir);

    meta_cache_recall_listing(&known, ROOT_ID);
    assert_true(meta_cache_is_root_listed(&known));
    meta_cache_on_reply(&known, &second, &listing);
    meta_cache_recall_listing(&known, ROOT_ID);
    meta_cache_on_reply(&known, &first, &listing);
    assert_true(meta_cache_is_root_listed(&known));

    meta_cache_recall_listing(&known, ROOT_ID);
    assert_false(meta_cache_is_root_listed(&known));
    meta_cache_close(&known);
}

/* Two inodes that evict each other would cost a request on every access, for as long as the mount exists. */
static void a_small_working_set_is_cached_whole(void **state)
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
        cmocka_unit_test_setup_teardown(claims_are_never_older_than_what_has_returned, begin, end),
        cmocka_unit_test(root_stays_listed_if_a_recall_overtakes_its_readdir),
        cmocka_unit_test(a_small_working_set_is_cached_whole),
    };
    return cmocka_run_group_tests_name("fsd_known", tests, NULL, NULL);
}
