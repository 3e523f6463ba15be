#include "kvcore/config/config_text.h"

#include "kvcore/base/buf.h"
#include "kvcore/base/error.h"
#include "kvcore/text/text.h"

#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

/* --- reading ------------------------------------------------------------------------------------------------------ */

static const char *why_not(int rc)
{
    return rc == -EISDIR ? "it is a directory" : rc == -EILSEQ ? "it is not text in UTF-8" : strerror(-rc);
}

/* Converts line ends of the old Macintosh, which some editors still write. Otherwise the first comment would hide the
 * rest of the file. */
static void mend_line_ends(struct buf *text)
{
    for (size_t i = 0; i < text->len; i++)
        if (text->data[i] == '\r' && (i + 1 == text->len || text->data[i + 1] != '\n'))
            text->data[i] = '\n';
}

int config_text_read(const char *path, char **ret_text, struct errmsg *errmsg)
{
    struct buf text = {0};
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    int rc = fd < 0 ? -errno : buf_read_all(&text, fd, CONFIG_TEXT_BYTES_MAX);
    if (fd >= 0)
        close(fd);
    if (rc == 0 && (memchr(text.data, '\0', text.len) || text_is_utf16(buf_bytes(&text))))
        rc = -EILSEQ;
    mend_line_ends(&text);
    if (rc == 0)
        rc = buf_append(&text, "", 1);
    if (rc < 0) {
        buf_close(&text);
        return errmsg_set(errmsg, rc, "cannot read the configuration file '%s': %s", path, why_not(rc));
    }
    *ret_text = text.data;
    return 0;
}

/* --- the ends of tokens ------------------------------------------------------------------------------------------- */

/* The end of the variable ${...} at `text`. */
static const char *variable_end(const char *text)
{
    text += strcspn(text, "}");
    return text + (*text == '}');
}

static bool is_variable(const char *text) { return strncmp(text, "${", 2) == 0; }

/* The end of the quoted text at `text`. NULL: the quotes are not closed. */
static const char *quoted_end(const char *text)
{
    char quote = *text++;
    while (*text && *text != quote)
        if (quote == '"' && is_variable(text))
            text = variable_end(text);
        else
            text += text[0] == '\\' && text[1] ? 2 : 1;
    return *text ? text + 1 : NULL;
}

static bool is_comment(const char *text)
{
    return *text == '#' || strncmp(text, "//", 2) == 0 || strncmp(text, "/*", 2) == 0;
}

static const char *comment_end(const char *text)
{
    if (strncmp(text, "/*", 2) != 0)
        return text + strcspn(text, "\n");
    const char *end = strstr(text + 2, "*/");
    return end ? end + 2 : text + strlen(text);
}

/* Where a value stands. */
enum place { AT_TOP, IN_LIST, IN_SECTION, IN_TITLE };

/* The end of the value without quotes at `text`. */
static const char *value_end(const char *text, enum place place)
{
    static const char *const ends[] = {
        [AT_TOP] = "\n#", [IN_LIST] = "\n#,}", [IN_SECTION] = "\n#}", [IN_TITLE] = "\n#{"};
    while (*text && !strchr(ends[place], *text) && !text_blank_len(text))
        text = is_variable(text) ? variable_end(text) : text + 1;
    return text;
}

