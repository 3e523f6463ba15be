/* The replies have the form of Redis 7. Cluster clients read the key positions from them, and redis-cli builds its help
 * and its hints from COMMAND DOCS.
 */
#include "kvcore/resp/describe.h"

#include "kvcore/resp/command.h"
#include "kvcore/resp/glob.h"

#include <ctype.h>
#include <stdio.h>

enum {
    NAMES_MAX = 1024, /* in one COMMAND INFO or COMMAND DOCS; each makes a reply of up to some kilobytes */
    CATEGORIES_MAX = 6,
    SYNTAX_ITEMS_MAX = 16,
    LINE_BYTES = 256,
};

/* A selection of rows. */
struct rows {
    const struct resp_spec *specs[RESP_CMD_COUNT];
    size_t count;
};

/* Selects the commands, or with a `parent` its subcommands. */
static void select_rows(const struct resp_spec *parent, bool is_sentinel, struct rows *ret_rows)
{
    const struct resp_spec *spec = parent ? parent + 1 : resp_specs;
    const struct resp_spec *end = spec + (parent ? resp_spec_subcommands(parent) : RESP_CMD_COUNT);
    for (ret_rows->count = 0; spec < end; spec += 1 + resp_spec_subcommands(spec))
        if (resp_spec_is_served(spec, is_sentinel))
            ret_rows->specs[ret_rows->count++] = spec;
}

/* Finds "command" or "container|subcommand". */
static const struct resp_spec *find_by_full_name(struct bytes name, bool is_sentinel)
{
    for (const struct resp_spec *spec = resp_specs; spec < resp_specs + RESP_CMD_COUNT; spec++)
        if (resp_arg_is(name, spec->name) && resp_spec_is_served(spec, is_sentinel))
            return spec;
    return NULL;
}

static void write_words(struct resp_writer *writer, const char *const *words, size_t count)
{
    resp_write_set(writer, count);
    for (size_t i = 0; i < count; i++)
        resp_write_simple(writer, words[i]);
}

static bool has_movable_keys(const struct resp_spec *spec) { return spec->flags & RESP_SCRIPT && spec->first_key; }

static void write_flags(struct resp_writer *writer, const struct resp_spec *spec)
{
    static const struct {
        unsigned flag;
        const char *name;
    } names[] = {{RESP_WRITE, "write"},     {RESP_READ, "readonly"}, {RESP_GROWS, "denyoom"},  {RESP_ADMIN, "admin"},
                 {RESP_LOADING, "loading"}, {RESP_FAST, "fast"},     {RESP_NO_AUTH, "no_auth"}};
    const char *words[sizeof names / sizeof names[0] + 1];
    size_t count = 0;
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++)
        if (spec->flags & names[i].flag)
            words[count++] = names[i].name;
    if (has_movable_keys(spec))
        words[count++] = "movablekeys";
    write_words(writer, words, count);
}

/* Derives Redis's ACL categories from the flags and the group, and returns their number. */
static size_t get_categories(const struct resp_spec *spec, const char *ret_words[CATEGORIES_MAX])
{
    size_t count = 0;
    bool is_string = strcmp(spec->group, "string") == 0;
    if (spec->flags & (RESP_READ | RESP_WRITE)) {
        if (!is_string)
            ret_words[count++] = "@keyspace";
        ret_words[count++] = spec->flags & RESP_READ ? "@read" : "@write";
    }
    if (is_string)
        ret_words[count++] = "@string";
    if (spec->flags & RESP_ADMIN)
        ret_words[count++] = "@admin";
    ret_words[count++] = spec->flags & RESP_FAST ? "@fast" : "@slow";
    if (strcmp(spec->group, "connection") == 0)
        ret_words[count++] = "@connection";
    if (strcmp(spec->group, "transactions") == 0)
        ret_words[count++] = "@transaction";
    return count;
}

/* The table does not say how a write uses each key, so a write reports both reading and updating. */
static void write_key_flags(struct resp_writer *writer, const struct resp_spec *spec)
{
    if (spec->flags & RESP_WRITE)
        write_words(writer, (const char *const[]){"RW", "access", "update"}, 3);
    else
        write_words(writer, (const char *const[]){"RO", "access"}, 2);
}

static void write_text_field(struct resp_writer *writer, const char *name, const char *value)
{
    resp_write_text(writer, name);
    resp_write_text(writer, value);
}

