/* The file is parsed twice. The first pass checks all the syntax and collects the top-level values. The second pass
 * applies the sections, whose checks can therefore rely on top-level settings that appear later in the file. */
#include "kvcore/config/config_file.h"

#include "kvcore/config/config_lexer.h"
#include "kvcore/config/credential.h"
#include "kvcore/config/suggest.h"

#include <errno.h>
#include <string.h>

struct file_parser {
    const struct config_schema *schema;
    const char *path;
    struct config_lexer lexer;
    bool applies_sections; /* the second pass */
    struct errmsg *errmsg;
};

/* The top level of the file, or one section. */
struct scope {
    struct setting_ref refs[SETTINGS_MAX];
    struct buf values[SETTINGS_MAX]; /* for each setting, a sequence of: an int with the line, the text, a NUL */
    const struct setting_table *table;
    size_t count;
    int brace_line;      /* line of the section's '{', or 0 at the top level */
    const char *section; /* the keyword that starts a section in this scope, or NULL */
};

static void scope_init(struct scope *scope, const struct setting_table *table, void *config, int brace_line)
{
    *scope = (struct scope){.table = table, .brace_line = brace_line};
    scope->count = settings_list(table, config, scope->refs);
    for (size_t i = 0; i < scope->count; i++)
        if (scope->refs[i].setting->type == SETTING_SECTION)
            scope->section = scope->refs[i].setting->name;
}

static void scope_close(struct scope *scope)
{
    for (size_t i = 0; i < scope->count; i++)
        buf_close(&scope->values[i]);
}

/* --- errors ------------------------------------------------------------------------------------------------------- */

static int add_location(struct file_parser *parser, int rc, int line)
{
    return errmsg_set(parser->errmsg, rc, "%s:%d: %s", parser->path, line, parser->errmsg->text);
}

static const char *find_hint(const struct file_parser *parser, const char *name)
{
    for (const struct config_hint *hint = parser->schema->hints; name && hint && hint->name; hint++)
        if (strcmp(hint->name, name) == 0)
            return hint->text;
    return NULL;
}

/* Adds the location, the hint for `name` (may be NULL) and the manual page to the message. */
static int fail_syntax(struct file_parser *parser, int rc, int line, const char *name)
{
    const char *hint = find_hint(parser, name);
    if (hint)
        errmsg_append(parser->errmsg, ": %s", hint);
    errmsg_append(parser->errmsg, "; see %s", parser->schema->manual);
    return add_location(parser, rc, line);
}

static int fail_at_name(struct file_parser *parser, int line, const char *problem, const char *name)
{
    return fail_syntax(parser, errmsg_set(parser->errmsg, -EINVAL, "%s '%.200s'", problem, name), line, name);
}

/* A hint takes precedence over the nearest name. */
static int fail_unknown(struct file_parser *parser, const struct scope *scope, const char *name)
{
    struct nearest nearest = {.word = name};
    suggest_consider_table(&nearest, scope->table);
    if (!nearest.name || find_hint(parser, name))
        return fail_at_name(parser, parser->lexer.line, "unknown setting", name);
    errmsg_set(parser->errmsg, 0, "unknown setting '%s'; did you mean %s?", name, nearest.name);
    return add_location(parser, -EINVAL, parser->lexer.line);
}

static int fail_unclosed(struct file_parser *parser, int brace_line)
{
    return fail_syntax(parser, errmsg_set(parser->errmsg, -EINVAL, "the '{' here has no matching '}'"), brace_line,
                       NULL);
}

/* --- assignments -------------------------------------------------------------------------------------------------- */

static int collect(struct file_parser *parser, struct buf *values, const char *text)
{
    int rc = buf_append(values, &parser->lexer.line, sizeof parser->lexer.line);
    if (rc == 0)
        rc = buf_append(values, text, strlen(text) + 1);
    return rc < 0 ? add_location(parser, errmsg_set(parser->errmsg, rc, "out of memory"), parser->lexer.line) : 0;
}

