#include "tests/sim/node/members.h"

#include "kvcore/persist/aof/segment.h"
#include "kvcore/persist/recovery/full_sync.h"
#include "kvcore/persist/recovery/log_reader.h"
#include "kvcore/persist/recovery/log_truncate.h"
#include "tests/sim/node/send_full_sync.h"
#include "tests/support/loop_sim.h"
#include "tests/support/tree_dump.h"

#include <setjmp.h>
#include <stdlib.h>

#include <cmocka.h>

enum { HISTORY_BYTES = 1 << 19, SEGMENTS_MAX = 64, PIECE_BYTES = 10000 };

struct engine *members_engine(struct members *members, unsigned nth) { return &members->nodes[nth].engine; }

struct node_sim *members_primary(struct members *members) { return &members->nodes[members->primary]; }

static const struct cached_reply *cached_reply_of(const struct resumable_session *resumable, unsigned slot)
{
    const struct cached_reply *cached = slot < resumable->slot_count ? resumable->slots[slot] : NULL;
    return cached && cached->message ? cached : NULL;
}

/* --- replicating records --- */

struct names {
    uint64_t first[SEGMENTS_MAX];
    size_t count;
};

static void collect_segment(const char *name, void *user)
{
    struct names *names = user;
    assert_true(names->count < SEGMENTS_MAX);
    names->count += segment_index_of(name, &names->first[names->count]);
}

static int compare(const void *left, const void *right)
{
    uint64_t a = *(const uint64_t *)left, b = *(const uint64_t *)right;
    return (a > b) - (a < b);
}

static void read_segment(struct disk *disk, uint64_t first_index, uint64_t after, struct buf *out)
{
    char name[LOG_NAME_BYTES];
    size_t len, at = SEGMENT_HEADER_BYTES;
    struct segment_frame frame;
    segment_name(first_index, name);
    char *bytes = disk_sim_bytes(disk, name, &len);
    for (; at < len && segment_frame_read(bytes_make(bytes + at, len - at), at, &frame) == 0; at += frame.length)
        if (frame.kind == FRAME_RECORD && frame.record.header.index > after)
            assert_int_equal(buf_append(out, bytes + at, frame.length), 0);
}

void members_read_log(struct disk *disk, uint64_t after, struct buf *out)
{
    struct names names = {0};
    assert_int_equal(disk_list(disk, collect_segment, &names), 0);
    qsort(names.first, names.count, sizeof *names.first, compare);
    for (size_t i = 0; i < names.count; i++)
        read_segment(disk, names.first[i], after, out);
}

/* From libuv 1.45 on, an iteration ends with the timers, so the effects of an expiry need another one. */
static void write_primary_log(struct members *members)
{
    struct node_sim *primary = members_primary(members);
    enum { STEPS_MAX = 100 };
    unsigned steps = 0;
    do {
        assert_true(++steps < STEPS_MAX);
        node_sim_step(primary);
    } while (aof_writer_has_unwritten(engine_aof_writer(&primary->engine)));
}

void members_replicate(struct members *members, unsigned nth)
{
    struct engine *engine = members_engine(members, nth);
    struct buf records = {0};
    struct record record;
    write_primary_log(members);
    members_read_log(members_primary(members)->disk, engine_log_end(engine).index, &records);
    for (size_t at = 0, from = 0; at < records.len;) {
        assert_int_equal(record_read(bytes_make(records.data + at, records.len - at), &record), 0);
        at += record.length;
        if (at < records.len && rng_below(&members->rng, 4))
            continue;
        assert_int_equal(engine_append(engine, bytes_make(records.data + from, at - from)), 0);
        from = at;
    }
    assert_true(log_end_equal(engine_log_end(engine), engine_log_end(members_engine(members, members->primary))));
    buf_close(&records);
}

void members_catch_up(struct members *members, unsigned nth)
{
    members_replicate(members, nth);
    assert_int_equal(engine_apply(members_engine(members, nth), UINT64_MAX), 0);
}

/* --- lifecycle --- */

