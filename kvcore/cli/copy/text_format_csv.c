/* The CSV format (RFC 4180). Fields are separated by commas. A field that contains a comma, a quote or a newline is
 * quoted, and quotes inside it are doubled.
 *
 * The first line is a header if it contains the column names "key" and "value". It then determines these two columns,
 * the separator, and whether a space follows the separator. Without a header there are two columns. Rejected: libcsv,
 * which does not report the line on which a field starts.
 */
#include "kvcore/base/utf8.h"
#include "kvcore/cli/copy/text_format_internal.h"
#include "kvcore/text/quote.h"
#include "kvcore/text/text.h"

#include <stdlib.h>
#include <strings.h>

enum { COLUMN_KEY, COLUMN_VALUE, COLUMNS };

struct csv {
    struct text_reader *reader;
    char separator;
    bool has_header;
    bool skips_spaces;       /* spaces before a field are ignored */
    size_t columns[COLUMNS]; /* positions of key and value */
    size_t width;            /* number of named columns */
};

/* --- the header --- */

static struct bytes trim(struct bytes text, char quote)
{
    while (text.len && (text.data[0] == ' ' || text.data[0] == quote))
        text = bytes_make(text.data + 1, text.len - 1);
    while (text.len && (text.data[text.len - 1] == ' ' || text.data[text.len - 1] == quote))
        text.len--;
    return text;
}

static bool is_word(struct bytes text, const char *word)
{
    return text.len == strlen(word) && strncasecmp(text.data, word, text.len) == 0;
}

/* Returns whether `line` is a header when split at `separator`, and records its layout in `csv`. */
static bool parse_header(struct csv *csv, struct bytes line, char separator)
{
    bool found[COLUMNS] = {false};
    for (size_t column = 0; line.data; column++) {
        const char *end = memchr(line.data, separator, line.len);
        struct bytes field = {line.data, end ? (size_t)(end - line.data) : line.len};
        struct bytes word = trim(field, '"');
        int which = is_word(word, "key") ? COLUMN_KEY : is_word(word, "value") ? COLUMN_VALUE : COLUMNS;
        if (which < COLUMNS && !found[which]) {
            found[which] = true;
            csv->columns[which] = column;
        }
        csv->skips_spaces |= column > 0 && field.len && field.data[0] == ' ';
        csv->width = word.len ? column + 1 : csv->width;
        line = end ? bytes_make(end + 1, line.len - field.len - 1) : (struct bytes){0};
    }
    csv->separator = separator;
    csv->has_header = found[COLUMN_KEY] && found[COLUMN_VALUE];
    return csv->has_header;
}

/* Reads the header, and before it the optional "sep=;" line that spreadsheets write. */
static void read_header(struct csv *csv)
{
    struct text_reader *reader = csv->reader;
    const struct csv without = *csv;
    char separators[] = ",;\t";
    size_t len = strcspn(reader->at, "\r\n");
    if (len == 5 && strncasecmp(reader->at, "sep=", 4) == 0) {
        separators[0] = reader->at[4];
        separators[1] = '\0';
        reader->at += len;
        reader->at += *reader->at == '\r';
        reader->at += *reader->at == '\n';
        reader->line++;
        len = strcspn(reader->at, "\r\n");
    }
    for (const char *separator = separators; *separator; separator++) {
        *csv = without;
        if (parse_header(csv, bytes_make(reader->at, len), *separator)) {
            reader->at += len;
            return;
        }
    }
    *csv = without;
    csv->separator = separators[0];
}

/* --- rows --- */

static bool at_field_end(const struct csv *csv)
{
    const struct text_reader *reader = csv->reader;
    return reader->at == reader->end || *reader->at == csv->separator || *reader->at == '\n' || *reader->at == '\r';
}

static int read_quoted(struct csv *csv, struct text_field *ret_field)
{
    struct text_reader *reader = csv->reader;
    size_t line = reader->line;
    char *from = ++reader->at, *to = from;
    while (reader->at < reader->end && (reader->at[0] != '"' || reader->at[1] == '"')) {
        reader->line += *reader->at == '\n';
        reader->at += *reader->at == '"';
        *to++ = *reader->at++;
    }
    if (reader->at == reader->end)
        return text_format_fail(reader, line, "a quoted field is not terminated");
    reader->at++;
    *ret_field = (struct text_field){from, (size_t)(to - from)};
    return at_field_end(csv)
               ? 0
               : text_format_fail(reader, reader->line,
                                  "unexpected text after a quoted field; a quote inside a field must be doubled");
}

static int read_field(struct csv *csv, struct text_field *ret_field)
{
    struct text_reader *reader = csv->reader;
    while (csv->skips_spaces && *reader->at == ' ')
        reader->at++;
    char *from = reader->at;
    if (*from == '"')
        return read_quoted(csv, ret_field);
    for (; !at_field_end(csv); reader->at++)
        if (*reader->at == '"')
            return text_format_fail(reader, reader->line, "a field that contains a quote must itself be quoted");
    *ret_field = (struct text_field){from, (size_t)(reader->at - from)};
    return 0;
}

static bool is_blank(struct text_field field) { return trim(bytes_make(field.data, field.len), ' ').len == 0; }

