/* Each record is in three chained hash tables that share one array of buckets: by directory and name, by directory,
 * and by inode. A negative record has no inode, and is in the queue `negatives` or `retained` instead of the
 * third table. A directory's last removed name is in the third table under the directory's id. */
#include "fsd/cache/dentries.h"

#include "kvcore/base/limits.h"

#include <stdlib.h>
#include <sys/param.h>
#include <xxhash.h>

enum { CAPACITY_MIN = 64, RECORDS_PER_BUCKET_MAX = 2, TICK_MS = 128 };

struct dentry_record {
    LIST_ENTRY(dentry_record) by_name, by_dir;
    union {
        LIST_ENTRY(dentry_record) by_inode;
        TAILQ_ENTRY(dentry_record) by_age;
    };
    uint64_t dir, id;
    uint64_t expiry_seq;
    uint32_t until_ticks; /* see dentries_set_timeout */
    bool is_retained, is_replaced, is_last_removed;
    uint8_t name_len;
    char name[];
};

struct dentry_bucket {
    LIST_HEAD(, dentry_record) by_name, by_dir, by_inode;
};

static struct bytes name_of(const struct dentry_record *record) { return bytes_make(record->name, record->name_len); }

static struct dentry_bucket *bucket_of_id(const struct dentries *dentries, uint64_t id)
{
    return &dentries->buckets[XXH3_64bits(&id, sizeof id) & (dentries->capacity - 1)];
}

static struct dentry_bucket *bucket_of_name(const struct dentries *dentries, uint64_t dir, struct bytes name)
{
    uint64_t hash = XXH3_64bits_withSeed(name.data, name.len, dentries->seed ^ dir);
    return &dentries->buckets[hash & (dentries->capacity - 1)];
}

static struct dentry_record *find(const struct dentries *dentries, uint64_t dir, struct bytes name)
{
    struct dentry_record *record;
    if (!dentries->count)
        return NULL;
    LIST_FOREACH(record, &bucket_of_name(dentries, dir, name)->by_name, by_name)
        if (record->dir == dir && bytes_equal(name_of(record), name))
            return record;
    return NULL;
}

static void link_name(struct dentries *dentries, struct dentry_record *record)
{
    struct dentry_bucket *of_name = bucket_of_name(dentries, record->dir, name_of(record));
    struct dentry_bucket *of_dir = bucket_of_id(dentries, record->dir);
    LIST_INSERT_HEAD(&of_name->by_name, record, by_name);
    LIST_INSERT_HEAD(&of_dir->by_dir, record, by_dir);
}

static void link_inode(struct dentries *dentries, struct dentry_record *record)
{
    if (record->id || record->is_last_removed) {
        struct dentry_bucket *bucket = bucket_of_id(dentries, record->id ? record->id : record->dir);
        LIST_INSERT_HEAD(&bucket->by_inode, record, by_inode);
    } else {
        TAILQ_INSERT_TAIL(&dentries->negatives, record, by_age);
        dentries->negative_count++;
    }
}

static void unlink_inode(struct dentries *dentries, struct dentry_record *record)
{
    if (record->id || record->is_last_removed) {
        LIST_REMOVE(record, by_inode);
        record->is_last_removed = false;
    } else if (record->is_retained) {
        TAILQ_REMOVE(&dentries->retained, record, by_age);
        record->is_retained = false;
        dentries->retained_count--;
    } else {
        TAILQ_REMOVE(&dentries->negatives, record, by_age);
        dentries->negative_count--;
    }
}

static void remove_record(struct dentries *dentries, struct dentry_record *record)
{
    LIST_REMOVE(record, by_name);
    LIST_REMOVE(record, by_dir);
    unlink_inode(dentries, record);
    dentries->count--;
    free(record);
}

/* Keeps the current size if memory runs out. */
static void resize(struct dentries *dentries, size_t capacity)
{
    struct dentry_bucket *old = dentries->buckets, *buckets = calloc(capacity, sizeof *buckets);
    size_t old_capacity = dentries->capacity;
    if (!buckets)
        return;
    dentries->buckets = buckets;
    dentries->capacity = capacity;
    for (size_t i = 0; i < old_capacity; i++) {
        for (struct dentry_record *record = LIST_FIRST(&old[i].by_name), *next; record; record = next) {
            next = LIST_NEXT(record, by_name);
            link_name(dentries, record);
            if (record->id || record->is_last_removed)
                link_inode(dentries, record);
        }
    }
    free(old);
}

