#include "kvcore/engine/memory.h"

#include "kvcore/base/log.h"
#include "kvcore/engine/heap.h"
#include "kvcore/rpc/fields.h"

static void read_limits(struct memory *memory, uint64_t used)
{
    memory->last_used = used;
    memory_limit_read(&memory->limit, used, &memory->budget);
}

uint64_t memory_open(struct memory *memory, uint64_t configured_bytes)
{
    *memory = (struct memory){.is_configured = configured_bytes};
    memory_limit_open(&memory->limit, "");
    read_limits(memory, 0);
    if (configured_bytes > memory->budget.limit_bytes)
        log_warning("maxmemory is %llu MiB, but only %llu MiB are available (%s): the system would kill this process "
                    "before the store is full; lower maxmemory, or raise that limit",
                    (unsigned long long)configured_bytes >> 20, (unsigned long long)memory->budget.limit_bytes >> 20,
                    memory->budget.source);
    return configured_bytes ? configured_bytes : memory->budget.data_bytes;
}

static void update_limit(struct memory *memory)
{
    read_limits(memory, store_used(memory->store));
    if (!memory->is_configured)
        memory->store->options.memory_bytes_max = memory->budget.data_bytes;
}

/* Logs that a full store rejects writes: once a minute, or immediately if the cause has changed. */
static void log_rejections(struct memory *memory, int64_t now_ms)
{
    const struct store *store = memory->store;
    if (store->stats.rejected == memory->logged_rejections ||
        (store->stats.rejected_advice == memory->logged_advice && now_ms - memory->logged_ms < MEMORY_LOG_INTERVAL_MS))
        return;
    log_warning("the store is full and rejects writes (%llu): it uses %llu of %llu bytes; %s",
                (unsigned long long)(store->stats.rejected - memory->logged_rejections),
                (unsigned long long)store_used(store), (unsigned long long)store->options.memory_bytes_max,
                store->stats.rejected_advice);
    memory->logged_rejections = store->stats.rejected;
    memory->logged_ms = now_ms;
    memory->logged_advice = store->stats.rejected_advice;
}

static void on_timer(uv_timer_t *timer)
{
    update_limit(timer->data);
    log_rejections(timer->data, (int64_t)uv_now(timer->loop));
}

void memory_begin(struct memory *memory, uv_loop_t *loop, struct store *store)
{
    memory->store = store;
    uv_timer_init(loop, &memory->timer);
    memory->timer.data = memory;
    uv_timer_start(&memory->timer, on_timer, MEMORY_POLL_MS, MEMORY_POLL_MS);
    uv_unref((uv_handle_t *)&memory->timer);
}

void memory_end(struct memory *memory) { uv_close((uv_handle_t *)&memory->timer, NULL); }

/* Memory is tight if the data uses more than half of its limit. Below that, the allocator may keep as much freed memory
 * as the data uses, and both still fit. The state ends only at three quarters of that threshold, because each switch
 * takes time. */
void memory_track(struct memory *memory)
{
    uint64_t used = store_used(memory->store), half = memory->store->options.memory_bytes_max / 2;
    bool tight = used > (memory->tight ? half / 4 * 3 : half);
    if (tight != memory->tight)
        heap_set_tight(memory->tight = tight);
    if (used > memory->last_used + MEMORY_STEP_BYTES && !memory->is_configured)
        update_limit(memory);
}

void memory_add_info(const struct memory *memory, struct kv_fields *fields)
{
    fields_text(fields, "memory.max_source", "%s", memory->is_configured ? "maxmemory" : "limit");
    fields_gauge(fields, "memory.limit_bytes", memory->budget.limit_bytes, "The memory of the machine or container.");
    fields_text(fields, "memory.limit_source", "%s", memory->budget.source);
}
