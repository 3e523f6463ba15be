/* A watcher, built from the real cursor (watch_cursor.h) as watch_mux.c is. It starts at a random time. It must see
 * each increment of a counter once and in order, each write to a directory's attributes, and no event that a migration
 * or a purge has caused.
 */
#include "kvcore/client/client_internal.h"
#include "kvcore/client/watch/watch_cursor.h"
#include "kvcore/rpc/reply_copy.h"
#include "tests/sim/cluster/cluster_internal.h"

enum { POLL_MS = 10, SUBJECTS = COUNTERS + SIM_DIRS, UNRESTRICTED_USER = 1 };

struct shard_watch {
    struct kv_call call; /* must be first */
    enum { WATCH_IDLE, WATCH_SENT, WATCH_REPLIED, WATCH_ABANDONED } state;
    struct reply_copy result;
    size_t at;
};

struct watcher {
    char key[SIM_KEY_BYTES];
    struct watch_cursor cursor;
    struct shard_watch *subs[SIM_SHARDS_EVER_MAX];
    bool is_resolved;
    /* For each counter and directory: the writes that the watcher must not see, and those that it need not see. */
    struct {
        uint64_t excluded, optional, events, last_index;
    } subjects[SUBJECTS];
};

static struct router *router(void) { return cluster.users[UNRESTRICTED_USER].client->router; }

static struct bytes key_of(unsigned subject)
{
    return subject < COUNTERS ? sim_key(sim_counters[subject]) : bytes_of(cluster.dirs[subject - COUNTERS].key);
}

static const struct write_counts *writes_of(unsigned subject)
{
    return subject < COUNTERS ? &cluster.increments[subject] : &cluster.dirs[subject - COUNTERS].writes;
}

static void abandon_requests(struct watcher *watcher)
{
    for (size_t i = 0; i < SIM_SHARDS_EVER_MAX; i++) {
        if (watcher->subs[i]) {
            watcher->subs[i]->state = WATCH_ABANDONED;
            reply_copy_close(&watcher->subs[i]->result);
        }
        watcher->subs[i] = NULL;
    }
}

static void begin(struct watcher *watcher)
{
    const struct kv_ref ref = kv_ref_key(bytes_of(watcher->key));
    cluster_trace("a watch of '%s' begins", watcher->key);
    abandon_requests(watcher);
    watcher->is_resolved = false;
    for (unsigned i = 0; i < SUBJECTS; i++) {
        watcher->subjects[i].excluded = writes_of(i)->acked;
        watcher->subjects[i].events = watcher->subjects[i].last_index = 0;
    }
    CHECK(watch_cursor_begin(&watcher->cursor, router_map(router()),
                             &(struct kv_request){.op = KV_OP_WATCH, .inodes = &ref, .inode_count = 1}) == 0);
}

/* --- events --- */

static void check_event(struct watcher *watcher, const struct kv_reply *row)
{
    struct bytes key = kv_reply_text(row, "key"), event = kv_reply_text(row, "event"), other;
    uint64_t index = kv_reply_number(row, "index");
    bool is_wrong = false;
    cluster_trace("the watcher sees %.*s %.*s at %" PRIu64, (int)event.len, event.data, (int)key.len, key.data, index);
    for (unsigned i = 0; i < SUBJECTS; i++) {
        if (!bytes_equal(key, key_of(i)))
            continue;
        is_wrong =
            !bytes_equal(event, bytes_of(i < COUNTERS ? "change" : "attr")) || index <= watcher->subjects[i].last_index;
        watcher->subjects[i].last_index = index;
        /* the router repeats a write to a directory after a migration */
        if (++watcher->subjects[i].events > writes_of(i)->started - watcher->subjects[i].excluded)
            is_wrong |= i < COUNTERS || !writes_of(i)->started;
    }
    for (size_t i = 0; (other = checks_static_key(i)).data; i++)
        is_wrong |= bytes_equal(key, other);
    if (is_wrong)
        cluster_violation("the event \"%.*s %.*s\" is false, repeated or out of order", (int)event.len, event.data,
                          (int)key.len, key.data);
}

