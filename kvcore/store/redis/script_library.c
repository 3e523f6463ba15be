#include "kvcore/store/redis/script_library.h"

#include "kvcore/resp/sha1.h"
#include "kvcore/store/redis/sandbox.h"
#include "kvcore/store/redis/script_bit.h"
#include "kvcore/store/redis/script_cjson.h"

#include <lualib.h>
#include <math.h>
#include <stdio.h>

/* --- Lua 5.1, for which scripts are written --- */

static bool is_float(lua_State *lua, int index)
{
    return lua_type(lua, index) == LUA_TNUMBER && !lua_isinteger(lua, index);
}

/* Lua 5.4 would write 10/2 as "5.0". */
static void push_float_text(lua_State *lua, lua_Number number)
{
    char text[32];
    snprintf(text, sizeof text, "%.14g", number);
    lua_pushstring(lua, text);
}

static int to_string(lua_State *lua)
{
    luaL_checkany(lua, 1);
    if (is_float(lua, 1))
        push_float_text(lua, lua_tonumber(lua, 1));
    else
        luaL_tolstring(lua, 1, NULL);
    return 1;
}

/* Calls the upvalue, which is Lua's own function that a wrapper replaces. */
static int call_wrapped(lua_State *lua)
{
    lua_pushvalue(lua, lua_upvalueindex(1));
    lua_insert(lua, 1);
    lua_call(lua, lua_gettop(lua) - 1, 1);
    return 1;
}

static void wrap_function(lua_State *lua, const char *name, lua_CFunction wrapper)
{
    lua_getfield(lua, -1, name);
    lua_pushcclosure(lua, wrapper, 1);
    lua_setfield(lua, -2, name);
}

/* Lua 5.4 would reject 7/2 for %d. */
static int format(lua_State *lua)
{
    const char *at = luaL_checkstring(lua, 1);
    for (int index = 2; index <= lua_gettop(lua) && (at = strchr(at, '%')); at++) {
        at += 1 + strspn(at + 1, "-+ #0123456789.");
        if (!*at)
            break;
        if (*at == '%')
            continue;
        if (is_float(lua, index) && strchr("scdioxX", *at)) {
            if (*at == 's')
                push_float_text(lua, lua_tonumber(lua, index));
            else
                lua_pushnumber(lua, trunc(lua_tonumber(lua, index)));
            lua_replace(lua, index);
        }
        index++;
    }
    return call_wrapped(lua);
}

static int get_length(lua_State *lua)
{
    luaL_checktype(lua, 1, LUA_TTABLE);
    lua_pushinteger(lua, (lua_Integer)lua_rawlen(lua, 1));
    return 1;
}

static int power(lua_State *lua)
{
    lua_pushnumber(lua, pow(luaL_checknumber(lua, 1), luaL_checknumber(lua, 2)));
    return 1;
}

/* --- redis --- */

void script_library_wrap(lua_State *lua, const char *field)
{
    lua_createtable(lua, 0, 1);
    lua_insert(lua, -2);
    lua_setfield(lua, -2, field);
}

static int wrap_argument(lua_State *lua, const char *field)
{
    luaL_checktype(lua, 1, LUA_TSTRING);
    lua_settop(lua, 1);
    script_library_wrap(lua, field);
    return 1;
}

static int status_reply(lua_State *lua) { return wrap_argument(lua, "ok"); }

/* As in Redis, a text of one word is a message without an error code. */
static int error_reply(lua_State *lua)
{
    const char *text = luaL_checkstring(lua, 1);
    text += text[0] == '-';
    lua_pushfstring(lua, "%s%s", strchr(text, ' ') ? "" : "ERR ", text);
    lua_replace(lua, 1);
    return wrap_argument(lua, "err");
}

static int sha1_hex(lua_State *lua)
{
    size_t len;
    if (is_float(lua, 1)) {
        push_float_text(lua, lua_tonumber(lua, 1));
        lua_replace(lua, 1);
    }
    const char *data = luaL_checklstring(lua, 1, &len);
    sandbox_shield();
    struct resp_sha1 digest = resp_sha1_of(bytes_make(data, len));
    sandbox_unshield();
    if (!digest.text[0])
        return luaL_error(lua, "OpenSSL cannot compute SHA-1");
    lua_pushstring(lua, digest.text);
    return 1;
}

/* Effects are always what is replicated. Scripts for Redis 3.2 to 4.0 ask for that first. */
static int replicate_commands(lua_State *lua)
{
    lua_pushboolean(lua, true);
    return 1;
}

