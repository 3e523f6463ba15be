#include "kvcore/bucket/s3/s3_address.h"

#include "kvcore/base/utf8.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#define DIGITS     "0123456789"
#define LOWER_CASE "abcdefghijklmnopqrstuvwxyz"
#define UPPER_CASE "ABCDEFGHIJKLMNOPQRSTUVWXYZ"
#define NAME_CHARS LOWER_CASE UPPER_CASE DIGITS "-._"

static bool has_only(const char *text, const char *allowed) { return !text[strspn(text, allowed)]; }

bool s3_settings_equal(const struct s3_settings *a, const struct s3_settings *b)
{
    return strcmp(a->endpoint, b->endpoint) == 0 && strcmp(a->region, b->region) == 0 &&
           strcmp(a->credentials, b->credentials) == 0 && strcmp(a->ca_file, b->ca_file) == 0 &&
           a->addressing == b->addressing;
}

/* --- checks --- */

/* Servers and proxies disagree on whether they normalize an empty part, "." and "..". */
static int check_prefix(const char *prefix, struct errmsg *errmsg)
{
    if (strlen(prefix) >= S3_PREFIX_BYTES)
        return errmsg_set(errmsg, -EINVAL, "the bucket's prefix is longer than %d bytes", S3_PREFIX_BYTES - 1);

    bool is_text = utf8_valid(bytes_of(prefix));
    for (const char *at = prefix; *at; at++)
        is_text &= (unsigned char)*at >= ' ' && *at != 0x7f;
    if (!is_text)
        return errmsg_set(errmsg, -EINVAL, "the bucket's prefix must be UTF-8 without control characters");

    for (const char *part = prefix; *part;) {
        size_t len = strcspn(part, "/");
        if (len <= 2 && strspn(part, ".") == len)
            return errmsg_set(errmsg, -EINVAL, "the bucket's prefix has an empty part, '.' or '..': remove it");
        part += len + (part[len] == '/');
    }
    return 0;
}

int s3_check_url(const char *url, struct errmsg *errmsg)
{
    if (!s3_is_url(url))
        return errmsg_set(errmsg, -EINVAL,
                          "bucket takes a directory or s3://BUCKET/PREFIX; a server's URL belongs in s3-endpoint");

    const char *name = url + strlen("s3://");
    size_t len = strspn(name, NAME_CHARS);
    if (name[len] && name[len] != '/')
        return errmsg_set(errmsg, -EINVAL,
                          "the name in s3://BUCKET/PREFIX takes only letters, digits, '-', '.' and '_'; a host belongs "
                          "in s3-endpoint, and a key in the file s3-credentials");
    if (len == 0 || len >= S3_NAME_BYTES || name[0] == '.')
        return errmsg_set(errmsg, -EINVAL, "bucket has no valid name: write s3://BUCKET/PREFIX");
    return check_prefix(name + len + (name[len] == '/'), errmsg);
}

/* Returns what follows the scheme, or NULL if that is not HTTP or HTTPS. */
static const char *host_of(const char *endpoint)
{
    bool is_http = strncmp(endpoint, "http://", 7) == 0 || strncmp(endpoint, "https://", 8) == 0;
    return is_http ? strstr(endpoint, "://") + 3 : NULL;
}

/* Returns the end of the host's name or address, or NULL if there is none. */
static const char *skip_host(const char *host)
{
    if (host[0] != '[')
        return strspn(host, NAME_CHARS) ? host + strspn(host, NAME_CHARS) : NULL;
    size_t len = strspn(host + 1, DIGITS "abcdefABCDEF:.");
    return len && host[1 + len] == ']' ? host + len + 2 : NULL;
}

int s3_check_endpoint(const char *endpoint, struct errmsg *errmsg)
{
    /* With a default, a node that lacks the setting would send its key to a server that nobody has named. */
    if (!endpoint[0])
        return errmsg_set(errmsg, -EINVAL,
                          "a bucket in S3 needs s3-endpoint, such as https://s3.us-east-1.amazonaws.com");
    if (strchr(endpoint, '@'))
        return errmsg_set(errmsg, -EINVAL, "s3-endpoint takes no user or password: put the key in s3-credentials");

    const char *rest = host_of(endpoint) ? skip_host(host_of(endpoint)) : NULL;
    if (rest && rest[0] == ':') {
        size_t digits = strspn(rest + 1, DIGITS);
        bool is_port = digits > 0 && digits <= 5 && atoi(rest + 1) > 0 && atoi(rest + 1) <= UINT16_MAX;
        rest = is_port ? rest + 1 + digits : NULL;
    }
    if (!rest || (rest[0] && strcmp(rest, "/") != 0))
        return errmsg_set(errmsg, -EINVAL, "s3-endpoint takes https://HOST[:PORT] or http://HOST[:PORT], with no path");
    return 0;
}

