/* Works around two limits of libarchive in storing extended attributes in a pax archive. */
#ifndef KV_CLI_COPY_ARCHIVE_XATTRS_H
#define KV_CLI_COPY_ARCHIVE_XATTRS_H

#include "kvcore/cli/copy/copy.h"

/* libarchive (3.6) writes each attribute twice: as LIBARCHIVE.xattr.NAME and as SCHILY.xattr.NAME. In NAME it encodes
 * '%', '=' and bytes that are not printable ASCII as %XX. When reading, it decodes only the first form, so "user.a b"
 * comes with a duplicate named "user.a%20b". This function removes the duplicates and returns the number of remaining
 * attributes. It does not preserve their order. */
size_t archive_xattrs_dedup(struct item_xattr *xattrs, size_t count);

/* libarchive writes a pax header of any size, but reads only 1 MiB. Tens of thousands of small attributes exceed that,
 * so a dump packs them into one value: each name and each value follows its length, as a varint. */
bool archive_xattrs_need_packing(const struct copy_item *item);
/* Appends the packed attributes to `out`. Returns -ENOMEM or 0. */
int archive_xattrs_pack(const struct copy_item *item, struct buf *out);
/* Appends a struct item_xattr to `out` for each attribute, which borrows `packed`. Returns -EBADMSG, -ENOMEM or 0. */
int archive_xattrs_unpack(struct bytes packed, struct buf *out);

#endif