void members_start(struct members *members, unsigned nth)
{
    node_sim_start(&members->nodes[nth]);
    members->is_running[nth] = true;
}

void members_stop(struct members *members, unsigned nth)
{
    node_sim_stop(&members->nodes[nth]);
    members->is_running[nth] = false;
}

uint64_t members_start_epoch(struct members *members, unsigned nth, bool lost)
{
    uint64_t index = 0;
    int rc;
    members->epoch++;
    while ((rc = engine_promote(members_engine(members, nth), members->epoch, lost, &index)) == -EINPROGRESS)
        assert_true(loop_sim_work(0));
    assert_int_equal(rc, 0);
    return index;
}

static void promote(struct members *members, unsigned nth)
{
    members->primary = nth;
    uint64_t index = members_start_epoch(members, nth, false);
    assert_int_equal(index, members_engine(members, nth)->store.state.index);
}

void members_begin(struct members *members, uint64_t seed, uint32_t lease_ms)
{
    loop_sim_begin();
    *members = (struct members){.rng = {seed}};
    for (unsigned i = 0; i < MEMBERS; i++) {
        node_sim_init(&members->nodes[i], i + 1);
        members->nodes[i].history_bytes = HISTORY_BYTES;
        members->nodes[i].lease_ms = lease_ms;
        members->nodes[i].member = true;
    }
    members_start(members, 0);
    members_stop(members, 0);
    for (unsigned i = 1; i < MEMBERS; i++) {
        disk_free(members->nodes[i].disk);
        members->nodes[i].disk = disk_sim_clone(members->nodes[0].disk);
    }
    for (unsigned i = 0; i < MEMBERS; i++)
        members_start(members, i);
    promote(members, 0);
    /* A copied data directory starts its first epoch far beyond the original's index. */
    for (unsigned i = 1; i <= MEMBERS; i++)
        members_switch_over(members, i % MEMBERS);
}

void members_end(struct members *members)
{
    for (unsigned i = 0; i < MEMBERS; i++) {
        if (members->is_running[i])
            members_stop(members, i);
        if (members->nodes[i].disk)
            node_sim_free(&members->nodes[i]);
        members->nodes[i].disk = NULL;
    }
    for (unsigned i = 0; i < MOUNTS; i++)
        if (members->mounts[i].connected)
            client_sim_close(&members->mounts[i].client);
    *members = (struct members){0};
}

void members_switch_over(struct members *members, unsigned next)
{
    members_replicate(members, next);
    members_fail_over(members, next);
}

/* Forgets the mount's writes that the new primary lacks. */
static void forget_lost_writes(struct mount *mount, const struct sessions *sessions)
{
    const struct resumable_session *resumable = sessions_find(sessions, mount->session);
    for (unsigned slot = 0; slot < MOUNT_SLOTS; slot++) {
        const struct cached_reply *cached = resumable ? cached_reply_of(resumable, slot) : NULL;
        if (!cached || cached->message != mount->last[slot])
            mount->last[slot] = 0;
    }
    if (!resumable)
        mount->session = 0;
}

void members_fail_over(struct members *members, unsigned next)
{
    const struct engine *before = members_engine(members, members->primary), *after = members_engine(members, next);
    bool loses = engine_log_end(before).index > engine_log_end(after).index;
    engine_demote(members_engine(members, members->primary), "next:1");
    for (unsigned i = 0; i < MOUNTS; i++)
        if (members->mounts[i].connected)
            mount_disconnect(members, &members->mounts[i]);
    promote(members, next);
    for (unsigned i = 0; loses && i < MOUNTS; i++)
        forget_lost_writes(&members->mounts[i], &after->store.state.sessions);
}

void members_crash(struct members *members, bool power)
{
    unsigned before = members->primary, a = (before + 1) % MEMBERS, b = (before + 2) % MEMBERS;
    struct log_end end_a = engine_log_end(members_engine(members, a)),
                   end_b = engine_log_end(members_engine(members, b));
    node_sim_kill(&members->nodes[before], power);
    members->is_running[before] = false;
    for (unsigned i = 0; i < MOUNTS; i++)
        if (members->mounts[i].connected) {
            client_sim_close(&members->mounts[i].client);
            members->mounts[i].connected = false;
        }
    promote(members, end_a.epoch > end_b.epoch || (end_a.epoch == end_b.epoch && end_a.index > end_b.index) ? a : b);
    for (unsigned i = 0; i < MOUNTS; i++)
        forget_lost_writes(&members->mounts[i], &members_engine(members, members->primary)->store.state.sessions);
}

