/* Compares addresses that may be spelled differently, such as a host name and its IP address. */
#ifndef KV_CLI_COMMON_ADDRESS_MATCH_H
#define KV_CLI_COMMON_ADDRESS_MATCH_H

#include <stdbool.h>
#include <uv.h>

/* Returns whether two HOST:PORT addresses have the same port and share an IP address. Runs the loop while it resolves
 * names. A name that cannot be resolved within 2 s matches only itself. */
bool address_match(uv_loop_t *loop, const char *a, const char *b);

#endif
