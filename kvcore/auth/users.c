/* The table owns a copy of the text, with each field NUL-terminated, and a second block of the same size for the
 * decoded prefixes. The grants point into both.
 *
 * An error message quotes a field only if its syntax shows that it is not a password. A password written by mistake in
 * place of the hash, possibly with spaces, or before the name must not reach a log.
 */
#include "kvcore/auth/users.h"

#include "kvcore/text/hex.h"
#include "kvcore/text/text.h"

#include <errno.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

struct entry {
    struct user user;
    size_t line;
};

struct users {
    struct entry *entries; /* sorted by name */
    size_t count, capacity;
    char *text, *prefixes;
};

struct users_parser {
    struct users *users;
    char *rest;   /* unparsed remainder of the line */
    char *prefix; /* destination of the next decoded prefix */
    size_t line;
    struct errmsg *errmsg;
};

__attribute__((format(printf, 2, 3))) static int fail(struct users_parser *parser, const char *format, ...)
{
    errmsg_set(parser->errmsg, -EINVAL, "line %zu: ", parser->line);
    va_list arguments;
    va_start(arguments, format);
    errmsg_vappend(parser->errmsg, format, arguments);
    va_end(arguments);
    return -EINVAL;
}

/* --- fields --- */

/* Returns NULL at the end of the line or at a comment. */
static char *next_field(struct users_parser *parser)
{
    char *word = parser->rest;
    for (size_t space; (space = text_space_len(word));)
        word += space;
    if (*word == '\0' || *word == '#')
        return NULL;
    char *end = word;
    while (*end && !text_space_len(end))
        end++;
    parser->rest = end + text_space_len(end);
    *end = '\0';
    return word;
}

bool user_name_is_valid(struct bytes name)
{
    if (name.len == 0 || name.len >= USER_NAME_BYTES)
        return false;
    for (size_t i = 0; i < name.len; i++) {
        char letter = name.data[i];
        if (!text_is_alphanumeric(letter) && letter != '_' &&
            (i == 0 || (letter != '.' && letter != '-' && letter != '@')))
            return false;
    }
    return true;
}

/* Matches the format of crypt(5): $id$, parameters and salt, then `$` and the hash itself. */
static bool is_hash(const char *word)
{
    enum { PROPER_BYTES_MIN = 22 };
    size_t len = strlen(word), id_end = 1;
    if (word[0] != '$' || len >= USER_HASH_BYTES)
        return false;
    while (text_is_alphanumeric(word[id_end]))
        id_end++;
    for (size_t i = 0; i < len; i++)
        if (word[i] <= ' ' || word[i] > '~')
            return false;
    const char *last = strrchr(word, '$');
    return id_end > 1 && word[id_end] == '$' && last > word + id_end && strlen(last + 1) >= PROPER_BYTES_MIN;
}

/* --- prefixes --- */

/* Returns an error message for an invalid decoded prefix, or NULL. */
static const char *validate_prefix(struct bytes prefix, bool is_wildcard)
{
    if (prefix.len > PREFIX_BYTES_MAX)
        return "is longer than 512 bytes: grant the permission on a directory above it";
    for (size_t start = 0, end; prefix.len && start <= prefix.len; start = end + 1) {
        const char *slash = memchr(prefix.data + start, '/', prefix.len - start);
        end = slash ? (size_t)(slash - prefix.data) : prefix.len;
        struct bytes name = bytes_make(prefix.data + start, end - start);
        if (name.len > NAME_BYTES_MAX)
            return "has a component of more than 255 bytes, which no key has";
        if (is_wildcard && !slash)
            break;
        if (name.len == 0)
            return "has an empty component: write one '/' between two names";
        if (bytes_equal(name, bytes_of(".")) || bytes_equal(name, bytes_of("..")))
            return "has a component '.' or '..': write the key from the root, or / for everything";
    }
    return NULL;
}

/* Returns whether the prefix starts or ends with a typographic quote or a backtick, as when it was copied from a
 * document. Inside a name, such a character is an apostrophe. */
