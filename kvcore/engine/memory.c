#include "kvcore/engine/memory.h"

#include "kvcore/base/log.h"
#include "kvcore/engine/heap.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/store/exec/allowance.h"
#include "kvcore/store/exec/store_tier.h"

#include <errno.h>

enum { SHRINK_SLICE_NS = 2000000, SLICE_PAUSE_MS = 1, SHRINK_RETRY_MS = 100 };

/* Returns the memory of the store's data, including the copies of objects in a bucket. */
static uint64_t data_bytes(const struct store *store)
{
    return store_memory_used(store) + (store->tier ? store->tier->buffer_bytes : 0);
}

static void read_limits(struct memory *memory, uint64_t used)
{
    memory->last_used = used;
    memory_limit_read(&memory->limit, used, &memory->budget);
}

/* Returns the limit for the store. */
static uint64_t choose_limit(struct memory *memory, uint64_t configured_bytes, uint64_t used)
{
    memory->is_configured = configured_bytes;
    read_limits(memory, used);
    uint64_t max_bytes = configured_bytes ? configured_bytes : memory->budget.data_bytes;
    uint64_t peak_bytes = allowance_peak_bytes(max_bytes, max_bytes);
    if (configured_bytes > memory->budget.limit_bytes)
        log_warning("maxmemory is %llu MiB, but only %llu MiB are available (%s): the system would kill this process "
                    "before the store is full; lower maxmemory, or raise that limit",
                    (unsigned long long)configured_bytes >> 20, (unsigned long long)memory->budget.limit_bytes >> 20,
                    memory->budget.source);
    else if (peak_bytes > memory->budget.limit_bytes)
        log_warning(
            "with maxmemory %llu MiB, a full store can need %llu MiB after a host has failed, but only %llu MiB "
            "are available (%s); lower maxmemory, or raise that limit",
            (unsigned long long)max_bytes >> 20, (unsigned long long)peak_bytes >> 20,
            (unsigned long long)memory->budget.limit_bytes >> 20, memory->budget.source);
    return max_bytes;
}

uint64_t memory_open(struct memory *memory, uint64_t configured_bytes)
{
    *memory = (struct memory){0};
    memory_limit_open(&memory->limit, "");
    return choose_limit(memory, configured_bytes, 0);
}

