#include "kvcore/net/socket_address.h"

#include <arpa/inet.h>
#include <assert.h>
#include <errno.h>
#include <stddef.h>
#include <string.h>

static_assert(offsetof(struct sockaddr_in, sin_port) == offsetof(struct sockaddr_in6, sin6_port),
              "socket_address_port reads the port of both families");

int socket_address_from(const struct sockaddr *from, union socket_address *ret_address)
{
    union socket_address address = {.v6 = {0}};
    if (from->sa_family != AF_INET && from->sa_family != AF_INET6)
        return -EAFNOSUPPORT;
    memcpy(&address, from, from->sa_family == AF_INET ? sizeof address.v4 : sizeof address.v6);
    if (from->sa_family == AF_INET6 && IN6_IS_ADDR_V4MAPPED(&address.v6.sin6_addr)) {
        struct sockaddr_in v4 = {.sin_family = AF_INET, .sin_port = address.v6.sin6_port};
        memcpy(&v4.sin_addr, &address.v6.sin6_addr.s6_addr[12], sizeof v4.sin_addr);
        address.v4 = v4;
    }
    *ret_address = address;
    return 0;
}

static int address_of(const uv_handle_t *socket, bool of_peer, union socket_address *ret_address)
{
    union socket_address address;
    socklen_t bytes = sizeof address;
    uv_os_fd_t fd;
    int rc = uv_fileno(socket, &fd);
    if (rc < 0)
        return rc;
    rc = of_peer ? getpeername(fd, &address.any, &bytes) : getsockname(fd, &address.any, &bytes);
    return rc < 0 ? -errno : socket_address_from(&address.any, ret_address);
}

int socket_address_of_peer(const uv_handle_t *socket, union socket_address *ret_address)
{
    return address_of(socket, true, ret_address);
}

int socket_address_of_local(const uv_handle_t *socket, union socket_address *ret_address)
{
    return address_of(socket, false, ret_address);
}

bool socket_address_equal(const union socket_address *a, const union socket_address *b)
{
    if (a->any.sa_family != b->any.sa_family || socket_address_port(a) != socket_address_port(b))
        return false;
    if (a->any.sa_family == AF_INET)
        return a->v4.sin_addr.s_addr == b->v4.sin_addr.s_addr;
    return IN6_ARE_ADDR_EQUAL(&a->v6.sin6_addr, &b->v6.sin6_addr) && a->v6.sin6_scope_id == b->v6.sin6_scope_id;
}

bool socket_address_is_wildcard(const union socket_address *address)
{
    return address->any.sa_family == AF_INET ? address->v4.sin_addr.s_addr == INADDR_ANY
                                             : IN6_IS_ADDR_UNSPECIFIED(&address->v6.sin6_addr);
}

void socket_address_host(const union socket_address *address, char ret_host[INET6_ADDRSTRLEN])
{
    if (address->any.sa_family == AF_INET)
        inet_ntop(AF_INET, &address->v4.sin_addr, ret_host, INET6_ADDRSTRLEN);
    else
        inet_ntop(AF_INET6, &address->v6.sin6_addr, ret_host, INET6_ADDRSTRLEN);
}