static bool has_outer_quote(const char *text)
{
    static const char *const quotes[] = {"`",      "\u00ab", "\u00b4", "\u00bb", "\u2018", "\u2019", "\u201a",
                                         "\u201b", "\u201c", "\u201d", "\u201e", "\u201f", "\u2032", "\u2033",
                                         "\u2039", "\u203a", "\u300c", "\u300d", "\uff02", "\uff07"};
    size_t end = strlen(text);
    while (end && (text[end - 1] == '/' || text[end - 1] == '*'))
        end--;
    for (size_t i = 0; i < sizeof quotes / sizeof *quotes; i++) {
        size_t len = strlen(quotes[i]);
        if (end >= len && (memcmp(text, quotes[i], len) == 0 || memcmp(text + end - len, quotes[i], len) == 0))
            return true;
    }
    return false;
}

/* Decodes grant->text, ignoring a leading or trailing '/'. Returns an error message, or NULL on success. */
static const char *decode_prefix(struct users_parser *parser, struct grant *grant)
{
    const char *in = grant->text + (grant->text[0] == '/');
    char *out = parser->prefix;
    if (grant->text[0] == '\0')
        return "is empty: write a key, or / for everything";
    if (has_outer_quote(in))
        return "is in typographic quotes: remove them; if a name has such a character, write its bytes as %XX";
    for (; *in; in++) {
        if (*in == '*' && in[1])
            return "has a '*' that is not at its end: write %2A for that character in a name";
        if (*in == '"' || *in == '\'' || *in == ',')
            return "has a quote or a comma: write a separate permission for each prefix; in a name write %20 for a "
                   "space, %2C for a comma, %22 and %27 for quotes";
        if (*in == '*') {
            grant->is_wildcard = true;
        } else if (*in == '%') {
            int high = hex_digit(in[1]), low = high < 0 ? -1 : hex_digit(in[2]);
            if (low < 0 || high + low == 0)
                return "has a '%' without the two hexadecimal digits of a byte other than 0: write %25 for '%' itself";
            *out++ = (char)(high * 16 + low);
            in += 2;
        } else if (*in != '/' || in[1] || out == parser->prefix) {
            *out++ = *in;
        }
    }
    grant->prefix = bytes_make(parser->prefix, (size_t)(out - parser->prefix));
    parser->prefix = out;
    return validate_prefix(grant->prefix, grant->is_wildcard);
}

/* --- lines --- */

static int parse_grant(struct users_parser *parser, const char *word, struct user *user)
{
    struct permissions *permissions = &user->permissions;
    struct grant grant = {0};
    if (strcmp(word, "monitor") == 0) {
        permissions->can_monitor = true;
        return 0;
    }
    if (strncmp(word, "monitor=", strlen("monitor=")) == 0)
        return fail(parser, "the permission monitor covers the whole store: write it without '=' and a prefix");
    for (enum permission permission = PERM_READ; permission <= PERM_ADMIN; permission++) {
        size_t len = strlen(permission_name(permission));
        if (strncmp(word, permission_name(permission), len) == 0 && word[len] == '=')
            grant = (struct grant){.permission = permission, .text = word + len + 1};
    }
    if (!grant.text)
        return fail(parser,
                    "field %zu is not a permission: write read=PREFIX, write=PREFIX or admin=PREFIX, without spaces, "
                    "or monitor; a space in a prefix is %%20",
                    permissions->count + permissions->can_monitor + 3);
    const char *problem = decode_prefix(parser, &grant);
    if (problem)
        return fail(parser, "the prefix in '%.64s' %s", word, problem);
    if (permissions->count == USER_GRANTS_MAX)
        return fail(parser, "%s has more than %d permissions: put the keys below fewer prefixes", user->name,
                    USER_GRANTS_MAX);
    struct grant *grants = realloc(permissions->grants, (permissions->count + 1) * sizeof *grants);
    if (!grants)
        return -ENOMEM;
    permissions->grants = grants;
    grants[permissions->count++] = grant;
    return 0;
}

static struct user *add_user(struct users *users, size_t line)
{
    if (users->count == users->capacity) {
        size_t capacity = users->capacity ? 2 * users->capacity : 8;
        struct entry *entries = realloc(users->entries, capacity * sizeof *entries);
        if (!entries)
            return NULL;
        users->entries = entries;
        users->capacity = capacity;
    }
    users->entries[users->count] = (struct entry){.line = line};
    return &users->entries[users->count++].user;
}

