/* Replaces the tokens of a script that mean something else in Lua 5.4 than in 5.1:
 *
 *    12, 0xff            12.0, 0xffp0
 *    "\-"                "-"
 *    a .. b              a .. OPERAND .. b
 *    a % b, a ^ b        a % OPERAND ^ b, a ^ OPERAND ^ b
 *    #a                  LENGTH ^ a
 *    for i = a, b do     for i = LOOP(a, b, nil), LOOP[1], LOOP[2] do
 *    if math.type then   if math.type_of_lua_5_4 then
 *
 * The metamethods of these three objects are in lua51_operators.c. No parser is needed to find an operand: `..` and `^`
 * associate to the right, and the right operand of `^` extends exactly as far as that of `%` or `#`.
 *
 * In a native script only `..` and strings are replaced. Malformed tokens are copied, so that Lua reports them.
 */
#include "kvcore/store/redis/lua51_internal.h"

#include <ctype.h>

#define OBJECTS LUA51_OPERAND "," LUA51_LENGTH "," LUA51_LOOP
/* Turns a field of a library into one that does not exist. */
#define MISSING_SUFFIX "_of_lua_5_4"

/* --- tokens --- */

/* Returns 0 after the end. */
static int byte_at(struct bytes text, size_t at) { return at < text.len ? (unsigned char)text.data[at] : 0; }

static bool is_in(int byte, const char *set) { return byte && strchr(set, byte); }

static bool is_name_byte(int byte) { return isalnum(byte) || byte == '_'; }

static inline bool is_token(struct bytes token, const char *text) { return bytes_equal(token, bytes_of(text)); }

static bool is_listed(struct bytes token, const char *const *texts)
{
    for (int first = byte_at(token, 0); *texts; texts++)
        if (first == **texts && is_token(token, *texts))
            return true;
    return false;
}

#define IS_ANY(token, ...) is_listed(token, (const char *const[]){__VA_ARGS__, NULL})

/* Returns the length of a delimiter such as [==[ at `start`, or 0. */
static size_t measure_delimiter(struct bytes text, size_t start, int bracket)
{
    size_t at = start + 1;
    if (byte_at(text, start) != bracket)
        return 0;
    while (byte_at(text, at) == '=')
        at++;
    return byte_at(text, at) == bracket ? at + 1 - start : 0;
}

static size_t skip_long_string(struct bytes text, size_t at)
{
    size_t len = measure_delimiter(text, at, '[');
    for (at += len; at < text.len; at++)
        if (measure_delimiter(text, at, ']') == len)
            return at + len;
    return text.len;
}

static size_t skip_quoted_string(struct bytes text, size_t start)
{
    for (size_t at = start + 1; at < text.len; at += text.data[at] == '\\' ? 2 : 1)
        if (text.data[at] == text.data[start])
            return at + 1;
    return text.len;
}

static bool has_hex_prefix(struct bytes text, size_t at)
{
    return byte_at(text, at) == '0' && is_in(byte_at(text, at + 1), "xX");
}

static size_t skip_numeral(struct bytes text, size_t at)
{
    const char *exponent = has_hex_prefix(text, at) ? "pP" : "eE";
    while (is_name_byte(byte_at(text, at)) || byte_at(text, at) == '.')
        at += is_in(byte_at(text, at), exponent) && is_in(byte_at(text, at + 1), "+-") ? 2 : 1;
    return at;
}

static size_t skip_space_and_comments(struct bytes text, size_t at)
{
    for (;;) {
        while (isspace(byte_at(text, at)))
            at++;
        if (byte_at(text, at) != '-' || byte_at(text, at + 1) != '-')
            return at;
        if (measure_delimiter(text, at + 2, '['))
            at = skip_long_string(text, at + 2);
        else
            while (at < text.len && !is_in(byte_at(text, at), "\r\n"))
                at++;
    }
}

/* Returns the position after the token that starts at `at`. */
static size_t skip_token(struct bytes text, size_t at)
{
    int first = byte_at(text, at), second = byte_at(text, at + 1);

    if (isdigit(first) || (first == '.' && isdigit(second)))
        return skip_numeral(text, at);
    if (is_name_byte(first)) {
        while (is_name_byte(byte_at(text, at)))
            at++;
        return at;
    }

    if (first == '"' || first == '\'')
        return skip_quoted_string(text, at);
    if (measure_delimiter(text, at, '['))
        return skip_long_string(text, at);

    /* The operators of several bytes include those of Lua 5.4, by which is_native_syntax recognizes a script. */
    if (first == '.' && second == '.')
        return at + (byte_at(text, at + 2) == '.' ? 3 : 2);
    if ((first == second && is_in(first, "/<>:")) || (second == '=' && is_in(first, "=~<>")))
        return at + 2;
    return at + (at < text.len);
}

