/* Shared by the readers and writers of the formats in text_format.h. */
#ifndef KV_CLI_COPY_TEXT_FORMAT_INTERNAL_H
#define KV_CLI_COPY_TEXT_FORMAT_INTERNAL_H

#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/copy/text_format.h"

struct table_reader {
    struct table *table;
    char *at, *end; /* the rest of the text, which ends with a NUL */
    size_t line;    /* the line of `at` */
    struct errmsg *errmsg;
};

/* A part of the text, which may be changed in place. */
struct table_field {
    char *data;
    size_t len;
};

/* Writes "line N: ..." to `errmsg` and returns -EINVAL. */
int table_fault(struct table_reader *reader, size_t line, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

/* Adds a row as it is in the text: checks that it is UTF-8, and decodes $'...'. */
int table_add(struct table_reader *reader, size_t line, struct table_field key, struct table_field value);

/* Adds a row that is already decoded. */
int table_add_plain(struct table_reader *reader, size_t line, struct bytes key, struct bytes value);

/* The text as $'...', for the caller to free. */
char *table_escape(struct bytes text, size_t *ret_len);

/* text_format_lines.c */
int table_read_lines(struct table_reader *reader);
void table_write_line(FILE *out, struct bytes key, struct bytes value);
/* text_format_json.c */
int table_read_json(struct table_reader *reader);
void table_write_json(FILE *out, bool first, struct bytes key, struct bytes value);
/* text_format_csv.c */
int table_read_csv(struct table_reader *reader);
void table_write_csv(FILE *out, struct bytes key, struct bytes value);

#endif