/* --- reloading --- */

struct reload {
    int (*prepare)(struct reload *reload, struct disk *disk, struct errmsg *errmsg);
    struct log_end end;
    struct disk *from;
    bool needs_full_sync; /* the log could not be truncated there */
    bool done;
};

static int truncate_log(struct reload *reload, struct disk *disk, struct errmsg *errmsg)
{
    int rc = log_truncate(disk, reload->end, errmsg);
    reload->needs_full_sync = rc == -ENODATA;
    return reload->needs_full_sync ? 0 : rc;
}

static int install_full_sync(struct reload *reload, struct disk *disk, struct errmsg *errmsg)
{
    int rc = send_full_sync(reload->from, disk, PIECE_BYTES);
    return rc < 0 ? rc : full_sync_install(disk, errmsg);
}

static int prepare(void *user, struct disk *disk, struct errmsg *errmsg)
{
    struct reload *reload = user;
    return reload->prepare(reload, disk, errmsg);
}

static void on_loaded(void *user, int rc, const char *errmsg)
{
    struct reload *reload = user;
    reload->done = true;
    if (rc < 0)
        fail_msg("%s", errmsg);
}

static void reload_now(struct members *members, unsigned nth, struct reload *reload)
{
    struct engine *engine = members_engine(members, nth);
    if (reload->prepare == truncate_log && engine_can_truncate(engine, reload->end))
        engine_truncate(engine, reload->end, on_loaded, reload);
    else
        engine_reload(engine, prepare, on_loaded, reload);
    assert_false(reload->done);
    node_sim_run_until_idle(&members->nodes[nth]);
    assert_true(reload->done);
}

void members_truncate(struct members *members, unsigned nth)
{
    const struct engine *primary = members_engine(members, members->primary), *engine = members_engine(members, nth);
    enum catchup start = CATCHUP_TRUNCATE;
    struct log_reader *reader;
    while (start == CATCHUP_TRUNCATE) {
        struct reload reload = {.prepare = truncate_log};
        assert_int_equal(log_reader_open(members_primary(members)->disk, engine_log_end(engine),
                                         engine_log_end(primary), NULL, &reader, &start, &reload.end),
                         0);
        if (start == CATCHUP_TRUNCATE)
            reload_now(members, nth, &reload);
    }
    assert_int_equal(start, CATCHUP_CONTINUE);
    log_reader_close(reader);
}

void members_full_sync(struct members *members, unsigned nth, unsigned from)
{
    struct reload reload = {.prepare = install_full_sync, .from = members->nodes[from].disk};
    reload_now(members, nth, &reload);
}

static void full_sync_now(struct members *members, unsigned nth)
{
    struct node_sim *primary = members_primary(members);
    snapshots_request(&primary->engine.snapshots);
    loop_sim_advance(2 * SNAPSHOTS_PERIOD_MS);
    node_sim_run_until_idle(primary);
    members_full_sync(members, nth, members->primary);
}

void members_rejoin(struct members *members, unsigned nth)
{
    const struct engine *engine = members_engine(members, nth);
    enum catchup start = CATCHUP_TRUNCATE;
    while (start != CATCHUP_CONTINUE) {
        struct reload reload = {.prepare = truncate_log};
        struct log_reader *reader;
        write_primary_log(members);
        assert_int_equal(log_reader_open(members_primary(members)->disk, engine_log_end(engine),
                                         engine_log_end(members_engine(members, members->primary)), NULL, &reader,
                                         &start, &reload.end),
                         0);
        if (start == CATCHUP_CONTINUE)
            log_reader_close(reader);
        if (start == CATCHUP_TRUNCATE)
            reload_now(members, nth, &reload);
        if (start == CATCHUP_FULL_SYNC || reload.needs_full_sync)
            full_sync_now(members, nth);
    }
}