static void update_limit(struct memory *memory)
{
    read_limits(memory, data_bytes(memory->store));
    memory->store->options.system_bytes = memory->budget.limit_bytes;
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

static void log_warnings(struct store *store)
{
    for (int i = 0; i < WARNING_COUNT; i++) {
        if (store->eviction.warnings[i][0])
            log_warning("%s%s", i == WARNING_LIMIT ? "a write was rejected: " : "", store->eviction.warnings[i]);
        store->eviction.warnings[i][0] = '\0';
    }
    struct eviction *eviction = &store->eviction;
    for (size_t i = 0; i < eviction->report_count && i < DISSOLVE_REPORTS_MAX; i++)
        log_line(eviction->reports[i].is_warning ? LOG_LEVEL_WARNING : LOG_LEVEL_INFO, "%s", eviction->reports[i].text);
    if (eviction->report_count > DISSOLVE_REPORTS_MAX)
        log_warning("%zu more entries can lack files", eviction->report_count - DISSOLVE_REPORTS_MAX);
    eviction->report_count = 0;
}

static bool may_evict(const struct store *store)
{
    return !store->role.is_loading && !store->role.is_replica && !store->role.readonly_reason && store_may_log(store);
}

/* Evicts for one time slice from the directories that are above their limits. Returns whether more may remain. */
static bool shrink_limits(struct store *store)
{
    uint64_t start = uv_hrtime();
    int rc = store->state.tree->limits.count && may_evict(store) ? -EINPROGRESS : 0;
    while (rc == -EINPROGRESS && uv_hrtime() - start < SHRINK_SLICE_NS)
        rc = eviction_shrink_limits(store);
    return rc == -EINPROGRESS;
}

/* Logs that eviction has left the store above its limit: once a minute, or immediately after a change of settings. */
static void log_excess(struct memory *memory)
{
    const struct store *store = memory->store;
    uint64_t now_ms = uv_now(memory->timer.loop);
    if (now_ms < memory->next_excess_log_ms)
        return;
    memory->next_excess_log_ms = now_ms + MEMORY_LOG_INTERVAL_MS;

    bool is_in_bucket = store->tier && store_tier_excess_bytes(store) > 0;
    log_warning("the store uses %llu bytes, more than its limit of %llu, and can evict nothing under %s: %s",
                (unsigned long long)(is_in_bucket ? store_size(store) : store_used(store)),
                (unsigned long long)(is_in_bucket ? store_max_size(store) : store_limit(store)),
                evict_policy_names[store->evict.policy],
                is_in_bucket ? store_tier_advice(store) : "delete files, or raise maxmemory");
}

/* Evicts for one time slice, and returns the delay before the next. A replica applies its primary's evictions, and
 * starts its own only if it is promoted. */
static uint64_t shrink(struct memory *memory)
{
    struct store *store = memory->store;
    uint64_t start = uv_hrtime();
    int rc;
    if (!may_evict(store))
        return SHRINK_RETRY_MS;
    do
        rc = eviction_shrink(store);
    while (rc == -EINPROGRESS && uv_hrtime() - start < SHRINK_SLICE_NS);
    if (rc < 0)
        return rc == -EINPROGRESS ? SLICE_PAUSE_MS : SHRINK_RETRY_MS;
    memory->is_shrinking = false;
    if (store_used(store) > store_limit(store))
        log_excess(memory);
    return MEMORY_POLL_MS;
}

static bool has_outgrown_limit(const struct memory *memory)
{
    const struct store *store = memory->store;
    uint64_t used = store_used(store), limit = store_limit(store);
    if (store->evict.policy == EVICT_NONE || store->evict.exhausted)
        return false; /* nothing can be evicted */

    /* Files that share chunks get separate objects, so uploads can exceed max-size while the memory shrinks. */
    bool has_grown = store->last_write && data_bytes(store) > memory->last_used;
    has_grown |= store->tier && store_tier_excess_bytes(store) > 0;
    return has_grown && used > limit + allowance_attribute_bytes(store->options.memory_bytes_max);
}

static void on_timer(uv_timer_t *timer)
{
    struct memory *memory = timer->data;
    struct store *store = memory->store;
    memory->is_shrinking |= has_outgrown_limit(memory);
    uint64_t delay_ms = memory->is_shrinking ? shrink(memory) : MEMORY_POLL_MS;
    if (shrink_limits(store))
        delay_ms = SLICE_PAUSE_MS;
    if (!store->role.is_loading &&
        defragmenter_run(&memory->defragmenter, store->state.tree, store->options.memory_bytes_max))
        delay_ms = SLICE_PAUSE_MS;
    if (uv_now(timer->loop) >= memory->next_poll_ms || delay_ms == MEMORY_POLL_MS) {
        memory->next_poll_ms = uv_now(timer->loop) + MEMORY_POLL_MS;
        update_limit(memory);
        log_rejections(memory, (int64_t)uv_now(timer->loop));
        log_warnings(store);
    }
    uv_update_time(timer->loop); /* the pause starts after the slice */
    uv_timer_start(timer, on_timer, delay_ms, 0);
}

void memory_shrink(struct memory *memory)
{
    memory->is_shrinking = true;
    uv_timer_start(&memory->timer, on_timer, 0, 0);
}

void memory_configure(struct memory *memory, uint64_t configured_bytes, enum evict_policy policy)
{
    struct store *store = memory->store;
    store->options.memory_bytes_max = choose_limit(memory, configured_bytes, data_bytes(store));
    store->options.eviction = policy;
    evict_set_policy(&store->evict, policy);
    memory->next_excess_log_ms = 0;
    memory_shrink(memory);
}

void memory_begin(struct memory *memory, uv_loop_t *loop, struct store *store)
{
    memory->store = store;
    store->options.system_bytes = memory->budget.limit_bytes;
    defragmenter_init(&memory->defragmenter);
    uv_timer_init(loop, &memory->timer);
    memory->timer.data = memory;
    uv_timer_start(&memory->timer, on_timer, MEMORY_POLL_MS, 0);
    uv_unref((uv_handle_t *)&memory->timer);
}

void memory_end(struct memory *memory) { uv_close((uv_handle_t *)&memory->timer, NULL); }

/* Memory is tight if the data uses more than half of its limit. Below that, the allocator may keep as much freed memory
 * as the data uses, and both still fit. The state ends only at three quarters of that threshold, because each switch
 * takes time. */
void memory_track(struct memory *memory)
{
    enum { CHANGE_BYTES_MIN = 2048 };
    uint64_t bytes = memory->store->state.tree->mem.used;
    uint64_t change = bytes > memory->tracked_bytes ? bytes - memory->tracked_bytes : memory->tracked_bytes - bytes;
    if (change < CHANGE_BYTES_MIN)
        return;
    memory->tracked_bytes = bytes;
    uint64_t used = data_bytes(memory->store), half = memory->store->options.memory_bytes_max / 2;
    bool tight = used > (memory->tight ? half / 4 * 3 : half);
    if (tight != memory->tight)
        heap_set_tight(memory->tight = tight);
    if (used > memory->last_used + MEMORY_STEP_BYTES && !memory->is_configured)
        update_limit(memory);
    if (defragmenter_track(&memory->defragmenter, change, memory->store->options.memory_bytes_max))
        uv_timer_start(&memory->timer, on_timer, 0, 0);
}

void memory_add_info(const struct memory *memory, struct kv_fields *fields)
{
    uint64_t resident = heap_resident_bytes();
    if (resident)
        fields_gauge(fields, "memory.resident_bytes", resident, "Resident memory of the process.");
    fields_gauge(fields, "memory.fragmented_bytes", heap_read_usage().fragmented_bytes,
                 "Free space between allocated blocks, which only defragmentation returns to the system.");
    fields_counter(fields, "memory.defragmented_bytes", memory->defragmenter.mover.moved_bytes,
                   "Memory that defragmentation has moved.");
    fields_text(fields, "memory.max_source", "%s", memory->is_configured ? "maxmemory" : "limit");
    fields_gauge(fields, "memory.limit_bytes", memory->budget.limit_bytes, "The memory of the machine or container.");
    fields_text(fields, "memory.limit_source", "%s", memory->budget.source);
}