static int add_row(struct csv *csv, size_t line, const struct text_field *fields, size_t count)
{
    struct text_reader *reader = csv->reader;
    struct text_field key = fields[COLUMN_KEY], value = fields[COLUMN_VALUE];
    if (is_blank(key) && is_blank(value))
        return 0;
    if (count <= csv->columns[COLUMN_KEY] || count <= csv->columns[COLUMN_VALUE])
        return text_format_fail(reader, line,
                                "there is no value: separate key and value with a comma, or declare another separator "
                                "in the first line, as in key;value");
    if (!csv->has_header && is_word(bytes_make(key.data, key.len), "key") &&
        is_word(bytes_make(value.data, value.len), "value"))
        return text_format_fail(reader, line, "the header key%cvalue must be the first line: remove the lines above it",
                                csv->separator);
    return text_format_add_row(reader, line, key, value);
}

/* Reads one row, which may span several lines. Tolerates the empty trailing fields that spreadsheets add. */
static int read_record(struct csv *csv)
{
    struct text_reader *reader = csv->reader;
    struct text_field fields[COLUMNS] = {{"", 0}, {"", 0}}, field = {"", 0};
    size_t line = reader->line, count = 0;
    for (bool has_more = true; has_more; count++) {
        int rc = read_field(csv, &field);
        if (rc < 0)
            return rc;
        if (count == csv->columns[COLUMN_KEY])
            fields[COLUMN_KEY] = field;
        else if (count == csv->columns[COLUMN_VALUE])
            fields[COLUMN_VALUE] = field;
        else if (count >= csv->width && !is_blank(field))
            return text_format_fail(reader, line,
                                    "there are more fields than columns: quote a value that contains '%c'; to select "
                                    "two of many columns, name them key and value in the first line",
                                    csv->separator);
        has_more = reader->at < reader->end && *reader->at == csv->separator;
        reader->at += has_more;
    }
    return add_row(csv, line, fields, count);
}

int text_format_read_csv(struct text_reader *reader)
{
    struct csv csv = {.reader = reader, .columns = {[COLUMN_VALUE] = 1}, .width = 2};
    int rc = 0;
    read_header(&csv);
    while (rc == 0 && reader->at < reader->end) {
        if (*reader->at == '\n' || *reader->at == '\r') {
            reader->line += *reader->at == '\n' || reader->at[1] != '\n';
            reader->at++;
        } else {
            rc = read_record(&csv);
        }
    }
    return rc;
}

/* --- writing --- */

/* Returns whether the bytes are UTF-8 without control characters other than tab and newline. */
static bool is_text(struct bytes text)
{
    for (size_t i = 0; i < text.len; i++)
        if (utf8_is_control(text, i) && text.data[i] != '\n' && text.data[i] != '\t')
            return false;
    return utf8_valid(text);
}

/* Returns whether the text after a sign is a decimal number, such as 12 or 1.5e-3. */
static bool is_number(struct bytes text)
{
    char copy[40], *end;
    if (text.len == 0 || text.len >= sizeof copy)
        return false;
    *(char *)mempcpy(copy, text.data, text.len) = '\0';
    (void)strtod(copy, &end);
    return !*end && strspn(copy, "0123456789.") > 0 && !strpbrk(copy, "xX");
}

/* Returns whether a spreadsheet may evaluate the valid UTF-8 text as a formula. Spreadsheets skip leading white space,
 * and those for East Asia also accept the full-width signs. */
static bool is_formula(struct bytes text)
{
    static const char *const signs[] = {"=", "+", "-", "@", "\uff1d", "\uff0b", "\uff0d", "\uff20"};
    for (size_t len; text.len && (len = text.data[0] == '\n' ? 1 : text_space_len(text.data));)
        text = bytes_make(text.data + len, text.len - len);
    if (text.len && (text.data[0] == '+' || text.data[0] == '-') && is_number(bytes_make(text.data + 1, text.len - 1)))
        return false;
    for (size_t i = 0; i < sizeof signs / sizeof *signs; i++)
        if (text.len >= strlen(signs[i]) && memcmp(text.data, signs[i], strlen(signs[i])) == 0)
            return true;
    return false;
}

static void write_field(FILE *out, struct bytes text)
{
    bool quoted = text.len && (text.data[0] == ' ' || text.data[text.len - 1] == ' ');
    for (size_t i = 0; i < text.len && !quoted; i++)
        quoted = strchr(",;\"\t\n", text.data[i]);
    if (!quoted) {
        fwrite(text.data, 1, text.len, out);
        return;
    }
    fputc('"', out);
    for (size_t i = 0; i < text.len; i++) {
        if (text.data[i] == '"')
            fputc('"', out);
        fputc(text.data[i], out);
    }
    fputc('"', out);
}

static void write_escaped(FILE *out, struct bytes text)
{
    size_t len;
    char *escaped = text_format_escape(text, &len);
    write_field(out, bytes_make(escaped, len));
    free(escaped);
}

static void write_text(FILE *out, struct bytes text)
{
    if (is_text(text) && !is_formula(text) && !quote_is_escaped(text))
        write_field(out, text);
    else
        write_escaped(out, text);
}

void text_format_write_csv(FILE *out, struct bytes key, struct bytes value)
{
    if (trim(key, ' ').len == 0) /* with an empty value, add_row would skip the row as blank */
        write_escaped(out, key);
    else
        write_text(out, key);
    fputc(',', out);
    write_text(out, value);
    fputc('\n', out);
}