static const char *name_end(const char *text)
{
    return text + strspn(text, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-");
}

static const char *blanks_end(const char *text)
{
    for (size_t len; (len = text_blank_len(text)) > 0;)
        text += len;
    return text;
}

/* Does the text begin with NAME = or NAME += ? */
static bool is_setting(const char *text)
{
    const char *behind = blanks_end(name_end(text));
    return behind > text && (*behind == '=' || strncmp(behind, "+=", 2) == 0);
}

/* Does the text begin with the word `section` (NULL: there is none), and a blank? */
static bool is_section(const char *text, const char *section)
{
    return section && strncmp(text, section, strlen(section)) == 0 && text_blank_len(text + strlen(section));
}

/* Is the value behind the '=' at `text` missing, so that nothing follows, or the next setting on a later line? On the
 * same line c2VjcmV0= is a value, though it looks like a setting. */
static bool is_empty(const char *text, const char *section)
{
    bool same_line = true;
    for (text++; *text == '\n' || text_blank_len(text) || is_comment(text);) {
        same_line = same_line && *text != '\n';
        text = is_comment(text) ? comment_end(text) : *text == '\n' ? text + 1 : blanks_end(text);
    }
    return !*text || (!same_line && (is_setting(text) || is_section(text, section)));
}

static const char comma[] = "no ',' stands between two settings";
static const char semicolon[] = "no ';' stands behind a value; where it belongs to the value, that stands in quotes";

/* What is wrong with the unquoted value from `text` to `end`; NULL: nothing. */
static const char *value_fault(const char *text, const char *end, enum place place)
{
    const char *behind = blanks_end(end);
    bool curly = strncmp(text, "\xe2\x80", 2) == 0 && (unsigned char)text[2] >= 0x98 && (unsigned char)text[2] <= 0x9f;
    if (curly || strncmp(text, "\xc2\xab", 2) == 0)
        return "these are a typesetter's quotes; write \" or '";
    if (end[-1] == ';')
        return semicolon;
    if (place == IN_LIST || place == IN_TITLE)
        return NULL;
    if (end[-1] == ',' && is_setting(behind))
        return comma;
    if (end[-1] == ',')
        return "several values stand in braces: {a, b}";
    if (place == IN_SECTION && *behind == '}')
        return NULL;
    if (*behind && *behind != '\n' && !is_comment(behind) && !is_setting(behind))
        return "words are left over behind a value; one with a blank in it stands in quotes";
    return NULL;
}

/* --- output for libconfuse ---------------------------------------------------------------------------------------- */

/* Writes a space and the line ends in this part, so that line numbers stay the same. */
static int put_blank(struct buf *plain, const char *text, const char *end)
{
    int rc = buf_append(plain, " ", 1);
    for (; rc == 0 && text < end; text++)
        rc = *text == '\n' ? buf_append(plain, "\n", 1) : 0;
    return rc;
}

/* Writes a value in double quotes, in which libconfuse still expands variables. */
static int put_value(struct buf *plain, const char *text, const char *end)
{
    int rc = buf_append(plain, "\"", 1);
    while (rc == 0 && text < end) {
        const char *next = is_variable(text) ? variable_end(text) : text + 1;
        if (*text == '"' || *text == '\\')
            rc = buf_append(plain, "\\", 1);
        if (rc == 0)
            rc = buf_append(plain, text, (size_t)(next - text));
        text = next;
    }
    return rc < 0 ? rc : buf_append(plain, "\"", 1);
}

static int count_lines(const char *text, const char *end)
{
    int lines = 1;
    for (; text < end; text++)
        lines += *text == '\n';
    return lines;
}

/* The output so far. */
struct plain {
    struct buf text;
    const char *section;       /* the word that begins a section; NULL: there are none */
    const char *section_start; /* of the section that is open; NULL: none is */
    bool in_title;             /* between that word and its '{' */
    bool in_list;
    bool value_comes;  /* the last token was '=', or ',' in a list: a value must follow */
    const char *fault; /* why the text is invalid; NULL: it is not */
};

static int put_unquoted(struct plain *plain, const char *text, const char **ret_end)
{
    enum place place = plain->in_title        ? IN_TITLE
                       : plain->in_list       ? IN_LIST
                       : plain->section_start ? IN_SECTION
                                              : AT_TOP;
    *ret_end = value_end(text, place);
    plain->fault = value_fault(text, *ret_end, place);
    plain->value_comes = false;
    return plain->fault ? -EINVAL : put_value(&plain->text, text, *ret_end);
}

static int put_quoted(struct plain *plain, const char *text, const char **ret_end)
{
    const char *end = quoted_end(text);
    plain->value_comes = false;
    plain->fault = end ? NULL : "the quotes that begin here do not end";
    if (!end)
        return -EINVAL;
    *ret_end = end;
    return buf_append(&plain->text, text, (size_t)(end - text));
}

/* Notes where lists and sections begin and end, for the name or character at `text`. */
static void follow_braces(struct plain *plain, const char *text)
{
    bool opens_section = *text == '{' && plain->in_title;
    if (*text == '}' && !plain->in_list)
        plain->section_start = NULL;
    plain->in_title = !plain->in_list && is_section(text, plain->section) && !is_setting(text);
    if (opens_section)
        plain->section_start = text;
    plain->in_list = !opens_section && (*text == '{' || (plain->in_list && *text != '}'));
    plain->value_comes = plain->in_title || *text == '=' || (*text == '{' && !opens_section) || *text == ',';
}

/* Copies a name or a single character. */
static int put_other(struct plain *plain, const char *text, const char **ret_end)
{
    const char *end = name_end(text);
    *ret_end = end + (end == text);
    plain->fault = *text == ';' ? semicolon : *text == ',' && plain->section_start && !plain->in_list ? comma : NULL;
    follow_braces(plain, text);
    int rc = plain->fault ? -EINVAL : buf_append(&plain->text, text, (size_t)(*ret_end - text));
    if (rc < 0 || *text != '=' || !is_empty(text, plain->section))
        return rc;
    plain->value_comes = false;
    return buf_append(&plain->text, "\"\"", 2);
}

static int put_next(struct plain *plain, const char *text, const char **ret_end)
{
    const char *end = blanks_end(text);
    if (end > text || *text == '\n') {
        *ret_end = end + (end == text);
        return put_blank(&plain->text, text, *ret_end);
    }
    if (is_comment(text)) {
        *ret_end = comment_end(text);
        return put_blank(&plain->text, text, *ret_end);
    }
    if (*text == '"' || *text == '\'')
        return put_quoted(plain, text, ret_end);
    if (plain->value_comes && !strchr("{},", *text))
        return put_unquoted(plain, text, ret_end);
    return put_other(plain, text, ret_end);
}

int config_text_plain(const char *text, const char *section, char **ret_plain, int *ret_line, const char **ret_fault)
{
    struct plain plain = {.section = section};
    const char *start = text;
    int rc = 0;
    for (const char *end = text; rc == 0 && *text; text = rc == 0 ? end : text)
        rc = put_next(&plain, text, &end);
    if (rc == 0 && plain.section_start) { /* libconfuse would take the end of the file for the brace */
        plain.fault = "the '{' here lacks its '}'";
        text = plain.section_start;
        rc = -EINVAL;
    }
    if (rc == 0)
        rc = buf_append(&plain.text, "", 1);
    if (rc == 0) {
        *ret_plain = plain.text.data;
        return 0;
    }
    buf_close(&plain.text);
    *ret_fault = plain.fault;
    *ret_line = count_lines(start, text);
    return rc;
}
