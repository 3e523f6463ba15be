/* Internal interfaces between the files that use OpenSSL. */
#ifndef KV_TLS_TLS_INTERNAL_H
#define KV_TLS_TLS_INTERNAL_H

#include "kvcore/base/errmsg.h"
#include "kvcore/tls/link.h"

#include <openssl/ssl.h>

/* --- tls.c --- */

/* Returns the setting tls-cert-file, or "". */
const char *tls_cert_path(const struct tls *tls);

/* --- link.c --- */

const SSL *tls_link_ssl(const struct tls_link *link);

/* Implements `link_new` of struct tls. */
int tls_link_new(SSL_CTX *context, const char *host, struct tls_link **ret_link);

/* The callback for SSL_CTX_set_verify. Records why a certificate was rejected. */
int tls_link_on_verify(int is_good, X509_STORE_CTX *chain);

/* The same, but accepts a certificate that is not for the host. */
int tls_link_on_verify_any_name(int is_valid, X509_STORE_CTX *chain);

/* --- tls_error.c: human-readable error messages --- */

/* Describes why this side rejected the certificate at which the verification of `chain` stopped. See tls_link_new for
 * `host`. */
void tls_error_verify(X509_STORE_CTX *chain, const char *host, struct errmsg *errmsg);

/* Describes an OpenSSL error from a call on `ssl`. */
void tls_error_openssl(const SSL *ssl, unsigned long error, struct errmsg *errmsg);

/* Returns why OpenSSL could not load a certificate or private key from the file, or `otherwise` if the file's contents
 * do not show the reason. */
const char *tls_error_file(const char *path, bool wants_certificate, const char *otherwise);

/* Returns whether the certificate has expired or is not yet valid, and if so fills `errmsg`. */
bool tls_error_dates(const X509 *certificate, struct errmsg *errmsg);

/* --- tls_expiry.c --- */

/* `has_authorities` is false if the context trusts the system's authorities, which are not examined. */
struct tls_expiry tls_expiry_of_context(SSL_CTX *context, bool has_authorities);

#endif
