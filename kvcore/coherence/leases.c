#include "kvcore/coherence/leases.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/base/limits.h"

#include <stdlib.h>
#include <xxhash.h>

enum { SLAB_RECORDS = 1024, BUCKETS_FIRST = 1024, DAMP_SLOTS = 4096 };

/* The leases of one lessee for one node. While it has any, the holder is in the list by age; afterwards in its lessee's
 * list of ended holders. */
struct lease_record {
    uint64_t node;
    uint64_t ticket;        /* ticket of the last recall from this holder */
    struct hash_set *names; /* leased entries, if the node is a directory */
    uint32_t lessee;
    uint32_t next;         /* in the hash table's bucket, or in the list of free holders */
    uint32_t newer, older; /* in the list by age, or in that of ended holders */
    uint32_t lessee_next, lessee_previous;
    bool attributes;
    bool ended;
    bool is_pending_entry;   /* holds no leases: `node` is the entry_key of an entry that the lessee may still show */
    bool is_traversal;       /* the current or last lease of the attributes is a traversal lease */
    bool was_recalled_fully; /* an unacknowledged recall is about more than an entry or a traversal lease's times */
    bool is_linker;          /* see leases_mark_linker */
};

static_assert(sizeof(struct lease_record) <= 60, "with its bucket a holder takes 64 bytes");

struct lease_damp {
    uint64_t key;
    int64_t since_ms;
    int64_t until_ms;
    uint32_t recalls;
};

static struct lease_record *at(const struct leases *leases, uint32_t index)
{
    return &leases->slabs[index / SLAB_RECORDS][index % SLAB_RECORDS];
}

static bool is_abandoned(const struct leases *leases, const struct lease_record *record)
{
    return leases->abandoned && leases->lessees[record->lessee]->is_abandoned;
}

static uint64_t mix(uint64_t id)
{
    id = (id ^ id >> 32) * 0x9e3779b97f4a7c15ull;
    return id ^ id >> 32;
}

static uint64_t hash_of(const struct leases *leases, struct bytes name)
{
    uint64_t hash = XXH3_64bits_withSeed(name.data, name.len, leases->seed);
    return hash ? hash : 1;
}

static uint64_t entry_key(const struct leases *leases, uint64_t dir, struct bytes name)
{
    return hash_of(leases, name) + mix(dir);
}

/* --- holders --- */

static uint32_t *bucket_of(const struct leases *leases, uint64_t node)
{
    uint32_t bucket = (uint32_t)mix(node) & (leases->bucket_count - 1);
    return &leases->buckets[bucket < leases->buckets_used ? bucket : bucket - leases->bucket_count / 2];
}

static void chain_in(struct leases *leases, uint32_t index)
{
    uint32_t *bucket = bucket_of(leases, at(leases, index)->node);
    at(leases, index)->next = *bucket;
    *bucket = index;
}

static bool buckets_resize(struct leases *leases, uint32_t count)
{
    uint32_t *buckets = realloc(leases->buckets, count * sizeof *buckets);
    if (!buckets)
        return false;
    leases->memory_bytes += (count - (uint64_t)leases->bucket_count) * sizeof *buckets;
    leases->buckets = buckets;
    leases->bucket_count = count;
    return true;
}

static bool bucket_split(struct leases *leases)
{
    if (leases->buckets_used == leases->bucket_count && !buckets_resize(leases, leases->bucket_count * 2))
        return false;
    uint32_t *old = &leases->buckets[leases->buckets_used - leases->bucket_count / 2], index = *old;
    *old = leases->buckets[leases->buckets_used++] = 0;
    for (uint32_t next; index; index = next) {
        next = at(leases, index)->next;
        chain_in(leases, index);
    }
    return true;
}

/* Adds a slab of free holders. */
static bool slab_new(struct leases *leases)
{
    struct lease_record **slabs = realloc(leases->slabs, (leases->slab_count + 1) * sizeof *slabs);
    if (!slabs)
        return false;
    leases->slabs = slabs;
    slabs[leases->slab_count] = calloc(SLAB_RECORDS, sizeof **slabs);
    if (!slabs[leases->slab_count])
        return false;
    leases->memory_bytes += SLAB_RECORDS * sizeof **slabs;
    leases->slab_count++;
    return true;
}

