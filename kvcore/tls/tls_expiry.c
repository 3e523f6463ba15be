/* Finds the first certificate to expire among those that a connection depends on.
 *
 * The chain is followed as a peer with the same authorities would follow it: an issuer comes from the authorities if
 * possible, and else from the certificate's file. Other certificates in either file do not count, so an old authority
 * may stay in a bundle after it has expired.
 */
#include "kvcore/tls/authority.h"
#include "kvcore/tls/tls_internal.h"

#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <string.h>
#include <time.h>

enum { CHAIN_DEPTH_MAX = 16 };

static int64_t unix_time_of(const ASN1_TIME *time)
{
    struct tm parts;
    return ASN1_TIME_to_tm(time, &parts) ? timegm(&parts) : 0;
}

static int64_t expiry_of(const X509 *certificate) { return unix_time_of(X509_get0_notAfter(certificate)); }

static bool is_from_setup(const X509 *certificate)
{
    char issuer[sizeof AUTHORITY_NAME_PREFIX] = ""; /* the rest of the name is truncated */
    X509_NAME_get_text_by_NID(X509_get_issuer_name(certificate), NID_commonName, issuer, sizeof issuer);
    return strcmp(issuer, AUTHORITY_NAME_PREFIX) == 0;
}

static bool has_issued(X509 *issuer, X509 *subject)
{
    return X509_check_issued(issuer, subject) == X509_V_OK && X509_verify(subject, X509_get0_pubkey(issuer)) == 1;
}

/* Returns the issuer of `subject` that is valid longest, or NULL. Any candidate matches a NULL subject. */
static X509 *find_issuer(STACK_OF(X509) * candidates, X509 *subject)
{
    X509 *best = NULL;
    for (int i = 0; i < sk_X509_num(candidates); i++) {
        X509 *candidate = sk_X509_value(candidates, i);
        if ((!subject || has_issued(candidate, subject)) && (!best || expiry_of(candidate) > expiry_of(best)))
            best = candidate;
    }
    return best;
}

static void add_certificate(struct tls_expiry *first, const X509 *certificate, enum tls_part part)
{
    if (!certificate)
        return;
    struct tls_expiry expiry = {.at_s = expiry_of(certificate), .part = part};
    expiry.lifetime_s = expiry.at_s - unix_time_of(X509_get0_notBefore(certificate));
    expiry.is_from_setup = is_from_setup(certificate);
    *first = tls_expiry_earlier(*first, expiry);
}

struct tls_expiry tls_expiry_of_context(SSL_CTX *context, bool has_authorities)
{
    STACK_OF(X509) *authorities = has_authorities ? X509_STORE_get1_all_certs(SSL_CTX_get_cert_store(context)) : NULL;
    STACK_OF(X509) *chain = NULL;
    X509 *subject = SSL_CTX_get0_certificate(context);
    struct tls_expiry first = {0};
    bool is_trusted = false;
    if (subject)
        SSL_CTX_get0_chain_certs(context, &chain);
    add_certificate(&first, subject, TLS_PART_CERTIFICATE);
    for (int depth = 0; subject && depth < CHAIN_DEPTH_MAX && X509_self_signed(subject, 0) != 1; depth++) {
        X509 *authority = find_issuer(authorities, subject);
        is_trusted |= authority != NULL;
        subject = is_trusted ? authority : find_issuer(chain, subject);
        add_certificate(&first, subject, is_trusted ? TLS_PART_AUTHORITY : TLS_PART_INTERMEDIATE);
    }
    /* The peers' issuer is unknown here, but no peer is accepted once all authorities have expired. */
    if (!is_trusted)
        add_certificate(&first, find_issuer(authorities, NULL), TLS_PART_AUTHORITY);
    sk_X509_pop_free(authorities, X509_free);
    ERR_clear_error();
    return first;
}
