#include "kvcore/redis_client/redis_url.h"

#include "kvcore/base/error.h"
#include "kvcore/redis_client/redis_text.h"
#include "kvcore/resp/command.h"
#include "kvcore/text/list.h"
#include "kvcore/topology/password.h"

#include <stdlib.h>
#include <strings.h>

enum { PORT_DEFAULT = 6379, SENTINEL_PORT_DEFAULT = 26379 };

static const char *const parameters[] = {"db=", "username=", "password=", "sentinel_username=", "sentinel_password="};

enum { PARAMETER_DB, PARAMETER_COUNT = sizeof parameters / sizeof parameters[0] };

/* The parts of a URL, without their separators. */
struct url_parts {
    struct bytes scheme, login, location, query;
};

static struct bytes bytes_between(const char *start, const char *end)
{
    return bytes_make(start, (size_t)(end - start));
}

static int parameter_at(const char *text)
{
    for (int i = 0; i < PARAMETER_COUNT; i++)
        if (strncmp(text, parameters[i], strlen(parameters[i])) == 0)
            return i;
    return -1;
}

/* Passwords often contain an unescaped '?', '@' or '/'. The query therefore begins at the first '?' that a known
 * parameter follows, or else after the last '@'. A location that begins with '/' is a path, which may contain '@'. */
static struct url_parts split_url(const char *text)
{
    const char *start = strstr(text, "://") + 3, *end = start + strlen(start), *query = strchrnul(start, '?');
    while (*query && parameter_at(query + 1) < 0)
        query = strchrnul(query + 1, '?');
    bool is_path = *start == '/' && start - text > 7 && strncasecmp(start - 7, "unix", 4) == 0;
    const char *at = is_path ? NULL : memrchr(start, '@', (size_t)(query - start)), *location = at ? at + 1 : start;
    query = strchrnul(location, '?');
    return (struct url_parts){bytes_between(text, start - 3), bytes_between(start, at ? at : start),
                              bytes_between(location, query), bytes_between(*query ? query + 1 : end, end)};
}

/* Returns the length of a leading "redis" or "valkey", or 0. */
static size_t product_len(const char *text)
{
    return strncasecmp(text, "redis", 5) == 0 ? 5 : strncasecmp(text, "valkey", 6) == 0 ? 6 : 0;
}

bool redis_url_has_scheme(const char *text)
{
    size_t len = product_len(text);
    if (!len)
        return false;
    text += len + (text[len] == 's' || text[len] == 'S');
    if (*text == '+')
        text += strcspn(text, ":/");
    return strncmp(text, ":/", 2) == 0;
}

/* The text must have a scheme. */
static bool has_two_slashes(const char *text) { return strchr(text, ':')[2] == '/'; }

static int decode_credential(struct bytes text, char ret_text[PASSWORD_BYTES], struct errmsg *errmsg)
{
    if (address_decode(ret_text, PASSWORD_BYTES, text.data, text.len))
        return 0;
    return errmsg_set(errmsg, -EINVAL, "a user name or password contains a NUL byte, or is longer than %d bytes",
                      PASSWORD_BYTES - 1);
}

static int parse_login(struct bytes login, struct redis_url *url, struct errmsg *errmsg)
{
    url->has_bare_login = login.len && !memchr(login.data, ':', login.len);
    int rc = url->has_bare_login ? 0 : decode_credential(redis_take_until(&login, ':'), url->login.user, errmsg);
    return rc < 0 ? rc : decode_credential(login, url->login.password, errmsg);
}

static int parse_db(struct bytes text, struct redis_url *url, struct errmsg *errmsg)
{
    int64_t db;
    if (!resp_parse_int(text, &db) || db < 0 || db > INT_MAX)
        return errmsg_set(errmsg, -EINVAL, "'%.*s' is not a database number, such as 0",
                          text.len < 64 ? (int)text.len : 64, text.data);
    url->db = (int)db;
    return 0;
}

static int parse_node(struct bytes text, int default_port, struct redis_url *url, struct errmsg *errmsg)
{
    struct address address;
    char node[sizeof address.host + 32];
    if (url->node_count == ADDRESS_NODES_MAX)
        return errmsg_set(errmsg, -EINVAL, "the URL lists more than %d hosts", ADDRESS_NODES_MAX);
    snprintf(node, sizeof node, "%.*s", (int)text.len, text.data);
    int rc = address_parse_with_port(node, default_port, &address, errmsg);
    if (rc < 0)
        return rc;
    if (address.port == 0)
        return errmsg_set(errmsg, -EINVAL, "'0' is not a port: 1 to 65535");
    strcpy(url->nodes[url->node_count].host, address.host);
    url->nodes[url->node_count++].port = address.port;
    return 0;
}

