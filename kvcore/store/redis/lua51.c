/* The conversions of Lua 5.1, and the wrapper that applies them to a library function's arguments and results. */
#include "kvcore/store/redis/lua51_internal.h"
#include "kvcore/store/redis/number_text.h"

#include <math.h>
#include <stdlib.h>

void lua51_init(lua_State *lua)
{
    struct lua51_script *script = lua_newuserdatauv(lua, sizeof *script, 0);
    lua_rawsetp(lua, LUA_REGISTRYINDEX, script);
    *(struct lua51_script **)lua_getextraspace(lua) = script;
    lua51_start_script(lua, false);
}

void lua51_start_script(lua_State *lua, bool is_native)
{
    *lua51_script_of(lua) = (struct lua51_script){.is_native = is_native};
}

bool lua51_is_native(lua_State *lua) { return lua51_script_of(lua)->is_native; }

void lua51_push_integer(lua_State *lua, lua_Integer integer)
{
    if (lua51_is_native(lua))
        lua_pushinteger(lua, integer);
    else
        lua_pushnumber(lua, (lua_Number)integer);
}

bool lua51_coerce_to_string(lua_State *lua, int index)
{
    int type = lua_type(lua, index);
    if (type != LUA_TNUMBER)
        return type == LUA_TSTRING;
    if (lua_isinteger(lua, index))
        return lua_tostring(lua, index) != NULL;
    index = lua_absindex(lua, index);
    lua_pushstring(lua, number_text_rounded(lua_tonumber(lua, index)).text);
    lua_replace(lua, index);
    return true;
}

/* Unlike 5.4, Lua 5.1 accepts "inf" and "nan", and ignores what follows a null byte. */
static bool push_parsed_number(lua_State *lua, const char *text)
{
    char *end;
    if (lua51_is_native(lua))
        return lua_stringtonumber(lua, text) != 0;
    double number = strtod(text, &end);
    if (end == text || end[strspn(end, " \f\n\r\t\v")])
        return false;
    lua_pushnumber(lua, number);
    return true;
}

bool lua51_coerce_to_number(lua_State *lua, int index)
{
    int type = lua_type(lua, index);
    if (type != LUA_TSTRING)
        return type == LUA_TNUMBER;
    index = lua_absindex(lua, index);
    if (!push_parsed_number(lua, lua_tostring(lua, index)))
        return false;
    lua_replace(lua, index);
    return true;
}

lua_Integer lua51_truncate(lua_State *lua, int index)
{
    if (lua_isinteger(lua, index))
        return lua_tointeger(lua, index);
    lua_Number number = lua_tonumber(lua, index);
    return fabs(number) < 0x1p63 ? (lua_Integer)number : INT64_MIN;
}

static void convert_argument(lua_State *lua, int index, char letter)
{
    if (letter == 's') {
        lua51_coerce_to_string(lua, index);
    } else if (letter != '-' && lua51_coerce_to_number(lua, index) && letter != 'n') {
        lua_Integer integer = lua51_truncate(lua, index);
        lua_pushinteger(lua, letter == 'i' && !lua51_is_native(lua) ? (int32_t)integer : integer);
        lua_replace(lua, index);
    }
}

void lua51_convert_results(lua_State *lua, int count)
{
    for (int i = -count; i < 0; i++) {
        if (lua_isinteger(lua, i)) {
            luaL_checkstack(lua, 1, NULL);
            lua_pushnumber(lua, lua_tonumber(lua, i));
            lua_replace(lua, i - 1);
        }
    }
}

int lua51_call_original(lua_State *lua) { return lua_tocfunction(lua, LUA51_ORIGINAL)(lua); }

static int call_wrapped(lua_State *lua)
{
    const struct lua51_function *entry = lua_touserdata(lua, lua_upvalueindex(2));
    const char *letter = entry->arguments;
    int index = 1;
    for (int top = lua_gettop(lua); index <= top && *letter && *letter != '.'; letter += letter[1] != '*')
        convert_argument(lua, index++, *letter);
    if (lua51_is_native(lua)) {
        bool is_replaced = entry->is_for_all_scripts || lua_isnil(lua, LUA51_ORIGINAL);
        return is_replaced ? entry->function(lua) : lua51_call_original(lua);
    }
    if (*letter == '.')
        lua_settop(lua, index - 1);
    int count = entry->function ? entry->function(lua) : lua51_call_original(lua);
    lua51_convert_results(lua, count);
    return count;
}

void lua51_wrap(lua_State *lua, const struct lua51_function *functions)
{
    for (; functions->name; functions++) {
        lua_getfield(lua, -1, functions->name);
        lua_pushlightuserdata(lua, (void *)(uintptr_t)functions);
        lua_pushcclosure(lua, call_wrapped, 2);
        lua_setfield(lua, -2, functions->name);
    }
}