/* Returns NULL if the table is full or memory runs out. The caller links the record to its inode. */
static struct dentry_record *add_record(struct dentries *dentries, uint64_t dir, struct bytes name)
{
    if (dentries->count >= dentries->capacity * RECORDS_PER_BUCKET_MAX)
        resize(dentries, dentries->capacity ? dentries->capacity * 2 : CAPACITY_MIN);
    if (!dentries->capacity || dentries->count == DENTRIES_MAX || name.len > NAME_BYTES_MAX)
        return NULL;
    struct dentry_record *record = malloc(sizeof *record + name.len);
    if (!record)
        return NULL;
    record->dir = dir;
    record->expiry_seq = record->until_ticks = 0;
    record->is_retained = record->is_replaced = record->is_last_removed = false;
    record->name_len = (uint8_t)name.len;
    memcpy(record->name, name.data, name.len);
    link_name(dentries, record);
    dentries->count++;
    return record;
}

void dentries_init(struct dentries *dentries, uint64_t seed)
{
    *dentries = (struct dentries){.seed = seed};
    TAILQ_INIT(&dentries->negatives);
    TAILQ_INIT(&dentries->retained);
}

void dentries_close(struct dentries *dentries)
{
    for (size_t i = 0; i < dentries->capacity; i++) {
        for (struct dentry_record *record = LIST_FIRST(&dentries->buckets[i].by_name), *next; record; record = next) {
            next = LIST_NEXT(record, by_name);
            free(record);
        }
    }
    free(dentries->buckets);
    dentries_init(dentries, dentries->seed);
}

void dentries_set(struct dentries *dentries, uint64_t dir, struct bytes name, uint64_t id)
{
    struct dentry_record *record = find(dentries, dir, name);
    if (record && (record->is_retained || record->is_last_removed) && !id)
        return;
    if (record) {
        record->is_replaced |= record->id && record->id != id;
        unlink_inode(dentries, record);
    } else if (!(record = add_record(dentries, dir, name))) {
        dentries->incomplete = true;
        return;
    }
    record->id = id;
    link_inode(dentries, record);
    if (dentries->negative_count <= DENTRIES_NEGATIVE_MAX)
        return;
    struct dentry_record *oldest = TAILQ_FIRST(&dentries->negatives);
    dentries->aged_until_ms = MAX(dentries->aged_until_ms, (int64_t)oldest->until_ticks * TICK_MS);
    remove_record(dentries, oldest);
}

static struct dentry_record *find_last_removed(const struct dentries *dentries, uint64_t dir)
{
    struct dentry_record *record = dentries->count ? LIST_FIRST(&bucket_of_id(dentries, dir)->by_inode) : NULL;
    while (record && !(record->is_last_removed && record->dir == dir))
        record = LIST_NEXT(record, by_inode);
    return record;
}

void dentries_mark_removed(struct dentries *dentries, uint64_t dir, struct bytes name)
{
    struct dentry_record *record = find(dentries, dir, name), *previous = find_last_removed(dentries, dir);
    if (!record || record->id || record->is_retained)
        return;
    if (previous) {
        unlink_inode(dentries, previous);
        link_inode(dentries, previous);
    }
    unlink_inode(dentries, record);
    record->is_last_removed = record->is_replaced = true;
    link_inode(dentries, record);
}

struct bytes dentries_last_removed(const struct dentries *dentries, uint64_t dir)
{
    const struct dentry_record *record = find_last_removed(dentries, dir);
    return record ? name_of(record) : bytes_of("");
}

uint64_t *dentries_expiry_seq(struct dentries *dentries, uint64_t dir, struct bytes name)
{
    struct dentry_record *record = find(dentries, dir, name);
    return record ? &record->expiry_seq : NULL;
}

void dentries_set_timeout(struct dentries *dentries, uint64_t dir, struct bytes name, int64_t until_ms)
{
    struct dentry_record *record = find(dentries, dir, name);
    if (record)
        record->until_ticks = (uint32_t)howmany(until_ms, TICK_MS);
}

