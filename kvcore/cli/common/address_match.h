/* Compares addresses that may be spelled differently, such as a host name and its IP address. */
#ifndef KV_CLI_COMMON_ADDRESS_MATCH_H
#define KV_CLI_COMMON_ADDRESS_MATCH_H

#include "kvcore/net/resolver.h"

#include <uv.h>

/* Returns whether two HOST:PORT addresses have the same port and share an IP address. Runs the loop while it resolves
 * names. A name that cannot be resolved within 2 s matches only itself. */
bool address_match(uv_loop_t *loop, const char *a, const char *b);

/* An address that is compared several times. Set `text`, and zero the rest. */
struct lazy_address {
    const char *text;
    bool is_resolved; /* also after a failed lookup */
    struct resolver_result ips;
};

/* Like address_match, but resolves each address at most once. If `a` does not resolve, `b` is not looked up. */
bool address_match_lazy(uv_loop_t *loop, struct lazy_address *a, struct lazy_address *b);

#endif
