/* Reads the two XML documents of S3 that the store needs: an error, and a page of ListObjectsV2. No I/O.
 *
 * Neither has attributes, comments or CDATA in the elements that matter, and text cannot contain '<'. A search for a
 * tag therefore finds exactly the elements of that name, and no XML library is needed.
 */
#ifndef KV_BUCKET_S3_XML_H
#define KV_BUCKET_S3_XML_H

#include "kvcore/base/buf.h"

enum { S3_CONTINUATION_BYTES = 4096 };

/* Returns whether the document's root element has this name. */
bool s3_xml_has_root(struct bytes xml, const char *name);

/* Copies the unescaped text of the first element with this name. Returns false, with "", if there is none, or if its
 * text is invalid or does not fit. */
bool s3_xml_get(struct bytes xml, const char *name, char *ret_text, size_t text_bytes);

/* Checks that the document is a whole page of the listing of `prefix`. Sets the next page's token, which is "" after
 * the last page. */
bool s3_xml_check_page(struct bytes xml, const char *prefix, char ret_token[S3_CONTINUATION_BYTES]);

/* Calls bucket_add_listed for each key of a page that is directly below `prefix`. Returns -ENOMEM on failure. */
int s3_xml_add_keys(struct bytes xml, const char *prefix, unsigned partition, struct buf *ids);

#endif