/* Parses HOSTS[/NAME][/DB]. */
static int parse_tcp(struct bytes location, bool by_sentinels, struct redis_url *url, struct errmsg *errmsg)
{
    int rc, port = by_sentinels ? SENTINEL_PORT_DEFAULT : PORT_DEFAULT;
    struct bytes nodes = redis_take_until(&location, '/');
    do
        rc = parse_node(list_trim(redis_take_until(&nodes, ',')), port, url, errmsg);
    while (rc == 0 && nodes.len);
    if (rc < 0)
        return rc;
    if (by_sentinels) {
        struct bytes name = redis_take_until(&location, '/');
        if (!name.len || !address_decode(url->monitor, sizeof url->monitor, name.data, name.len))
            return errmsg_set(errmsg, -EINVAL,
                              "the primary's name is missing or invalid: write /NAME after the sentinels; "
                              "SENTINEL MASTERS shows the names");
    }
    if (location.len && location.data[location.len - 1] == '/')
        location.len--;
    return location.len ? parse_db(location, url, errmsg) : 0;
}

static int parse_path(struct bytes path, struct redis_url *url, struct errmsg *errmsg)
{
    if (!address_decode(url->path, sizeof url->path, path.data, path.len) || url->path[0] != '/')
        return errmsg_set(errmsg, -EINVAL, "a Unix socket needs an absolute path, as in redis+unix:///run/redis.sock");
    return 0;
}

static void use_bare_login_as_user(struct redis_url *url)
{
    if (!url->has_bare_login)
        return;
    memcpy(url->login.user, url->login.password, sizeof url->login.user);
    memset(url->login.password, 0, sizeof url->login.password);
    url->has_bare_login = false;
}

static int parse_query(struct bytes query, struct redis_url *url, struct errmsg *errmsg)
{
    char *const fields[PARAMETER_COUNT] = {NULL, url->login.user, url->login.password, url->sentinel_login.user,
                                           url->sentinel_login.password};
    int rc = 0;
    while (rc == 0 && query.len) {
        struct bytes value = redis_take_until(&query, '&');
        int parameter = parameter_at(value.data);
        if (parameter < 0) /* not quoted, because it may be the rest of a password */
            return errmsg_set(errmsg, -EINVAL,
                              "the URL has an unknown parameter: use db, username, password, sentinel_username or "
                              "sentinel_password, and write '&' in a password as %%26");
        redis_take_until(&value, '=');
        if (fields[parameter] == url->login.password)
            use_bare_login_as_user(url);
        rc = parameter == PARAMETER_DB ? parse_db(value, url, errmsg)
                                       : decode_credential(value, fields[parameter], errmsg);
    }
    if (rc == 0 && !url->monitor[0] && (url->sentinel_login.user[0] || url->sentinel_login.password[0]))
        return errmsg_set(errmsg, -EINVAL, "sentinel_username and sentinel_password need a redis+sentinel:// URL");
    return rc;
}

int redis_url_parse(const char *text, struct redis_url *ret_url, struct errmsg *errmsg)
{
    static const char schemes[] = "use redis://, rediss://, redis+sentinel://, rediss+sentinel:// or redis+unix://";
    struct redis_url url = {0};
    if (!redis_url_has_scheme(text))
        return errmsg_set(errmsg, -EINVAL, "not the URL of a Redis server: %s", schemes);
    if (!has_two_slashes(text))
        return errmsg_set(errmsg, -EINVAL, "the URL needs two slashes after its scheme, as in redis://HOST:PORT");
    struct url_parts parts = split_url(text);
    if (parts.location.len > sizeof url.text - 64)
        return errmsg_set(errmsg, -EINVAL, "the URL is longer than %zu bytes", sizeof url.text - 64);
    const char *suffix = text + product_len(text);
    url.is_secure = *suffix == 's' || *suffix == 'S';
    struct bytes variant = bytes_between(suffix + url.is_secure, text + parts.scheme.len);
    bool by_sentinels = resp_arg_is(variant, "+sentinel"), is_unix = !url.is_secure && resp_arg_is(variant, "+unix");
    if (variant.len && !by_sentinels && !is_unix)
        return errmsg_set(errmsg, -EINVAL, "unknown scheme '%.*s://': %s", (int)parts.scheme.len, text, schemes);

    int rc = parse_login(parts.login, &url, errmsg);
    if (rc == 0)
        rc = is_unix ? parse_path(parts.location, &url, errmsg) : parse_tcp(parts.location, by_sentinels, &url, errmsg);
    int location_db = url.db;
    if (rc == 0)
        rc = parse_query(parts.query, &url, errmsg);
    if (rc < 0)
        return rc;
    int len = snprintf(url.text, sizeof url.text, "%.*s://%.*s", (int)parts.scheme.len, text, (int)parts.location.len,
                       parts.location.data);
    if (url.db != location_db)
        snprintf(url.text + len, sizeof url.text - (size_t)len, "?db=%d", url.db);
    *ret_url = url;
    return 0;
}

