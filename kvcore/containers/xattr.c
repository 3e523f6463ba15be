/* A list is a single allocation of consecutive entries in name order. Each entry is:
 *
 *   4 bytes           1 byte          name_len    value_len
 *   value_len         name_len        name        value
 *
 * The search is linear, because most inodes have only a few attributes. Setting an attribute builds a new list before
 * it frees the old one, so a failure changes nothing, and the new value may point into the old list. Removal closes the
 * gap in place and cannot fail.
 *
 * The limits allow tens of thousands of attributes, so a list of more than LIST_ENTRIES_MAX entries is split. The inode
 * then has an index: a sorted array of lists, which is binary-searched. An empty list is removed from the index.
 */
#include "kvcore/containers/xattr.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"

#include <malloc.h>

struct xattr_entry {
    uint32_t value_len;
    uint8_t name_len;
    char bytes[]; /* the name, then the value */
} __attribute__((packed));

struct xattrs {
    uint32_t len;         /* length of `entries` in bytes */
    uint32_t total_bytes; /* total length of the names and values, for XATTR_TOTAL_BYTES_MAX */
    char entries[];
};

enum { LIST_ENTRIES_MAX = 64 };

struct xattr_index {
    uint32_t zero; /* overlays xattrs.len, which is never 0, to identify an index */
    uint32_t total_bytes;
    size_t count;
    struct xattrs *lists[];
};

/* The cursor of xattrs_next combines a list's position in the index with an offset in that list. */
enum { OFFSET_BITS = 21 };
static_assert(SIZE_MAX >> OFFSET_BITS > XATTR_TOTAL_BYTES_MAX, "the list number fits in the cursor");
static_assert(XATTR_TOTAL_BYTES_MAX * (sizeof(struct xattr_entry) + 1) < 1 << OFFSET_BITS,
              "the offset fits in the cursor, even with one-byte names");

static_assert(XATTR_NAME_BYTES_MAX <= UINT8_MAX, "a name's length fits in one byte");

static const struct xattr_entry *entry_at(const struct xattrs *xattrs, size_t at)
{
    return (const struct xattr_entry *)(xattrs->entries + at);
}

static struct bytes entry_name(const struct xattr_entry *entry) { return bytes_make(entry->bytes, entry->name_len); }

static struct bytes entry_value(const struct xattr_entry *entry)
{
    return bytes_make(entry->bytes + entry->name_len, entry->value_len);
}

static size_t payload_bytes(const struct xattr_entry *entry) { return (size_t)entry->name_len + entry->value_len; }
static size_t entry_bytes(const struct xattr_entry *entry) { return sizeof *entry + payload_bytes(entry); }

/* Stores the offset at which the name is, or would be inserted, in *ret_at. Returns whether the name exists. */
static bool find(const struct xattrs *xattrs, struct bytes name, size_t *ret_at)
{
    int order = 1;
    size_t at = 0;
    while (xattrs && at < xattrs->len) {
        order = bytes_compare(name, entry_name(entry_at(xattrs, at)));
        if (order <= 0)
            break;
        at += entry_bytes(entry_at(xattrs, at));
    }
    *ret_at = at;
    return order == 0;
}

static char *append(char *to, const void *data, size_t len)
{
    if (len)
        memcpy(to, data, len);
    return to + len;
}

/* --- one list --- */

static bool list_get(const struct xattrs *xattrs, struct bytes name, struct bytes *ret_value)
{
    size_t at;
    if (!find(xattrs, name, &at))
        return false;
    *ret_value = entry_value(entry_at(xattrs, at));
    return true;
}

