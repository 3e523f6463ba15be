#include "fsd/cache/lookup_counts.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/hash_table.h"

#include <assert.h>
#include <stdlib.h>

enum { CAPACITY_MIN = 64 };

static_assert(sizeof(struct inode_slot) == 24, "as lookup_counts.h says");

static struct hash_table table_of(const struct inodes *inodes) { return HASH_TABLE(inodes->slots, inodes->capacity); }

static struct inode_slot *find(const struct inodes *inodes, uint64_t id)
{
    return hash_table_find(table_of(inodes), id);
}

static int resize(struct inodes *inodes, size_t capacity)
{
    struct inodes resized = *inodes;
    resized.slots = calloc(capacity, sizeof *resized.slots);
    resized.capacity = capacity;
    if (!resized.slots)
        return -ENOMEM;
    hash_table_rehash(table_of(&resized), table_of(inodes));
    struct inode_slot *old = inodes->slots;
    *inodes = resized; /* before free: if kvfs is stopped here, the guard reads this table */
    free(old);
    return 0;
}

static void take_out(struct inodes *inodes, struct inode_slot *slot)
{
    hash_table_remove(table_of(inodes), slot);
    inodes->count--;
    if (inodes->capacity > CAPACITY_MIN && inodes->count < inodes->capacity / 8)
        (void)resize(inodes, inodes->capacity / 2); /* without memory the table stays as large as it is */
}

void inodes_close(struct inodes *inodes)
{
    free(inodes->slots);
    *inodes = (struct inodes){0};
}

int inodes_add(struct inodes *inodes, uint64_t id)
{
    CHECK(id);
    struct inode_slot *slot = find(inodes, id);
    if (!slot) {
        if (inodes->count + 1 > inodes->capacity / 4 * 3) {
            int rc = resize(inodes, inodes->capacity ? inodes->capacity * 2 : CAPACITY_MIN);
            if (rc < 0)
                return rc;
        }
        slot = hash_table_probe(table_of(inodes), id);
        *slot = (struct inode_slot){.id = id};
        inodes->count++;
    }
    slot->lookups++;
    return 0;
}

bool inodes_forget(struct inodes *inodes, uint64_t id, uint64_t lookups)
{
    struct inode_slot *slot = find(inodes, id);
    if (!slot)
        return false;
    if (slot->lookups > lookups) {
        slot->lookups -= lookups; /* the kernel was told of the id again meanwhile, and has a new inode for it */
        slot->watched = 0;
        return false;
    }
    bool held = slot->held;
    take_out(inodes, slot);
    return held;
}

bool inodes_hold(struct inodes *inodes, uint64_t id)
{
    struct inode_slot *slot = find(inodes, id);
    if (!slot || slot->held)
        return false;
    slot->held = 1;
    return true;
}

bool inodes_is_held(const struct inodes *inodes, uint64_t id)
{
    const struct inode_slot *slot = find(inodes, id);
    return slot && slot->held;
}

bool inodes_let_go(struct inodes *inodes, uint64_t id)
{
    struct inode_slot *slot = find(inodes, id);
    bool held = slot && slot->held;
    if (held)
        slot->held = 0;
    return held;
}

void inodes_mark_watched(struct inodes *inodes, uint64_t id)
{
    struct inode_slot *slot = find(inodes, id);
    if (slot)
        slot->watched = 1;
}

bool inodes_is_watched(const struct inodes *inodes, uint64_t id)
{
    const struct inode_slot *slot = find(inodes, id);
    return slot && slot->watched;
}

void inodes_set_paged(struct inodes *inodes, uint64_t id, uint32_t minute)
{
    struct inode_slot *slot = find(inodes, id);
    if (slot)
        slot->paged = minute & 0xffffff;
}

uint32_t inodes_paged(const struct inodes *inodes, uint64_t id)
{
    const struct inode_slot *slot = find(inodes, id);
    return slot ? slot->paged : 0;
}

struct kernel_attr *inodes_attr(struct inodes *inodes, uint64_t id)
{
    struct inode_slot *slot = id == 1 ? NULL : find(inodes, id);
    return id == 1 ? &inodes->root : slot ? &slot->attr : NULL;
}

uint64_t inodes_lookups(const struct inodes *inodes, uint64_t id)
{
    const struct inode_slot *slot = find(inodes, id);
    return slot ? slot->lookups : 0;
}