static void write_int_field(struct resp_writer *writer, const char *name, int value)
{
    resp_write_text(writer, name);
    resp_write_int(writer, value);
}

/* Starts one of the two steps of a key specification; the caller writes its `fields`. */
static void begin_key_step(struct resp_writer *writer, const char *name, const char *type, size_t fields)
{
    resp_write_text(writer, name);
    resp_write_map(writer, 2);
    write_text_field(writer, "type", type);
    resp_write_text(writer, "spec");
    resp_write_map(writer, fields);
}

static void write_key_specs(struct resp_writer *writer, const struct resp_spec *spec)
{
    resp_write_set(writer, spec->first_key > 0);
    if (spec->first_key == 0)
        return;
    resp_write_map(writer, 3);
    resp_write_text(writer, "flags");
    write_key_flags(writer, spec);
    begin_key_step(writer, "begin_search", "index", 1);
    write_int_field(writer, "index", spec->first_key - has_movable_keys(spec));
    if (has_movable_keys(spec)) {
        begin_key_step(writer, "find_keys", "keynum", 3);
        write_int_field(writer, "keynumidx", 0);
        write_int_field(writer, "firstkey", 1);
        write_int_field(writer, "keystep", spec->key_step);
        return;
    }
    begin_key_step(writer, "find_keys", "range", 3);
    write_int_field(writer, "lastkey", spec->last_key < 0 ? spec->last_key : spec->last_key - spec->first_key);
    write_int_field(writer, "keystep", spec->key_step);
    write_int_field(writer, "limit", 0);
}

static void write_info(struct resp_writer *writer, const struct resp_spec *spec, bool is_sentinel)
{
    resp_write_array(writer, 10);
    resp_write_text(writer, spec->name);
    resp_write_int(writer, spec->arity);
    write_flags(writer, spec);
    resp_write_int(writer, has_movable_keys(spec) ? 0 : spec->first_key);
    resp_write_int(writer, has_movable_keys(spec) ? 0 : spec->last_key);
    resp_write_int(writer, has_movable_keys(spec) ? 0 : spec->key_step);
    const char *categories[CATEGORIES_MAX];
    write_words(writer, categories, get_categories(spec, categories));
    resp_write_set(writer, 0); /* tips */
    write_key_specs(writer, spec);
    struct rows rows;
    select_rows(spec, is_sentinel, &rows);
    (rows.count ? resp_write_array : resp_write_set)(writer, rows.count);
    for (size_t i = 0; i < rows.count; i++)
        write_info(writer, rows.specs[i], is_sentinel);
}

static void command_info(struct resp_writer *writer, const struct bytes *names, size_t count, bool is_sentinel)
{
    struct rows rows;
    select_rows(NULL, is_sentinel, &rows);
    size_t total = count ? count : rows.count;
    resp_write_array(writer, total);
    for (size_t i = 0; i < total; i++) {
        const struct resp_spec *spec = count ? find_by_full_name(names[i], is_sentinel) : rows.specs[i];
        if (spec)
            write_info(writer, spec, is_sentinel);
        else
            resp_write_null(writer);
    }
}

/* Splits a row's syntax at each `separator` outside brackets, and returns the number of items. */
static size_t split_syntax(struct bytes syntax, char separator, struct bytes ret_items[SYNTAX_ITEMS_MAX])
{
    size_t count = 0;
    for (size_t i = 0, start = 0, depth = 0; i <= syntax.len && count < SYNTAX_ITEMS_MAX; i++) {
        if (i == syntax.len || (syntax.data[i] == separator && depth == 0)) {
            ret_items[count++] = bytes_make(syntax.data + start, i - start);
            start = i + 1;
        } else {
            depth +=
                (syntax.data[i] == '[' || syntax.data[i] == '(') - (syntax.data[i] == ']' || syntax.data[i] == ')');
        }
    }
    return count;
}

static void write_arguments(struct resp_writer *writer, const struct bytes *items, size_t count);

