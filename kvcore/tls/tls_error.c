/* Builds TLS error messages that state which side rejected which certificate, and why. Only the rejecting side has the
 * details; its peer receives just an alert code (RFC 8446, section 6.2).
 */
#include "kvcore/tls/tls_internal.h"

#include "kvcore/base/error.h"
#include "kvcore/config/credential.h"
#include "kvcore/text/text.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <limits.h>
#include <openssl/err.h>
#include <openssl/x509v3.h>
#include <unistd.h>

enum { NAME_TEXT_BYTES = 64, DIAGNOSED_BYTES_MAX = 4 << 20 };

/* The text is untrusted and is written to logs and terminals, so unprintable bytes are replaced. */
static void add_text(struct errmsg *errmsg, const ASN1_STRING *text)
{
    const unsigned char *data = ASN1_STRING_get0_data(text);
    for (int i = 0; i < ASN1_STRING_length(text) && i < NAME_TEXT_BYTES; i++)
        errmsg_append(errmsg, "%c", data[i] >= ' ' && data[i] <= '~' ? data[i] : '?');
}

/* Appends the common name, or else the last component of the name. */
static void add_name(struct errmsg *errmsg, const X509_NAME *name)
{
    int at = X509_NAME_get_index_by_NID(name, NID_commonName, -1);
    const X509_NAME_ENTRY *entry = X509_NAME_get_entry(name, at >= 0 ? at : X509_NAME_entry_count(name) - 1);
    errmsg_append(errmsg, "'");
    if (entry)
        add_text(errmsg, X509_NAME_ENTRY_get_data(entry));
    errmsg_append(errmsg, "'");
}

static void add_time(struct errmsg *errmsg, const ASN1_TIME *time)
{
    struct tm parts;
    char text[32] = "an invalid date";
    if (ASN1_TIME_to_tm(time, &parts))
        strftime(text, sizeof text, "%F %R UTC", &parts);
    errmsg_append(errmsg, "%s", text);
}

static void add_alternative(struct errmsg *errmsg, const GENERAL_NAME *name)
{
    char text[INET6_ADDRSTRLEN];
    int len = name->type == GEN_IPADD ? ASN1_STRING_length(name->d.iPAddress) : 0;
    if (name->type == GEN_DNS)
        add_text(errmsg, name->d.dNSName);
    else if (len == 4 || len == 16)
        errmsg_append(
            errmsg, "%s",
            inet_ntop(len == 4 ? AF_INET : AF_INET6, ASN1_STRING_get0_data(name->d.iPAddress), text, sizeof text));
    else
        errmsg_append(errmsg, "something else");
}

static void add_wrong_name(struct errmsg *errmsg, const X509 *certificate, const char *host)
{
    GENERAL_NAMES *names = X509_get_ext_d2i(certificate, NID_subject_alt_name, NULL, NULL);
    int count = names ? sk_GENERAL_NAME_num(names) : 0;
    errmsg_append(errmsg, "wrong name: it is not for %s%s", host, count ? ", but for " : ", and has no subjectAltName");
    for (int i = 0; i < count; i++) {
        errmsg_append(errmsg, "%s", i ? ", " : "");
        add_alternative(errmsg, sk_GENERAL_NAME_value(names, i));
    }
    GENERAL_NAMES_free(names);
}

bool tls_error_dates(const X509 *certificate, struct errmsg *errmsg)
{
    bool is_early = X509_cmp_current_time(X509_get0_notBefore(certificate)) > 0;
    if (!is_early && X509_cmp_current_time(X509_get0_notAfter(certificate)) > 0)
        return false;
    errmsg_set(errmsg, KV_TLS, is_early ? "it is not valid before " : "it expired on ");
    add_time(errmsg, is_early ? X509_get0_notBefore(certificate) : X509_get0_notAfter(certificate));
    errmsg_append(errmsg, is_early ? "; check the clocks" : "; renew it");
    return true;
}

static bool is_unknown_ca(int error)
{
    return error == X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT || error == X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY ||
           error == X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT || error == X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN ||
           error == X509_V_ERR_UNABLE_TO_VERIFY_LEAF_SIGNATURE || error == X509_V_ERR_CERT_SIGNATURE_FAILURE;
}

