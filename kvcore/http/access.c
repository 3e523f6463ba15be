#include "kvcore/http/access.h"

#include "kvcore/text/base64.h"

#include <stdio.h>
#include <strings.h>

/* A web site can make its own name resolve to 127.0.0.1 (DNS rebinding), and its scripts may then read our replies. The
 * browser still sends that name as Host. A request without the header does not come from a browser. */
static bool names_loopback(const char *header)
{
    char host[INET6_ADDRSTRLEN];
    if (!header)
        return true;
    bool is_bracketed = header[0] == '[';
    size_t len = strcspn(header + is_bracketed, is_bracketed ? "]" : ":");
    snprintf(host, sizeof host, "%.*s", (int)len, header + is_bracketed);
    return len < sizeof host && address_is_loopback(host);
}

enum http_access http_access_decide(enum http_audience audience, const struct http_origin *origin)
{
    const struct auth_requirements *required = &origin->requirements;
    if (audience == HTTP_ANYONE)
        return HTTP_ACCESS_GRANTED;
    if (required->tls && !origin->is_secure)
        return HTTP_ACCESS_NEEDS_TLS;
    if (required->certificate && origin->is_secure && !origin->has_certificate)
        return HTTP_ACCESS_NEEDS_CERTIFICATE;
    /* With TLS, the browser has checked the name against our certificate. */
    bool is_local = required->is_loopback && (origin->is_secure || names_loopback(origin->host));
    if (required->password)
        return is_local && audience == HTTP_LOCAL ? HTTP_ACCESS_GRANTED : HTTP_ACCESS_NEEDS_LOGIN;
    return is_local || origin->has_certificate ? HTTP_ACCESS_GRANTED : HTTP_ACCESS_FOREIGN_HOST;
}

bool http_access_parse_basic(const char *header, struct http_credentials *ret_credentials)
{
    static const char scheme[] = "Basic ";
    char *text = ret_credentials->text;
    size_t len;
    if (!header || strncasecmp(header, scheme, sizeof scheme - 1) != 0)
        return false;
    struct bytes encoded = bytes_of(header + sizeof scheme - 1);
    if ((encoded.len + 3) / 4 * 3 > sizeof ret_credentials->text || !base64_decode(encoded, text, &len))
        return false;
    const char *colon = memchr(text, ':', len);
    if (!colon)
        return false;
    ret_credentials->user = bytes_make(text, (size_t)(colon - text));
    ret_credentials->password = bytes_make(colon + 1, len - ret_credentials->user.len - 1);
    return true;
}
