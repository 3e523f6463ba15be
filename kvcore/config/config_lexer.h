/* Splits a configuration file into names, values and punctuation, and tracks the line number. kvcored.conf(5) describes
 * the syntax.
 *
 * The parser asks for the kind of token that it expects, because the end of an unquoted value depends on its position:
 * a comma is part of the value in `password = a,b`, but separates two values in `listen = {a,b}`.
 *
 * Between tokens the lexer skips newlines, Unicode spaces, byte order marks and comments. A comment runs from # or //
 * to the end of the line, or from slash-star to star-slash. Only # ends an unquoted value, so /srv//x is one value.
 *
 * Rejected: libconfuse, whose syntax this is. It drops characters that it does not know (log+snapshots becomes two
 * values), does not accept a byte order mark, and miscounts lines that have comments.
 */
#ifndef KV_CONFIG_CONFIG_LEXER_H
#define KV_CONFIG_CONFIG_LEXER_H

#include "kvcore/base/buf.h"
#include "kvcore/base/errmsg.h"

#define CONFIG_FILE_BYTES_MAX (1 << 20)

/* Where a value appears. */
enum config_position { CONFIG_AT_TOP, CONFIG_IN_LIST, CONFIG_IN_SECTION, CONFIG_IN_TITLE };

struct config_lexer {
    struct buf text;         /* the whole file, with a terminating NUL */
    const char *next;        /* the first byte that has not been consumed */
    const char *start;       /* start of the token that was last read or examined */
    int line;                /* line number of `start` */
    struct buf token;        /* the last name or value, decoded, with a terminating NUL */
    bool expects_value;      /* set after punctuation, and by the parser before the title of a section */
    bool stops_before_comma; /* set by the parser in a list without braces: a value's final comma is punctuation */
};

/* Reads a whole file or pipe. On failure there is nothing to close. */
int config_lexer_open(struct config_lexer *lexer, const char *path, struct errmsg *errmsg);
/* Likewise for a copy of a file's text. Returns -ENOMEM on failure. */
int config_lexer_open_text(struct config_lexer *lexer, const char *text);
void config_lexer_close(struct config_lexer *lexer);

/* Returns to the start of the file. */
void config_lexer_rewind(struct config_lexer *lexer);

/* Skips to where the next name can start. Returns false at the end of the file. */
bool config_lexer_next_statement(struct config_lexer *lexer);

/* Consumes the next token if it is this punctuation. */
bool config_lexer_accept(struct config_lexer *lexer, const char *punctuation);

/* Returns whether the value after '=' is omitted: the file ends, or a later line starts with a setting or with
 * `section` (may be NULL). On the same line, c2VjcmV0= is a value although it looks like a setting. */
bool config_lexer_value_is_omitted(const struct config_lexer *lexer, const char *section);

/* Read the next token into lexer->token, removing quotes and expanding escapes and ${VARIABLES}. Return -ENOMEM, or
 * -EINVAL if the token is missing or is a likely mistake. The error message does not include the location. */
int config_lexer_read_name(struct config_lexer *lexer, struct errmsg *errmsg);
int config_lexer_read_value(struct config_lexer *lexer, enum config_position position, struct errmsg *errmsg);

#endif
