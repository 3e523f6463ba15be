/* A private certificate authority (CA): creates X.509 certificates (RFC 5280) with P-256 keys.
 *
 * All arguments and results are PEM text. An "identity" is a certificate followed by its private key. The caller frees
 * the results.
 */
#ifndef KV_TLS_AUTHORITY_H
#define KV_TLS_AUTHORITY_H

#include "kvcore/base/errmsg.h"

/* The common name of each CA starts with this text. */
#define AUTHORITY_NAME_PREFIX "kvfs CA "

/* Creates the identity of a new CA. */
int authority_create(int days, char **ret_identity, struct errmsg *errmsg);

/* Creates the identity of a server, valid for `hosts` (names or IP addresses, ending with NULL) and for loopback. If
 * `previous` has a certificate, the new one gets the names of that instead. Fails if the CA would expire before the new
 * certificate. */
int authority_issue(const char *ca_identity, const char *const *hosts, const char *previous, int days,
                    char **ret_identity, struct errmsg *errmsg);

/* Extracts the certificate, without the key. */
int authority_get_certificate(const char *identity, char **ret_certificate, struct errmsg *errmsg);

/* Returns whether one of the CAs has signed the certificate, which may have expired. */
bool authority_has_signed(const char *cas, const char *certificate);

/* Checks that the CA has signed the identity's certificate, that it is valid now, and that the key matches.
 * Returns -EKEYEXPIRED if it has only expired. */
int authority_check(const char *ca, const char *identity, struct errmsg *errmsg);

#endif
