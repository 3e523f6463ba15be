#include "kvcore/config/config_lexer.h"

#include "kvcore/text/text.h"

#include <ctype.h>
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

static const char stray_comma[] = "settings are not separated by ','";
static const char stray_semicolon[] = "a value does not end with ';'; quote the value if the ';' is part of it";

/* --- the file ----------------------------------------------------------------------------------------------------- */

/* Some editors still end lines with a lone CR. Without this, the first comment would hide the rest of the file. */
static void convert_lone_carriage_returns(struct buf *text)
{
    for (size_t i = 0; i < text->len; i++)
        if (text->data[i] == '\r' && (i + 1 == text->len || text->data[i + 1] != '\n'))
            text->data[i] = '\n';
}

int config_lexer_open(struct config_lexer *lexer, const char *path, struct errmsg *errmsg)
{
    struct buf text = {0};
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    int rc = fd < 0 ? -errno : buf_read_all(&text, fd, CONFIG_FILE_BYTES_MAX);
    if (fd >= 0)
        close(fd);
    if (rc == 0 && (memchr(text.data, '\0', text.len) || text_is_utf16(buf_bytes(&text))))
        rc = -EILSEQ;
    convert_lone_carriage_returns(&text);
    if (rc == 0)
        rc = buf_append(&text, "", 1);
    if (rc < 0) {
        buf_close(&text);
        const char *reason = rc == -EISDIR   ? "it is a directory"
                             : rc == -EILSEQ ? "it is not UTF-8 text"
                                             : strerror(-rc);
        return errmsg_set(errmsg, rc, "cannot read the configuration file '%s': %s", path, reason);
    }
    *lexer = (struct config_lexer){.text = text};
    config_lexer_rewind(lexer);
    return 0;
}

int config_lexer_open_text(struct config_lexer *lexer, const char *text)
{
    struct buf copy = {0};
    int rc = buf_append(&copy, text, strlen(text) + 1);
    if (rc < 0)
        return rc;

    convert_lone_carriage_returns(&copy);
    *lexer = (struct config_lexer){.text = copy};
    config_lexer_rewind(lexer);
    return 0;
}

void config_lexer_close(struct config_lexer *lexer)
{
    buf_close(&lexer->text);
    buf_close(&lexer->token);
}

void config_lexer_rewind(struct config_lexer *lexer)
{
    lexer->next = lexer->start = lexer->text.data;
    lexer->line = 1;
}

/* --- between tokens ----------------------------------------------------------------------------------------------- */

static bool starts_with(const char *text, const char *prefix) { return strncmp(text, prefix, strlen(prefix)) == 0; }

static bool is_comment(const char *text) { return *text == '#' || starts_with(text, "//") || starts_with(text, "/*"); }

static const char *skip_spaces(const char *text)
{
    for (size_t len; (len = text_space_len(text)) > 0;)
        text += len;
    return text;
}

/* Skips one newline, comment or run of spaces. Returns `text` if it starts with none of these. */
static const char *skip_separator(const char *text)
{
    if (starts_with(text, "/*")) {
        const char *end = strstr(text + 2, "*/");
        return end ? end + 2 : text + strlen(text);
    }
    return is_comment(text) ? text + strcspn(text, "\n") : *text == '\n' ? text + 1 : skip_spaces(text);
}

/* Moves to the start of the next token, and returns its first byte. */
static char peek(struct config_lexer *lexer)
{
    for (const char *end; (end = skip_separator(lexer->next)) > lexer->next;)
        lexer->next = end;
    for (; lexer->start < lexer->next; lexer->start++)
        lexer->line += *lexer->start == '\n';
    return *lexer->next;
}

/* Like peek, but also skips '*' and '+', which come with lines pasted from a bulleted list or a diff. */
static char peek_past_markers(struct config_lexer *lexer)
{
    while (peek(lexer) == '*' || (*lexer->next == '+' && lexer->next[1] != '='))
        lexer->next++;
    return *lexer->next;
}

bool config_lexer_next_statement(struct config_lexer *lexer) { return peek_past_markers(lexer) != '\0'; }

bool config_lexer_accept(struct config_lexer *lexer, const char *punctuation)
{
    if (lexer->expects_value) /* a value may follow, and may start with '*' or '+' */
        peek(lexer);
    else
        peek_past_markers(lexer);
    if (!starts_with(lexer->next, punctuation))
        return false;
    lexer->next += strlen(punctuation);
    lexer->expects_value = true;
    return true;
}