static enum error_cause server_certificate_cause(int error)
{
    if (error == X509_V_ERR_HOSTNAME_MISMATCH || error == X509_V_ERR_IP_ADDRESS_MISMATCH)
        return ERROR_CAUSE_SERVER_CERT_NAME;
    return error == X509_V_ERR_CERT_HAS_EXPIRED ? ERROR_CAUSE_SERVER_CERT_EXPIRED : ERROR_CAUSE_SERVER_CERT_OTHER;
}

void tls_error_verify(X509_STORE_CTX *chain, const char *host, struct errmsg *errmsg)
{
    const X509 *leaf = X509_STORE_CTX_get0_cert(chain), *faulty = X509_STORE_CTX_get_current_cert(chain);
    int error = X509_STORE_CTX_get_error(chain);
    struct errmsg dates;
    faulty = faulty ? faulty : leaf;
    errmsg_set(errmsg, KV_TLS, "%s",
               host ? "this client refuses the server's certificate "
                    : "this server refuses the client's certificate ");
    errmsg->cause = host ? server_certificate_cause(error) : ERROR_CAUSE_NONE;
    add_name(errmsg, X509_get_subject_name(leaf));
    errmsg_append(errmsg, ": ");
    if (is_unknown_ca(error)) {
        errmsg_append(errmsg, "unknown authority ");
        add_name(errmsg, X509_get_issuer_name(faulty));
        errmsg_append(errmsg, "; tls-ca-cert-file must have that authority's certificate");
        return;
    }
    if (faulty != leaf) {
        errmsg_append(errmsg, "its authority ");
        add_name(errmsg, X509_get_subject_name(faulty));
        errmsg_append(errmsg, ": ");
    }
    if (error == X509_V_ERR_HOSTNAME_MISMATCH || error == X509_V_ERR_IP_ADDRESS_MISMATCH)
        add_wrong_name(errmsg, leaf, host);
    else if (error == X509_V_ERR_INVALID_PURPOSE)
        errmsg_append(errmsg, "its extendedKeyUsage lacks %s", host ? "serverAuth" : "clientAuth");
    else if ((error == X509_V_ERR_CERT_HAS_EXPIRED || error == X509_V_ERR_CERT_NOT_YET_VALID) &&
             tls_error_dates(faulty, &dates))
        errmsg_append(errmsg, "%s", dates.text);
    else
        errmsg_append(errmsg, "%s", X509_verify_cert_error_string(error));
}

/* Returns the meaning of the peer's alert about the local certificate, or NULL for any other error. */
static const char *describe_alert(int reason, bool is_server)
{
    switch (reason) {
    case SSL_R_SSLV3_ALERT_CERTIFICATE_EXPIRED:
        return "it has expired; renew it";
    case SSL_R_TLSV1_ALERT_UNKNOWN_CA:
        return "unknown authority; its tls-ca-cert-file must have that authority's certificate";
    case SSL_R_TLSV1_ALERT_DECRYPT_ERROR:
        return "its signature does not match the peer's CA of that name";
    case SSL_R_SSLV3_ALERT_UNSUPPORTED_CERTIFICATE:
        return is_server ? "its extendedKeyUsage lacks serverAuth" : "its extendedKeyUsage lacks clientAuth";
    case SSL_R_SSLV3_ALERT_BAD_CERTIFICATE:
        return is_server ? "wrong name, or not valid yet" : "not valid yet, or damaged";
    case SSL_R_SSLV3_ALERT_CERTIFICATE_REVOKED:
    case SSL_R_SSLV3_ALERT_CERTIFICATE_UNKNOWN:
        return "no reason given";
    default:
        return NULL;
    }
}