/* `other_bytes` is the total length of the names and values in the index's other lists. */
static int list_set(struct xattrs **xattrs, struct mem *mem, struct bytes name, struct bytes value, size_t other_bytes)
{
    CHECK(name.len > 0 && name.len <= XATTR_NAME_BYTES_MAX && value.len <= XATTR_VALUE_BYTES_MAX);
    struct xattrs *old = *xattrs;
    size_t at, len = old ? old->len : 0, total_bytes = old ? old->total_bytes : 0, replaced = 0;
    if (find(old, name, &at)) {
        replaced = entry_bytes(entry_at(old, at));
        total_bytes -= payload_bytes(entry_at(old, at));
    }
    total_bytes += name.len + value.len;
    if (other_bytes + total_bytes > XATTR_TOTAL_BYTES_MAX)
        return -ENOSPC;

    struct xattr_entry entry = {.value_len = (uint32_t)value.len, .name_len = (uint8_t)name.len};
    size_t new_len = len - replaced + entry_bytes(&entry);
    struct xattrs *new_list = mem_alloc(mem, sizeof *new_list + new_len);
    if (!new_list)
        return -ENOMEM;
    *new_list = (struct xattrs){.len = (uint32_t)new_len, .total_bytes = (uint32_t)total_bytes};
    char *to = new_list->entries;
    if (old)
        to = append(to, old->entries, at);
    to = append(to, &entry, sizeof entry);
    to = append(to, name.data, name.len);
    to = append(to, value.data, value.len);
    if (old)
        append(to, old->entries + at + replaced, len - at - replaced);
    mem_free(mem, old);
    *xattrs = new_list;
    return 0;
}

static int list_remove(struct xattrs **xattrs, struct mem *mem, struct bytes name)
{
    struct xattrs *list = *xattrs;
    size_t at;
    if (!find(list, name, &at))
        return -ENODATA;
    size_t removed_bytes = entry_bytes(entry_at(list, at));
    if (removed_bytes == list->len) {
        mem_free(mem, list);
        *xattrs = NULL;
        return 0;
    }
    list->total_bytes -= (uint32_t)payload_bytes(entry_at(list, at));
    list->len -= (uint32_t)removed_bytes;
    memmove(list->entries + at, list->entries + at + removed_bytes, list->len - at);
    struct xattrs *shrunk = mem_realloc(mem, list, sizeof *list + list->len);
    if (shrunk) /* if shrinking fails, the list keeps its larger allocation */
        *xattrs = shrunk;
    return 0;
}

/* Returns a new list with the entries between two offsets, or NULL if out of memory. */
static struct xattrs *list_slice(const struct xattrs *list, struct mem *mem, size_t from, size_t to)
{
    struct xattrs *slice = mem_alloc(mem, sizeof *slice + to - from);
    if (!slice)
        return NULL;
    *slice = (struct xattrs){.len = (uint32_t)(to - from)};
    memcpy(slice->entries, list->entries + from, to - from);
    for (size_t at = from; at < to; at += entry_bytes(entry_at(list, at)))
        slice->total_bytes += (uint32_t)payload_bytes(entry_at(list, at));
    return slice;
}

/* Returns the offset at which to split the list, or 0 if it is short enough. */
static size_t list_split_offset(const struct xattrs *list)
{
    size_t middle = 0, count = 0;
    for (size_t at = 0; at < list->len; at += entry_bytes(entry_at(list, at)))
        if (count++ == LIST_ENTRIES_MAX / 2)
            middle = at;
    return count > LIST_ENTRIES_MAX ? middle : 0;
}

/* --- the index --- */

/* Returns the index, or NULL if the attributes are a single list. */
static struct xattr_index *index_of(const struct xattrs *xattrs)
{
    return xattrs && xattrs->len == 0 ? (struct xattr_index *)(uintptr_t)xattrs : NULL;
}

/* Returns the position of the list in which `name` belongs. */
static size_t index_find(const struct xattr_index *index, struct bytes name)
{
    size_t low = 0, high = index->count;
    while (high - low > 1) {
        size_t middle = low + (high - low) / 2;
        if (bytes_compare(name, entry_name(entry_at(index->lists[middle], 0))) < 0)
            high = middle;
        else
            low = middle;
    }
    return low;
}

