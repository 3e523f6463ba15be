/* Jansson parses. The encoder does not use Jansson, which formats numbers and escapes differently from Valkey, and
 * rejects binary strings.
 *
 * All memory here, including Jansson's, is Lua userdata. So the sandbox's limit covers it, and neither an error nor a
 * timeout can leak it.
 */
#include "kvcore/store/redis/script_cjson.h"

#include "kvcore/base/bytes.h"
#include "kvcore/store/redis/sandbox.h"

#include <jansson.h>
#include <lauxlib.h>
#include <lualib.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum {
    DEPTH_MAX = 1000,
    SPARSE_LENGTH_MAX = 10, /* a longer array must be at least half full */
    STACK_SLOTS_PER_LEVEL = 8,
    INITIAL_BYTES = 4096, /* on the C stack */
    ARENA_CHUNK_BYTES = 32 << 10,
    MEMORY_INDEX = 2, /* the slot of Lua's stack that protects the userdata from the collector */
    NUMBER_BYTES = 32,
};

struct decoder {
    lua_State *lua;
    struct bytes input; /* what Jansson has not read yet */
    char *arena;        /* the unused part of the newest chunk */
    size_t arena_bytes;
};

struct encoder {
    lua_State *lua;
    char *data;
    size_t len, capacity;
};

/* Set only while this thread is inside Jansson for a script. Global, because Jansson's allocator has no context. */
static thread_local struct decoder *active_decoder;

static struct bytes format_number(lua_State *lua, int index, char text[NUMBER_BYTES])
{
    snprintf(text, NUMBER_BYTES, "%.14g", lua_tonumber(lua, index));
    return bytes_of(text);
}

static struct bytes check_text(lua_State *lua, int index)
{
    size_t len;
    const char *data = luaL_checklstring(lua, index, &len);
    return bytes_make(data, len);
}

/* --- Jansson's memory and time --- */

static void enter_jansson(struct decoder *decoder)
{
    sandbox_shield();
    active_decoder = decoder;
}

/* Does not return after a timeout. Jansson holds no lock during a callback, so a callback may jump out of it. */
static void leave_jansson(void)
{
    active_decoder = NULL;
    sandbox_unshield();
}

/* Raises Lua's error at the memory limit. Returning NULL would be unsafe: Jansson's lexer ignores some failures. */
static void grow_arena(struct decoder *decoder, size_t bytes)
{
    lua_State *lua = decoder->lua;
    leave_jansson();
    decoder->arena_bytes = bytes > ARENA_CHUNK_BYTES ? bytes : ARENA_CHUNK_BYTES;
    decoder->arena = lua_newuserdatauv(lua, decoder->arena_bytes, 1);
    lua_insert(lua, MEMORY_INDEX);
    lua_setiuservalue(lua, MEMORY_INDEX, 1); /* each chunk refers to the previous one */
    enter_jansson(decoder);
}

static void *on_allocate(size_t bytes)
{
    struct decoder *decoder = active_decoder;
    if (!decoder)
        return malloc(bytes);
    bytes += -bytes % sizeof(double);
    if (bytes > decoder->arena_bytes)
        grow_arena(decoder, bytes);
    decoder->arena += bytes;
    decoder->arena_bytes -= bytes;
    return decoder->arena - bytes;
}

static void on_free(void *data)
{
    if (!active_decoder)
        free(data);
}

/* Runs before any thread can use Jansson. */
__attribute__((constructor)) static void set_allocator(void) { json_set_alloc_funcs(on_allocate, on_free); }

/* Jansson reads 1 KiB at a time, so the time limit also applies to input that needs no memory. */
static size_t on_read(void *buffer, size_t capacity, void *user)
{
    struct decoder *decoder = user;
    size_t len = decoder->input.len < capacity ? decoder->input.len : capacity;
    leave_jansson();
    memcpy(buffer, decoder->input.data, len);
    decoder->input = bytes_make(decoder->input.data + len, decoder->input.len - len);
    enter_jansson(decoder);
    return len;
}

/* --- cjson.decode --- */

static void push_value(lua_State *lua, json_t *value, int depth);

static void push_table(lua_State *lua, json_t *value, int depth)
{
    if (depth > DEPTH_MAX)
        luaL_error(lua, "Found too many nested data structures (%d)", depth);
    luaL_checkstack(lua, STACK_SLOTS_PER_LEVEL, NULL);
    lua_newtable(lua);
    for (size_t i = 0; i < json_array_size(value); i++) {
        push_value(lua, json_array_get(value, i), depth);
        lua_rawseti(lua, -2, (lua_Integer)i + 1);
    }
    for (void *member = json_object_iter(value); member; member = json_object_iter_next(value, member)) {
        push_value(lua, json_object_iter_value(member), depth);
        lua_setfield(lua, -2, json_object_iter_key(member));
    }
}

