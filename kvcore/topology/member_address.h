/* How the members of a shard name each other: HOST:PORT, always with both, an IPv6 address in brackets. */
#ifndef KV_TOPOLOGY_MEMBER_ADDRESS_H
#define KV_TOPOLOGY_MEMBER_ADDRESS_H

#include "kvcore/base/errmsg.h"

#include <stdbool.h>
#include <stddef.h>

enum { MEMBER_ADDRESS_BYTES = 264 }; /* a host name of 255 bytes, a colon, the port, and the end */

/* Makes one of what a person has written: HOST[:PORT] or kv://HOST[:PORT]; the port defaults to 7400. -EINVAL with a
 * sentence in `errmsg`: that is no address, or none at which another node can be reached. */
int member_address_parse(const char *text, char ret_address[MEMBER_ADDRESS_BYTES], struct errmsg *errmsg);

/* The same for a sentinel or another daemon: HOST[:PORT], with this default for the port. */
int member_address_with_port(const char *text, int default_port, char ret_address[MEMBER_ADDRESS_BYTES],
                             struct errmsg *errmsg);

/* Rewrites [::ffff:A.B.C.D]:PORT as A.B.C.D:PORT, in place, and leaves any other text alone. Earlier versions stored
 * and sent the first form for the IPv4 peers of a socket on [::]. */
void member_address_normalize(char *address);

/* Compares two addresses as text, after normalizing both. Resolves no names. */
bool member_address_equal(const char *a, const char *b);

/* Writes HOST:PORT, with brackets around an IPv6 address. */
void member_address_format(const char *host, int port, char ret_address[MEMBER_ADDRESS_BYTES]);

/* May `found` replace `recorded` as a peer's address? A loopback address, which only works on one host, must not
 * replace any other kind. */
bool member_address_may_replace(const char *found, const char *recorded);

#endif
