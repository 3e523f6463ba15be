#include "kvcore/topology/address.h"

#include "kvcore/config/tilde.h"
#include "kvcore/text/hex.h"
#include "kvcore/text/list.h"
#include "kvcore/topology/register_value.h"

#include <arpa/inet.h>
#include <ctype.h>
#include <errno.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

enum { PORT_MAX = 65535 };

static const char host_default[] = "127.0.0.1";

/* Copies `len` bytes and appends a NUL. Returns false if they do not fit. */
static bool copy_string(char *to, size_t capacity, const char *from, size_t len)
{
    if (len >= capacity)
        return false;
    memcpy(to, from, len);
    to[len] = 0;
    return true;
}

/* Returns whether `host` is an IPv6 address, with an optional zone as in fe80::1%eth0. */
static bool is_ipv6(const char *host)
{
    struct in6_addr ignored;
    char bare[INET6_ADDRSTRLEN];
    return copy_string(bare, sizeof bare, host, strcspn(host, "%")) && inet_pton(AF_INET6, bare, &ignored) == 1;
}

static bool is_host_name(const char *host)
{
    static const char allowed[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.-_";
    return host[0] && host[strspn(host, allowed)] == 0;
}

static int parse_port(const char *text, int *ret_port, struct errmsg *errmsg)
{
    int port = 0;
    size_t digits = strspn(text, "0123456789");
    for (size_t i = 0; i < digits && port <= PORT_MAX; i++)
        port = port * 10 + (text[i] - '0');
    if (digits == 0 || text[digits] || port > PORT_MAX)
        return errmsg_set(errmsg, -EINVAL, "'%.64s' is not a port: 1 to 65535", text);
    *ret_port = port;
    return 0;
}

/* Splits HOST[:PORT] into the host and the text after the colon. *ret_port is NULL if there is no port. */
static int split_host_port(const char *text, char *host, size_t host_bytes, const char **ret_port,
                           struct errmsg *errmsg)
{
    const char *end, *port = NULL;
    if (text[0] == '[') {
        end = strchr(++text, ']');
        if (!end)
            return errmsg_set(errmsg, -EINVAL, "'[%.128s' lacks the closing bracket", text);
        if (end[1] && end[1] != ':')
            return errmsg_set(errmsg, -EINVAL, "unexpected '%.64s' after the bracket: only :PORT may follow it",
                              end + 1);
        port = end[1] ? end + 2 : NULL;
    } else if (is_ipv6(text)) {
        end = text + strlen(text);
    } else {
        end = strchrnul(text, ':');
        port = *end ? end + 1 : NULL;
    }
    if (!copy_string(host, host_bytes, text, (size_t)(end - text)))
        return errmsg_set(errmsg, -EINVAL, "the host name is longer than %zu bytes", host_bytes - 1);
    if (end[0] == ']' ? !is_ipv6(host) : host[0] && !is_ipv6(host) && !is_host_name(host))
        return errmsg_set(errmsg, -EINVAL, "'%.128s' is not a host name or address", host);
    *ret_port = port;
    return 0;
}

static int parse_host_port(const char *text, int default_port, struct address *address, struct errmsg *errmsg)
{
    const char *port = NULL;
    if (strchr(text, '@'))
        return errmsg_set(errmsg, -EINVAL, "this address takes no user or password: write HOST:PORT");
    int rc = split_host_port(text, address->host, sizeof address->host, &port, errmsg);
    if (rc < 0)
        return rc;
    if (!address->host[0]) {
        if (!port)
            return errmsg_set(errmsg, -EINVAL, "the address is empty: HOST, HOST:PORT or :PORT is needed");
        strcpy(address->host, host_default);
    }
    address->kind = ADDRESS_TCP;
    address->port = default_port;
    return port ? parse_port(port, &address->port, errmsg) : 0;
}

bool address_decode(char *to, size_t capacity, const char *from, size_t len)
{
    for (const char *end = from + len; from < end; from++, to++, capacity--) {
        int high = *from == '%' && end - from > 2 ? hex_digit(from[1]) : -1;
        int low = high >= 0 ? hex_digit(from[2]) : -1;
        if (capacity < 2 || (high == 0 && low == 0))
            return false;
        *to = low >= 0 ? (char)(high << 4 | low) : *from;
        from += low >= 0 ? 2 : 0;
    }
    *to = '\0';
    return true;
}

static bool has_node(const struct address *address, const char *host, int port)
{
    bool found = address->port == port && strcasecmp(address->host, host) == 0;
    for (int i = 0; i < address->other_count && !found; i++)
        found = address->others[i].port == port && strcasecmp(address->others[i].host, host) == 0;
    return found;
}

/* Parses the part after host and port, for example "/jobs/". Slashes around the directory are ignored. */
static int parse_directory(const char *text, struct address *address, struct errmsg *errmsg)
{
    size_t len = strlen(text);
    while (len && text[len - 1] == '/')
        len--;
    for (; len && *text == '/'; len--)
        text++;
    if (!address_decode(address->path, sizeof address->path, text, len))
        return errmsg_set(errmsg, -EINVAL, "the directory contains a NUL byte, or is longer than %zu bytes",
                          sizeof address->path - 1);
    return 0;
}

/* Adds a node to the address, unless it is already listed. */
static int add_node(struct address *address, const char *host, int port, struct errmsg *errmsg)
{
    if (!address->host[0]) {
        strcpy(address->host, host);
        address->port = port;
        return 0;
    }
    if (has_node(address, host, port))
        return 0;
    if (address->other_count == ADDRESS_NODES_MAX - 1)
        return errmsg_set(errmsg, -EINVAL, "the address lists more than %d nodes", ADDRESS_NODES_MAX);
    struct address_node *other = &address->others[address->other_count++];
    strcpy(other->host, host);
    other->port = port;
    return 0;
}

static const struct scheme {
    const char *text;
    bool is_secure, by_sentinels, by_hash;
} schemes[] = {
    {"kv://", false, false, false},
    {"kv+sentinel://", false, true, false},
    {"kv+hash://", false, false, true},
    {"kvs://", true, false, false},
    {"kvs+sentinel://", true, true, false},
    {"kvs+hash://", true, false, true},
    {0},
};

/* Returns the TCP scheme that the text begins with, or NULL. The scheme's last `omitted` characters are not
 * compared. */
static const struct scheme *scheme_at(const char *text, size_t omitted)
{
    for (const struct scheme *scheme = schemes; scheme->text; scheme++)
        if (strncasecmp(text, scheme->text, strlen(scheme->text) - omitted) == 0)
            return scheme;
    return NULL;
}

static const char *scheme_of(const struct address *address)
{
    return schemes[3 * address->is_secure + (address->by_sentinels ? 1 : address->by_hash ? 2 : 0)].text;
}

const char *address_without_login(const char *text)
{
    const char *at = strrchr(text, '@');
    return at ? at + 1 : text;
}

bool address_is_tcp(const char *text) { return scheme_at(text, 0); }

/* Parses one HOST[:PORT] of a list and appends it to the address's text. */
static int parse_node(const char *text, size_t len, bool listed, struct address *address, struct errmsg *errmsg)
{
    struct address node = {0};
    char server[sizeof address->host + 32]; /* with brackets and a port */
    struct bytes item = listed ? list_trim(bytes_make(text, len)) : bytes_make(text, len);
    if (!copy_string(server, sizeof server, item.data, item.len))
        return errmsg_set(errmsg, -EINVAL, "the host name is longer than %zu bytes", sizeof address->host - 1);
    if (listed && !item.len)
        return errmsg_set(errmsg, -EINVAL, "a comma must separate two nodes, as in %sHOST:PORT,HOST:PORT",
                          scheme_of(address));
    char *zone = server[0] == '[' ? strstr(server, "%25") : NULL; /* RFC 6874 encodes the zone's '%': fe80::1%25eth0 */
    if (zone && isalpha((unsigned char)zone[3]))
        memmove(zone + 1, zone + 3, strlen(zone + 3) + 1);
    int rc = parse_host_port(server, address->by_sentinels ? KV_SENTINEL_PORT_DEFAULT : KV_PORT_DEFAULT, &node, errmsg);
    if (rc < 0)
        return rc;
    if (node.port == 0) /* port 0 means "any" to a listener, and is invalid for a client */
        return errmsg_set(errmsg, -EINVAL, "'0' is not a port: 1 to 65535");
    size_t used = strlen(address->text), capacity = sizeof address->text - used;
    if ((size_t)snprintf(address->text + used, capacity, "%s%s", address->host[0] ? "," : scheme_of(address), server) >=
        capacity)
        return errmsg_set(errmsg, -EINVAL, "the address is longer than %zu bytes", sizeof address->text - 1);
    return add_node(address, node.host, node.port, errmsg);
}

/* Parses `len` bytes of the form HOST[:PORT][,HOST[:PORT]...]. */
static int parse_nodes(const char *text, size_t len, struct address *address, struct errmsg *errmsg)
{
    const char *end = text + len, *comma;
    bool listed = memchr(text, ',', len);
    for (int rc; (comma = memchr(text, ',', (size_t)(end - text))); text = comma + 1)
        if ((rc = parse_node(text, (size_t)(comma - text), listed, address, errmsg)) < 0)
            return rc;
    if (listed && scheme_at(text, 0))
        return errmsg_set(errmsg, -EINVAL, "write '%s' only once, before the first node: %sHOST:PORT,HOST:PORT",
                          scheme_at(text, 0)->text, scheme_of(address));
    return parse_node(text, (size_t)(end - text), listed, address, errmsg);
}

/* Parses an optional "/NAME", appends it to the address's text, and advances *text past it. */
static int parse_monitor(const char **text, struct address *address, struct errmsg *errmsg)
{
    const char *name = *text + strspn(*text, "/");
    size_t len = strcspn(name, "/"), used = strlen(address->text);
    *text = name + len;
    if (!len)
        return 0;
    if (!register_name_is_valid(bytes_make(name, len)))
        return errmsg_set(errmsg, -EINVAL,
                          "'%.*s' is not a valid shard name: use the name after `monitor` in kvsentinel.conf",
                          len < 80 ? (int)len : 80, name);
    copy_string(address->monitor, sizeof address->monitor, name, len);
    snprintf(address->text + used, sizeof address->text - used, "/%s", address->monitor);
    return 0;
}

/* Parses an optional "[USER][:PASSWORD]@", and advances *text past it. Error messages never quote the login. */
static int parse_login(const char **text, struct login *login, struct errmsg *errmsg)
{
    const char *start = *text, *colon = start + strcspn(start, ":"), *slash = strchrnul(start, '/');
    const char *at = colon == start ? strrchr(start, '@') : memrchr(start, '@', (size_t)(slash - start));
    bool has_port = *colon && strchr("/,", colon[1 + strspn(colon + 1, "0123456789")]);
    if (!at && start[0] != '[' && colon < slash && !has_port && strchr(slash, '@'))
        return errmsg_set(errmsg, -EINVAL, "a '/' in a user's password is written %%2F");
    if (!at)
        return 0;
    colon = colon < at ? colon : at;
    if (!address_decode(login->user, sizeof login->user, start, (size_t)(colon - start)))
        return errmsg_set(errmsg, -EINVAL, "the user name contains a NUL byte, or is longer than %zu bytes",
                          sizeof login->user - 1);
    if (colon < at && !address_decode(login->password, sizeof login->password, colon + 1, (size_t)(at - colon - 1)))
        return errmsg_set(errmsg, -EINVAL, "the password contains a NUL byte, or is longer than %zu bytes",
                          sizeof login->password - 1);
    *text = at + 1;
    return 0;
}

/* Parses [LOGIN@]NODES[/NAME][/DIRECTORY]. Only a sentinel address has a NAME. */
static int parse_tcp(const char *rest, struct address *address, struct errmsg *errmsg)
{
    if (parse_login(&rest, &address->login, errmsg) < 0)
        return -EINVAL;
    const char *directory = strchrnul(rest, '/');
    int rc = parse_nodes(rest, (size_t)(directory - rest), address, errmsg);
    if (rc == 0 && address->by_sentinels)
        rc = parse_monitor(&directory, address, errmsg);
    if (rc == 0)
        rc = parse_directory(directory, address, errmsg);
    size_t used = strlen(address->text);
    snprintf(address->text + used, sizeof address->text - used, "%s", address->path[0] ? directory : "");
    return rc;
}

static int parse_path(enum address_kind kind, const char *path, const char *text, struct address *address,
                      struct errmsg *errmsg)
{
    address->kind = kind;
    if (!path[0])
        return errmsg_set(errmsg, -EINVAL, "the path is empty");
    if (tilde_check(path, errmsg) < 0)
        return -EINVAL;
    if (!copy_string(address->path, sizeof address->path, path, strlen(path)) ||
        !copy_string(address->text, sizeof address->text, text, strlen(text)))
        return errmsg_set(errmsg, -EINVAL, "the path is longer than %zu bytes", sizeof address->path - 1);
    return 0;
}

/* Returns whether the text is HOST:PORT, or a list that begins with one, without a scheme. Such text would otherwise be
 * mistaken for a directory name. */
static bool looks_like_server(const char *text)
{
    const char *comma = strchr(text, ','), *first = strchr(text, ':');
    const char *colon = comma && first && first < comma ? first : strrchr(text, ':');
    size_t digits = colon ? strspn(colon + 1, "0123456789") : 0;
    return colon > text && digits && (!colon[1 + digits] || colon + 1 + digits == comma) && !strchr(text, '/');
}

/* Rejects a scheme such as kv: without the two slashes, which would be mistaken for a directory. The message omits the
 * password. */
static int check_slashes(const char *text, struct errmsg *errmsg)
{
    const char *rest = text + strcspn(text, ":") + 1;
    if (strncmp(text, "kv+unix:", 8) == 0 && strncmp(rest, "//", 2) != 0)
        return errmsg_set(errmsg, -EINVAL, "a Unix socket is written kv+unix://%.256s", *rest ? rest : "PATH");
    const struct scheme *scheme = text[0] == 'k' ? scheme_at(text, 2) : NULL;
    if (!scheme || strncmp(rest, "//", 2) == 0)
        return 0;
    if (scheme->by_sentinels)
        return errmsg_set(errmsg, -EINVAL, "sentinels are written %sHOST,HOST,HOST/NAME", scheme->text);
    if (scheme->by_hash)
        return errmsg_set(errmsg, -EINVAL, "independent nodes are written %sHOST:PORT,HOST:PORT", scheme->text);
    const char *at = strrchr(rest, '@');
    const char *host = at ? at + 1 : rest + strspn(rest, "/");
    return errmsg_set(errmsg, -EINVAL, "a server is written %s%s%.256s", scheme->text, at ? ":PASSWORD@" : "",
                      *host ? host : "HOST");
}

static int parse(const char *text, struct address *address, struct errmsg *errmsg)
{
    int rc = check_slashes(text, errmsg);
    if (rc < 0)
        return rc;
    const char *separator = strstr(text, "://");
    if (!separator && looks_like_server(text) && strchr(text, '@'))
        return errmsg_set(errmsg, -EINVAL, "a server is written kv://USER:PASSWORD@%.256s",
                          address_without_login(text));
    if (!separator && looks_like_server(text))
        return errmsg_set(errmsg, -EINVAL, "a server is written kv://%.256s, and a directory of that name ./%.256s",
                          text, text);
    if (!separator)
        return parse_path(ADDRESS_DIRECTORY, text, text, address, errmsg);
    int scheme_len = (int)(separator - text);
    const char *rest = separator + 3;
    const struct scheme *scheme = scheme_at(text, 0);
    if (scheme) {
        address->is_secure = scheme->is_secure;
        address->by_sentinels = scheme->by_sentinels;
        address->by_hash = scheme->by_hash;
        return parse_tcp(rest, address, errmsg);
    }
    if (scheme_len == 7 && strncasecmp(text, "kv+unix", 7) == 0)
        return parse_path(ADDRESS_UNIX, rest, text, address, errmsg);
    return errmsg_set(errmsg, -EINVAL,
                      "unknown scheme '%.*s://': use kv://, kv+sentinel://, kv+hash://, kv+unix:// or a directory; "
                      "with TLS the first three begin with kvs; only kvfs and kv import also take redis://",
                      scheme_len < 32 ? scheme_len : 32, text);
}

int address_parse(const char *text, struct address *ret_address, struct errmsg *errmsg)
{
    struct address address;
    int rc = address_parse_optional_name(text, &address, errmsg);
    if (rc == 0 && address.by_sentinels && !address.monitor[0])
        return errmsg_set(
            errmsg, -EINVAL,
            "the shard's name is missing: write /NAME after the sentinels; `kv sentinel status` shows the names");
    if (rc == 0)
        *ret_address = address;
    return rc;
}

int address_parse_optional_name(const char *text, struct address *ret_address, struct errmsg *errmsg)
{
    struct address address = {0};
    int rc = parse(text, &address, errmsg);
    if (rc == 0)
        *ret_address = address;
    return rc;
}

int address_of_members(const char *members, const struct login *login, struct address *ret_address)
{
    char text[sizeof ret_address->text];
    struct errmsg errmsg;
    snprintf(text, sizeof text, "%s://%s", login->tls ? "kvs" : "kv", members);
    for (char *space = text; (space = strchr(space, ' '));)
        *space = ',';
    int rc = address_parse(text, ret_address, &errmsg);
    if (rc == 0)
        ret_address->login = *login;
    return rc;
}

size_t address_store_len(const struct address *address)
{
    size_t len = strlen(scheme_of(address));
    len += strcspn(address->text + len, "/");
    return address->monitor[0] && address->text[len] ? len + 1 + strcspn(address->text + len + 1, "/") : len;
}

int address_set_password(struct address *address, const char *password)
{
    struct login *login = &address->login;
    return login->password[0] || copy_string(login->password, sizeof login->password, password, strlen(password))
               ? 0
               : -EINVAL;
}

int address_set_user(struct address *address, const char *user)
{
    struct login *login = &address->login;
    return login->user[0] || copy_string(login->user, sizeof login->user, user, strlen(user)) ? 0 : -EINVAL;
}

void address_make_secure(struct address *address)
{
    char text[sizeof address->text];
    if (address->is_secure)
        return;
    address->is_secure = true;
    snprintf(text, sizeof text, "kvs%.4090s", address->text + 2);
    memcpy(address->text, text, sizeof text);
}

/* Returns whether the two directories are equal or one contains the other. "" is the root. */
static bool is_nested(const char *a, const char *b)
{
    size_t a_len = strlen(a), b_len = strlen(b), len = a_len < b_len ? a_len : b_len;
    const char *longer = a_len > len ? a : b;
    return strncmp(a, b, len) == 0 && (!len || a_len == b_len || longer[len] == '/');
}

bool address_overlap(const struct address *a, const struct address *b)
{
    if (a->kind != b->kind || strcmp(a->monitor, b->monitor) != 0)
        return false;
    if (a->kind != ADDRESS_TCP)
        return strcmp(a->path, b->path) == 0;
    bool shared = has_node(b, a->host, a->port);
    for (int i = 0; i < a->other_count && !shared; i++)
        shared = has_node(b, a->others[i].host, a->others[i].port);
    return shared && is_nested(a->path, b->path);
}

int address_parse_host_port(const char *text, struct address *ret_address, struct errmsg *errmsg)
{
    return address_parse_with_port(text, KV_PORT_DEFAULT, ret_address, errmsg);
}

int address_parse_with_port(const char *text, int default_port, struct address *ret_address, struct errmsg *errmsg)
{
    struct address address = {0};
    if (!copy_string(address.text, sizeof address.text, text, strlen(text)))
        return errmsg_set(errmsg, -EINVAL, "the address is longer than %zu bytes", sizeof address.text - 1);
    int rc = parse_host_port(text, default_port, &address, errmsg);
    if (rc == 0)
        *ret_address = address;
    return rc;
}

bool address_is_loopback(const char *host)
{
    struct in_addr v4;
    struct in6_addr v6;
    if (strcasecmp(host, "localhost") == 0)
        return true;
    if (inet_pton(AF_INET, host, &v4) == 1)
        return ntohl(v4.s_addr) >> 24 == 127;
    if (inet_pton(AF_INET6, host, &v6) != 1)
        return false;
    return IN6_IS_ADDR_LOOPBACK(&v6) || (IN6_IS_ADDR_V4MAPPED(&v6) && v6.s6_addr[12] == 127);
}
