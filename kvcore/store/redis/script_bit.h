/* The library `bit` of scripts: operations on signed 32-bit integers, as in LuaBitOp. Internal to the store. */
#ifndef KV_STORE_REDIS_SCRIPT_BIT_H
#define KV_STORE_REDIS_SCRIPT_BIT_H

#include <lua.h>

/* Pushes the library's table. */
void script_bit_open(lua_State *lua);

#endif