static uint32_t record_find(const struct leases *leases, const struct lessee *lessee, uint64_t node)
{
    uint32_t index = *bucket_of(leases, node);
    while (index && (at(leases, index)->node != node || at(leases, index)->lessee != lessee->index))
        index = at(leases, index)->next;
    return index;
}

/* A holder is in one of two lists, which use the same links. */
static void list_out(struct leases *leases, uint32_t *oldest, uint32_t *newest, uint32_t index)
{
    struct lease_record *record = at(leases, index);
    *(record->older ? &at(leases, record->older)->newer : oldest) = record->newer;
    *(record->newer ? &at(leases, record->newer)->older : newest) = record->older;
}

static void list_in(struct leases *leases, uint32_t *oldest, uint32_t *newest, uint32_t index)
{
    struct lease_record *record = at(leases, index);
    record->older = *newest;
    record->newer = 0;
    *(record->older ? &at(leases, record->older)->newer : oldest) = index;
    *newest = index;
}

static void unlist(struct leases *leases, uint32_t index)
{
    struct lease_record *record = at(leases, index);
    struct lessee *lessee = leases->lessees[record->lessee];
    if (record->ended)
        list_out(leases, &lessee->oldest_ended, &lessee->newest_ended, index);
    else
        list_out(leases, &leases->oldest, &leases->newest, index);
}

static uint32_t record_new(struct leases *leases, struct lessee *lessee, uint64_t node)
{
    if (leases->record_count >= leases->buckets_used && !bucket_split(leases))
        return 0;
    uint32_t index = leases->free;
    if (index)
        leases->free = at(leases, index)->next;
    else if (leases->record_top + 1 < leases->slab_count * SLAB_RECORDS || slab_new(leases))
        index = ++leases->record_top;
    else
        return 0;
    *at(leases, index) =
        (struct lease_record){.node = node, .lessee = lessee->index, .lessee_next = lessee->first, .ended = false};
    if (lessee->first)
        at(leases, lessee->first)->lessee_previous = index;
    lessee->first = index;
    leases->record_count++;
    chain_in(leases, index);
    list_in(leases, &leases->oldest, &leases->newest, index);
    return index;
}

static void names_drop(struct leases *leases, struct lease_record *record)
{
    leases->memory_bytes -= hash_set_bytes(record->names);
    hash_set_free(&record->names);
}

static void record_free(struct leases *leases, uint32_t index)
{
    struct lease_record *record = at(leases, index);
    struct lessee *lessee = leases->lessees[record->lessee];
    unlist(leases, index);
    *(record->lessee_previous ? &at(leases, record->lessee_previous)->lessee_next : &lessee->first) =
        record->lessee_next;
    if (record->lessee_next)
        at(leases, record->lessee_next)->lessee_previous = record->lessee_previous;
    uint32_t *link = bucket_of(leases, record->node);
    while (*link != index)
        link = &at(leases, *link)->next;
    *link = record->next;
    names_drop(leases, record);
    record->next = leases->free;
    leases->free = index;
    leases->record_count--;
    leases->pending_entries -= record->is_pending_entry;
    record->is_pending_entry = false; /* for pending_find */
}

static void counted(struct leases *leases, struct lessee *lessee, int more)
{
    leases->count += (size_t)more;
    lessee->count += (size_t)more;
}

/* --- life --- */

int leases_init(struct leases *leases, uint64_t seed, leases_tell *tell, void *user)
{
    *leases = (struct leases){
        .max = LEASES_MAX, .leave_max = SIZE_MAX, .seed = seed, .tell = tell, .advise = tell, .user = user};
    leases->damp = calloc(DAMP_SLOTS, sizeof *leases->damp);
    if (leases->damp && buckets_resize(leases, BUCKETS_FIRST)) {
        leases->buckets_used = BUCKETS_FIRST;
        memset(leases->buckets, 0, BUCKETS_FIRST * sizeof *leases->buckets);
        return 0;
    }
    leases_close(leases);
    return -ENOMEM;
}

