#include "kvcore/coherence/lease_scope.h"

#include "kvcore/coherence/invalidations.h"

#include <stdlib.h>

enum { CODE_ADD = 0, CODE_REPLACE = 1, CODE_UNBOUNDED = 2 };

void lease_scope_close(struct lease_scope *scope)
{
    free(scope->entries);
    *scope = (struct lease_scope){0};
}

/* Returns the index of the first element that is not less than `entry`. */
static uint32_t lower_bound(const struct lease_scope *scope, uint64_t entry)
{
    uint32_t low = 0, high = scope->count;
    while (low < high) {
        uint32_t middle = (low + high) / 2;
        if (scope->entries[middle] < entry)
            low = middle + 1;
        else
            high = middle;
    }
    return low;
}

static bool has_entry(const struct lease_scope *scope, uint64_t entry)
{
    uint32_t at = lower_bound(scope, entry);
    return at < scope->count && scope->entries[at] == entry;
}

void lease_scope_add(struct lease_scope *scope, uint64_t entry)
{
    if (!scope->bounded || has_entry(scope, entry))
        return;
    uint32_t at = lower_bound(scope, entry);
    uint64_t *entries =
        scope->count < SCOPE_ENTRIES_MAX ? realloc(scope->entries, (scope->count + 1) * sizeof *entries) : NULL;
    if (!entries) {
        lease_scope_close(scope);
        return;
    }
    memmove(entries + at + 1, entries + at, (scope->count - at) * sizeof *entries);
    entries[at] = entry;
    scope->entries = entries;
    scope->count++;
}

void lease_scope_add_all(struct lease_scope *scope, const struct lease_scope *more)
{
    if (!more->bounded)
        lease_scope_close(scope);
    for (uint32_t i = 0; i < more->count; i++)
        lease_scope_add(scope, more->entries[i]);
}

bool lease_scope_has(const struct lease_scope *scope, uint64_t id)
{
    return !scope->bounded || has_entry(scope, lease_scope_slot_entry(id)) || has_entry(scope, id);
}

bool lease_scope_equal(const struct lease_scope *a, const struct lease_scope *b)
{
    return a->bounded == b->bounded && a->count == b->count &&
           (a->count == 0 || memcmp(a->entries, b->entries, a->count * sizeof *a->entries) == 0);
}

/* --- AOF encoding --- */

char *lease_scope_encode(char *at, const struct lease_scope *scope, bool replaces)
{
    at = put_varint(at, !scope->bounded ? CODE_UNBOUNDED : replaces ? CODE_REPLACE : CODE_ADD);
    at = put_varint(at, scope->count);
    for (uint32_t i = 0; i < scope->count; i++)
        at = put_id(at, scope->entries[i]);
    return at;
}

void lease_scope_decode(struct lease_scope *scope, struct decode *decode)
{
    uint64_t code = decode_varint_to(decode, CODE_UNBOUNDED);
    uint64_t count = decode_varint_to(decode, SCOPE_ENTRIES_MAX);
    if (code != CODE_ADD)
        lease_scope_close(scope);
    if (code == CODE_REPLACE)
        *scope = LEASE_SCOPE_EMPTY;
    for (; count > 0 && !decode->bad; count--)
        lease_scope_add(scope, decode_id(decode));
    if (decode->bad)
        lease_scope_close(scope);
}

/* --- write sets --- */

/* Adds an entry unless it is already covered. Returns false if the write set is full. */
static bool write_set_put(struct write_set *write_set, uint64_t entry)
{
    for (unsigned i = 0; i < write_set->count; i++)
        if (write_set->entries[i] == entry || write_set->entries[i] == lease_scope_slot_entry(entry))
            return true;
    if (write_set->count == WRITE_SET_ENTRIES_MAX)
        return false;
    write_set->entries[write_set->count++] = entry;
    return true;
}

void write_set_add(struct write_set *write_set, uint64_t id)
{
    if (!write_set->bounded || write_set_put(write_set, id))
        return;
    struct write_set slots = WRITE_SET_EMPTY;
    for (unsigned i = 0; i < write_set->count; i++)
        (void)write_set_put(&slots, lease_scope_slot_entry(write_set->entries[i]));
    *write_set = write_set_put(&slots, lease_scope_slot_entry(id)) ? slots : (struct write_set){0};
}

void write_set_add_effect(struct write_set *write_set, const struct effect *effect)
{
    struct kv_invalidation changes[INVALIDATIONS_MAX];
    if (effect->kind == EFFECT_DETACH) /* its descendants may have any origin slot */
        *write_set = (struct write_set){0};
    size_t count = invalidations_for_effect(effect, changes);
    for (size_t i = 0; i < count; i++)
        write_set_add(write_set, changes[i].id);
}

static bool has_any_of_slot(const struct lease_scope *scope, unsigned slot)
{
    for (uint32_t i = 0; i < scope->count; i++)
        if (id_slot(scope->entries[i]) == slot)
            return true;
    return false;
}

bool lease_scope_intersects(const struct lease_scope *scope, const struct write_set *write_set)
{
    if (!scope->bounded || !write_set->bounded)
        return !scope->bounded || scope->count > 0;
    for (unsigned i = 0; i < write_set->count; i++) {
        uint64_t entry = write_set->entries[i];
        if (entry == lease_scope_slot_entry(entry) ? has_any_of_slot(scope, id_slot(entry))
                                                   : lease_scope_has(scope, entry))
            return true;
    }
    return false;
}
