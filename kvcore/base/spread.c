#include "kvcore/base/spread.h"

#include "kvcore/base/check.h"
#include "kvcore/base/id.h"

#include <errno.h>
#include <stdlib.h>

const struct spread_dir spread_root = {{"", 0}, ROOT_ID, 0, SLOTS};

static void free_key(const struct spread_dir *dir) { free((void *)(uintptr_t)dir->key.data); }

void spread_table_close(struct spread_table *table)
{
    for (uint32_t i = 0; i < table->count; i++)
        free_key(&table->dirs[i]);
    table->count = 0;
}

static bool is_name(struct bytes name)
{
    return name.len && name.len <= NAME_BYTES_MAX && !memchr(name.data, 0, name.len) &&
           !bytes_equal(name, bytes_of(".")) && !bytes_equal(name, bytes_of(".."));
}

static int check_new(const struct spread_table *table, const struct spread_dir *dir)
{
    struct bytes name;
    if (!dir->key.len || dir->key.len > SPREAD_KEY_BYTES_MAX || dir->id <= ROOT_ID || id_slot(dir->id) >= SLOTS ||
        !dir->count || dir->first >= SLOTS || dir->count > SLOTS - dir->first)
        return -EINVAL;
    spread_above(table, dir->key, &name);
    if (memchr(name.data, '/', name.len))
        return -ENOENT;
    if (!is_name(name))
        return -EINVAL;
    return spread_by_key(table, dir->key) == spread_by_id(table, dir->id) ? 0 : -EEXIST;
}

int spread_table_put(struct spread_table *table, const struct spread_dir *dir)
{
    int rc = check_new(table, dir);
    if (rc < 0)
        return rc;
    uint32_t at = 0;
    while (at < table->count && bytes_compare(table->dirs[at].key, dir->key) < 0)
        at++;
    struct spread_dir *entry = &table->dirs[at];
    if (at == table->count || entry->id != dir->id) {
        if (table->count == SPREAD_DIRS_MAX)
            return -ENOSPC;
        char *key = strndup(dir->key.data, dir->key.len);
        if (!key)
            return -ENOMEM;
        memmove(entry + 1, entry, (table->count++ - at) * sizeof *entry);
        entry->key = bytes_make(key, dir->key.len);
    }
    *entry = (struct spread_dir){entry->key, dir->id, dir->first, dir->count};
    return 0;
}

void spread_table_remove(struct spread_table *table, const struct spread_dir *dir)
{
    size_t at = (size_t)(dir - table->dirs);
    CHECK(at < table->count && !spread_has_nested(table, dir));
    free_key(dir);
    memmove(&table->dirs[at], &table->dirs[at + 1], (--table->count - at) * sizeof *dir);
}

bool spread_table_equal(const struct spread_table *a, const struct spread_table *b)
{
    for (uint32_t i = 0; i < a->count && i < b->count; i++) {
        const struct spread_dir *one = &a->dirs[i], *other = &b->dirs[i];
        if (one->id != other->id || one->first != other->first || one->count != other->count ||
            !bytes_equal(one->key, other->key))
            return false;
    }
    return a->count == b->count;
}

const struct spread_dir *spread_by_key(const struct spread_table *table, struct bytes key)
{
    for (uint32_t i = 0; i < table->count; i++)
        if (bytes_equal(table->dirs[i].key, key))
            return &table->dirs[i];
    return key.len ? NULL : &spread_root;
}

const struct spread_dir *spread_by_id(const struct spread_table *table, uint64_t id)
{
    for (uint32_t i = 0; i < table->count; i++)
        if (table->dirs[i].id == id)
            return &table->dirs[i];
    return id == ROOT_ID ? &spread_root : NULL;
}

const struct spread_dir *spread_by_name(const struct spread_table *table, uint64_t parent, struct bytes name)
{
    const struct spread_dir *above = spread_by_id(table, parent);
    if (!above || !name.len || memchr(name.data, '/', name.len))
        return NULL;
    size_t at = above->key.len ? above->key.len + 1 : 0;
    for (uint32_t i = 0; i < table->count; i++) {
        struct bytes key = table->dirs[i].key;
        if (key.len == at + name.len && memcmp(key.data + at, name.data, name.len) == 0 && spread_contains(above, key))
            return &table->dirs[i];
    }
    return NULL;
}

bool spread_contains(const struct spread_dir *dir, struct bytes key)
{
    size_t len = dir->key.len;
    return key.len > len && (!len || (key.data[len] == '/' && memcmp(key.data, dir->key.data, len) == 0));
}

const struct spread_dir *spread_above(const struct spread_table *table, struct bytes key, struct bytes *ret_rest)
{
    for (uint32_t i = table->count; i--;) { /* of two prefixes, the longer one is sorted later */
        const struct spread_dir *dir = &table->dirs[i];
        if (spread_contains(dir, key)) {
            *ret_rest = bytes_make(key.data + dir->key.len + 1, key.len - dir->key.len - 1);
            return dir;
        }
    }
    *ret_rest = key;
    return &spread_root;
}

bool spread_has_nested(const struct spread_table *table, const struct spread_dir *dir)
{
    for (uint32_t i = 0; i < table->count; i++)
        if (spread_contains(dir, table->dirs[i].key))
            return true;
    return false;
}

static void add_range(struct slot_set *slots, const struct spread_dir *dir)
{
    for (unsigned slot = dir->first, end = slot + dir->count; slot < end;) {
        bool is_word = slot % 64 == 0 && end - slot >= 64;
        slots->words[slot / 64] |= is_word ? UINT64_MAX : 1ull << slot % 64;
        slot += is_word ? 64 : 1;
    }
}

void spread_subtree_slots(const struct spread_table *table, const struct spread_dir *dir, struct slot_set *ret_slots)
{
    *ret_slots = (struct slot_set){0};
    slot_set_add(ret_slots, spread_key_slot(table, dir->key));
    add_range(ret_slots, dir);
    for (uint32_t i = 0; i < table->count; i++)
        if (spread_contains(dir, table->dirs[i].key))
            add_range(ret_slots, &table->dirs[i]);
}