/* Returns whether the text starts with "NAME =" or "NAME +=". */
static bool is_assignment(const char *text)
{
    size_t len = strspn(text, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-");
    const char *after = skip_spaces(text + len);
    return len && (*after == '=' || starts_with(after, "+="));
}

bool config_lexer_value_is_omitted(const struct config_lexer *lexer, const char *section)
{
    const char *text = lexer->next;
    bool is_later_line = false;
    for (const char *end; (end = skip_separator(text)) > text; text = end)
        is_later_line |= *text == '\n';
    bool is_section = section && starts_with(text, section) && text_space_len(text + strlen(section));
    return !*text || (is_later_line && (is_assignment(text) || is_section));
}

/* --- decoding ----------------------------------------------------------------------------------------------------- */

/* Each function here consumes input at lexer->next and appends its meaning to lexer->token. */

static int decode_literal(struct config_lexer *lexer, size_t len)
{
    lexer->next += len;
    return buf_append(&lexer->token, lexer->next - len, len);
}

/* Expands ${NAME} or ${NAME:-DEFAULT}. An expression that runs into the next line is an error, because the settings
 * there would be lost silently. At the very end of the file, an unclosed "${" is literal text. */
static int decode_variable(struct config_lexer *lexer, struct errmsg *errmsg)
{
    const char *end = strchr(lexer->next, '}');
    if (lexer->next[strcspn(lexer->next, "}\n")] == '\n')
        return errmsg_set(errmsg, -EINVAL, "'${' is not closed; put a value that contains '${' in single quotes");
    if (!end)
        return decode_literal(lexer, strlen(lexer->next));
    char *name = strndup(lexer->next + 2, (size_t)(end - lexer->next - 2));
    if (!name)
        return -ENOMEM;
    char *colon = strchr(name, ':');
    const char *fallback = "";
    if (colon && colon[1] == '-') {
        *colon = '\0';
        fallback = colon + 2;
    }
    const char *value = getenv(name);
    int rc = buf_printf(&lexer->token, "%s", value ? value : fallback);
    free(name);
    lexer->next = end + 1;
    return rc;
}

/* A backslash in double quotes: \NNN in octal, \xNN, a control character as in C, \e, or else the next byte itself. */
static int decode_escape(struct config_lexer *lexer, struct errmsg *errmsg)
{
    static const char letters[] = "abefnrtv", controls[] = "\a\b\033\f\n\r\t\v";
    const char *text = lexer->next + 1, *letter = strchr(letters, *text);
    size_t len = strspn(text, "0123456789");
    unsigned long byte = (unsigned char)(letter ? controls[letter - letters] : *text);
    if (len) {
        byte = strtoul(text, NULL, 8);
        if (len > 3 || strspn(text, "01234567") < len || byte > 0xff)
            return errmsg_set(errmsg, -EINVAL, "invalid octal escape '\\%.*s'; write '\\\\' for a backslash", (int)len,
                              text);
    } else if (*text == 'x' && isxdigit((unsigned char)text[1])) {
        len = isxdigit((unsigned char)text[2]) ? 3 : 2;
        byte = strtoul((char[]){text[1], len == 3 ? text[2] : '\0', '\0'}, NULL, 16);
    }
    lexer->next = text + (len ? len : 1);
    return buf_append(&lexer->token, &(unsigned char){(unsigned char)byte}, 1);
}

/* In single quotes the only escapes are \' and \\. In both kinds, a backslash before a newline joins two lines. */
static int decode_quoted(struct config_lexer *lexer, struct errmsg *errmsg)
{
    char quote = *lexer->next++;
    int rc = 0;
    while (rc == 0 && *lexer->next != quote) {
        const char *text = lexer->next;
        if (!*text)
            return errmsg_set(errmsg, -EINVAL, "the quote that opens here is not closed");
        if (starts_with(text, "\\\n"))
            lexer->next += 2;
        else if (*text == '\\' && text[1] && (quote == '"' || text[1] == '\'' || text[1] == '\\'))
            rc = decode_escape(lexer, errmsg);
        else if (quote == '"' && starts_with(text, "${"))
            rc = decode_variable(lexer, errmsg);
        else
            rc = decode_literal(lexer, 1);
    }
    lexer->next += rc == 0;
    return rc;
}

static int decode_unquoted(struct config_lexer *lexer, const char *delimiters, struct errmsg *errmsg)
{
    int rc = 0;
    while (rc == 0 && *lexer->next && !strchr(delimiters, *lexer->next) && !text_space_len(lexer->next))
        rc = starts_with(lexer->next, "${") ? decode_variable(lexer, errmsg) : decode_literal(lexer, 1);
    return rc;
}

/* --- tokens ------------------------------------------------------------------------------------------------------- */

static bool is_quote(char byte) { return byte == '"' || byte == '\''; }

static int finish_token(struct config_lexer *lexer, int rc, struct errmsg *errmsg)
{
    lexer->expects_value = false;
    if (rc == 0)
        rc = buf_append(&lexer->token, "", 1);
    return rc == -ENOMEM ? errmsg_set(errmsg, rc, "out of memory") : rc;
}

int config_lexer_read_name(struct config_lexer *lexer, struct errmsg *errmsg)
{
    char first = peek(lexer);
    lexer->token.len = 0;
    if (is_quote(first))
        return finish_token(lexer, decode_quoted(lexer, errmsg), errmsg);
    const char *end = lexer->next;
    while (*end && !strchr("\"'={},;+*", *end) && skip_separator(end) == end)
        end++;
    if (end > lexer->next)
        return finish_token(lexer, decode_literal(lexer, (size_t)(end - lexer->next)), errmsg);
    if (first == ';' || first == ',')
        return errmsg_set(errmsg, -EINVAL, "%s", first == ';' ? stray_semicolon : stray_comma);
    return errmsg_set(errmsg, -EINVAL, "expected the name of a setting, not '%c'", first);
}

/* Returns an error message for a common mistake around the unquoted value from `text` to `end`, or NULL. */
static const char *find_mistake(const char *text, const char *end, enum config_position position)
{
    const char *after = skip_spaces(end);
    bool is_curly = starts_with(text, "\xe2\x80") && (unsigned char)text[2] >= 0x98 && (unsigned char)text[2] <= 0x9f;
    if (is_curly || starts_with(text, "\xc2\xab"))
        return "typographic quotes are not accepted; write \" or '";
    if (end[-1] == ';')
        return stray_semicolon;
    if (position == CONFIG_IN_LIST || position == CONFIG_IN_TITLE)
        return NULL;
    if (end[-1] == ',')
        return is_assignment(after) ? stray_comma : "this setting takes no list; quote a value that ends with ','";
    if (position == CONFIG_IN_SECTION && *after == '}')
        return NULL;
    if (*after && *after != '\n' && !is_comment(after) && !is_assignment(after))
        return "unexpected text after the value; quote a value that contains spaces";
    return NULL;
}

int config_lexer_read_value(struct config_lexer *lexer, enum config_position position, struct errmsg *errmsg)
{
    static const char *const delimiters[] = {
        [CONFIG_AT_TOP] = "\n#", [CONFIG_IN_LIST] = "\n#,}", [CONFIG_IN_SECTION] = "\n#}", [CONFIG_IN_TITLE] = "\n#{"};
    char first = peek(lexer);
    lexer->token.len = 0;
    if (is_quote(first))
        return finish_token(lexer, decode_quoted(lexer, errmsg), errmsg);
    if (!first)
        return errmsg_set(errmsg, -EINVAL, "expected a value, but the file ends");
    if (strchr("{},", first))
        return errmsg_set(errmsg, -EINVAL, "expected a value, not '%c'", first);
    int rc = decode_unquoted(lexer, delimiters[position], errmsg);
    if (rc == 0 && lexer->stops_before_comma && *skip_spaces(lexer->next) == ',')
        return finish_token(lexer, rc, errmsg);
    if (rc == 0 && lexer->stops_before_comma && lexer->next[-1] == ',' && !is_assignment(skip_spaces(lexer->next))) {
        lexer->next--;
        lexer->token.len--;
        return finish_token(lexer, rc, errmsg);
    }
    const char *mistake = rc == 0 ? find_mistake(lexer->start, lexer->next, position) : NULL;
    return mistake ? errmsg_set(errmsg, -EINVAL, "%s", mistake) : finish_token(lexer, rc, errmsg);
}
