/* Parses the address of a store, as given after -s, to kvfs, or in a configuration file.
 *
 *    kv://[LOGIN@]HOST[:PORT][,HOST[:PORT]...][/DIRECTORY]
 *                                    TCP. An IPv6 address goes in brackets, and the port defaults to 7400. Several
 *                                    hosts are nodes of one shard, any of which may be the primary. DIRECTORY
 *                                    restricts the client to that directory of the store.
 *    kv+sentinel://[LOGIN@]HOST[:PORT][,HOST[:PORT]...]/NAME[/DIRECTORY]
 *                                    TCP. The hosts are sentinels that monitor the shard as NAME. The port defaults
 *                                    to 27400.
 *    kv+hash://[LOGIN@]HOST[:PORT][,HOST[:PORT]...][/DIRECTORY]
 *                                    TCP. The hosts are independent nodes, and the client distributes the keys over
 *                                    them (kvcore/client/route/ring.h).
 *    kvs://, kvs+sentinel://, kvs+hash://
 *                                    The same with TLS.
 *    kv+unix://PATH                  A Unix socket.
 *    anything without "://"          The data directory of an embedded store. A scheme that lacks its slashes, such
 *                                    as "kv:...", is rejected.
 *    other schemes                   Rejected, with an error that names the scheme.
 *
 * LOGIN is :PASSWORD, USER or USER:PASSWORD. The address of any node of a cluster refers to the whole cluster.
 *
 * As in other URLs (RFC 3986), the scheme is case-insensitive, and %XX encodes a byte of the password or the directory.
 * A '%' that is not followed by two hexadecimal digits is literal. The last '@' ends the password, which may contain
 * '/' unless a user is given.
 */
#ifndef KV_TOPOLOGY_ADDRESS_H
#define KV_TOPOLOGY_ADDRESS_H

#include "kvcore/base/errmsg.h"
#include "kvcore/topology/login.h"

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
    char host[256]; /* the first or only node */
    int port;
    struct address_node others[ADDRESS_NODES_MAX - 1];
    int other_count;
    bool by_hash;                      /* TCP: the hosts are independent nodes */
    bool by_sentinels;                 /* TCP: the hosts are sentinels */
    char monitor[REGISTER_NAME_BYTES]; /* with by_sentinels: the shard's name */
    /* The path of the Unix socket or data directory. For TCP: the key of DIRECTORY, or "" for the whole store. */
    char path[4096];
    bool is_secure; /* TCP: use TLS; login.tls must be set before connecting */
    struct login login;
    char text[4096]; /* the address as given, without the login; for messages */
};

/* Parses a store's address. Returns 0, or -EINVAL and sets `errmsg`. */
int address_parse(const char *text, struct address *ret_address, struct errmsg *errmsg);

/* Like address_parse, but kv+sentinel:// may omit its /NAME. Used for requests to the sentinels themselves. */
int address_parse_optional_name(const char *text, struct address *ret_address, struct errmsg *errmsg);

/* Builds the address of a shard from the space-separated HOST:PORT of its members. Returns 0 or -EINVAL. */
int address_of_members(const char *members, const struct login *login, struct address *ret_address);

/* Returns the length of a TCP address's text without /DIRECTORY. */
size_t address_store_len(const struct address *address);

/* Sets the password unless the address contains one. Returns -EINVAL if the password is too long. */
int address_set_password(struct address *address, const char *password);

/* Sets the user unless the address contains one. Returns -EINVAL if the name is too long. */
int address_set_user(struct address *address, const char *user);

/* Enables TLS on a TCP address, as if it had been written with kvs://. */
void address_make_secure(struct address *address);

/* Returns whether the text begins with one of the TCP schemes. */
bool address_is_tcp(const char *text);

/* Returns whether the two addresses may refer to the same directory of one store, or to nested directories. They are in
 * the same store if they share a node, or a sentinel and the shard's name. Members that an address does not list are
 * not considered. */
bool address_overlap(const struct address *a, const struct address *b);

/* Parses HOST:PORT, [IPv6]:PORT, HOST or :PORT, the forms that --listen accepts. The host defaults to 127.0.0.1.
 * Returns 0 or -EINVAL. */
int address_parse_host_port(const char *text, struct address *ret_address, struct errmsg *errmsg);
/* Like address_parse_host_port, with another default port. */
int address_parse_with_port(const char *text, int default_port, struct address *ret_address, struct errmsg *errmsg);

/* Copies `len` bytes as a string and decodes each %XX. Returns false if the result does not fit or contains a NUL. */
bool address_decode(char *to, size_t capacity, const char *from, size_t len);

/* Returns whether this host name or IP address is a loopback address (127.0.0.0/8, ::1, localhost). */
bool address_is_loopback(const char *host);

/* Returns the part of an unparsed address that a message may repeat: what follows any user and password. */
const char *address_without_login(const char *text);

#endif
