#include "replica/host/listen_address.h"

#include "kvcore/topology/address.h"

#include <string.h>

static bool is_loopback(const union socket_address *address)
{
    char host[INET6_ADDRSTRLEN];
    socket_address_host(address, host);
    return address_is_loopback(host);
}

static bool has_same_host(const union socket_address *a, union socket_address b)
{
    socket_address_set_port(&b, socket_address_port(a));
    return socket_address_equal(a, &b);
}

/* A listener on [::] also accepts IPv4. */
static bool listens_on(const union socket_address *listener, const union socket_address *source)
{
    if (socket_address_is_wildcard(listener))
        return !source || listener->any.sa_family == AF_INET6 || source->any.sa_family == AF_INET;
    return source && has_same_host(listener, *source);
}

/* Finds an IPv4 address of the interface that has the address `source`. */
static bool find_ipv4_of_interface(const union socket_address *source, union socket_address *ret_address)
{
    uv_interface_address_t *all;
    union socket_address address;
    const char *name = NULL;
    bool is_found = false;
    int count;
    if (uv_interface_addresses(&all, &count) < 0)
        return false;
    for (int i = 0; i < count; i++)
        if (socket_address_from((struct sockaddr *)&all[i].address, &address) == 0 && has_same_host(source, address))
            name = all[i].name;
    for (int i = 0; name && !is_found && i < count; i++)
        is_found = strcmp(all[i].name, name) == 0 && all[i].address.address4.sin_family == AF_INET &&
                   socket_address_from((struct sockaddr *)&all[i].address, ret_address) == 0;
    uv_free_interface_addresses(all, count);
    return is_found;
}

/* Writes the listener's address, unless it is on loopback and `allows_loopback` is false. */
static bool format_listener(const union socket_address *listener, const union socket_address *source,
                            bool allows_loopback, char ret_address[MEMBER_ADDRESS_BYTES])
{
    union socket_address address = *listener;
    char host[INET6_ADDRSTRLEN];
    if ((socket_address_is_wildcard(listener) && !find_ipv4_of_interface(source, &address)) ||
        (is_loopback(&address) && !allows_loopback))
        return false;
    socket_address_host(&address, host);
    member_address_format(host, socket_address_port(listener), ret_address);
    return true;
}

void listen_address_choose(const struct listen_addresses *listens, const union socket_address *source,
                           char ret_address[MEMBER_ADDRESS_BYTES])
{
    const union socket_address *end = listens->bound + listens->count, *listener;
    for (listener = listens->bound; listener < end; listener++)
        if (listens_on(listener, source)) {
            member_address_format("", socket_address_port(listener), ret_address);
            return;
        }
    for (listener = listens->bound; listener < end; listener++)
        if (format_listener(listener, source, false, ret_address))
            return;
    for (listener = listens->bound; listener < end; listener++)
        if (format_listener(listener, source, !source || is_loopback(source), ret_address))
            return;
    member_address_format("", listens->count ? socket_address_port(listens->bound) : 0, ret_address);
}
