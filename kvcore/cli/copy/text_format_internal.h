/* Helpers shared by the readers and writers of the formats in text_format.h. */
#ifndef KV_CLI_COPY_TEXT_FORMAT_INTERNAL_H
#define KV_CLI_COPY_TEXT_FORMAT_INTERNAL_H

#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/copy/text_format.h"

struct text_reader {
    struct text_table *table;
    char *at, *end; /* the unread input, which ends with a NUL */
    size_t line;    /* line number of `at` */
    struct errmsg *errmsg;
};

/* A slice of the input that may be modified in place. */
struct text_field {
    char *data;
    size_t len;
};

/* Writes "line N: ..." to `errmsg` and returns -EINVAL. */
int text_format_fail(struct text_reader *reader, size_t line, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* Adds a raw row, after checking that it is UTF-8 and decoding $'...'. */
int text_format_add_row(struct text_reader *reader, size_t line, struct text_field key, struct text_field value);

/* Adds a row that is already decoded. */
int text_format_add_decoded(struct text_reader *reader, size_t line, struct bytes key, struct bytes value);

/* Returns the text in the form $'...'. The caller frees it. */
char *text_format_escape(struct bytes text, size_t *ret_len);

/* text_format_lines.c */
int text_format_read_lines(struct text_reader *reader);
void text_format_write_line(FILE *out, struct bytes key, struct bytes value);
/* text_format_json.c */
int text_format_read_json(struct text_reader *reader);
void text_format_write_json(FILE *out, bool first, struct bytes key, struct bytes value);
/* text_format_csv.c */
int text_format_read_csv(struct text_reader *reader);
void text_format_write_csv(FILE *out, struct bytes key, struct bytes value);

#endif