static int parse_line(struct users_parser *parser)
{
    const char *name = next_field(parser);
    if (!name)
        return 0;
    if (!user_name_is_valid(bytes_of(name)))
        return fail(parser,
                    "the first field is not a user name: write NAME HASH PERMISSION..., separated by spaces; a name "
                    "has up to %d letters, digits and . _ - @",
                    USER_NAME_BYTES - 1);
    const char *hash = next_field(parser);
    if (!hash || !is_hash(hash))
        return fail(parser, "the second field is not a password hash: write the output of `kv passwd`, which starts "
                            "with $y$ or similar, and never the password itself");
    if (parser->users->count == USERS_MAX)
        return fail(parser, "there are more than %d users: remove some", USERS_MAX);
    struct user *user = add_user(parser->users, parser->line);
    if (!user)
        return -ENOMEM;
    strcpy(user->name, name);
    strcpy(user->hash, hash);
    int rc = 0;
    for (const char *word; rc == 0 && (word = next_field(parser));)
        rc = parse_grant(parser, word, user);
    return rc;
}

static int parse_lines(struct users_parser *parser, char *line, const char *text_end)
{
    for (char *end; line < text_end; line = end + 1) {
        parser->line++;
        end = line + strcspn(line, "\r\n");
        if (*end == '\0' && end < text_end)
            return fail(parser, "the line contains a NUL byte: save the file as UTF-8 text");
        if (end[0] == '\r' && end[1] == '\n')
            *end++ = '\0';
        *end = '\0';
        parser->rest = line;
        int rc = parse_line(parser);
        if (rc < 0)
            return rc;
    }
    return 0;
}

static int compare_entries(const void *a, const void *b)
{
    const struct entry *one = a, *other = b;
    int order = strcmp(one->user.name, other->user.name);
    return order ? order : (one->line > other->line) - (one->line < other->line);
}

static int sort_users(struct users_parser *parser)
{
    struct entry *entries = parser->users->entries;
    if (entries)
        qsort(entries, parser->users->count, sizeof *entries, compare_entries);
    for (size_t i = 1; i < parser->users->count; i++)
        if (strcmp(entries[i - 1].user.name, entries[i].user.name) == 0) {
            parser->line = entries[i].line;
            return fail(parser, "%s is already defined in line %zu: write all permissions of a user on one line",
                        entries[i].user.name, entries[i - 1].line);
        }
    return 0;
}

/* --- the table --- */

int users_parse(struct bytes text, struct users **ret_users, struct errmsg *errmsg)
{
    struct users *users = calloc(1, sizeof *users);
    struct users_parser parser = {.users = users, .errmsg = errmsg};
    int rc = users && (users->text = calloc(1, text.len + 1)) && (users->prefixes = malloc(text.len + 1)) ? 0 : -ENOMEM;
    if (rc == 0 && text.len) {
        memcpy(users->text, text.data, text.len);
        parser.prefix = users->prefixes;
        rc = parse_lines(&parser, users->text, users->text + text.len);
    }
    if (rc == 0)
        rc = sort_users(&parser);
    if (rc == -ENOMEM)
        fail(&parser, "out of memory for the users");
    if (rc < 0)
        users_free(users);
    else
        *ret_users = users;
    return rc;
}

void users_free(struct users *users)
{
    if (!users)
        return;
    for (size_t i = 0; i < users->count; i++)
        free(users->entries[i].user.permissions.grants);
    free(users->entries);
    free(users->text);
    free(users->prefixes);
    free(users);
}

static int compare_name(const void *name, const void *entry)
{
    return bytes_compare(*(const struct bytes *)name, bytes_of(((const struct entry *)entry)->user.name));
}

const struct user *users_find(const struct users *users, struct bytes name)
{
    const struct entry *entry =
        users_count(users) ? bsearch(&name, users->entries, users->count, sizeof *entry, compare_name) : NULL;
    return entry ? &entry->user : NULL;
}

size_t users_count(const struct users *users) { return users ? users->count : 0; }

const struct user *users_at(const struct users *users, size_t index)
{
    return index < users_count(users) ? &users->entries[index].user : NULL;
}
