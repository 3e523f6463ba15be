/* The address of a store: the text a user gives after -s, to kvfs or in a configuration file.
 *
 *   kv://[LOGIN@]HOST[:PORT][,HOST[:PORT]...][/DIRECTORY]
 *                                   TCP; an IPv6 address in brackets; the port defaults to 7400; several hosts are
 *                                   nodes of one shard, of which any may be the primary; DIRECTORY: use only that
 *                                   directory of the store
 *   kv+sentinel://[LOGIN@]HOST[:PORT][,HOST[:PORT]...]/NAME[/DIRECTORY]
 *                                   TCP, too; the hosts are sentinels, which watch the shard under NAME; the port
 *                                   defaults to 27400
 *   kv+hash://[LOGIN@]HOST[:PORT][,HOST[:PORT]...][/DIRECTORY]
 *                                   TCP, too; the hosts are independent nodes, over which the client spreads the
 *                                   keys (kvcore/client/route/ring.h)
 *   kvs://, kvs+sentinel://, kvs+hash://
 *                                   the same with TLS
 *   kv+unix://PATH                  a Unix socket
 *   anything without "://"          a directory: the embedded store's data; but not "kv:..." and the like,
 *                                   which lack their slashes
 *   other schemes                   refused by name
 *
 * LOGIN is :PASSWORD, USER or USER:PASSWORD. An address that leads to a node of a cluster names the whole cluster.
 *
 * As in other URLs (RFC 3986) the scheme may be in upper case, and %XX stands for a byte of the password or the
 * directory. A '%' without two hexadecimal digits behind it stands for itself. The last '@' ends the password, which
 * may contain '/' unless there is a user.
 */
#ifndef KV_TOPOLOGY_ADDRESS_H
#define KV_TOPOLOGY_ADDRESS_H

#include "kvcore/base/errmsg.h"
#include "kvcore/topology/login.h"

#include <stdbool.h>
#include <stddef.h>

#define KV_PORT_DEFAULT          7400
#define KV_SENTINEL_PORT_DEFAULT 27400

enum address_kind { ADDRESS_TCP, ADDRESS_UNIX, ADDRESS_DIRECTORY };

struct address_node {
    char host[256];
    int port;
};

struct address {
    enum address_kind kind;
    char host[256]; /* the first node, or the only one */
    int port;
    struct address_node others[ADDRESS_NODES_MAX - 1];
    int other_count;
    bool by_hash;                      /* TCP: the hosts are independent nodes */
    bool by_sentinels;                 /* TCP: the hosts are sentinels */
    char monitor[REGISTER_NAME_BYTES]; /* with by_sentinels: the shard's name */
    /* The path of the Unix socket or data directory. For TCP: the key of DIRECTORY, "" for the whole store. */
    char path[4096];
    bool is_secure; /* TCP: with TLS; nobody may connect before login.tls is set */
    struct login login;
    char text[4096]; /* the address as given, without the login: for messages */
};

/* Parses a store's address. 0, or -EINVAL with a sentence in `errmsg`. */
int address_parse(const char *text, struct address *ret_address, struct errmsg *errmsg);

/* The same, but kv+sentinel:// may lack its /NAME: for questions to the sentinels themselves. */
int address_parse_nameless(const char *text, struct address *ret_address, struct errmsg *errmsg);

/* The address of a shard's members: HOST:PORT of each, separated by spaces. 0 or -EINVAL. */
int address_of_members(const char *members, const struct login *login, struct address *ret_address);

/* The length of the address's text without /DIRECTORY. For TCP. */
size_t address_store_len(const struct address *address);

/* Sets the password unless the address contains one. -EINVAL: the password is too long. */
int address_set_password(struct address *address, const char *password);

/* Sets the user unless the address contains one. -EINVAL: the name is too long. */
int address_set_user(struct address *address, const char *user);

/* Makes a TCP address one with TLS, as if it had been written kvs://. */
void address_make_secure(struct address *address);

/* Does the text begin with one of the schemes for TCP? */
bool address_is_tcp(const char *text);

/* May the two addresses name one store, or one of them a directory in the other? They do if they share a node, or
 * a sentinel and the name: other members of a shard are not known here. */
bool address_overlap(const struct address *a, const struct address *b);

/* Parses HOST:PORT, [IPv6]:PORT, HOST or :PORT, as --listen takes them; the host defaults to 127.0.0.1. 0 or
 * -EINVAL. */
int address_parse_host_port(const char *text, struct address *ret_address, struct errmsg *errmsg);
/* The same with another default for the port. */
int address_parse_with_port(const char *text, int default_port, struct address *ret_address, struct errmsg *errmsg);

/* Does this host name or address mean this machine only (127.0.0.0/8, ::1, localhost)? */
bool address_is_loopback(const char *host);

#endif
