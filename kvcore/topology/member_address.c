#include "kvcore/topology/member_address.h"

#include "kvcore/base/error.h"
#include "kvcore/topology/address.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>

/* Returns whether `host` is a wildcard address, 0.0.0.0 or ::. */
static bool is_any_address(const char *host)
{
    struct in_addr v4;
    struct in6_addr v6;
    return (inet_pton(AF_INET, host, &v4) == 1 && v4.s_addr == INADDR_ANY) ||
           (inet_pton(AF_INET6, host, &v6) == 1 && IN6_IS_ADDR_UNSPECIFIED(&v6));
}

/* Returns whether the text begins with ":PORT", and so omits the host. "::1" is a host. */
static bool lacks_host(const char *text)
{
    const char *separator = strstr(text, "://");
    text = separator ? separator + 3 : text;
    return text[0] == ':' && text[1] != ':';
}

/* Returns the reason why other nodes cannot use this well-formed address, or NULL if they can. */
static const char *check_peer_address(const char *text, const struct address *address)
{
    if (address->kind != ADDRESS_TCP)
        return "nodes reach each other by TCP: HOST:PORT";
    if (address->by_sentinels)
        return "name a node, not its sentinels: HOST:PORT";
    if (address->is_secure)
        return "write HOST:PORT: the tls-* settings of the connecting program decide whether TLS is used";
    if (address->login.password[0] || address->login.user[0])
        return "the address takes no password: all members of a shard have the same one";
    if (address->other_count)
        return "one member is enough, since it reports the others";
    if (address->path[0])
        return "a replica has the whole store: leave the directory out";
    if (lacks_host(text))
        return "the host is missing: HOST:PORT";
    if (address->port == 0)
        return "'0' is not a port: 1 to 65535";
    if (is_any_address(address->host))
        return "a wildcard address is only valid for listening: give the address at which the node is reached";
    return NULL;
}

static int write_address(const char *text, const struct address *address, char ret_address[MEMBER_ADDRESS_BYTES],
                         struct errmsg *errmsg)
{
    const char *error = check_peer_address(text, address);
    if (error)
        return errmsg_set(errmsg, -EINVAL, "%s", error);
    member_address_format(address->host, address->port, ret_address);
    return 0;
}

int member_address_parse(const char *text, char ret_address[MEMBER_ADDRESS_BYTES], struct errmsg *errmsg)
{
    struct address address;
    int rc =
        strstr(text, "://") ? address_parse(text, &address, errmsg) : address_parse_host_port(text, &address, errmsg);
    return rc < 0 ? rc : write_address(text, &address, ret_address, errmsg);
}

int member_address_with_port(const char *text, int default_port, char ret_address[MEMBER_ADDRESS_BYTES],
                             struct errmsg *errmsg)
{
    struct address address;
    if (strstr(text, "://"))
        return errmsg_set(errmsg, -EINVAL, "write HOST or HOST:PORT, without a scheme");
    int rc = address_parse_with_port(text, default_port, &address, errmsg);
    return rc < 0 ? rc : write_address(text, &address, ret_address, errmsg);
}

void member_address_normalize(char *address)
{
    char host[INET6_ADDRSTRLEN];
    struct in6_addr v6;
    const char *end = address[0] == '[' ? strstr(address, "]:") : NULL;
    if (!end || (size_t)(end - address) > sizeof host)
        return;
    snprintf(host, sizeof host, "%.*s", (int)(end - address - 1), address + 1);
    if (inet_pton(AF_INET6, host, &v6) != 1 || !IN6_IS_ADDR_V4MAPPED(&v6))
        return;
    /* The result fits: even ::ffff:6464:6464 is longer than 100.100.100.100. */
    size_t len = strlen(inet_ntop(AF_INET, &v6.s6_addr[12], host, sizeof host));
    memmove(address + len, end + 1, strlen(end + 1) + 1);
    memcpy(address, host, len);
}

bool member_address_equal(const char *a, const char *b)
{
    char first[MEMBER_ADDRESS_BYTES], second[MEMBER_ADDRESS_BYTES];
    if (a[0] != '[' && b[0] != '[')
        return strcmp(a, b) == 0;
    snprintf(first, sizeof first, "%s", a);
    snprintf(second, sizeof second, "%s", b);
    member_address_normalize(first);
    member_address_normalize(second);
    return strcmp(first, second) == 0;
}

void member_address_format(const char *host, int port, char ret_address[MEMBER_ADDRESS_BYTES])
{
    snprintf(ret_address, MEMBER_ADDRESS_BYTES, strchr(host, ':') ? "[%s]:%d" : "%s:%d", host, port);
}

static bool is_loopback_or_invalid(const char *text)
{
    struct address address;
    struct errmsg errmsg;
    return address_parse_host_port(text, &address, &errmsg) < 0 || address_is_loopback(address.host);
}

bool member_address_may_replace(const char *found, const char *recorded)
{
    return !is_loopback_or_invalid(found) || is_loopback_or_invalid(recorded);
}
