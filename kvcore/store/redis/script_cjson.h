/* The library `cjson` of scripts: encode, decode and null, with Valkey's default settings. The functions that change
 * these settings are missing, because they would affect other users' scripts. Internal to the store. */
#ifndef KV_STORE_REDIS_SCRIPT_CJSON_H
#define KV_STORE_REDIS_SCRIPT_CJSON_H

#include <lua.h>

/* Pushes the library's table. Its functions must run inside sandbox_run. */
void script_cjson_open(lua_State *lua);

#endif
