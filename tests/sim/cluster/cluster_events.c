/* Virtual time: a binary heap of events, in the order of their times and then of their making. */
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
};

struct universe universe;

static struct event *heap(void) { return (struct event *)(void *)universe.events.data; }

static size_t heap_count(void) { return universe.events.len / sizeof(struct event); }

static bool is_before(const struct event *one, const struct event *other)
{
    return one->at_ms != other->at_ms ? one->at_ms < other->at_ms : one->sequence < other->sequence;
}

void sim_after(int64_t delay_ms, sim_action *action, void *subject, uint64_t number, struct bytes bytes)
{
    struct event event = {universe.now_ms + (delay_ms > 0 ? delay_ms : 0),
                          universe.event_count++,
                          action,
                          subject,
                          number,
                          NULL,
                          bytes.len};
    if (bytes.len) {
        CHECK((event.bytes = malloc(bytes.len)));
        memcpy(event.bytes, bytes.data, bytes.len);
    }
    size_t at = heap_count();
    CHECK(buf_append(&universe.events, &event, sizeof event) == 0);
    for (; at && is_before(&event, &heap()[(at - 1) / 2]); at = (at - 1) / 2)
        heap()[at] = heap()[(at - 1) / 2];
    heap()[at] = event;
}

static struct event take_first(void)
{
    struct event *events = heap(), first = events[0];
    universe.events.len -= sizeof first;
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
    int64_t end_ms = universe.now_ms + length_ms;
    for (unsigned at_once = 0; !sim_has_failed() && heap_count() && heap()->at_ms <= end_ms;) {
        struct event event = take_first();
        at_once = event.at_ms == universe.now_ms ? at_once + 1 : 0;
        if (at_once > 1000000)
            universe_fail("something goes round without time passing");
        universe.now_ms = event.at_ms;
        event.action(event.subject, event.number, bytes_make(event.bytes, event.len));
        free(event.bytes);
    }
    if (!sim_has_failed())
        universe.now_ms = end_ms;
}

void sim_await(bool (*holds)(void), const char *what)
{
    for (int64_t end_ms = universe.now_ms + AWAIT_MS; !sim_has_failed() && !holds(); sim_run(AWAIT_STEP_MS))
        if (universe.now_ms >= end_ms)
            universe_fail("%s", what);
}

void *sim_alloc(size_t bytes)
{
    void *block = calloc(1, bytes);
    CHECK(block && buf_append(&universe.blocks, &block, sizeof block) == 0);
    return block;
}

void universe_say(const char *format, ...)
{
    va_list arguments;
    if (!universe.tells)
        return;
    va_start(arguments, format);
    printf("%7" PRId64 " ", universe.now_ms);
    vprintf(format, arguments);
    putchar('\n');
    va_end(arguments);
}

void universe_fail(const char *format, ...)
{
    va_list arguments;
    if (sim_has_failed())
        return;
    va_start(arguments, format);
    vsnprintf(universe.result.violation, sizeof universe.result.violation, format, arguments);
    va_end(arguments);
    universe_say("VIOLATION: %s", universe.result.violation);
}

void sim_begin(uint64_t seed, enum cluster_flaw flaw, bool tells)
{
    universe = (struct universe){.chance = {seed * 0x9e3779b97f4a7c15ull | 1},
                                 .flaw = flaw,
                                 .tells = tells,
                                 .now_ms = START_MS,
                                 .decoder = decoder_new(),
                                 .delay_ms = 1,
                                 .commit_ms = 1};
    CHECK(universe.decoder);
}

void sim_end(void)
{
    universe.result.counts.virtual_ms = (uint64_t)(universe.now_ms - START_MS);
    universe.is_working = universe.tells = false;
    for (struct actor *user = universe.users; user < universe.users + SIM_USERS; user++)
        user_close(user);
    for (unsigned number = 1; number <= SIM_SHARDS_MAX && universe.shards[number]; number++)
        sim_shard_close(universe.shards[number]);
    users_free(universe.table);
    for (size_t i = 0; i < heap_count(); i++)
        free(heap()[i].bytes);
    for (size_t i = 0; i < universe.blocks.len / sizeof(void *); i++)
        free(((void **)(void *)universe.blocks.data)[i]);
    struct buf *bufs[] = {&universe.events, &universe.blocks, &universe.map_bytes,
                          &universe.calls,  &universe.births, &universe.ballast};
    for (size_t i = 0; i < sizeof bufs / sizeof *bufs; i++)
        buf_close(bufs[i]);
    slot_map_free(universe.map);
    decoder_free(universe.decoder);
}