struct lexer {
    struct bytes source;
    size_t at;
    struct bytes space;     /* before the current token, with comments */
    struct bytes tokens[6]; /* the current one, then those before it */
    unsigned own_names;     /* the bit of each library whose name the script has declared for its own variable */
    unsigned earlier_names; /* those before the current declaration */
    enum { OUTSIDE_DECLARATION, BEFORE_PARAMETERS, IN_NAMES, IN_VALUES } place;
};

/* Returns the bit of a library, or of a global that a test of the Lua version uses, or 0. */
static unsigned library_bit(struct bytes name)
{
    static const char *const names[] = {"math", "string", "table", "unpack", "type", "tonumber", "_G", "_VERSION"};
    for (unsigned i = 0; i < sizeof names / sizeof names[0]; i++)
        if (byte_at(name, 0) == names[i][0] && is_token(name, names[i]))
            return 1u << i;
    return 0;
}

/* Updates `own_names` for the current token. Scopes are ignored, and `local math = math` only copies a library. */
static void track_declarations(struct lexer *lexer)
{
    struct bytes token = lexer->tokens[0];
    bool is_item = is_name_byte(byte_at(token, 0)) && IS_ANY(lexer->tokens[1], "local", "for", "(", ",", "=");
    int next = byte_at(lexer->source, skip_space_and_comments(lexer->source, lexer->at));
    bool is_field = (is_item && is_in(next, ".[")) || is_token(token, ".") || is_token(lexer->tokens[1], ".");

    if (IS_ANY(token, "local", "for", "function")) {
        lexer->place = is_token(token, "function") ? BEFORE_PARAMETERS : IN_NAMES;
        lexer->earlier_names = lexer->own_names;
        return;
    }

    /* A declared name hides the library of that name. If the library itself then appears as a value, and not as a
     * field or a call, the declaration has only copied it. The name is then the library's again, unless an earlier
     * declaration has hidden it. */
    if (lexer->place == BEFORE_PARAMETERS)
        lexer->place = is_token(token, "(") ? IN_NAMES : BEFORE_PARAMETERS;
    else if (lexer->place == IN_NAMES && is_token(token, "="))
        lexer->place = IN_VALUES;
    else if (lexer->place == IN_NAMES && is_item)
        lexer->own_names |= library_bit(token);
    else if (lexer->place == IN_VALUES && is_field)
        return;
    else if (lexer->place == IN_VALUES && is_item && !is_in(next, "({\"'"))
        lexer->own_names &= ~library_bit(token) | lexer->earlier_names;
    else if (!is_token(token, ","))
        lexer->place = OUTSIDE_DECLARATION;
}

/* Returns false at the end of the source. */
static bool advance(struct lexer *lexer)
{
    size_t start = skip_space_and_comments(lexer->source, lexer->at);
    lexer->space = bytes_make(lexer->source.data + lexer->at, start - lexer->at);
    lexer->at = skip_token(lexer->source, start);
    memmove(lexer->tokens + 1, lexer->tokens, sizeof lexer->tokens - sizeof *lexer->tokens);
    lexer->tokens[0] = bytes_make(lexer->source.data + start, lexer->at - start);
    track_declarations(lexer);
    return lexer->at > start;
}

/* --- native scripts --- */

static bool is_native_syntax(const struct bytes *tokens)
{
    return IS_ANY(tokens[0], "//", "&", "|", "~", "<<", ">>", "::", "_ENV") ||
           (is_token(tokens[2], "<") && IS_ANY(tokens[1], "const", "close") && is_token(tokens[0], ">"));
}

/* Returns whether the current token follows a field that only 5.4's library has, such as `math.type`. */
static bool follows_native_field(const struct lexer *lexer)
{
    const struct bytes *tokens = lexer->tokens;
    if (!is_token(tokens[2], ".") || is_token(tokens[4], ".") || lexer->own_names & library_bit(tokens[3]))
        return false;
    if (is_token(tokens[3], "math"))
        return IS_ANY(tokens[1], "type", "tointeger", "maxinteger", "mininteger", "ult");
    return IS_ANY(tokens[3], "string", "table") && IS_ANY(tokens[1], "pack", "unpack", "move");
}

/* Returns whether the script only tests for that field, as in `unpack or table.unpack`, and so also runs in Valkey.
 * The two constants are mostly operands or default values, as in `ARGV[1] or math.maxinteger`. */
