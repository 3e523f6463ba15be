#include "kvcore/engine/memory.h"

#include "kvcore/base/log.h"
#include "kvcore/engine/heap.h"
#include "kvcore/rpc/fields.h"

static void look(struct memory *memory, uint64_t used)
{
    memory->seen_used = used;
    memory_limit_look(&memory->limit, used, &memory->room);
}

uint64_t memory_open(struct memory *memory, uint64_t given_bytes)
{
    *memory = (struct memory){.given = given_bytes};
    memory_limit_open(&memory->limit, "");
    look(memory, 0);
    if (given_bytes > memory->room.limit_bytes)
        log_warning("maxmemory is %llu MiB, but there are only %llu MiB to have (%s): the system would end this "
                    "process before the store is full; lower maxmemory, or raise that limit",
                    (unsigned long long)given_bytes >> 20, (unsigned long long)memory->room.limit_bytes >> 20,
                    memory->room.source);
    return given_bytes ? given_bytes : memory->room.data_bytes;
}

static void look_again(struct memory *memory)
{
    look(memory, store_used(memory->store));
    if (!memory->given)
        memory->store->options.memory_bytes_max = memory->room.data_bytes;
}

/* Logs that a full store rejects writes: once a minute, or at once if the cause has changed. */
static void tell_refused(struct memory *memory, int64_t now_ms)
{
    const struct store *store = memory->store;
    if (store->rejected == memory->told_refused ||
        (store->rejected_advice == memory->told_advice && now_ms - memory->told_ms < MEMORY_TELL_AGAIN_MS))
        return;
    log_warning("the store is full and refuses changes (%llu): it takes %llu of %llu bytes; %s",
                (unsigned long long)(store->rejected - memory->told_refused), (unsigned long long)store_used(store),
                (unsigned long long)store->options.memory_bytes_max, store->rejected_advice);
    memory->told_refused = store->rejected;
    memory->told_ms = now_ms;
    memory->told_advice = store->rejected_advice;
}

static void on_timer(uv_timer_t *timer)
{
    look_again(timer->data);
    tell_refused(timer->data, (int64_t)uv_now(timer->loop));
}

void memory_begin(struct memory *memory, uv_loop_t *loop, struct store *store)
{
    memory->store = store;
    uv_timer_init(loop, &memory->timer);
    memory->timer.data = memory;
    uv_timer_start(&memory->timer, on_timer, MEMORY_LOOK_MS, MEMORY_LOOK_MS);
    uv_unref((uv_handle_t *)&memory->timer);
}

void memory_end(struct memory *memory) { uv_close((uv_handle_t *)&memory->timer, NULL); }

/* Decides whether memory is short: if the data take more than half of their limit. Below that, the allocator may keep
 * as much freed memory as the data take, and both still fit. The shortage ends only at three quarters of that bound,
 * since each switch takes time. */
void memory_mind(struct memory *memory)
{
    uint64_t used = store_used(memory->store), half = memory->store->options.memory_bytes_max / 2;
    bool tight = used > (memory->tight ? half / 4 * 3 : half);
    if (tight != memory->tight)
        heap_set_tight(memory->tight = tight);
    if (used > memory->seen_used + MEMORY_STEP_BYTES && !memory->given)
        look_again(memory);
}

void memory_add_info(const struct memory *memory, struct kv_fields *fields)
{
    fields_text(fields, "memory.max_source", "%s", memory->given ? "maxmemory" : "limit");
    fields_number(fields, "memory.limit_bytes", memory->room.limit_bytes);
    fields_text(fields, "memory.limit_source", "%s", memory->room.source);
}
