/* The addresses of this node and of the other members. */
#include "kvcore/net/socket_address.h"
#include "kvcore/tls/host_name.h"
#include "kvcore/topology/member_address.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>
#include <stdlib.h>

const char *replication_primary_address(const struct replication *replication)
{
    const struct membership *membership = &replication->member.file.membership;
    return membership->config.primary == replication->member.file.node
               ? ""
               : membership_address(membership, membership->config.primary);
}

bool replication_has_member_at(const struct replication *replication, const char *address)
{
    const struct membership *membership = &replication->member.file.membership;
    for (uint32_t i = 0; i < membership->config.count; i++)
        if (member_address_equal(membership->addresses[i], address))
            return true;
    return false;
}

/* Writes HOST:PORT, where HOST is the local or the remote end of the connection. */
static void format_endpoint(const struct conn *conn, bool is_remote, int port, char address[MEMBER_ADDRESS_BYTES])
{
    union socket_address end;
    char host[INET6_ADDRSTRLEN] = "127.0.0.1"; /* the peer of a Unix socket is on the same host */
    if ((is_remote ? socket_address_of_peer(&conn->handle, &end) : socket_address_of_local(&conn->handle, &end)) == 0)
        socket_address_host(&end, host);
    snprintf(address, MEMBER_ADDRESS_BYTES, strchr(host, ':') ? "[%s]:%d" : "%s:%d", host, port);
}

bool replication_needs_name(const struct replication *replication, const char *address)
{
    const struct replication_options *options = &replication->options;
    struct address parsed;
    struct errmsg errmsg;
    return options->login.tls && !(options->announce && options->announce[0]) &&
           address_parse_host_port(address, &parsed, &errmsg) == 0 &&
           tls_requires_name(options->login.tls, parsed.host);
}

void replication_keep_name(struct replication *replication, const char *address)
{
    if (replication_needs_name(replication, address))
        snprintf(replication->name, sizeof replication->name, "%.*s:%d", (int)strcspn(address, ":"), address,
                 replication->options.port);
}

void replication_local_address(const struct replication *replication, const struct conn *conn,
                               char address[MEMBER_ADDRESS_BYTES])
{
    const char *host;
    if (replication->options.announce && replication->options.announce[0])
        snprintf(address, MEMBER_ADDRESS_BYTES, "%s", replication->options.announce);
    else if (replication->name[0])
        strcpy(address, replication->name);
    else if (conn->link && (host = tls_link_required_name(conn->link)))
        member_address_format(host, replication->options.port, address);
    else
        format_endpoint(conn, false, replication->options.port, address);
}

void replication_complete_address(const struct conn *conn, char address[MEMBER_ADDRESS_BYTES])
{
    if (address[0] == ':')
        format_endpoint(conn, true, atoi(address + 1), address);
}

void replication_announced_address(const struct replication *replication, const struct conn *conn,
                                   char address[MEMBER_ADDRESS_BYTES])
{
    union socket_address source;
    bool has_source = conn && socket_address_of_local(&conn->handle, &source) == 0;
    if (replication->options.announce && replication->options.announce[0])
        snprintf(address, MEMBER_ADDRESS_BYTES, "%s", replication->options.announce);
    else if (replication->name[0])
        strcpy(address, replication->name);
    else
        listen_address_choose(&replication->options.listens, has_source ? &source : NULL, address);
}
