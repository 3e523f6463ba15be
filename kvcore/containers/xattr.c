/* The list is one allocation with the entries one after the other, in name order. Each entry is
 *
 *   4 bytes           1 byte          name_len    value_len
 *   value_len         name_len        name        value
 *
 * A search walks from the front, since most nodes have only a handful of attributes. A change that adds
 * bytes builds a new list and then drops the old one, so a failure leaves everything as it was and the value may be
 * borrowed from the list itself. A removal closes the gap in place and therefore cannot fail.
 *
 * The limits allow tens of thousands of attributes. So a list of more than LIST_ENTRIES_MAX is split, and the node gets
 * an INDEX: an array of lists in name order, for a binary search. A list that becomes empty leaves the index.
 */
#include "kvcore/containers/xattr.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"

struct entry {
    uint32_t value_len;
    uint8_t name_len;
    char bytes[]; /* the name, then the value */
} __attribute__((packed));

struct xattrs {
    uint32_t len;         /* bytes of `entries` */
    uint32_t total_bytes; /* names and values in it, for XATTR_TOTAL_BYTES_MAX */
    char entries[];
};

enum { LIST_ENTRIES_MAX = 64 };

struct index {
    uint32_t zero; /* in the place of xattrs.len, which is never 0 */
    uint32_t total_bytes;
    size_t count;
    struct xattrs *lists[];
};

/* The position of xattrs_next: the list's number in the index, and the offset in that list. */
enum { OFFSET_BITS = 21 };
static_assert(SIZE_MAX >> OFFSET_BITS > XATTR_TOTAL_BYTES_MAX, "room for the number");
static_assert(XATTR_TOTAL_BYTES_MAX * (sizeof(struct entry) + 1) < 1 << OFFSET_BITS, "also with names of one byte");

static_assert(XATTR_NAME_BYTES_MAX <= UINT8_MAX, "a name's length fits its byte");

static const struct entry *entry_at(const struct xattrs *xattrs, size_t at)
{
    return (const struct entry *)(xattrs->entries + at);
}

static struct bytes entry_name(const struct entry *entry) { return bytes_make(entry->bytes, entry->name_len); }

static struct bytes entry_value(const struct entry *entry)
{
    return bytes_make(entry->bytes + entry->name_len, entry->value_len);
}

static size_t payload_bytes(const struct entry *entry) { return (size_t)entry->name_len + entry->value_len; }
static size_t entry_bytes(const struct entry *entry) { return sizeof *entry + payload_bytes(entry); }

/* Finds the entry with this name, or the place where it belongs. True: the entry exists. */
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

/* `other_bytes`: names and values in the other lists of the index. */
static int list_set(struct xattrs **xattrs, struct mem *mem, struct bytes name, struct bytes value, size_t other_bytes)
{
    CHECK(name.len > 0 && name.len <= XATTR_NAME_BYTES_MAX && value.len <= XATTR_VALUE_BYTES_MAX);
    struct xattrs *was = *xattrs;
    size_t at, len = was ? was->len : 0, total_bytes = was ? was->total_bytes : 0, replaced = 0;
    if (find(was, name, &at)) {
        replaced = entry_bytes(entry_at(was, at));
        total_bytes -= payload_bytes(entry_at(was, at));
    }
    total_bytes += name.len + value.len;
    if (other_bytes + total_bytes > XATTR_TOTAL_BYTES_MAX)
        return -ENOSPC;

    struct entry entry = {.value_len = (uint32_t)value.len, .name_len = (uint8_t)name.len};
    size_t now_len = len - replaced + entry_bytes(&entry);
    struct xattrs *now = mem_alloc(mem, sizeof *now + now_len);
    if (!now)
        return -ENOMEM;
    *now = (struct xattrs){.len = (uint32_t)now_len, .total_bytes = (uint32_t)total_bytes};
    char *to = now->entries;
    if (was)
        to = append(to, was->entries, at);
    to = append(to, &entry, sizeof entry);
    to = append(to, name.data, name.len);
    to = append(to, value.data, value.len);
    if (was)
        append(to, was->entries + at + replaced, len - at - replaced);
    mem_free(mem, was);
    *xattrs = now;
    return 0;
}

