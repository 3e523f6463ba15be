/* Quotes names safely for a terminal and a shell, as ls(1) does: 'it'\''s', or $'a\nb' for a name with control
 * characters or invalid UTF-8. quote_needed and quote_name are for human readers, and also cover bidirectional
 * controls. The other functions serve machine-readable formats, which keep those characters.
 */
#ifndef KV_TEXT_QUOTE_H
#define KV_TEXT_QUOTE_H

#include "kvcore/base/bytes.h"

#include <stdio.h>

/* Returns whether a shell or a terminal would misinterpret the unquoted name. */
bool quote_needed(struct bytes name);

/* Writes the name in quotes, even if it does not need them. */
void quote_name(FILE *out, struct bytes name);

/* quote_escaped always writes the name as $'...'. quote_unescape decodes that form in place, and returns false if the
 * text is malformed. */
void quote_escaped(FILE *out, struct bytes name);
bool quote_unescape(char *text, size_t *len);

/* Writes one field of a tab-separated line: as it is, or like quote_escaped if it could not be read back. */
void quote_field(FILE *out, struct bytes text);

/* Returns whether the text starts like the output of quote_escaped. */
bool quote_is_escaped(struct bytes text);

/* Returns whether the name contains control characters or invalid UTF-8. */
bool quote_needs_escapes(struct bytes name);

#endif
