/* Loopback ports that the system gives to no other test, even while nothing listens on them. */
#ifndef KV_TESTS_SUPPORT_RESERVED_PORT_H
#define KV_TESTS_SUPPORT_RESERVED_PORT_H

#include "kvcore/base/check.h"

#include <netinet/in.h>
#include <sys/socket.h>

/* The socket stays bound until the program exits. It never listens, so connections are refused, and a server that sets
 * SO_REUSEADDR can bind the same port. */
static inline int reserve_port(void)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof address;
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0), yes = 1;
    CHECK(setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes) == 0);
    CHECK(bind(fd, (struct sockaddr *)&address, len) == 0);
    CHECK(getsockname(fd, (struct sockaddr *)&address, &len) == 0);
    return ntohs(address.sin_port);
}

#endif
