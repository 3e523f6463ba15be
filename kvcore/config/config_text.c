#include "kvcore/config/config_text.h"

#include "kvcore/config/config_lexer.h"
#include "kvcore/text/list.h"

#include <errno.h>
#include <string.h>

/* Iterates over the statements of a text. The members after `rc` describe the current one. */
struct scanner {
    struct config_lexer lexer;
    bool is_in_section;
    int rc; /* 0 or -ENOMEM; the scan ends at a failure */

    struct buf name, value; /* each with a terminating NUL */
    size_t start, end;      /* offsets in the text */
    bool is_assignment;     /* otherwise it starts a section, or is a syntax error */
    bool appends;           /* += */
};

/* --- scanning ----------------------------------------------------------------------------------------------------- */

static void scanner_open(struct scanner *scanner, const char *text)
{
    *scanner = (struct scanner){0};
    scanner->rc = config_lexer_open_text(&scanner->lexer, text);
}

static void append(struct scanner *scanner, struct buf *out, const char *data, size_t len)
{
    if (scanner->rc == 0)
        scanner->rc = buf_append(out, data, len);
}

/* Closes the scanner, and returns `out` as a string. */
static char *finish(struct scanner *scanner, struct buf *out)
{
    append(scanner, out, "", 1);
    char *result = scanner->rc == 0 ? strdup(out->data) : NULL;

    buf_close(out);
    buf_close(&scanner->name);
    buf_close(&scanner->value);
    config_lexer_close(&scanner->lexer);
    return result;
}

static size_t offset_of_next(const struct scanner *scanner)
{
    return (size_t)(scanner->lexer.next - scanner->lexer.text.data);
}

/* Starts after the '='. Every value is read as a list, because a valid single value is also a valid list. */
static int read_values(struct scanner *scanner)
{
    struct config_lexer *lexer = &scanner->lexer;
    scanner->end = offset_of_next(scanner);
    if (config_lexer_value_is_omitted(lexer, NULL))
        return 0;

    bool has_braces = config_lexer_accept(lexer, "{");
    enum config_position position = scanner->is_in_section ? CONFIG_IN_SECTION : CONFIG_AT_TOP;
    lexer->stops_before_comma = !has_braces;
    for (bool expects_value = true; !(has_braces && config_lexer_accept(lexer, "}"));) {
        int rc = expects_value ? config_lexer_read_value(lexer, has_braces ? CONFIG_IN_LIST : position, NULL) : -EINVAL;
        if (rc < 0)
            return rc;
        append(scanner, &scanner->value, ",", scanner->value.len > 0);
        append(scanner, &scanner->value, lexer->token.data, strlen(lexer->token.data));

        /* The search for a comma skips the comments after the value, which are not part of the statement. */
        scanner->end = offset_of_next(scanner);
        expects_value = config_lexer_accept(lexer, ",");
        if (!has_braces && !expects_value)
            return 0;
        if (!has_braces && config_lexer_value_is_omitted(lexer, NULL))
            break;
    }
    scanner->end = offset_of_next(scanner);
    return 0;
}

/* Starts after the section's keyword. */
static int read_title(struct scanner *scanner)
{
    struct config_lexer *lexer = &scanner->lexer;
    lexer->expects_value = true;
    lexer->stops_before_comma = false;
    int rc = config_lexer_read_value(lexer, CONFIG_IN_TITLE, NULL);
    if (rc < 0)
        return rc;
    if (!config_lexer_accept(lexer, "{"))
        return -EINVAL;

    scanner->is_in_section = true;
    scanner->end = offset_of_next(scanner);
    return 0;
}

static int read_statement(struct scanner *scanner)
{
    struct config_lexer *lexer = &scanner->lexer;
    int rc = config_lexer_read_name(lexer, NULL);
    if (rc < 0)
        return rc;
    append(scanner, &scanner->name, lexer->token.data, lexer->token.len);

    scanner->appends = config_lexer_accept(lexer, "+=");
    if (!scanner->appends && !config_lexer_accept(lexer, "="))
        return read_title(scanner);

    rc = read_values(scanner);
    append(scanner, &scanner->value, "", 1);
    scanner->is_assignment = rc == 0;
    return rc;
}