static bool is_feature_test(const struct bytes *tokens)
{
    struct bytes before = tokens[4], after = tokens[0];
    bool is_condition = IS_ANY(after, "and", "or", "then");
    if (IS_ANY(tokens[1], "maxinteger", "mininteger"))
        return is_condition && IS_ANY(before, "=", "(", ",", "if", "elseif", "not", "return");
    if (IS_ANY(after, "(", "{"))
        return false;
    return is_condition || IS_ANY(after, "==", "~=") || IS_ANY(before, "not", "or") ||
           (is_token(tokens[5], "type") && is_token(before, "("));
}

/* Returns whether the current token may be part of a condition that has the same value in every run, and no effect. */
static bool is_constant_token(const struct lexer *lexer, unsigned assigned_names)
{
    struct bytes token = lexer->tokens[0];
    if (follows_native_field(lexer))
        return false;
    if (IS_ANY(token, "match", "find", "sub"))
        return IS_ANY(lexer->tokens[1], ".", ":");
    return library_bit(token) & ~(lexer->own_names | assigned_names) || is_in(byte_at(token, 0), "\"'0123456789") ||
           IS_ANY(token, "nil", "true", "false", "not", "and", "or", "==", "~=", "<", "<=", ">", ">=", "(", ")", ",",
                  ".", ":", "-");
}

/* Evaluates the condition after the current `if` or `elseif`. Returns 1 or 0, or -1 unless it is a constant. */
static int evaluate_condition(lua_State *lua, struct lexer lexer, unsigned assigned_names)
{
    size_t start = lexer.at;
    while (advance(&lexer) && !is_token(lexer.tokens[0], "then"))
        if (!is_constant_token(&lexer, assigned_names))
            return -1;
    lua_pushliteral(lua, "if ");
    lua_pushlstring(lua, lexer.source.data + start, lexer.at - start);
    lua_pushliteral(lua, " return true end");
    lua_concat(lua, 3);
    int status = luaL_loadbufferx(lua, lua_tostring(lua, -1), lua_rawlen(lua, -1), "", "t");
    status = status == LUA_OK ? lua_pcall(lua, 0, 1, 0) : status;
    if (status == LUA_ERRMEM)
        lua_error(lua);
    int value = status == LUA_OK ? lua_toboolean(lua, -1) : -1;
    lua_pop(lua, 2);
    return value;
}

/* Returns whether the previous token may be a variable that gets a new value. Call it outside brackets. */
static bool follows_assigned_name(const struct lexer *lexer)
{
    const struct bytes *tokens = lexer->tokens;
    if (is_token(tokens[2], "."))
        return false;
    if (is_token(tokens[0], ","))
        return lexer->place == OUTSIDE_DECLARATION && IS_ANY(tokens[1], "unpack", "type", "tonumber");
    return is_token(tokens[2], "function") || (is_token(tokens[0], "=") && lexer->place != IN_VALUES);
}

/* Returns whether a field of 5.4 appears outside the branches that no run takes, such as the `else` of `if unpack`.
 * `known_names` has the bits of the names that the script is already known to assign to. */
static bool can_reach_native_field(lua_State *lua, struct bytes source, unsigned known_names)
{
    struct lexer lexer = {.source = source};
    const struct bytes *tokens = lexer.tokens;
    unsigned assigned_names = known_names;
    int depth = 0, dead_depth = 0; /* of the current block, and of the branch that no run takes, or 0 */
    uint64_t decided = 0; /* a stack with a bit for each open block, which is set after a condition that is true */
    uint64_t nested = 0;  /* a stack with a bit for each open block or bracket, which is set for a bracket */

    while (advance(&lexer)) {
        if (!dead_depth && follows_native_field(&lexer))
            return true;

        /* A name that the script assigns to is no constant. Inside brackets, `=` and `,` belong to a table or a
         * call. */
        if (!dead_depth && !(nested & 1) && follows_assigned_name(&lexer))
            assigned_names |= library_bit(tokens[1]);
        if (IS_ANY(tokens[0], "{", "(", "if", "do", "function"))
            nested = nested << 1 | IS_ANY(tokens[0], "{", "(");
        else if (IS_ANY(tokens[0], "}", ")", "end"))
            nested >>= 1;

        /* A dead branch ends at the next `elseif`, `else` or `end` of its own block. */
        if (dead_depth == depth && IS_ANY(tokens[0], "elseif", "else", "end"))
            dead_depth = 0;
        if (IS_ANY(tokens[0], "if", "do", "function")) {
            depth++;
            decided <<= 1;
        } else if (is_token(tokens[0], "end")) {
            depth--;
            decided >>= 1;
        }
        if (dead_depth || !IS_ANY(tokens[0], "if", "elseif", "else"))
            continue;

        /* A branch is dead if its condition is always false, or if an earlier one of the same `if` is always true. */
        int value = -1;
        if (decided & 1)
            value = 0;
        else if (!is_token(tokens[0], "else"))
            value = evaluate_condition(lua, lexer, assigned_names);
        decided |= value == 1;
        dead_depth = value == 0 ? depth : 0;
    }

    if (follows_native_field(&lexer))
        return true; /* the field is the last token */

    /* In a loop or a function, an assignment also affects the conditions before it. */
    return assigned_names != known_names && can_reach_native_field(lua, source, assigned_names);
}

