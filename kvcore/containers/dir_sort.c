/* Names are scattered in memory, so a comparison sort of a million dentries would take two cache misses per comparison.
 * This sort instead reads each name once, front to back, with prefetching. It skips the prefix common to all names,
 * stores the next 8 bytes as an integer key beside the pointer, and sorts the keys with an LSD radix sort that reads no
 * names. Names with equal keys are sorted recursively by their next 8 bytes. Short lists use insertion sort.
 *
 * A name that ends within the 8 bytes is padded with zeros. Names contain no NUL, so it sorts before any name that it
 * is a prefix of.
 */
#include "kvcore/containers/dir_sort.h"

#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/containers/dentry.h"

#include <endian.h>
#include <stdint.h>

struct sort_item {
    uint64_t key;
    struct dentry *dentry;
};

enum { INSERTION_SORT_MAX = 24, PREFETCH_DISTANCE = 12, KEY_BYTES = 8 };

static void prefetch_name(const struct sort_item *items, size_t at, size_t count)
{
    if (at + PREFETCH_DISTANCE < count)
        __builtin_prefetch(items[at + PREFETCH_DISTANCE].dentry->name);
}

static void insertion_sort(struct sort_item *items, size_t count)
{
    for (size_t i = 1; i < count; i++) {
        struct sort_item item = items[i];
        size_t at = i;
        for (; at > 0 && bytes_compare(dentry_name(items[at - 1].dentry), dentry_name(item.dentry)) > 0; at--)
            items[at] = items[at - 1];
        items[at] = item;
    }
}

/* Returns the length of the prefix common to all names, which is known to be at least `depth`. */
static size_t common_prefix_bytes(const struct sort_item *items, size_t count, size_t depth)
{
    struct bytes first = dentry_name(items[0].dentry);
    size_t common = first.len;
    for (size_t i = 1; i < count && common > depth; i++) {
        prefetch_name(items, i, count);
        struct bytes name = dentry_name(items[i].dentry);
        size_t end = name.len < common ? name.len : common;
        if (end == common && memcmp(name.data + depth, first.data + depth, end - depth) == 0)
            continue;
        for (common = depth; common < end && name.data[common] == first.data[common];)
            common++;
    }
    return common;
}

static uint64_t key_at(struct bytes name, size_t depth)
{
    uint64_t key = 0;
    size_t len = name.len > depth ? name.len - depth : 0;
    memcpy(&key, name.data + depth, len < KEY_BYTES ? len : KEY_BYTES);
    return be64toh(key);
}

static void set_keys(struct sort_item *items, size_t count, size_t depth)
{
    for (size_t i = 0; i < count; i++) {
        prefetch_name(items, i, count);
        items[i].key = key_at(dentry_name(items[i].dentry), depth);
    }
}

static unsigned digit_of(uint64_t key, unsigned digit) { return key >> 8 * digit & 0xff; }

/* Sorts `items` by their integer keys. */
static void sort_by_key(struct sort_item *items, struct sort_item *scratch, size_t count)
{
    size_t sums[KEY_BYTES][256] = {{0}};
    struct sort_item *from = items, *to = scratch;
    for (size_t i = 0; i < count; i++)
        for (unsigned digit = 0; digit < KEY_BYTES; digit++)
            sums[digit][digit_of(items[i].key, digit)]++;
    for (unsigned digit = 0; digit < KEY_BYTES; digit++) {
        size_t *sum = sums[digit], before = 0;
        if (sum[digit_of(from[0].key, digit)] == count)
            continue;
        for (unsigned value = 0; value < 256; value++) {
            size_t here = sum[value];
            sum[value] = before;
            before += here;
        }
        for (size_t i = 0; i < count; i++)
            to[sum[digit_of(from[i].key, digit)]++] = from[i];
        struct sort_item *swap = from;
        from = to;
        to = swap;
    }
    if (from != items)
        memcpy(items, from, count * sizeof *items);
}

/* Sorts names that share their first `depth` bytes. The recursion depth is at most NAME_BYTES_MAX / KEY_BYTES. */
static void sort_from(struct sort_item *items, struct sort_item *scratch, size_t count, size_t depth)
{
    if (count <= INSERTION_SORT_MAX) {
        insertion_sort(items, count);
        return;
    }
    depth = common_prefix_bytes(items, count, depth);
    set_keys(items, count, depth);
    sort_by_key(items, scratch, count);
    for (size_t from = 0, to; from < count; from = to) {
        for (to = from + 1; to < count && items[to].key == items[from].key;)
            to++;
        if (to - from > 1)
            sort_from(items + from, scratch, to - from, depth + KEY_BYTES);
    }
}

int dir_sort(struct mem *mem, struct dentry **list, size_t count)
{
    struct sort_item *items = mem_alloc(mem, (2 * count + 1) * sizeof *items);
    if (!items)
        return -ENOMEM;
    for (size_t i = 0; i < count; i++)
        items[i] = (struct sort_item){0, list[i]};
    sort_from(items, items + count, count, 0);
    for (size_t i = 0; i < count; i++)
        list[i] = items[i].dentry;
    mem_free(mem, items);
    return 0;
}