bool dentries_retain(struct dentries *dentries, uint64_t dir, struct bytes name)
{
    struct dentry_record *record = find(dentries, dir, name);
    if (!record || record->id)
        return false;
    if (!record->is_retained && dentries->retained_count < DENTRIES_RETAINED_MAX) {
        unlink_inode(dentries, record);
        TAILQ_INSERT_TAIL(&dentries->retained, record, by_age);
        record->is_retained = true;
        dentries->retained_count++;
    }
    return record->is_retained;
}

bool dentries_is_retained(const struct dentries *dentries, uint64_t dir, struct bytes name)
{
    const struct dentry_record *record = find(dentries, dir, name);
    return record && record->is_retained;
}

bool dentries_is_replaced(const struct dentries *dentries, uint64_t dir, struct bytes name)
{
    const struct dentry_record *record = find(dentries, dir, name);
    return record && record->is_replaced;
}

void dentries_mark_replaced(struct dentries *dentries, uint64_t dir, struct bytes name)
{
    struct dentry_record *record = find(dentries, dir, name);
    if (record)
        record->is_replaced = true;
}

uint64_t dentries_find(const struct dentries *dentries, uint64_t dir, struct bytes name)
{
    const struct dentry_record *record = find(dentries, dir, name);
    return record ? record->id : 0;
}

void dentries_forget(struct dentries *dentries, uint64_t id)
{
    if (!dentries->count)
        return;
    struct dentry_bucket *bucket = bucket_of_id(dentries, id);
    for (struct dentry_record *record = LIST_FIRST(&bucket->by_inode), *next; record; record = next) {
        next = LIST_NEXT(record, by_inode);
        if (record->id == id && record->is_replaced)
            dentries_set(dentries, record->dir, name_of(record), 0);
        else if (record->id == id)
            remove_record(dentries, record);
    }
    for (struct dentry_record *record = LIST_FIRST(&bucket->by_dir), *next; record; record = next) {
        next = LIST_NEXT(record, by_dir);
        if (record->dir == id)
            remove_record(dentries, record);
    }
    /* Shrinking would move records into buckets that a scan has passed; growing never does. */
    if (!dentries->scan_next && dentries->capacity > CAPACITY_MIN && dentries->count < dentries->capacity / 4)
        resize(dentries, dentries->capacity / 2);
}

size_t dentries_visit_aliases(const struct dentries *dentries, uint64_t id, dentries_visitor *visit, void *user)
{
    const struct dentry_record *record;
    size_t count = 0;
    if (!dentries->count || !id)
        return 0;
    LIST_FOREACH(record, &bucket_of_id(dentries, id)->by_inode, by_inode) {
        if (record->id != id)
            continue;
        if (visit)
            visit(user, record->dir, name_of(record));
        count++;
    }
    return count;
}

size_t dentries_visit_children(const struct dentries *dentries, uint64_t dir, dentries_visitor *visit, void *user)
{
    const struct dentry_record *record;
    size_t count = 0;
    if (!dentries->count)
        return 0;
    LIST_FOREACH(record, &bucket_of_id(dentries, dir)->by_dir, by_dir) {
        if (record->dir != dir)
            continue;
        if (visit)
            visit(user, dir, name_of(record));
        count++;
    }
    return count;
}

void dentries_visit_retained(const struct dentries *dentries, dentries_visitor *visit, void *user)
{
    const struct dentry_record *record;
    TAILQ_FOREACH(record, &dentries->retained, by_age)
        visit(user, record->dir, name_of(record));
}

void dentries_visit_replaced_negatives(const struct dentries *dentries, dentries_visitor *visit, void *user)
{
    const struct dentry_record *record;
    TAILQ_FOREACH(record, &dentries->negatives, by_age)
        if (record->is_replaced)
            visit(user, record->dir, name_of(record));
}

void dentries_start_scan(struct dentries *dentries) { dentries->scan_next = 0; }

bool dentries_scan(struct dentries *dentries, size_t count, dentries_visitor *visit, void *user)
{
    const struct dentry_record *record;
    size_t visited = 0;
    while (dentries->scan_next < dentries->capacity) {
        LIST_FOREACH(record, &dentries->buckets[dentries->scan_next].by_name, by_name) {
            visit(user, record->dir, name_of(record));
            visited++;
        }
        dentries->scan_next++;
        if (visited >= count)
            return true;
    }
    dentries->scan_next = 0;
    return false;
}
