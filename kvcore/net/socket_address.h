/* An IP address with its port, in one canonical form.
 *
 * A socket that listens on [::] reports an IPv4 peer as ::ffff:A.B.C.D (RFC 4291, 2.5.5.2). Certificates and settings
 * name that peer A.B.C.D, so every function here converts an IPv4-mapped address to IPv4.
 */
#ifndef KV_NET_SOCKET_ADDRESS_H
#define KV_NET_SOCKET_ADDRESS_H

#include <netinet/in.h>
#include <uv.h>

union socket_address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

/* Converts a sockaddr. Returns -EAFNOSUPPORT if it is neither IPv4 nor IPv6. */
int socket_address_from(const struct sockaddr *from, union socket_address *ret_address);

/* Get the remote or the local address of a socket. Return -EAFNOSUPPORT for a Unix socket, or the error of
 * getpeername(2) or getsockname(2). */
int socket_address_of_peer(const uv_handle_t *socket, union socket_address *ret_address);
int socket_address_of_local(const uv_handle_t *socket, union socket_address *ret_address);

/* Compares the IP address and the port. */
bool socket_address_equal(const union socket_address *a, const union socket_address *b);

/* Returns whether the address is 0.0.0.0 or ::. */
bool socket_address_is_wildcard(const union socket_address *address);

/* Formats the IP address, without brackets or zone. */
void socket_address_host(const union socket_address *address, char ret_host[INET6_ADDRSTRLEN]);

/* Returns the address length for bind(2) and connect(2). */
static inline socklen_t socket_address_bytes(const union socket_address *address)
{
    return address->any.sa_family == AF_INET ? sizeof address->v4 : sizeof address->v6;
}

/* The port is at the same offset in both families. */
static inline int socket_address_port(const union socket_address *address) { return ntohs(address->v4.sin_port); }
static inline void socket_address_set_port(union socket_address *address, int port)
{
    address->v4.sin_port = htons((uint16_t)port);
}

#endif
