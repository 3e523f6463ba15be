/* The global names that a script sees. Internal to the store.
 *
 * All scripts share one Lua state, so none may leave anything in it. The globals and the libraries are read-only, and
 * there are no finalizers, which would run inside another user's script.
 */
#ifndef KV_STORE_REDIS_SCRIPT_LIBRARY_H
#define KV_STORE_REDIS_SCRIPT_LIBRARY_H

#include <lauxlib.h>

/* Fills the state's global table, and pushes its read-only view. `redis` has more functions for the library `redis`. */
void script_library_open(lua_State *lua, const luaL_Reg *redis);

/* Pushes a table with one field, such as {err = text}, and pops the text. */
void script_library_wrap(lua_State *lua, const char *field);

#endif
