#include "kvcore/tls/authority.h"

#include "kvcore/base/buf.h"
#include "kvcore/os/random.h"

#include <arpa/inet.h>
#include <errno.h>
#include <inttypes.h>
#include <openssl/err.h>
#include <openssl/pem.h>
#include <openssl/x509v3.h>
#include <string.h>

enum { BACKDATE_DAYS = 1 }; /* allows for hosts whose clocks are slow */

struct identity {
    X509 *cert;
    EVP_PKEY *key;
};

/* A part that is missing or invalid is NULL. */
static struct identity identity_parse(const char *pem)
{
    BIO *cert = BIO_new_mem_buf(pem, -1), *key = BIO_new_mem_buf(pem, -1);
    /* The empty passphrase keeps OpenSSL from prompting. */
    struct identity identity = {cert ? PEM_read_bio_X509(cert, NULL, NULL, "") : NULL,
                                key ? PEM_read_bio_PrivateKey(key, NULL, NULL, "") : NULL};
    BIO_free(cert);
    BIO_free(key);
    return identity;
}

static void identity_close(struct identity *identity)
{
    X509_free(identity->cert);
    EVP_PKEY_free(identity->key);
    ERR_clear_error();
}

static bool is_complete(const struct identity *identity)
{
    return identity->cert && identity->key && X509_check_private_key(identity->cert, identity->key) == 1;
}

static int fail(struct errmsg *errmsg)
{
    const char *reason = ERR_reason_error_string(ERR_peek_last_error());
    return errmsg_set(errmsg, -EIO, "cannot create a certificate: %s", reason ? reason : "out of memory");
}

/* `key` may be NULL. */
static int encode(X509 *cert, EVP_PKEY *key, char **ret_pem, struct errmsg *errmsg)
{
    BIO *out = BIO_new(BIO_s_mem());
    char *data, *pem = NULL;
    if (out && PEM_write_bio_X509(out, cert) &&
        (!key || PEM_write_bio_PrivateKey(out, key, NULL, NULL, 0, NULL, NULL))) {
        long len = BIO_get_mem_data(out, &data);
        pem = strndup(data, (size_t)len);
    }
    BIO_free(out);
    if (!pem)
        return fail(errmsg);
    *ret_pem = pem;
    return 0;
}

static bool generate_key(EVP_PKEY **ret_key)
{
    EVP_PKEY_CTX *context = EVP_PKEY_CTX_new_id(EVP_PKEY_EC, NULL);
    bool ok = context && EVP_PKEY_keygen_init(context) > 0 &&
              EVP_PKEY_CTX_set_ec_paramgen_curve_nid(context, NID_X9_62_prime256v1) > 0 &&
              EVP_PKEY_keygen(context, ret_key) > 0;
    EVP_PKEY_CTX_free(context);
    return ok;
}

static bool set_subject(X509 *cert, const char *common_name)
{
    X509_NAME *name = X509_NAME_new();
    int len = (int)strnlen(common_name, ub_common_name);
    bool ok = name &&
              X509_NAME_add_entry_by_txt(name, "CN", MBSTRING_ASC, (const unsigned char *)common_name, len, -1, 0) &&
              X509_set_subject_name(cert, name);
    X509_NAME_free(name);
    return ok;
}

/* Generates a key and an unsigned certificate. */
static bool identity_generate(struct identity *identity, const char *name, int days)
{
    X509 *cert = identity->cert = X509_new();
    return cert && generate_key(&identity->key) && X509_set_version(cert, 2) && set_subject(cert, name) &&
           ASN1_INTEGER_set_uint64(X509_get_serialNumber(cert), random_nonzero()) &&
           X509_time_adj_ex(X509_getm_notBefore(cert), -BACKDATE_DAYS, 0, NULL) &&
           X509_time_adj_ex(X509_getm_notAfter(cert), days, 0, NULL) && X509_set_pubkey(cert, identity->key);
}

static bool add_extension(X509 *cert, X509 *issuer, int nid, const char *value)
{
    X509V3_CTX context = {0};
    X509V3_set_ctx(&context, issuer, cert, NULL, NULL, 0);
    X509_EXTENSION *extension = X509V3_EXT_nconf_nid(NULL, &context, nid, value);
    bool ok = extension && X509_add_ext(cert, extension, -1);
    X509_EXTENSION_free(extension);
    return ok;
}

static bool sign(X509 *cert, const struct identity *ca)
{
    return X509_set_issuer_name(cert, X509_get_subject_name(ca->cert)) &&
           add_extension(cert, ca->cert, NID_subject_key_identifier, "hash") &&
           X509_sign(cert, ca->key, EVP_sha256()) > 0;
}