void leases_close(struct leases *leases)
{
    for (uint32_t i = 1; i <= leases->record_top; i++)
        free(at(leases, i)->names);
    for (uint32_t i = 0; i < leases->slab_count; i++)
        free(leases->slabs[i]);
    for (struct lessee *lessee = leases->abandoned, *next; lessee; lessee = next) {
        next = lessee->next_abandoned;
        free(lessee);
    }
    free(leases->slabs);
    free(leases->buckets);
    free(leases->lessees);
    free(leases->damp);
    *leases = (struct leases){0};
}

int leases_join(struct leases *leases, struct lessee *lessee)
{
    uint32_t index = 0;
    while (index < leases->lessee_count && leases->lessees[index])
        index++;
    if (index == leases->lessee_count) {
        uint32_t count = index ? index * 2 : 16;
        struct lessee **lessees = realloc(leases->lessees, count * sizeof(struct lessee *));
        if (!lessees)
            return -ENOMEM;
        memset(lessees + index, 0, (count - index) * sizeof(struct lessee *));
        leases->lessees = lessees;
        leases->lessee_count = count;
    }
    *lessee = (struct lessee){.ticket = 1, .index = index};
    leases->lessees[index] = lessee;
    return 0;
}

static int leases_of(const struct lease_record *record)
{
    return record->attributes + (record->names ? (int)record->names->count : 0);
}

/* Frees up to `max` holders of the lessee, and returns how many. */
static size_t free_records(struct leases *leases, struct lessee *lessee, size_t max)
{
    size_t freed = 0;
    for (; lessee->first && freed < max; freed++) {
        counted(leases, lessee, -leases_of(at(leases, lessee->first)));
        record_free(leases, lessee->first);
    }
    return freed;
}

void leases_leave(struct leases *leases, struct lessee *lessee)
{
    free_records(leases, lessee, leases->leave_max);
    struct lessee *copy = lessee->first ? malloc(sizeof *copy) : NULL;
    if (copy) {
        *copy = *lessee;
        copy->acknowledged = UINT64_MAX; /* so that no change waits for it */
        copy->is_abandoned = true;
        copy->next_abandoned = leases->abandoned;
        leases->abandoned = copy;
    } else {
        free_records(leases, lessee, SIZE_MAX);
    }
    leases->lessees[lessee->index] = copy;
    lessee->count = lessee->first = 0;
}

void leases_sweep(struct leases *leases, size_t max)
{
    for (struct lessee *lessee; max > 0 && (lessee = leases->abandoned);) {
        max -= free_records(leases, lessee, max);
        if (lessee->first)
            return;
        leases->abandoned = lessee->next_abandoned;
        leases->lessees[lessee->index] = NULL;
        free(lessee);
    }
}

void leases_each_node(const struct leases *leases, const struct lessee *lessee,
                      void (*on_node)(void *user, uint64_t id), void *user)
{
    for (uint32_t index = lessee->first; index; index = at(leases, index)->lessee_next)
        if (!at(leases, index)->is_pending_entry)
            on_node(user, at(leases, index)->node);
}

/* --- damping --- */

static struct lease_damp *damp_of(struct leases *leases, uint64_t key) { return &leases->damp[key % DAMP_SLOTS]; }

static bool is_damped(struct leases *leases, uint64_t key, int64_t now_ms)
{
    const struct lease_damp *damp = damp_of(leases, key);
    bool damped = damp->key == key && now_ms < damp->until_ms;
    leases->damped += damped;
    return damped;
}

static void damp_count(struct leases *leases, uint64_t key, int64_t now_ms)
{
    struct lease_damp *damp = damp_of(leases, key);
    if (damp->key != key || now_ms - damp->since_ms >= LEASE_DAMP_MS)
        *damp = (struct lease_damp){.key = key, .since_ms = now_ms};
    if (++damp->recalls >= LEASE_DAMP_RECALLS)
        damp->until_ms = now_ms + LEASE_DAMP_MS;
}

