/* Finds out whether a server must be addressed by a host name, because its certificate has that name and no IP address.
 * A loopback address in the certificate counts only against the name localhost.
 */
#ifndef KV_TLS_HOST_NAME_H
#define KV_TLS_HOST_NAME_H

#include "kvcore/tls/link.h"

/* Checks `host` against the file tls-cert-file of the context's settings. */
bool tls_requires_name(const struct tls *tls, const char *host);

/* Returns the name that the client of this server link has connected to (SNI, borrowed) if it is required, or NULL. */
const char *tls_link_required_name(const struct tls_link *link);

#endif