static void push_value(lua_State *lua, json_t *value, int depth)
{
    if (json_is_string(value))
        lua_pushlstring(lua, json_string_value(value), json_string_length(value));
    else if (json_is_real(value))
        lua_pushnumber(lua, json_real_value(value));
    else if (json_is_boolean(value))
        lua_pushboolean(lua, json_is_true(value));
    else if (json_is_null(value))
        lua_pushlightuserdata(lua, NULL);
    else
        push_table(lua, value, depth + 1);
}

static int decode(lua_State *lua)
{
    alignas(double) char initial[INITIAL_BYTES];
    char number[NUMBER_BYTES];
    struct decoder decoder = {.lua = lua, .arena = initial, .arena_bytes = sizeof initial};
    json_error_t error;
    luaL_argcheck(lua, lua_gettop(lua) == 1, 1, "expected 1 argument");
    decoder.input = lua_type(lua, 1) == LUA_TNUMBER ? format_number(lua, 1, number) : check_text(lua, 1);
    if (memchr(decoder.input.data, '\0', decoder.input.len)) /* Jansson would skip one that follows a number */
        return luaL_error(lua, "Cannot decode JSON: the text has a zero byte");
    lua_settop(lua, MEMORY_INDEX);
    enter_jansson(&decoder);
    json_t *value =
        json_load_callback(on_read, &decoder, JSON_DECODE_ANY | JSON_DECODE_INT_AS_REAL | JSON_ALLOW_NUL, &error);
    leave_jansson();
    if (!value)
        return luaL_error(lua, "Cannot decode JSON: %s at character %d", error.text, error.position);
    push_value(lua, value, 0);
    return 1;
}

/* --- cjson.encode --- */

/* A luaL_Buffer must be at the top of the stack, where the tables are. */
static void append(struct encoder *encoder, struct bytes text)
{
    if (text.len > encoder->capacity - encoder->len) {
        encoder->capacity = 2 * encoder->capacity + text.len;
        encoder->data = memcpy(lua_newuserdatauv(encoder->lua, encoder->capacity, 0), encoder->data, encoder->len);
        lua_replace(encoder->lua, MEMORY_INDEX);
    }
    memcpy(encoder->data + encoder->len, text.data, text.len);
    encoder->len += text.len;
}

static void append_char(struct encoder *encoder, char c) { append(encoder, bytes_make(&c, 1)); }

static void write_escape(struct encoder *encoder, unsigned char c)
{
    static const char letters[128] = {
        ['"'] = '"', ['\\'] = '\\', ['/'] = '/', ['\b'] = 'b', ['\f'] = 'f', ['\n'] = 'n', ['\r'] = 'r', ['\t'] = 't'};
    char text[8] = {'\\', letters[c]};
    if (!letters[c])
        snprintf(text, sizeof text, "\\u%04x", c);
    append(encoder, bytes_of(text));
}

static void write_string(struct encoder *encoder, struct bytes text)
{
    size_t start = 0;
    append_char(encoder, '"');
    for (size_t i = 0; i < text.len; i++) {
        unsigned char c = (unsigned char)text.data[i];
        if (c < ' ' || c == '"' || c == '\\' || c == '/' || c == 0x7f) {
            append(encoder, bytes_make(text.data + start, i - start));
            write_escape(encoder, c);
            start = i + 1;
        }
    }
    append(encoder, bytes_make(text.data + start, text.len - start));
    append_char(encoder, '"');
}

static void reject_value(lua_State *lua, const char *reason)
{
    luaL_error(lua, "Cannot serialise %s: %s", luaL_typename(lua, -1), reason);
}

/* Returns the text of the string or number on the stack. */
static struct bytes format_scalar(lua_State *lua, char number[NUMBER_BYTES])
{
    if (lua_type(lua, -1) == LUA_TSTRING)
        return check_text(lua, -1);
    if (!isfinite(lua_tonumber(lua, -1)))
        reject_value(lua, "must not be NaN or Inf");
    return format_number(lua, -1, number);
}

/* Returns the length of the table on the stack, or 0 if it is an object. Valkey also makes an object of a table whose
 * keys all exceed 31 bits, such as times in milliseconds. */