/* Returns false at the end of the text. */
static bool scan_next(struct scanner *scanner)
{
    struct config_lexer *lexer = &scanner->lexer;
    if (scanner->rc < 0)
        return false;
    if (scanner->is_in_section && config_lexer_accept(lexer, "}"))
        scanner->is_in_section = false;
    if (!config_lexer_next_statement(lexer))
        return false;

    scanner->start = offset_of_next(scanner);
    scanner->name.len = scanner->value.len = 0;
    scanner->is_assignment = false;
    int rc = read_statement(scanner);
    if (rc == -ENOMEM)
        scanner->rc = rc;
    if (rc == -EINVAL) {
        scanner->end = scanner->start + strcspn(lexer->text.data + scanner->start, "\n");
        lexer->next = lexer->start = lexer->text.data + scanner->end;
    }
    return scanner->rc == 0;
}

/* Advances to the next top-level assignment to `name`. */
static bool scan_to(struct scanner *scanner, const char *name)
{
    while (scan_next(scanner))
        if (scanner->is_assignment && !scanner->is_in_section && strcmp(scanner->name.data, name) == 0)
            return true;
    return false;
}

/* --- reading ------------------------------------------------------------------------------------------------------ */

char *config_text_get(const char *text, const char *name)
{
    struct scanner scanner;
    struct buf value = {0};
    for (scanner_open(&scanner, text); scan_to(&scanner, name);) {
        if (!scanner.appends)
            value.len = 0;
        append(&scanner, &value, ",", value.len > 0);
        append(&scanner, &value, scanner.value.data, strlen(scanner.value.data));
    }

    char *result = finish(&scanner, &value);
    return result ? list_normalize(result) : NULL; /* a list may also be one quoted value */
}

char *config_text_list(const char *text)
{
    struct scanner scanner;
    struct buf out = {0};
    for (scanner_open(&scanner, text); scan_next(&scanner);) {
        if (scanner.is_assignment)
            scanner.rc = buf_printf(&out, "%s=%s\n", scanner.name.data, scanner.value.data);
        else
            scanner.rc = buf_printf(&out, "%.*s\n", (int)(scanner.end - scanner.start), text + scanner.start);
    }
    return finish(&scanner, &out);
}

/* --- editing ------------------------------------------------------------------------------------------------------ */

char *config_text_set(const char *text, const char *name, const char *value)
{
    struct scanner scanner;
    struct buf out = {0};
    size_t len = strlen(text), start = len, end = len;
    for (scanner_open(&scanner, text); scan_to(&scanner, name);) {
        start = scanner.start;
        end = scanner.end;
    }

    bool is_new = start == len;
    const char *before = is_new && len && text[len - 1] != '\n' ? "\n" : "", *after = is_new ? "\n" : text + end;
    if (scanner.rc == 0)
        scanner.rc = buf_printf(&out, "%.*s%s%s = \"%s\"%s", (int)start, text, before, name, value, after);
    return finish(&scanner, &out);
}

char *config_text_remove(const char *text, const char *name, const char *value)
{
    struct scanner scanner;
    struct buf out = {0};
    size_t copied = 0;
    for (scanner_open(&scanner, text); scan_to(&scanner, name);) {
        if (strcmp(scanner.value.data, value) != 0)
            continue;
        append(&scanner, &out, text + copied, scanner.start - copied);
        copied = scanner.end;

        /* An assignment that has its own line leaves no empty one. */
        size_t next = copied + (text[copied] == '\r');
        bool starts_line = scanner.start == 0 || text[scanner.start - 1] == '\n';
        if (starts_line && text[next] == '\n')
            copied = next + 1;
    }

    append(&scanner, &out, text + copied, strlen(text + copied));
    return finish(&scanner, &out);
}
