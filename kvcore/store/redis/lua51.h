/* Makes Lua 5.4 compute what Valkey's Lua 5.1 computes. Internal to the store.
 *
 * Lua 5.1 has only floats, so no literal, operator, library function or reply may give a script an integer. A rewrite
 * of tokens covers literals and operators, and wrappers cover the library.
 *
 * A native script is one that uses syntax or functions that only 5.4 has. Valkey cannot run it, and it may
 * depend on 64-bit integers, so it keeps them and 5.4's library. Only its conversions between floats and strings, and
 * those of arguments, follow 5.1.
 */
#ifndef KV_STORE_REDIS_LUA51_H
#define KV_STORE_REDIS_LUA51_H

#include "kvcore/base/bytes.h"

#include <lauxlib.h>

/* Call first in a new state. */
void lua51_init(lua_State *lua);
/* Each opens a standard library and pushes its table. */
void lua51_open_base(lua_State *lua);
void lua51_open_math(lua_State *lua);
void lua51_open_string(lua_State *lua);
void lua51_open_table(lua_State *lua);
/* Defines the globals that a rewritten script uses, and arithmetic on strings. Call after lua51_open_string. */
void lua51_open_operators(lua_State *lua);
/* Call for each metatable that a script sets, so that its metamethods work with rewritten operators. */
void lua51_adapt_metatable(lua_State *lua, int index);
/* A metamethod that is defined after that call gets a wrong operand. If that has happened in this run, returns an error
 * message, otherwise NULL. Call before each command and after the script, so that no wrong result leaves it. */
const char *lua51_check_operands(lua_State *lua);

/* Pushes the source to compile, which has the same line numbers. Returns whether the script is native. */
bool lua51_rewrite(lua_State *lua, struct bytes source);
/* Call before each run. */
void lua51_start_script(lua_State *lua, bool is_native);
bool lua51_is_native(lua_State *lua);

/* Pushes a float, unless the script is native. */
void lua51_push_integer(lua_State *lua, lua_Integer integer);
/* Converts a number to a string in place. Returns whether the value is now a string. */
bool lua51_coerce_to_string(lua_State *lua, int index);
/* Converts a numeric string to a number in place. Returns whether the value is now a number. */
bool lua51_coerce_to_number(lua_State *lua, int index);
/* Returns a number without its fraction. The result is INT64_MIN if it does not fit, as in Valkey on x86-64. */
lua_Integer lua51_truncate(lua_State *lua, int index);

#endif