static uint64_t key_of(const struct lessee *lessee, uint64_t node, uint64_t hash)
{
    return mix(node + hash + mix(lessee->index + 1));
}

/* --- grants --- */

/* Recalls everything from a holder, since LEASES_MAX is reached. */
static void push_out(struct leases *leases, uint32_t index);

static uint32_t record_for_grant(struct leases *leases, struct lessee *lessee, uint64_t node)
{
    for (; leases->count >= leases->max && leases->oldest; leases->pushed_out++)
        push_out(leases, leases->oldest);
    uint32_t index = record_find(leases, lessee, node);
    if (!index)
        return record_new(leases, lessee, node);
    unlist(leases, index);
    at(leases, index)->ended = false;
    list_in(leases, &leases->oldest, &leases->newest, index);
    return index;
}

/* Ends a holder without leases. It is freed when its last recall is acknowledged, or at once if no acknowledgement is
 * awaited. */
static void end_if_empty(struct leases *leases, uint32_t index)
{
    struct lease_record *record = at(leases, index);
    struct lessee *lessee = leases->lessees[record->lessee];
    if (record->attributes || record->names || record->ended)
        return;
    if (record->ticket <= lessee->acknowledged) {
        record_free(leases, index);
        return;
    }
    unlist(leases, index);
    record->ended = true;
    list_in(leases, &lessee->oldest_ended, &lessee->newest_ended, index);
}

bool leases_grant(struct leases *leases, struct lessee *lessee, uint64_t id, bool always, int64_t now_ms)
{
    if (!always && is_damped(leases, key_of(lessee, id, 0), now_ms))
        return false;
    uint32_t index = record_for_grant(leases, lessee, id);
    if (!index)
        return false;
    struct lease_record *record = at(leases, index);
    counted(leases, lessee, !record->attributes);
    leases->granted += !record->attributes;
    record->is_traversal &= record->attributes;
    record->attributes = true;
    return true;
}

void leases_set_traversal(struct leases *leases, const struct lessee *lessee, uint64_t dir, bool is_traversal)
{
    uint32_t index = record_find(leases, lessee, dir);
    if (index)
        at(leases, index)->is_traversal = is_traversal;
}

bool leases_grant_entry(struct leases *leases, struct lessee *lessee, uint64_t dir, struct bytes name, bool always,
                        int64_t now_ms)
{
    uint64_t hash = hash_of(leases, name);
    if (!always && is_damped(leases, key_of(lessee, dir, hash), now_ms))
        return false;
    uint32_t index = record_for_grant(leases, lessee, dir);
    if (!index)
        return false;
    struct lease_record *record = at(leases, index);
    if (hash_set_has(record->names, hash))
        return true;
    leases->memory_bytes -= hash_set_bytes(record->names);
    bool added = hash_set_add(&record->names, hash);
    leases->memory_bytes += hash_set_bytes(record->names);
    counted(leases, lessee, added);
    leases->granted += added;
    end_if_empty(leases, index);
    return added;
}

bool leases_has(const struct leases *leases, uint64_t id)
{
    uint32_t index = *bucket_of(leases, id);
    while (index && (at(leases, index)->node != id || !at(leases, index)->attributes))
        index = at(leases, index)->next;
    return index;
}

bool leases_has_record(const struct leases *leases, const struct lessee *lessee, uint64_t id)
{
    return record_find(leases, lessee, id);
}

bool leases_has_entry(const struct leases *leases, const struct lessee *lessee, uint64_t dir, struct bytes name)
{
    uint32_t index = record_find(leases, lessee, dir);
    return index && hash_set_has(at(leases, index)->names, hash_of(leases, name));
}

/* --- entries that a lessee may still show in their old state --- */

