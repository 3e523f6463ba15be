/* Decides whether an HTTP request is served, rejected, or needs a login first. This module does no I/O.
 *
 * The rules for TLS, client certificates and passwords are those of the store's own listeners, with two exceptions:
 * probes need nothing, and metrics need no login on loopback.
 */
#ifndef KV_HTTP_ACCESS_H
#define KV_HTTP_ACCESS_H

#include "kvcore/auth/auth.h"

/* Who may use a route. */
enum http_audience {
    HTTP_MONITORS, /* users who may monitor the store; for replies that can contain keys or client names */
    HTTP_LOCAL,    /* the same, and everybody on loopback, who gets no keys without a login */
    HTTP_ANYONE,
};

enum http_access {
    HTTP_ACCESS_GRANTED,
    HTTP_ACCESS_NEEDS_LOGIN,
    HTTP_ACCESS_NEEDS_TLS,
    HTTP_ACCESS_NEEDS_CERTIFICATE,
    HTTP_ACCESS_FOREIGN_HOST,
};

/* What is known about a request before any login. */
struct http_origin {
    struct auth_requirements requirements;
    bool is_secure, has_certificate;
    const char *host; /* the Host header, or NULL */
};

enum http_access http_access_decide(enum http_audience audience, const struct http_origin *origin);

struct http_credentials {
    struct bytes user, password; /* point into `text` */
    char text[USER_NAME_BYTES + PASSWORD_BYTES + 64];
};

/* Parses an Authorization header of the scheme Basic (RFC 7617). Returns false if it is NULL or anything else. */
bool http_access_parse_basic(const char *header, struct http_credentials *ret_credentials);

#endif