/* --- mounts ------------------------------------------------------------------------------------------------------- */

static uint64_t field(const struct kv_reply *reply, const char *name)
{
    for (size_t i = 0; i < reply->count; i++)
        if (strcmp(reply->fields[i].name, name) == 0)
            return reply->fields[i].number;
    return 0;
}

void mount_connect(struct members *members, struct mount *mount)
{
    struct node_sim *primary = members_primary(members);
    const struct kv_request hello = {.op = KV_OP_HELLO,
                                     .options = KV_OPT_SESSION | KV_OPT_CLIENT | (primary->lease_ms ? KV_OPT_LEASE : 0),
                                     .name = bytes_of(rng_below(&members->rng, 2) ? "mount" : "other"),
                                     .session = mount->session};
    const struct kv_request reclaim = {.op = KV_OP_CLAIM};
    client_sim_open(&mount->client, primary);
    mount->connected = true;
    mount->client.id = MOUNT_SLOTS; /* the first requests use a separate reply slot */
    assert_int_equal(client_sim_call(&mount->client, primary, &hello), 0);
    assert_int_equal(field(&mount->client.reply, "resumed"), mount->session != 0);
    mount->session = field(&mount->client.reply, "session");
    mount->client.id = (++mount->requests << 16 | MOUNT_SLOTS) - 1;
    if (field(&mount->client.reply, "restarted"))
        assert_int_equal(client_sim_call(&mount->client, primary, &reclaim), 0);
}

void mount_disconnect(struct members *members, struct mount *mount)
{
    client_sim_close(&mount->client);
    mount->connected = false;
    for (int i = 0; i < 3; i++)
        node_sim_step(members_primary(members));
}

static struct kv_ref key_of(struct rng *rng, char *text, size_t text_bytes)
{
    unsigned long long dir = rng_below(rng, 4), name = rng_below(rng, 12);
    snprintf(text, text_bytes, dir ? "d%llu/k%llu" : "d%.0llu%llu", dir, name % 4);
    return kv_ref_key(bytes_of(text));
}

static void send_random_request(struct members *members, struct mount *mount)
{
    static const enum kv_op ops[] = {KV_OP_SET,   KV_OP_SET,     KV_OP_APPEND, KV_OP_INCR,    KV_OP_RENAME,
                                     KV_OP_LINK,  KV_OP_UNLINK,  KV_OP_UNLINK, KV_OP_EXPIRE,  KV_OP_CREATE,
                                     KV_OP_MKDIR, KV_OP_SYMLINK, KV_OP_RMDIR,  KV_OP_SETATTR, KV_OP_GET};
    struct rng *rng = &members->rng;
    char keys[2][32], value[400];
    struct kv_request request = {.op = ops[rng_below(rng, sizeof ops / sizeof ops[0])], .delta = 1};
    unsigned slot = (unsigned)rng_below(rng, MOUNT_SLOTS);
    memset(value, 'v', sizeof value);
    request.inode = key_of(rng, keys[0], sizeof keys[0]);
    request.target = key_of(rng, keys[1], sizeof keys[1]);
    request.value = bytes_make(value, rng_below(rng, sizeof value));
    if (request.op == KV_OP_EXPIRE)
        request.ttl_ms = 1 + (int64_t)rng_below(rng, 50);
    if (request.op == KV_OP_SETATTR) {
        request.options = KV_OPT_MODE;
        request.mode = (uint32_t)rng_below(rng, 0777);
    }
    if (request.op == KV_OP_UNLINK && rng_below(rng, 2))
        request.options = KV_OPT_HOLD;
    mount->client.id = (++mount->requests << 16 | slot) - 1;
    (void)client_sim_call(&mount->client, members_primary(members), &request);
    const struct sessions *sessions = &members_engine(members, members->primary)->store.state.sessions;
    const struct cached_reply *cached = cached_reply_of(sessions_find(sessions, mount->session), slot);
    mount->last[slot] = cached ? cached->message : 0;
}