static bool is_native_source(lua_State *lua, struct bytes source)
{
    struct lexer lexer = {.source = source};
    const struct bytes *tokens = lexer.tokens;
    bool uses_field = false, tests_field = false;
    for (bool has_more = true; has_more;) {
        has_more = advance(&lexer);
        if (is_native_syntax(tokens))
            return true;
        if (follows_native_field(&lexer)) {
            uses_field = true;
            tests_field |= is_feature_test(tokens);
        }
    }
    return uses_field && !tests_field && can_reach_native_field(lua, source, 0);
}

/* --- replacing --- */

/* `at` is the position after a backslash. */
static bool is_known_escape(struct bytes token, size_t at)
{
    if (byte_at(token, at) == 'x')
        return isxdigit(byte_at(token, at + 1)) && isxdigit(byte_at(token, at + 2));
    if (byte_at(token, at) == 'u')
        return byte_at(token, at + 1) == '{';
    return is_in(byte_at(token, at), "abfnrtvz\\\"'\r\n0123456789");
}

static void add_quoted_string(luaL_Buffer *out, struct bytes token)
{
    for (size_t at = 0; at < token.len; at++) {
        if (token.data[at] == '\\' && at + 1 < token.len && is_known_escape(token, ++at))
            luaL_addchar(out, '\\');
        luaL_addchar(out, token.data[at]);
    }
}

static const char *float_suffix_of(struct bytes numeral)
{
    bool is_hex = has_hex_prefix(numeral, 0);
    for (size_t at = is_hex ? 2 : 0; at < numeral.len; at++)
        if (!(is_hex ? isxdigit(byte_at(numeral, at)) : isdigit(byte_at(numeral, at))))
            return "";
    return is_hex ? "p0" : ".0";
}

/* `loops` is a stack with a bit for each open bracket. The bit is set between the `=` of a loop and its `do`. */
static void add_float_token(luaL_Buffer *out, const struct bytes *tokens, uint64_t *loops)
{
    struct bytes token = tokens[0];
    if (is_token(token, "#")) {
        luaL_addstring(out, " " LUA51_LENGTH "^");
        return;
    }
    if (is_token(token, "do") && (*loops & 1)) {
        luaL_addstring(out, ",nil)," LUA51_LOOP "[1]," LUA51_LOOP "[2]");
        *loops ^= 1;
    }
    luaL_addlstring(out, token.data, token.len);
    if (isdigit(byte_at(token, 0))) {
        luaL_addstring(out, float_suffix_of(token));
    } else if (IS_ANY(token, "%", "^")) {
        luaL_addstring(out, LUA51_OPERAND "^");
    } else if (IS_ANY(token, "(", "[", "{")) {
        *loops <<= 1;
    } else if (IS_ANY(token, ")", "]", "}")) {
        *loops >>= 1;
    } else if (is_token(token, "=") && is_token(tokens[2], "for")) {
        luaL_addstring(out, LUA51_LOOP "(");
        *loops |= 1;
    }
}

bool lua51_rewrite(lua_State *lua, struct bytes source)
{
    struct lexer lexer = {.source = source.len ? source : bytes_of("")};
    bool is_native = is_native_source(lua, lexer.source);
    uint64_t loops = 0;
    luaL_Buffer out;
    luaL_buffinit(lua, &out);
    luaL_addstring(&out, "local " OBJECTS "=" OBJECTS ";"); /* faster than globals, and independent of _ENV */
    while (advance(&lexer)) {
        struct bytes token = lexer.tokens[0];
        if (!is_native && follows_native_field(&lexer) && is_feature_test(lexer.tokens))
            luaL_addstring(&out, MISSING_SUFFIX);
        luaL_addlstring(&out, lexer.space.data, lexer.space.len);
        if (is_in(byte_at(token, 0), "\"'"))
            add_quoted_string(&out, token);
        else if (is_token(token, ".."))
            luaL_addstring(&out, ".." LUA51_OPERAND "..");
        else if (is_native)
            luaL_addlstring(&out, token.data, token.len);
        else
            add_float_token(&out, lexer.tokens, &loops);
    }
    luaL_addlstring(&out, lexer.space.data, lexer.space.len);
    luaL_pushresult(&out);
    return is_native;
}