/* As record_find. One change makes an entry pending for many lessees in a row, so their chain is walked only once. */
static uint32_t pending_find(struct leases *leases, const struct lessee *lessee, uint64_t key)
{
    for (uint32_t index = leases->hinted_key == key ? 0 : *bucket_of(leases, key); index;
         index = at(leases, index)->next)
        if (at(leases, index)->node == key)
            leases->lessees[at(leases, index)->lessee]->pending_hint = index;
    leases->hinted_key = key;
    const struct lease_record *record = lessee->pending_hint ? at(leases, lessee->pending_hint) : NULL;
    bool is_valid = record && record->is_pending_entry && record->node == key && record->lessee == lessee->index;
    return is_valid ? lessee->pending_hint : 0;
}

bool leases_add_pending(struct leases *leases, struct lessee *lessee, uint64_t dir, struct bytes name, uint64_t ticket)
{
    uint64_t key = entry_key(leases, dir, name);
    uint32_t index = pending_find(leases, lessee, key);
    if (!index && !(index = record_new(leases, lessee, key)))
        return false;
    lessee->pending_hint = index;
    struct lease_record *record = at(leases, index);
    leases->pending_entries += !record->is_pending_entry;
    record->is_pending_entry = true;
    record->ticket = ticket > record->ticket ? ticket : record->ticket;
    end_if_empty(leases, index);
    return true;
}

void leases_each_pending(const struct leases *leases, uint64_t dir, struct bytes name,
                         void (*on_pending)(void *user, struct lessee *lessee, uint64_t ticket))
{
    if (!leases->pending_entries)
        return;
    uint64_t key = entry_key(leases, dir, name);
    for (uint32_t index = *bucket_of(leases, key); index;) {
        const struct lease_record *record = at(leases, index);
        struct lessee *lessee = leases->lessees[record->lessee];
        if (record->node == key && record->ticket > lessee->acknowledged)
            on_pending(leases->user, lessee, record->ticket);
        index = record->next;
    }
}

bool leases_mark_linker(struct leases *leases, struct lessee *lessee, uint64_t id)
{
    if (!leases_grant(leases, lessee, id, true, 0))
        return false;
    at(leases, record_find(leases, lessee, id))->is_linker = true;
    return true;
}

struct lessee *leases_take_linker(struct leases *leases, uint64_t id, const struct lessee *except)
{
    for (uint32_t index = *bucket_of(leases, id); index;) {
        struct lease_record *record = at(leases, index);
        if (record->node == id && record->is_linker && leases->lessees[record->lessee] != except &&
            !is_abandoned(leases, record)) {
            record->is_linker = false;
            return leases->lessees[record->lessee];
        }
        index = record->next;
    }
    return NULL;
}

/* --- recalls --- */

/* Does the change outdate nothing but the times and link count of a directory that the lessee only traverses? */
static bool is_advisory(const struct lease_record *record, const struct kv_change *change)
{
    return record->is_traversal && change->kind == KV_CHANGE_DATA;
}

static void told(struct leases *leases, struct lease_record *record, const struct kv_change *change)
{
    struct lessee *lessee = leases->lessees[record->lessee];
    record->was_recalled_fully &= record->ticket > lessee->acknowledged;
    record->was_recalled_fully |= !is_advisory(record, change) && !kv_change_is_named(change);
    record->ticket = lessee->ticket;
    leases->recalled++;
    (is_advisory(record, change) ? leases->advise : leases->tell)(leases->user, lessee, change, record->ticket);
}

/* Reports the holder's unacknowledged recall for a change that found no lease to end. For a traversal lease a change of
 * an entry reports nothing: if that very entry was recalled, it is pending. */
static void report_unacknowledged(struct leases *leases, const struct lease_record *record,
                                  const struct kv_change *change)
{
    struct lessee *lessee = leases->lessees[record->lessee];
    if (record->ticket <= lessee->acknowledged)
        return;
    if (!record->is_traversal || record->was_recalled_fully || change->kind == KV_CHANGE_ATTR)
        leases->tell(leases->user, lessee, NULL, record->ticket);
    else if (is_advisory(record, change))
        leases->advise(leases->user, lessee, NULL, record->ticket);
}

