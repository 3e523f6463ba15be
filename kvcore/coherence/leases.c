#include "kvcore/coherence/leases.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/hash_set.h"
#include "kvcore/base/limits.h"
#include "kvcore/coherence/lease_throttle.h"
#include "kvcore/coherence/leases_internal.h"

#include <stdlib.h>
#include <xxhash.h>

enum { BUCKETS_FIRST = 1024 };
enum { VICTIM_RECORDS = 64 }; /* the largest holder is determined again after this many push-outs */
enum { PUSH_OUTS_MAX = 4 };   /* for one grant, so that lowering the limit does not stall the node */

static bool is_abandoned(const struct leases *leases, const struct lease_record *record)
{
    return leases->abandoned && leases->holders[record->holder]->is_abandoned;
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

/* --- records --- */

static inline void inode_chain_insert(struct leases *leases, uint32_t index)
{
    struct lease_record *record = at(leases, index);
    uint32_t *first = inode_chain(leases, record->inode);
    record->next = record->is_linker ? *first : 0;
    if (!*first) {
        *first = record->previous = index;
        return;
    }
    record->previous = at(leases, *first)->previous;
    at(leases, *first)->previous = index;
    *(record->is_linker ? first : &at(leases, record->previous)->next) = index;
}

static void inode_chain_remove(struct leases *leases, uint32_t index)
{
    const struct lease_record *record = at(leases, index);
    uint32_t *first = inode_chain(leases, record->inode);
    at(leases, record->next ? record->next : *first)->previous = record->previous;
    *(*first == index ? first : &at(leases, record->previous)->next) = record->next;
}

static inline void pair_chain_insert(struct leases *leases, uint32_t index)
{
    struct lease_record *record = at(leases, index);
    uint32_t *first = pair_chain(leases, record->inode, record->holder);
    record->pair_next = *first;
    *first = index;
}

static void pair_chain_remove(struct leases *leases, uint32_t index)
{
    const struct lease_record *record = at(leases, index);
    uint32_t *link = pair_chain(leases, record->inode, record->holder);
    while (*link != index)
        link = &at(leases, *link)->pair_next;
    *link = record->pair_next;
}

static void set_linker(struct leases *leases, uint32_t index, bool is_linker)
{
    inode_chain_remove(leases, index);
    at(leases, index)->is_linker = is_linker;
    inode_chain_insert(leases, index);
}

static bool buckets_resize(struct leases *leases, uint32_t count)
{
    struct lease_bucket *buckets = realloc(leases->buckets, count * sizeof *buckets);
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
    struct lease_bucket *split = &leases->buckets[leases->buckets_used - leases->bucket_count / 2], old = *split;
    *split = leases->buckets[leases->buckets_used++] = (struct lease_bucket){0};
    for (uint32_t index = old.by_inode, next; index; index = next) {
        next = at(leases, index)->next;
        inode_chain_insert(leases, index);
    }
    for (uint32_t index = old.by_pair, next; index; index = next) {
        next = at(leases, index)->pair_next;
        pair_chain_insert(leases, index);
    }
    return true;
}

/* Adds a slab of free records. */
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

/* A record is in either an LRU list or a list of ended records, so both lists use the same links. */
static void list_remove(struct leases *leases, uint32_t *oldest, uint32_t *newest, uint32_t index)
{
    struct lease_record *record = at(leases, index);
    *(record->older ? &at(leases, record->older)->newer : oldest) = record->newer;
    *(record->newer ? &at(leases, record->newer)->older : newest) = record->older;
}

static void list_append(struct leases *leases, uint32_t *oldest, uint32_t *newest, uint32_t index)
{
    struct lease_record *record = at(leases, index);
    record->older = *newest;
    record->newer = 0;
    *(record->older ? &at(leases, record->older)->newer : oldest) = index;
    *newest = index;
}

static struct lease_lru *lru_of(const struct leases *leases, const struct lease_record *record)
{
    struct lease_holder *holder = leases->holders[record->holder];
    return record->is_dir ? &holder->dirs : &holder->inodes;
}

static void lru_append(struct leases *leases, uint32_t index)
{
    struct lease_lru *lru = lru_of(leases, at(leases, index));
    list_append(leases, &lru->oldest, &lru->newest, index);
    lru->count++;
}

static void unlist(struct leases *leases, uint32_t index)
{
    struct lease_record *record = at(leases, index);
    struct lease_holder *holder = leases->holders[record->holder];
    struct lease_lru *lru = lru_of(leases, record);
    lru->count -= !record->ended;
    if (record->ended)
        list_remove(leases, &holder->oldest_ended, &holder->newest_ended, index);
    else
        list_remove(leases, &lru->oldest, &lru->newest, index);
}

static uint32_t record_new(struct leases *leases, struct lease_holder *holder, uint64_t inode)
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
        (struct lease_record){.inode = inode, .holder = holder->index, .holder_next = holder->first, .ended = false};
    if (holder->first)
        at(leases, holder->first)->holder_previous = index;
    holder->first = index;
    leases->record_count++;
    inode_chain_insert(leases, index);
    pair_chain_insert(leases, index);
    lru_append(leases, index);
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
    struct lease_holder *holder = leases->holders[record->holder];
    unlist(leases, index);
    *(record->holder_previous ? &at(leases, record->holder_previous)->holder_next : &holder->first) =
        record->holder_next;
    if (record->holder_next)
        at(leases, record->holder_next)->holder_previous = record->holder_previous;
    inode_chain_remove(leases, index);
    pair_chain_remove(leases, index);
    names_drop(leases, record);
    record->next = leases->free;
    leases->free = index;
    leases->record_count--;
    leases->pending_entries -= record->is_pending_entry;
}

