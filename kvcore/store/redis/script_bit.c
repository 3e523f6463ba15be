#include "kvcore/store/redis/script_bit.h"

#include <lauxlib.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { HEX_DIGITS = 8 };

/* The addition rounds to the nearest integer, and leaves that in the low bits of the mantissa. A cast would differ from
 * Valkey for fractions and beyond 2^51. */
static uint32_t check_bits(lua_State *lua, int index)
{
    double number = luaL_checknumber(lua, index);
    uint64_t bits;
    if (lua_type(lua, index) == LUA_TSTRING) /* Lua 5.4 wraps hexadecimal text around at 2^63 */
        number = strtod(lua_tostring(lua, index), NULL);
    number += 0x1.8p52;
    memcpy(&bits, &number, sizeof bits);
    return (uint32_t)bits;
}

static unsigned check_shift(lua_State *lua) { return check_bits(lua, 2) % 32; }

static int push_bits(lua_State *lua, uint32_t bits)
{
    lua_pushnumber(lua, (int32_t)bits);
    return 1;
}

static int combine(lua_State *lua, char operation)
{
    uint32_t result = check_bits(lua, 1);
    for (int i = 2; i <= lua_gettop(lua); i++) {
        uint32_t bits = check_bits(lua, i);
        result = operation == '&' ? result & bits : operation == '|' ? result | bits : result ^ bits;
    }
    return push_bits(lua, result);
}

static int rotate(lua_State *lua, unsigned left)
{
    uint32_t bits = check_bits(lua, 1);
    return push_bits(lua, bits << (left % 32) | bits >> (-left % 32));
}

static int bit_tobit(lua_State *lua) { return push_bits(lua, check_bits(lua, 1)); }
static int bit_bnot(lua_State *lua) { return push_bits(lua, ~check_bits(lua, 1)); }
static int bit_bswap(lua_State *lua) { return push_bits(lua, __builtin_bswap32(check_bits(lua, 1))); }
static int bit_band(lua_State *lua) { return combine(lua, '&'); }
static int bit_bor(lua_State *lua) { return combine(lua, '|'); }
static int bit_bxor(lua_State *lua) { return combine(lua, '^'); }
static int bit_lshift(lua_State *lua) { return push_bits(lua, check_bits(lua, 1) << check_shift(lua)); }
static int bit_rshift(lua_State *lua) { return push_bits(lua, check_bits(lua, 1) >> check_shift(lua)); }
static int bit_arshift(lua_State *lua) { return push_bits(lua, (int32_t)check_bits(lua, 1) >> check_shift(lua)); }
static int bit_rol(lua_State *lua) { return rotate(lua, check_shift(lua)); }
static int bit_ror(lua_State *lua) { return rotate(lua, 32 - check_shift(lua)); }

/* A negative number of digits selects upper case. */
static int bit_tohex(lua_State *lua)
{
    char text[HEX_DIGITS + 1];
    uint32_t bits = check_bits(lua, 1);
    long long digits = lua_isnone(lua, 2) ? HEX_DIGITS : (int32_t)check_bits(lua, 2);
    snprintf(text, sizeof text, digits < 0 ? "%08X" : "%08x", bits);
    lua_pushstring(lua, llabs(digits) < HEX_DIGITS ? text + HEX_DIGITS - llabs(digits) : text);
    return 1;
}

void script_bit_open(lua_State *lua)
{
    static const luaL_Reg functions[] = {{"tobit", bit_tobit},
                                         {"bnot", bit_bnot},
                                         {"bswap", bit_bswap},
                                         {"band", bit_band},
                                         {"bor", bit_bor},
                                         {"bxor", bit_bxor},
                                         {"lshift", bit_lshift},
                                         {"rshift", bit_rshift},
                                         {"arshift", bit_arshift},
                                         {"rol", bit_rol},
                                         {"ror", bit_ror},
                                         {"tohex", bit_tohex},
                                         {NULL, NULL}};
    luaL_newlib(lua, functions);
}