static void write_argument(struct resp_writer *writer, struct bytes syntax)
{
    struct bytes items[SYNTAX_ITEMS_MAX];
    const char *type = NULL;
    size_t count = 1;
    bool is_optional = false, is_multiple = false;
    while (!type) {
        if ((count = split_syntax(syntax, '|', items)) > 1) {
            type = "oneof";
        } else if ((count = split_syntax(syntax, ' ', items)) > 1) {
            type = "block";
        } else if (syntax.data[syntax.len - 1] == '.') {
            is_multiple = true;
            syntax.len -= 3;
        } else if (syntax.data[0] == '[' || syntax.data[0] == '(') {
            is_optional |= syntax.data[0] == '[';
            syntax = bytes_make(syntax.data + 1, syntax.len - 2);
        } else {
            type = isupper(syntax.data[0])                     ? "pure-token"
                   : memmem(syntax.data, syntax.len, "key", 3) ? "key"
                                                               : "string";
        }
    }
    bool is_token = strcmp(type, "pure-token") == 0, is_key = strcmp(type, "key") == 0;
    resp_write_map(writer, 2 + (is_token || is_key) + (is_optional || is_multiple) + (count > 1));
    resp_write_text(writer, "name");
    resp_write_bulk(writer, syntax);
    write_text_field(writer, "type", type);
    if (is_key)
        write_int_field(writer, "key_spec_index", 0);
    if (is_token) {
        resp_write_text(writer, "token");
        resp_write_bulk(writer, syntax);
    }
    if (is_optional || is_multiple) {
        static const char *const flags[] = {"optional", "multiple"};
        resp_write_text(writer, "flags");
        write_words(writer, flags + !is_optional, is_optional + is_multiple);
    }
    if (count > 1)
        write_arguments(writer, items, count);
}

static void write_arguments(struct resp_writer *writer, const struct bytes *items, size_t count)
{
    resp_write_text(writer, "arguments");
    resp_write_array(writer, count);
    for (size_t i = 0; i < count; i++)
        write_argument(writer, items[i]);
}

static void write_docs(struct resp_writer *writer, const struct rows *rows, bool is_sentinel)
{
    resp_write_map(writer, rows->count);
    for (size_t i = 0; i < rows->count; i++) {
        const struct resp_spec *spec = rows->specs[i];
        struct rows subcommands;
        select_rows(spec, is_sentinel, &subcommands);
        resp_write_text(writer, spec->name);
        resp_write_map(writer, 2 + (spec->syntax[0] != '\0') + (subcommands.count > 0));
        write_text_field(writer, "summary", spec->summary);
        write_text_field(writer, "group", spec->group);
        if (spec->syntax[0]) {
            struct bytes items[SYNTAX_ITEMS_MAX];
            write_arguments(writer, items, split_syntax(bytes_of(spec->syntax), ' ', items));
        }
        if (subcommands.count > 0) {
            resp_write_text(writer, "subcommands");
            write_docs(writer, &subcommands, is_sentinel);
        }
    }
}

static void command_docs(struct resp_writer *writer, const struct bytes *names, size_t count, bool is_sentinel)
{
    struct rows rows = {0};
    bool is_selected[RESP_CMD_COUNT] = {0};
    if (count == 0)
        select_rows(NULL, is_sentinel, &rows);
    for (size_t i = 0; i < count; i++) {
        const struct resp_spec *spec = find_by_full_name(names[i], is_sentinel);
        if (spec && !is_selected[spec->id]) {
            is_selected[spec->id] = true;
            rows.specs[rows.count++] = spec;
        }
    }
    write_docs(writer, &rows, is_sentinel);
}

static void command_getkeys(struct resp_writer *writer, const struct bytes *args, size_t count, bool has_flags,
                            bool is_sentinel)
{
    const struct resp_spec *spec = resp_spec_find(args[0]);
    if (spec && spec->flags & RESP_CONTAINER && count > 1)
        spec = resp_spec_find_subcommand(spec, args[1]);
    if (!spec || !resp_spec_is_served(spec, is_sentinel)) {
        resp_write_error(writer, "ERR Invalid command specified");
    } else if (spec->first_key == 0) {
        resp_write_error(writer, "ERR The command has no key arguments");
    } else if (!resp_spec_resolve(args, count, is_sentinel, NULL)) {
        resp_write_error(writer, "ERR Invalid number of arguments specified for command");
    } else {
        size_t keys = resp_spec_key_count(spec, args, count);
        resp_write_array(writer, keys);
        for (size_t i = 0; i < keys; i++) {
            if (has_flags)
                resp_write_array(writer, 2);
            resp_write_bulk(writer, args[spec->first_key + i * spec->key_step]);
            if (has_flags)
                write_key_flags(writer, spec);
        }
    }
}

static bool has_category(const struct resp_spec *spec, struct bytes category)
{
    const char *words[CATEGORIES_MAX];
    for (size_t i = get_categories(spec, words); i > 0; i--)
        if (resp_arg_is(category, words[i - 1] + 1))
            return true;
    return false;
}