static int parse_value(struct file_parser *parser, enum config_position position, struct buf *values)
{
    int rc = config_lexer_read_value(&parser->lexer, position, parser->errmsg);
    return rc < 0 ? fail_syntax(parser, rc, parser->lexer.line, NULL)
                  : collect(parser, values, parser->lexer.token.data);
}

/* Starts after the '{'. The last value may be followed by a comma. */
static int parse_list(struct file_parser *parser, const char *name, struct buf *values)
{
    struct config_lexer *lexer = &parser->lexer;
    int brace_line = lexer->line, rc = 0;
    for (bool expects_value = true; rc == 0 && !config_lexer_accept(lexer, "}");) {
        if (!*lexer->next)
            return fail_unclosed(parser, brace_line);
        if (!expects_value)
            return fail_at_name(parser, lexer->line, "expected ',' or '}' in the list", name);
        rc = parse_value(parser, CONFIG_IN_LIST, values);
        expects_value = rc == 0 && config_lexer_accept(lexer, ",");
    }
    return rc;
}

/* A list without braces continues after each comma, also on the next line. */
static int parse_bare_list(struct file_parser *parser, const struct scope *scope, struct buf *values)
{
    struct config_lexer *lexer = &parser->lexer;
    int rc;
    lexer->stops_before_comma = true;
    do
        rc = parse_value(parser, scope->brace_line ? CONFIG_IN_SECTION : CONFIG_AT_TOP, values);
    while (rc == 0 && config_lexer_accept(lexer, ",") && !config_lexer_value_is_omitted(lexer, scope->section));
    lexer->stops_before_comma = false;
    return rc;
}

static bool accepts_list(const struct setting *setting)
{
    return setting->capacity || (setting->flags & SETTING_COMMA_LIST);
}

/* Starts after the name. */
static int parse_assignment(struct file_parser *parser, struct scope *scope, size_t index)
{
    struct config_lexer *lexer = &parser->lexer;
    const struct setting *setting = scope->refs[index].setting;
    struct buf *values = &scope->values[index];
    int line = lexer->line;
    if (config_lexer_accept(lexer, "="))
        values->len = 0;
    else if (!config_lexer_accept(lexer, "+="))
        return fail_at_name(parser, line, "expected '=' after", setting->name);
    else if (!accepts_list(setting))
        return fail_at_name(parser, line, "'+=' is only for lists, not for", setting->name);
    if (config_lexer_value_is_omitted(lexer, scope->section))
        return collect(parser, values, "");
    bool has_braces = config_lexer_accept(lexer, "{");
    if (accepts_list(setting))
        return has_braces ? parse_list(parser, setting->name, values) : parse_bare_list(parser, scope, values);
    return has_braces ? fail_at_name(parser, line, "expected a single value, not a list, for", setting->name)
                      : parse_value(parser, scope->brace_line ? CONFIG_IN_SECTION : CONFIG_AT_TOP, values);
}

/* Turns all values into one, with commas between them and the line of the first. */
static void join_values(struct buf *values)
{
    for (size_t end; values->len && (end = sizeof(int) + strlen(values->data + sizeof(int)) + 1) < values->len;) {
        values->data[end - 1] = ',';
        values->len -= sizeof(int);
        memmove(values->data + end, values->data + end + sizeof(int), values->len - end);
    }
}

static int apply_values(struct file_parser *parser, struct scope *scope)
{
    for (size_t i = 0; i < scope->count; i++) {
        if (!scope->refs[i].setting->capacity)
            join_values(&scope->values[i]);
        for (size_t at = 0; at < scope->values[i].len;) {
            int line;
            const char *text = scope->values[i].data + at + sizeof line;
            memcpy(&line, text - sizeof line, sizeof line);
            int rc = setting_set(&scope->refs[i], text, parser->errmsg);
            if (rc < 0)
                return add_location(parser, rc, line);
            at += sizeof line + strlen(text) + 1;
        }
    }
    return 0;
}

