#include "kvcore/cli/copy/archive_xattrs.h"

#include "kvcore/base/check.h"
#include "kvcore/base/limits.h"

#include <stdlib.h>

/* Sorts by length first, because a duplicate's name is at least as long as the original's. */
static int compare(const void *a, const void *b)
{
    struct bytes one = ((const struct item_xattr *)a)->name, other = ((const struct item_xattr *)b)->name;
    return one.len == other.len ? bytes_compare(one, other) : one.len < other.len ? -1 : 1;
}

static struct bytes encode(struct bytes name, char *to)
{
    static const char digits[] = "0123456789ABCDEF";
    size_t len = 0;
    for (size_t i = 0; i < name.len; i++) {
        unsigned char byte = (unsigned char)name.data[i];
        if (byte > ' ' && byte <= '~' && byte != '%' && byte != '=') {
            to[len++] = (char)byte;
            continue;
        }
        to[len++] = '%';
        to[len++] = digits[byte >> 4];
        to[len++] = digits[byte & 15];
    }
    return bytes_make(to, len);
}

/* Marks one unmarked attribute with this name, at index `from` or later. Returns false if there is none. */
static bool mark_duplicate(const struct item_xattr *xattrs, bool *marks, size_t from, size_t count, struct bytes name)
{
    const struct item_xattr wanted = {.name = name};
    size_t low = from, high = count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (compare(&xattrs[middle], &wanted) < 0)
            low = middle + 1;
        else
            high = middle;
    }
    while (low < count && marks[low])
        low++;
    if (low == count || !bytes_equal(xattrs[low].name, name))
        return false;
    marks[low] = true;
    return true;
}

size_t archive_xattrs_dedup(struct item_xattr *xattrs, size_t count)
{
    char encoded[3 * XATTR_NAME_BYTES_MAX];
    bool *duplicates = calloc(count + 1, sizeof *duplicates);
    size_t left = 0;
    CHECK(duplicates);
    qsort(xattrs, count, sizeof *xattrs, compare);
    /* The shortest unmarked name cannot be a duplicate. */
    for (size_t i = 0; i < count; i++) {
        struct bytes name = xattrs[i].name;
        if (duplicates[i])
            continue;
        if (!mark_duplicate(xattrs, duplicates, i + 1, count, name) && name.len <= XATTR_NAME_BYTES_MAX)
            mark_duplicate(xattrs, duplicates, i + 1, count, encode(name, encoded));
        xattrs[left++] = xattrs[i];
    }
    free(duplicates);
    return left;
}