static int list_remove(struct xattrs **xattrs, struct mem *mem, struct bytes name)
{
    struct xattrs *list = *xattrs;
    size_t at;
    if (!find(list, name, &at))
        return -ENODATA;
    size_t gone = entry_bytes(entry_at(list, at));
    if (gone == list->len) {
        mem_free(mem, list);
        *xattrs = NULL;
        return 0;
    }
    list->total_bytes -= (uint32_t)payload_bytes(entry_at(list, at));
    list->len -= (uint32_t)gone;
    memmove(list->entries + at, list->entries + at + gone, list->len - at);
    struct xattrs *shrunk = mem_realloc(mem, list, sizeof *list + list->len);
    if (shrunk) /* if that fails, the list stays in its old, too large block */
        *xattrs = shrunk;
    return 0;
}

/* A copy of the entries between two offsets. NULL: out of memory. */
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

/* The offset at which a list has to be split. 0: it is short enough. */
static size_t list_split_offset(const struct xattrs *list)
{
    size_t middle = 0, count = 0;
    for (size_t at = 0; at < list->len; at += entry_bytes(entry_at(list, at)))
        if (count++ == LIST_ENTRIES_MAX / 2)
            middle = at;
    return count > LIST_ENTRIES_MAX ? middle : 0;
}

/* --- the index --- */

/* NULL: the attributes are one list. */
static struct index *index_of(const struct xattrs *xattrs)
{
    return xattrs && xattrs->len == 0 ? (struct index *)(uintptr_t)xattrs : NULL;
}

/* The number of the list that has this name, or would get it. */
static size_t index_find(const struct index *index, struct bytes name)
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

/* Splits a list that has become too long. Without memory for that it stays long, which only costs time. */
static void split_if_long(struct xattrs **xattrs, struct mem *mem, size_t number)
{
    struct index *index = index_of(*xattrs);
    struct xattrs *list = index ? index->lists[number] : *xattrs;
    size_t middle = list_split_offset(list), count = index ? index->count : 1;
    if (!middle)
        return;
    struct xattrs *low = list_slice(list, mem, 0, middle), *high = list_slice(list, mem, middle, list->len);
    size_t bytes = sizeof *index + (count + 1) * sizeof *index->lists;
    struct index *grown = !low || !high ? NULL : index ? mem_realloc(mem, index, bytes) : mem_alloc(mem, bytes);
    if (!grown) {
        mem_free(mem, low);
        mem_free(mem, high);
        return;
    }
    if (!index)
        *grown = (struct index){.total_bytes = list->total_bytes};
    memmove(&grown->lists[number + 2], &grown->lists[number + 1], (count - number - 1) * sizeof *grown->lists);
    grown->lists[number] = low;
    grown->lists[number + 1] = high;
    grown->count = count + 1;
    mem_free(mem, list);
    *xattrs = (struct xattrs *)grown;
}

/* --- public --- */

void xattrs_free(struct xattrs *xattrs, struct mem *mem)
{
    const struct index *index = index_of(xattrs);
    for (size_t i = 0; index && i < index->count; i++)
        mem_free(mem, index->lists[i]);
    mem_free(mem, xattrs);
}

bool xattrs_get(const struct xattrs *xattrs, struct bytes name, struct bytes *ret_value)
{
    const struct index *index = index_of(xattrs);
    return list_get(index ? index->lists[index_find(index, name)] : xattrs, name, ret_value);
}

int xattrs_set(struct xattrs **xattrs, struct mem *mem, struct bytes name, struct bytes value)
{
    struct index *index = index_of(*xattrs);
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
    struct index *index = index_of(*xattrs);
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
    const struct index *index = index_of(xattrs);
    size_t number = *at >> OFFSET_BITS, offset = *at - (number << OFFSET_BITS);
    if (!xattrs || number >= (index ? index->count : 1))
        return false;
    const struct xattrs *list = index ? index->lists[number] : xattrs;
    const struct entry *entry = entry_at(list, offset);
    *ret_name = entry_name(entry);
    *ret_value = entry_value(entry);
    *at = offset + entry_bytes(entry) < list->len ? *at + entry_bytes(entry) : (number + 1) << OFFSET_BITS;
    return true;
}