static int measure_array(lua_State *lua)
{
    lua_Number lowest = INFINITY, highest = 0, count = 0;
    for (lua_pushnil(lua); lua_next(lua, -2); lua_pop(lua, 1), count++) {
        lua_Number key = lua_type(lua, -2) == LUA_TNUMBER ? lua_tonumber(lua, -2) : 0;
        if (key < 1 || key != floor(key)) {
            lua_pop(lua, 2);
            return 0;
        }
        lowest = fmin(lowest, key);
        highest = fmax(highest, key);
    }
    if (lowest > INT32_MAX)
        return 0;
    if (highest > SPARSE_LENGTH_MAX && highest > 2 * count)
        reject_value(lua, "excessively sparse array");
    return (int)highest;
}

static int compare_keys(lua_State *lua)
{
    int left = lua_type(lua, 1), right = lua_type(lua, 2);
    lua_pushboolean(lua, left == right ? lua_compare(lua, 1, 2, LUA_OPLT) : left == LUA_TNUMBER);
    return 1;
}

/* Lua 5.4 seeds its hashes randomly, so without sorting, each node would encode the same table differently. The upvalue
 * is table.sort; a timeout must not interrupt qsort, which allocates. */
static void push_sorted_keys(lua_State *lua)
{
    lua_newtable(lua);
    lua_pushnil(lua);
    for (lua_Integer i = 1; lua_next(lua, -3); i++) {
        lua_copy(lua, -2, -1);
        if (!lua_isstring(lua, -1))
            reject_value(lua, "table key must be a number or string");
        lua_rawseti(lua, -3, i);
    }
    lua_pushvalue(lua, lua_upvalueindex(1));
    lua_pushvalue(lua, -2);
    lua_pushcfunction(lua, compare_keys);
    lua_call(lua, 2, 0);
}

static void write_value(struct encoder *encoder, int depth);

static void write_object(struct encoder *encoder, int depth)
{
    lua_State *lua = encoder->lua;
    char number[NUMBER_BYTES];
    push_sorted_keys(lua);
    append_char(encoder, '{');
    for (lua_Integer i = 1; lua_rawgeti(lua, -1, i) != LUA_TNIL; i++) {
        if (i > 1)
            append_char(encoder, ',');
        write_string(encoder, format_scalar(lua, number));
        append_char(encoder, ':');
        lua_rawget(lua, -3);
        write_value(encoder, depth);
    }
    lua_pop(lua, 2);
    append_char(encoder, '}');
}

static void write_table(struct encoder *encoder, int depth)
{
    lua_State *lua = encoder->lua;
    if (depth > DEPTH_MAX)
        luaL_error(lua, "Cannot serialise, excessive nesting (%d)", depth);
    luaL_checkstack(lua, STACK_SLOTS_PER_LEVEL, NULL);
    int length = measure_array(lua);
    if (length == 0) {
        write_object(encoder, depth);
        return;
    }
    for (int i = 1; i <= length; i++) {
        append_char(encoder, i == 1 ? '[' : ',');
        lua_rawgeti(lua, -1, i);
        write_value(encoder, depth);
    }
    append_char(encoder, ']');
}

/* Encodes the value on the stack, and pops it. */
static void write_value(struct encoder *encoder, int depth)
{
    lua_State *lua = encoder->lua;
    char number[NUMBER_BYTES];
    int type = lua_type(lua, -1);
    if (type == LUA_TSTRING)
        write_string(encoder, check_text(lua, -1));
    else if (type == LUA_TNUMBER)
        append(encoder, format_scalar(lua, number));
    else if (type == LUA_TBOOLEAN)
        append(encoder, bytes_of(lua_toboolean(lua, -1) ? "true" : "false"));
    else if (type == LUA_TNIL || type == LUA_TLIGHTUSERDATA)
        append(encoder, bytes_of("null"));
    else if (type == LUA_TTABLE)
        write_table(encoder, depth + 1);
    else
        reject_value(lua, "type not supported");
    lua_pop(lua, 1);
}

static int encode(lua_State *lua)
{
    char initial[INITIAL_BYTES];
    struct encoder encoder = {.lua = lua, .data = initial, .capacity = sizeof initial};
    luaL_argcheck(lua, lua_gettop(lua) == 1, 1, "expected 1 argument");
    lua_settop(lua, MEMORY_INDEX);
    lua_pushvalue(lua, 1);
    write_value(&encoder, 0);
    lua_pushlstring(lua, encoder.data, encoder.len);
    return 1;
}

void script_cjson_open(lua_State *lua)
{
    lua_newtable(lua);
    luaopen_table(lua);
    lua_getfield(lua, -1, "sort");
    lua_remove(lua, -2);
    luaL_setfuncs(lua, (const luaL_Reg[]){{"encode", encode}, {"decode", decode}, {0}}, 1);
    lua_pushlightuserdata(lua, NULL);
    lua_setfield(lua, -2, "null");
}