/* --- options and the environment --- */

static int resolve_tls(struct redis_url *url, struct connect_options *options, struct errmsg *errmsg)
{
    if (url->path[0] && (options->wants_tls || options->tls.first_set))
        return errmsg_set(errmsg, -EINVAL, "option %s: TLS needs a server at rediss://HOST, not a Unix socket",
                          options->wants_tls ? "tls" : options->tls.first_set);
    struct address address = {.kind = ADDRESS_TCP, .is_secure = url->is_secure};
    int rc = connect_options_resolve_tls(options, &address, errmsg);
    if (rc == 0 && address.is_secure && !url->is_secure) {
        url->is_secure = true;
        char *suffix = url->text + product_len(url->text);
        memmove(suffix + 1, suffix, strlen(suffix) + 1);
        *suffix = 's';
    }
    if (rc == 0 && options->tls.skips_name_check && !options->tls.ca[0])
        return errmsg_set(errmsg, -EINVAL,
                          "skipping the name check needs the server's CA in tls-ca-cert-file (kv import: "
                          "--redis-ca-cert-file), because anyone can get a certificate from the system's CAs");
    /* Redis clients accept TLS 1.2 by default, and some managed services offer nothing newer. */
    if (!options->tls.has_protocols)
        options->tls.allows_1_2 = true;
    return rc;
}

/* Sets an empty field. `source` names the value in the error message. */
static int set_default(char field[PASSWORD_BYTES], const char *value, const char *source, struct errmsg *errmsg)
{
    if (field[0] || !value || (size_t)snprintf(field, PASSWORD_BYTES, "%s", value) < PASSWORD_BYTES)
        return 0;
    return errmsg_set(errmsg, -EINVAL, "%s is longer than %d bytes", source, PASSWORD_BYTES - 1);
}

int redis_url_resolve(struct redis_url *url, struct connect_options *options, struct errmsg *errmsg)
{
    struct redis_credentials *login = &url->login;
    const char *password = getenv("REDISCLI_AUTH");
    if (options->password_file || (password && password[0]))
        use_bare_login_as_user(url);
    int rc = resolve_tls(url, options, errmsg);
    if (rc == 0 && options->password_file && !login->password[0])
        rc = password_read(options->password_file, login->password, sizeof login->password, errmsg);
    if (rc == 0)
        rc = set_default(login->password, password, "$REDISCLI_AUTH", errmsg);
    if (rc == 0 && (login->password[0] || !options->user_needs_password))
        rc = set_default(login->user, options->user, "the user name", errmsg);
    if (rc == 0 && url->monitor[0])
        rc = set_default(url->sentinel_login.password, getenv("KV_SENTINEL_PASSWORD"), "$KV_SENTINEL_PASSWORD", errmsg);
    return rc;
}

void redis_url_hide_passwords(char *text)
{
    if (!redis_url_has_scheme(text) || !has_two_slashes(text))
        return;
    struct url_parts parts = split_url(text);
    memset(text + (parts.login.data - text), '*', parts.login.len);
    while (parts.query.len) {
        struct bytes value = redis_take_until(&parts.query, '&');
        int parameter = parameter_at(value.data);
        if (parameter >= 0)
            redis_take_until(&value, '=');
        if (parameter != PARAMETER_DB)
            memset(text + (value.data - text), '*', value.len);
    }
}
