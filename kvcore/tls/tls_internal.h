/* What the files that use OpenSSL share. */
#ifndef KV_TLS_TLS_INTERNAL_H
#define KV_TLS_TLS_INTERNAL_H

#include "kvcore/base/errmsg.h"
#include "kvcore/tls/link.h"

#include <openssl/ssl.h>

/* --- link.c --- */

/* As `link_new` of struct tls. */
int tls_link_new(SSL_CTX *context, const char *host, struct tls_link **ret_link);

/* For SSL_CTX_set_verify: notes why a link refuses a certificate. */
int tls_link_on_verify(int is_good, X509_STORE_CTX *chain);

/* --- tls_error.c: each writes a sentence for people --- */

/* This side refuses the certificate at which the check of `chain` has stopped. `host`: as for tls_link_new. */
void reasons_we_refuse(X509_STORE_CTX *chain, const char *host, struct errmsg *errmsg);

/* A call on `ssl` has failed with this error of OpenSSL. */
void reasons_failure(const SSL *ssl, unsigned long error, struct errmsg *errmsg);

/* Why no peer will accept this certificate today. False: its dates are fine. */
bool reasons_out_of_date(const X509 *certificate, struct errmsg *errmsg);

#endif
