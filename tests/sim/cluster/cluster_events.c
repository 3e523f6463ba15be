/* Virtual time: a binary heap of events, ordered by time and then by creation. */
#include "tests/sim/cluster/cluster_internal.h"

#include <stdarg.h>

enum { START_MS = 100000, AWAIT_MS = 40000, AWAIT_STEP_MS = 20 };

struct event {
    int64_t at_ms;
    uint64_t sequence;
    sim_action *action;
    void *subject;
    uint64_t number;
    char *bytes;
    size_t len;
    bool is_for_client;
};

static const int64_t YEAR_2026_MS = 1767225600000;

struct cluster_sim cluster;

static struct event *heap(void) { return (struct event *)(void *)cluster.events.data; }

static size_t heap_count(void) { return cluster.events.len / sizeof(struct event); }

static bool is_before(const struct event *one, const struct event *other)
{
    return one->at_ms != other->at_ms ? one->at_ms < other->at_ms : one->sequence < other->sequence;
}

static void push(struct event event, int64_t delay_ms)
{
    event.at_ms = cluster.now_ms + (delay_ms > 0 ? delay_ms : 0);
    event.sequence = cluster.event_count++;
    size_t at = heap_count();
    CHECK(buf_append(&cluster.events, &event, sizeof event) == 0);
    for (; at && is_before(&event, &heap()[(at - 1) / 2]); at = (at - 1) / 2)
        heap()[at] = heap()[(at - 1) / 2];
    heap()[at] = event;
}

void sim_post(int64_t delay_ms, sim_action *action, void *subject, uint64_t number, struct bytes bytes)
{
    struct event event = {.action = action, .subject = subject, .number = number, .len = bytes.len};
    if (bytes.len) {
        CHECK((event.bytes = malloc(bytes.len)));
        memcpy(event.bytes, bytes.data, bytes.len);
    }
    push(event, delay_ms);
}

void sim_post_for_client(int64_t delay_ms, sim_action *action, void *subject)
{
    push((struct event){.action = action, .subject = subject, .is_for_client = true}, delay_ms);
}

static struct event pop_first(void)
{
    struct event *events = heap(), first = events[0];
    cluster.events.len -= sizeof first;
    size_t count = heap_count(), at = 0;
    for (size_t child; (child = 2 * at + 1) < count; at = child) {
        child += child + 1 < count && is_before(&events[child + 1], &events[child]);
        if (!is_before(&events[child], &events[count]))
            break;
        events[at] = events[child];
    }
    events[at] = events[count];
    return first;
}

void sim_run(int64_t length_ms)
{
    int64_t end_ms = cluster.now_ms + length_ms;
    for (unsigned same_ms_count = 0; !sim_has_failed() && heap_count() && heap()->at_ms <= end_ms;) {
        struct event event = pop_first();
        same_ms_count = event.at_ms == cluster.now_ms ? same_ms_count + 1 : 0;
        if (same_ms_count > 1000000)
            cluster_violation("endless loop of events without time passing");
        cluster.now_ms = event.at_ms;
        event.action(event.subject, event.number, bytes_make(event.bytes, event.len));
        free(event.bytes);
    }
    if (!sim_has_failed())
        cluster.now_ms = end_ms;
}

void sim_await(bool (*holds)(void), const char *what)
{
    for (int64_t end_ms = cluster.now_ms + AWAIT_MS; !sim_has_failed() && !holds(); sim_run(AWAIT_STEP_MS))
        if (cluster.now_ms >= end_ms)
            cluster_violation("%s", what);
}

void *sim_alloc(size_t bytes)
{
    void *block = calloc(1, bytes);
    CHECK(block && buf_append(&cluster.blocks, &block, sizeof block) == 0);
    return block;
}

int64_t sim_real_ns(int64_t at_ms) { return (YEAR_2026_MS + at_ms) * 1000000; }

struct bytes sim_key(const char *path)
{
    static char keys[16][SIM_KEY_BYTES];
    static unsigned turn;
    char *key = keys[turn++ % 16];
    CHECK(strlen(cluster.base) + 1 + strlen(path) < SIM_KEY_BYTES);
    strcpy(stpcpy(stpcpy(key, cluster.base), *cluster.base && *path ? "/" : ""), path);
    return bytes_of(key);
}

const char *sim_path_of(const char *key)
{
    size_t len = strlen(cluster.base);
    return !len ? key : strncmp(key, cluster.base, len) == 0 && key[len] == '/' ? key + len + 1 : "";
}

void cluster_trace(const char *format, ...)
{
    va_list arguments;
    if (!cluster.traces)
        return;
    va_start(arguments, format);
    printf("%7" PRId64 " ", cluster.now_ms);
    vprintf(format, arguments);
    putchar('\n');
    va_end(arguments);
}

void cluster_violation(const char *format, ...)
{
    va_list arguments;
    if (sim_has_failed())
        return;
    va_start(arguments, format);
    vsnprintf(cluster.result.violation, sizeof cluster.result.violation, format, arguments);
    va_end(arguments);
    cluster_trace("VIOLATION: %s", cluster.result.violation);
}

void sim_begin(uint64_t seed, enum cluster_bug bug, bool traces)
{
    cluster = (struct cluster_sim){.rng = {seed * 0x9e3779b97f4a7c15ull | 1},
                                   .bug = bug,
                                   .base = "",
                                   .traces = traces,
                                   .now_ms = START_MS,
                                   .decoder = decoder_new(),
                                   .delay_ms = 1,
                                   .commit_ms = 1};
    CHECK(cluster.decoder);
}

static void close_clients(void)
{
    for (struct actor *user = cluster.users; user < cluster.users + SIM_USERS; user++)
        user_close(user);
    while (heap_count() && heap()->at_ms <= cluster.now_ms) {
        struct event event = pop_first();
        if (event.is_for_client)
            event.action(event.subject, 0, (struct bytes){0});
        free(event.bytes);
    }
}

void sim_end(void)
{
    cluster.result.counts.virtual_ms = (uint64_t)(cluster.now_ms - START_MS);
    cluster.is_working = cluster.traces = false;
    watcher_close();
    close_clients();
    for (unsigned number = 1; number <= SIM_SHARDS_MAX && cluster.shards[number]; number++)
        sim_shard_close(cluster.shards[number]);
    users_free(cluster.table);
    for (size_t i = 0; i < heap_count(); i++)
        free(heap()[i].bytes);
    for (size_t i = 0; i < cluster.blocks.len / sizeof(void *); i++)
        free(((void **)(void *)cluster.blocks.data)[i]);
    struct buf *bufs[] = {&cluster.events,   &cluster.blocks,       &cluster.map_bytes, &cluster.calls,
                          &cluster.seen_ids, &cluster.static_files, &cluster.victims,   &cluster.lease_timers};
    for (size_t i = 0; i < sizeof bufs / sizeof *bufs; i++)
        buf_close(bufs[i]);
    id_shard_map_clear(&cluster.tmpfiles);
    slot_map_free(cluster.map);
    decoder_free(cluster.decoder);
}