static void push_out(struct leases *leases, uint32_t index)
{
    struct lease_record *record = at(leases, index);
    struct kv_change all = {.id = record->node, .kind = KV_CHANGE_ALL};
    counted(leases, leases->lessees[record->lessee], -leases_of(record));
    record->attributes = false;
    names_drop(leases, record);
    if (!is_abandoned(leases, record))
        told(leases, record, &all);
    end_if_empty(leases, index);
}

void leases_recall_entries(struct leases *leases, uint64_t dir)
{
    for (uint32_t index = *bucket_of(leases, dir), next; index; index = next) {
        next = at(leases, index)->next;
        if (at(leases, index)->node == dir && at(leases, index)->names)
            push_out(leases, index);
    }
}

void leases_recall_where(struct leases *leases, bool (*is_recalled)(void *user, uint64_t id), void *user)
{
    for (uint32_t index = leases->oldest, next; index; index = next) {
        next = at(leases, index)->newer;
        if (is_recalled(user, at(leases, index)->node))
            push_out(leases, index);
    }
}

void leases_recall_of(struct leases *leases, struct lessee *lessee, bool (*is_recalled)(void *user, uint64_t id),
                      void *user)
{
    for (uint32_t index = lessee->first, next; index; index = next) {
        next = at(leases, index)->lessee_next;
        if (!at(leases, index)->ended && is_recalled(user, at(leases, index)->node))
            push_out(leases, index);
    }
}

/* Ends the leases that the change touches. False: the holder had none of them. The lease of a name goes on when only
 * the rights of its node have changed (coherence.h). */
static bool record_recall(struct leases *leases, struct lease_record *record, const struct kv_change *change,
                          uint64_t hash)
{
    struct lessee *lessee = leases->lessees[record->lessee];
    if (kv_change_is_named(change)) {
        if (!hash_set_has(record->names, hash))
            return false;
        if (change->kind == KV_CHANGE_RIGHTS)
            return true;
        leases->memory_bytes -= hash_set_bytes(record->names);
        hash_set_remove(&record->names, hash);
        leases->memory_bytes += hash_set_bytes(record->names);
    } else {
        if (!record->attributes)
            return false;
        record->attributes = false;
    }
    counted(leases, lessee, -1);
    return true;
}

void leases_recall(struct leases *leases, const struct kv_change *change, const struct lessee *by, int64_t now_ms)
{
    leases_recall_except(leases, change, by, NULL, now_ms);
}

void leases_recall_except(struct leases *leases, const struct kv_change *change, const struct lessee *by,
                          bool (*is_spared)(void *user, const struct lessee *lessee), int64_t now_ms)
{
    uint64_t hash = kv_change_is_named(change) ? hash_of(leases, change->name) : 0;
    CHECK(change->kind != KV_CHANGE_ALL);
    for (uint32_t index = *bucket_of(leases, change->id), next; index; index = next) {
        struct lease_record *record = at(leases, index);
        next = record->next;
        leases->steps += record->node == change->id;
        if (record->node != change->id || (by && record->lessee == by->index) || is_abandoned(leases, record) ||
            (is_spared && is_spared(leases->user, leases->lessees[record->lessee])))
            continue;
        if (record_recall(leases, record, change, hash)) {
            if (change->kind != KV_CHANGE_RIGHTS)
                damp_count(leases, key_of(leases->lessees[record->lessee], change->id, hash), now_ms);
            told(leases, record, change);
            end_if_empty(leases, index);
        } else {
            report_unacknowledged(leases, record, change);
        }
    }
}

void leases_sent(struct lessee *lessee) { lessee->ticket++; }

bool leases_acknowledged(struct leases *leases, struct lessee *lessee, uint64_t ticket)
{
    if (ticket >= lessee->ticket)
        return false;
    if (ticket > lessee->acknowledged)
        lessee->acknowledged = ticket;
    while (lessee->oldest_ended && at(leases, lessee->oldest_ended)->ticket <= lessee->acknowledged)
        record_free(leases, lessee->oldest_ended);
    return true;
}
