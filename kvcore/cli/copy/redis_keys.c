#include "kvcore/cli/copy/redis_keys.h"

#include "kvcore/base/check.h"
#include "kvcore/base/hash_table.h"

#include <assert.h>
#include <stdlib.h>

struct key_entry {
    uint64_t fingerprint;
    struct import_key *first;
};

/* Both kinds of entry have the same size, so one set of functions serves all tables. */
static_assert(sizeof(struct key_entry) == sizeof(struct import_ancestor), "the tables share their code");

/* FNV-1a, which is never 0 here because hash_table.h reserves that key. */
static uint64_t fingerprint_of(struct bytes name)
{
    uint64_t hash = 0xcbf29ce484222325ull;
    for (size_t i = 0; i < name.len; i++)
        hash = (hash ^ (uint8_t)name.data[i]) * 0x100000001b3ull;
    return hash ? hash : 1;
}

static struct hash_table view(const struct fingerprint_table *table)
{
    return (struct hash_table){table->entries, table->capacity, sizeof(struct key_entry)};
}

static void *table_find(const struct fingerprint_table *table, struct bytes name)
{
    return hash_table_find(view(table), fingerprint_of(name));
}

static void *table_get(struct fingerprint_table *table, struct bytes name)
{
    if (table->count >= table->capacity / 4 * 3) {
        struct fingerprint_table old = *table;
        table->capacity = old.capacity ? old.capacity * 2 : 1024;
        table->entries = calloc(table->capacity, sizeof(struct key_entry));
        CHECK(table->entries);
        hash_table_rehash(view(table), view(&old));
        free(old.entries);
    }
    uint64_t fingerprint = fingerprint_of(name), *entry = hash_table_probe(view(table), fingerprint);
    table->count += !*entry;
    *entry = fingerprint;
    return entry;
}

static void table_remove(struct fingerprint_table *table, void *entry)
{
    hash_table_remove(view(table), entry);
    table->count--;
}

/* --- keys --- */

void import_keys_init(struct import_keys *keys)
{
    *keys = (struct import_keys){0};
    TAILQ_INIT(&keys->queue);
}

void import_keys_close(struct import_keys *keys)
{
    const struct key_entry *entries = keys->keys.entries;
    for (size_t i = 0; i < keys->keys.capacity; i++)
        for (struct import_key *key = entries[i].first, *next; key; key = next) {
            next = key->collision;
            import_key_set_fields(key, NULL);
            free(key);
        }
    free(keys->keys.entries);
    free(keys->ancestors.entries);
    free(keys->paths.entries);
}

struct import_key *import_keys_find(const struct import_keys *keys, struct bytes name)
{
    const struct key_entry *entry = table_find(&keys->keys, name);
    struct import_key *key = entry ? entry->first : NULL;
    while (key && !bytes_equal(import_key_name(key), name))
        key = key->collision;
    return key;
}

struct import_key *import_keys_get(struct import_keys *keys, struct bytes name)
{
    struct import_key *key = import_keys_find(keys, name);
    if (key)
        return key;
    key = calloc(1, sizeof *key + name.len);
    CHECK(key);
    key->len = (uint32_t)name.len;
    if (name.len)
        memcpy(key->name, name.data, name.len);
    struct key_entry *entry = table_get(&keys->keys, name);
    key->collision = entry->first;
    entry->first = key;
    return key;
}

void import_keys_forget(struct import_keys *keys, struct import_key *key)
{
    CHECK(!key->is_queued);
    struct key_entry *entry = table_find(&keys->keys, import_key_name(key));
    struct import_key **link = &entry->first;
    while (*link != key)
        link = &(*link)->collision;
    *link = key->collision;
    if (!entry->first)
        table_remove(&keys->keys, entry);
    import_key_set_fields(key, NULL);
    free(key);
}

void import_key_set_fields(struct import_key *key, const struct buf *fields)
{
    free(key->fields);
    key->fields = NULL;
    if (!fields || !fields->len)
        return;
    key->fields = malloc(sizeof *fields + fields->len); /* one allocation without spare capacity */
    CHECK(key->fields);
    *key->fields = (struct buf){.data = memcpy(key->fields + 1, fields->data, fields->len), .len = fields->len};
}

