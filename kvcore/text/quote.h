/* Quotes names so that a terminal and a shell read them right, in the way of ls(1): 'it'\''s', and $'a\nb' for a name
 * with control bytes or invalid UTF-8. */
#ifndef KV_TEXT_QUOTE_H
#define KV_TEXT_QUOTE_H

#include "kvcore/base/bytes.h"

#include <stdio.h>

/* Would a shell or a terminal misread the name without quotes? */
bool quote_needed(struct bytes name);

/* Writes the name in quotes, needed or not. */
void quote_name(FILE *out, struct bytes name);

/* quote_escaped writes the name as $'...', needed or not. quote_undo decodes such a text in place; false: the text has
 * another form. */
void quote_escaped(FILE *out, struct bytes name);
bool quote_undo(char *text, size_t *len);

/* Does the text begin like the output of quote_escaped? */
bool quote_is_escaped(struct bytes text);

/* Does the name contain control bytes or invalid UTF-8? */
bool quote_needs_escapes(struct bytes name);

#endif