void members_random_step(struct members *members)
{
    struct mount *mount = &members->mounts[rng_below(&members->rng, MOUNTS)];
    if (!mount->connected)
        mount_connect(members, mount);
    else if (rng_below(&members->rng, 20) == 0)
        mount_disconnect(members, mount);
    else
        send_random_request(members, mount);
}

/* --- comparing ---------------------------------------------------------------------------------------------------- */

/* One member may cache a reply longer than another, because no record shows that the client has received it. */
static void compare_replies(const struct mount *mount, const struct resumable_session *expected,
                            const struct resumable_session *found)
{
    for (unsigned slot = 0; slot < MOUNT_SLOTS; slot++) {
        const struct cached_reply *a = cached_reply_of(expected, slot), *b = cached_reply_of(found, slot);
        if (mount && mount->last[slot])
            assert_true(a && b && a->message == mount->last[slot]);
        if (a && b && a->message == b->message) {
            assert_int_equal(a->index, b->index);
            assert_true(bytes_equal(buf_bytes(&a->encoded), buf_bytes(&b->encoded)));
        }
    }
}

static const struct mount *mount_of(const struct members *members, const struct resumable_session *resumable)
{
    for (unsigned i = 0; i < MOUNTS; i++)
        if (members->mounts[i].session == resumable->key)
            return &members->mounts[i];
    return NULL;
}

static void compare_sessions(const struct members *members, const struct sessions *expected,
                             const struct sessions *found)
{
    const struct resumable_session *resumable;
    uint64_t id;
    assert_int_equal(found->by_id.count, expected->by_id.count);
    for (uint64_t from = 0; (resumable = radix_next(&expected->by_id, from, &id)); from = id + 1) {
        const struct resumable_session *other = sessions_by_id(found, id);
        assert_non_null(other);
        assert_int_equal(other->key, resumable->key);
        assert_int_equal(other->expired, resumable->expired);
        assert_int_equal(other->lease_ms, resumable->lease_ms);
        assert_string_equal(other->session.client, resumable->session.client);
        compare_replies(mount_of(members, resumable), resumable, other);
    }
}

/* Compares the events that both histories still have. */
static void compare_history(struct history *expected, struct history *found)
{
    struct history_cursor here, there;
    struct history_event a, b;
    uint64_t since = expected->floor > found->floor ? expected->floor : found->floor;
    assert_int_equal(found->index, expected->index);
    if (history_find(expected, since, &here) < 0)
        return; /* the index is in the gap between two epochs */
    assert_int_equal(history_find(found, since, &there), 0);
    while (history_next(expected, &here, &a) > 0) {
        assert_int_equal(history_next(found, &there, &b), 1);
        assert_true(a.index == b.index && a.time_ns == b.time_ns && a.kind == b.kind && a.dir == b.dir);
        assert_true(bytes_equal(a.key, b.key) && bytes_equal(a.to, b.to));
    }
    assert_int_equal(history_next(found, &there, &b), 0);
}

void members_compare(struct members *members, const struct store_state *expected, const struct store_state *found)
{
    char *here = tree_dump(expected->tree), *there = tree_dump(found->tree);
    int differs = tree_dump_compare(here, there);
    free(here);
    free(there);
    assert_int_equal(differs, 0);
    assert_int_equal(found->index, expected->index);
    assert_int_equal(found->last_time_ns, expected->last_time_ns);
    compare_sessions(members, &expected->sessions, &found->sessions);
    compare_history((struct history *)(uintptr_t)&expected->history, (struct history *)(uintptr_t)&found->history);
}

void members_compare_restart(struct members *members, unsigned nth)
{
    struct node_sim again;
    node_sim_init(&again, 1);
    disk_free(again.disk);
    again.disk = disk_sim_clone(members->nodes[nth].disk);
    again.history_bytes = HISTORY_BYTES;
    again.member = true;
    node_sim_start(&again);
    members_compare(members, &members_engine(members, nth)->store.state, &again.engine.store.state);
    node_sim_stop(&again);
    node_sim_free(&again);
}
