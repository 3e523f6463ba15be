/* The canonical form of the addresses that members of a shard exchange: HOST:PORT, always with both parts, and with an
 * IPv6 address in brackets.
 */
#ifndef KV_TOPOLOGY_MEMBER_ADDRESS_H
#define KV_TOPOLOGY_MEMBER_ADDRESS_H

#include "kvcore/base/errmsg.h"

#include <stddef.h>

enum { MEMBER_ADDRESS_BYTES = 264 }; /* a 255-byte host name, a colon, the port and a NUL */

/* Converts user input, HOST[:PORT] or kv://HOST[:PORT], to the canonical form. The port defaults to 7400. Returns
 * -EINVAL and sets `errmsg` if the text is not an address at which another node could be reached. */
int member_address_parse(const char *text, char ret_address[MEMBER_ADDRESS_BYTES], struct errmsg *errmsg);

/* Like member_address_parse, for a sentinel or another daemon: accepts HOST[:PORT], with the given default port. */
int member_address_with_port(const char *text, int default_port, char ret_address[MEMBER_ADDRESS_BYTES],
                             struct errmsg *errmsg);

/* Rewrites [::ffff:A.B.C.D]:PORT as A.B.C.D:PORT, in place, and leaves any other text alone. Earlier versions stored
 * and sent the first form for the IPv4 peers of a socket on [::]. */
void member_address_normalize(char *address);

/* Compares two addresses as text, after normalizing both. Resolves no names. */
bool member_address_equal(const char *a, const char *b);

/* Writes HOST:PORT, with brackets around an IPv6 address. */
void member_address_format(const char *host, int port, char ret_address[MEMBER_ADDRESS_BYTES]);

/* Returns whether `found` may replace `recorded` as a peer's address. A loopback address only works on one host, so it
 * must not replace a non-loopback address. */
bool member_address_may_replace(const char *found, const char *recorded);

#endif