/* --- sections and the top level ----------------------------------------------------------------------------------- */

static int parse_scope(struct file_parser *parser, struct scope *scope);

/* Starts after the name. */
static int parse_section(struct file_parser *parser, const struct setting_ref *ref)
{
    struct config_lexer *lexer = &parser->lexer;
    const struct setting *setting = ref->setting;
    int line = lexer->line;
    lexer->expects_value = true; /* the title is a value, so a leading '*' or '+' belongs to it */
    if (config_lexer_accept(lexer, "{") || config_lexer_accept(lexer, "="))
        return fail_at_name(parser, line, "expected a title after", setting->name);
    int rc = config_lexer_read_value(lexer, CONFIG_IN_TITLE, parser->errmsg);
    if (rc < 0)
        return fail_syntax(parser, rc, lexer->line, setting->name);
    if (!config_lexer_accept(lexer, "{"))
        return fail_at_name(parser, line, "expected '{' after the title of", setting->name);
    void *element = NULL;
    if (parser->applies_sections) {
        rc = setting_set(ref, lexer->token.data, parser->errmsg);
        if (rc < 0)
            return add_location(parser, rc, line);
        element = setting_last_element(ref);
    }
    struct scope scope;
    scope_init(&scope, setting->table, element, lexer->line);
    rc = parse_scope(parser, &scope);
    if (rc == 0 && element)
        rc = apply_values(parser, &scope);
    scope_close(&scope);
    return rc;
}

static int parse_statement(struct file_parser *parser, struct scope *scope)
{
    struct config_lexer *lexer = &parser->lexer;
    int rc = config_lexer_read_name(lexer, parser->errmsg);
    if (rc < 0)
        return fail_syntax(parser, rc, lexer->line, NULL);
    for (size_t i = 0; i < scope->count; i++)
        if (strcmp(scope->refs[i].setting->name, lexer->token.data) == 0)
            return scope->refs[i].setting->type == SETTING_SECTION ? parse_section(parser, &scope->refs[i])
                                                                   : parse_assignment(parser, scope, i);
    return fail_unknown(parser, scope, lexer->token.data);
}

static int parse_scope(struct file_parser *parser, struct scope *scope)
{
    while (config_lexer_next_statement(&parser->lexer)) {
        if (scope->brace_line && config_lexer_accept(&parser->lexer, "}"))
            return 0;
        int rc = parse_statement(parser, scope);
        if (rc < 0)
            return rc;
    }
    return scope->brace_line ? fail_unclosed(parser, scope->brace_line) : 0;
}

int config_file_read(const struct config_schema *schema, const char *path, void *config, const void *running,
                     struct errmsg *errmsg)
{
    if (running && setting_names_pipe(path))
        return errmsg_set(errmsg, -EINVAL, "%s is not a regular file, so it cannot be read again", path);
    if (running && credential_check_current(path, errmsg) < 0)
        return -ESTALE;
    char credential[PATH_MAX];
    struct errmsg ignored = {0};
    struct file_parser parser = {.schema = schema, .path = path, .errmsg = errmsg ? errmsg : &ignored};
    int rc = config_lexer_open(&parser.lexer, credential_path(path, credential), errmsg);
    if (rc < 0)
        return rc;
    struct scope top;
    scope_init(&top, schema->table, config, 0);
    settings_set_running(top.refs, top.count, config, running);
    rc = parse_scope(&parser, &top);
    if (rc == 0)
        rc = apply_values(&parser, &top);
    if (rc == 0 && top.section) {
        parser.applies_sections = true;
        config_lexer_rewind(&parser.lexer);
        rc = parse_scope(&parser, &top);
    }
    scope_close(&top);
    config_lexer_close(&parser.lexer);
    return rc;
}