/* --- isolation --- */

/* Lua looks for a finalizer only when the metatable is set. */
static int set_metatable(lua_State *lua)
{
    lua_settop(lua, 2);
    lua_pushliteral(lua, "__gc");
    if (lua_istable(lua, 2) && lua_rawget(lua, 2) != LUA_TNIL)
        return luaL_error(lua, "a script cannot set a finalizer");
    lua_settop(lua, 2);
    return call_wrapped(lua);
}

static int reject_assignment(lua_State *lua) { return luaL_error(lua, "Attempt to modify a readonly table"); }

static int reject_missing_global(lua_State *lua)
{
    return luaL_error(lua, "Script attempted to access nonexistent global variable '%s'", luaL_tolstring(lua, 2, NULL));
}

static void hide_metatable(lua_State *lua)
{
    lua_pushboolean(lua, false);
    lua_setfield(lua, -2, "__metatable");
}

/* Replaces the table on the stack with a view of it. The view is a userdata, so that rawset cannot modify it either. */
static void make_read_only(lua_State *lua)
{
    script_library_wrap(lua, "__index");
    lua_pushcfunction(lua, reject_assignment);
    lua_setfield(lua, -2, "__newindex");
    hide_metatable(lua);
    lua_newuserdatauv(lua, 0, 0);
    lua_insert(lua, -2);
    lua_setmetatable(lua, -2);
}

static void remove_field(lua_State *lua, const char *name)
{
    lua_pushnil(lua);
    lua_setfield(lua, -2, name);
}

static void publish(lua_State *lua, const char *name)
{
    make_read_only(lua);
    lua_setglobal(lua, name);
}

static void open_base(lua_State *lua)
{
    static const char *const removed[] = {"collectgarbage", "dofile", "load", "loadfile", "print", "warn"};
    luaopen_base(lua);
    for (size_t i = 0; i < sizeof removed / sizeof *removed; i++)
        remove_field(lua, removed[i]);
    wrap_function(lua, "setmetatable", set_metatable);
    lua_register(lua, "tostring", to_string);
    lua_pop(lua, 1);
}

static void open_standard_libraries(lua_State *lua)
{
    luaopen_string(lua);
    remove_field(lua, "dump");
    wrap_function(lua, "format", format);
    publish(lua, "string");
    lua_pushliteral(lua, "");
    lua_getmetatable(lua, -1);
    hide_metatable(lua);
    lua_pop(lua, 2);

    luaopen_table(lua);
    luaL_setfuncs(lua, (const luaL_Reg[]){{"getn", get_length}, {0}}, 0);
    lua_getfield(lua, -1, "unpack");
    lua_setglobal(lua, "unpack");
    publish(lua, "table");

    luaopen_math(lua);
    luaL_setfuncs(lua, (const luaL_Reg[]){{"pow", power}, {0}}, 0);
    remove_field(lua, "randomseed"); /* it would decide another script's numbers */
    publish(lua, "math");
}

static void open_redis(lua_State *lua, const luaL_Reg *more)
{
    static const luaL_Reg functions[] = {{"status_reply", status_reply},
                                         {"error_reply", error_reply},
                                         {"sha1hex", sha1_hex},
                                         {"replicate_commands", replicate_commands},
                                         {0}};
    static const char *const levels[] = {"LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"};
    lua_newtable(lua);
    luaL_setfuncs(lua, functions, 0);
    luaL_setfuncs(lua, more, 0);
    for (size_t i = 0; i < sizeof levels / sizeof *levels; i++) {
        lua_pushinteger(lua, (lua_Integer)i);
        lua_setfield(lua, -2, levels[i]);
    }
    publish(lua, "redis");
    lua_getglobal(lua, "redis");
    lua_setglobal(lua, "server");
}

void script_library_open(lua_State *lua, const luaL_Reg *redis)
{
    open_base(lua);
    open_standard_libraries(lua);
    open_redis(lua, redis);
    script_bit_open(lua);
    publish(lua, "bit");
    script_cjson_open(lua);
    publish(lua, "cjson");
    lua_pushglobaltable(lua);
    lua_pushcfunction(lua, reject_missing_global);
    script_library_wrap(lua, "__index");
    lua_setmetatable(lua, -2);
    make_read_only(lua);
    lua_pushvalue(lua, -1);
    lua_setglobal(lua, "_G");
}
