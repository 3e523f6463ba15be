/* Removes the duplicate extended attributes that libarchive returns for a pax archive. */
#ifndef KV_CLI_COPY_ARCHIVE_XATTRS_H
#define KV_CLI_COPY_ARCHIVE_XATTRS_H

#include "kvcore/cli/copy/copy.h"

/* libarchive (3.6) writes each attribute twice: as LIBARCHIVE.xattr.NAME and as SCHILY.xattr.NAME. In NAME it encodes
 * '%', '=' and bytes that are not printable ASCII as %XX. When reading, it decodes only the first form, so "user.a b"
 * comes with a duplicate named "user.a%20b". This function removes the duplicates and returns the number of remaining
 * attributes. It does not preserve their order. */
size_t archive_xattrs_dedup(struct item_xattr *xattrs, size_t count);

#endif