/* --- the queue --- */

void import_keys_push(struct import_keys *keys, struct import_key *key)
{
    key->epoch = keys->epoch;
    if (key->is_queued)
        return;
    TAILQ_INSERT_TAIL(&keys->queue, key, link);
    key->sequence = ++keys->sequence;
    key->is_queued = true;
    keys->queued++;
}

void import_keys_push_front(struct import_keys *keys, struct import_key *key)
{
    import_keys_push(keys, key);
    TAILQ_REMOVE(&keys->queue, key, link);
    TAILQ_INSERT_HEAD(&keys->queue, key, link);
    key->sequence = 0;
}

static void push_keys(struct import_keys *keys, bool only_stale)
{
    const struct key_entry *entries = keys->keys.entries;
    for (size_t i = 0; i < keys->keys.capacity; i++)
        for (struct import_key *key = entries[i].first; key; key = key->collision)
            if (!only_stale || key->epoch != keys->epoch)
                import_keys_push(keys, key);
}

void import_keys_push_stale(struct import_keys *keys) { push_keys(keys, true); }

void import_keys_push_all(struct import_keys *keys) { push_keys(keys, false); }

struct import_key *import_keys_find_idle(const struct import_keys *keys)
{
    const struct key_entry *entries = keys->keys.entries;
    for (size_t i = 0; i < keys->keys.capacity; i++)
        for (struct import_key *key = entries[(keys->sequence + i) % keys->keys.capacity].first; key;
             key = key->collision)
            if (key->stored != IMPORTED_NOTHING && !key->is_queued)
                return key;
    return NULL;
}

struct import_key *import_keys_pop(struct import_keys *keys)
{
    struct import_key *key = TAILQ_FIRST(&keys->queue);
    if (key) {
        TAILQ_REMOVE(&keys->queue, key, link);
        key->is_queued = false;
        keys->queued--;
    }
    return key;
}

/* --- ancestors --- */

static void drop_if_unused(struct import_keys *keys, struct import_ancestor *ancestor)
{
    if (!ancestor->keys_below && !ancestor->has_fields)
        table_remove(&keys->ancestors, ancestor);
}

void import_keys_count(struct import_keys *keys, struct import_key *key, bool is_counted)
{
    for (size_t len = 0; is_counted != key->is_counted && len < key->len; len++) {
        if (key->name[len] != '/')
            continue;
        struct import_ancestor *ancestor = table_get(&keys->ancestors, bytes_make(key->name, len));
        ancestor->keys_below = is_counted ? ancestor->keys_below + 1 : ancestor->keys_below - 1;
        drop_if_unused(keys, ancestor);
    }
    key->is_counted = is_counted;
}

bool import_keys_has_keys_below(const struct import_keys *keys, struct bytes name)
{
    const struct import_ancestor *ancestor = table_find(&keys->ancestors, name);
    return ancestor && ancestor->keys_below;
}

static bool import_keys_has_fields(const struct import_keys *keys, struct bytes name)
{
    const struct import_ancestor *ancestor = table_find(&keys->ancestors, name);
    return ancestor && ancestor->has_fields;
}

void import_keys_set_has_fields(struct import_keys *keys, struct bytes name, bool has_fields)
{
    if (has_fields == import_keys_has_fields(keys, name))
        return;
    struct import_ancestor *ancestor = table_get(&keys->ancestors, name);
    ancestor->has_fields = has_fields;
    drop_if_unused(keys, ancestor);
}

bool import_keys_find_hash_above(const struct import_keys *keys, struct bytes name, struct bytes *ret_ancestor)
{
    for (size_t len = 0; len < name.len; len++)
        if (name.data[len] == '/' && import_keys_has_fields(keys, bytes_make(name.data, len))) {
            *ret_ancestor = bytes_make(name.data, len);
            return true;
        }
    return false;
}

/* --- paths --- */

void import_keys_add_path(struct import_keys *keys, struct bytes path) { (void)table_get(&keys->paths, path); }

bool import_keys_has_path(const struct import_keys *keys, struct bytes path)
{
    return table_find(&keys->paths, path) != NULL;
}
