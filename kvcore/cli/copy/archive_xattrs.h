/* Corrects the extended attributes that libarchive reads from a pax archive. */
#ifndef KV_CLI_COPY_ARCHIVE_XATTRS_H
#define KV_CLI_COPY_ARCHIVE_XATTRS_H

#include "kvcore/cli/copy/copy.h"

/* libarchive (3.6) writes each attribute twice: as LIBARCHIVE.xattr.NAME and as SCHILY.xattr.NAME. In NAME it writes
 * %XX for bytes that are not printable ASCII, and for '%' and '='. When reading, it decodes only the first form. So
 * "user.a b" comes with a twin "user.a%20b". This function removes the twins and returns how many attributes are left,
 * in another order. */
size_t archive_xattrs_single(struct item_xattr *xattrs, size_t count);

#endif