int s3_check_region(const char *region, struct errmsg *errmsg)
{
    if (!region[0] || !has_only(region, LOWER_CASE UPPER_CASE DIGITS "-_"))
        return errmsg_set(errmsg, -EINVAL, "s3-region takes a name such as eu-central-1");
    return 0;
}

/* --- the address --- */

static void set_endpoint(struct s3_address *address, const struct s3_settings *settings)
{
    strcpy(address->endpoint, settings->endpoint);
    char *last = strchr(address->endpoint, '\0') - 1;
    if (*last == '/')
        *last = '\0';
}

/* Amazon prefers the host style, but its certificate does not match a name with a dot. Other servers need a wildcard
 * in DNS for that style, so they get the path style. */
static int set_root(struct s3_address *address, enum s3_addressing addressing, struct errmsg *errmsg)
{
    const char *host = host_of(address->endpoint);
    bool suits_amazon = strstr(host, ".amazonaws.com") && has_only(address->name, LOWER_CASE DIGITS "-");
    address->is_host_style = addressing == S3_ADDRESSING_HOST || (addressing == S3_ADDRESSING_AUTO && suits_amazon);

    bool is_numeric = host[0] == '[' || has_only(host, DIGITS ".:");
    if (address->is_host_style && is_numeric)
        return errmsg_set(errmsg, -EINVAL, "s3-addressing = host needs a host name in s3-endpoint, not an IP address");

    char root[sizeof address->root];
    if (address->is_host_style)
        snprintf(root, sizeof root, "%s://%s.%.*s", address->endpoint[4] == 's' ? "https" : "http", address->name,
                 S3_ENDPOINT_BYTES - (int)strlen("http://") - 1, host);
    else
        snprintf(root, sizeof root, "%s/%s", address->endpoint, address->name);
    strcpy(address->root, root);
    return 0;
}

int s3_address_init(struct s3_address *address, const char *url, const struct s3_settings *settings, uint64_t store_id,
                    struct errmsg *errmsg)
{
    int rc = s3_check_url(url, errmsg);
    if (rc == 0)
        rc = s3_check_endpoint(settings->endpoint, errmsg);
    if (rc == 0)
        rc = s3_check_region(settings->region, errmsg);
    if (rc < 0)
        return rc;

    const char *name = url + strlen("s3://"), *end = strchrnul(name, '/'), *prefix = end + (*end == '/');
    bool needs_slash = prefix[0] && prefix[strlen(prefix) - 1] != '/';
    snprintf(address->name, sizeof address->name, "%.*s", (int)(end - name), name);
    snprintf(address->prefix, sizeof address->prefix, "%s%skvfs-%016" PRIx64 "/", prefix, needs_slash ? "/" : "",
             store_id);

    set_endpoint(address, settings);
    return set_root(address, settings->addressing, errmsg);
}

/* --- URLs ---
 *
 * libcurl before 8.3 signs a URL as it is. Each URL therefore has the canonical form of Signature Version 4: every byte
 * but the unreserved ones is escaped in upper case, and the parameters are sorted. */

static int append_escaped(struct buf *url, const char *before, const char *text, bool keeps_slashes)
{
    int rc = buf_append(url, before, strlen(before));
    for (; rc == 0 && *text; text++) {
        bool is_kept = strchr(NAME_CHARS "~", *text) || (keeps_slashes && *text == '/');
        rc = is_kept ? buf_append(url, text, 1) : buf_printf(url, "%%%02X", (unsigned char)*text);
    }
    return rc;
}

int s3_address_format_object(const struct s3_address *address, const char *name, struct buf *url)
{
    int rc = buf_printf(url, "%s/", address->root);
    if (rc == 0)
        rc = append_escaped(url, "", address->prefix, true);
    if (rc == 0)
        rc = append_escaped(url, "", name, true);
    return rc < 0 ? rc : buf_append(url, "", 1);
}

int s3_address_format_listing(const struct s3_address *address, const char *prefix, const char *token, struct buf *url)
{
    int rc = buf_printf(url, "%s%s?", address->root, address->is_host_style ? "/" : "");
    if (rc == 0 && token[0])
        rc = append_escaped(url, "continuation-token=", token, false);
    if (rc == 0)
        rc = append_escaped(url, token[0] ? "&list-type=2&prefix=" : "list-type=2&prefix=", prefix, false);
    return rc < 0 ? rc : buf_append(url, "", 1);
}