static void adjust_count(struct leases *leases, struct lease_holder *holder, int delta)
{
    CHECK(delta >= 0 || holder->count >= (size_t)-delta); /* a lease that ends twice would wrap the counts around */
    leases->count += (size_t)delta;
    holder->count += (size_t)delta;
}

/* --- setup and teardown --- */

int leases_init(struct leases *leases, uint64_t seed, leases_recall_fn *on_recall, void *user)
{
    *leases = (struct leases){.max = LEASES_DEFAULT,
                              .leave_max = SIZE_MAX,
                              .seed = seed,
                              .on_recall = on_recall,
                              .on_advisory_recall = on_recall,
                              .on_subscribed_change = on_recall,
                              .user = user};
    leases->throttle = calloc(1, sizeof *leases->throttle);
    if (leases->throttle && buckets_resize(leases, BUCKETS_FIRST)) {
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
    for (struct lease_holder *holder = leases->abandoned, *next; holder; holder = next) {
        next = holder->next_abandoned;
        free(holder);
    }
    free(leases->slabs);
    free(leases->buckets);
    free(leases->holders);
    free(leases->throttle);
    *leases = (struct leases){0};
}

int leases_join(struct leases *leases, struct lease_holder *holder)
{
    uint32_t index = 0;
    while (index < leases->holder_count && leases->holders[index])
        index++;
    if (index == leases->holder_count) {
        uint32_t count = index ? index * 2 : 16;
        struct lease_holder **holders = realloc(leases->holders, count * sizeof(struct lease_holder *));
        if (!holders)
            return -ENOMEM;
        memset(holders + index, 0, (count - index) * sizeof(struct lease_holder *));
        leases->holders = holders;
        leases->holder_count = count;
    }
    *holder = (struct lease_holder){.recall_seq = 1, .index = index};
    leases->holders[index] = holder;
    return 0;
}

/* Frees up to `max` of the holder's records, and returns their number. */
static size_t free_records(struct leases *leases, struct lease_holder *holder, size_t max)
{
    size_t freed = 0;
    for (; holder->first && freed < max; freed++) {
        adjust_count(leases, holder, -count_leases(at(leases, holder->first)));
        record_free(leases, holder->first);
    }
    return freed;
}

void leases_leave(struct leases *leases, struct lease_holder *holder)
{
    free_records(leases, holder, leases->leave_max);
    struct lease_holder *copy = holder->first ? malloc(sizeof *copy) : NULL;
    if (copy) {
        *copy = *holder;
        copy->acknowledged = UINT64_MAX; /* so that no write waits for the copy */
        copy->is_abandoned = true;
        copy->next_abandoned = leases->abandoned;
        leases->abandoned = copy;
    } else {
        free_records(leases, holder, SIZE_MAX);
        CHECK(holder->count == 0); /* push_out would look for a lease that no record has */
    }
    leases->holders[holder->index] = copy;
    holder->count = holder->first = 0;
}

void leases_purge(struct leases *leases, size_t max)
{
    for (struct lease_holder *holder; max > 0 && (holder = leases->abandoned);) {
        max -= free_records(leases, holder, max);
        if (holder->first)
            return;
        leases->abandoned = holder->next_abandoned;
        leases->holders[holder->index] = NULL;
        free(holder);
    }
}

void leases_each_inode(const struct leases *leases, const struct lease_holder *holder,
                       void (*on_inode)(void *user, uint64_t id), void *user)
{
    for (uint32_t index = holder->first; index; index = at(leases, index)->holder_next)
        if (!at(leases, index)->is_pending_entry)
            on_inode(user, at(leases, index)->inode);
}

/* --- throttling --- */

static bool is_throttled(struct leases *leases, uint64_t key, int64_t now_ms)
{
    bool throttled = lease_throttle_is_active(leases->throttle, key, now_ms);
    leases->throttled += throttled;
    return throttled;
}

static uint64_t throttle_key(const struct lease_holder *holder, uint64_t inode, uint64_t hash)
{
    return mix(inode + hash + mix(holder->index + 1));
}

/* --- grants --- */

/* Recalls all leases of a record with one item. */
static void recall_all(struct leases *leases, uint32_t index, enum kv_invalidation_kind kind);

static size_t count_held(const struct leases *leases, uint32_t holder)
{
    return leases->holders[holder] ? leases->holders[holder]->count : 0;
}

static void push_out(struct leases *leases)
{
    if (leases->evicted++ % VICTIM_RECORDS == 0 || !count_held(leases, leases->victim))
        for (uint32_t i = 0; i < leases->holder_count; i++)
            if (count_held(leases, i) > count_held(leases, leases->victim))
                leases->victim = i;
    const struct lease_holder *holder = leases->holders[leases->victim];
    uint32_t index = holder->inodes.count > holder->count / 4 ? holder->inodes.oldest : holder->dirs.oldest;
    recall_all(leases, index, at(leases, index)->names ? KV_INVAL_NAMES : KV_INVAL_ATTR);
}

static uint32_t record_for_grant(struct leases *leases, struct lease_holder *holder, uint64_t inode)
{
    while (leases->count >= leases->max && leases->abandoned)
        leases_purge(leases, 1);
    for (int i = 0; i < PUSH_OUTS_MAX && leases->count >= leases->max; i++)
        push_out(leases);
    uint32_t index = record_find(leases, holder, inode);
    if (!index)
        return record_new(leases, holder, inode);
    if (!at(leases, index)->ended && !at(leases, index)->newer) /* as for each further name of a listing */
        return index;
    unlist(leases, index);
    at(leases, index)->ended = false;
    lru_append(leases, index);
    return index;
}

/* Ends the record if it has no leases. It is freed when its last recall is acknowledged, or immediately if no
 * acknowledgement is outstanding. */
static void end_if_empty(struct leases *leases, uint32_t index)
{
    struct lease_record *record = at(leases, index);
    struct lease_holder *holder = leases->holders[record->holder];
    if (record->attributes || record->names || record->ended)
        return;
    if (record->recall_seq <= holder->acknowledged) {
        record_free(leases, index);
        return;
    }
    unlist(leases, index);
    record->ended = true;
    list_append(leases, &holder->oldest_ended, &holder->newest_ended, index);
}

bool leases_grant(struct leases *leases, struct lease_holder *holder, uint64_t id, bool always, int64_t now_ms)
{
    if (!always && is_throttled(leases, throttle_key(holder, id, 0), now_ms))
        return false;
    uint32_t index = record_for_grant(leases, holder, id);
    if (!index)
        return false;
    struct lease_record *record = at(leases, index);
    adjust_count(leases, holder, !record->attributes);
    leases->granted += !record->attributes;
    record->is_traversal &= record->attributes;
    record->omits_times = false;
    record->attributes = true;
    record->is_subscription = false;
    return true;
}

bool leases_subscribe(struct leases *leases, struct lease_holder *holder, uint64_t id)
{
    uint32_t index = record_find(leases, holder, id);
    bool has_lease = index && at(leases, index)->attributes && !at(leases, index)->is_subscription;
    if (has_lease || !leases_grant(leases, holder, id, true, 0))
        return false;
    at(leases, record_find(leases, holder, id))->is_subscription = true;
    return true;
}

bool leases_grant_dir(struct leases *leases, struct lease_holder *holder, uint64_t id, uint64_t version,
                      enum dir_grant grant, int64_t now_ms)
{
    uint32_t index = record_find(leases, holder, id);
    bool is_held = index && at(leases, index)->attributes;
    if (is_held && !at(leases, index)->omits_times)
        return leases_grant(leases, holder, id, true, now_ms);
    if (is_held && grant == DIR_GRANT_POST_OP)
        return false;
    bool always =
        grant == DIR_GRANT_PERMISSIONS || lease_throttle_count_refusal(leases->throttle, throttle_key(holder, id, 0),
                                                                       version, grant == DIR_GRANT_POST_OP);
    if (!leases_grant(leases, holder, id, always, now_ms))
        return false;
    if (grant == DIR_GRANT_PERMISSIONS)
        at(leases, record_find(leases, holder, id))->omits_times = true;
    return true;
}

void leases_set_traversal(struct leases *leases, const struct lease_holder *holder, uint64_t dir, bool is_traversal)
{
    uint32_t index = record_find(leases, holder, dir);
    if (index)
        at(leases, index)->is_traversal = is_traversal;
}

bool leases_grant_entry(struct leases *leases, struct lease_holder *holder, uint64_t dir, struct bytes name,
                        bool always, int64_t now_ms)
{
    uint64_t hash = hash_of(leases, name);
    if (!always && is_throttled(leases, throttle_key(holder, dir, hash), now_ms))
        return false;
    uint32_t index = record_for_grant(leases, holder, dir);
    if (!index)
        return false;
    struct lease_record *record = at(leases, index);
    if (hash_set_has(record->names, hash))
        return true;
    unlist(leases, index);
    record->is_dir = true;
    lru_append(leases, index);
    leases->memory_bytes -= hash_set_bytes(record->names);
    bool added = hash_set_add(&record->names, hash);
    leases->memory_bytes += hash_set_bytes(record->names);
    adjust_count(leases, holder, added);
    leases->granted += added;
    end_if_empty(leases, index);
    return added;
}

bool leases_has(const struct leases *leases, uint64_t id)
{
    uint32_t index = *inode_chain(leases, id);
    while (index && (at(leases, index)->inode != id || !at(leases, index)->attributes))
        index = at(leases, index)->next;
    return index;
}

bool leases_has_record(const struct leases *leases, const struct lease_holder *holder, uint64_t id)
{
    return record_find(leases, holder, id);
}

bool leases_has_entry(const struct leases *leases, const struct lease_holder *holder, uint64_t dir, struct bytes name)
{
    uint32_t index = record_find(leases, holder, dir);
    return index && hash_set_has(at(leases, index)->names, hash_of(leases, name));
}

/* --- pending entries --- */

bool leases_add_pending(struct leases *leases, struct lease_holder *holder, uint64_t dir, struct bytes name,
                        uint64_t recall_seq)
{
    uint64_t key = entry_key(leases, dir, name);
    uint32_t index = record_find(leases, holder, key);
    if (!index && !(index = record_new(leases, holder, key)))
        return false;
    struct lease_record *record = at(leases, index);
    leases->pending_entries += !record->is_pending_entry;
    record->is_pending_entry = true;
    record->recall_seq = recall_seq > record->recall_seq ? recall_seq : record->recall_seq;
    end_if_empty(leases, index);
    return true;
}

void leases_each_pending(const struct leases *leases, uint64_t dir, struct bytes name,
                         void (*on_pending)(void *user, struct lease_holder *holder, uint64_t recall_seq))
{
    if (!leases->pending_entries)
        return;
    uint64_t key = entry_key(leases, dir, name);
    for (uint32_t index = *inode_chain(leases, key); index;) {
        const struct lease_record *record = at(leases, index);
        struct lease_holder *holder = leases->holders[record->holder];
        if (record->inode == key && record->recall_seq > holder->acknowledged)
            on_pending(leases->user, holder, record->recall_seq);
        index = record->next;
    }
}

bool leases_mark_linker(struct leases *leases, struct lease_holder *holder, uint64_t id)
{
    if (!leases_grant(leases, holder, id, true, 0))
        return false;
    set_linker(leases, record_find(leases, holder, id), true);
    return true;
}

struct lease_holder *leases_take_linker(struct leases *leases, uint64_t id, const struct lease_holder *except)
{
    for (uint32_t index = *inode_chain(leases, id); index && at(leases, index)->is_linker;) {
        const struct lease_record *record = at(leases, index);
        if (record->inode == id && leases->holders[record->holder] != except && !is_abandoned(leases, record)) {
            set_linker(leases, index, false);
            return leases->holders[record->holder];
        }
        index = record->next;
    }
    return NULL;
}

/* --- recalls --- */

/* Returns whether the change affects only the times and link count of a directory under a traversal lease. */
static bool is_advisory(const struct lease_record *record, const struct kv_invalidation *change)
{
    return record->is_traversal && change->kind == KV_INVAL_DATA;
}

static void report_recall(struct leases *leases, struct lease_record *record, const struct kv_invalidation *change)
{
    struct lease_holder *holder = leases->holders[record->holder];
    if (record->is_subscription) {
        leases->on_subscribed_change(leases->user, holder, change, holder->recall_seq);
        if (record->recall_seq > holder->acknowledged) /* the holder may still be serving data of an earlier lease */
            leases->on_recall(leases->user, holder, NULL, record->recall_seq);
        return;
    }
    record->was_recalled_fully &= record->recall_seq > holder->acknowledged;
    record->was_recalled_fully |= !is_advisory(record, change) && !kv_invalidation_has_name(change);
    record->recall_seq = holder->recall_seq;
    leases->recalled++;
    (is_advisory(record, change) ? leases->on_advisory_recall : leases->on_recall)(leases->user, holder, change,
                                                                                   record->recall_seq);
}

/* Reports the record's unacknowledged recall for a change that found no lease to end. Under a traversal lease, nothing
 * is reported for a changed entry: if that same entry was recalled, it is tracked as pending. */
static void report_unacknowledged(struct leases *leases, const struct lease_record *record,
                                  const struct kv_invalidation *change)
{
    struct lease_holder *holder = leases->holders[record->holder];
    if (record->recall_seq <= holder->acknowledged)
        return;
    if (!(record->is_traversal || record->omits_times) || record->was_recalled_fully || change->kind == KV_INVAL_ATTR)
        leases->on_recall(leases->user, holder, NULL, record->recall_seq);
    else if (is_advisory(record, change))
        leases->on_advisory_recall(leases->user, holder, NULL, record->recall_seq);
}

static void recall_all(struct leases *leases, uint32_t index, enum kv_invalidation_kind kind)
{
    struct lease_record *record = at(leases, index);
    struct kv_invalidation all = {.id = record->inode, .kind = kind};
    adjust_count(leases, leases->holders[record->holder], -count_leases(record));
    record->attributes = false;
    names_drop(leases, record);
    if (!is_abandoned(leases, record))
        report_recall(leases, record, &all);
    end_if_empty(leases, index);
}

void leases_recall_entries(struct leases *leases, uint64_t dir)
{
    for (uint32_t index = *inode_chain(leases, dir), next; index; index = next) {
        next = at(leases, index)->next;
        if (at(leases, index)->inode == dir && at(leases, index)->names)
            recall_all(leases, index, KV_INVAL_NAMES);
    }
}

void leases_recall_inode(struct leases *leases, uint64_t id, enum kv_invalidation_kind kind)
{
    for (uint32_t index = *inode_chain(leases, id), next; index; index = next) {
        next = at(leases, index)->next;
        if (at(leases, index)->inode == id)
            recall_all(leases, index, kind);
    }
}

void leases_recall_where(struct leases *leases, bool (*is_recalled)(void *user, uint64_t id), void *user)
{
    for (uint32_t i = 0; i < leases->holder_count; i++)
        if (leases->holders[i])
            leases_recall_holder(leases, leases->holders[i], is_recalled, user);
}

void leases_recall_holder(struct leases *leases, struct lease_holder *holder,
                          bool (*is_recalled)(void *user, uint64_t id), void *user)
{
    for (uint32_t index = holder->first, next; index; index = next) {
        next = at(leases, index)->holder_next;
        if (!at(leases, index)->ended && is_recalled(user, at(leases, index)->inode))
            recall_all(leases, index, KV_INVAL_ALL);
    }
}

/* Ends the lease that the change affects. Returns false if the record has no such lease. An entry lease survives if
 * only the permissions of its inode have changed (coherence.h). */
static bool record_recall(struct leases *leases, struct lease_record *record, const struct kv_invalidation *change,
                          uint64_t hash)
{
    struct lease_holder *holder = leases->holders[record->holder];
    if (kv_invalidation_has_name(change)) {
        if (!hash_set_has(record->names, hash))
            return false;
        if (change->kind == KV_INVAL_PERMS)
            return true;
        leases->memory_bytes -= hash_set_bytes(record->names);
        hash_set_remove(&record->names, hash);
        leases->memory_bytes += hash_set_bytes(record->names);
    } else {
        if (!record->attributes || (record->omits_times && change->kind == KV_INVAL_DATA))
            return false;
        record->attributes = false;
    }
    adjust_count(leases, holder, -1);
    return true;
}

void leases_recall(struct leases *leases, const struct kv_invalidation *change, const struct lease_holder *by,
                   int64_t now_ms)
{
    leases_recall_except(leases, change, by, NULL, now_ms);
}

void leases_recall_except(struct leases *leases, const struct kv_invalidation *change, const struct lease_holder *by,
                          bool (*is_exempt)(void *user, const struct lease_holder *holder), int64_t now_ms)
{
    uint64_t hash = kv_invalidation_has_name(change) ? hash_of(leases, change->name) : 0;
    CHECK(change->kind != KV_INVAL_ALL);

    for (uint32_t index = *inode_chain(leases, change->id), next; index; index = next) {
        struct lease_record *record = at(leases, index);
        next = record->next; /* the recall may free the record */
        if (record->inode != change->id)
            continue;
        leases->steps++;

        /* The writer keeps its leases (leases.h), and an abandoned record has no session to notify. */
        bool is_of_writer = by && record->holder == by->index;
        if (is_of_writer || is_abandoned(leases, record))
            continue;
        if (is_exempt && is_exempt(leases->user, leases->holders[record->holder]))
            continue;

        /* A holder without the lease may still serve the old state, until it acknowledges an earlier recall. */
        if (!record_recall(leases, record, change, hash)) {
            report_unacknowledged(leases, record, change);
            continue;
        }

        /* Throttling keeps writers from waiting for leases that are granted again and again. A change of permissions
         * ends no entry lease, and no writer waits for a subscription, so neither counts. */
        if (change->kind != KV_INVAL_PERMS && !record->is_subscription) {
            uint64_t key = throttle_key(leases->holders[record->holder], change->id, hash);
            lease_throttle_count_recall(leases->throttle, key, now_ms);
        }

        report_recall(leases, record, change);
        end_if_empty(leases, index);
    }
}

void leases_return(struct leases *leases, const struct lease_holder *holder, const struct kv_invalidation *returned)
{
    uint32_t index = record_find(leases, holder, returned->id);
    bool has_name = kv_invalidation_has_name(returned);
    const struct kv_invalidation ended = {.kind = has_name ? KV_INVAL_ENTRY : KV_INVAL_ATTR};
    if (!index || !record_recall(leases, at(leases, index), &ended, has_name ? hash_of(leases, returned->name) : 0))
        return;

    report_recall(leases, at(leases, index), returned);
    /* A returned entry is not tracked as pending, so every change in its directory waits for the acknowledgement. */
    at(leases, index)->was_recalled_fully = true;
    end_if_empty(leases, index);
}

void leases_advance_seq(struct lease_holder *holder) { holder->recall_seq++; }

bool leases_acknowledge(struct leases *leases, struct lease_holder *holder, uint64_t recall_seq)
{
    if (recall_seq >= holder->recall_seq)
        return false;
    if (recall_seq > holder->acknowledged)
        holder->acknowledged = recall_seq;
    while (holder->oldest_ended && at(leases, holder->oldest_ended)->recall_seq <= holder->acknowledged) {
        CHECK(count_leases(at(leases, holder->oldest_ended)) == 0); /* a lease would end without a recall */
        record_free(leases, holder->oldest_ended);
    }
    return true;
}
