/* Spread directories: directories whose names have hash slots of their own, and so lie on several shards. No I/O.
 *
 * The slot of DIRECTORY/NAME/... is `first + key_slot(NAME) % count`, by the longest spread directory that is a proper
 * prefix of the key. The root is the spread directory whose range is all slots, and the lookups here return it like any
 * other. A directory's own name has a slot of its parent's range.
 *
 * The table is part of the slot map (slot_map.h). Invariants: it is sorted by key, so a directory comes before those
 * below it; keys and ids are unique; the parent of each directory is the root or in the table.
 */
#ifndef KV_BASE_SPREAD_H
#define KV_BASE_SPREAD_H

#include "kvcore/base/limits.h"
#include "kvcore/base/slot.h"

struct spread_dir {
    struct bytes key; /* owned by the table, and followed by a NUL */
    uint64_t id;
    uint32_t first, count; /* its range of slots; a mere ancestor of a spread directory has one slot */
};

/* A zeroed struct is an empty table. The root is not stored. */
struct spread_table {
    uint32_t count;
    struct spread_dir dirs[SPREAD_DIRS_MAX];
};

extern const struct spread_dir spread_root;

void spread_table_close(struct spread_table *table);
/* Adds a directory, or changes the range of one that has this key and id. Copies the key. Returns -EINVAL if the key,
 * the id or the range is invalid; -ENOENT if the parent is not in the table; -EEXIST if the table has only the key or
 * only the id; -ENOSPC if it is full; or -ENOMEM. */
int spread_table_put(struct spread_table *table, const struct spread_dir *dir);
/* Removes an element of the table, which must have no other below it. */
void spread_table_remove(struct spread_table *table, const struct spread_dir *dir);
bool spread_table_equal(const struct spread_table *a, const struct spread_table *b);

/* Return the spread directory with this key, with this id, or with this name in the directory `parent`; or NULL. The
 * result is borrowed until the table changes. */
const struct spread_dir *spread_by_key(const struct spread_table *table, struct bytes key);
const struct spread_dir *spread_by_id(const struct spread_table *table, uint64_t id);
const struct spread_dir *spread_by_name(const struct spread_table *table, uint64_t parent, struct bytes name);

/* Returns the nearest spread directory above a key, which is the root if there is no other. Sets *ret_rest to the key
 * relative to that directory. */
const struct spread_dir *spread_above(const struct spread_table *table, struct bytes key, struct bytes *ret_rest);

/* Returns whether `key` is below the directory, at any depth. */
bool spread_contains(const struct spread_dir *dir, struct bytes key);
/* Returns whether the table has a directory below this one. */
bool spread_has_nested(const struct spread_table *table, const struct spread_dir *dir);

/* Returns the slot of a name in a spread directory. Ignores any components after the first. */
static inline unsigned spread_name_slot(const struct spread_dir *dir, struct bytes name)
{
    unsigned slot = key_slot(name);
    return dir->count == SLOTS ? slot : dir->first + slot % dir->count;
}

/* Returns the slot of a key. */
static inline unsigned spread_key_slot(const struct spread_table *table, struct bytes key)
{
    if (!table->count)
        return key_slot(key);
    const struct spread_dir *dir = spread_above(table, key, &key);
    return spread_name_slot(dir, key);
}

/* Returns the slot of the Redis key with this path. It differs from the slot of the path only for a spread directory,
 * whose value file has a slot like any other of its names. */
static inline unsigned spread_value_slot(const struct spread_table *table, struct bytes path)
{
    const struct spread_dir *dir = table->count && path.len ? spread_by_key(table, path) : NULL;
    return dir ? spread_name_slot(dir, bytes_of(RESP_VALUE_NAME)) : spread_key_slot(table, path);
}

/* Collects the slots of the directory's own name and of all keys below it, nested ranges included. A shard has a copy
 * of the directory if it owns one of them. */
void spread_subtree_slots(const struct spread_table *table, const struct spread_dir *dir, struct slot_set *ret_slots);

#endif