static void consume(struct watcher *watcher, size_t part)
{
    struct shard_watch *sub = watcher->subs[part];
    struct buf rows = {0};
    int rc = watch_cursor_consume(&watcher->cursor, part, &sub->result.reply, &sub->at, true, &rows);
    const struct kv_field *fields = (void *)rows.data;
    size_t count = rows.len / sizeof *fields;
    CHECK(rc >= 0);
    for (size_t first = 0, end; first < count; first = end) {
        for (end = first + 1; end < count && !fields[end].starts_row;)
            end++;
        check_event(watcher, &(struct kv_reply){.fields = fields + first, .count = end - first});
        cluster.result.counts.events++;
    }
    sub->state = rc ? WATCH_REPLIED : WATCH_IDLE;
    buf_close(&rows);
}

/* --- requests --- */

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct shard_watch *sub = (struct shard_watch *)call;
    if (sub->state == WATCH_ABANDONED)
        return;
    reply_copy_set(&sub->result, reply);
    sub->state = WATCH_REPLIED;
    sub->at = 0;
}

/* Returns false if the watch must begin again. */
static bool poll_part(struct watcher *watcher, size_t part)
{
    const struct kv_ref ref = kv_ref_key(bytes_of(watcher->key));
    struct kv_request request = {.op = KV_OP_WATCH, .inodes = &ref, .inode_count = 1};
    struct shard_watch *sub = watcher->subs[part] = watcher->subs[part] ? watcher->subs[part] : sim_alloc(sizeof *sub);
    const struct slot_map *map = router_map(router());
    uint32_t shard = watcher->cursor.parts[part].shard;
    int error = sub->state == WATCH_REPLIED ? sub->result.reply.error : 0;
    if (error) {
        if (error != KV_MOVED && error != -ECANCELED && error != KV_UNCERTAIN)
            cluster_violation("the watch fails at shard %u: %s", shard, sub->result.reply.text);
        router_refresh(router(), 0);
        sub->state = WATCH_IDLE;
        return watcher->cursor.parts[part].stage != CURSOR_STARTING;
    }
    if (sub->state == WATCH_REPLIED)
        consume(watcher, part);
    if (sub->state != WATCH_IDLE || !watch_cursor_prepare_request(&watcher->cursor, part, &request))
        return true;
    if (!slot_map_shard(map, shard) && shard < map->next_number) /* removed before its events were read */
        return false;
    sub->call = (struct kv_call){.on_reply = on_reply, .no_deadline = true};
    sub->state = WATCH_SENT;
    const struct kv_reply *reply = router_submit_to(router(), shard, &request, &sub->call);
    if (reply)
        on_reply(&sub->call, reply);
    return true;
}

static void on_poll(void *subject, uint64_t number, struct bytes bytes)
{
    struct watcher *watcher = subject;
    (void)number, (void)bytes;
    if (!watcher->cursor.count && client_map(cluster.users[UNRESTRICTED_USER].client))
        begin(watcher);
    for (size_t part = 0; part < watcher->cursor.count; part++)
        if (!poll_part(watcher, part))
            begin(watcher);
    if (watcher->cursor.count && !watcher->is_resolved &&
        (watcher->is_resolved = watch_cursor_is_resolved(&watcher->cursor)))
        for (unsigned i = 0; i < SUBJECTS; i++)
            watcher->subjects[i].optional = writes_of(i)->started;
    sim_later(1 + sim_below(2 * POLL_MS), on_poll, watcher);
}

void watcher_start(int64_t delay_ms)
{
    struct watcher *watcher = cluster.watcher = sim_alloc(sizeof *watcher);
    snprintf(watcher->key, sizeof watcher->key, "%s", sim_below(4) ? sim_key(sim_below(2) ? "" : "d2").data : "");
    sim_later(delay_ms, on_poll, watcher);
}

bool watcher_has_all_events(void)
{
    const struct watcher *watcher = cluster.watcher;
    for (unsigned i = 0; i < SUBJECTS; i++)
        if (strncmp(key_of(i).data, watcher->key, strlen(watcher->key)) == 0 &&
            watcher->subjects[i].events + watcher->subjects[i].optional < writes_of(i)->acked)
            return false;
    return watcher->is_resolved;
}

void watcher_close(void)
{
    if (!cluster.watcher)
        return;
    abandon_requests(cluster.watcher);
    watch_cursor_close(&cluster.watcher->cursor);
}