/* `args` are those after COMMAND LIST. No command belongs to a module. */
static void command_list(struct resp_writer *writer, const struct bytes *args, size_t count, bool is_sentinel)
{
    bool is_filtered = count == 3 && resp_arg_is(args[0], "filterby");
    bool by_pattern = is_filtered && resp_arg_is(args[1], "pattern");
    bool by_category = is_filtered && resp_arg_is(args[1], "aclcat");
    if (count > 0 && !by_pattern && !by_category && !(is_filtered && resp_arg_is(args[1], "module"))) {
        resp_write_error(writer, "ERR syntax error");
        return;
    }
    char pattern[RESP_PATTERN_BYTES_MAX];
    struct resp_glob glob;
    if (by_pattern) {
        if (args[2].len > sizeof pattern) {
            resp_write_error(writer, "ERR the pattern is longer than %zu bytes", sizeof pattern);
            return;
        }
        for (size_t i = 0; i < args[2].len; i++)
            pattern[i] = (char)tolower((unsigned char)args[2].data[i]);
        resp_glob_compile(&glob, bytes_make(pattern, args[2].len));
    }
    struct rows rows = {0};
    for (const struct resp_spec *spec = resp_specs; spec < resp_specs + RESP_CMD_COUNT; spec++)
        if (resp_spec_is_served(spec, is_sentinel) &&
            (!is_filtered || (by_pattern && resp_glob_match(&glob, bytes_of(spec->name))) ||
             (by_category && has_category(spec, args[2]))))
            rows.specs[rows.count++] = spec;
    resp_write_array(writer, rows.count);
    for (size_t i = 0; i < rows.count; i++)
        resp_write_text(writer, rows.specs[i]->name);
}

/* Writes a simple string: `name` in upper case, then `syntax`. */
static void write_usage(struct resp_writer *writer, const char *name, const char *syntax)
{
    char line[LINE_BYTES];
    snprintf(line, sizeof line, "%s%s%s", name, syntax[0] ? " " : "", syntax);
    for (size_t i = 0; name[i]; i++)
        line[i] = (char)toupper(line[i]);
    resp_write_simple(writer, line);
}

static void write_help(struct resp_writer *writer, const struct resp_spec *container, bool is_sentinel)
{
    struct rows rows;
    select_rows(container, is_sentinel, &rows);
    resp_write_array(writer, 1 + 2 * rows.count);
    write_usage(writer, container->name, "has these subcommands:");
    for (size_t i = 0; i < rows.count; i++) {
        char line[LINE_BYTES];
        write_usage(writer, strchr(rows.specs[i]->name, '|') + 1, rows.specs[i]->syntax);
        snprintf(line, sizeof line, "    %s", rows.specs[i]->summary);
        resp_write_simple(writer, line);
    }
}

bool resp_describe(struct resp_writer *writer, const struct resp_spec *spec, const struct bytes *args, size_t count,
                   bool is_sentinel)
{
    struct rows rows;
    switch (spec->id) {
    case RESP_CMD_COMMAND:
        command_info(writer, NULL, 0, is_sentinel);
        return true;
    case RESP_CMD_COMMAND_COUNT:
        select_rows(NULL, is_sentinel, &rows);
        resp_write_int(writer, (int64_t)rows.count);
        return true;
    case RESP_CMD_COMMAND_INFO:
    case RESP_CMD_COMMAND_DOCS:
        if (count - 2 > NAMES_MAX)
            resp_write_error(writer, "ERR more than %d command names; omit them to get all commands", NAMES_MAX);
        else
            (spec->id == RESP_CMD_COMMAND_INFO ? command_info : command_docs)(writer, args + 2, count - 2, is_sentinel);
        return true;
    case RESP_CMD_COMMAND_GETKEYS:
    case RESP_CMD_COMMAND_GETKEYSANDFLAGS:
        command_getkeys(writer, args + 2, count - 2, spec->id == RESP_CMD_COMMAND_GETKEYSANDFLAGS, is_sentinel);
        return true;
    case RESP_CMD_COMMAND_LIST:
        command_list(writer, args + 2, count - 2, is_sentinel);
        return true;
    default:
        if (!strstr(spec->name, "|help"))
            return false;
        write_help(writer, resp_spec_find(args[0]), is_sentinel);
        return true;
    }
}
