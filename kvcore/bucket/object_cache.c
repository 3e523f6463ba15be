/* Keeps fetched objects in the memory that the tree leaves, and decides which to fetch. The cache is not logged, so a
 * read never writes to the log.
 *
 *    WANTED ──the request has ended, and has room──> FETCHING ──> READY ──> dropped, least recently used first
 *       └── it has no room: dropped                      └──> FAILED ──> dropped once a request has seen the error
 *
 * An object is pinned from its fetch until a request has used it. The tier does not learn when a client gives up, so a
 * pin also ends after PIN_MS. A request that still waits renews its pins, because it runs again several times in that
 * period.
 *
 * A request gets all its objects or none, so that two large ones cannot each hold half of the cache.
 */
#include "kvcore/base/buf_array.h"
#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/bucket/tier_internal.h"
#include "kvcore/containers/size_class.h"

#include <stdlib.h>
#include <sys/param.h>

enum {
    PIN_MS = 2000,
    CAPACITY_BYTES_MIN = 4 << 20, /* a mount's read may span two objects */
    ENTRY_BYTES = 256,            /* the memory of an object, apart from its data */
};

enum cached_state { CACHED_WANTED, CACHED_FETCHING, CACHED_READY, CACHED_FAILED };

struct cached_object {
    struct cold_object object; /* a copy, because the extents may be removed meanwhile */
    enum cached_state state;
    int error;                   /* if FAILED */
    char *data;                  /* if READY */
    uint64_t read_number;        /* of the last request that has read it, or 0 */
    int64_t since_ms;            /* when its fetch started, or its pin was renewed afterwards */
    struct cached_objects *list; /* NULL while it is WANTED */
    TAILQ_ENTRY(cached_object) link;
};

static uint64_t cost_of(const struct cold_object *object) { return size_class_ceil(object->length) + ENTRY_BYTES; }

static uint64_t capacity_of(const struct tier *tier)
{
    const struct store *store = tier->store;
    uint64_t max = store->options.memory_bytes_max, reserve = store_tier_reserve_bytes(store);

    /* The connections take no more than the reserve from the cache, so that a small store keeps most of its room. */
    uint64_t connection_bytes = MIN(tier->limits.connection_bytes, reserve);
    uint64_t used = tier_tree(tier)->mem.used + tier->uploader.upload_bytes + connection_bytes;
    return MAX(max - MIN(max, used), MAX(reserve, CAPACITY_BYTES_MIN));
}

/* --- entries --- */

/* Moves the entry to the end of a list, or out of both with NULL. */
static void move_to(struct object_cache *cache, struct cached_object *entry, struct cached_objects *list)
{
    uint64_t cost = cost_of(&entry->object);
    if (entry->list) {
        TAILQ_REMOVE(entry->list, entry, link);
        cache->bytes -= cost;
        cache->pinned_bytes -= entry->list == &cache->pinned ? cost : 0;
    }

    entry->list = list;
    if (list) {
        TAILQ_INSERT_TAIL(list, entry, link);
        cache->bytes += cost;
        cache->pinned_bytes += list == &cache->pinned ? cost : 0;
    }
}

static struct cached_object *add_wanted(struct tier *tier, const struct cold_object *object)
{
    struct cached_object *entry = calloc(1, sizeof *entry);
    if (!entry || radix_set(&tier->cache.by_id, &tier->mem, object->id, entry) < 0) {
        free(entry);
        return NULL;
    }
    entry->object = *object;
    return entry;
}

static void drop(struct tier *tier, struct cached_object *entry)
{
    move_to(&tier->cache, entry, NULL);
    radix_remove(&tier->cache.by_id, &tier->mem, entry->object.id);
    free(entry->data);
    free(entry);
}