/* Splits a list that has become too long. If out of memory, leaves it unsplit, which only slows down searches. */
static void split_if_long(struct xattrs **xattrs, struct mem *mem, size_t number)
{
    struct xattr_index *index = index_of(*xattrs);
    struct xattrs *list = index ? index->lists[number] : *xattrs;
    size_t middle = list_split_offset(list), count = index ? index->count : 1;
    if (!middle)
        return;
    struct xattrs *low = list_slice(list, mem, 0, middle), *high = list_slice(list, mem, middle, list->len);
    size_t bytes = sizeof *index + (count + 1) * sizeof *index->lists;
    struct xattr_index *grown = !low || !high ? NULL : index ? mem_realloc(mem, index, bytes) : mem_alloc(mem, bytes);
    if (!grown) {
        mem_free(mem, low);
        mem_free(mem, high);
        return;
    }
    if (!index)
        *grown = (struct xattr_index){.total_bytes = list->total_bytes};
    memmove(&grown->lists[number + 2], &grown->lists[number + 1], (count - number - 1) * sizeof *grown->lists);
    grown->lists[number] = low;
    grown->lists[number + 1] = high;
    grown->count = count + 1;
    mem_free(mem, list);
    *xattrs = (struct xattrs *)grown;
}

/* --- public --- */

size_t xattrs_memory_bytes(const struct xattrs *xattrs)
{
    const struct xattr_index *index = index_of(xattrs);
    size_t bytes = malloc_usable_size((void *)(uintptr_t)xattrs);
    for (size_t i = 0; index && i < index->count; i++)
        bytes += malloc_usable_size(index->lists[i]);
    return bytes;
}

size_t xattrs_total_bytes(const struct xattrs *xattrs)
{
    return index_of(xattrs) ? index_of(xattrs)->total_bytes : xattrs ? xattrs->total_bytes : 0;
}

void xattrs_free(struct xattrs *xattrs, struct mem *mem)
{
    const struct xattr_index *index = index_of(xattrs);
    for (size_t i = 0; index && i < index->count; i++)
        mem_free(mem, index->lists[i]);
    mem_free(mem, xattrs);
}

bool xattrs_get(const struct xattrs *xattrs, struct bytes name, struct bytes *ret_value)
{
    const struct xattr_index *index = index_of(xattrs);
    return list_get(index ? index->lists[index_find(index, name)] : xattrs, name, ret_value);
}

int xattrs_set(struct xattrs **xattrs, struct mem *mem, struct bytes name, struct bytes value)
{
    struct xattr_index *index = index_of(*xattrs);
    size_t number = index ? index_find(index, name) : 0;
    struct xattrs **list = index ? &index->lists[number] : xattrs;
    uint32_t other_bytes = index ? index->total_bytes - (*list)->total_bytes : 0;
    int rc = list_set(list, mem, name, value, other_bytes);
    if (rc < 0)
        return rc;
    if (index)
        index->total_bytes = other_bytes + (*list)->total_bytes;
    split_if_long(xattrs, mem, number);
    return 0;
}

int xattrs_remove(struct xattrs **xattrs, struct mem *mem, struct bytes name)
{
    struct xattr_index *index = index_of(*xattrs);
    if (!index)
        return list_remove(xattrs, mem, name);
    size_t number = index_find(index, name);
    struct xattrs **list = &index->lists[number];
    uint32_t other_bytes = index->total_bytes - (*list)->total_bytes;
    int rc = list_remove(list, mem, name);
    index->total_bytes = other_bytes + (*list ? (*list)->total_bytes : 0);
    if (!*list)
        memmove(list, list + 1, (--index->count - number) * sizeof *list);
    if (index->count == 1) {
        *xattrs = index->lists[0];
        mem_free(mem, index);
    }
    return rc;
}

bool xattrs_next(const struct xattrs *xattrs, size_t *at, struct bytes *ret_name, struct bytes *ret_value)
{
    const struct xattr_index *index = index_of(xattrs);
    size_t number = *at >> OFFSET_BITS, offset = *at - (number << OFFSET_BITS);
    if (!xattrs || number >= (index ? index->count : 1))
        return false;
    const struct xattrs *list = index ? index->lists[number] : xattrs;
    const struct xattr_entry *entry = entry_at(list, offset);
    *ret_name = entry_name(entry);
    *ret_value = entry_value(entry);
    *at = offset + entry_bytes(entry) < list->len ? *at + entry_bytes(entry) : (number + 1) << OFFSET_BITS;
    return true;
}