int authority_create(int days, char **ret_identity, struct errmsg *errmsg)
{
    struct identity ca = {0};
    char name[32];
    snprintf(name, sizeof name, AUTHORITY_NAME_PREFIX "%016" PRIx64, random_nonzero());
    bool ok = identity_generate(&ca, name, days) &&
              add_extension(ca.cert, ca.cert, NID_basic_constraints, "critical,CA:TRUE,pathlen:0") &&
              add_extension(ca.cert, ca.cert, NID_key_usage, "critical,keyCertSign") && sign(ca.cert, &ca);
    int rc = ok ? encode(ca.cert, ca.key, ret_identity, errmsg) : fail(errmsg);
    identity_close(&ca);
    return rc;
}

static bool add_names(X509 *cert, X509 *ca, const char *const *hosts)
{
    struct buf names = {0};
    struct in6_addr ip;
    bool ok = true;
    for (; ok && *hosts; hosts++) {
        bool is_ip = inet_pton(AF_INET, *hosts, &ip) == 1 || inet_pton(AF_INET6, *hosts, &ip) == 1;
        ok = buf_printf(&names, "%s:%s,", is_ip ? "IP" : "DNS", *hosts) == 0;
    }
    static const char loopback[] = "DNS:localhost,IP:127.0.0.1,IP:::1";
    ok = ok && buf_append(&names, loopback, sizeof loopback) == 0 &&
         add_extension(cert, ca, NID_subject_alt_name, names.data);
    buf_close(&names);
    return ok;
}

static bool copy_names(X509 *cert, const X509 *from)
{
    X509_EXTENSION *names = X509_get_ext(from, X509_get_ext_by_NID(from, NID_subject_alt_name, -1));
    return names && X509_add_ext(cert, names, -1);
}

static bool add_server_extensions(X509 *cert, X509 *ca, const char *const *hosts, const X509 *previous)
{
    return add_extension(cert, ca, NID_basic_constraints, "critical,CA:FALSE") &&
           add_extension(cert, ca, NID_key_usage, "critical,digitalSignature") &&
           add_extension(cert, ca, NID_ext_key_usage, "serverAuth,clientAuth") &&
           add_extension(cert, ca, NID_authority_key_identifier, "keyid") &&
           (previous ? copy_names(cert, previous) : add_names(cert, ca, hosts));
}

int authority_issue(const char *ca_identity, const char *const *hosts, const char *previous, int days,
                    char **ret_identity, struct errmsg *errmsg)
{
    struct identity ca = identity_parse(ca_identity), old = identity_parse(previous ? previous : ""), server = {0};
    int rc;
    if (!is_complete(&ca))
        rc = errmsg_set(errmsg, -EINVAL, "the CA's key is missing or does not match its certificate");
    else if (!identity_generate(&server, hosts[0], days) ||
             !add_server_extensions(server.cert, ca.cert, hosts, old.cert) || !sign(server.cert, &ca))
        rc = fail(errmsg);
    else if (ASN1_TIME_compare(X509_get0_notAfter(ca.cert), X509_get0_notAfter(server.cert)) < 0)
        rc = errmsg_set(errmsg, -EINVAL, "the CA expires in less than %d days", days);
    else
        rc = encode(server.cert, server.key, ret_identity, errmsg);
    identity_close(&server);
    identity_close(&old);
    identity_close(&ca);
    return rc;
}

int authority_get_certificate(const char *identity, char **ret_certificate, struct errmsg *errmsg)
{
    struct identity parsed = identity_parse(identity);
    int rc = parsed.cert ? encode(parsed.cert, NULL, ret_certificate, errmsg)
                         : errmsg_set(errmsg, -EINVAL, "the certificate is missing or corrupt");
    identity_close(&parsed);
    return rc;
}

bool authority_has_signed(const char *cas, const char *certificate)
{
    struct identity subject = identity_parse(certificate);
    BIO *list = BIO_new_mem_buf(cas, -1);
    bool ok = false;
    for (X509 *ca; !ok && list && subject.cert && (ca = PEM_read_bio_X509(list, NULL, NULL, "")); X509_free(ca))
        ok = X509_get0_pubkey(ca) && X509_verify(subject.cert, X509_get0_pubkey(ca)) == 1;
    BIO_free(list);
    identity_close(&subject);
    return ok;
}

int authority_check(const char *ca, const char *identity, struct errmsg *errmsg)
{
    struct identity parsed = identity_parse(identity);
    int rc = 0;
    if (!is_complete(&parsed) || !authority_has_signed(ca, identity))
        rc = errmsg_set(errmsg, -EINVAL, "the certificate or its key is corrupt");
    else if (X509_cmp_current_time(X509_get0_notBefore(parsed.cert)) > 0)
        rc = errmsg_set(errmsg, -EINVAL, "by this host's clock, the certificate is not valid yet");
    else if (X509_cmp_current_time(X509_get0_notAfter(parsed.cert)) < 0)
        rc = errmsg_set(errmsg, -EKEYEXPIRED, "the certificate has expired");
    identity_close(&parsed);
    return rc;
}