/* An error is reported once, so that the next request tries again. */
static void unpin(struct tier *tier, struct cached_object *entry)
{
    if (entry->list == &tier->cache.pinned && tier->cache.has_waiters) {
        tier->must_wake = true;
        tier_schedule(tier);
    }

    if (entry->state == CACHED_READY)
        move_to(&tier->cache, entry, &tier->cache.unpinned);
    else
        drop(tier, entry);
}

/* Drops unpinned objects until `bytes` more fit. Keeps those of the last request, whose reply may point to them. */
static void make_room(struct tier *tier, uint64_t bytes)
{
    struct object_cache *cache = &tier->cache;
    uint64_t capacity = capacity_of(tier);
    for (struct cached_object *entry = TAILQ_FIRST(&cache->unpinned), *next; entry && cache->bytes + bytes > capacity;
         entry = next) {
        next = TAILQ_NEXT(entry, link);
        if (entry->read_number != cache->read.number)
            drop(tier, entry);
    }
}

static void start_fetch(struct tier *tier, struct cached_object *entry)
{
    make_room(tier, cost_of(&entry->object));
    struct bucket_job *job = bucket_job_new(BUCKET_GET, entry->object.id, entry->object.length);
    entry->state = job ? CACHED_FETCHING : CACHED_FAILED;
    entry->error = job ? 0 : -ENOMEM;
    entry->since_ms = tier_now_ms(tier);
    move_to(&tier->cache, entry, &tier->cache.pinned);
    if (!job)
        return;

    job->checksum = entry->object.checksum;
    tier_submit(tier, job);
}

static bool is_overdue(const struct tier *tier, const struct cached_object *entry)
{
    return entry->state == CACHED_FETCHING && tier_now_ms(tier) - entry->since_ms >= TIER_FETCH_TIMEOUT_MS;
}

/* --- during a request --- */

/* Returns the object's entry, and adds it to the objects of the request. Returns NULL if out of memory. */
static struct cached_object *record_read(struct tier *tier, const struct cold_object *object)
{
    struct cold_read *read = &tier->cache.read;
    struct cached_object *entry = radix_find(&tier->cache.by_id, object->id);
    if (read->objects.len == 0)
        read->number++;
    if (entry && entry->read_number == read->number)
        return entry;

    if (buf_reserve(&read->objects, sizeof entry) < 0 || (!entry && !(entry = add_wanted(tier, object))))
        return NULL;
    CHECK(buf_append(&read->objects, &entry, sizeof entry) == 0);
    entry->read_number = read->number;
    read->bytes += cost_of(object);
    return entry;
}

static int fail_read(struct cold_read *read, int error)
{
    read->error = error;
    return -EIO;
}

static int find(struct cold_source *source, const struct inode *file, const struct cold_extent *extent,
                const char **ret_data)
{
    struct tier *tier = container_of(source, struct tier, cache.source);
    struct cold_read *read = &tier->cache.read;
    if (tier->lost.count && radix_find(&tier->lost, extent->object->id)) {
        read->lost_file_id = file->id;
        return fail_read(read, -EBADMSG);
    }

    if (read->objects.len == 0)
        read->starts_file = extent == inode_cold(file)->extents;
    else
        read->starts_file &= read->file_id == file->id;

    const struct cached_object *entry = record_read(tier, extent->object);
    if (!entry)
        return fail_read(read, -ENOMEM);
    read->file_id = file->id;
    read->end = cold_extent_end(extent);

    if (entry->state == CACHED_FAILED)
        return fail_read(read, entry->error);
    if (is_overdue(tier, entry))
        return fail_read(read, -ETIMEDOUT);
    *ret_data = entry->data;
    return entry->state == CACHED_READY ? 0 : -EINPROGRESS;
}

/* --- after a request --- */

