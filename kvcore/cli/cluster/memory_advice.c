/* Spreading a directory distributes its names, each with everything below it. That helps only if no name has a large
 * part of the data, so the advice descends into such subdirectories: it names data/cache if data has little else.
 */
#include "kvcore/cli/cluster/memory_advice.h"

#include "kvcore/base/check.h"
#include "kvcore/text/progress.h"
#include "kvcore/text/quote.h"

#include <stdlib.h>

enum {
    LARGE_PART = 5, /* a fifth of the cause is too much for one name */
    DIRS_MAX = 2 * LARGE_PART,
};

struct advice {
    const struct largest_entries *list;
    const struct spread_table *spreads;
    uint64_t part_bytes; /* the size of a large part */
    const struct sized_entry *dirs[DIRS_MAX];
    size_t dir_count;
};

/* --- the list --- */

void largest_entries_add(struct largest_entries *list, struct bytes key, uint64_t bytes)
{
    if (!key.len || (list->count == LARGEST_ENTRIES_MAX && bytes <= list->entries[list->count - 1].bytes))
        return;
    if (list->count == LARGEST_ENTRIES_MAX)
        free((void *)(uintptr_t)list->entries[--list->count].key.data);
    bool is_dir = key.data[key.len - 1] == '/';
    char *copy = malloc(key.len);
    CHECK(copy);
    memcpy(copy, key.data, key.len);
    size_t at = list->count++;
    for (; at && list->entries[at - 1].bytes < bytes; at--)
        list->entries[at] = list->entries[at - 1];
    list->entries[at] = (struct sized_entry){bytes_make(copy, key.len - is_dir), bytes, is_dir};
}

void largest_entries_close(struct largest_entries *list)
{
    while (list->count)
        free((void *)(uintptr_t)list->entries[--list->count].key.data);
}

/* --- choosing --- */

static bool is_below(const struct sized_entry *entry, const struct sized_entry *dir)
{
    return spread_contains(&(struct spread_dir){.key = dir->key}, entry->key);
}

static bool is_child(const struct sized_entry *entry, const struct sized_entry *dir)
{
    return is_below(entry, dir) && !memchr(entry->key.data + dir->key.len + 1, '/', entry->key.len - dir->key.len - 1);
}

/* Returns the bytes of an entry that share its slot, which excludes the spread directories in it. */
static uint64_t slot_bytes_of(const struct advice *advice, const struct sized_entry *entry)
{
    const struct spread_dir *dir = spread_by_key(advice->spreads, entry->key);
    const struct largest_entries *list = advice->list;
    uint64_t elsewhere = dir && dir->count > 1 ? entry->bytes : 0;
    for (const struct sized_entry *child = list->entries; dir && child < list->entries + list->count; child++)
        if (dir->count == 1 && is_child(child, entry))
            elsewhere += child->bytes - slot_bytes_of(advice, child);
    return elsewhere < entry->bytes ? entry->bytes - elsewhere : 0;
}

static const struct sized_entry *find_cause(const struct advice *advice, const struct slot_set *slots)
{
    const struct largest_entries *list = advice->list;
    const struct sized_entry *cause = NULL;
    for (const struct sized_entry *entry = list->entries; entry < list->entries + list->count; entry++)
        if (slot_set_has(slots, spread_key_slot(advice->spreads, entry->key)) &&
            (!cause || slot_bytes_of(advice, entry) > slot_bytes_of(advice, cause)))
            cause = entry;
    return cause;
}

/* Returns the file that is the cause or more than half of it, or NULL. */
static const struct sized_entry *find_huge_file(const struct advice *advice, const struct sized_entry *cause)
{
    const struct largest_entries *list = advice->list;
    for (const struct sized_entry *entry = list->entries; entry < list->entries + list->count; entry++)
        if (!entry->is_dir && (entry == cause || is_below(entry, cause)) &&
            entry->bytes > slot_bytes_of(advice, cause) / 2)
            return entry;
    return NULL;
}

static bool is_large_subdir(const struct advice *advice, const struct sized_entry *entry, const struct sized_entry *dir)
{
    return entry->is_dir && is_child(entry, dir) && entry->key.len <= SPREAD_KEY_BYTES_MAX &&
           slot_bytes_of(advice, entry) > advice->part_bytes;
}

/* Lists the directory unless its large subdirectories leave little in it, and then does the same for those. */
static void choose_dirs(struct advice *advice, const struct sized_entry *dir)
{
    const struct sized_entry *entries = advice->list->entries, *end = entries + advice->list->count;
    uint64_t in_subdirs = 0;
    for (const struct sized_entry *entry = entries; entry < end; entry++)
        in_subdirs += is_large_subdir(advice, entry, dir) ? slot_bytes_of(advice, entry) : 0;
    if ((!in_subdirs || slot_bytes_of(advice, dir) > in_subdirs + advice->part_bytes) && advice->dir_count < DIRS_MAX)
        advice->dirs[advice->dir_count++] = dir;
    for (const struct sized_entry *entry = entries; entry < end; entry++)
        if (is_large_subdir(advice, entry, dir))
            choose_dirs(advice, entry);
}

/* --- wording --- */

static void write_command(FILE *out, const struct advice *advice)
{
    fputs(advice->dirs[0]->key.data[0] == '-' ? "`kv cluster spread --" : "`kv cluster spread", out);
    for (size_t i = 0; i < advice->dir_count; i++) {
        struct bytes key = advice->dirs[i]->key;
        fputc(' ', out);
        if (quote_needed(key))
            quote_name(out, key);
        else
            fwrite(key.data, 1, key.len, out);
    }
    fputc('`', out);
}

uint64_t memory_advice_write(FILE *out, const struct largest_entries *list, const struct spread_table *spreads,
                             const struct slot_set *slots, uint64_t bytes_min)
{
    struct advice advice = {.list = list, .spreads = spreads};
    const struct sized_entry *cause = find_cause(&advice, slots), *file;
    uint64_t bytes = cause ? slot_bytes_of(&advice, cause) : 0;
    if (!bytes || bytes < bytes_min)
        return 0;
    if ((file = find_huge_file(&advice, cause))) {
        fputs("the file ", out);
        quote_name(out, file->key);
        fprintf(out,
                " holds %s, and a file cannot be spread: split it into several files, or raise the shard's limit with "
                "`kv config set --save maxmemory SIZE`",
                progress_size(file->bytes).text);
        return bytes;
    }
    advice.part_bytes = bytes / LARGE_PART;
    choose_dirs(&advice, cause);
    const struct sized_entry *named = advice.dir_count == 1 ? advice.dirs[0] : cause;
    fputs("the directory ", out);
    quote_name(out, named->key);
    fprintf(out, " holds about %s on one shard: ", progress_size(slot_bytes_of(&advice, named)).text);
    write_command(out, &advice);
    fputs(" distributes it over all shards", out);
    return bytes;
}
