/* Prepares the text of a configuration file for libconfuse, whose own parser surprises people: it drops characters that
 * it does not know (log+snapshots would be two words), knows no byte order mark, and miscounts lines with comments. */
#ifndef KV_CONFIG_CONFIG_TEXT_H
#define KV_CONFIG_CONFIG_TEXT_H

#include "kvcore/base/errmsg.h"

#include <stddef.h>

#define CONFIG_TEXT_BYTES_MAX (1 << 20)

/* Reads a file, or a pipe to its end, as a string that the caller must free. Negative with a sentence in `errmsg`. */
int config_text_read(const char *path, char **ret_text, struct errmsg *errmsg);

/* The same words in libconfuse's own terms, the caller's to free, with every line end where it was:
 *   - blanks in place of comments: # and // to the end of the line, slash-star to star-slash; none of them in quotes or
 *     in ${...}; # ends a word, // and slash-star do not: /srv//x is one word;
 *   - spaces in place of other blanks and of a byte order mark;
 *   - double quotes around each value that has none. Such a value ends at a blank, in a list also at ',' and '}', in a
 *     section also at '}';
 *   - double quotes around the title in `SECTION TITLE { ... }`, unless `section` is NULL.
 * -EINVAL: a value would be taken for something else than was meant; ret_fault says why, ret_line where. -ENOMEM. */
int config_text_plain(const char *text, const char *section, char **ret_plain, int *ret_line, const char **ret_fault);

#endif