/* Returns 0 if the request may fetch its objects now, -EAGAIN if it must wait for room, or its error. */
static int admit_fetches(struct tier *tier, uint64_t session)
{
    struct object_cache *cache = &tier->cache;
    uint64_t capacity = capacity_of(tier), bytes = cache->read.bytes, others = cache->pinned_bytes;
    BUF_FOREACH(struct cached_object *const, entry, &cache->read.objects)
        others -= (*entry)->list == &cache->pinned ? cost_of(&(*entry)->object) : 0;

    /* A request that is alone may exceed the capacity by the reserve. Beyond that, only uploads can make room. */
    if (bytes > capacity + store_tier_reserve_bytes(tier->store)) {
        if (!store_tier_is_draining(tier->store) || bytes > tier->store->options.memory_bytes_max)
            return -EFBIG;
        tier->base.awaited_bytes = MAX(tier->base.awaited_bytes, bytes);
        return -EAGAIN;
    }

    int64_t now_ms = tier_now_ms(tier);
    bool is_reserved = now_ms < cache->reserved_until_ms && cache->reserved_for != session;
    if (!is_reserved && (others == 0 || others + bytes <= capacity)) {
        cache->reserved_until_ms = 0;
        return 0;
    }

    /* A fetch that hangs keeps its memory, so the room may never come. */
    if (cache->overdue_bytes && cache->overdue_bytes + bytes > capacity)
        return -ETIMEDOUT;

    /* The first request that waits is served next, so that small ones cannot starve it. */
    if (!is_reserved) {
        cache->reserved_for = session;
        cache->reserved_until_ms = now_ms + PIN_MS;
    }
    return -EAGAIN;
}

bool object_cache_prefetch(struct tier *tier, const struct cold_object *object)
{
    struct object_cache *cache = &tier->cache;
    if (radix_find(&cache->by_id, object->id) || radix_find(&tier->lost, object->id))
        return true;

    /* Half of the cache stays available for requests that wait. */
    bool has_room = !cache->has_waiters && cache->pinned_bytes + cost_of(object) <= capacity_of(tier) / 2;
    struct cached_object *entry = has_room ? add_wanted(tier, object) : NULL;
    if (entry)
        start_fetch(tier, entry);
    return entry;
}

/* A reader is sequential if it is at the file's first extent, or the previous one is still cached. The distance grows
 * with its progress, so that reading only a header fetches little. */
static void read_ahead(struct tier *tier)
{
    struct object_cache *cache = &tier->cache;
    const struct inode *file = tree_find(tier_tree(tier), cache->read.file_id);
    const struct cold *cold = file ? inode_cold(file) : NULL;
    size_t next = cold_find(cold, cache->read.end);
    if (!cold || (next > 1 && !radix_find(&cache->by_id, cold->extents[next - 2].object->id)))
        return;

    size_t end = MIN(cold->count, next + MIN(2 * next - 1, tier->limits.read_ahead_max));
    for (size_t i = next; i < end; i++)
        if (!object_cache_prefetch(tier, cold->extents[i].object))
            return;
}

static bool has_wanted(const struct cold_read *read)
{
    BUF_FOREACH(struct cached_object *const, entry, &read->objects)
        if ((*entry)->state == CACHED_WANTED)
            return true;
    return false;
}

int object_cache_end_read(struct tier *tier, const struct read_end *end, uint64_t *ret_awaited_id)
{
    struct object_cache *cache = &tier->cache;
    int rc = end->has_failed ? -EIO : has_wanted(&cache->read) ? admit_fetches(tier, end->session) : 0;
    bool is_admitted = rc == 0;

    /* A script that has failed on an undeclared key fetches it too, so that its next attempt succeeds. */
    *ret_awaited_id = 0;
    BUF_FOREACH(struct cached_object *const, item, &cache->read.objects) {
        struct cached_object *entry = *item;
        if (entry->state == CACHED_WANTED && is_admitted)
            start_fetch(tier, entry);

        if (entry->state == CACHED_FETCHING) {
            *ret_awaited_id = entry->object.id;
        } else if (is_admitted && end->runs_again) {
            entry->since_ms = tier_now_ms(tier);
            move_to(cache, entry, &cache->pinned);
        } else {
            unpin(tier, entry);
        }
    }

    if (is_admitted && end->is_sequential && cache->read.objects.len)
        read_ahead(tier);
    cache->read.objects.len = 0;
    cache->read.bytes = 0;

    if (rc == -EAGAIN) {
        cache->has_waiters = true;
        *ret_awaited_id = 0;
    }
    return rc == -EAGAIN || end->has_failed ? 0 : rc;
}

