#include "kvcore/cli/copy/archive_xattrs.h"

#include "kvcore/base/check.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/varint.h"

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

bool archive_xattrs_need_packing(const struct copy_item *item)
{
    enum { HEADER_BYTES_MAX = 1 << 20, OTHER_FIELDS_BYTES = COPY_PATH_BYTES_MAX + (16 << 10), RECORD_BYTES = 26 };
    char encoded[3 * XATTR_NAME_BYTES_MAX];
    size_t bytes = OTHER_FIELDS_BYTES;

    /* Each attribute has two records, one of them with its value in base64. */
    for (size_t i = 0; i < item->xattr_count; i++) {
        const struct item_xattr *xattr = &item->xattrs[i];
        bytes += 2 * (RECORD_BYTES + encode(xattr->name, encoded).len) + xattr->value.len * 7 / 3;
    }
    return bytes > HEADER_BYTES_MAX;
}

static int pack_bytes(struct bytes bytes, struct buf *out)
{
    char length[VARINT_BYTES_MAX];
    int rc = buf_append(out, length, (size_t)(put_varint(length, bytes.len) - length));
    return rc < 0 ? rc : buf_append(out, bytes.data, bytes.len);
}

int archive_xattrs_pack(const struct copy_item *item, struct buf *out)
{
    for (size_t i = 0; i < item->xattr_count; i++)
        if (pack_bytes(item->xattrs[i].name, out) < 0 || pack_bytes(item->xattrs[i].value, out) < 0)
            return -ENOMEM;
    return 0;
}

int archive_xattrs_unpack(struct bytes packed, struct buf *out)
{
    struct decode decode = {.at = packed.data, .end = packed.data + packed.len};
    while (decode.at < decode.end) {
        struct item_xattr xattr;
        xattr.name = decode_bytes(&decode);
        xattr.value = decode_bytes(&decode);
        if (decode.bad)
            return -EBADMSG;
        if (buf_append(out, &xattr, sizeof xattr) < 0)
            return -ENOMEM;
    }
    return 0;
}
