#include "kvcore/tls/host_name.h"

#include "kvcore/config/credential.h"
#include "kvcore/tls/tls_internal.h"

#include <netinet/in.h>
#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <strings.h>

static bool is_loopback(const ASN1_OCTET_STRING *address)
{
    const unsigned char *bytes = ASN1_STRING_get0_data(address);
    int len = ASN1_STRING_length(address);
    return len == 4 ? bytes[0] == 127 : len == 16 && memcmp(bytes, &in6addr_loopback, 16) == 0;
}

static bool requires_name(X509 *certificate, const char *host)
{
    if (!certificate || host[0] == '.' ||
        X509_check_host(certificate, host, 0, X509_CHECK_FLAG_NEVER_CHECK_SUBJECT, NULL) != 1)
        return false;
    GENERAL_NAMES *names = X509_get_ext_d2i(certificate, NID_subject_alt_name, NULL, NULL);
    bool has_address = false;
    for (int i = 0; i < sk_GENERAL_NAME_num(names); i++) {
        const GENERAL_NAME *name = sk_GENERAL_NAME_value(names, i);
        has_address |=
            name->type == GEN_IPADD && (!is_loopback(name->d.iPAddress) || strcasecmp(host, "localhost") == 0);
    }
    GENERAL_NAMES_free(names);
    return !has_address;
}

bool tls_requires_name(const struct tls *tls, const char *host)
{
    char credential[PATH_MAX];
    BIO *file = BIO_new_file(credential_path(tls_cert_path(tls), credential), "r");
    X509 *certificate = file ? PEM_read_bio_X509_AUX(file, NULL, NULL, NULL) : NULL;
    bool is_required = requires_name(certificate, host);
    X509_free(certificate);
    BIO_free(file);
    ERR_clear_error();
    return is_required;
}

const char *tls_link_required_name(const struct tls_link *link)
{
    const SSL *ssl = tls_link_ssl(link);
    const char *host = SSL_get_servername(ssl, TLSEXT_NAMETYPE_host_name);
    return host && requires_name(SSL_get_certificate(ssl), host) ? host : NULL;
}