/* --- outside requests --- */

static bool has_state(const struct object_cache *cache, uint64_t id, enum cached_state state)
{
    const struct cached_object *entry = radix_find(&cache->by_id, id);
    return entry && entry->state == state;
}

bool object_cache_has(const struct object_cache *cache, uint64_t id) { return has_state(cache, id, CACHED_READY); }

bool object_cache_is_fetching(const struct object_cache *cache, uint64_t id)
{
    return has_state(cache, id, CACHED_FETCHING);
}

void object_cache_complete(struct tier *tier, struct bucket_job *job)
{
    struct cached_object *entry = radix_find(&tier->cache.by_id, job->id);
    CHECK(entry && entry->state == CACHED_FETCHING);
    tier->must_wake = true;

    /* The object may have been deleted with its file after the fetch had started. It is then not lost. */
    if (!radix_find(&tier_tree(tier)->cold.objects, job->id)) {
        drop(tier, entry);
        return;
    }

    /* Without the lease, the next primary may have deleted it. The request runs again if the lease returns. */
    if (job->rc == -ENOENT && !store_may_log(tier->store)) {
        drop(tier, entry);
        return;
    }
    if (job->rc == -ENOENT || job->rc == -EBADMSG) {
        tier_add_lost(tier, job->id, job->rc);
        drop(tier, entry);
        return;
    }

    /* No request waits for this object, and the bucket may have recovered before one does. */
    if (job->rc < 0 && entry->read_number == 0) {
        drop(tier, entry);
        return;
    }

    entry->state = job->rc < 0 ? CACHED_FAILED : CACHED_READY;
    entry->error = job->rc;
    entry->since_ms = tier_now_ms(tier);
    if (job->rc == 0) {
        entry->data = job->data.data;
        job->data = (struct buf){0};
    }
}

void object_cache_forget(struct tier *tier, uint64_t id)
{
    struct cached_object *entry = radix_find(&tier->cache.by_id, id);
    if (entry && entry->state != CACHED_FETCHING)
        drop(tier, entry);
}

/* Visits all pinned objects, so it runs only when the waiting requests all run again. */
static void expire_pins(struct tier *tier)
{
    struct object_cache *cache = &tier->cache;
    int64_t now_ms = tier_now_ms(tier);
    cache->overdue_bytes = 0;
    for (struct cached_object *entry = TAILQ_FIRST(&cache->pinned), *next; entry; entry = next) {
        next = TAILQ_NEXT(entry, link);
        cache->overdue_bytes += is_overdue(tier, entry) ? cost_of(&entry->object) : 0;
        if (entry->state != CACHED_FETCHING && now_ms - entry->since_ms >= PIN_MS)
            unpin(tier, entry);
    }
}

void object_cache_run(struct tier *tier)
{
    if (tier->is_waking_all)
        expire_pins(tier);
    tier->cache.read.number++; /* the last reply has been encoded */
    make_room(tier, 0);
}

void object_cache_init(struct object_cache *cache)
{
    *cache = (struct object_cache){.source = {find}};
    TAILQ_INIT(&cache->pinned);
    TAILQ_INIT(&cache->unpinned);
}

void object_cache_close(struct tier *tier)
{
    struct cached_object *entry;
    for (uint64_t id; (entry = radix_next(&tier->cache.by_id, 0, &id));)
        drop(tier, entry);
    radix_close(&tier->cache.by_id, &tier->mem);
    buf_close(&tier->cache.read.objects);
}