/* Returns a message for a common failure, or NULL to use OpenSSL's text. */
static const char *describe_failure(int reason, bool is_server)
{
    switch (reason) {
    case SSL_R_TLSV13_ALERT_CERTIFICATE_REQUIRED:
        return "the server refuses a client without a certificate; give tls-cert-file and tls-key-file";
    case SSL_R_PEER_DID_NOT_RETURN_A_CERTIFICATE:
        return "this server refuses a client without a certificate (tls-auth-clients)";
    case SSL_R_SSLV3_ALERT_HANDSHAKE_FAILURE:
        return is_server ? NULL
                         : "the server refuses the handshake: it requires a client certificate, or other ciphers";
    case SSL_R_TLSV1_ALERT_PROTOCOL_VERSION:
    case SSL_R_UNSUPPORTED_PROTOCOL:
        return "client and server have no version of TLS in common; see tls-protocols";
    default:
        return NULL;
    }
}

void tls_error_openssl(const SSL *ssl, unsigned long error, struct errmsg *errmsg)
{
    bool is_server = SSL_is_server(ssl);
    int reason = ERR_GET_LIB(error) == ERR_LIB_SSL ? ERR_GET_REASON(error) : 0;
    const X509 *own = SSL_get_certificate(ssl);
    const char *alert = own ? describe_alert(reason, is_server) : NULL, *known = describe_failure(reason, is_server);
    const char *openssl_text = ERR_reason_error_string(error);
    errmsg->text[0] = '\0';
    errmsg->cause = reason == SSL_R_SSLV3_ALERT_CERTIFICATE_EXPIRED ? ERROR_CAUSE_OWN_CERT_EXPIRED : ERROR_CAUSE_NONE;
    if (alert) {
        errmsg_append(errmsg, "%s",
                      is_server ? "the client refuses this server's certificate "
                                : "the server refuses this client's certificate ");
        add_name(errmsg, X509_get_subject_name(own));
        errmsg_append(errmsg, ": %s", alert);
    } else if (known) {
        errmsg_append(errmsg, "%s", known);
    } else {
        errmsg_append(errmsg, "TLS has failed: %s",
                      openssl_text ? openssl_text : "out of memory, or an unknown OpenSSL error");
    }
}

/* --- files that cannot be loaded --- */

static bool contains(struct bytes text, const char *part) { return memmem(text.data, text.len, part, strlen(part)); }

/* Returns the reason why the contents of a file are not usable as PEM, or NULL if none is evident. OpenSSL reports all
 * of these as a missing or malformed block. */
static const char *diagnose_contents(struct bytes text, bool wants_certificate)
{
    if (text_is_utf16(text))
        return "it is saved as UTF-16; save it as ASCII or UTF-8";
    if (text.len >= 2 && text.data[0] == 0x30 && (unsigned char)text.data[1] >= 0x80)
        return "it is in a binary format (DER or PKCS#12); convert it to PEM with `openssl x509`, `pkey` or `pkcs12`";
    if (contains(text, "----------BEGIN"))
        return "an END line and the next BEGIN line are joined, because a file lacked its final newline; separate them";
    if (wants_certificate && contains(text, "BEGIN CERTIFICATE-"))
        return "a certificate in it is damaged: lines are missing, joined or indented; copy the file again";
    if (wants_certificate && contains(text, "CERTIFICATE REQUEST-"))
        return "it is a certificate request; use the certificate that the authority has issued for it";
    if (!wants_certificate && contains(text, "BEGIN OPENSSH PRIVATE KEY-"))
        return "it is an SSH key; use the key with which the certificate was requested";
    if (!wants_certificate && contains(text, "PRIVATE KEY-"))
        return "the private key in it is damaged: lines are missing, joined or indented; copy the file again";
    return NULL;
}

const char *tls_error_file(const char *path, bool wants_certificate, const char *otherwise)
{
    char credential[PATH_MAX];
    struct buf text = {0};
    int fd = open(credential_path(path, credential), O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    bool is_read = fd >= 0 && buf_read_all(&text, fd, DIAGNOSED_BYTES_MAX) == 0 && text.len;
    const char *problem = is_read ? diagnose_contents(buf_bytes(&text), wants_certificate) : NULL;
    if (fd >= 0)
        close(fd);
    buf_close(&text);
    return problem ? problem : otherwise;
}
